//! Faults that lose acknowledged writes: a disk is wiped, loses a file, flips a bit, misdirects a
//! write, or acknowledges syncs without performing them. Such a fault targets only a member without
//! which the others keep a quorum, and that member counts as lost until its disk is repaired or
//! replaced. In an exact plan and in `Mode::BeyondDisks`, any member may be targeted.

use super::{Nemesis, Planned};
use crate::common::corruption::{corrupt_newest_segment, older_files};
use crate::common::excuse::Excuse;
use crate::common::schedule::Mode;
use crate::common::schedule::deviation;
use crate::node_sim::context::cluster::{is_redundant, sync_count};
use crate::node_sim::context::findings::{count_event, now, report};
use crate::node_sim::context::timeline;
use crate::node_sim::context::{configurations, wait_until};
use crate::node_sim::schedule::Action;
use crate::node_sim::world::calls;
use crate::node_sim::world::disk_faults::DiskFault;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::power_cuts;
use holm_runtime::Role;
use holm_wal::Lie;
use std::time::Duration;
use tokio::time::sleep;

/// The number of syncs that must follow an injected corruption before a restart can detect it.
/// Corruption at the end of the log looks like a torn write; only later batches prove that the
/// corrupted batch had been complete. The number allows for one sync that was already in progress
/// and one that was misdirected.
const SYNCS_UNTIL_PROVEN: u64 = 6;
/// The timeout for the syncs that make a corruption detectable, and for a start on a corrupt log
/// that may be irreparable.
const DISK_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for a repair that must succeed, even while other faults occur.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Short, so that a member is noticed as soon as it has started.
const START_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Nemesis {
    /// Executes a fault that loses acknowledged writes, and brings the member back by repair or
    /// with a new disk. Skips the fault if the member is down or has no configuration yet, is
    /// affected by another fault, has no disk, or is needed for a quorum. Runs that deliberately
    /// exceed the fault model ignore the quorum condition.
    pub(super) async fn inject_data_loss(&self, planned: &Planned) {
        let Some(member) = self.target(planned) else { return };
        let is_exact = self.plan.settings.exact;
        let is_beyond_disks = is_exact || self.plan.settings.mode == Mode::BeyondDisks;
        // Beside an active witness, the disk may hold the only copy of committed commands.
        let may_lose_disk = matches!(
            planned.step.action,
            Action::Wipe { .. }
                | Action::LoseFile { .. }
                | Action::IgnoreSyncs { .. }
                | Action::MisdirectWrite { .. }
        );
        if !member.is_formed()
            || !member.is_free()
            || member.is_in_memory()
            || Excuse::SingleCopy.applies_if(may_lose_disk && !is_exact && !self.is_redundant())
            || !(is_beyond_disks || self.has_quorum_without(member))
        {
            return;
        }

        member.host.try_reserve();
        let procedure = DiskFault::Procedure.begin(member.node);
        member.mark_suspect();
        power_cuts::record_damage(member.node);

        match planned.step.action {
            Action::Wipe { .. } => {
                planned.record_begin();
                self.record_before_stop(member);
                self.replace_disk(member, planned).await;
            }
            Action::IgnoreSyncs { .. } => {
                planned.record_begin();
                // The disk now acknowledges syncs without performing them.
                member.disk().set_lie(Lie::All);
                planned.sleep_for_duration().await;
                self.record_before_stop(member);
                member.power_cut();

                if is_beyond_disks {
                    // The operator is unaware that the disk ignored syncs, so it stays in use.
                    member.disk().set_lie(Lie::None);
                    self.restart_corrupted(member, planned).await;
                } else {
                    // An operator replaces a disk that ignores syncs.
                    Excuse::IgnoredSync.count();
                    self.replace_disk(member, planned).await;
                }
            }
            Action::LoseFile { .. } => self.lose_file(planned, member).await,
            Action::CorruptLog { .. } => self.corrupt_log(planned, member).await,
            _ => self.corrupt_and_restart(planned, member).await,
        }

        planned.record_end();
        member.clear_suspect();
        member.host.release();
        procedure.end();
    }

    /// Returns whether the cluster has no witness, or its leader reports that any majority has an
    /// up-to-date data voter.
    pub(crate) fn is_redundant(&self) -> bool {
        self.plan.witness().is_none()
            || self.leader().is_some_and(|leader| is_redundant(leader.node))
    }

    /// Flips a bit or misdirects a write, then restarts the member, which must detect the
    /// corruption and repair it from other members. Replaces the disk instead if too few syncs
    /// followed to make the corruption detectable.
    async fn corrupt_and_restart(&self, planned: &Planned, member: &Member) {
        let initial_syncs = sync_count(member.node);
        planned.record_begin();
        let hidden_loss = DiskFault::HiddenLoss.begin(member.node);
        if matches!(planned.step.action, Action::FlipBit { .. }) {
            self.flip_random_bit(planned, member, "");
        } else {
            // Send the next write to the wrong location.
            member.disk().misdirect(1);
        }
        planned.sleep_for_duration().await;

        let is_exact = self.plan.settings.exact;
        let is_detectable =
            || is_exact || sync_count(member.node) >= initial_syncs + SYNCS_UNTIL_PROVEN;
        wait_until(DISK_TIMEOUT, POLL_INTERVAL, || is_detectable() || !member.is_up()).await;
        hidden_loss.end();

        // Cancel a misdirected write that has not happened yet.
        let [.., misdirected_writes] = member.disk().pending_faults();
        if misdirected_writes > 0 {
            planned.deviate(deviation::NOT_TRIGGERED);
        }
        member.disk().misdirect(0);

        // The data is lost only at the restart, and the witness may have become active meanwhile.
        if Excuse::SingleCopy.applies_if(!is_exact && !self.is_redundant()) {
            let timeout = REPAIR_TIMEOUT.max(self.recovery_timeout());
            wait_until(timeout, POLL_INTERVAL, || self.is_redundant() || !member.is_up()).await;
        }

        if Excuse::CorruptTail.applies_if(!is_detectable()) {
            planned.deviate("too few writes followed, so the disk is replaced");
            return self.replace_disk(member, planned).await;
        }

        self.record_before_stop(member);
        member.kill();
        self.restart_corrupted(member, planned).await;
    }

    /// Deletes the newest segment of a running member, as a cleanup job might, and lets the member
    /// stop before its disk is replaced.
    async fn lose_file(&self, planned: &Planned, member: &Member) {
        planned.record_begin();
        let newest = member.file_names().into_iter().rfind(|name| name.starts_with("segment-"));
        member.disk().lose(&newest.expect("a formed member has a log"));

        wait_until(DISK_TIMEOUT, POLL_INTERVAL, || !member.is_up()).await;
        self.record_before_stop(member);
        self.replace_disk(member, planned).await;
    }

    /// Kills a member, corrupts its newest segment or a snapshot, and restarts it. Reports a
    /// liveness violation unless the member repairs its log in time or has left the cluster.
    async fn corrupt_log(&self, planned: &Planned, member: &Member) {
        planned.record_begin();
        self.record_before_stop(member);
        member.kill();

        // A power cut may follow at the next call. The sync point must be durable by then, or the
        // corruption would look like a torn write.
        if calls::are_numbered() {
            _ = member.disk().attach().open("committed").and_then(|file| file.sync());
        }

        // In an inexact plan, the action's time selects a variant of the fault.
        let has_variants = !self.plan.settings.exact;
        if has_variants && planned.time.is_multiple_of(5) {
            // A running member would soon replace a corrupt snapshot.
            self.flip_random_bit(planned, member, "snapshot-");
        } else if !Excuse::OutdatedSyncPoint.applies_if(calls::is_sync_point_outdated(member.node))
        {
            corrupt_newest_segment(&member.disk(), &mut self.random.borrow_mut());
        }

        if has_variants && !planned.time.is_multiple_of(4) {
            // Crash again during the repair.
            member.host.restart();
            wait_until(DISK_TIMEOUT, START_POLL_INTERVAL, || member.is_up()).await;
            member.kill();
        }

        member.host.restart();
        self.wait_for_repair(member).await;
    }

    /// Reports a violation unless a member has an intact log in time, or has left the cluster.
    async fn wait_for_repair(&self, member: &Member) {
        let timeout = REPAIR_TIMEOUT.max(self.recovery_timeout());
        let is_repaired = || member.has_status(|status| status.role() != Role::Repairing);

        // A long or frozen fault may keep the member from its leader.
        let began_at = now();
        let waited = || {
            Duration::from_micros(now().saturating_sub(self.scheduled_until.get().max(began_at)))
        };
        while !is_repaired() && (timeline::is_frozen() || waited() < timeout) {
            sleep(POLL_INTERVAL).await;
        }

        if !is_repaired() && configurations::latest_committed().member(member.node).is_some() {
            report!("liveness", "member {} does not repair its corrupt log", member.node);
        }
    }

    /// Starts a member on its corrupt disk, and replaces the disk if the member refuses to run.
    async fn restart_corrupted(&self, member: &Member, planned: &Planned) {
        member.host.restart();
        if Excuse::Irreparable
            .applies_if(!wait_until(DISK_TIMEOUT, POLL_INTERVAL, || member.is_up()).await)
        {
            return self.replace_disk(member, planned).await;
        }

        self.wait_for_repair(member).await;
        count_event("starts on a disk that was damaged");
    }

    /// Replaces a member's disk by an empty one and restarts the member. For a `Wipe` action, the
    /// member first stays down for the action's duration.
    async fn replace_disk(&self, member: &Member, planned: &Planned) {
        member.wipe();
        if matches!(planned.step.action, Action::Wipe { .. }) {
            planned.sleep_for_duration().await;
        }
        member.host.restart();
        count_event("disks that were lost");
    }

    /// Flips a random bit in a snapshot or an older segment whose name has `prefix`.
    fn flip_random_bit(&self, planned: &Planned, member: &Member, prefix: &str) {
        let disk = member.disk();
        let attached = disk.attach();
        let names = older_files(&*attached).into_iter().filter(|name| name.starts_with(prefix));
        let Some(name) = &self.pick(names) else {
            return planned.deviate(deviation::NO_OLDER_FILE);
        };

        let len = attached.open(name).map_or(0, |file| file.len());
        if len > 0 {
            let offset = usize::try_from(self.between(0, len - 1)).expect("the file is small");
            disk.flip(name, offset, 1 << self.between(0, 7));
        }
    }
}
