//! The join server: `answer_strangers` answers nodes that are not members. It admits those with a
//! ticket, tells others whether they are still members, and exchanges credentials.
//!
//! To admit a node, the server first consumes the ticket through the log in the node's name, then
//! adds the member. If a crash comes in between, the node asks again and gets the same answer. Then
//! the ticket is spent, so that the member can't use it to come back after a removal.

use super::{PURPOSE, removal_check};
use crate::StateMachine;
use crate::cluster::digest;
use crate::cluster::endorsement::Credential;
use crate::cluster::join_protocol::{
    Admission, JoinAnswer, OTHER_VERSION, Question, decode, encode,
};
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::{Change, IncarnationNumber, Members, NewMember, NotChanged, Votes};
use crate::cluster::status::Extension;
use crate::cluster::topology::Link;
use crate::driver::DriverRequest;
use crate::node::reading::{Consistency, ReadOptions};
use crate::node::{Node, WeakNode};
use crate::state::system::tickets::Why;
use holm_raft_core::Index;
use holm_transport::Stranger;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Runs as long as the member does.
pub(crate) async fn answer_strangers<S: StateMachine>(
    mut strangers: mpsc::Receiver<Stranger>,
    node: WeakNode<S>,
    links: Arc<[Link]>,
) {
    while let Some(stranger) = strangers.recv().await {
        let Some(node) = node.upgrade() else { return };
        let links = Arc::clone(&links);
        // The transport bounds how many strangers there are at a time, and for how long.
        tokio::task::spawn(async move {
            let said = match decode(&stranger.question) {
                Some(Question::Join { ticket, info }) => {
                    // Versions 0.1.0 and 0.1.1 can't be told apart here.
                    let extension = Extension::Couriers as u8;
                    admit(&node, &stranger, &ticket, (&info, extension), &links).await
                }
                Some(Question::JoinWithExtension { ticket, info, extension }) => {
                    admit(&node, &stranger, &ticket, (&info, extension), &links).await
                }
                Some(Question::Occupant) => removal_check::answer(&node, &stranger).await,
                Some(Question::Credential(shown)) => introduce(&node, &stranger, shown).await,
                None => JoinAnswer::Refused(OTHER_VERSION.into()),
            };
            // A stranger that has given up will ask again.
            let _ = stranger.reply.send(encode(&said).into());
        });
    }
}

/// Passes a member's credential to the driver, and answers with this member's own.
async fn introduce<S: StateMachine>(
    node: &Node<S>,
    stranger: &Stranger,
    credential: Credential,
) -> JoinAnswer {
    let (from, key, (reply, own)) = (stranger.from.node, stranger.key, oneshot::channel());
    // If this fails, `reply` is dropped.
    let _ = node.ask(DriverRequest::Introduce { from, key, credential: credential.into(), reply });
    let later = || JoinAnswer::Later("this member does not know the sender".into());
    own.await.ok().flatten().map_or_else(later, JoinAnswer::Credential)
}

/// Consumes the ticket, and adds the node to the cluster or lets it replace the member with its id.
/// The same node may ask again after a lost answer.
async fn admit<S: StateMachine>(
    node: &Node<S>,
    stranger: &Stranger,
    ticket: &str,
    (info, extension): (&[u8], u8),
    links: &[Link],
) -> JoinAnswer {
    let from = stranger.from;
    let (id, incarnation) = (from.node.0, IncarnationNumber(from.incarnation.0));
    let Ok(mut info) = MemberInfo::decode(info) else {
        return JoinAnswer::Refused(OTHER_VERSION.into());
    };
    info.key = stranger.key;
    let members = match node.members_local().await {
        Ok(members) if members.index > 0 => members,
        Ok(_) => return JoinAnswer::Later("this member belongs to no cluster yet".into()),
        Err(error) => return JoinAnswer::Later(error.to_string()),
    };
    if let Err(answer) = check_extension(node, extension).await {
        return answer;
    }
    if info.island.is_empty() {
        let own = members.members.iter().find(|member| member.reached == "self");
        info.island = own.map(|own| own.island.clone()).unwrap_or_default();
    }
    let existing = members.members.iter().find(|member| member.node == id);
    let tickets = node.tickets(PURPOSE);
    let key = info.key.map(|key| key.0).unwrap_or_default();
    let consumer =
        digest::of(&[b"holm join", &id.to_le_bytes(), &incarnation.0.to_le_bytes(), &key]);
    if existing.is_some_and(|known| known.incarnation == incarnation && known.key == info.key) {
        return match tickets.spend(ticket, &consumer).await {
            Ok(()) => JoinAnswer::Admitted(known(&members, links)),
            Err(error) => JoinAnswer::Later(error.to_string()),
        };
    }
    match tickets.consumed(ticket, &consumer).await {
        Ok(Ok(payload)) if payload == id.to_le_bytes() => {}
        Ok(Ok(_)) => {
            return JoinAnswer::Refused(format!(
                "the ticket is not for member {id}, and is used up; ask for another one"
            ));
        }
        Ok(Err(why)) => return JoinAnswer::Refused(refused(why).into()),
        Err(error) => return JoinAnswer::Later(error.to_string()),
    }
    let new = NewMember { incarnation, storage: info.storage, member: info.placed(id) };
    let change = match existing {
        Some(_) => Change::Replace { new },
        None => Change::Add { new, votes: Votes::OnceCaughtUp },
    };
    let index = match node.change_members(change, None).await {
        Ok(index) => index,
        Err(NotChanged::Refused(refusal)) => return JoinAnswer::Refused(refusal.to_string()),
        Err(NotChanged::Failed(error)) => return JoinAnswer::Later(error.to_string()),
    };
    match tickets.spend(ticket, &consumer).await {
        Ok(()) => admitted(node, index, links).await,
        Err(error) => JoinAnswer::Later(error.to_string()),
    }
}

/// Refuses a binary that is too old for the replicated state, before its ticket is used.
pub(crate) async fn check_extension<S: StateMachine>(
    node: &Node<S>,
    supported: u8,
) -> Result<(), JoinAnswer> {
    if supported >= Extension::NEWEST as u8 {
        return Ok(());
    }
    match node.read(S::required_extension).await {
        Ok(required) if required <= supported => Ok(()),
        Ok(_) => Err(JoinAnswer::Refused(format!(
            "its binary is too old for the cluster's state; upgrade it to holm {}, and join with \
             the same ticket",
            env!("CARGO_PKG_VERSION")
        ))),
        Err(error) => Err(JoinAnswer::Later(error.to_string())),
    }
}

/// The stranger has proved that it knows the cluster's secret, so it may know the reason.
const fn refused(why: Why) -> &'static str {
    match why {
        Why::Unknown => {
            "the ticket is not known here: it is of another cluster, or it was used or has expired \
             long ago; ask for another one (`Node::invite`, or `holm members invite`)"
        }
        Why::Expired => {
            "the ticket has expired; ask for another one, with a longer time to live \
             (`Node::invite`, or `holm members invite`)"
        }
        Why::Used => {
            "the ticket was used already, and lets one member join once; ask for another one \
             (`Node::invite`, or `holm members invite`)"
        }
    }
}

/// The answer to a node that was admitted at this index.
async fn admitted<S: StateMachine>(node: &Node<S>, index: Index, links: &[Link]) -> JoinAnswer {
    let options = ReadOptions { consistency: Consistency::From(index), timeout: None };
    match node.members_with(options).await {
        Ok(members) => JoinAnswer::Admitted(known(&members, links)),
        Err(error) => JoinAnswer::Later(error.to_string()),
    }
}

fn known(members: &Members, links: &[Link]) -> Admission {
    let member =
        |member: &crate::cluster::members::Member| (member.node, member.info().encode().into());
    Admission { members: members.members.iter().map(member).collect(), links: links.to_vec() }
}
