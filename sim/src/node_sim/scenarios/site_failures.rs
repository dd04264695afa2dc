//! What the scenarios with failed sites share, and the limit on progress beside a witness.
//!
//! Invariant: once the faults have ended, a cluster with a witness becomes redundant.

use crate::common::excuse::Excuse;
use crate::node_sim::context::findings::{Findings, action_count, event_count, report, trace_note};
use crate::node_sim::context::{RunState, cluster, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::schedule::Plan;
use crate::node_sim::truth::Truth;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Change, Command};
use crate::node_sim::world::requests::request;
use holm_runtime::{ProposeOptions, Role};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Nemesis {
    /// Waits until the cluster is redundant, and reports a liveness violation on timeout.
    pub(crate) async fn wait_for_redundancy(&self) {
        let timeout = self.recovery_timeout();
        if !wait_until(timeout, POLL_INTERVAL, || self.is_redundant()).await {
            report!("liveness", "the cluster is not redundant after {timeout:?}");
        }
    }

    /// Makes one attempt to write through the leader. Returns whether the write has completed.
    pub(super) async fn write(&self, client: u64, number: u64, padding: &[u8]) -> bool {
        let Some(node) = self.leader().and_then(Member::running) else { return false };
        let change = Change::Put(number);
        let padding = padding.to_vec();
        let command = Command { client, number, register: 0, change, padding };
        let options = ProposeOptions { key: None, timeout: None };

        // The leader may lose power, and then never responds.
        let timeout = self.members[0].request_timeout();
        let result =
            tokio::time::timeout(timeout, request!(patient node.propose_with(command, options)))
                .await;
        matches!(result, Ok(Ok(_)))
    }

    /// Returns whether the plan's links connect a quorum without the members in `lost`.
    pub(super) fn has_quorum_after(&self, lost: &[u64]) -> bool {
        Truth::new(&self.plan, &self.net, &self.members, &|| None).has_quorum_without(lost)
    }
}

/// Withdraws a liveness violation that the documented limit explains: the witness's log is ahead of
/// all intact data voters, and the voters that have lost data may have committed those entries.
pub(crate) fn excuse_documented_limit(plan: &Plan, members: &[Member]) {
    let Some(witness) = plan.witness() else { return };
    let voters = configurations::latest_committed().voters();
    let is_intact = |member: &&Member| {
        member.status().is_some_and(|status| status.formed && status.role() != Role::Repairing)
    };
    let intact = members.iter().filter(is_intact).map(|member| member.node);
    let intact: Vec<u64> =
        intact.filter(|node| voters.contains(node) && *node != witness).collect();

    let may_be_committed = voters.len() - intact.len() > voters.len() / 2;
    let is_ahead = may_be_committed
        && !intact.is_empty()
        && intact.iter().all(|node| cluster::last_entry(*node) < cluster::last_entry(witness));
    let has_lost_data = event_count("disks that were lost") + action_count("flip-bit") > 0;

    if !is_ahead || !has_lost_data {
        return;
    }

    let withdrawn = Findings::with(|findings| {
        findings.violation.take_if(|violation| violation.checker == "liveness")
    });
    if Excuse::OnlyWitnessUpToDate.applies_if(withdrawn.is_some()) {
        trace_note(|| "no violation, because only the witness is up to date".to_owned());
    }
}
