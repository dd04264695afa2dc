//! Decides what the intact records of a corrupt log prove: `Remains`.
//!
//! A gap may hide any record. Entries before and after it belong to the same log only if the gap
//! can't hide a truncation with replacement entries. The hard state and the last entry are known
//! only if a later record or the sync point states them.

use super::survey::{Content, Gap, IntactRecord, StoredEntry};
use crate::commit_note::Note;
use crate::error::Error;
use crate::format::{ENTRY_BYTES, Record};
use crate::segment::segment_name;
use holm_raft_core::{EntryId, EntryKind, HardState, Index};

/// What can be kept of a corrupt log.
pub(super) struct Remains<'a> {
    /// The entries that follow the snapshot without a gap. They were the log at some time.
    pub(super) kept: Vec<StoredEntry>,
    pub(super) hard_state: HardState,
    /// The last entry that the log had.
    pub(super) last: EntryId,
    /// The newest configuration entry after the snapshot.
    pub(super) configuration: Option<StoredEntry>,
    /// The position up to which the log is known to have been durable.
    pub(super) durable: u64,
    snapshot: EntryId,
    note: Note,
    /// Whether the log, as of the current record, has no entries after the snapshot but `kept`.
    is_connected: bool,
    /// The size of the gaps since the last entry, in bytes.
    gap_bytes: u64,
    /// A gap that may hide a newer hard state, and one that may hide a later entry.
    hides_hard_state: Option<&'a Gap>,
    hides_last: Option<&'a Gap>,
}

impl<'a> Remains<'a> {
    /// Replays the records. `snapshot` is the last entry of the snapshot, or zero.
    pub(super) fn of(
        records: &'a [IntactRecord],
        snapshot: EntryId,
        note: Note,
    ) -> Result<Self, Error> {
        let point = note.sync_point.unwrap_or_default();
        let durable = records.iter().map(|record| record.durable).fold(point.position, u64::max);
        let mut remains = Self {
            kept: Vec::new(),
            hard_state: point.hard_state,
            last: EntryId::ZERO,
            configuration: None,
            durable,
            snapshot,
            note,
            is_connected: true,
            gap_bytes: 0,
            hides_hard_state: None,
            hides_last: None,
        };
        for record in records {
            match &record.gap {
                // A torn tail: nothing after it was acknowledged.
                Some(gap) if gap.positions.start >= durable => break,
                Some(gap) => remains.skip(gap, point.position),
                None => {}
            }
            remains.apply(record.content);
        }
        if let Some(gap) = remains.hides_hard_state.or(remains.hides_last) {
            let (segment, offset) = (segment_name(gap.place.0), gap.place.1 as u64);
            let reason = "the bytes before that may have held a vote, or the last entries";
            return Err(Error::Irreparable { segment, offset, reason });
        }
        let noted = [point.last, point.lost, note.committed, snapshot];
        remains.last = noted.into_iter().fold(remains.last, EntryId::max);
        // A forgotten vote in this term does no harm: every candidate of the term lacks `last`.
        remains.observe(HardState { term: remains.last.term, vote: None });
        Ok(remains)
    }

    fn skip(&mut self, gap: &'a Gap, sync_position: u64) {
        self.gap_bytes = self.gap_bytes.saturating_add(gap.bytes);
        if gap.positions.end > sync_position {
            self.hides_last = Some(gap);
            if !gap.has_only_entries {
                self.hides_hard_state = Some(gap);
            }
        }
    }

    fn apply(&mut self, content: Content) {
        match content {
            Content::State(state) => {
                let noted = self.note.sync_point.unwrap_or_default().last;
                self.observe(state.hard_state);
                self.hides_hard_state = None;
                if state.last == state.start.id.index {
                    self.end_at(state.start.id);
                } else if state.last <= self.last.index.max(self.snapshot.index).max(noted.index) {
                    self.hides_last = None;
                }
            }
            Content::HardState(hard_state) => {
                self.observe(hard_state);
                self.hides_hard_state = None;
            }
            Content::Reset(start) => self.end_at(start),
            Content::Truncate(index) => {
                self.configuration.take_if(|entry| entry.id.index >= index);
                if self.is_connected {
                    self.kept.truncate(self.kept_before(index));
                }
            }
            Content::Entry(entry) if entry.id.index <= self.snapshot.index => self.end_at(entry.id),
            Content::Entry(entry) => self.push(entry),
            Content::Other => {}
        }
    }

    /// Keeps the newer of two hard states. Within a term, a vote is only ever added.
    fn observe(&mut self, other: HardState) {
        let age = |hard_state: &HardState| (hard_state.term, hard_state.vote.is_some());
        self.hard_state = std::cmp::max_by_key(other, self.hard_state, age);
    }

    /// The log ends with this entry, which is not one to keep.
    fn end_at(&mut self, last: EntryId) {
        (self.last, self.hides_last, self.gap_bytes) = (last, None, 0);
        // Entries after another entry than the snapshot's last one conflict with the snapshot (§7).
        self.is_connected = last.index < self.snapshot.index || last == self.snapshot;
        self.kept.clear();
        self.configuration = None;
    }

    fn push(&mut self, entry: StoredEntry) {
        if entry.kind == EntryKind::Configuration {
            self.configuration = Some(entry);
        }
        // The gap may hide that the snapshot's last entry replaced a conflicting one.
        let may_reconnect = self.gap_bytes > 0 && self.kept_before(entry.id.index) == 0;
        self.is_connected = (self.is_connected || may_reconnect) && self.follows(entry.id);
        if self.is_connected {
            self.kept.truncate(self.kept_before(entry.id.index));
            self.kept.push(entry);
        }
        (self.last, self.hides_last, self.gap_bytes) = (entry.id, None, 0);
    }

    /// Whether the log had the kept entries before this one, whatever the gaps held.
    fn follows(&self, id: EntryId) -> bool {
        let before = match self.kept_before(id.index).checked_sub(1) {
            None => self.snapshot,
            Some(at) if at < self.kept.len() => self.kept[at].id,
            Some(_) => return false,
        };
        let replacement_bytes = (Record::Truncate(id.index).span() + ENTRY_BYTES) as u64;
        let is_verified = if before == self.snapshot {
            // A log that conflicts with the snapshot has no committed entry after the snapshot.
            self.gap_bytes == 0 || self.note.committed > self.snapshot
        } else {
            self.gap_bytes < replacement_bytes
        };
        // A term has one leader, and a leader has one log (§5.3).
        id.term == before.term || id.term > before.term && is_verified
    }

    /// The number of entries between the snapshot and this index.
    fn kept_before(&self, index: Index) -> usize {
        let count = index.0.saturating_sub(self.snapshot.index.0 + 1);
        usize::try_from(count).unwrap_or(usize::MAX)
    }
}
