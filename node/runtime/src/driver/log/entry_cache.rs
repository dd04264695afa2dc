//! An in-memory cache of the newest log entries. It lets the driver replicate and apply fresh
//! entries without reading them back from the log, which costs an allocation, a lock and a checksum
//! each time.

use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Entry, Index};
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The maximum number of cached entries. An entry's data may be a slice of a transport read buffer,
/// which the entry keeps alive.
const CACHE_ENTRIES_MAX: usize = 2048;
/// The maximum total size of the cached entries (`Entry::weight`), in bytes.
const CACHE_BYTES_MAX: u64 = 1 << 20;

/// A bounded cache of the newest log entries that were not yet sent to the applier.
///
/// Invariants: the entries are consecutive, and `bytes` is their total weight.
#[derive(Debug, Default)]
pub(crate) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl EntryCache {
    /// Mirrors a log write in the cache: drops the entries from index `truncate` on, appends
    /// `entries`, and evicts the oldest entries beyond the limits.
    pub(crate) fn record_write(&mut self, truncate: Option<Index>, entries: Vec<Entry>) {
        // Without an explicit truncation, the new entries replace any cached ones at their indexes.
        let truncate_from = truncate.or(entries.first().map(|entry| entry.id.index));
        while let Some(truncate_from) = truncate_from
            && let Some(last) = self.entries.back()
            && last.id.index >= truncate_from
        {
            self.bytes -= last.weight();
            self.entries.pop_back();
        }

        for entry in entries {
            let is_predecessor = |last: &Entry| last.id.index.next() == entry.id.index;
            // The cached entries must be consecutive, so a gap empties the cache.
            if !self.entries.back().is_none_or(is_predecessor) {
                self.clear();
            }

            self.bytes += entry.weight();
            self.entries.push_back(entry);
            while limit::is_exceeded(Limit::CacheEntries, self.entries.len(), CACHE_ENTRIES_MAX)
                || limit::is_exceeded(Limit::CacheBytes, self.bytes, CACHE_BYTES_MAX)
            {
                self.evict_first();
            }
        }
    }

    /// Evicts the entries up to and including `index`.
    pub(crate) fn evict_through(&mut self, index: Index) {
        while self.entries.front().is_some_and(|first| first.id.index <= index) {
            self.evict_first();
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    fn evict_first(&mut self) {
        if let Some(first) = self.entries.pop_front() {
            self.bytes -= first.weight();
        }
    }

    /// Returns cached entries from the start of `range`, up to a total size (`Entry::weight`) of
    /// `bytes_max` but at least one entry. Returns no entries if the first index of the range is
    /// not cached.
    pub(crate) fn entries(&self, range: RangeInclusive<Index>, bytes_max: u64) -> Vec<Entry> {
        let (first, last) = range.into_inner();

        // For an empty cache, `u64::MAX` makes the lookup below fail.
        let first_cached = self.entries.front().map_or(Index(u64::MAX), |entry| entry.id.index);
        let offset =
            first.0.checked_sub(first_cached.0).and_then(|count| usize::try_from(count).ok());
        let Some(offset) = offset.filter(|offset| *offset < self.entries.len()) else {
            return Vec::new();
        };

        // Count the entries first, so that the result needs only one allocation.
        let range_len = usize::try_from((last.0 + 1).saturating_sub(first.0)).unwrap_or(usize::MAX);
        let mut budget_bytes = bytes_max;
        let mut count = 0;
        for entry in self.entries.range(offset..).take(range_len) {
            if count > 0 && entry.weight() > budget_bytes {
                break;
            }
            budget_bytes = budget_bytes.saturating_sub(entry.weight());
            count += 1;
        }

        self.entries.range(offset..offset + count).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{EntryId, EntryKind, LogTime, Term};

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        let id = EntryId { term: Term(term), index: Index(index) };
        Entry { id, time: LogTime(0), kind: EntryKind::Command, data: vec![0; bytes].into() }
    }

    fn entries(range: RangeInclusive<u64>, term: u64) -> Vec<Entry> {
        range.map(|index| entry(index, term, 10)).collect()
    }

    fn cached_ids(cache: &EntryCache, first: u64, last: u64) -> Vec<(u64, u64)> {
        let cached = cache.entries(Index(first)..=Index(last), u64::MAX);
        cached.iter().map(|entry| (entry.id.index.0, entry.id.term.0)).collect()
    }

    #[test]
    fn cache_follows_truncation_and_eviction() {
        let mut cache = EntryCache::default();
        cache.record_write(None, entries(5..=9, 1));
        assert_eq!(cached_ids(&cache, 5, 7), [(5, 1), (6, 1), (7, 1)]);
        assert_eq!(cached_ids(&cache, 8, 20), [(8, 1), (9, 1)]);
        assert_eq!(cached_ids(&cache, 4, 9), [], "the first index is not cached");
        cache.record_write(Some(Index(7)), entries(7..=8, 2));
        assert_eq!(cached_ids(&cache, 5, 9), [(5, 1), (6, 1), (7, 2), (8, 2)]);
        cache.record_write(Some(Index(8)), Vec::new());
        cache.evict_through(Index(5));
        assert_eq!(cached_ids(&cache, 6, 9), [(6, 1), (7, 2)]);
        cache.record_write(None, entries(20..=21, 3));
        assert_eq!(cached_ids(&cache, 6, 9), [], "a gap in the log clears the cache");
        assert_eq!(cached_ids(&cache, 20, 21), [(20, 3), (21, 3)]);
        cache.evict_through(Index(30));
        assert_eq!((cache.bytes, cache.entries.len()), (0, 0));
    }

    #[test]
    fn read_respects_limit_but_returns_one() {
        let mut cache = EntryCache::default();
        cache.record_write(None, entries(1..=5, 1));
        let weight = entry(1, 1, 10).weight();
        let count_within = |bytes_max| cache.entries(Index(1)..=Index(5), bytes_max).len();
        assert_eq!(
            [count_within(0), count_within(2 * weight), count_within(3 * weight - 1)],
            [1, 2, 2]
        );
    }

    #[test]
    fn cache_is_bounded_in_entries_and_bytes() {
        let mut cache = EntryCache::default();
        cache.record_write(None, entries(1..=CACHE_ENTRIES_MAX as u64 + 3, 1));
        assert_eq!(cached_ids(&cache, 3, 3), []);
        assert_eq!(cached_ids(&cache, 4, 4), [(4, 1)]);
        let large = entry(CACHE_ENTRIES_MAX as u64 + 4, 1, 1 << 20);
        cache.record_write(None, vec![large]);
        assert_eq!((cache.bytes, cache.entries.len()), (0, 0), "a single entry exceeds the limit");
    }
}
