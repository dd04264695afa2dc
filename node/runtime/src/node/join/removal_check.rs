//! Tells a stranger whether it is still a member. If it was removed while it was down, the members
//! refuse its links, so it can't learn it there.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::join_protocol::{JoinAnswer, Occupant};
use crate::cluster::member_info::epoch_of;
use crate::driver::DriverRequest;
use crate::node::Node;
use crate::node::reading::ReadOptions;
use holm_raft_core::NodeId;
use holm_transport::Stranger;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long to wait for a majority to confirm the configuration: less than a stranger may wait.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(500);

/// A majority must confirm the answer: a member that is behind, cut off or itself removed might
/// wrongly report a removal.
pub(super) async fn answer<S: StateMachine>(node: &Node<S>, stranger: &Stranger) -> JoinAnswer {
    match look(node, stranger.from.node).await {
        Ok(Some(occupant)) => JoinAnswer::Occupant(occupant),
        Ok(None) => JoinAnswer::Later("this member is not part of the cluster itself".into()),
        Err(error) => JoinAnswer::Later(error.to_string()),
    }
}

async fn look<S: StateMachine>(node: &Node<S>, asked: NodeId) -> Result<Option<Occupant>, Error> {
    let options = ReadOptions { timeout: Some(CONFIRMED_WITHIN), ..ReadOptions::default() };
    node.read_with(options, |_| ()).await?;
    let (reply, answer) = oneshot::channel();
    node.ask(DriverRequest::Committed { reply })?;
    let (me, index, members) = answer.await.map_err(|_| node.stopped_error())?;
    Ok(members.contains(me).then(|| {
        let holder = members.member(asked).map(|member| member.id.incarnation.0);
        Occupant::new(index.0, epoch_of(&members), holder)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::members::Change;
    use crate::config::Config;
    use crate::state::store::Store;
    use holm_transport::Epoch;

    #[tokio::test]
    async fn only_a_member_with_a_majority_can_say_who_is_a_member() {
        let mut nodes = Vec::new();
        for config in Config::local_cluster(3).await.unwrap() {
            nodes.push(Node::open(config, Store::default()).await.unwrap());
        }
        let members = nodes[0].members().await.unwrap();
        let third = members.members[2].incarnation.0;
        for node in &nodes {
            let occupant = look(node, NodeId(3)).await.unwrap().expect("it is a member");
            assert_eq!((occupant.index, occupant.incarnation), (members.index, Some(third)));
            assert_eq!(Some(occupant.epoch()), node.system.history().map(Epoch));
        }
        let index = nodes[0].change_members(Change::Remove { node: 3 }, None).await.unwrap();
        let occupant = look(&nodes[1], NodeId(3)).await.unwrap().expect("it is a member");
        assert_eq!((occupant.index, occupant.incarnation), (index.0, None));
        nodes[1].shutdown().await;
        let alone = look(&nodes[0], NodeId(3)).await;
        assert!(matches!(alone, Err(Error::Unavailable { .. })), "{alone:?}");
    }
}
