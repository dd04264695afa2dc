//! An in-memory driver for one core: [`Node`], and its [`Disk`].

use super::peers::poll;
use bytes::Bytes;
use holm_raft_core::{
    Body, Boot, Chunk, Config, Entry, EntryId, HardState, Index, Input, LogStart, MemberId,
    Message, Metadata, Outbound, Output, Partial, Persist, Raft, Restored, SnapshotId,
    SnapshotMeta, Stored, WriteNumber,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::vec::Vec;

/// A core with an in-memory disk, and a driver whose writes complete only on request.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) me: MemberId,
    pub(crate) raft: Raft,
    /// The state that survives a crash.
    pub(crate) durable: Disk,
    /// The log including the writes in flight.
    pub(crate) written: Disk,
    pub(crate) applied: Index,
    pub(crate) boots: u64,
    /// The writes in flight, oldest first.
    pub(crate) pending_writes: VecDeque<Persist>,
    /// The snapshot chunks that are not stored yet, oldest first.
    pub(crate) pending_chunks: VecDeque<Chunk>,
    /// The newest metadata, until it is saved.
    pending_metadata: Option<Metadata>,
    /// The control messages that the network has yet to take, oldest first.
    pub(crate) control: Vec<Control>,
    pub(crate) free_space: FreeSpace,
    /// The number of `Output` batches processed so far.
    batches: u64,
    configure: Arc<dyn Fn(MemberId, Boot) -> Config + Send + Sync>,
}

/// A control message in flight.
#[derive(Clone)]
pub(crate) struct Control {
    pub(crate) from: MemberId,
    pub(crate) to: MemberId,
    pub(crate) data: Bytes,
}

impl Control {
    pub(crate) fn into_input(self) -> Input {
        Input::Control { from: self.from, data: self.data }
    }
}

/// Determines which writes a disk refuses for lack of space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FreeSpace {
    /// The disk accepts every write.
    Enough,
    /// The disk refuses writes that contain entries.
    ReserveOnly,
    /// The disk refuses every write.
    Exhausted,
    /// For a quarter of the time, the disk behaves like `ReserveOnly` or `Exhausted`, but accepts
    /// the installation of a snapshot.
    PeriodicallyFull,
}

/// The results of processing one `Output`.
pub(crate) struct Batch {
    /// The writes that the full disk refused.
    pub(crate) refused: Vec<WriteNumber>,
    /// The snapshot that was installed.
    pub(crate) installed: Option<Snapshot>,
    /// The messages to send immediately.
    pub(crate) sent: Vec<Message>,
    /// The applied entries, in order.
    pub(crate) applied: Vec<Entry>,
    /// The processed `Output`, with the accepted write and without messages and metadata.
    pub(crate) output: Output,
}

impl Node {
    /// Starts a member with an empty disk. `configure` returns the settings for each boot.
    pub(crate) fn new(
        me: MemberId,
        configure: impl Fn(MemberId, Boot) -> Config + Send + Sync + 'static,
    ) -> Self {
        Self {
            me,
            raft: Raft::start(configure(me, Boot(1)), Stored::default()).expect("valid settings"),
            durable: Disk::default(),
            written: Disk::default(),
            applied: Index(0),
            boots: 1,
            pending_writes: VecDeque::new(),
            pending_chunks: VecDeque::new(),
            pending_metadata: None,
            control: Vec::new(),
            free_space: FreeSpace::Enough,
            batches: 0,
            configure: Arc::new(configure),
        }
    }

    /// Processes the core's next `Output`: queues what must be stored and the control messages,
    /// builds the other messages, and applies the committed entries.
    pub(crate) fn process_output(&mut self) -> Batch {
        let (mut output, refused) = self.next_output();

        let mut installed = None;
        if let Some(persist) = &output.persist {
            self.written.write(persist);
            if let Some(meta) = &persist.snapshot {
                installed = Some(self.durable.install(meta));
                self.applied = meta.last.index;
            }
            self.pending_writes.push_back(persist.clone());
        }
        self.pending_chunks.extend(output.chunks.iter().cloned());
        if let Some(metadata) = output.metadata.take() {
            self.pending_metadata = Some(metadata);
        }

        for (to, data) in output.control.drain(..) {
            self.control.push(Control { from: self.me, to, data });
        }
        let sent = output.send.drain(..).map(|outbound| self.build_message(outbound)).collect();

        let mut applied = Vec::new();
        for index in output.committed.iter().flat_map(|range| range.start().0..=range.end().0) {
            let entry = self.durable.entry(Index(index));
            applied.push(entry.expect("applied entries are locally durable").clone());
            assert_eq!(Index(index), self.applied.next(), "applied in order, each once");
            self.applied = Index(index);
        }

        self.raft.check();
        Batch { refused, installed, sent, applied, output }
    }

    /// Executes the core's work on an immediate disk until none remains. Returns the sent messages.
    pub(crate) fn settle(&mut self) -> Vec<Message> {
        let mut messages = Vec::new();
        while self.raft.has_output() {
            messages.extend(self.process_output().sent);

            self.save_metadata();
            let (released, persisted) = self.complete_writes(usize::MAX);
            messages.extend(released);
            let inputs = [persisted, self.store_chunks(usize::MAX)];
            inputs.into_iter().flatten().for_each(|input| self.raft.step(input));
        }
        messages
    }

    /// Returns the core's next `Output` whose write the disk accepts, and the numbers of the writes
    /// that the disk refused first.
    fn next_output(&mut self) -> (Output, Vec<WriteNumber>) {
        self.batches += 1;
        let mut output = poll(&mut self.raft);
        let mut refused = Vec::new();
        while let Some(persist) = output.persist.take_if(|persist| self.is_too_full_for(persist)) {
            refused.push(persist.number);
            self.raft.step(Input::Full(persist));
            let retry = poll(&mut self.raft);
            assert!(retry.committed.is_none() && retry.reads.is_empty());
            assert!(retry.proposals.is_empty() && retry.changes.is_empty());
            assert!(retry.metadata.is_none() && retry.control.is_empty());

            output.persist = retry.persist;
            output.send.extend(retry.send);
            output.chunks.extend(retry.chunks);
        }
        (output, refused)
    }

    /// Whether the disk refuses `persist` for lack of space.
    fn is_too_full_for(&self, persist: &Persist) -> bool {
        let has_entries = !persist.entries.is_empty();
        match self.free_space {
            FreeSpace::Enough => false,
            FreeSpace::ReserveOnly => has_entries,
            FreeSpace::Exhausted => true,
            FreeSpace::PeriodicallyFull => {
                let phase = self.batches / 32 + self.me.node.0;
                let is_full = phase.is_multiple_of(4);
                let is_exhausted = phase.is_multiple_of(8);
                is_full && persist.snapshot.is_none() && (is_exhausted || has_entries)
            }
        }
    }

    /// Returns the log entry at `index`, even if the entry is only in the core's memory.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        self.raft.unwritten(index).or_else(|| self.written.entry(index))
    }

    /// Turns an `Outbound` into a message, reading any entries or snapshot data from the disk.
    fn build_message(&self, outbound: Outbound) -> Message {
        let from = self.me;
        match outbound {
            Outbound::Message(message) => message,
            Outbound::Entries { to, term, prev, last, commit } => {
                let entry = |index| self.entry(Index(index)).cloned().expect("in the log");
                let mut entries: Vec<Entry> =
                    (prev.index.0 + 1..=last.index.0).map(entry).collect();
                if self.raft.configuration().is_witness(to) {
                    entries = entries.into_iter().map(Entry::without_command).collect();
                }
                let end = entries.last().map_or(prev, |entry| entry.id);
                assert_eq!(end, last, "the log holds the entries that the core requested");
                Message { from, to, term, body: Body::Append { prev, entries, commit } }
            }
            Outbound::Snapshot { to, term, snapshot, offset, bytes_max } => {
                let mut chunk = self.durable.chunk(snapshot, offset, bytes_max);
                if self.raft.configuration().is_witness(to) {
                    chunk = Snapshot { meta: chunk.meta, data: Bytes::new() }.chunk(0, bytes_max);
                }
                Message { from, to, term, body: Body::Snapshot(chunk.into()) }
            }
        }
    }

    /// Makes any pending metadata durable, and tells the core.
    pub(crate) fn save_metadata(&mut self) {
        if let Some(metadata) = self.pending_metadata.take() {
            self.durable.metadata = Some(metadata.encode());
            self.raft.step(Input::MetadataSaved);
        }
    }

    /// Makes the oldest `count` writes durable. Returns the messages that waited for these writes,
    /// and the input that reports the completion to the core.
    pub(crate) fn complete_writes(&mut self, count: usize) -> (Vec<Message>, Option<Input>) {
        let mut messages = Vec::new();
        let mut input = None;
        for persist in self.pending_writes.drain(..count.min(self.pending_writes.len())) {
            self.durable.write(&persist);
            messages.extend(persist.then);
            input = Some(Input::Persisted(persist.number));
        }
        (messages, input)
    }

    /// Stores the oldest `count` snapshot chunks. Returns the input that reports the result to the
    /// core.
    pub(crate) fn store_chunks(&mut self, count: usize) -> Option<Input> {
        let mut input = None;
        for _ in 0..count {
            let Some(chunk) = self.pending_chunks.pop_front() else { break };
            let (snapshot, stored) = self.durable.store(&chunk);
            input = Some(Input::Stored { snapshot, stored });
            if stored.is_none() {
                // After a checksum mismatch, the snapshot's remaining chunks are discarded too.
                self.pending_chunks.retain(|chunk| chunk.id() != snapshot);
                break;
            }
        }
        input
    }

    /// Simulates a power cut. The oldest `surviving_writes` writes in flight reach the disk, but
    /// their messages are never sent.
    pub(crate) fn crash(&mut self, surviving_writes: usize) {
        for persist in self.pending_writes.drain(..).take(surviving_writes) {
            self.durable.write(&persist);
        }
        self.pending_chunks.clear();
    }

    /// Crashes the member and erases its disk, which makes the member a new incarnation.
    pub(crate) fn wipe(&mut self) {
        self.crash(0);
        self.durable = Disk::default();
        self.me.incarnation.0 += 1;
    }

    /// Starts a new core from the durable state. The core has no connections.
    pub(crate) fn restart(&mut self) {
        self.restart_from(self.durable.stored());
    }

    /// Like `restart`, for a caller that adds the optional parts to [`Disk::stored`].
    pub(crate) fn restart_from(&mut self, stored: Stored) {
        let disk = &self.durable;
        assert!(disk.start.id.index <= disk.last().index || disk.entries.is_empty());

        self.written = Disk { metadata: None, ..disk.clone() };
        self.applied = disk.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.last.index);
        self.pending_metadata = None;
        self.control.clear();

        self.boots += 1;
        let config = (self.configure)(self.me, Boot(self.boots));
        self.raft = Raft::start(config, stored).expect("valid settings");
    }

    /// Saves `data` as the snapshot of the state after the applied entry `last`. Returns the input
    /// that lets the core compact its log.
    pub(crate) fn save_snapshot(&mut self, last: &Entry, data: Bytes) -> Input {
        let meta = self.raft.snapshot_meta(last);
        let input = Input::Compact(meta.log_start());
        self.durable.save(Snapshot { meta, data });
        input
    }
}

/// An in-memory disk with a member's hard state, metadata, log and snapshots.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    /// The encoded metadata.
    pub(crate) metadata: Option<Bytes>,
    pub(crate) start: LogStart,
    pub(crate) entries: Vec<Entry>,
    /// The newest snapshot.
    pub(crate) snapshot: Option<Snapshot>,
    /// The previous snapshot, which may still be in transfer to a follower.
    pub(crate) older: Option<Snapshot>,
    /// A partially received snapshot, and its bytes so far.
    pub(crate) partial: Option<(Partial, Vec<u8>)>,
}

/// A snapshot's metadata and data.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) data: Bytes,
}

impl Snapshot {
    pub(crate) fn id(&self) -> SnapshotId {
        let last = self.meta.last;
        let checksum = checksum(&self.data);
        SnapshotId { last, length: self.data.len() as u64, checksum }
    }

    /// Returns the chunk at `offset`, with at most `bytes_max` bytes.
    pub(crate) fn chunk(&self, offset: u64, bytes_max: u64) -> Chunk {
        let SnapshotId { length, checksum, .. } = self.id();
        let end = length.min(offset + bytes_max);
        let range =
            [offset, end].map(|position| usize::try_from(position).expect("it is in memory"));
        let data = self.data.slice(range[0]..range[1]);
        Chunk { meta: self.meta.clone(), length, checksum, offset, data }
    }
}

/// A simple checksum, sufficient for the few snapshots of a test.
fn checksum(data: &[u8]) -> u32 {
    data.iter().fold(1, |sum: u32, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)))
}

impl Disk {
    /// Reads the state from which a core starts.
    pub(crate) fn stored(&self) -> Stored {
        let decode = |bytes| Metadata::decode(bytes).expect("written by the core");
        Stored::new(self.restored(), self.metadata.as_deref().map(decode).unwrap_or_default())
    }

    /// Applies a write, and asserts that terms never decrease and that entries are consecutive.
    pub(crate) fn write(&mut self, persist: &Persist) {
        if let Some(hard_state) = persist.hard_state {
            assert!(hard_state.term >= self.hard_state.term, "the stored term never decreases");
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

    /// Moves the log's start. Discards all entries if the log does not contain the new start.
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

    /// Reads the chunk that a leader's core requests. If the requested snapshot is unspecified or
    /// deleted, returns the first chunk of the newest snapshot.
    pub(crate) fn chunk(
        &self,
        requested: Option<SnapshotId>,
        offset: u64,
        bytes_max: u64,
    ) -> Chunk {
        let newest = self.snapshot.as_ref().expect("compacted behind a snapshot");
        let is_requested = |snapshot: &&Snapshot| Some(snapshot.id()) == requested;
        match [Some(newest), self.older.as_ref()].into_iter().flatten().find(is_requested) {
            Some(snapshot) => snapshot.chunk(offset, bytes_max),
            None => newest.chunk(0, bytes_max),
        }
    }

    /// Stores a snapshot chunk. Returns the snapshot's id and the number of stored bytes, or `None`
    /// for the number if the complete snapshot fails its checksum.
    pub(crate) fn store(&mut self, chunk: &Chunk) -> (SnapshotId, Option<u64>) {
        if chunk.offset == 0 {
            let meta = chunk.meta.clone();
            let length = chunk.length;
            let checksum = chunk.checksum;
            self.partial = Some((Partial { meta, length, checksum, stored: 0 }, Vec::new()));
        }
        let (partial, data) = self.partial.as_mut().expect("a snapshot begins at 0");
        assert_eq!(partial.id(), chunk.id(), "the chunks of one snapshot");
        assert_eq!(partial.stored, chunk.offset, "chunks follow one another");
        data.extend(&chunk.data);
        partial.stored = chunk.end();
        let report = (partial.id(), Some(partial.stored));
        if partial.stored == partial.length && checksum(data) != partial.checksum {
            self.partial = None;
            return (report.0, None);
        }
        report
    }

    /// Makes the received snapshot the current snapshot. The installation is durable immediately,
    /// because real drivers wait for it before they continue.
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

    /// Returns the state that a core restores from this disk.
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
