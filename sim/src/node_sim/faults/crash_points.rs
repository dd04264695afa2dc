//! Crashes between the steps of an operation on a member's files: installing or saving a snapshot,
//! compacting or truncating the log, starting a segment, or recovering from the previous crash.
//!
//! Every such operation creates, renames or removes a file, so the crash is drawn as a number of
//! name changes and a number of further disk operations. A crash at a random time would hardly ever
//! fall there, because most steps follow each other without a delay.

use super::{Nemesis, Planned};
use crate::common::random::Random;
use crate::node_sim::context::findings::{count_event, trace_note};
use crate::node_sim::context::wait_until;
use crate::node_sim::world::member::Member;
use holm_runtime::Role;
use holm_runtime::handle::NodeInternals;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Shorter than the delay after which a member that has stopped is restarted.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest wait for a new term, and for the disk to reach the crash point.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of crashes in a row. All but the first interrupt the recovery.
const CRASHES_MAX: u64 = 3;
/// The number of entries that are proposed at a time.
const BURST: u64 = 4;

impl Nemesis {
    /// Crashes a member at points that derive from the action's `time`, and so survive shrinking.
    pub(super) async fn crash_between_steps(&self, planned: &Planned, time: u64) {
        let Some(member) = self.target(planned) else { return };
        let is_idle = !member.disk_busy.get() && !member.host.is_reserved();
        if !member.is_formed() || !is_idle || member.is_in_memory() {
            return;
        }
        member.host.try_reserve();
        member.disk_busy.set(true);
        planned.record_begin();
        let random = &mut Random::new(self.plan.settings.seed ^ time, 51);
        madsim::task::spawn_local(self.clone().grow_log(random.pick(&[5, 40, 120, 120])));
        let has_conflict = append_entries(member, random.pick(&[1, 5, 30, 100])).await;
        member.expect_disk_errors();
        // A truncation changes no name.
        let name_changes = random.below(6);
        member
            .disk()
            .stop_after_name_changes(name_changes, random.below(5) + u64::from(name_changes == 0));
        let crashes = random.between(1, CRASHES_MAX);
        for crash in 1..=crashes {
            wait_until(TIMEOUT, POLL_INTERVAL, || member.disk().stopped_at().is_some()).await;
            count_crash(member, crash, has_conflict);
            self.record_before_stop(member);
            random.pick(&[Member::kill, Member::power_cut, Member::power_cut])(member);
            sleep(Duration::from_millis(random.between(1, 100))).await;
            if crash < crashes {
                member.disk().stop_after_name_changes(0, random.between(1, 8));
            }
            member.host.restart();
        }
        member.end_disk_errors();
        member.disk_busy.set(false);
        member.host.release();
        planned.record_end();
    }

    /// Commits up to `count` entries, so that snapshots and new segments are due. A member that is
    /// cut off meanwhile will need a snapshot if the count is large.
    async fn grow_log(self, count: u64) {
        // An isolated leader has been replaced by then.
        sleep(Duration::from_millis(350)).await;
        for _ in 0..count.div_ceil(BURST) {
            if let Some(leader) = self.leader() {
                (0..BURST).for_each(|_| propose_once(leader));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// If the member is the leader, appends `count` entries without effect, and waits until they are
/// committed or the member has seen a later term. Returns whether they were left uncommitted.
async fn append_entries(member: &Member, count: u64) -> bool {
    let Some(node) = member.running().filter(|node| node.status_now().role() == Role::Leader)
    else {
        return false;
    };
    let term = node.status_now().term;
    for _ in 0..count {
        propose_once(member);
        sleep(Duration::from_micros(500)).await;
    }
    sleep(2 * POLL_INTERVAL).await;
    let last = node.status_now().last;
    let status = node.status();
    let is_decided = || status.borrow().commit >= last || status.borrow().term > term;
    wait_until(TIMEOUT, POLL_INTERVAL, is_decided).await;
    status.borrow().term > term
}

/// Proposes an entry without effect, and does not retry it.
fn propose_once(member: &Member) {
    if let Some(node) = member.running() {
        // The timeout drops the future after its first poll.
        member.host.spawn(async move { _ = timeout(Duration::ZERO, node.propose_no_op()).await });
    }
}

/// Counts the `crash`th crash in a row by the operation that it interrupts.
fn count_crash(member: &Member, crash: u64, has_conflict: bool) {
    let Some(file) = member.disk().stopped_at() else { return };
    let file = if file.is_empty() { "a write" } else { &file };
    trace_note(|| format!("the disk of member {} stops at {file}", member.node));
    let kind = file.split(['-', '.']).next().unwrap_or_default();
    count_event(match (crash, kind, has_conflict) {
        (2.., ..) => "crashes during a recovery",
        (_, "snapshot", true) => "crashes at a snapshot, with a conflicting log",
        (_, "snapshot", false) => "crashes at a snapshot",
        (_, "segment" | "spare", true) => "crashes at a segment, with a conflicting log",
        (_, "segment" | "spare", false) => "crashes at a segment",
        (.., true) => "crashes elsewhere, with a conflicting log",
        (.., false) => "crashes elsewhere",
    });
}
