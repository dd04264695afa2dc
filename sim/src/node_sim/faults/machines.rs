//! Injects process, disk and clock faults.

use super::Nemesis;
use crate::node_sim::action::Action;
use crate::node_sim::context::cluster::wait_for_next_term;
use crate::node_sim::context::findings::count_event;
use crate::node_sim::world::member::Member;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for a leadership transfer to start a new term.
const NEW_TERM_TIMEOUT: Duration = Duration::from_secs(1);
/// The time within which a member reacts to a disk error.
const DETECTION_TIME: Duration = Duration::from_secs(1);

impl Nemesis {
    /// Executes a fault that kills, pauses or cuts the power of a member's process. Skips the fault
    /// in three cases: another fault already affects the process; the member has a disk but does
    /// not belong to the cluster yet, so a restart would change its identity; or the member would
    /// lose its in-memory log and the others have no quorum without it.
    pub(super) async fn inject_process_fault(&self, action_index: u64, action: &Action) {
        let Some(member) = self.target(action) else { return };
        let is_formed = member.status().is_some_and(|status| status.formed);
        let loses_log = member.is_in_memory() && !matches!(action, Action::Pause { .. });
        let is_tolerable = !loses_log || self.has_quorum_without(member);
        if !is_tolerable || !(is_formed || loses_log) || !member.host.try_reserve() {
            return;
        }
        if loses_log {
            // A suspect member does not count towards a quorum when other faults are chosen.
            member.mark_suspect();
        }
        match *action {
            Action::Kill { .. } => {
                self.stop_and_restart(action_index, action, member, Member::kill).await
            }
            Action::PowerCut { .. } => {
                self.stop_and_restart(action_index, action, member, Member::power_cut).await
            }
            // `replace(true)` reserves the disk. Skip the fault if the disk was already reserved.
            Action::CutAmidStall { .. } if member.disk_busy.replace(true) => {}
            Action::CutAmidStall { .. } => {
                member.disk().stall();
                self.sleep_for_duration(action).await;
                self.stop_and_restart(action_index, action, member, Member::power_cut).await;
                member.disk_busy.set(false);
            }
            Action::CutAtTerm { .. } => {
                // Provoke a new term, and cut the power while the member is persisting that term.
                if let Some(node) = self.any_node() {
                    madsim::task::spawn_local(async move { node.transfer(None).await });
                }
                if timeout(NEW_TERM_TIMEOUT, wait_for_next_term(member.node)).await.is_ok() {
                    self.stop_and_restart(action_index, action, member, Member::power_cut).await;
                }
            }
            Action::Pause { .. } => {
                self.record_begin(action_index, action);
                member.host.pause();
                self.sleep_for_duration(action).await;
                member.host.resume();
                self.record_end(action_index, action);
            }
            Action::RestartLoop { times, period, .. } => {
                self.record_begin(action_index, action);
                self.restart_repeatedly(member, times, period).await;
                self.record_end(action_index, action);
            }
            Action::SlowStart { .. } if member.disk_busy.replace(true) => {}
            Action::SlowStart { .. } => {
                self.record_begin(action_index, action);
                self.record_before_stop(member);
                member.kill();
                member.disk().stall();
                member.host.restart();
                self.sleep_for_duration(action).await;
                member.disk().resume();
                member.disk_busy.set(false);
                self.record_end(action_index, action);
            }
            _ => {}
        }
        if loses_log {
            member.clear_suspect();
        }
        member.host.release();
    }

    /// Kills and restarts a member up to `times` times, with random pauses of at most
    /// `period_micros`. Stops early if the member keeps its log in memory and the others no longer
    /// have a quorum without it.
    async fn restart_repeatedly(&self, member: &Member, times: u64, period_micros: u64) {
        let pause =
            || sleep(Duration::from_micros(self.between(period_micros / 10, period_micros)));
        for _ in 0..times.min(20) {
            if member.is_in_memory() && !self.has_quorum_without(member) {
                break;
            }
            self.record_before_stop(member);
            member.kill();
            pause().await;
            member.host.restart();
            pause().await;
        }
    }

    /// Executes a disk fault that loses no acknowledged writes. Skips the fault if the member is
    /// down or has no configuration yet (`formed`), has no disk, or already has a disk fault.
    pub(super) async fn inject_disk_fault(&self, action_index: u64, action: &Action) {
        let Some(member) = self.target(action) else { return };
        let is_formed = member.status().is_some_and(|status| status.formed);
        // `replace(true)` reserves the disk, and returns whether another fault had reserved it.
        if !is_formed || member.is_in_memory() || member.disk_busy.replace(true) {
            return;
        }
        match *action {
            Action::Stall { .. } => {
                self.record_begin(action_index, action);
                member.disk().stall();
                self.sleep_for_duration(action).await;
                member.disk().resume();
                self.record_end(action_index, action);
            }
            Action::Fill { .. } => {
                self.record_begin(action_index, action);
                member.disk().set_capacity(0);
                self.sleep_for_duration(action).await;
                member.disk().set_capacity(u64::MAX);
                self.record_end(action_index, action);
            }
            Action::FailRead { .. } => {
                self.record_begin(action_index, action);
                member.fail_reads(1);
                self.sleep_for_duration(action).await;
                // Disarm the disk, but tolerate a stop until the member has had time to react.
                // `member.fail_reads(0)` then ends that tolerance.
                member.disk().fail_reads(0);
                sleep(DETECTION_TIME).await;
                member.fail_reads(0);
                self.record_end(action_index, action);
            }
            Action::FailSync { .. } | Action::FailSyncAndCut { .. } => {
                self.record_begin(action_index, action);
                member.fail_syncs(1);
                self.sleep_for_duration(action).await;
                // Disarm the disk, but tolerate a stop until the member has had time to react.
                // `member.fail_syncs(0)` then ends that tolerance.
                member.disk().fail_syncs(0);
                sleep(DETECTION_TIME).await;
                member.fail_syncs(0);
                let cuts_power = matches!(action, Action::FailSyncAndCut { .. });
                if cuts_power && member.host.try_reserve() {
                    count_event("power cuts after a failed sync");
                    self.stop_for(action, member, Member::power_cut).await;
                    member.host.release();
                }
                self.record_end(action_index, action);
            }
            _ => {}
        }
        member.disk_busy.set(false);
    }

    /// Makes a member's clock jump, or changes its rate for the duration of the action.
    pub(super) async fn inject_clock_fault(&self, action_index: u64, action: &Action) {
        let Some(member) = self.target(action) else { return };
        self.record_begin(action_index, action);
        match *action {
            Action::Jump { millis, .. } => member.host.state.clock.jump(millis * 1_000),
            Action::Rate { permille, .. } => {
                member.host.state.clock.set_rate(permille);
                self.sleep_for_duration(action).await;
                // 1,000 thousandths is the normal rate.
                member.host.state.clock.set_rate(1_000);
                self.record_end(action_index, action);
            }
            _ => {}
        }
    }

    /// Stops a member by calling `stop`, restarts it after the action's duration, and records both
    /// in the trace.
    async fn stop_and_restart(
        &self,
        action_index: u64,
        action: &Action,
        member: &Member,
        stop: fn(&Member),
    ) {
        self.record_begin(action_index, action);
        self.stop_for(action, member, stop).await;
        self.record_end(action_index, action);
    }

    /// Stops a member by calling `stop`, and restarts it after the action's duration.
    async fn stop_for(&self, action: &Action, member: &Member, stop: fn(&Member)) {
        self.record_before_stop(member);
        stop(member);
        self.sleep_for_duration(action).await;
        member.host.restart();
    }

    /// Prepares for stopping a member: counts whether it is a relay or the leader, and records the
    /// entries that it must still have after its restart.
    pub(super) fn record_before_stop(&self, member: &Member) {
        let status = member.status();
        let others = self.members.iter().filter(|other| other.node != member.node);
        // The member is a relay if another member's status shows a route (`reached`) through it.
        let via_member = format!("via {}", member.node);
        let mut peers = others.filter_map(Member::status).flat_map(|status| status.members);
        if peers.any(|member| member.reached == via_member) {
            count_event("relays that died");
        }
        if status.is_some_and(|status| status.role == "leader") {
            count_event("leaders that died");
        }
        let statuses = self.members.iter().filter_map(Member::status);
        statuses.filter(|status| status.role == "leader").for_each(|leader| {
            member.record_durable(&leader);
        });
    }
}
