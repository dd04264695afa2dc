//! The metadata of the log (paper §5.3). The driver stores the entries themselves. [`Log`] tracks
//! the term at each index, using 16 bytes for each run of equal terms, and the durable, commit and
//! applied indexes. [`Weights`] estimates the size of the entries between two indexes.

use crate::limit::{self, Limit};
use crate::mutation::bug;
use crate::vocabulary::types::{EntryId, Index, LogTime, Term};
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
        let run = self.runs[..run_count].last();
        run.or((index == self.start.index).then_some(&self.start)).map(|id| id.term)
    }

    /// Returns the id of the entry at `index`, or `None` outside `start..=last`.
    #[inline]
    pub(crate) fn id(&self, index: Index) -> Option<EntryId> {
        Some(EntryId::new(self.term(index)?, index))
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

/// The size samples in `Weights` are thinned out when their number reaches this limit. If the
/// previous thinning retained more than half of this limit, the threshold is twice the retained
/// number instead.
const SAMPLES_MAX: usize = 1024;
/// The gap between two size samples, in entries, is at most 1/20 of their distance from the end of
/// the log. That leaves about 40 · ln(n / 20) samples for n entries, or 985 for 10^12.
const GAP_RATIO: u64 = 20;
/// The maximum size in bytes of the entries between two size samples in the uncompacted log. Flow
/// control knows sizes only at the samples, so within a gap larger than the in-flight byte limit, a
/// follower would receive only one entry per round trip.
pub(crate) const GAP_BYTES_MAX: u64 = 1 << 20;

/// Estimates the size of ranges of log entries, for the limits on in-flight and uncommitted bytes.
///
/// Cumulative sizes are sampled densely at the end of the log and ever more sparsely towards its
/// start. Estimates never understate a size, and overstate it by at most one gap at each end of the
/// range.
///
/// Invariant: the samples ascend in index and in sum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Weights {
    samples: Vec<Sample>,
    /// The number of samples that the last thinning retained.
    retained_count: usize,
    /// The index up to which the log is compacted.
    start: Index,
}

/// The cumulative size `sum` of all entries up to `index`, counted from the first sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sample {
    index: Index,
    sum: u64,
}

impl Weights {
    /// Restores the samples from the ascending cumulative sizes of a log on disk. Entries outside
    /// the range of `sums` count as 0 bytes.
    pub(crate) fn restore(sums: &[(Index, u64)]) -> Self {
        let sample = |(index, sum): &(Index, u64)| Sample { index: *index, sum: *sum };
        let mut weights = Self { samples: sums.iter().map(sample).collect(), ..Self::default() };
        weights.thin_out();
        weights
    }

    /// Reduces the number of size samples. Walks from the newest sample to the oldest, and drops a
    /// sample if the resulting gap between its neighbours stays small enough: in entries, relative
    /// to the distance from the log's end, and in bytes, unless the gap is already compacted.
    fn thin_out(&mut self) {
        let Some(last) = self.samples.last().copied() else { return };
        let mut retained = Vec::from([last]);
        for pair in self.samples.windows(2).rev() {
            let [older, sample] = [pair[0].index.0, pair[1].index.0];
            let newer = *retained.last().expect("the last sample is kept");
            let is_gap_too_wide = (newer.index.0 - older) * GAP_RATIO > last.index.0 - older;
            let is_gap_too_heavy =
                newer.index > self.start && newer.sum - pair[0].sum > GAP_BYTES_MAX;
            if sample < newer.index.0 && (is_gap_too_wide || is_gap_too_heavy) {
                retained.push(pair[1]);
            }
        }
        // Keep the first sample, because all sums are relative to it.
        retained.extend(self.samples.first().filter(|first| first.index < last.index));
        retained.reverse();
        (self.retained_count, self.samples) = (retained.len(), retained);
    }

    /// Records that the entries up to `start` are compacted and will not be sent again.
    pub(crate) const fn compact(&mut self, start: Index) {
        self.start = start;
    }

    /// Records the size of the entry appended at `index`.
    pub(crate) fn append(&mut self, index: Index, weight: u64) {
        debug_assert!(self.samples.last().is_none_or(|last| last.index < index), "samples ascend");
        // Each sample holds the cumulative size up to an index. Bound the number of samples, and
        // start an empty list with a baseline of 0 bytes.
        if self.samples.len() >= 2 * self.retained_count
            && limit::is_reached(Limit::SizeSamples, self.samples.len(), SAMPLES_MAX)
        {
            self.thin_out();
        }
        if self.samples.is_empty() {
            self.samples.push(Sample { index: index.prev(), sum: 0 });
        }
        let sum = self.total() + weight;
        self.samples.push(Sample { index, sum });
    }

    /// Discards the samples of the entries from index `from` on.
    pub(crate) fn truncate(&mut self, from: Index) {
        let retained_count = self.samples.partition_point(|sample| sample.index < from);
        let first_dropped = self.samples.get(retained_count).copied();
        self.samples.truncate(retained_count);
        // If the truncation point lies between two samples, the size of the surviving entries
        // between them is unknown. Use the size of the whole gap, so that estimates stay upper
        // bounds.
        if let Some(first_dropped) = first_dropped
            && self.samples.last().is_some_and(|previous| previous.index < from.prev())
        {
            self.samples.push(Sample { index: from.prev(), sum: first_dropped.sum });
        }
    }

    /// Returns the size of all entries since the first sample. Grows with every append.
    pub(crate) fn total(&self) -> u64 {
        self.samples.last().map_or(0, |sample| sample.sum)
    }

    /// Returns an upper bound for the size in bytes of the entries in `(after, to]`.
    pub(crate) fn between(&self, after: Index, to: Index) -> u64 {
        let upper_sum = match self.samples.last() {
            Some(last) if to < last.index => {
                self.samples[self.samples.partition_point(|sample| sample.index < to)].sum
            }
            _ => self.total(),
        };
        upper_sum.saturating_sub(self.sum_up_to(after))
    }

    /// Estimates the size of the entries in `(after, to]`. Unlike the bounds of
    /// [`between`](Self::between), the errors of adjacent ranges cancel out.
    pub(crate) fn growth(&self, after: Index, to: Index) -> u64 {
        self.sum_up_to(to).saturating_sub(self.sum_up_to(after))
    }

    /// Returns the highest sampled index `end` for which the entries in `(after, end]` are certain
    /// to fit into `bytes`.
    pub(crate) fn last_index_within(&self, after: Index, bytes: u64) -> Index {
        let sum_max = self.sum_up_to(after).saturating_add(bytes);
        let position = self.samples.partition_point(|sample| sample.sum <= sum_max);
        match position.checked_sub(1) {
            Some(last_position) => self.samples[last_position].index,
            None => after,
        }
    }

    /// Returns a lower bound for the size of the entries from the first sample up to `index`.
    fn sum_up_to(&self, index: Index) -> u64 {
        let position = self.samples.partition_point(|sample| sample.index <= index);
        let sample = self.samples.get(position.saturating_sub(1));
        sample.map_or(0, |sample| sample.sum)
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

    proptest! {
        #[test]
        fn weight_estimate_is_close_upper_bound(
            weights in proptest::collection::vec(32_u64..5_000, 1..4_000),
            truncate_after in 0..4_000_usize,
            later_weights in proptest::collection::vec(32_u64..5_000, 0..100),
            ends in (0..4_000_u64, 0..4_000_u64),
        ) {
            let mut sampled = Weights::default();
            let mut exact_weights: Vec<u64> = Vec::new();
            for weight in &weights {
                exact_weights.push(*weight);
                sampled.append(Index(exact_weights.len() as u64), *weight);
            }
            if truncate_after < exact_weights.len() && truncate_after > 0 {
                sampled.truncate(Index(truncate_after as u64 + 1));
                exact_weights.truncate(truncate_after);
            }
            for weight in &later_weights {
                exact_weights.push(*weight);
                sampled.append(Index(exact_weights.len() as u64), *weight);
            }
            let last = exact_weights.len() as u64;
            let (after, to) = (ends.0.min(ends.1).min(last), ends.0.max(ends.1).min(last));
            let exact_weight = |after: Index, to: Index| -> u64 {
                let range = usize::try_from(after.0).unwrap()..usize::try_from(to.0).unwrap();
                exact_weights[range].iter().sum()
            };
            let exact = exact_weight(Index(after), Index(to));
            let estimate = sampled.between(Index(after), Index(to));
            // A gap has at most 200 of 4,000 entries. There is one at each end, and one at the cut.
            prop_assert!(estimate >= exact && estimate <= exact + 3 * 200 * 5_000, "{} of {}", estimate, exact);
            let reached_index = sampled.last_index_within(Index(after), exact);
            if reached_index > Index(after) {
                prop_assert!(exact_weight(Index(after), reached_index) <= exact);
            }
            let restored: Vec<(Index, u64)> =
                (1..=last).map(|to| (Index(to), exact_weight(Index(0), Index(to)))).collect();
            let estimate = Weights::restore(&restored).between(Index(after), Index(to));
            // Sizes before the first sum are unknown.
            prop_assert!(estimate >= exact || after == 0, "{} of {}", estimate, exact);
        }
    }

    #[test]
    fn lagging_follower_gets_most_of_window() {
        let mut appended = Weights::default();
        (1..=1_000_000).for_each(|index| appended.append(Index(index), 1024));
        let sums: Vec<_> = (0..=1_000_000).map(|index| (Index(index), index * 1024)).collect();
        for sampled in [appended, Weights::restore(&sums)] {
            assert!(sampled.samples.len() < 5_000, "{} for a GB", sampled.samples.len());
            for after in (0..990_000).step_by(997) {
                let sent = sampled.last_index_within(Index(after), 8 << 20).0.saturating_sub(after);
                assert!((6 << 10..=8 << 10).contains(&sent), "{sent} entries after {after}");
            }
        }
    }

    #[test]
    fn recent_weights_are_exact() {
        let mut sampled = Weights::default();
        for index in 1..=1_000_000 {
            sampled.append(Index(index), 4096);
            sampled.compact(Index(index.saturating_sub(10_000)));
        }
        assert!(sampled.samples.len() <= SAMPLES_MAX);
        assert_eq!(sampled.between(Index(999_985), Index(999_995)), 10 * 4096);
        assert_eq!(sampled.last_index_within(Index(999_990), 10_000), Index(999_992));
        assert_eq!(
            sampled.last_index_within(Index(999_990), 1_000),
            Index(999_990),
            "not even one"
        );
        assert_eq!(sampled.between(Index(0), Index(1_000_000)), 1_000_000 * 4096);
        let half = sampled.between(Index(500_000), Index(1_000_000));
        assert!((500_000 * 4096..530_000 * 4096).contains(&half), "{half}");
    }
}
