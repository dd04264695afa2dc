//! The recovery of a cluster with a witness.
//!
//! Invariant: once the faults have ended, the cluster becomes redundant.

use crate::common::excuse::Excuse;
use crate::node_sim::context::findings::{
    Findings, action_count, count_event, event_count, report, trace_note,
};
use crate::node_sim::context::{RunState, cluster, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::plan::Plan;
use crate::node_sim::world::member::Member;
use holm_runtime::Role;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Nemesis {
    /// Waits until the cluster is redundant, and reports a liveness violation on timeout.
    pub(crate) async fn wait_for_redundancy(&self) {
        let timeout = self.recovery_timeout();
        if !wait_until(timeout, POLL_INTERVAL, || self.is_redundant()).await {
            report!("liveness", "the cluster is not redundant after {timeout:?}");
        }
    }
}

/// Withdraws a liveness violation that the documented limit explains: the witness's log is ahead of
/// all intact data voters, and the voters that have lost data may have committed those entries.
pub(crate) fn excuse_documented_limit(plan: &Plan, members: &[Member]) {
    let Some(witness) = plan.witness() else { return };
    let voters = configurations::latest_committed().voters();
    let is_intact = |member: &&Member| {
        member.status().is_some_and(|it| it.formed && it.role() != Role::Repairing)
    };
    let intact = members.iter().filter(is_intact).map(|member| member.node);
    let intact: Vec<u64> =
        intact.filter(|node| voters.contains(node) && *node != witness).collect();
    let may_be_committed = voters.len() - intact.len() > voters.len() / 2;
    let is_ahead = may_be_committed
        && !intact.is_empty()
        && intact.iter().all(|node| cluster::last_entry(*node) < cluster::last_entry(witness));
    let has_lost_data = event_count("disks that were lost") + action_count("rot") > 0;
    let is_excused = is_ahead
        && has_lost_data
        && Findings::with(|findings| findings.violation.take_if(|it| it.checker == "liveness"))
            .is_some();
    if Excuse::OnlyWitnessUpToDate.applies_if(is_excused) {
        trace_note(|| "no violation, because only the witness is up to date".to_owned());
        count_event("only the witness is up to date");
    }
}
