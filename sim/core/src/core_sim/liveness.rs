//! The liveness phase. All faults have ended, and at most one member or island stays down. Within a
//! bounded simulated time, every reachable member must catch up and every client request must
//! complete, including probe requests to each member.

use super::member::Power;
use super::operators::was_wiped;
use super::schedule::Action;
use super::{SimEvent, Simulation};
use crate::checkers::{Violation, describe};
use crate::common::excuse::Excuse;
use crate::common::units::{MILLISECOND, PERMILLE};
use crate::trace::TraceEvent;
use holm_raft_core::Configuration;
use holm_wal::Faults;

/// The interval between convergence checks, in microseconds.
const CHECK_INTERVAL_MICROS: u64 = 100_000;
/// The id of the client that sends probe requests to every member once the faults have ended.
pub(super) const PROBE_CLIENT: u64 = 60_001;
/// The number of probe rounds. A run with slow links or disks has only one.
const PROBE_ROUNDS: u64 = 3;

impl Simulation {
    /// Ends the safety phase, the part of a run with faults: ends the faults (corruption only once
    /// it is detected), restarts the stopped members, and queues probe requests, which test that
    /// each reachable member serves clients again.
    pub(super) fn end_faults(&mut self) {
        if self.plan.settings.exact {
            self.end_due_faults();
        }
        self.report_unfinished_steps();

        self.faults_ended = true;
        self.trace.record(self.now, || TraceEvent::Phase { phase: "liveness" });

        for action_idx in std::mem::take(&mut self.active_faults) {
            let action = self.plan.action(action_idx);
            if action.corrupted_member().is_some() {
                // A corruption fault ends only when a restart has detected it.
                self.active_faults.insert(action_idx);
                self.schedule_after(MILLISECOND, SimEvent::EndAction(action_idx));
            } else {
                self.trace.record(self.now, || TraceEvent::end_of(action_idx as u64 + 1, action));
            }
        }
        self.network.heal();

        // Some runs leave one member down to the end; `start` skips that member.
        self.choose_member_kept_down();
        for member_idx in 0..self.members.len() {
            self.heal_member(member_idx);
            self.start(member_idx);
        }

        self.probe_members();
        self.schedule_after(CHECK_INTERVAL_MICROS, SimEvent::CheckConvergence);
    }

    /// Ends all faults of a member's power, clock, disk and process.
    fn heal_member(&mut self, member_idx: usize) {
        // If a planned power cut has already stopped the disk, complete that cut.
        if self.members[member_idx].cancel_power_cuts() == Power::Off {
            self.lose_power(member_idx);
        }

        let member = &mut self.members[member_idx];
        member.clock.set_rate(self.now, PERMILLE);
        member.disk.fail_syncs(0);
        member.disk.fail_reads(0);
        member.disk.set_capacity(u64::MAX);
        member.disk.set_faults(Faults::default());

        // No fault prevents a restart any longer.
        member.held_down = 0;

        // Collapse overlapping stalls and pauses into one, which the calls below end.
        member.stalls = member.stalls.min(1);
        if member.paused > 0 {
            member.paused = 1;
            self.resume(member_idx);
        }
        self.resume_disk(member_idx);
    }

    /// Queues a few rounds of a write and a read at each reachable member.
    fn probe_members(&mut self) {
        // If an application's state machine is under test, only the schedule may write. Simplified
        // runs (version 2 schedules) always probe with writes.
        let probe_writes = self.guests.is_none() || self.plan.settings.is_simplified();
        let is_slow = self.plan.settings.is_wide_area() || self.highest_disk_latency() > 0;
        let rounds = if is_slow { 1 } else { PROBE_ROUNDS };

        let client = PROBE_CLIENT;
        for _ in 0..rounds {
            for member_idx in 0..self.members.len() {
                if !self.is_reachable(member_idx) {
                    continue;
                }

                let at = member_idx as u64 + 1;
                if probe_writes {
                    self.enqueue(client, Action::AddTo { client, key: 0, value: 1, at });
                }
                self.enqueue(client, Action::Read { client, key: 0, at });
            }
        }
    }

    /// If the plan's `keep_down` is set, selects one stopped member to stay down, provided that the
    /// others keep a quorum and stay connected without it. If a cluster with a witness reports that
    /// it can lose a site, a whole site stays down instead.
    fn choose_member_kept_down(&mut self) {
        if !self.plan.settings.keep_down || self.lose_site_if_redundant() {
            return;
        }

        let is_down = |member_idx: &usize| self.members[*member_idx].running.is_none();
        let mut candidates = (0..self.members.len()).filter(is_down);
        let chosen = candidates.find(|member_idx| self.can_stay_down(&[*member_idx]));
        if let Some(member_idx) = chosen {
            self.coverage.count_event("stayed down");
            self.kept_down.push(member_idx);
        }
    }

    /// Returns whether these members have verified disks, and the others are a connected quorum.
    pub(super) fn can_stay_down(&self, members: &[usize]) -> bool {
        members.iter().all(|member_idx| !self.members[*member_idx].may_be_corrupt)
            && self.has_quorum_without(members)
            && !Excuse::NoMajority.applies_if(!self.stays_connected(members))
    }

    /// Returns whether the members of the main component (the connected part of the network with
    /// the most initial voters) stay connected if the members `without` do not relay.
    fn stays_connected(&self, without: &[usize]) -> bool {
        let main = self.main_component();
        let components = self.network.components(without);
        let others = (0..components.len()).filter(|member_idx| {
            !without.contains(member_idx) && self.component[*member_idx] == main
        });

        let mut components = others.map(|member_idx| components[member_idx]);
        let first = components.next();
        components.all(|component| Some(component) == first)
    }

    /// Returns whether the member is in the main component (the connected part of the network with
    /// the most initial voters) and was not chosen to stay down after the faults.
    pub(super) fn is_reachable(&self, member_idx: usize) -> bool {
        self.component[member_idx] == self.main_component() && !self.kept_down.contains(&member_idx)
    }

    /// Ends the run if the cluster has converged, and otherwise schedules another check. Reports a
    /// liveness violation if no request has completed within `recovery_timeout`, in
    /// microseconds.
    pub(super) fn check_convergence(&mut self) {
        // Clients may have long queues, and disks may be slow. That is acceptable as long as
        // requests keep completing.
        let last_progress_at = self.plan.settings.faults_end.max(self.clients.last_completed_at);

        match self.convergence_blocker() {
            None if self.has_benchmark() => self.begin_benchmark(),
            None => self.end_first_history(),
            Some(_) if self.now < last_progress_at + self.plan.settings.recovery_timeout => {
                self.schedule_after(CHECK_INTERVAL_MICROS, SimEvent::CheckConvergence);
            }
            Some(_) if Excuse::OnlyWitnessUpToDate.applies_if(self.is_beyond_witness_limit()) => {
                self.coverage.count_event("only the witness is up to date");
                self.has_converged = true;
            }
            Some(message) => {
                let patience = self.plan.settings.recovery_timeout / MILLISECOND;
                let message = format!("{patience} ms after the last fault or response, {message}");
                self.record_violation(Violation::found("liveness", message));
            }
        }
    }

    /// Returns a description of why the cluster has not converged yet, or `None` if it has.
    fn convergence_blocker(&self) -> Option<String> {
        let Some(leader) = self.leader().filter(|member_idx| self.is_reachable(*member_idx)) else {
            return Some("there is no leader".to_owned());
        };

        let running = self.members[leader].running.as_ref()?;
        let configuration = running.raft.configuration();
        if configuration.is_joint() {
            return Some("the configuration is still joint".to_owned());
        }
        if !self.are_all_replaced(configuration) {
            let ids = self.members.iter().map(|member| member.me);
            let waiting = ids.filter(|id| was_wiped(*id) && !configuration.is_voter(*id));
            let waiting = describe::members(waiting.map(|id| id.node));
            return Some(format!("the readmission of {waiting} after a disk loss is unfinished"));
        }

        if !self.clients.are_idle() {
            return Some(format!("there is no response to {}", self.clients.describe_in_flight()));
        }
        if self.lacks_redundancy(&running.raft) {
            return Some("the cluster is not redundant".to_owned());
        }

        self.describe_lagging_member(configuration)
    }

    /// Describes the first reachable member that has not recovered and caught up, if any.
    fn describe_lagging_member(&self, configuration: &Configuration) -> Option<String> {
        let last = self.checkers.committed.last();
        for member_idx in
            (0..self.members.len()).filter(|member_idx| self.is_reachable(*member_idx))
        {
            let member = &self.members[member_idx];
            if member.may_be_corrupt {
                return Some(format!("member {} has not verified its disk", member.me.node));
            }

            if member.reverted_at.is_some() {
                return Some(format!("member {} still has its reverted disk", member.me.node));
            }

            // A member outside the configuration need not catch up.
            if !configuration.contains(member.me) {
                continue;
            }
            let has_status = self.summaries[member_idx].is_some();
            let Some(running) = member.running.as_ref().filter(|_| has_status) else {
                return Some(format!("member {} is down", member.me.node));
            };

            if running.applied < last {
                let applied = running.applied;
                return Some(format!(
                    "member {} has applied {applied} of {last} committed entries",
                    member.me.node
                ));
            }
        }
        None
    }
}
