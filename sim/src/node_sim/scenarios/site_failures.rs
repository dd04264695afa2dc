//! The scenario that ends a run with a witness.
//!
//! Invariant: once the faults have ended, the cluster becomes redundant. From the moment that the
//! leader reports redundancy, the loss of any one island stops no writes and loses none.

use crate::checkers::describe;
use crate::common::excuse::Excuse;
use crate::common::schedule::Site;
use crate::node_sim::checkers::reachability::Reachability;
use crate::node_sim::checkers::witness::MARKERS;
use crate::node_sim::context::findings::{
    Findings, action_count, count_event, event_count, has_violation, report, trace_note,
};
use crate::node_sim::context::{RunState, cluster, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::schedule::Plan;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Change, Command, Register};
use holm_runtime::{ProposeOptions, Role};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

const REDUNDANCY: &str = "redundancy";
/// A client number that no other client uses.
const CLIENT: u64 = 52;
/// The number of writes that must complete while an island is down.
const WRITES_PER_FAILURE: usize = 12;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Nemesis {
    /// Waits until the cluster is redundant, and reports a liveness violation on timeout.
    pub(crate) async fn wait_for_redundancy(&self) {
        let timeout = self.recovery_timeout();
        if !wait_until(timeout, POLL_INTERVAL, || self.is_redundant()).await {
            report!("liveness", "the cluster is not redundant after {timeout:?}");
        }
    }

    /// Cuts the power of each island in turn while a client writes, each as soon as the leader
    /// reports that the previous island has caught up. Skips the islands that a connected quorum
    /// needs.
    pub(crate) async fn fail_sites_in_turn(&self) {
        let completed = RefCell::new(Vec::new());
        let is_done = Cell::new(false);

        let client = async {
            for number in (0..).take_while(|_| !is_done.get() && !has_violation()) {
                if self.write(CLIENT, number, MARKERS[0]).await {
                    completed.borrow_mut().push(number);
                }
                sleep(5 * POLL_INTERVAL).await;
            }
        };

        let failures = async {
            let islands: BTreeSet<Site> =
                self.plan.places.iter().map(|place| place.island).collect();
            for island in islands {
                self.wait_for_redundancy().await;
                self.fail_site(island, &completed).await;
            }
            is_done.set(true);
        };

        tokio::join!(client, failures);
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
        let result = tokio::time::timeout(timeout, node.propose_with(command, options)).await;
        matches!(result, Ok(Ok(_)))
    }

    /// Returns whether the plan's links connect a quorum without the members in `lost`.
    pub(super) fn has_quorum_after(&self, lost: &[u64]) -> bool {
        let configuration = configurations::latest_committed();
        let remains = |node| configuration.member(node).is_some() && !lost.contains(&node);
        let links = self.plan.linked_pairs().into_iter();
        let remaining = Reachability::new(&self.plan.layout(), links, remains);
        let Some(connected) = remaining.quorum(&configuration.voters()) else { return false };

        configurations::in_force().iter().all(|configuration| {
            configuration.has_quorum(|member| connected.contains(&member.node))
        })
    }

    /// Cuts the power of an island until further writes have completed, and checks that the new
    /// leader has all `completed` writes.
    async fn fail_site(&self, island: Site, completed: &RefCell<Vec<u64>>) {
        let ids = (1..).zip(&self.plan.places).filter(|(_, place)| place.island == island);
        let site: Vec<u64> = ids.map(|(node, _)| node).collect();
        if has_violation() || Excuse::NoMajority.applies_if(!self.has_quorum_after(&site)) {
            return;
        }

        let is_lost = |member: &&Member| site.contains(&member.node) && member.status().is_some();
        let lost: Vec<&Member> = self.members.iter().filter(is_lost).collect();
        for member in &lost {
            member.power_cut();
        }

        let required = completed.borrow().len() + WRITES_PER_FAILURE;
        let has_resumed = || completed.borrow().len() >= required;
        if !wait_until(self.recovery_timeout(), POLL_INTERVAL, has_resumed).await {
            report!(REDUNDANCY, "writes stop while {} are down", describe::members(&site));
        }

        let numbers = completed.borrow().clone();
        let find_lost = move |state: &Register| {
            numbers.iter().copied().find(|number| !state.has_applied(CLIENT, *number))
        };
        if let Some(node) = self.leader().and_then(Member::running)
            && let Ok(Some(number)) = node.read(find_lost).await
        {
            let leader = node.id();
            let site = describe::members(&site);
            report!(
                REDUNDANCY,
                "member {leader} lacks the acknowledged write {number} after the loss of {site}"
            );
        }

        count_event("sites lost while redundant");
        for member in &lost {
            member.host.restart();
        }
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
