//! What a member's log must hold: `Shadow` is a model of it. A hash for each index identifies all
//! entries up to it, so that two logs can be compared by one number. It also tracks what is
//! durable, to check what a restart finds.

use holm_raft_core::{Entry, EntryId, HardState, Index, Persist, Term, WriteNumber};
use std::collections::VecDeque;

/// A hash of all entries up to an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain(pub u64);

impl Chain {
    /// Extends the hash by an entry.
    #[must_use]
    pub fn then(self, entry: &Entry) -> Self {
        let mut hash = self.0;
        let mut mix = |word: u64| {
            hash = (hash ^ word).wrapping_mul(0x9fb2_1c65_1e98_df25);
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

/// A model of a member's log.
#[derive(Clone, Debug, Default)]
pub struct Shadow {
    /// The entry before the log's first one.
    pub start: EntryId,
    start_chain: Chain,
    entries: VecDeque<(Entry, Chain)>,
    /// Entries that the member has and can't write, as its disk is full.
    waiting: VecDeque<(Entry, Chain)>,
    /// The latest hard state written.
    pub hard_state: HardState,
    /// The effects of unfinished writes.
    pending: VecDeque<Pending>,
    /// A write that failed, and may have been written in part or completely.
    attempted: Option<Box<Pending>>,
    /// Durable state.
    pub acked: Acked,
    /// The last entry that the log had before it was corrupted, until the log is as up to date.
    pub(crate) lost: EntryId,
}

/// An unfinished write.
#[derive(Clone, Debug)]
struct Pending {
    number: WriteNumber,
    /// It leaves the log unchanged up to here.
    keeps: Index,
    /// The end of the log after each of its steps.
    ends: Vec<(EntryId, Chain)>,
    /// Whether it has a term or vote as well as entries.
    mixes: bool,
    after: Acked,
}

/// State that survives a crash.
#[derive(Clone, Copy, Debug, Default)]
pub struct Acked {
    /// The latest durable write.
    pub number: WriteNumber,
    /// The log's last entry.
    pub last: EntryId,
    /// The hash up to there.
    pub chain: Chain,
    /// The entry before the log's first one.
    pub start: EntryId,
    /// Term and vote.
    pub hard_state: HardState,
}

impl Shadow {
    /// The log's last entry.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.start, |(entry, _)| entry.id)
    }

    /// The last entry that the member may have acknowledged, even if it is lost.
    pub(crate) fn last_acknowledged(&self) -> EntryId {
        let is_replaced = self.pending.iter().any(|write| write.after.last >= self.lost);
        if is_replaced { self.last() } else { self.last().max(self.lost) }
    }

    /// The log's last entry, and the hash up to it.
    #[must_use]
    pub fn end(&self) -> (EntryId, Chain) {
        let last = self.entries.back().map(|(entry, chain)| (entry.id, *chain));
        last.unwrap_or((self.start, self.start_chain))
    }

    /// Whether no write has failed.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.attempted.is_none()
    }

    /// Whether everything written is durable.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.pending.is_empty() && self.attempted.is_none()
    }

    /// Whether a crash may leave a log with this end and hard state: the durable state, or a step
    /// of an unfinished write. The hard state comes first within a write.
    #[must_use]
    pub fn may_be(&self, end: (EntryId, Chain), hard_state: HardState) -> bool {
        let Acked { last, chain, hard_state: acked, .. } = self.acked;
        ((last, chain), acked) == (end, hard_state)
            || self
                .under_way()
                .any(|write| write.after.hard_state == hard_state && write.ends.contains(&end))
    }

    /// Whether the log ends like this if no write was lost. A failed write may have stopped after
    /// any of its steps.
    #[must_use]
    pub fn ends_with(&self, end: (EntryId, Chain), hard_state: HardState) -> bool {
        let failed = self.attempted.as_ref();
        let ends = self.written() == end || failed.is_some_and(|write| write.ends.contains(&end));
        let failed = failed.is_some_and(|write| write.after.hard_state == hard_state);
        ends && (self.hard_state == hard_state || failed)
    }

    /// Whether an unfinished write has a term or vote as well as entries: a power cut may separate
    /// them.
    #[must_use]
    pub fn mixes(&self) -> bool {
        self.under_way().any(|write| write.mixes)
    }

    /// The end of the log on disk once all writes are there. A snapshot that has just replaced the
    /// log is not among them yet.
    fn written(&self) -> (EntryId, Chain) {
        let Acked { last, chain, .. } = self.pending.back().map_or(self.acked, |write| write.after);
        (last, chain)
    }

    fn under_way(&self) -> impl Iterator<Item = &Pending> {
        self.pending.iter().chain(self.attempted.as_deref())
    }

    fn at(&self, index: Index) -> Option<&(Entry, Chain)> {
        let after = index.0.checked_sub(self.start.index.0 + 1)?;
        self.entries.get(usize::try_from(after).ok()?)
    }

    /// The entry at an index.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.at(index).map(|(entry, _)| entry)
    }

    /// The hash of all entries up to an index, if the log reaches it.
    #[must_use]
    pub fn chain(&self, index: Index) -> Option<Chain> {
        if index == self.start.index {
            return Some(self.start_chain);
        }
        self.at(index).map(|(_, chain)| *chain)
    }

    /// The same in the member's view, which includes entries that wait for room on its disk.
    #[must_use]
    pub fn known(&self, index: Index) -> Option<Chain> {
        let first = self.waiting.front().map(|(entry, _)| entry.id.index);
        match first.and_then(|first| index.0.checked_sub(first.0)) {
            Some(at) => self.waiting.get(usize::try_from(at).ok()?).map(|(_, chain)| *chain),
            None => self.chain(index),
        }
    }

    /// Sets the entries that wait for room.
    pub fn wait_for_room(&mut self, entries: impl Iterator<Item = Entry>) {
        self.waiting.clear();
        for entry in entries {
            let before = self.waiting.back().map(|(_, chain)| *chain);
            let before = before.or_else(|| self.chain(entry.id.index.prev())).unwrap_or_default();
            let chain = before.then(&entry);
            self.waiting.push_back((entry, chain));
        }
    }

    /// Whether entries wait for room.
    #[must_use]
    pub fn waits_for_room(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The terms of its entries, each with its first index.
    #[must_use]
    pub fn terms(&self) -> Vec<(Index, Term)> {
        let (mut runs, mut at) = (Vec::new(), 0);
        while let Some((entry, _)) = self.entries.get(at) {
            let EntryId { term, index } = entry.id;
            runs.push((index, term));
            // With a known bug switched on, terms may decrease.
            at = self.entries.partition_point(|(entry, _)| entry.id.term <= term).max(at + 1);
        }
        runs
    }

    /// Entries from one index to another.
    pub fn entries(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let skip = from.0.saturating_sub(self.start.index.0 + 1);
        let take = (to.0 + 1).saturating_sub(from.0);
        let (skip, take) = (usize::try_from(skip), usize::try_from(take));
        let (skip, take) = (skip.unwrap_or(usize::MAX), take.unwrap_or(0));
        // `range` seeks without walking the queue.
        let end = skip.saturating_add(take).min(self.entries.len());
        self.entries.range(skip.min(end)..end).map(|(entry, _)| entry)
    }

    /// Records a write. `known` returns the hash up to the start of a compaction, if the log does
    /// not reach there.
    pub fn write(&mut self, persist: &Persist, known: impl FnOnce(EntryId) -> Chain) {
        let mut keeps = self.last().index;
        let mut ends = vec![self.written()];
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(start) = persist.compact.filter(|start| start.id.index > self.start.index) {
            if self.entry(start.id.index).is_none_or(|entry| entry.id != start.id) {
                keeps = Index(0);
                self.start_chain = known(start.id);
                self.entries.clear();
            } else {
                self.start_chain = self.chain(start.id.index).expect("just looked at");
                let gone = usize::try_from(start.id.index.0 - self.start.index.0);
                self.entries.drain(..gone.expect("entries are in memory"));
            }
            self.start = start.id;
        }
        if let Some(from) = persist.truncate {
            keeps = keeps.min(from.prev());
            let kept = usize::try_from(from.0.saturating_sub(self.start.index.0 + 1));
            self.entries.truncate(kept.unwrap_or(usize::MAX));
        }
        ends.push(self.end());
        for entry in &persist.entries {
            self.push(entry.clone());
            ends.push(self.end());
        }
        self.pending.push_back(Pending {
            number: persist.number,
            keeps,
            ends,
            mixes: persist.hard_state.is_some() && !persist.entries.is_empty(),
            after: Acked {
                number: persist.number,
                last: self.last(),
                chain: self.end().1,
                start: self.start,
                hard_state: self.hard_state,
            },
        });
    }

    /// Records a write that failed; the log is not used any more.
    pub fn attempt(&mut self, persist: &Persist, known: impl FnOnce(EntryId) -> Chain) {
        let mut after = self.clone();
        after.write(persist, known);
        self.attempted = after.pending.pop_back().map(Box::new);
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: Entry) {
        let before = self.entries.back().map_or(self.start_chain, |(_, chain)| *chain);
        let chain = before.then(&entry);
        self.entries.push_back((entry, chain));
    }

    /// Marks all writes up to this one as durable.
    pub fn acknowledge(&mut self, number: WriteNumber) {
        while let Some(pending) = self.pending.front()
            && pending.number <= number
        {
            self.acked = pending.after;
            if self.acked.last >= self.lost {
                self.lost = EntryId::ZERO;
            }
            self.pending.pop_front();
        }
    }

    /// The index up to which entries must be found after a crash, whichever of the unfinished
    /// writes succeeded.
    #[must_use]
    pub fn floor(&self) -> Index {
        let kept = self.under_way().map(|pending| pending.keeps);
        kept.fold(self.acked.last.index, Ord::min)
    }

    /// Resets the model to the log that a restart found, which is durable.
    pub fn restore(&mut self, start: EntryId, chain: Chain, hard_state: HardState) {
        (self.start, self.start_chain, self.hard_state) = (start, chain, hard_state);
        self.entries.clear();
        self.pending.clear();
        self.attempted = None;
    }

    /// Replaces the log by a snapshot that became durable before its entries. The old log stays on
    /// disk until the next write.
    pub fn replace(&mut self, start: EntryId, chain: Chain) {
        self.restore(start, chain, self.hard_state);
    }

    /// The recovered entries have all been added.
    pub fn restored(&mut self) {
        let ((last, chain), start, hard_state) = (self.end(), self.start, self.hard_state);
        self.acked = Acked { number: WriteNumber(0), last, chain, start, hard_state };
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
    fn a_log_that_a_snapshot_replaces_is_found_as_it_was_until_something_is_written() {
        let mut shadow = Shadow::default();
        shadow.push(entry(1));
        shadow.restored();
        let (old, hard_state) = (shadow.end(), shadow.hard_state);
        let new = (EntryId::new(Term(2), Index(9)), Chain(7));
        shadow.replace(new.0, new.1);
        assert!(shadow.may_be(old, hard_state));
        assert!(!shadow.may_be(new, hard_state), "that is written nowhere");
        assert!(shadow.ends_with(old, hard_state) && !shadow.ends_with(new, hard_state));

        // A failed write and the next one may have got as far as the hard state.
        let next = persist().hard_state.unwrap_or_default();
        shadow.attempt(&persist(), |_| new.1);
        assert!(shadow.may_be(old, hard_state) && shadow.may_be(old, next));
        shadow.write(&persist(), |_| new.1);
        assert!(shadow.may_be(old, hard_state) && shadow.may_be(old, next));
        assert!(shadow.may_be(new, next));
    }
}
