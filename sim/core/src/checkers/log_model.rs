//! A reference model of a member's log, [`LogModel`]. A chained hash at each index identifies all
//! entries up to that index, so two logs can be compared by one number. The model also tracks which
//! writes are durable, to check what a restart recovers.

use holm_raft_core::{Entry, EntryId, HardState, Index, Persist, Term, WriteNumber};
use std::collections::VecDeque;

/// A chained hash of all log entries up to an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixHash(pub u64);

impl PrefixHash {
    /// Returns the hash of this prefix followed by `entry`.
    #[must_use]
    pub fn extended_by(self, entry: &Entry) -> Self {
        const MULTIPLIER: u64 = 0x9fb2_1c65_1e98_df25;

        let mut hash = self.0;
        let mut mix = |word: u64| {
            hash = (hash ^ word).wrapping_mul(MULTIPLIER);
            hash ^= hash >> 32;
        };

        mix(entry.id.index.0);
        mix(entry.id.term.0);
        mix(entry.time.0);
        mix(u64::from(entry.kind.code()));

        let mut words = entry.data.chunks_exact(8);
        for word in words.by_ref() {
            mix(u64::from_le_bytes(word.try_into().expect("chunks of eight")));
        }
        for byte in words.remainder() {
            mix(u64::from(*byte));
        }
        Self(hash)
    }
}

/// A reference model of one member's log, including the writes that are not durable yet.
#[derive(Clone, Debug, Default)]
pub struct LogModel {
    /// The last compacted entry. The log starts after this entry.
    pub start: EntryId,
    start_chain: PrefixHash,
    entries: VecDeque<(Entry, PrefixHash)>,
    /// The entries that the member holds only in memory, because its disk is full.
    unwritten: VecDeque<(Entry, PrefixHash)>,
    /// The last index and the hash of an installed snapshot whose write the log has not accepted.
    pub(crate) unwritten_start: Option<(Index, PrefixHash)>,
    /// The latest hard state written.
    pub hard_state: HardState,
    /// The writes that are not durable yet, oldest first.
    pending: VecDeque<PendingWrite>,
    /// A write that failed, and may have reached the disk partly or completely.
    failed_write: Option<Box<PendingWrite>>,
    /// The state that is known to be durable.
    pub acked: DurableState,
    /// The last entry that the log had before it was corrupted. Reset once the durable log is at
    /// least as up to date.
    pub(crate) lost: EntryId,
}

/// A write that is not known to be durable.
#[derive(Clone, Debug)]
struct PendingWrite {
    number: WriteNumber,
    /// The index up to which the write leaves the log unchanged.
    unchanged_up_to: Index,
    /// The end of the log before the write and after each of its records.
    possible_ends: Vec<(EntryId, PrefixHash)>,
    /// Whether the write holds both a hard state and entries.
    has_hard_state_and_entries: bool,
    after: DurableState,
}

/// The state of a log that survives a crash.
#[derive(Clone, Copy, Debug, Default)]
pub struct DurableState {
    /// The number of the latest durable write.
    pub number: WriteNumber,
    /// The log's last entry.
    pub last: EntryId,
    /// The hash of the log up to `last`.
    pub chain: PrefixHash,
    /// The last compacted entry.
    pub start: EntryId,
    /// The term and vote.
    pub hard_state: HardState,
}

impl LogModel {
    /// The log's last entry.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.start, |(entry, _)| entry.id)
    }

    /// Returns the last entry that the member may have acknowledged. If corruption has removed
    /// entries, that is `lost`, the log's former last entry, until a write makes the log at least
    /// as up to date.
    pub(crate) fn last_acknowledged(&self) -> EntryId {
        let is_replaced = self.pending.iter().any(|write| write.after.last >= self.lost);
        if is_replaced { self.last() } else { self.last().max(self.lost) }
    }

    /// Returns the log's last entry, and the hash of the log up to that entry.
    #[must_use]
    pub fn end(&self) -> (EntryId, PrefixHash) {
        let last = self.entries.back().map(|(entry, chain)| (entry.id, *chain));
        last.unwrap_or((self.start, self.start_chain))
    }

    /// Whether no write has failed.
    #[must_use]
    pub fn has_no_failed_write(&self) -> bool {
        self.failed_write.is_none()
    }

    /// Whether everything written is durable.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.pending.is_empty() && self.failed_write.is_none()
    }

    /// Whether a crash could leave the log with this last entry and hard state. The possible states
    /// are the durable state, and the state after any record of an unfinished write. Within a
    /// write, the hard state is stored first.
    #[must_use]
    pub fn is_possible_after_crash(
        &self,
        end: (EntryId, PrefixHash),
        hard_state: HardState,
    ) -> bool {
        let DurableState { last, chain, hard_state: acked, .. } = self.acked;
        ((last, chain), acked) == (end, hard_state)
            || self.unfinished_writes().any(|write| {
                write.after.hard_state == hard_state && write.possible_ends.contains(&end)
            })
    }

    /// Whether the log has this last entry and hard state, assuming that no write was lost. A
    /// failed write may have stopped after any of its records.
    #[must_use]
    pub fn ends_with(&self, end: (EntryId, PrefixHash), hard_state: HardState) -> bool {
        let failed_write = self.failed_write.as_ref();
        let has_same_end = self.written_end() == end
            || failed_write.is_some_and(|write| write.possible_ends.contains(&end));
        let is_failed_hard_state =
            failed_write.is_some_and(|write| write.after.hard_state == hard_state);
        has_same_end && (self.hard_state == hard_state || is_failed_hard_state)
    }

    /// Whether an unfinished write holds both a hard state and entries, which a power cut could
    /// separate.
    #[must_use]
    pub fn has_mixed_write_in_flight(&self) -> bool {
        self.unfinished_writes().any(|write| write.has_hard_state_and_entries)
    }

    /// Returns the end of the log on disk once all issued writes have completed. A snapshot that
    /// has just replaced the log is not part of any write yet.
    fn written_end(&self) -> (EntryId, PrefixHash) {
        let DurableState { last, chain, .. } =
            self.pending.back().map_or(self.acked, |write| write.after);
        (last, chain)
    }

    fn unfinished_writes(&self) -> impl Iterator<Item = &PendingWrite> {
        self.pending.iter().chain(self.failed_write.as_deref())
    }

    fn get(&self, index: Index) -> Option<&(Entry, PrefixHash)> {
        let offset = index.0.checked_sub(self.start.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// The entry at an index.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.get(index).map(|(entry, _)| entry)
    }

    /// Returns the hash of all entries up to `index`, if the index is within the log.
    #[must_use]
    pub fn chain(&self, index: Index) -> Option<PrefixHash> {
        if index == self.start.index {
            return Some(self.start_chain);
        }
        self.get(index).map(|(_, chain)| *chain)
    }

    /// Like [`chain`](Self::chain), but includes the entries that are only in memory because the
    /// disk is full.
    #[must_use]
    pub fn chain_with_unwritten(&self, index: Index) -> Option<PrefixHash> {
        let first = self.unwritten.front().map(|(entry, _)| entry.id.index);
        match first.and_then(|first| index.0.checked_sub(first.0)) {
            Some(offset) => {
                self.unwritten.get(usize::try_from(offset).ok()?).map(|(_, chain)| *chain)
            }
            None => match self.unwritten_start {
                Some((start, chain)) => (index == start).then_some(chain),
                None => self.chain(index),
            },
        }
    }

    /// Replaces the entries that the member holds only in memory because its disk is full.
    pub fn set_unwritten_entries(&mut self, entries: impl Iterator<Item = Entry>) {
        self.unwritten.clear();
        for entry in entries {
            let previous_hash =
                self.chain_with_unwritten(entry.id.index.prev()).unwrap_or_default();
            let chain = previous_hash.extended_by(&entry);
            self.unwritten.push_back((entry, chain));
        }
    }

    /// Whether any entries are only in memory because the disk is full.
    #[must_use]
    pub fn has_unwritten_entries(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Returns the first index and the term of each run of equal terms in the log.
    #[must_use]
    pub fn terms(&self) -> Vec<(Index, Term)> {
        let mut runs = Vec::new();
        let mut position = 0;
        while let Some((entry, _)) = self.entries.get(position) {
            let EntryId { term, index } = entry.id;
            runs.push((index, term));

            // With a mutation enabled, terms may decrease, so always advance.
            position =
                self.entries.partition_point(|(entry, _)| entry.id.term <= term).max(position + 1);
        }
        runs
    }

    /// Returns the entries in `from..=to`.
    pub fn entries(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let skip = from.0.saturating_sub(self.start.index.0 + 1);
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        let take = (to.0 + 1).saturating_sub(from.0);
        let take = usize::try_from(take).unwrap_or(0);

        // `range` seeks without walking the queue.
        let end = skip.saturating_add(take).min(self.entries.len());
        self.entries.range(skip.min(end)..end).map(|(entry, _)| entry)
    }

    /// Applies a write to the model and records the write as not yet durable, with every end of the
    /// log that a crash during the write could leave. If the write compacts to an entry that is not
    /// in the log (a snapshot replaces the log), `committed_hash` supplies the hash up to that
    /// entry.
    pub fn write(&mut self, persist: &Persist, committed_hash: impl FnOnce(EntryId) -> PrefixHash) {
        // After `replace_with_snapshot`, this write replaces the whole log on disk.
        let is_replaced = self.written_end() != self.end();
        let mut unchanged_up_to = if is_replaced { Index(0) } else { self.last().index };
        let mut possible_ends = vec![self.written_end()];

        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }

        if let Some(start) = persist.compact.filter(|start| start.id.index > self.start.index) {
            // The log lacks the new start entry, so a snapshot replaces the whole log.
            if self.entry(start.id.index).is_none_or(|entry| entry.id != start.id) {
                unchanged_up_to = Index(0);
                self.start_chain = committed_hash(start.id);
                self.entries.clear();
            } else {
                self.start_chain = self.chain(start.id.index).expect("just looked at");
                let compacted_count = usize::try_from(start.id.index.0 - self.start.index.0);
                self.entries.drain(..compacted_count.expect("entries are in memory"));
            }
            self.start = start.id;
        }

        if let Some(from) = persist.truncate {
            unchanged_up_to = unchanged_up_to.min(from.prev());
            let retained_count = usize::try_from(from.0.saturating_sub(self.start.index.0 + 1));
            self.entries.truncate(retained_count.unwrap_or(usize::MAX));
        }

        possible_ends.push(self.end());
        for entry in &persist.entries {
            self.push(entry.clone());
            possible_ends.push(self.end());
        }

        let (last, chain) = self.end();
        self.pending.push_back(PendingWrite {
            number: persist.number,
            unchanged_up_to,
            possible_ends,
            has_hard_state_and_entries: persist.hard_state.is_some() && !persist.entries.is_empty(),
            after: DurableState {
                number: persist.number,
                last,
                chain,
                start: self.start,
                hard_state: self.hard_state,
            },
        });
    }

    /// Records a write that failed. The member does not use the log again before a restart.
    pub fn record_failed_write(
        &mut self,
        persist: &Persist,
        committed_hash: impl FnOnce(EntryId) -> PrefixHash,
    ) {
        // Apply the write to a copy, only to obtain the states that the failed write may have left
        // on disk.
        let mut after = self.clone();
        after.write(persist, committed_hash);
        self.failed_write = after.pending.pop_back().map(Box::new);
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: Entry) {
        let previous_hash = self.entries.back().map_or(self.start_chain, |(_, chain)| *chain);
        let chain = previous_hash.extended_by(&entry);
        self.entries.push_back((entry, chain));
    }

    /// Marks all writes up to `number` as durable, and makes the state after the last of them the
    /// durable state, `acked`.
    pub fn acknowledge(&mut self, number: WriteNumber) {
        while let Some(pending) = self.pending.front()
            && pending.number <= number
        {
            self.acked = pending.after;

            // `lost` is the last entry before a corruption. Clear it once the durable log has
            // caught up.
            if self.acked.last >= self.lost {
                self.lost = EntryId::ZERO;
            }
            self.pending.pop_front();
        }
    }

    /// Returns the index up to which entries must survive a crash, no matter which unfinished
    /// writes reach the disk.
    #[must_use]
    pub fn guaranteed_index(&self) -> Index {
        let unchanged_indexes = self.unfinished_writes().map(|pending| pending.unchanged_up_to);
        unchanged_indexes.fold(self.acked.last.index, Ord::min)
    }

    /// Resets the model to an empty log after `start`, at a restart. Add the recovered entries with
    /// [`push`](Self::push), then call [`finish_restore`](Self::finish_restore).
    pub fn restore(&mut self, start: EntryId, chain: PrefixHash, hard_state: HardState) {
        self.start = start;
        self.start_chain = chain;
        self.hard_state = hard_state;

        self.entries.clear();
        self.pending.clear();
        self.failed_write = None;
    }

    /// Discards all entries and starts the model after `start`, because a snapshot that ends there
    /// was installed but the log was not yet compacted. The old log remains the durable state until
    /// the next write.
    pub fn replace_with_snapshot(&mut self, start: EntryId, chain: PrefixHash) {
        self.restore(start, chain, self.hard_state);
    }

    /// Completes a [`restore`](Self::restore): marks the recovered entries as durable.
    pub fn finish_restore(&mut self) {
        let (last, chain) = self.end();
        self.acked = DurableState {
            number: WriteNumber(0),
            last,
            chain,
            start: self.start,
            hard_state: self.hard_state,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use holm_raft_core::{EntryKind, LogStart, LogTime};

    fn entry(index: u64) -> Entry {
        let id = EntryId::new(Term(1), Index(index));
        Entry { id, time: LogTime(0), kind: EntryKind::Command, data: Bytes::new() }
    }

    fn persist() -> Persist {
        let id = EntryId::new(Term(2), Index(9));
        Persist {
            number: WriteNumber(1),
            hard_state: Some(HardState { term: Term(2), vote: None }),
            compact: Some(LogStart { id, time: LogTime(0) }),
            ..Persist::default()
        }
    }

    #[test]
    fn replaced_log_stays_durable_until_next_write() {
        let mut model = LogModel::default();
        model.push(entry(1));
        model.finish_restore();
        let (old, hard_state) = (model.end(), model.hard_state);
        let new = (EntryId::new(Term(2), Index(9)), PrefixHash(7));
        model.replace_with_snapshot(new.0, new.1);
        assert!(model.is_possible_after_crash(old, hard_state));
        assert!(!model.is_possible_after_crash(new, hard_state), "the new start was never written");
        assert!(model.ends_with(old, hard_state) && !model.ends_with(new, hard_state));

        // Both a failed write and a pending write may have stored only the hard state.
        let next = persist().hard_state.unwrap_or_default();
        model.record_failed_write(&persist(), |_| new.1);
        assert!(
            model.is_possible_after_crash(old, hard_state)
                && model.is_possible_after_crash(old, next)
        );
        model.write(&persist(), |_| new.1);
        assert!(
            model.is_possible_after_crash(old, hard_state)
                && model.is_possible_after_crash(old, next)
        );
        assert!(model.is_possible_after_crash(new, next));
        assert_eq!(model.guaranteed_index(), Index(0), "either log may survive");
    }
}
