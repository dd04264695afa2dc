//! [`Weights`]: the sizes of log entries, for flow control.

use crate::limit::{self, Limit};
use crate::vocabulary::Index;
use alloc::vec::Vec;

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
            let older = pair[0];
            let sample = pair[1];
            let newer = *retained.last().expect("the last sample is kept");

            // Dropping `sample` would leave a gap from `older` to `newer`.
            let gap_entries = newer.index.0 - older.index.0;
            let is_gap_too_wide = gap_entries * GAP_RATIO > last.index.0 - older.index.0;
            let is_gap_too_heavy =
                newer.index > self.start && newer.sum - older.sum > GAP_BYTES_MAX;
            if sample.index < newer.index && (is_gap_too_wide || is_gap_too_heavy) {
                retained.push(sample);
            }
        }

        // Keep the first sample, because all sums are relative to it.
        if let Some(first) = self.samples.first()
            && first.index < last.index
        {
            retained.push(*first);
        }

        retained.reverse();
        self.retained_count = retained.len();
        self.samples = retained;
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
