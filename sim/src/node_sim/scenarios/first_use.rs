//! The first-use scenario, which ends some runs: a follower is killed, and the leader proposes a
//! batch. In most runs, that is the cluster's first batch.
//!
//! Invariant: a member that has been connected does not prevent the first use of a feature.

use super::idle_expiry::wait_for_leader;
use crate::common::excuse::Excuse;
use crate::node_sim::context::findings::{count_event, report};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::clients::check_error;
use crate::node_sim::world::member::Member;
use holm_runtime::Error;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "confirmations are remembered";
/// The time within which a connected member confirms its capabilities, or its loss is noticed.
const SETTLE_MS: u64 = 3_000;

/// Kills a follower that has confirmed its capabilities, and checks that the leader does not refuse
/// a batch for lack of that confirmation.
pub(crate) async fn check(nemesis: &Nemesis) {
    let members = &nemesis.members;
    sleep(Duration::from_millis(SETTLE_MS)).await;
    let Some((_, node)) = wait_for_leader(members).await else { return };

    let Ok(peers) = node.members_local().await else { return };
    let status = node.status_now();
    let is_eligible = |member: &&Member| {
        let peer = peers.members.iter().find(|peer| peer.node == member.node);
        peer.is_some_and(|peer| peer.reached_for_ms >= SETTLE_MS)
            && status
                .members
                .iter()
                .any(|peer| peer.node == member.node && peer.route().is_direct())
            && !Excuse::LogInMemory.applies_if(member.is_in_memory())
    };
    let Some(follower) = members.iter().find(is_eligible) else { return };

    follower.kill();
    sleep(Duration::from_millis(SETTLE_MS)).await;
    match node.propose_batch([]).await {
        Ok(_) => count_event("batches while a member is down"),
        Err(error @ Error::OldMember { node }) if node == follower.node => {
            report!(NAME, "a batch failed after member {node} went down: {error}");
        }
        // The quorum may have depended on the follower.
        Err(error) => match nemesis.survey() {
            Err(excuse) => excuse.count(),
            Ok(_) if matches!(error, Error::OldMember { .. }) => Excuse::Unconfirmed.count(),
            Ok(_) => check_error(0, node.id(), &error),
        },
    }

    follower.host.restart();
}
