//! Faults that lose acknowledged writes: a disk is lost, flips a bit, writes a sector to the wrong
//! place, or acknowledges syncs without doing them. They only affect a member without which the
//! others have a quorum, and the member counts as lost until its disk was checked. In the mode in
//! which disks fail on a majority, they affect any member.

use super::Nemesis;
use crate::corruption::corrupt_newest_segment;
use crate::node_world::configurations;
use crate::node_world::findings::{any_broken, broken, happened};
use crate::node_world::happening::Happening;
use crate::node_world::member::Member;
use crate::node_world::trace::syncs;
use holm::Role;
use holm_wal::Lie;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// After this many syncs, later batches prove that the damaged ones were complete, even if one sync
/// was in progress and the next one was misdirected. Without that proof, damage can't be told from
/// a torn write.
const SYNCS_UNTIL_PROVEN: u64 = 6;
/// The longest time to wait for these syncs, and for the repair of a damaged log.
const PATIENCE: Duration = Duration::from_secs(8);
/// The longest time for a repair that must succeed, while other faults come and go.
const REPAIR_MAX: Duration = Duration::from_secs(30);
/// The setting `beyond` with which disks fail on a majority at once.
const BEYOND_DISKS: u64 = 2;
/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(50);

impl Nemesis {
    pub(super) async fn damage_disk(&self, n: u64, what: &Happening) {
        let Some(member) = self.member(what) else { return };
        let runs = member.status().is_some_and(|status| status.formed);
        let idle = !member.process_busy.get() && !member.disk_busy.get();
        let beyond = self.plan.settings.beyond == BEYOND_DISKS;
        if !runs || !idle || member.is_in_memory() || !(beyond || self.can_do_without(member)) {
            return;
        }
        member.process_busy.set(true);
        member.disk_busy.set(true);
        member.doubt();
        match what {
            Happening::Wipe { .. } => {
                self.record_begin(n, what);
                self.record_loss(member);
                self.replace_disk(member, what).await;
            }
            Happening::Lie { .. } => {
                self.record_begin(n, what);
                member.disk().set_lie(Lie::All);
                self.wait(what).await;
                self.record_loss(member);
                member.power_cut();
                if beyond {
                    // Nobody knows that the disk lied, so it stays in use.
                    member.disk().set_lie(Lie::None);
                    self.restart_damaged(member, what).await;
                } else {
                    // An operator replaces such a disk.
                    self.replace_disk(member, what).await;
                }
            }
            Happening::Rot { lasting: 0, .. } => self.corrupt_log(n, what, member).await,
            _ => self.damage_and_restart(n, what, member).await,
        }
        self.record_end(n, what);
        member.trust();
        member.process_busy.set(false);
        member.disk_busy.set(false);
    }

    /// Flips a bit, or misdirects a write. The next start finds the damage and repairs it from
    /// other members.
    async fn damage_and_restart(&self, n: u64, what: &Happening, member: &Member) {
        let before = syncs(member.node);
        self.record_begin(n, what);
        if matches!(what, Happening::Rot { .. }) {
            self.rot(member);
        } else {
            member.disk().misdirect(1);
        }
        self.wait(what).await;
        let until = Instant::now() + PATIENCE;
        let proven = || syncs(member.node) >= before + SYNCS_UNTIL_PROVEN;
        while !proven() && member.running().is_some() && Instant::now() < until {
            sleep(INTERVAL).await;
        }
        member.disk().misdirect(0);
        if !proven() {
            happened("disks that nothing bore witness to");
            return self.replace_disk(member, what).await;
        }
        self.record_loss(member);
        member.kill();
        self.restart_damaged(member, what).await;
    }

    /// Kills a member and corrupts the newest segment of its log. The member must repair itself.
    async fn corrupt_log(&self, n: u64, what: &Happening, member: &Member) {
        self.record_begin(n, what);
        self.record_loss(member);
        member.kill();
        corrupt_newest_segment(&member.disk(), &mut self.random.borrow_mut());
        let is_repaired = self.start_and_repair(member, REPAIR_MAX).await;
        if !is_repaired && configurations::newest().member(member.node).is_some() {
            broken("liveness", format!("member {} does not repair its corrupt log", member.node));
        }
    }

    /// Starts a member, and waits until its log is repaired. Returns whether it is.
    async fn start_and_repair(&self, member: &Member, within: Duration) -> bool {
        member.start_again();
        let until = Instant::now() + within;
        let is_repaired = || member.status().is_some_and(|it| it.role() != Role::Repairing);
        while !is_repaired() && Instant::now() < until && !any_broken() {
            sleep(INTERVAL).await;
        }
        is_repaired()
    }

    /// Starts a member on its damaged disk. If its log can't be repaired, the disk is replaced.
    async fn restart_damaged(&self, member: &Member, what: &Happening) {
        if !self.start_and_repair(member, PATIENCE).await {
            happened("disks beyond repair");
            return self.replace_disk(member, what).await;
        }
        happened("starts on a disk that was damaged");
    }

    /// Replaces a member's disk by an empty one.
    async fn replace_disk(&self, member: &Member, what: &Happening) {
        member.wipe();
        configurations::forget(member.node);
        if matches!(what, Happening::Wipe { .. }) {
            self.wait(what).await;
        }
        member.start_again();
        happened("disks that were lost");
    }

    /// Flips a bit in a full segment or a snapshot.
    fn rot(&self, member: &Member) {
        let disk = member.disk();
        let attached = disk.attach();
        let mut names = attached.list().unwrap_or_default();
        names.retain(|name| name.starts_with("segment-") || name.starts_with("snapshot-"));
        let newest = names.iter().filter(|name| name.starts_with("segment-")).max().cloned();
        names.retain(|name| Some(name) != newest.as_ref());
        let Some(last) = u64::try_from(names.len()).ok().and_then(|n| n.checked_sub(1)) else {
            return;
        };
        let at = usize::try_from(self.between(0, last)).expect("a few");
        let Some(name) = names.get(at) else { return };
        let len = attached.open(name).map_or(0, |file| file.len());
        if len > 0 {
            let offset = usize::try_from(self.between(0, len - 1)).expect("a small file");
            disk.flip(name, offset, 1 << self.between(0, 7));
        }
    }
}
