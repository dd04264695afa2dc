//! The metadata of the log (paper §5.3). The driver stores the entries themselves. [`Log`] tracks
//! the term at each index, using 16 bytes for each run of equal terms, and the durable, commit and
//! applied indexes.

use crate::mutation::bug;
use crate::vocabulary::{EntryId, Index, LogTime, Term};
use alloc::vec::Vec;

/// The terms and index bounds of the log. Invariants, asserted by [`Log::check`]:
/// `start ≤ applying ≤ committed ≤ last`, `durable ≤ last`, and the runs ascend in index and in
/// term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    start: EntryId,
    runs: Vec<EntryId>,
    last: Index,
    last_time: LogTime,
    durable: Index,
    committed: Index,
    applying: Index,
}

impl Log {
    /// Restores the log from disk. `terms` lists the first entry of each run of equal terms. All
    /// entries count as durable, and the entries up to `applied` as committed and applied.
    pub(crate) fn restore(
        start: EntryId,
        terms: Vec<EntryId>,
        last: Index,
        last_time: LogTime,
        applied: Index,
    ) -> Self {
        let mut log = Self { start, runs: terms, last, last_time, ..Self::default() };
        log.durable = last;
        log.committed = applied;
        log.applying = applied;
        log.check();
        log
    }

    pub(crate) const fn start(&self) -> EntryId {
        self.start
    }

    pub(crate) const fn last_time(&self) -> LogTime {
        self.last_time
    }

    pub(crate) const fn durable(&self) -> Index {
        self.durable
    }

    pub(crate) const fn committed(&self) -> Index {
        self.committed
    }

    /// Returns the highest index passed to the driver to apply.
    pub(crate) const fn applying(&self) -> Index {
        self.applying
    }

    /// Returns the id of the last entry, or the log's start if the log is empty.
    #[inline]
    pub(crate) fn last(&self) -> EntryId {
        EntryId::new(self.runs.last().unwrap_or(&self.start).term, self.last)
    }

    /// Returns the term at `index`, or `None` outside `start..=last`.
    #[inline]
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        match self.runs.last() {
            // Most lookups are near the end of the log.
            Some(run) if run.index <= index => (index <= self.last).then_some(run.term),
            _ => self.earlier_term(index),
        }
    }

    /// The slow path of [`Log::term`]: a binary search for an index before the last run.
    #[inline(never)]
    fn earlier_term(&self, index: Index) -> Option<Term> {
        // Before the first run, only the term of `start`, the last compacted entry, is known.
        let run_count = self.runs.partition_point(|first| first.index <= index);
        match self.runs[..run_count].last() {
            Some(run) => Some(run.term),
            None if index == self.start.index => Some(self.start.term),
            None => None,
        }
    }

    /// Returns the id of the entry at `index`, or `None` outside `start..=last`.
    #[inline]
    pub(crate) fn id(&self, index: Index) -> Option<EntryId> {
        Some(EntryId::new(self.term(index)?, index))
    }

    /// Returns each entry that is followed by one of a later term, together with that term.
    pub(crate) fn term_changes(&self) -> impl Iterator<Item = (EntryId, Term)> {
        self.runs.iter().filter_map(|first| {
            let prev = self.id(first.index.prev())?;
            (prev.term < first.term).then_some((prev, first.term))
        })
    }

    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// Returns the last entry whose index and term are both at most those of `bound`, or the log's
    /// start if there is none. After a rejected append, this search lets the leader skip a whole
    /// term of conflicting entries in each round trip (end of §5.3).
    pub(crate) fn at_or_below(&self, bound: EntryId) -> EntryId {
        bug!(RejectionWithoutHint => return self.start);
        let mut index = bound.index.min(self.last).max(self.start.index);
        while let Some(id) = self.id(index) {
            if id.term <= bound.term || index == self.start.index {
                return id;
            }
            let run_count = self.runs.partition_point(|first| first.index <= index);

            // The term is too high: step back to the last entry of the previous term.
            index = self.runs[run_count - 1].index.prev().max(self.start.index);
        }
        self.start
    }

    /// Appends the entry `id`, which is not durable yet.
    pub(crate) fn append(&mut self, id: EntryId, time: LogTime) {
        assert_eq!(id.index, self.last.next(), "indexes are consecutive");
        let previous = self.last();
        assert!(
            id.term >= previous.term,
            "terms never decrease within a log: {previous} then {id}"
        );
        assert!(time >= self.last_time, "log time never decreases");

        if id.term > previous.term || self.runs.is_empty() {
            self.runs.push(id);
        }
        self.last = id.index;
        self.last_time = time;
    }

    /// Discards the entries from index `from` on. The timestamp of the new last entry is not known,
    /// so `last_time` is 0 until the caller appends the replacing entries.
    pub(crate) fn truncate(&mut self, from: Index) {
        assert!(from > self.committed, "a committed entry is never dropped: {from}");
        assert!(from <= self.last, "there is nothing to drop at {from}");

        self.last = from.prev();
        self.runs.retain(|first| first.index < from);
        self.durable = self.durable.min(self.last);
        self.last_time = LogTime(0);
    }

    /// Discards the entries up to and including `to`, which must have been applied.
    pub(crate) fn compact(&mut self, to: EntryId) {
        assert!(to.index <= self.applying, "only applied entries are compacted: {to}");
        assert!(self.contains(to), "the log is compacted at an entry of its own: {to}");

        // The entry after `to`, if any, becomes the start of the first run.
        if to.index == self.last {
            self.runs.clear();
        } else {
            let next = self.id(to.index.next()).expect("there is a next entry");
            self.runs.retain(|first| first.index > next.index);
            self.runs.insert(0, next);
        }
        self.start = to;
    }

    /// Replaces the whole log with a snapshot that ends at `to`. The new log is not durable yet.
    pub(crate) fn reset(&mut self, to: EntryId, time: LogTime) {
        assert!(to.index > self.committed, "a snapshot of {to} would undo a commit");
        *self = Self {
            start: to,
            last: to.index,
            last_time: time,
            committed: to.index,
            applying: to.index,
            ..Self::default()
        };
    }

    pub(crate) fn commit(&mut self, to: Index) {
        assert!(to <= self.last, "nothing beyond the log is committed: {to}");
        self.committed = self.committed.max(to);
    }

    pub(crate) fn mark_durable(&mut self, to: Index) {
        assert!(to <= self.last, "nothing beyond the log is durable: {to}");
        self.durable = self.durable.max(to);
    }

    /// Whether there are entries to apply.
    pub(crate) fn has_entries_to_apply(&self) -> bool {
        bug!(ApplyBeyondDurable => return self.applying < self.committed);
        self.applying < self.committed.min(self.durable)
    }

    /// Returns the next range of entries that are committed and locally durable. Each index is
    /// returned once.
    #[inline]
    pub(crate) fn next_to_apply(&mut self) -> Option<core::ops::RangeInclusive<Index>> {
        let first = self.applying.next();
        let mut last = self.committed.min(self.durable);
        bug!(ApplyBeyondDurable => last = self.committed);
        if first > last {
            return None;
        }

        self.applying = last;
        bug!(UnsyncedEntriesNeverApplied => self.applying = self.committed);
        Some(first..=last)
    }

    /// Asserts the invariants of the log.
    pub(crate) fn check(&self) {
        assert!(self.start.index <= self.applying, "applied from the start on");
        assert!(self.applying <= self.committed, "only committed entries are applied");
        assert!(self.committed <= self.last, "only entries of the log are committed");
        assert!(self.durable <= self.last, "only entries of the log are durable");

        for pair in self.runs.windows(2) {
            assert!(pair[0].index < pair[1].index && pair[0].term < pair[1].term, "runs ascend");
        }
        if let Some(first) = self.runs.first() {
            assert!(first.index == self.start.index.next() && first.term >= self.start.term);
        } else {
            assert_eq!(self.last, self.start.index, "a log without runs is empty");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64, term: u64) -> EntryId {
        EntryId::new(Term(term), Index(index))
    }

    fn log_of(terms: &[u64]) -> Log {
        let mut log = Log::default();
        for (index, term) in (1..).zip(terms) {
            log.append(id(index, *term), LogTime(index));
        }
        log
    }

    #[test]
    fn term_lookup_covers_every_index() {
        let log = log_of(&[1, 1, 2, 5, 5]);
        let terms: Vec<_> = (0..7).map(|index| log.term(Index(index)).map(|term| term.0)).collect();
        assert_eq!(terms, [Some(0), Some(1), Some(1), Some(2), Some(5), Some(5), None]);
    }

    #[test]
    fn conflict_hint_skips_whole_terms() {
        let log = log_of(&[1, 1, 4, 4, 4, 6, 6]);
        assert_eq!(log.at_or_below(id(7, 5)), id(5, 4));
        assert_eq!(log.at_or_below(id(7, 3)), id(2, 1));
        assert_eq!(log.at_or_below(id(9, 9)), id(7, 6));
        assert_eq!(log.at_or_below(id(2, 0)), EntryId::ZERO);
    }

    #[test]
    fn truncate_lowers_durable_index() {
        let mut log = log_of(&[1, 1, 2, 2]);
        log.mark_durable(Index(4));
        log.truncate(Index(2));
        assert_eq!((log.last(), log.durable()), (id(1, 1), Index(1)));
        log.append(id(2, 3), LogTime(9));
        assert_eq!(log.term(Index(2)), Some(Term(3)));
        log.check();
    }

    #[test]
    fn compact_keeps_later_terms() {
        let mut log = log_of(&[1, 1, 2, 2, 3]);
        log.mark_durable(Index(5));
        log.commit(Index(4));
        assert_eq!(log.next_to_apply(), Some(Index(1)..=Index(4)));
        log.compact(id(3, 2));
        log.check();
        assert_eq!((log.term(Index(2)), log.term(Index(3))), (None, Some(Term(2))));
        assert_eq!((log.term(Index(4)), log.term(Index(5))), (Some(Term(2)), Some(Term(3))));
        log.commit(Index(5));
        assert_eq!(log.next_to_apply(), Some(Index(5)..=Index(5)));
        log.compact(id(5, 3));
        log.check();
    }

    #[test]
    fn apply_waits_for_local_durability() {
        let mut log = log_of(&[1, 1, 1]);
        log.commit(Index(3));
        assert_eq!(log.next_to_apply(), None);
        log.mark_durable(Index(2));
        assert_eq!(log.next_to_apply(), Some(Index(1)..=Index(2)));
    }
}
