//! A disk in memory: `Disk` holds a member's log and snapshots, and takes writes and chunks of
//! snapshots as real disks do. A member has two: what it wrote, and how much of that is durable.
//! This crate's histories and the scripts in its tests share this file.

use bytes::Bytes;
use holm_raft_core::{
    Chunk, Entry, EntryId, HardState, Index, LogStart, Partial, Persist, Restored, SnapshotId,
    SnapshotMeta,
};
use std::vec::Vec;

#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) start: LogStart,
    pub(crate) entries: Vec<Entry>,
    /// The newest snapshot.
    pub(crate) snapshot: Option<Snapshot>,
    /// The one before, which may still be on its way to a follower.
    pub(crate) older: Option<Snapshot>,
    /// A snapshot that has arrived in part, and its bytes so far.
    pub(crate) partial: Option<(Partial, Vec<u8>)>,
}

/// A state, and its description.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) data: Bytes,
}

impl Snapshot {
    pub(crate) fn id(&self) -> SnapshotId {
        let (last, checksum) = (self.meta.last, checksum(&self.data));
        SnapshotId { last, length: self.data.len() as u64, checksum }
    }

    /// The chunk at `offset`, at most this long.
    pub(crate) fn chunk(&self, offset: u64, bytes_max: u64) -> Chunk {
        let SnapshotId { length, checksum, .. } = self.id();
        let end = length.min(offset + bytes_max);
        let range = [offset, end].map(|place| usize::try_from(place).expect("it is in memory"));
        let data = self.data.slice(range[0]..range[1]);
        Chunk { meta: self.meta.clone(), length, checksum, offset, data }
    }
}

/// A checksum that is good enough for the few snapshots of a test.
fn checksum(data: &[u8]) -> u32 {
    data.iter().fold(1, |sum: u32, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)))
}

impl Disk {
    pub(crate) fn write(&mut self, persist: &Persist) {
        if let Some(hard_state) = persist.hard_state {
            assert!(hard_state.term >= self.hard_state.term, "a term never falls on a disk");
            self.hard_state = hard_state;
        }
        if let Some(start) = persist.compact {
            self.compact(start);
        }
        if let Some(from) = persist.truncate {
            self.entries.retain(|entry| entry.id.index < from);
        }
        for entry in &persist.entries {
            assert_eq!(entry.id.index, self.last().index.next(), "entries follow one another");
            self.entries.push(entry.clone());
        }
    }

    fn compact(&mut self, start: LogStart) {
        if self.id(start.id.index) == Some(start.id) {
            self.entries.retain(|entry| entry.id.index > start.id.index);
        } else {
            self.entries.clear();
        }
        self.start = start;
    }

    /// Stores a snapshot of this member's own state.
    pub(crate) fn save(&mut self, snapshot: Snapshot) {
        self.older = self.snapshot.replace(snapshot);
    }

    /// The chunk that a leader's core asks for. If that snapshot is gone, it is of the newest.
    pub(crate) fn chunk(&self, of: Option<SnapshotId>, offset: u64, bytes_max: u64) -> Chunk {
        let newest = self.snapshot.as_ref().expect("compacted behind a snapshot");
        let named = |snapshot: &&Snapshot| Some(snapshot.id()) == of;
        match [Some(newest), self.older.as_ref()].into_iter().flatten().find(named) {
            Some(snapshot) => snapshot.chunk(offset, bytes_max),
            None => newest.chunk(0, bytes_max),
        }
    }

    /// Stores a chunk of a snapshot. Returns which snapshot, and how much of it is stored: nothing
    /// if it is complete and its checksum is wrong.
    pub(crate) fn store(&mut self, chunk: &Chunk) -> (SnapshotId, Option<u64>) {
        if chunk.offset == 0 {
            let (meta, length, checksum) = (chunk.meta.clone(), chunk.length, chunk.checksum);
            self.partial = Some((Partial { meta, length, checksum, stored: 0 }, Vec::new()));
        }
        let (partial, data) = self.partial.as_mut().expect("a snapshot begins at 0");
        assert_eq!(partial.id(), chunk.id(), "the chunks of one snapshot");
        assert_eq!(partial.stored, chunk.offset, "chunks follow one another");
        data.extend(&chunk.data);
        partial.stored = chunk.end();
        let kept = (partial.id(), Some(partial.stored));
        if partial.stored == partial.length && checksum(data) != partial.checksum {
            self.partial = None;
            return (kept.0, None);
        }
        kept
    }

    /// Makes the received snapshot the current one. It is durable at once, because drivers wait for
    /// that before they continue.
    pub(crate) fn install(&mut self, meta: &SnapshotMeta) -> Snapshot {
        let (partial, data) = self.partial.take().expect("it was stored");
        assert_eq!((&partial.meta, partial.stored), (meta, partial.length), "whole");
        let snapshot = Snapshot { meta: partial.meta, data: data.into() };
        self.save(snapshot.clone());
        snapshot
    }

    pub(crate) fn last(&self) -> EntryId {
        self.entries.last().map_or(self.start.id, |entry| entry.id)
    }

    pub(crate) fn id(&self, index: Index) -> Option<EntryId> {
        let entry = self.entry(index).map(|entry| entry.id);
        entry.or_else(|| Some(self.start.id).filter(|id| id.index == index))
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let first = self.entries.first()?.id.index;
        self.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    pub(crate) fn restored(&self) -> Restored {
        let log = Restored::from_entries(self.start, &self.entries);
        Restored {
            hard_state: self.hard_state,
            snapshot: self.snapshot.as_ref().map(|snapshot| snapshot.meta.clone()),
            receiving: self.partial.as_ref().map(|(partial, _)| partial.clone()),
            ..log.expect("written by the core")
        }
    }
}
