//! Faults of a state machine beside an intact log.
//!
//! Invariants:
//! - A member without its database counts towards the quorum, and gets its data back. (Outages and
//!   the recovery phase check both.)
//! - A leader that can't apply entries, or can't save its database for a follower, is replaced.
//! - A requested snapshot does not wait for a stalled state machine.

use super::Nemesis;
use super::Planned;
use super::crash_points::append_entries;
use super::outages::{POLL_INTERVAL, RECONNECT_MICROS};
use crate::common::excuse::Excuse;
use crate::common::outage::FAILOVER_TIMEOUTS;
use crate::node_sim::context::findings::{count_event, now, report, trace_note};
use crate::node_sim::context::state_faults::{StateFaults, check_problem};
use crate::node_sim::context::{RunState, cluster, configurations, wait_until};
use crate::node_sim::schedule::StateFault;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::request;
use holm_runtime::StateProblem;
use holm_wal::Snapshots;
use std::time::Duration;
use tokio::time::sleep;

/// The times after which a simulated member detects a hang, on the slowest clock.
const STALL_TIME: Duration = Duration::from_secs(6);
const SILENT_SAVE_MICROS: u64 = 23_000_000;
/// The time within which a stalled member must refuse a call on the whole state.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of bursts of entries that a faulty state machine gets to apply.
const TRIGGER_BURSTS: u64 = 5;
/// The minimum age of the contents to which a database is reverted.
const REVERTED_TIME: Duration = Duration::from_millis(500);
/// The longest wait for a member's other faults to end.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

impl Nemesis {
    /// Injects a fault into a member's state machine. If the fault keeps the member from leading,
    /// it lasts until the member has been replaced as leader.
    pub(super) async fn inject_state_fault(&self, planned: &Planned, fault: StateFault, node: u64) {
        let Some(member) = self.member(node).filter(|member| member.has_state()) else { return };
        if fault == StateFault::LoseDatabase {
            return self.lose_database(planned, member).await;
        }

        planned.has_begun.set(true);
        count_event(fault.keyword());
        trace_note(|| format!("{} begins on member {node}", fault.keyword()));
        StateFaults::with(|faults| {
            faults.active.push((node, fault));
            faults.causes.insert((node, fault));
        });

        // Cause the work that the fault affects: applying entries, or saving the state.
        append_entries(member, TRIGGER_BURSTS).await;
        if fault != StateFault::HangApplier {
            self.compact_log().await;
        }

        self.wait_for_replacement(member, fault).await;
        check_snapshot_ends_if_stalled(member).await;
        StateFaults::with(|faults| faults.end(node, fault));
    }

    /// Waits until a member with a faulty state machine no longer leads, or need not be replaced.
    /// Reports a violation if that takes too long.
    async fn wait_for_replacement(&self, member: &Member, fault: StateFault) {
        let node = member.node;

        // A member can't finish stopping while its applier hangs.
        let is_stopping = || member.status().is_some_and(|status| status.stopped.is_some());
        wait_until(STALL_TIME, POLL_INTERVAL, is_stopping).await;

        // A leader that can't save its state is an obstacle only if a member needs a snapshot.
        let blocks_progress = || {
            fault == StateFault::HangApplier
                || self
                    .survey()
                    .is_ok_and(|members| members.into_iter().any(cluster::needs_snapshot))
        };

        let mut since = now();
        let mut detection = 0;
        while cluster::leader() == Some(node)
            && !is_stopping()
            && blocks_progress()
            && !Excuse::NoHealthyVoter.applies_if(!self.has_healthy_successor())
        {
            // The time counts only while no faults but those of state machines are in progress.
            if self.transient_faults.get() > StateFaults::with(|faults| faults.active.len() as u64)
            {
                since = now();
            }

            // A save that hangs does not get as far as failing.
            let hang = (node, StateFault::HangSave);
            if fault != StateFault::HangApplier
                && StateFaults::with(|faults| faults.active.contains(&hang))
            {
                detection = SILENT_SAVE_MICROS;
            }

            let failover = RECONNECT_MICROS + FAILOVER_TIMEOUTS * self.election_timeout();
            if now() > since + detection + failover {
                let fault = fault.keyword();
                report!("an unhealthy leader is replaced", "member {node} leads despite {fault}");
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the leader is connected to a voter that could lead instead.
    pub(super) fn has_healthy_successor(&self) -> bool {
        self.survey().unwrap_or_default().into_iter().any(|node| {
            let is_healthy =
                self.member(node).is_some_and(|member| member.state_problem().is_none());
            let is_voter = configurations::is_voter_in_force(node);
            let is_follower = is_voter && cluster::leader() != Some(node);
            is_follower && is_healthy && !cluster::needs_snapshot(node)
        })
    }

    /// Deletes or reverts a database, provided that another member has a recent one.
    async fn lose_database(&self, planned: &Planned, member: &Member) {
        let older = member.database().contents();
        let incarnation = member.incarnation();
        sleep(REVERTED_TIME).await;

        let is_idle = || member.has_state() && member.is_free();
        if member.is_in_memory()
            || !wait_until(IDLE_TIMEOUT, POLL_INTERVAL, is_idle).await
            || member.incarnation() != incarnation
        {
            return;
        }

        member.host.try_reserve();
        self.record_before_stop(member);
        member.kill();

        let source = self.find_repair_source(member);
        if !self.is_source(member.node) && !Excuse::NoRecentDatabase.applies_if(source.is_none()) {
            planned.has_begun.set(true);
            count_event(StateFault::LoseDatabase.keyword());
            trace_note(|| format!("member {} loses its database", member.node));
            let is_reverted = self.one_in(3);
            member.database().replace(if is_reverted { older } else { Default::default() });
            member.source.set(source.map(|source| source.node));
            StateFaults::with(|faults| {
                faults.causes.insert((member.node, StateFault::LoseDatabase))
            });

            let lost = configured(&self.members).filter_map(|member| member.source.get()).count();
            if 2 * lost > configured(&self.members).count() {
                count_event("databases lost on a majority");
            }
            self.crash_during_fetch(member).await;
        }

        member.host.restart();
        member.host.release();
    }

    /// Finds a member from which the stopped `member` could fetch a database. That source must keep
    /// its data, and must have applied what the log of `member` has compacted.
    fn find_repair_source(&self, member: &Member) -> Option<&Member> {
        let snapshots = Snapshots::open_checked(member.disk().duplicate().attach());
        let compacted_index = match snapshots {
            Ok((_, newest, _)) => newest.map_or(0, |snapshot| snapshot.meta.last.index.0),
            Err(_) => u64::MAX,
        };

        configured(&self.members).find(|other| {
            let is_durable = !other.is_suspect() && !other.is_in_memory() && !other.is_leaving();
            is_durable
                && other.has_state()
                && other.status().is_some_and(|status| status.applied >= compacted_index)
        })
    }

    /// Returns whether `member` has lost its database, and no available member can replace that.
    pub(crate) fn lacks_source(&self, member: &Member, is_available: impl Fn(u64) -> bool) -> bool {
        if let Some(source) = member.source.get() {
            return !is_available(source);
        }

        // A member also discards a database that it can't explain, for which no fault has chosen a
        // source. As for any other, the source must have applied what the log has compacted.
        let compacted_index = cluster::state(member.node).map_or(0, |state| state.start);
        let is_source = |other: &Member| {
            let is_recent = other.has_status(|status| status.applied >= compacted_index);
            other.has_state() && is_recent && is_available(other.node)
        };
        member.state_problem() == Some(StateProblem::DatabaseLost)
            && !self.members.iter().any(is_source)
    }

    /// Returns whether the repair of a lost database relies on a member, which must keep its data.
    pub(super) fn is_source(&self, node: u64) -> bool {
        let is_needed = configured(&self.members).any(|member| member.source.get() == Some(node));
        Excuse::NoRecentDatabase.applies_if(is_needed)
    }

    /// Until the run ends, checks that an injected fault explains each problem that a state machine
    /// reports, and notices when a lost database has been repaired.
    pub(crate) async fn monitor_state_machines(self) {
        loop {
            sleep(self.plan.sample_interval()).await;
            for member in self.members.iter() {
                if let Some(problem) = member.state_problem() {
                    check_problem(member.node, &problem);
                }
                if member.has_state() && member.source.take().is_some() {
                    count_event("databases repaired");
                }
            }
        }
    }
}

/// Requests a snapshot on a stalled member, and reports a violation if the call keeps waiting.
async fn check_snapshot_ends_if_stalled(member: &Member) {
    let is_stalled = || {
        let is_running = member.status().is_some_and(|status| status.stopped.is_none());
        is_running && member.state_problem() == Some(StateProblem::Stalled)
    };
    let Some(node) = member.any_node().filter(|_| is_stalled()) else { return };

    let snapshot = async move { with_node!(node, node => request!(patient node.snapshot()).await) };
    let is_waiting = tokio::select! {
        biased;
        _ = snapshot => false,
        has_ended = wait_until(REFUSAL_TIMEOUT, POLL_INTERVAL, || !is_stalled()) => !has_ended,
    };

    if is_waiting {
        let node = member.node;
        report!(
            "a stalled member refuses maintenance",
            "a snapshot of member {node} keeps waiting"
        );
    }
}
