//! Crashes between the steps of an operation on a member's files: installing or saving a snapshot,
//! compacting or truncating the log, starting a segment, or recovering from the previous crash.
//!
//! Every such operation creates, renames or removes a file, so the crash is drawn as a number of
//! name changes and a number of further disk operations. A crash at a random time would hardly ever
//! fall there, because most steps follow each other without a delay.

use super::{Nemesis, Planned};
use crate::common::random::Random;
use crate::common::schedule::deviation;
use crate::node_sim::context::conditions::{uses_databases, uses_store};
use crate::node_sim::context::findings::{count_event, trace_note};
use crate::node_sim::context::wait_until;
use crate::node_sim::schedule::streams;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::disk_faults::{DiskFault, has_procedure};
use crate::node_sim::world::host::ProcessFault;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::network::ConnectionFailure;
use crate::node_sim::world::requests::{propose_no_op, request};
use holm_runtime::{ReadOptions, Role};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Shorter than the delay after which a member that has stopped is restarted.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest wait for a new leader, and for the disk to reach the crash point.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait for a crash point during a recovery.
const RECOVERY_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of crashes in a row. All but the first interrupt the recovery.
const CRASHES_MAX: u64 = 3;
/// The number of entries that are proposed at a time.
const BURST: u64 = 4;

/// The most disk operations that a recovery performs before the next crash.
const RECOVERY_OPERATIONS_MAX: u64 = 16;
/// The number of bursts that drive a member to its crash point.
const TRIGGER_BURSTS: u64 = 10;
const BURST_INTERVAL: Duration = Duration::from_millis(2);

/// The way to make a member reach a crash point.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Writes,
    /// Writes that pile up on a stalled disk.
    Stall,
    /// The member is isolated until another leads, so that a leader's log conflicts.
    Isolation,
    /// Like `Isolation`, and the leader compacts its log meanwhile.
    Installation,
    Backup,
    /// Writes, with a crash at a call of the database instead of an operation on a file.
    Transaction,
}

/// A range of disk operations, at one of which a member crashes.
#[derive(Clone, Copy)]
struct CrashPoint {
    trigger: Trigger,
    /// A part of a file name. `.holm>` is the rename that installs a received snapshot.
    pattern: &'static str,
    /// The most changes of such names before the crash.
    changes_max: u64,
    /// The most further operations before the crash.
    operations_max: u64,
}

impl CrashPoint {
    const fn new(
        trigger: Trigger,
        pattern: &'static str,
        changes_max: u64,
        operations_max: u64,
    ) -> Self {
        Self { trigger, pattern, changes_max, operations_max }
    }
}

const POINTS: [CrashPoint; 15] = [
    CrashPoint::new(Trigger::Stall, "", 0, 60),
    CrashPoint::new(Trigger::Writes, "segment-", 1, 3),
    CrashPoint::new(Trigger::Writes, ".holm.new", 2, 3),
    CrashPoint::new(Trigger::Isolation, "", 3, 4),
    CrashPoint::new(Trigger::Isolation, "history.new", 1, 3),
    CrashPoint::new(Trigger::Installation, "", 8, 4),
    CrashPoint::new(Trigger::Installation, "receiving-", 1, 12),
    CrashPoint::new(Trigger::Installation, ".holm>", 1, 0),
    CrashPoint::new(Trigger::Installation, ".holm>", 1, 1),
    CrashPoint::new(Trigger::Installation, ".holm>", 1, 4),
    CrashPoint::new(Trigger::Installation, "database-loading", 1, 2),
    CrashPoint::new(Trigger::Installation, "database-loading", 2, 2),
    CrashPoint::new(Trigger::Backup, "spool-", 1, 0),
    CrashPoint::new(Trigger::Backup, "spool-", 1, 1),
    CrashPoint::new(Trigger::Transaction, "no file", 1, 12),
];
/// The number of [`POINTS`] that need no database.
const FILE_POINTS: usize = 10;
/// The first of the [`POINTS`] that runs with a database use.
const FIRST_DATABASE_POINT: usize = 5;

impl Nemesis {
    /// Crashes a member in the middle of an operation on its files, and perhaps again while it
    /// recovers. The choices derive from the action's time, so they survive shrinking.
    pub(super) async fn crash_between_steps(&self, planned: &Planned) {
        const DOWNTIME_MS: RangeInclusive<u64> = 1..=100;

        let random =
            &mut Random::new(self.plan.settings.seed ^ planned.time, streams::CRASH_POINTS);
        let Some(member) = self.target(planned) else { return };
        if !member.is_up() || !member.is_free() || member.is_in_memory() {
            return;
        }

        member.host.try_reserve();
        let procedure = DiskFault::Procedure.begin(member.node);
        planned.record_begin();

        let pattern = self.approach_crash_point(member, random).await;
        let crashes = random.between(1, CRASHES_MAX);
        for crash in 1..=crashes {
            wait_for_crash_point(member, crash, pattern).await;

            member.database().fail_after(None);
            self.record_before_stop(member);
            let stop = random.pick(&[Member::kill, Member::power_cut, Member::power_cut]);
            stop(member);
            sleep(Duration::from_millis(random.in_range(DOWNTIME_MS))).await;

            // The next crash interrupts the recovery from this one.
            if crash < crashes {
                member
                    .disk()
                    .stop_after_name_changes(0, random.between(1, RECOVERY_OPERATIONS_MAX));
            }
            member.host.restart();
        }

        member.end_disk_errors();
        procedure.end();
        member.host.release();
        planned.record_end();
    }

    /// Crashes a member after a number of disk operations, whichever procedure performs them. The
    /// process stays free for other faults and for the operator meanwhile.
    pub(super) async fn crash_after(&self, planned: &Planned, operations: u64) {
        let Some(member) = self.target(planned).filter(|member| !member.is_in_memory()) else {
            return;
        };
        let duration = Duration::from_micros(planned.step.action.duration().unwrap_or(0));
        if !wait_until(duration, POLL_INTERVAL, || !has_procedure(member.node)).await {
            return;
        }

        planned.record_begin();
        let procedure = DiskFault::Procedure.begin(member.node);
        member.expect_disk_errors();
        member.crash_after(Some(operations));

        if wait_until(duration, POLL_INTERVAL, || member.disk().stopped_at().is_some()).await {
            count_event("crashes after a disk operation");
            let fault = if self.one_in(3) { ProcessFault::Kill } else { ProcessFault::PowerCut };
            self.crash_and_restart(member, fault).await;
        } else {
            planned.deviate(deviation::NOT_TRIGGERED);
        }

        member.crash_after(None);
        member.end_disk_errors();
        procedure.end();
        planned.record_end();
    }

    /// Sometimes starts a member that has lost its database, and crashes it during the repair.
    pub(super) async fn crash_during_fetch(&self, member: &Member) {
        const NAME_CHANGES: RangeInclusive<u64> = 1..=3;
        const FURTHER_OPERATIONS: RangeInclusive<u64> = 0..=3;

        // The crash follows a change to a file with this in its name. `None` means no crash.
        let patterns = [None, None, None, Some("spool-"), Some(".holm.new"), Some("-loading")];
        let Some(pattern) =
            self.pick(patterns.into_iter()).flatten().filter(|_| !self.plan.settings.exact)
        else {
            return;
        };

        let procedure = DiskFault::Procedure.begin(member.node);
        member.expect_disk_errors();
        member.disk().stop_after_changes_of(
            pattern,
            self.in_range(NAME_CHANGES),
            self.in_range(FURTHER_OPERATIONS),
        );
        member.host.restart();
        if wait_until(3 * TIMEOUT, POLL_INTERVAL, || member.disk().stopped_at().is_some()).await {
            count_event("crashes while fetching a database");
        }

        let stop = self.random.borrow_mut().pick(&[Member::kill, Member::power_cut]);
        stop(member);
        member.end_disk_errors();
        procedure.end();
    }

    /// Makes a member's disk stop at a random point within an operation on its files, and causes
    /// that operation. Returns the part of a file name that identifies the point.
    async fn approach_crash_point(&self, member: &Member, random: &mut Random) -> &'static str {
        let has_database = uses_databases() && !uses_store();
        let CrashPoint { trigger, pattern, changes_max, operations_max } =
            random.pick(if has_database {
                &POINTS[FIRST_DATABASE_POINT..]
            } else {
                &POINTS[..FILE_POINTS]
            });

        if matches!(trigger, Trigger::Isolation | Trigger::Installation) {
            self.make_log_outdated(member, trigger, random).await;
        }

        // A point without a pattern may need no name change, because a truncation changes no name.
        // It then needs at least one other operation.
        member.expect_disk_errors();
        let changes = random.between(u64::from(!pattern.is_empty()), changes_max);
        let operations = random.between(u64::from(changes == 0), operations_max);
        member.disk().stop_after_changes_of(pattern, changes, operations);

        match (trigger, member.running()) {
            (Trigger::Stall, _) => {
                // The crash ends the stall.
                drop(DiskFault::Stall.begin(member.node));
                member.disk().tear_in_order();
            }
            (Trigger::Transaction, _) => member.database().fail_after(Some(operations)),
            (Trigger::Backup, Some(node)) => {
                member.host.spawn(async move {
                    _ = request!(patient node.backup(ReadOptions::default())).await
                });
            }
            _ => {}
        }

        if matches!(trigger, Trigger::Writes | Trigger::Stall)
            && let Some(leader) = self.leader()
        {
            append_entries(leader, TRIGGER_BURSTS).await;
        }
        pattern
    }

    /// Isolates a member until another one leads. With [`Trigger::Installation`], the member then
    /// needs a snapshot.
    async fn make_log_outdated(&self, member: &Member, trigger: Trigger, random: &mut Random) {
        const BURSTS: [u64; 4] = [1, 10, 30, 30];

        let links = self.links_of(|node| node == member.node);
        for (from, to) in &links {
            self.net.cut(*from, *to);
        }
        append_entries(member, random.pick(&BURSTS)).await;

        let is_replaced = || self.leader().is_some_and(|leader| leader.node != member.node);
        if wait_until(TIMEOUT, POLL_INTERVAL, is_replaced).await && trigger == Trigger::Installation
        {
            self.compact_log().await;
        }

        for (from, to) in links {
            self.net.heal(from, to);
            self.net.fail(from, to, ConnectionFailure::Reset);
        }
    }

    /// Makes the leader compact its log, so that a member that is cut off needs a snapshot.
    pub(super) async fn compact_log(&self) {
        if let Some(leader) = self.leader()
            && let Some(node) = leader.any_node()
        {
            let snapshot = async move {
                _ = with_node!(node, node => request!(patient node.snapshot()).await)
            };
            _ = timeout(TIMEOUT, leader.host.spawn(snapshot)).await;
        }
    }
}

/// Waits for a limited time until a member reaches its crash point. `crash` counts the crashes in a
/// row from 1, and all but the first interrupt a recovery.
async fn wait_for_crash_point(member: &Member, crash: u64, pattern: &str) {
    let is_first = crash == 1;
    let has_stopped = || member.disk().stopped_at().is_some() || is_first && !member.is_up();
    let timeout = if is_first { TIMEOUT } else { RECOVERY_TIMEOUT };

    if wait_until(timeout, POLL_INTERVAL, has_stopped).await {
        trace_note(|| format!("member {} reaches crash point {crash} of `{pattern}`", member.node));
        count_event(if is_first { "crash points reached" } else { "crashes during a recovery" });
    }
}

/// If the member is the leader, appends bursts of entries without effect.
pub(super) async fn append_entries(member: &Member, bursts: u64) {
    if member.status().is_some_and(|status| status.role() == Role::Leader) {
        for _ in 0..bursts {
            for _ in 0..BURST {
                propose_once(member);
            }
            sleep(BURST_INTERVAL).await;
        }
    }
}

/// Proposes an entry without effect, and does not retry it.
fn propose_once(member: &Member) {
    if let Some(node) = member.any_node() {
        let proposal = async move { with_node!(node, node => propose_no_op(node).await) };
        // The timeout drops the future after its first poll.
        member.host.spawn(async move { _ = timeout(Duration::ZERO, proposal).await });
    }
}
