//! Checks regularly what a power cut would leave of each disk, without waiting for one.
//!
//! Invariant: between any two calls of a disk, the log and the snapshots would open without a
//! repair, would continue each other, and would have each committed entry that was durable.

use super::log_time;
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::findings::{count_event, may_be_corrupt, report};
use holm_raft_core::{Index, StatusSummary, limit, probe};
use holm_wal::{Error, Options, SimDisk, Snapshots, Wal};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "a power cut would lose nothing";

/// A check reads the whole disk, so only one in this many calls has one. Both numbers are prime, so
/// that a periodic procedure is checked at each of its steps in turn.
const CALLS_PER_CHECK: u64 = 53;
const SHORT_RUN_CALLS_PER_CHECK: u64 = 17;

#[derive(Default)]
struct Disks {
    /// The highest index that was both committed and durable on each member's current disk.
    durable: BTreeMap<u64, u64>,
    /// The members whose current disk has lost a file by a fault, and so can't be opened.
    incomplete: BTreeSet<u64>,
    calls: u64,
}

impl RunState for Disks {}

pub(crate) fn record_iteration(member: u64, status: &StatusSummary) {
    let index = status.durable.min(status.committed).0;
    Disks::with(|disks| {
        let highest = disks.durable.entry(member).or_default();
        *highest = index.max(*highest);
    });
}

/// Forgets the entries of a member whose disk was replaced or reverted.
pub(crate) fn forget(member: u64) {
    Disks::with(|disks| {
        disks.durable.remove(&member);
        disks.incomplete.remove(&member);
    });
}

/// Records that a fault has deleted a member's file. Checks resume with the member's next disk.
pub(crate) fn record_lost_file(member: u64) {
    Disks::with(|disks| disks.incomplete.insert(member));
}

/// Checks the disk of a member before some of its calls.
pub(crate) fn on_disk_call(member: u64, disk: &SimDisk) {
    let is_short = setting(|settings| settings.short);
    let period = if is_short { SHORT_RUN_CALLS_PER_CHECK } else { CALLS_PER_CHECK };
    let calls = Disks::with(|disks| {
        disks.calls += 1;
        disks.calls
    });

    let durable = Disks::with(|disks| disks.durable.get(&member).copied().unwrap_or(0));
    let is_incomplete = Disks::with(|disks| disks.incomplete.contains(&member));
    if !calls.is_multiple_of(period) || durable == 0 || is_incomplete || may_be_corrupt() {
        return;
    }

    count_event("disks checked for a power cut");
    let problem = match unobserved(|| has_entry(&disk.after_power_cut(calls), Index(durable))) {
        Ok(true) => return,
        Ok(false) => format!("it would lack the committed entry {durable}, which was durable"),
        Err(error) => error.to_string(),
    };
    report!(NAME, "if member {member} lost its power now, {problem}");
}

/// Opens a storage, and returns whether its snapshot or its log has the entry that was committed at
/// `index`. That entry's id implies all earlier ones (Raft paper, §5.3).
fn has_entry(disk: &SimDisk, index: Index) -> Result<bool, Error> {
    let options = Options { segment_bytes: Options::SEGMENT_BYTES_MIN };
    let (wal, log) = Wal::open(disk.attach(), options)?;
    let (_, snapshot, _) = Snapshots::open_checked(disk.attach())?;

    let snapshot = snapshot.map(|snapshot| snapshot.meta);
    log.check_snapshot(snapshot.as_ref())?;
    if snapshot.is_some_and(|meta| meta.last.index >= index) {
        return Ok(true);
    }

    // The simulator learns an entry's term only once a member applies it.
    let committed_term = log_time::term_at(index.0);
    Ok(wal.term(index).is_some_and(|term| committed_term.is_none_or(|known| known == term.0)))
}

/// Calls `work`, whose events the other checkers would otherwise take for the member's.
fn unobserved<T>(work: impl FnOnce() -> T) -> T {
    let observer = probe::OBSERVER.take();
    let hooks = limit::HOOKS.take();
    let result = work();

    probe::OBSERVER.set(observer);
    limit::HOOKS.set(hooks);
    result
}
