//! `EntryTable`: the in-memory index of the log, with the hard state, the start of the log, each
//! entry's location, and the first entry of each term. Appending and recovery both use
//! `EntryTable::apply`, so both interpret a record in the same way.

use crate::log::footer::Footer;
use crate::log::format::{Checkpoint, Record, Retention};
use holm_raft_core::{EntryId, EntryKind, HardState, Index, LogStart, Term, bug};
use std::collections::VecDeque;

/// An index that no entry may have, so that every valid index has a successor.
const INVALID_INDEX: Index = Index(u64::MAX);

/// The in-memory index of the log.
#[derive(Debug)]
pub(crate) struct EntryTable {
    hard_state: HardState,
    start: LogStart,
    /// The table holds only entries after this index. It normally equals the index of `start`.
    /// During recovery it may be higher, because the segments with earlier entries have been
    /// removed; a later compaction record must then show that those entries are obsolete.
    base_index: Index,
    /// The location of each entry, starting with index `base_index + 1`.
    locations: LocationQueue,
    /// The first held entry of each term, in ascending order.
    terms: VecDeque<EntryId>,
    /// The indexes of the held configuration entries, in ascending order.
    configurations: VecDeque<Index>,
    /// The cached result of [`compute_last`](Self::compute_last), which every append needs.
    last: EntryId,
}

impl EntryTable {
    /// Creates the table from the state record of the first segment. Fails if that state is
    /// inconsistent.
    pub(crate) fn new(state: &Checkpoint) -> Result<Self, &'static str> {
        if state.last < state.start.id.index {
            return Err("the log would end before its start");
        }
        if state.last == INVALID_INDEX {
            return Err("log index overflow");
        }

        let mut table = Self {
            hard_state: state.hard_state,
            start: state.start,
            base_index: state.last,
            locations: LocationQueue::default(),
            terms: VecDeque::new(),
            configurations: VecDeque::new(),
            last: state.start.id,
        };
        table.last = table.compute_last();
        Ok(table)
    }

    /// Applies a record to the table. `location` is used only if the record is an entry.
    ///
    /// # Errors
    /// If the record contradicts the preceding log, in which case the table is unchanged.
    pub(crate) fn apply(
        &mut self,
        record: &Record<'_>,
        location: Location,
    ) -> Result<(), &'static str> {
        match *record {
            // Each segment begins with a copy of the log's state, which must match the replayed
            // state.
            Record::State(state) if state == self.state() => {}
            Record::State(_) => return Err("a segment's state contradicts the preceding segments"),
            Record::HardState(hard_state) => {
                if hard_state.term < self.hard_state.term {
                    return Err("the hard state's term decreases");
                }
                self.hard_state = hard_state;
            }
            Record::Compact { start, retention } => self.compact(start, retention)?,
            Record::Truncate(index) => self.truncate(index)?,
            Record::Entry { id, kind, .. } => self.push(id, kind, location)?,
            Record::Filler(_) => {}
        }

        debug_assert!(self.is_consistent());
        Ok(())
    }

    /// Moves the start of the log to `start`, and drops the entries that `retention` does not
    /// retain. Fails if the compaction contradicts the log.
    fn compact(&mut self, start: LogStart, retention: Retention) -> Result<(), &'static str> {
        if start.id.index < self.start.id.index {
            return Err("compaction to an index before the log start");
        }
        if start.id.index == INVALID_INDEX {
            return Err("log index overflow");
        }

        if retention == Retention::Nothing {
            self.locations.clear();
            self.terms.clear();
            self.configurations.clear();
            self.base_index = start.id.index;
        } else if start.id.index > self.last().index {
            return Err("a compaction retains entries that do not exist");
        } else if start.id.index > self.base_index {
            self.drop_through(start.id.index);
        }

        self.start = start;
        self.last = self.compute_last();
        Ok(())
    }

    /// Drops all entries up to and including `last_dropped`, which must be in the table.
    fn drop_through(&mut self, last_dropped: Index) {
        let dropped_count =
            usize::try_from(last_dropped.0 - self.base_index.0).expect("held in memory");
        self.locations.drop_front(dropped_count);
        self.base_index = last_dropped;

        // Keep the term that contains `first`, and move its start to `first`.
        let first = last_dropped.next();
        let term_index =
            self.terms.partition_point(|term_start| term_start.index <= first).saturating_sub(1);
        self.terms.drain(..term_index);
        if self.locations.is_empty() {
            self.terms.clear();
        } else if let Some(term_start) = self.terms.front_mut() {
            term_start.index = first;
        }

        let old_count = self.configurations.partition_point(|index| *index < first);
        self.configurations.drain(..old_count);
    }

    fn truncate(&mut self, index: Index) -> Result<(), &'static str> {
        if index <= self.start.id.index {
            return Err("truncation at or before the log start");
        }
        self.drop_from(index);
        Ok(())
    }

    /// Drops all entries at and after `index`.
    fn drop_from(&mut self, index: Index) {
        let kept_count = usize::try_from(index.prev().0.saturating_sub(self.base_index.0));
        self.locations.truncate(kept_count.unwrap_or(usize::MAX));
        self.terms.truncate(self.terms.partition_point(|term_start| term_start.index < index));
        self.configurations.truncate(
            self.configurations.partition_point(|configuration_index| *configuration_index < index),
        );

        // During recovery, a truncation may reach back into a segment that has been removed.
        self.base_index = self.base_index.min(index.prev());
        self.last = self.compute_last();
    }

    /// Appends an entry.
    ///
    /// # Errors
    /// If the entry does not follow the last entry, in which case the table is unchanged.
    #[inline]
    pub(crate) fn push(
        &mut self,
        id: EntryId,
        kind: EntryKind,
        location: Location,
    ) -> Result<(), &'static str> {
        check_follows(id, self.last)?;
        self.push_checked(id, kind, location);
        Ok(())
    }

    /// Like `push`, for an entry that is already known to follow the last entry.
    #[inline]
    pub(crate) fn push_checked(&mut self, id: EntryId, kind: EntryKind, location: Location) {
        debug_assert_eq!(check_follows(id, self.last), Ok(()));

        if id.term != self.last.term || self.locations.is_empty() {
            self.terms.push_back(id);
        }
        if kind == EntryKind::Configuration {
            self.configurations.push_back(id.index);
        }

        self.locations.push(location);
        self.last = id;
    }

    /// Updates the table as if all records of a segment had been replayed, using only the segment's
    /// footer: an index file with its entries' locations and the log's state at its end.
    ///
    /// # Errors
    /// If the footer contradicts itself or the preceding log.
    pub(crate) fn apply_footer(&mut self, footer: &Footer) -> Result<(), &'static str> {
        let state = &footer.state;
        let first = footer.first;
        if first.0 == 0 || state.hard_state.term < self.hard_state.term {
            return Err("a footer contradicts the preceding segments");
        }
        self.hard_state = state.hard_state;

        // The segment's entries start at `first`, and replace any earlier entries from that index
        // on.
        self.drop_from(first);

        if state.start != self.start {
            // Apply any compaction within the segment. A start beyond the log's end discards all
            // entries.
            let is_beyond_log = state.start.id.index > self.last().index;
            self.compact(
                state.start,
                if is_beyond_log { Retention::Nothing } else { Retention::Suffix },
            )?;
        }

        if self.last().index.next() != first {
            // Within this segment, the log restarted after a snapshot.
            self.compact(state.start, Retention::Nothing)?;
        }

        self.extend(footer)?;
        if self.state() == *state { Ok(()) } else { Err("a footer contradicts itself") }
    }

    /// Appends the entries that a footer lists, after checking that its lists of locations, terms
    /// and configurations are consistent.
    fn extend(&mut self, footer: &Footer) -> Result<(), &'static str> {
        let first = footer.first.0;
        let count = footer.locations.len() as u64;
        let end = first.checked_add(count).ok_or("log index overflow")?;
        let is_in_range = |index: &Index| (first..end).contains(&index.0);

        let last = self.last();
        let is_contiguous = footer.locations.is_empty() || last.index.0 + 1 == first;
        let has_first_term = footer.terms.first().map(|term_start| term_start.index.0)
            == (first < end).then_some(first);
        let are_terms_valid = footer
            .terms
            .iter()
            .all(|term_start| is_in_range(&term_start.index) && term_start.term >= last.term)
            && footer.terms.is_sorted_by(|a, b| a.index < b.index && a.term <= b.term);
        let are_configurations_valid = footer.configurations.iter().all(is_in_range)
            && footer.configurations.is_sorted_by(|a, b| a < b);
        if !(is_contiguous && has_first_term && are_terms_valid && are_configurations_valid) {
            return Err("a footer contradicts itself");
        }

        // Skip a term that continues from the previous segment, because it is already listed.
        for term_start in &footer.terms {
            if self.terms.back().is_none_or(|previous| previous.term < term_start.term) {
                self.terms.push_back(*term_start);
            }
        }
        self.configurations.extend(&footer.configurations);
        self.locations.extend(&footer.locations);
        self.last = self.compute_last();
        Ok(())
    }

    /// Returns the suffix of the log that is stored in segment number `segment`: the first index
    /// and the locations of its entries. If the suffix is empty, the index is the log's next index.
    pub(crate) fn locations_in(&self, segment: u32) -> (Index, Vec<Location>) {
        let len = self.locations.len();
        let is_in_segment = |position: &usize| {
            self.locations.get(*position).is_some_and(|location| location.segment == segment)
        };
        let from = (0..len).rev().take_while(is_in_segment).last().unwrap_or(len);

        let locations = (from..len).filter_map(|position| self.locations.get(position)).collect();
        (Index(self.base_index.0 + 1 + from as u64), locations)
    }

    /// Returns the checkpoint for the state record of a new segment.
    pub(crate) fn state(&self) -> Checkpoint {
        let mut hard_state = self.hard_state;
        bug!(SegmentWithoutTheVote => hard_state.vote = None);
        Checkpoint { hard_state, start: self.start, last: self.last().index }
    }

    /// Returns whether entries directly after the start of the log are missing.
    pub(crate) fn has_gap(&self) -> bool {
        self.base_index != self.start.id.index
    }

    pub(crate) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub(crate) fn start(&self) -> LogStart {
        self.start
    }

    pub(crate) fn terms(&self) -> impl Iterator<Item = EntryId> + '_ {
        self.terms.iter().copied()
    }

    pub(crate) fn configurations(&self) -> impl Iterator<Item = Index> + '_ {
        self.configurations.iter().copied()
    }

    /// The last entry, or the start of the log if the log is empty. During recovery, the last entry
    /// may be in a segment that has been removed; its term is then unknown and reported as 0.
    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    /// Computes the ID of the last entry from the terms and locations.
    fn compute_last(&self) -> EntryId {
        match self.terms.back() {
            Some(term_start) => EntryId::new(
                term_start.term,
                Index(self.base_index.0 + self.locations.len() as u64),
            ),
            // During recovery, the last entry may be in a removed segment. Its term is then
            // unknown.
            None if self.has_gap() => EntryId::new(Term(0), self.base_index),
            None => self.start.id,
        }
    }

    /// Returns the term of the entry at `index`, which may be the start of the log. Returns `None`
    /// if the table does not hold the index.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.start.id.index {
            return Some(self.start.id.term);
        }
        if index <= self.base_index || index > self.last().index {
            return None;
        }

        let term_index =
            self.terms.partition_point(|term_start| term_start.index <= index).checked_sub(1)?;
        Some(self.terms[term_index].term)
    }

    /// Returns the on-disk location of the entry at `index`.
    pub(crate) fn location(&self, index: Index) -> Option<Location> {
        let position = index.0.checked_sub(self.base_index.0)?.checked_sub(1)?;
        self.locations.get(usize::try_from(position).ok()?)
    }

    /// Returns whether the table's invariants hold, for debug assertions.
    fn is_consistent(&self) -> bool {
        let first = self.base_index.next();
        self.base_index >= self.start.id.index
            && self.last == self.compute_last()
            && self.terms.is_empty() == self.locations.is_empty()
            && self.terms.front().is_none_or(|term_start| term_start.index == first)
            && self.configurations.front().is_none_or(|index| *index >= first)
            && self.configurations.back().is_none_or(|index| *index <= self.last().index)
    }
}

/// Checks that the entry `id` may directly follow the entry `last`.
///
/// # Errors
/// If the index is not the next index, or the term decreases.
#[inline]
pub(crate) fn check_follows(id: EntryId, last: EntryId) -> Result<(), &'static str> {
    if id.index.0.checked_sub(1) != Some(last.index.0) || id.index == INVALID_INDEX {
        return Err("an entry does not follow its predecessor");
    }
    if id.term < last.term {
        return Err("an entry's term is lower than its predecessor's");
    }
    Ok(())
}

/// The on-disk location of an entry's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// The segment number.
    pub(crate) segment: u32,
    /// The byte offset of the record in the segment.
    pub(crate) offset: u32,
    /// The length of the entry's data, in bytes.
    pub(crate) length: u32,
}

const _: () = assert!(size_of::<Location>() == 12);

/// The number of locations per block. A block has 12 KiB, which is below the size at which an
/// allocator makes a system call for each allocation.
const BLOCK_LEN: usize = 1024;

/// A queue of entry locations with random access, at 12 bytes per entry. The queue consists of
/// fixed-size blocks, so growing it copies nothing, and compaction frees memory.
#[derive(Debug, Default)]
pub(crate) struct LocationQueue {
    /// The full blocks before the last block.
    full_blocks: VecDeque<Vec<Location>>,
    /// The number of locations that were removed from the front of the first block.
    dropped_count: usize,
    /// The last block, which is empty only if the queue is empty. The block is a separate field
    /// because every append accesses it.
    last_block: Vec<Location>,
}

impl LocationQueue {
    pub(crate) fn len(&self) -> usize {
        self.full_blocks.len() * BLOCK_LEN + self.last_block.len() - self.dropped_count
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.last_block.is_empty()
    }

    /// Returns the location at `index`, counted from the front of the queue.
    pub(crate) fn get(&self, index: usize) -> Option<Location> {
        // The first block still holds the locations that were dropped from the front.
        let slot = index.checked_add(self.dropped_count)?;
        let block = self.full_blocks.get(slot / BLOCK_LEN).unwrap_or(&self.last_block);
        block.get(self.offset_in_block(slot)?).copied()
    }

    /// Returns the offset of `index` within its block; `None` if `index` is beyond the last block.
    fn offset_in_block(&self, index: usize) -> Option<usize> {
        (index / BLOCK_LEN <= self.full_blocks.len()).then_some(index % BLOCK_LEN)
    }

    #[inline]
    pub(crate) fn push(&mut self, location: Location) {
        if self.last_block.len().is_multiple_of(BLOCK_LEN) {
            self.begin_block();
        }
        self.last_block.push(location);
    }

    /// Appends all `locations`, and starts new blocks as needed.
    pub(crate) fn extend(&mut self, mut locations: &[Location]) {
        while !locations.is_empty() {
            if self.last_block.len().is_multiple_of(BLOCK_LEN) {
                self.begin_block();
            }

            let free_slots = BLOCK_LEN - self.last_block.len();
            let (fitting, rest) = locations.split_at(free_slots.min(locations.len()));
            self.last_block.extend_from_slice(fitting);
            locations = rest;
        }
    }

    /// Starts a new last block, and moves the previous last block to the full blocks.
    #[cold]
    fn begin_block(&mut self) {
        let block = std::mem::replace(&mut self.last_block, Vec::with_capacity(BLOCK_LEN));
        if !block.is_empty() {
            self.full_blocks.push_back(block);
        }
    }

    /// Keeps the first `len` locations and removes the rest.
    pub(crate) fn truncate(&mut self, len: usize) {
        if len >= self.len() {
            return;
        }
        if len == 0 {
            self.clear();
            return;
        }

        let end = self.dropped_count + len;
        while end <= self.full_blocks.len() * BLOCK_LEN {
            self.last_block = self.full_blocks.pop_back().expect("there is one");
        }
        self.last_block.truncate(end - self.full_blocks.len() * BLOCK_LEN);
    }

    /// Removes the first `count` locations, and frees the blocks that become unused.
    pub(crate) fn drop_front(&mut self, count: usize) {
        if count >= self.len() {
            self.clear();
            return;
        }

        self.dropped_count += count;
        while self.dropped_count >= BLOCK_LEN {
            self.full_blocks.pop_front();
            self.dropped_count -= BLOCK_LEN;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.full_blocks.clear();
        self.last_block.clear();
        self.dropped_count = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn location(offset: u32) -> Location {
        Location { segment: 1, offset, length: 0 }
    }

    proptest! {
        #[test]
        fn location_queue_matches_vec_deque(
            steps in proptest::collection::vec((0_u8..5, 0_usize..3000), 1..40),
        ) {
            let (mut positions, mut queue) = (LocationQueue::default(), VecDeque::new());
            let mut next = 0;
            for (what, count) in steps {
                match what {
                    0 => positions.truncate(count),
                    1 => positions.drop_front(count),
                    2 => {
                        let more: Vec<_> = (next..).take(count).map(location).collect();
                        positions.extend(&more);
                    }
                    _ => {}
                }
                match what {
                    0 => queue.truncate(count),
                    1 => drop(queue.drain(..count.min(queue.len()))),
                    _ => for _ in 0..count {
                        if what != 2 {
                            positions.push(location(next));
                        }
                        queue.push_back(location(next));
                        next += 1;
                    },
                }
                prop_assert_eq!(positions.len(), queue.len());
                prop_assert_eq!(positions.is_empty(), queue.is_empty());
                let len = queue.len();
                for index in [0, 1, count, len / 2, len.saturating_sub(1), len] {
                    prop_assert_eq!(positions.get(index), queue.get(index).copied());
                }
                let blocks = len / BLOCK_LEN + 2;
                prop_assert!(positions.full_blocks.len() < blocks, "unused blocks are freed");
            }
        }
    }
}
