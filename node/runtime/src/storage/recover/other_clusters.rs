//! Asks the other members before a disaster recovery whether they already run in another cluster.
//!
//! A recovered member refuses the handshakes of members that it has dropped, so the question is
//! sent as a non-member.

use crate::config::Config;
use crate::config::environment::Environment;
use crate::health::description::ClusterDescription;
use crate::messages::join_protocol::{JoinRequest, JoinResponse, decode, encode};
use crate::storage::links::non_member_identity;
use holm_raft_core::{MemberId, NodeId};
use holm_transport::{Dial, Epoch, Peer, Timing, request_as_non_member};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Sends the question to each of the `peers` that may be dialled. Returns a channel with those that
/// have another epoch than `epoch`. Dropping it cancels the requests.
pub(super) fn search(
    config: &Config,
    env: &Environment,
    me: MemberId,
    epoch: Epoch,
    peers: &[Peer],
) -> mpsc::Receiver<NodeId> {
    let (sender, found) = mpsc::channel(1);
    let own = ClusterDescription {
        id: Some(format!("{:016x}", epoch.0)),
        members: [config.node].into(),
        ..ClusterDescription::default()
    };

    let dialled = peers.iter().filter(|peer| peer.dial == Dial::Dial);
    for address in dialled.filter_map(|peer| peer.address.clone()) {
        let caller = non_member_identity(config, env, me);
        let request = encode(&JoinRequest::Describe(own.clone()));
        let network = Arc::clone(&env.network);
        let own_id = own.id.clone();
        let sender = sender.clone();

        tokio::task::spawn(async move {
            let query =
                request_as_non_member(&*network, &address, caller, &request, Timing::default());
            let outcome = tokio::select! { biased;
                () = sender.closed() => return,
                outcome = query => outcome,
            };

            if let Ok(response) = outcome
                && let Some(JoinResponse::Description(Some(cluster))) = decode(&response.answer)
                && cluster.id != own_id
            {
                // One such member is enough.
                let _ = sender.try_send(response.by.node);
            }
        });
    }
    found
}
