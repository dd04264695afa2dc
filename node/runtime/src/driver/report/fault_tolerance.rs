//! Observes the members' condition, from which a handle computes the cluster's fault tolerance on
//! request. Also logs the warnings of each new configuration.

use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::StorageKind;
use crate::driver::context::Context;
use crate::driver::context::voter_health::{can_store, is_present};
use crate::health::fault_tolerance::{Health, Layout, Situation};
use crate::health::witness::{WitnessState, WitnessStatus};
use crate::messages::control::Overview;
use holm_raft_core::probe::View;
use holm_raft_core::{Index, MemberId, bug, quorum};
use holm_transport::PeerStatus;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct SituationMonitor {
    layout: Arc<Layout>,
    logged: Vec<String>,
}

impl SituationMonitor {
    /// Recomputes the members' layout, and logs its new warnings about the fault tolerance.
    pub(crate) fn on_new_configuration(&mut self, cx: &Context) {
        self.layout = Arc::new(Layout::new(&cx.config.topology, cx.raft.configuration()));

        // A new member replays configurations that predate it.
        if !cx.raft.configuration().contains(cx.me) {
            return;
        }

        // Assume that any membership change is complete (`settled`) and all are up (`planned`).
        let mut warnings = Layout::clone(&self.layout).settled().planned().warnings();

        warnings.extend(storage_warning(cx));
        for warning in warnings.iter().filter(|warning| !self.logged.contains(warning)) {
            tracing::warn!(node = cx.config.node, "{warning}");
        }
        self.logged = warnings;
    }

    /// Returns each member's health. `overview` has the leader's match indexes, without which the
    /// health is unknown.
    pub(crate) fn observe(
        &self,
        cx: &Context,
        peers: &[PeerStatus],
        overview: Option<&Overview>,
    ) -> Option<Situation> {
        let configuration = cx.raft.configuration();
        overview.filter(|_| !configuration.is_empty()).map(|overview| {
            let acknowledged = acknowledged_index(cx, overview);
            let health = |id: MemberId| Health {
                is_up: can_store(cx, peers, id),
                has_writes: is_present(cx, peers, id)
                    && overview.matched.get(&id.node) >= Some(&acknowledged),
                is_electable: cx.raft.leader() == Some(id)
                    || overview.witness.is_none_or(|flags| flags.is_redundant),
            };

            let mut health: Vec<_> =
                configuration.members().map(|(member, _)| health(member.id)).collect();
            bug!(FaultToleranceWithoutLeader =>
                for member in &mut health { member.is_electable = false });
            Situation { layout: Arc::clone(&self.layout), health, neighbors: Vec::new() }
        })
    }
}

/// Returns a warning if this member was added as one with a disk, but has none. Its peers can't
/// tell.
fn storage_warning(cx: &Context) -> Option<String> {
    let info = MemberInfo::decode(&cx.raft.configuration().member(cx.me.node)?.info).ok()?;
    let is_misstated =
        (info.storage, cx.storage_kind()) == (StorageKind::Disk, StorageKind::Memory);

    is_misstated.then(|| {
        format!(
            "this member stores its log in memory, but the cluster counts it as a copy on disk; \
             give it a disk and replace it, or else restart it, and run `holm members replace {} \
             --memory --incarnation NUMBER` with the number that it then logs",
            cx.config.node
        )
    })
}

/// Returns an upper bound for the commit index at the time of `overview`, the leader's list of all
/// match indexes. Until a quorum has an entry of the leader's term and configuration, any entry may
/// have been committed earlier, so the bound is then the leader's last index.
fn acknowledged_index(cx: &Context, overview: &Overview) -> u64 {
    bug!(LaggingVoterCountsAsCopy => return 0);
    let (configuration_index, configuration) = cx.newest_configuration();
    let matched = |node| Index(overview.matched.get(&node).copied().unwrap_or(0));
    let quorum_index = quorum::committed(configuration, matched);

    // The term comes from the local log, which may end before the quorum's index.
    let own = cx.raft.status_summary();
    let entry = View(&cx.raft).entry(quorum_index.max(own.committed).min(own.last.index));
    let is_of_leader_term = entry.is_some_and(|entry| entry.term.0 == overview.term);
    if quorum_index < configuration_index || !is_of_leader_term {
        return overview.last;
    }

    // A member that repairs its log lowers its match index below the commit index. A follower's
    // commit index is newer than the overview, so it counts only while writes may depend on the
    // witness (no redundancy).
    let uses_commit = cx.is_leader() || overview.witness.is_some_and(|flags| !flags.is_redundant);
    if uses_commit { quorum_index.max(own.committed).0 } else { quorum_index.0 }
}

/// Returns the state of the witness, or `None` if the cluster has no witness.
pub(super) fn witness_status(
    cx: &Context,
    overview: Option<&Overview>,
    situation: Option<&Situation>,
) -> Option<WitnessStatus> {
    let configuration = cx.raft.configuration();
    let node = match configuration.witness() {
        None if configuration.is_empty() => cx.config.topology.witness()?.id,
        witness => witness?.node.0,
    };

    // Only the leader knows whether commits need the witness, and broadcasts that in its overview.
    let flags = overview.and_then(|overview| overview.witness);
    let mut state = match flags {
        Some(flags) if flags.is_active => WitnessState::Active,
        Some(_) => WitnessState::Standby,
        None => WitnessState::Unknown,
    };

    bug!(WitnessAlwaysReportedActive => if flags.is_some() { state = WitnessState::Active });
    // The cluster is redundant if, in addition, two sites hold every committed write.
    let redundant =
        flags.map(|flags| flags.is_redundant && situation.is_some_and(Situation::is_redundant));
    Some(WitnessStatus { node, state, redundant })
}
