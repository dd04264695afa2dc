//! Compares log time with the leaders' clocks. All other checks of expiry use log time, and can
//! therefore be exact.
//!
//! Invariants:
//! - A new leader continues from the time of the last entry, plus at most the time that its own
//!   clock has measured since that entry was created.
//! - Between two commands of a term, log time advances exactly as the leader's clock does.
//! - While an expiry is pending, a leader stays idle for at most its earlier time in office.

use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{ensure, now};
use holm_raft_core::{Entry, EntryId, EntryKind, Index, Raft, StatusSummary, Term};
use holm_runtime::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const FOLLOWS_CLOCK: &str = "log time follows the leader's clock";
const CLOCK_ENTRIES: &str = "an idle leader advances log time";

/// A new leader may stay idle for this time, or for [`CLOCK_ENTRY_TICKS`] if longer.
const CLOCK_ENTRY_INTERVAL: Duration = Duration::from_millis(200);
pub(crate) const CLOCK_ENTRY_TICKS: u32 = 20;

#[derive(Default)]
struct Times {
    clocks: BTreeMap<u64, MemberClock>,
    /// The leader's clock readings before and after each append, by the last appended entry.
    appended: BTreeMap<EntryId, [u64; 2]>,
    /// All members' clock readings at the same moments.
    readings: BTreeMap<EntryId, BTreeMap<u64, u64>>,
    /// Each term's leader, and its clock's reading at the election.
    elections: BTreeMap<Term, (u64, u64)>,
    /// The id and the log time of each committed entry.
    committed: BTreeMap<u64, (EntryId, u64)>,
    /// The highest committed index at each simulated time at which it has risen.
    commit_times: BTreeMap<u64, u64>,
    /// The bounds on log time minus the leader's clock that fit all commands of the latest term.
    offset: Option<[i128; 2]>,
    /// The log time that must be reached without any request.
    due_ms: u64,
    /// The latest entry that a leader has applied as its last.
    idle_entry: EntryId,
    /// The simulated time since which the leader has been idle at `idle_entry`.
    idle_since_micros: u64,
}

struct MemberClock {
    clock: Arc<dyn Clock>,
    tick: Duration,
    /// The reading at the member's latest iteration as leader.
    reading: u64,
    /// The reading at `Times::idle_since_micros`.
    idle_since: u64,
}

impl RunState for Times {}

impl Times {
    /// Returns the time that the leader of `first`, the first entry of a term, can have measured
    /// since the creation of the `previous` entry.
    fn measured_between(&self, previous: EntryId, first: EntryId) -> Option<u64> {
        let reading_at = |entry: EntryId, member: u64| {
            let (_, readings) = self.readings.range(entry..).next()?;
            Some(readings.get(&member).copied().unwrap_or(0))
        };

        let (leader, _) = *self.elections.get(&first.term)?;
        Some(reading_at(first, leader)?.saturating_sub(reading_at(previous, leader)?))
    }

    /// Returns the reading of the clock of `leader` at its first appearance in `term`.
    fn elected_at(&mut self, term: Term, leader: u64) -> u64 {
        let reading = self.clocks[&leader].clock.now();
        self.elections.entry(term).or_insert((leader, reading)).1
    }

    fn restart_idle_time(&mut self) {
        self.idle_since_micros = now();
        for member in self.clocks.values_mut() {
            member.idle_since = member.clock.now();
        }
    }
}

pub(crate) fn record_start(node: u64, clock: Arc<dyn Clock>, tick: Duration) {
    let member = MemberClock { idle_since: clock.now(), clock, tick, reading: 0 };
    Times::with(|times| times.clocks.insert(node, member));
}

/// From now on, requires an idle leader to append entries that advance log time, until `ttl` after
/// the entry `index`. The TTL must be at most 2 s, and the leaders must have no faults but crashes.
pub(crate) fn expect_expiry(index: Index, ttl: Duration) {
    let due_ms = time_at(index.0) + u64::try_from(ttl.as_millis()).expect("the TTL is short");
    Times::with(|times| {
        times.due_ms = due_ms;
        times.restart_idle_time();
    });
}

/// Records the leader of a term at its first output, because it may stop in the same iteration.
pub(crate) fn record_output(node: u64, raft: &Raft) {
    let status = raft.status_summary();
    if status.role == "leader" {
        Times::with(|times| times.elected_at(status.term, node));
    }
}

/// Records a leader's clock after an iteration of its driver, and checks that the leader does not
/// stay idle while an expiry is near.
pub(crate) fn record_iteration(node: u64, status: &StatusSummary, applied: Index) {
    if status.role != "leader" {
        return;
    }

    Times::with(|times| {
        let elected_at = times.elected_at(status.term, node);
        let readings = times.clocks.iter().map(|(id, member)| (*id, member.clock.now()));
        times.readings.entry(status.last).or_insert_with(|| readings.collect());

        // If the last entry is new, it was appended between the previous reading and this one.
        let MemberClock { clock, reading, .. } =
            times.clocks.get_mut(&node).expect("the member has started");
        let before = std::mem::replace(reading, clock.now());
        times.appended.entry(status.last).or_insert([before, *reading]);

        // A leader with unapplied entries is not idle, and one with an older log was deposed.
        if applied < status.last.index || status.last < times.idle_entry {
            return;
        }
        if status.last != times.idle_entry {
            times.idle_entry = status.last;
            times.restart_idle_time();
        }

        // The leader sleeps in simulated time until its own clock should have reached the end of
        // the interval, so the slower of the two decides.
        let MemberClock { tick, reading, idle_since, .. } = times.clocks[&node];
        let idle = Duration::from_micros(now() - times.idle_since_micros)
            .min(Duration::from_millis(reading.saturating_sub(idle_since)));

        // The leader acts at its next tick.
        let tenure = Duration::from_millis(idle_since.saturating_sub(elected_at));
        let limit = CLOCK_ENTRY_INTERVAL.max(tenure).max(tick * CLOCK_ENTRY_TICKS) + tick * 2;
        let is_expiry_reached =
            || times.committed.get(&applied.0).is_none_or(|(_, time)| *time >= times.due_ms);
        ensure(idle <= limit || is_expiry_reached(), CLOCK_ENTRIES, || {
            format!("member {node} has appended nothing for {idle:?}, although an expiry is near")
        });
    });
}

/// Records the next committed entry, and checks its log time against its leader's clock.
pub(crate) fn record_committed(&Entry { id, time, kind, .. }: &Entry) {
    Times::with(|times| {
        // A new leader continues from the previous entry's time, with a clock of its own.
        let previous = times.committed.values().next_back();
        if let Some((previous, before)) = previous.filter(|(previous, _)| previous.term < id.term) {
            let measured = times.measured_between(*previous, id).unwrap_or(0);
            let latest = before.saturating_add(measured);
            ensure((*before..=latest).contains(&time.0), FOLLOWS_CLOCK, || {
                format!("entry {id} begins its term at log time {time} ms, after {before} ms")
            });
            times.offset = None;
        }
        times.committed.insert(id.index.0, (id, time.0));
        times.commit_times.insert(now(), id.index.0);

        // Each command narrows the possible offsets between log time and the leader's clock. One
        // offset must fit all commands of the term.
        let append = times.appended.range(id..).next().filter(|(last, _)| last.term == id.term);
        if kind == EntryKind::Command
            && let Some((_, readings)) = append
        {
            let [high, low] = readings.map(|reading| i128::from(time.0) - i128::from(reading));
            let [min, max] = times.offset.get_or_insert([low, high]);
            *min = low.max(*min);
            *max = high.min(*max);

            let error = *min - *max;
            ensure(error <= 0, FOLLOWS_CLOCK, || {
                format!("by entry {id}, log time and the leader's clock differ by {error} ms")
            });
        }
    });
}

/// Returns the clock reading of each member that has started, in milliseconds.
pub(crate) fn clock_readings() -> BTreeMap<u64, u64> {
    Times::with(|times| times.clocks.iter().map(|(id, member)| (*id, member.clock.now())).collect())
}

/// Returns the highest index that any member may have applied.
pub(crate) fn last_index() -> u64 {
    Times::with(|times| times.committed.keys().next_back().copied().unwrap_or(0))
}

/// Returns the highest index that was committed more than `period` ago.
pub(crate) fn last_index_before(period: Duration) -> u64 {
    let end = now().saturating_sub(u64::try_from(period.as_micros()).expect("the period is short"));
    Times::with(|times| times.commit_times.range(..end).next_back().map_or(0, |(_, index)| *index))
}

/// Returns the highest index that any leader has appended, whether or not it was committed.
pub(crate) fn highest_appended() -> u64 {
    let appended = Times::with(|times| times.appended.keys().map(|id| id.index.0).max());
    appended.unwrap_or(0).max(last_index())
}

/// Returns the term of a committed entry.
pub(crate) fn term_at(index: u64) -> Option<u64> {
    Times::with(|times| times.committed.get(&index).map(|(id, _)| id.term.0))
}

/// Returns the log time of a committed entry, in milliseconds.
pub(crate) fn time_at(index: u64) -> u64 {
    // The snapshot of a restored cluster has the time of the following entry.
    Times::with(|times| times.committed.range(index..).next().map_or(0, |(_, (_, time))| *time))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_sim::checkers::failed_checker;
    use bytes::Bytes;
    use holm_raft_core::LogTime;

    const EARLIER_MS: u64 = 1_000;

    /// Commits the entries of two leaders, of which the second has measured no time.
    fn check_new_term(time_ms: u64) -> Option<&'static str> {
        failed_checker(move || {
            for (number, time_ms) in [(1, EARLIER_MS), (2, time_ms)] {
                record_committed(&Entry {
                    id: EntryId::new(Term(number), Index(number)),
                    time: LogTime(time_ms),
                    kind: EntryKind::Command,
                    data: Bytes::new(),
                });
            }
        })
    }

    #[test]
    fn new_term_with_jump_in_log_time_fails() {
        assert_eq!(check_new_term(EARLIER_MS), None);
        assert_eq!(check_new_term(EARLIER_MS - 1), Some(FOLLOWS_CLOCK));
        assert_eq!(check_new_term(EARLIER_MS + 1), Some(FOLLOWS_CLOCK));
    }
}
