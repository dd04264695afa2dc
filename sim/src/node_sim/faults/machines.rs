//! Injects the faults of processes and clocks.

use super::{Nemesis, Planned};
use crate::common::schedule::deviation::{self, RESTARTS_MAX};
use crate::node_sim::context::cluster::wait_for_next_term;
use crate::node_sim::context::findings::count_event;
use crate::node_sim::schedule::Action;
use crate::node_sim::world::disk_faults::DiskFault;
use crate::node_sim::world::host::ProcessFault;
use crate::node_sim::world::member::Member;
use holm_runtime::Role;
use holm_runtime::health::route::Route;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for a leadership transfer to start a new term.
const NEW_TERM_TIMEOUT: Duration = Duration::from_secs(1);
const NORMAL_RATE_PERMILLE: u64 = 1_000;

impl Nemesis {
    /// Executes a fault that kills, pauses or cuts the power of a member's process. Skips the fault
    /// if the process is down or already has a fault, or if the member would lose its in-memory log
    /// and the others have no quorum without it.
    pub(super) async fn inject_process_fault(&self, planned: &Planned) {
        let Some(member) = self.target(planned) else { return };
        let loses_log =
            member.is_in_memory() && !matches!(planned.step.action, Action::Pause { .. });
        let is_tolerable =
            self.plan.settings.exact || !loses_log || self.has_quorum_without(member);
        if !is_tolerable || !(member.is_up() || loses_log) || !member.host.try_reserve() {
            return;
        }

        if loses_log {
            // A suspect member does not count towards a quorum when other faults are chosen.
            member.mark_suspect();
        }

        match planned.step.action {
            Action::Kill { .. } => self.disrupt(planned, member, ProcessFault::Kill).await,
            Action::PowerCut { .. } => self.disrupt(planned, member, ProcessFault::PowerCut).await,
            Action::PowerCutInStall { .. } => {
                let stall = DiskFault::Stall.begin(member.node);
                planned.sleep_for_duration().await;
                self.disrupt(planned, member, ProcessFault::PowerCut).await;
                stall.end();
            }
            Action::PowerCutAtTerm { .. } => {
                // Provoke a new term, and cut the power while the member is persisting that term.
                if let Some(contact) = self.any_node() {
                    madsim::task::spawn_local(async move { contact.transfer(None).await });
                }
                if timeout(NEW_TERM_TIMEOUT, wait_for_next_term(member.node)).await.is_ok() {
                    self.disrupt(planned, member, ProcessFault::PowerCut).await;
                }
            }
            Action::Pause { .. } => self.disrupt(planned, member, ProcessFault::Pause).await,
            Action::RestartLoop { times, period, .. } => {
                planned.record_begin();
                self.restart_repeatedly(planned, member, times, period).await;
                planned.record_end();
            }
            Action::SlowStart { .. } => {
                planned.record_begin();
                self.record_before_stop(member);
                member.kill();
                let stall = DiskFault::Stall.begin(member.node);
                member.host.restart();

                planned.sleep_for_duration().await;
                stall.end();
                planned.record_end();
            }
            _ => {}
        }

        if loses_log {
            member.clear_suspect();
        }
        member.host.release();
    }

    /// Kills and restarts a member `times` times. An inexact plan has random pauses of at most
    /// `period_micros`, and stops if a log in memory is needed for a quorum.
    async fn restart_repeatedly(
        &self,
        planned: &Planned,
        member: &Member,
        times: u64,
        period_micros: u64,
    ) {
        let is_exact = self.plan.settings.exact;
        let micros_min = if is_exact { period_micros } else { period_micros / 10 };
        let pause = || sleep(Duration::from_micros(self.between(micros_min, period_micros)));

        for _ in 0..times.min(RESTARTS_MAX) {
            if !is_exact && member.is_in_memory() && !self.has_quorum_without(member) {
                return planned.deviate(deviation::NOT_TOLERATED);
            }

            self.record_before_stop(member);
            member.kill();
            if !is_exact {
                pause().await;
            }
            member.host.restart();
            pause().await;
        }
    }

    /// Makes a member's clock jump, or changes its rate for the duration of the action.
    pub(super) async fn inject_clock_fault(&self, planned: &Planned) {
        let Some(member) = self.target(planned) else { return };
        planned.record_begin();
        match planned.step.action {
            Action::ClockJump { millis, .. } => member.host.jump_clock(millis),
            Action::ClockRate { permille, .. } => {
                member.host.state.clock.set_rate(permille);
                planned.sleep_for_duration().await;
                member.host.state.clock.set_rate(NORMAL_RATE_PERMILLE);
                planned.record_end();
            }
            _ => {}
        }
    }

    /// Like [`stop_for`](Self::stop_for), and records the action in the trace.
    async fn disrupt(&self, planned: &Planned, member: &Member, fault: ProcessFault) {
        planned.record_begin();
        self.stop_for(planned, member, fault).await;
        planned.record_end();
    }

    /// Stops a member's process for the action's duration.
    pub(super) async fn stop_for(&self, planned: &Planned, member: &Member, fault: ProcessFault) {
        if fault != ProcessFault::Pause {
            self.record_before_stop(member);
        }

        member.inject(fault);
        planned.sleep_for_duration().await;
        member.host.recover(fault);
    }

    /// Prepares for stopping a member: counts whether it is a relay or the leader, and records the
    /// entries that it must still have after its restart.
    pub(super) fn record_before_stop(&self, member: &Member) {
        self.report_ended_stalls(member.node);

        let status = member.status();
        let others = self.members.iter().filter(|other| other.node != member.node);
        // The member is a relay if another member's status shows a route (`reached`) through it.
        let via_member = Route::Via(member.node);
        let mut peers = others.filter_map(Member::status).flat_map(|status| status.members);
        if peers.any(|member| member.route() == via_member) {
            count_event("relays that died");
        }

        if status.is_some_and(|status| status.role() == Role::Leader) {
            count_event("leaders that died");
        }

        let statuses = self.members.iter().filter_map(Member::status);
        for leader in statuses.filter(|status| status.role() == Role::Leader) {
            member.record_durable(&leader);
        }
    }
}
