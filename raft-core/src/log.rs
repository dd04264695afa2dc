//! The log (paper §5.3) without its entries, which the driver keeps. [`Log`] knows the term at each
//! index, and how far the log is durable, committed and applied, in 16 bytes for each run of equal
//! terms. [`Weights`] knows the size of the entries between two indexes.

use crate::mutation::bug;
use crate::types::{EntryId, Index, LogTime, Term};
use alloc::vec::Vec;

/// Invariants, asserted by [`Log::check`]: `start ≤ applying ≤ committed ≤ last`, `durable ≤ last`;
/// the runs ascend in index and in term.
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

    /// The last entry that the driver was told to apply.
    pub(crate) const fn applying(&self) -> Index {
        self.applying
    }

    /// The id of the last entry, or where the log starts if there is none.
    #[inline]
    pub(crate) fn last(&self) -> EntryId {
        EntryId::new(self.runs.last().unwrap_or(&self.start).term, self.last)
    }

    /// The term at an index from `start` to `last`.
    #[inline]
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        match self.runs.last() {
            // Most callers ask about the end of the log.
            Some(run) if run.index <= index => (index <= self.last).then_some(run.term),
            _ => self.earlier_term(index),
        }
    }

    #[inline(never)]
    fn earlier_term(&self, index: Index) -> Option<Term> {
        let after = self.runs.partition_point(|first| first.index <= index);
        let run = self.runs[..after].last();
        run.or((index == self.start.index).then_some(&self.start)).map(|id| id.term)
    }

    /// The id of the entry at an index from `start` to `last`.
    #[inline]
    pub(crate) fn id(&self, index: Index) -> Option<EntryId> {
        Some(EntryId::new(self.term(index)?, index))
    }

    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// The last entry up to `at.index` whose term is not above `at.term`, or the log's start. Logs
    /// that disagree skip a whole term per round trip with it (end of §5.3).
    pub(crate) fn at_or_below(&self, at: EntryId) -> EntryId {
        let mut index = at.index.min(self.last).max(self.start.index);
        while let Some(id) = self.id(index) {
            if id.term <= at.term || index == self.start.index {
                return id;
            }
            let after = self.runs.partition_point(|first| first.index <= index);
            index = self.runs[after - 1].index.prev().max(self.start.index);
        }
        self.start
    }

    /// Appends the entry `id`, which is not durable yet.
    pub(crate) fn append(&mut self, id: EntryId, time: LogTime) {
        assert_eq!(id.index, self.last.next(), "entries follow one another");
        let before = self.last();
        assert!(id.term >= before.term, "terms never fall within a log: {before} then {id}");
        assert!(time >= self.last_time, "log time never falls");
        if id.term > before.term || self.runs.is_empty() {
            self.runs.push(id);
        }
        self.last = id.index;
        self.last_time = time;
    }

    /// Drops the entries from `from` on. Their replacement brings its own log time.
    pub(crate) fn truncate(&mut self, from: Index) {
        assert!(from > self.committed, "a committed entry is never dropped: {from}");
        assert!(from <= self.last, "there is nothing to drop at {from}");
        self.last = from.prev();
        self.runs.retain(|first| first.index < from);
        self.durable = self.durable.min(self.last);
        self.last_time = LogTime(0);
    }

    /// Drops the entries up to `to`, which must have been applied.
    pub(crate) fn compact(&mut self, to: EntryId) {
        assert!(to.index <= self.applying, "only what was applied is compacted: {to}");
        assert!(self.contains(to), "the log is compacted at an entry of its own: {to}");
        if to.index == self.last {
            self.runs.clear();
        } else {
            let next = self.id(to.index.next()).expect("there is a next entry");
            self.runs.retain(|first| first.index > next.index);
            self.runs.insert(0, next);
        }
        self.start = to;
    }

    /// Replaces the whole log by a snapshot up to `to`, which is not durable yet.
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

    pub(crate) fn persisted(&mut self, to: Index) {
        assert!(to <= self.last, "nothing beyond the log is durable: {to}");
        self.durable = self.durable.max(to);
    }

    /// Whether there are entries to apply.
    pub(crate) fn may_apply(&self) -> bool {
        bug!(ApplyBeyondDurable => return self.applying < self.committed);
        self.applying < self.committed.min(self.durable)
    }

    /// The entries to apply now: committed, durable here, and each returned once.
    #[inline]
    pub(crate) fn next_to_apply(&mut self) -> Option<core::ops::RangeInclusive<Index>> {
        let first = self.applying.next();
        let mut last = self.committed.min(self.durable);
        bug!(ApplyBeyondDurable => last = self.committed);
        if first > last {
            return None;
        }
        self.applying = last;
        Some(first..=last)
    }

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

/// With this many marks, or twice as many as were kept last time, they are thinned out.
const MARKS_MAX: usize = 1024;
/// The gap between two marks is at most 1/20 of their distance from the log's end. That leaves
/// about 40 · ln(n / 20) marks for n entries: 985 for 10^12.
const STEP: u64 = 20;
/// The most bytes in a gap between entries that the log still has. Within a gap that is larger than
/// the window, a follower would get only one entry for each round trip.
const GAP_BYTES_MAX: u64 = 1 << 20;

/// The size of the entries, as running sums at some indexes: close together at the log's end, and
/// ever further apart towards its beginning. Limits in bytes rely on it. Estimates err on the safe
/// side, by at most one gap at each end.
///
/// Invariant: the marks ascend in index and in sum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Weights {
    marks: Vec<Mark>,
    /// How many marks were left when they were last thinned out.
    kept: usize,
    /// The log is compacted up to here.
    start: Index,
}

/// All entries up to `index` weigh `sum`, counted from the first mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Mark {
    index: Index,
    sum: u64,
}

impl Weights {
    /// From the running sums of a log on disk, ascending. Entries outside them count as weightless.
    pub(crate) fn restore(sums: &[(Index, u64)]) -> Self {
        let mark = |(index, sum): &(Index, u64)| Mark { index: *index, sum: *sum };
        let mut weights = Self { marks: sums.iter().map(mark).collect(), ..Self::default() };
        weights.thin_out();
        weights
    }

    /// Drops every mark whose neighbours are close enough without it.
    fn thin_out(&mut self) {
        let Some(last) = self.marks.last().copied() else { return };
        let mut kept = Vec::from([last]);
        for pair in self.marks.windows(2).rev() {
            let [older, mark] = [pair[0].index.0, pair[1].index.0];
            let newer = *kept.last().expect("the last mark is kept");
            let is_wide = (newer.index.0 - older) * STEP > last.index.0 - older;
            let is_heavy = newer.index > self.start && newer.sum - pair[0].sum > GAP_BYTES_MAX;
            if mark < newer.index.0 && (is_wide || is_heavy) {
                kept.push(pair[1]);
            }
        }
        // All sums count from the first mark.
        kept.extend(self.marks.first().filter(|first| first.index < last.index));
        kept.reverse();
        (self.kept, self.marks) = (kept.len(), kept);
    }

    /// The entries up to `start` will not be sent any more.
    pub(crate) const fn compact(&mut self, start: Index) {
        self.start = start;
    }

    /// The entry at `index` was appended.
    pub(crate) fn append(&mut self, index: Index, weight: u64) {
        if self.marks.len() >= MARKS_MAX.max(2 * self.kept) {
            self.thin_out();
        }
        if self.marks.is_empty() {
            self.marks.push(Mark { index: index.prev(), sum: 0 });
        }
        let sum = self.total() + weight;
        self.marks.push(Mark { index, sum });
    }

    /// The entries from `from` on are gone.
    pub(crate) fn truncate(&mut self, from: Index) {
        let kept = self.marks.partition_point(|mark| mark.index < from);
        let cut = self.marks.get(kept).copied();
        self.marks.truncate(kept);
        // What remains of a gap that is cut keeps the weight of the whole gap.
        if let Some(cut) = cut
            && self.marks.last().is_some_and(|before| before.index < from.prev())
        {
            self.marks.push(Mark { index: from.prev(), sum: cut.sum });
        }
    }

    /// The weight of all entries since the first mark. Grows with every append.
    pub(crate) fn total(&self) -> u64 {
        self.marks.last().map_or(0, |mark| mark.sum)
    }

    /// An upper bound for the weight of the entries after `after` up to `to`.
    pub(crate) fn between(&self, after: Index, to: Index) -> u64 {
        let high = match self.marks.last() {
            Some(last) if to < last.index => {
                self.marks[self.marks.partition_point(|mark| mark.index < to)].sum
            }
            _ => self.total(),
        };
        high.saturating_sub(self.up_to(after))
    }

    /// The last index up to which the entries after `after` surely weigh at most `bytes`.
    pub(crate) fn reach(&self, after: Index, bytes: u64) -> Index {
        let most = self.up_to(after).saturating_add(bytes);
        let beyond = self.marks.partition_point(|mark| mark.sum <= most);
        match beyond.checked_sub(1) {
            Some(at) => self.marks[at].index,
            None => after,
        }
    }

    /// A lower bound for the weight of the entries since the first mark up to `index`.
    fn up_to(&self, index: Index) -> u64 {
        let beyond = self.marks.partition_point(|mark| mark.index <= index);
        let at = self.marks.get(beyond.saturating_sub(1));
        at.map_or(0, |mark| mark.sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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
    fn each_index_has_its_term() {
        let log = log_of(&[1, 1, 2, 5, 5]);
        let terms: Vec<_> = (0..7).map(|index| log.term(Index(index)).map(|term| term.0)).collect();
        assert_eq!(terms, [Some(0), Some(1), Some(1), Some(2), Some(5), Some(5), None]);
    }

    #[test]
    fn a_hint_skips_whole_terms() {
        let log = log_of(&[1, 1, 4, 4, 4, 6, 6]);
        assert_eq!(log.at_or_below(id(7, 5)), id(5, 4));
        assert_eq!(log.at_or_below(id(7, 3)), id(2, 1));
        assert_eq!(log.at_or_below(id(9, 9)), id(7, 6));
        assert_eq!(log.at_or_below(id(2, 0)), EntryId::ZERO);
    }

    #[test]
    fn truncation_takes_back_durability() {
        let mut log = log_of(&[1, 1, 2, 2]);
        log.persisted(Index(4));
        log.truncate(Index(2));
        assert_eq!((log.last(), log.durable()), (id(1, 1), Index(1)));
        log.append(id(2, 3), LogTime(9));
        assert_eq!(log.term(Index(2)), Some(Term(3)));
        log.check();
    }

    #[test]
    fn compaction_keeps_the_terms_behind_it() {
        let mut log = log_of(&[1, 1, 2, 2, 3]);
        log.persisted(Index(5));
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
    fn nothing_is_applied_before_it_is_durable_here() {
        let mut log = log_of(&[1, 1, 1]);
        log.commit(Index(3));
        assert_eq!(log.next_to_apply(), None);
        log.persisted(Index(2));
        assert_eq!(log.next_to_apply(), Some(Index(1)..=Index(2)));
    }

    proptest! {
        #[test]
        fn the_weight_of_a_range_is_never_too_low_and_off_by_a_gap_at_each_end_at_most(
            weights in proptest::collection::vec(32_u64..5_000, 1..4_000),
            cut in 0..4_000_usize,
            more in proptest::collection::vec(32_u64..5_000, 0..100),
            ends in (0..4_000_u64, 0..4_000_u64),
        ) {
            let mut known = Weights::default();
            let mut all: Vec<u64> = Vec::new();
            for weight in &weights {
                all.push(*weight);
                known.append(Index(all.len() as u64), *weight);
            }
            if cut < all.len() && cut > 0 {
                known.truncate(Index(cut as u64 + 1));
                all.truncate(cut);
            }
            for weight in &more {
                all.push(*weight);
                known.append(Index(all.len() as u64), *weight);
            }
            let last = all.len() as u64;
            let (after, to) = (ends.0.min(ends.1).min(last), ends.0.max(ends.1).min(last));
            let weigh = |after: Index, to: Index| -> u64 {
                let range = usize::try_from(after.0).unwrap()..usize::try_from(to.0).unwrap();
                all[range].iter().sum()
            };
            let exact = weigh(Index(after), Index(to));
            let estimate = known.between(Index(after), Index(to));
            // A gap has at most 200 of 4,000 entries. There is one at each end, and one at the cut.
            prop_assert!(estimate >= exact && estimate <= exact + 3 * 200 * 5_000, "{} of {}", estimate, exact);
            let reach = known.reach(Index(after), exact);
            if reach > Index(after) {
                prop_assert!(weigh(Index(after), reach) <= exact);
            }
            let restored: Vec<(Index, u64)> =
                (1..=last).map(|to| (Index(to), weigh(Index(0), Index(to)))).collect();
            let estimate = Weights::restore(&restored).between(Index(after), Index(to));
            // Nothing is known before the first sum.
            prop_assert!(estimate >= exact || after == 0, "{} of {}", estimate, exact);
        }
    }

    #[test]
    fn a_follower_that_is_far_behind_gets_most_of_a_window() {
        let mut appended = Weights::default();
        (1..=1_000_000).for_each(|index| appended.append(Index(index), 1024));
        let sums: Vec<_> = (0..=1_000_000).map(|index| (Index(index), index * 1024)).collect();
        for known in [appended, Weights::restore(&sums)] {
            assert!(known.marks.len() < 5_000, "{} for a GB", known.marks.len());
            for after in (0..990_000).step_by(997) {
                let sent = known.reach(Index(after), 8 << 20).0.saturating_sub(after);
                assert!((6 << 10..=8 << 10).contains(&sent), "{sent} entries after {after}");
            }
        }
    }

    #[test]
    fn the_newest_entries_are_weighed_exactly() {
        let mut known = Weights::default();
        for index in 1..=1_000_000 {
            known.append(Index(index), 4096);
            known.compact(Index(index.saturating_sub(10_000)));
        }
        assert!(known.marks.len() <= MARKS_MAX);
        assert_eq!(known.between(Index(999_985), Index(999_995)), 10 * 4096);
        assert_eq!(known.reach(Index(999_990), 10_000), Index(999_992));
        assert_eq!(known.reach(Index(999_990), 1_000), Index(999_990), "not even one");
        assert_eq!(known.between(Index(0), Index(1_000_000)), 1_000_000 * 4096);
        let half = known.between(Index(500_000), Index(1_000_000));
        assert!((500_000 * 4096..530_000 * 4096).contains(&half), "{half}");
    }
}
