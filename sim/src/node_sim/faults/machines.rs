//! Injects process, disk and clock faults.

use super::{Nemesis, Planned};
use crate::common::schedule::deviation::{self, RESTARTS_MAX};
use crate::node_sim::context::cluster::wait_for_next_term;
use crate::node_sim::context::findings::{count_action, count_event};
use crate::node_sim::schedule::Action;
use crate::node_sim::world::host::ProcessFault;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::slow_disk::set_sync_time;
use holm_runtime::Role;
use holm_runtime::health::route::Route;
use holm_wal::{Faults, SimDisk};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for a leadership transfer to start a new term.
const NEW_TERM_TIMEOUT: Duration = Duration::from_secs(1);
/// The time within which a member reacts to a disk error.
const DETECTION_TIME: Duration = Duration::from_secs(1);

/// The probability of a fault that affects every operation.
const ALWAYS_MILLIONTHS: u32 = 1_000_000;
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
            // `replace(true)` reserves the disk. Skip the fault if the disk was already reserved.
            Action::PowerCutInStall { .. } if member.disk_busy.replace(true) => {}
            Action::PowerCutInStall { .. } => {
                member.disk().stall();
                planned.sleep_for_duration().await;
                self.disrupt(planned, member, ProcessFault::PowerCut).await;
                member.disk_busy.set(false);
            }
            Action::PowerCutAtTerm { .. } => {
                // Provoke a new term, and cut the power while the member is persisting that term.
                if let Some(node) = self.any_node() {
                    madsim::task::spawn_local(async move { node.transfer(None).await });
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
            Action::SlowStart { .. } if member.disk_busy.replace(true) => {}
            Action::SlowStart { .. } => {
                planned.record_begin();
                self.record_before_stop(member);
                member.kill();
                member.disk().stall();
                member.host.restart();

                planned.sleep_for_duration().await;
                member.disk().resume();
                member.disk_busy.set(false);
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

    /// Executes a disk fault that loses no acknowledged writes. Skips the fault if the member is
    /// down, has no disk, or already has a disk fault.
    pub(super) async fn inject_disk_fault(&self, planned: &Planned) {
        const SLOW_DISK_STALL_MS: RangeInclusive<u64> = 20..=300;

        let Some(member) = self.target(planned) else { return };
        if !member.is_up() || member.is_in_memory() || member.disk_busy.replace(true) {
            return;
        }

        planned.record_begin();
        match planned.step.action {
            // A third of the disks that stall in an outage are only slow.
            Action::Stall { .. }
                if planned.is_persisting.get()
                    && !self.plan.settings.exact
                    && planned.time.is_multiple_of(3) =>
            {
                while planned.is_persisting.get() {
                    member.disk().stall();
                    sleep(Duration::from_millis(self.in_range(SLOW_DISK_STALL_MS))).await;
                    member.disk().resume();
                }
            }
            Action::Stall { .. } => {
                member.disk().stall();
                planned.sleep_for_duration().await;
                member.disk().resume();
            }
            Action::SlowDisk { micros, .. } => {
                set_sync_time(member.node, Duration::from_micros(micros));
                planned.sleep_for_duration().await;
                set_sync_time(member.node, Duration::ZERO);
            }
            Action::FillDisk { .. } => {
                member.fill_disk();
                // On a copy-on-write file system, a sync needs space too.
                let full_syncs = if planned.time.is_multiple_of(2) { ALWAYS_MILLIONTHS } else { 0 };
                member.disk().set_faults(Faults { full_syncs, ..Faults::default() });

                planned.sleep_for_duration().await;
                member.disk().set_capacity(u64::MAX);
                member.disk().set_faults(Faults::default());
            }
            Action::LimitDisk { bytes, .. } => {
                // The checkers allow for the same effects as those of a full disk.
                count_action("fill-disk");
                member.limit_disk(member.used_bytes().saturating_add(bytes).min(u64::MAX - 1));
                planned.sleep_for_duration().await;
                member.disk().set_capacity(u64::MAX);
            }
            Action::FailCalls { .. } => self.fail_calls(planned, member).await,
            Action::FailRead { .. } => fail_once(planned, member, SimDisk::fail_reads).await,
            Action::FailSync { .. } | Action::PowerCutAfterFailedSync { .. } => {
                fail_once(planned, member, SimDisk::fail_syncs).await;
                let cuts_power =
                    matches!(planned.step.action, Action::PowerCutAfterFailedSync { .. });
                if cuts_power && member.host.try_reserve() {
                    count_event("power cuts after a failed sync");
                    self.stop_for(planned, member, ProcessFault::PowerCut).await;
                    member.host.release();
                } else if cuts_power {
                    planned.deviate(deviation::NOT_RUNNING);
                }
            }
            _ => {}
        }

        planned.record_end();
        member.disk_busy.set(false);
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
    async fn stop_for(&self, planned: &Planned, member: &Member, fault: ProcessFault) {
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

/// Makes one disk operation fail within the action's duration. `fail` sets the number of failures.
async fn fail_once(planned: &Planned, member: &Member, fail: fn(&SimDisk, u32)) {
    member.expect_disk_errors();
    fail(&member.disk(), 1);
    planned.sleep_for_duration().await;

    planned.require_triggered(member);
    fail(&member.disk(), 0);
    sleep(DETECTION_TIME).await;
    member.end_disk_errors();
}
