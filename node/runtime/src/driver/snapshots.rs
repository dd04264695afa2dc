//! Snapshots: the driver takes them of its own state, stores the one that a leader sends in chunks
//! and installs it once it is complete, and sends its own to followers that need entries which the
//! log no longer has. The disk's part runs in the background.

use super::disk::DiskEvent;
use super::{Driver, log_failed};
use crate::config::measures::{Corrupt, Measures};
use crate::config::stop::Stop;
use crate::state::applier::Copied;
use crate::state::replica::plain_bytes;
use crate::storage::run_job;
use bytes::Bytes;
use holm_raft_core::{
    Body, Chunk, EntryId, Event, Index, MemberId, Message, NodeId, SnapshotId, SnapshotMeta, Term,
};
use holm_wal::{Snapshot, Snapshots};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::sync::oneshot;

/// How many ticks pass before a snapshot that did not fit on the disk is tried again.
const RETRY_TICKS: u64 = 100;
/// The same for one that could not be read back. A later state may not have the value that failed.
const RETRY_UNREADABLE_TICKS: u64 = 6_000;
/// A snapshot with more bytes is encoded a second time, into its file, instead of being kept.
const KEPT_BYTES_MAX: u64 = 32 << 20;
/// Unless it is this many times smaller than the state. Writes copy parts of a frozen state, so a
/// second pass would take more memory than it saves.
const KEPT_RATIO: u64 = 12;

/// The snapshots on this member's disk, and those on their way to and from it.
pub(crate) struct SnapshotTraffic {
    pub(super) files: Snapshots,
    /// The newest durable one.
    pub(super) newest: Option<Snapshot>,
    /// The last index of the newest corrupt one.
    corrupt: Option<Index>,
    /// Whether a job checks a snapshot that was sent: one at a time.
    is_verifying: bool,
    taking: Take,
    /// None is taken before this tick, as the last one failed.
    not_before: u64,
    /// Chunks from the leader that wait for the disk. The core bounds them.
    incoming: Vec<Chunk>,
    store: StoreJob,
    /// The snapshot that each follower is sent. It stays the same until the follower has it, even
    /// if there is a newer one.
    outgoing: BTreeMap<NodeId, SentSnapshot>,
}

/// A snapshot on its way to a follower.
struct SentSnapshot {
    snapshot: Snapshot,
    /// Shared with each chunk that the transport still holds.
    queued: Arc<()>,
}

/// The bytes of a chunk. The transport drops them once they are written to the network, or lost.
struct QueuedChunk {
    data: Bytes,
    _queued: Arc<()>,
}

impl AsRef<[u8]> for QueuedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl SentSnapshot {
    fn chunk(&self, offset: u64, max: u64) -> Chunk {
        let mut chunk = self.snapshot.chunk(offset, max);
        let (data, _queued) = (chunk.data, Arc::clone(&self.queued));
        chunk.data = Bytes::from_owner(QueuedChunk { data, _queued });
        chunk
    }

    fn is_queued(&self) -> bool {
        Arc::strong_count(&self.queued) > 1
    }
}

/// Whether a snapshot of this member's state is being taken: one at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Take {
    Idle,
    /// The last entry that it covers, and the bytes of entries since the last snapshot.
    Busy(EntryId, u64),
}

/// Whether chunks are being stored: one job at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreJob {
    Idle,
    Busy,
    /// This snapshot is stored completely, and its file is being renamed.
    Finishing(SnapshotId),
}

impl SnapshotTraffic {
    pub(crate) fn new(files: Snapshots, newest: Option<Snapshot>) -> Self {
        let (incoming, outgoing) = (Vec::new(), BTreeMap::new());
        let (taking, store) = (Take::Idle, StoreJob::Idle);
        let (corrupt, is_verifying) = (files.newest_corrupt(), false);
        Self {
            files,
            newest,
            corrupt,
            is_verifying,
            taking,
            not_before: 0,
            incoming,
            store,
            outgoing,
        }
    }

    /// The index of the newest durable one; 0 if there is none.
    pub(super) fn index(&self) -> u64 {
        self.newest.as_ref().map_or(0, |snapshot| snapshot.meta.last.index.0)
    }

    /// The chunk that the core names, or one of the newest snapshot if the named one is gone.
    fn chunk(&mut self, to: NodeId, named: Option<SnapshotId>, offset: u64, max: u64) -> Chunk {
        let known = self.outgoing.get(&to);
        // A transfer that starts over takes the newest snapshot, since the old one may be corrupt.
        let continues =
            |outgoing: &&SentSnapshot| Some(outgoing.snapshot.id()) == named && offset > 0;
        if let Some(outgoing) = known.filter(continues) {
            return outgoing.chunk(offset, max);
        }
        // Chunks of the snapshot before this one may still be queued.
        let queued = known.map(|outgoing| Arc::clone(&outgoing.queued)).unwrap_or_default();
        let newest = self.newest.clone().expect("the log is compacted only behind a snapshot");
        // If the follower has begun to receive this very snapshot, it goes on from there.
        let offset = if Some(newest.id()) == named { offset } else { 0 };
        let outgoing = SentSnapshot { snapshot: newest, queued };
        let chunk = outgoing.chunk(offset, max);
        self.outgoing.insert(to, outgoing);
        chunk
    }
}

impl Driver {
    /// Takes a snapshot when the settings ask for one and the log has grown in proportion to the
    /// last one, or to replace a corrupt one.
    pub(super) fn take_snapshot(&mut self) -> Result<(), Stop> {
        let last = self.applying.sent;
        let since = last.0.saturating_sub(self.snapshots.index());
        let (bytes, newest) = (self.applying.bytes_since_snapshot, &self.snapshots.newest);
        let enough = (since >= self.config.snapshot_entries
            || bytes >= self.config.snapshot_log_bytes)
            && newest.as_ref().is_none_or(|newest| bytes >= log_bytes_min(newest));
        let replaces = self.snapshots.corrupt.is_some_and(|corrupt| last >= corrupt);
        let due = since > 0 && (enough || replaces) && self.ticks >= self.snapshots.not_before;
        if self.snapshots.taking != Take::Idle || !due {
            return Ok(());
        }
        let entry = self.wal.entry(last).map_err(|error| log_failed(&error))?;
        self.snapshots.taking = Take::Busy(entry.id, bytes);
        self.applying.freeze(self.raft.snapshot_meta(&entry));
        Ok(())
    }

    /// Copies the state once all entries that were sent to it are applied.
    pub(super) fn copy(&mut self, reply: oneshot::Sender<Option<Copied>>) -> Result<(), Stop> {
        let last = self.applying.sent;
        if self.raft.configuration_at(last).1.is_empty() {
            // The caller may have given up.
            let _ = reply.send(None);
            return Ok(());
        }
        let newest = self.snapshots.newest.as_ref().map(|snapshot| &snapshot.meta);
        let meta = match newest.filter(|meta| meta.last.index == last) {
            // The log may begin after this entry.
            Some(meta) => meta.clone(),
            None => {
                let entry = self.wal.entry(last).map_err(|error| log_failed(&error))?;
                self.raft.snapshot_meta(&entry)
            }
        };
        self.applying.copy(meta, reply);
        Ok(())
    }

    /// The state is frozen. It is encoded and written in the background.
    pub(super) fn save_snapshot(&mut self, Copied { meta, encode }: Copied) {
        let plain = self.snapshots.newest.as_ref().map_or(0, |newest| plain_bytes(&newest.data));
        let make = move || {
            let unreadable = |error| io::Error::new(ErrorKind::InvalidData, error);
            let data = encode(KEPT_BYTES_MAX.max(plain / KEPT_RATIO)).map_err(unreadable)?;
            Ok((data.len(), |to: &mut dyn io::Write| data.write(to)))
        };
        let tell = self.reports(DiskEvent::SnapshotSaved);
        let job = self.snapshots.files.stream_job(meta, make);
        self.edges.disk.run(self.measures.timed(Measures::snapshot_saves, job), tell);
    }

    /// Compacts the log up to the snapshot before this one: if this one is ever damaged, the other
    /// one and the log are still complete.
    pub(super) fn snapshot_saved(&mut self, result: io::Result<()>) -> Result<(), Stop> {
        let taken = std::mem::replace(&mut self.snapshots.taking, Take::Idle);
        let Take::Busy(last, bytes) = taken else { unreachable!("only one is under way") };
        if result.is_err() {
            self.applying.bytes_since_snapshot += bytes;
        }
        if let Err(error) = &result
            && error.kind() == ErrorKind::InvalidData
        {
            // Nothing is lost: the log keeps the entries.
            tracing::error!(node = self.config.node, %last, %error, "the log can't be compacted");
            self.snapshots.not_before = self.ticks + RETRY_UNREADABLE_TICKS;
            return Ok(());
        }
        if let Err(error) = &result
            && matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        {
            // The older snapshots and the log are unchanged.
            tracing::warn!(node = self.config.node, %last, %error, "no room for a snapshot");
            self.snapshots.not_before = self.ticks + RETRY_TICKS;
            return Ok(());
        }
        result.map_err(|error| snapshot_failed(&error))?;
        let saved = self.snapshots.files.saved().expect("the job has saved it");
        self.snapshots.corrupt = self.snapshots.files.newest_corrupt();
        if self.snapshots.index() >= saved.meta.last.index.0 {
            return Ok(());
        }
        tracing::info!(node = self.config.node, last = %saved.meta.last, "took a snapshot");
        if let Some(older) = self.snapshots.newest.replace(saved) {
            self.raft.handle(Event::Compact(older.meta.log_start()));
            // Unmapping a large file takes a while.
            let forget = move || {
                drop(older);
                Ok(())
            };
            self.edges.disk.run(Box::new(forget), Box::new(drop));
        }
        Ok(())
    }

    /// Stores chunks of the leader's snapshot: all that wait, in one job.
    pub(super) fn store_chunks(&mut self, chunks: Vec<Chunk>) {
        self.snapshots.incoming.extend(chunks);
        if self.snapshots.store != StoreJob::Idle || self.snapshots.incoming.is_empty() {
            return;
        }
        let chunks = std::mem::take(&mut self.snapshots.incoming);
        self.snapshots.store = StoreJob::Busy;
        let tell = self.reports(DiskEvent::ChunksStored);
        self.edges.disk.run(self.snapshots.files.store_job(chunks), tell);
    }

    pub(super) fn chunks_stored(&mut self, result: io::Result<()>) -> Result<(), Stop> {
        result.map_err(|error| receiving_failed(&error))?;
        let store = std::mem::replace(&mut self.snapshots.store, StoreJob::Idle);
        if let Some(why) = self.snapshots.files.refused() {
            tracing::warn!(node = self.config.node, why, "the leader's snapshot was not kept");
        }
        let finished = match store {
            StoreJob::Finishing(snapshot) => Some((snapshot, Some(snapshot.length))),
            StoreJob::Idle | StoreJob::Busy => None,
        };
        if let Some((snapshot, stored)) = self.snapshots.files.stored().or(finished) {
            if finished.is_none() && stored == Some(snapshot.length) {
                // Rename the file before the core knows: it has the snapshot installed at once, and
                // then the driver must not wait for the disk.
                self.snapshots.store = StoreJob::Finishing(snapshot);
                let tell = self.reports(DiskEvent::ChunksStored);
                self.edges.disk.run(self.snapshots.files.finish_job(snapshot.last), tell);
                return Ok(());
            }
            self.raft.handle(Event::Stored { snapshot, stored });
        }
        self.store_chunks(Vec::new());
        Ok(())
    }

    /// Replaces the state by the leader's snapshot, which is stored completely. Its file becomes
    /// durable before the log drops the entries that it covers, so a crash in between finds both.
    pub(super) async fn install(&mut self, meta: &SnapshotMeta) -> Result<(), Stop> {
        let received = self.snapshots.files.received();
        let snapshot = match received.filter(|snapshot| snapshot.meta.last == meta.last) {
            Some(snapshot) => snapshot,
            // Before its last stop this member had stored the snapshot, but not renamed the file.
            None => {
                let job = self.snapshots.files.finish_job(meta.last);
                run_job(&self.edges.disk, job).await.map_err(|error| receiving_failed(&error))?;
                self.snapshots.files.received().expect("the job has completed it")
            }
        };
        let (last, bytes) = (snapshot.meta.last, snapshot.data.len());
        tracing::info!(node = self.config.node, %last, bytes, "installing the leader's snapshot");
        self.measures.snapshot_installed();
        self.tail.clear();
        self.applying.restore(snapshot.clone());
        self.waiting.skipped(last);
        self.snapshots.newest = Some(snapshot);
        self.snapshots.corrupt = self.snapshots.files.newest_corrupt();
        self.serve_reads();
        Ok(())
    }

    pub(super) fn send_chunk(
        &mut self,
        (to, term): (MemberId, Term),
        named: Option<SnapshotId>,
        offset: u64,
        bytes_max: u64,
    ) {
        let chunk = self.snapshots.chunk(to.node, named, offset, bytes_max);
        if named.is_none() {
            let last = chunk.meta.last;
            tracing::info!(node = self.config.node, %to, %last, "offering a snapshot");
        }
        if chunk.end() == chunk.length {
            self.verify_sent_snapshot(to.node);
        }
        let body = Body::Snapshot(chunk.into());
        self.send_message(Message { from: self.me, to, term, body });
    }

    /// Checks a snapshot that was sent completely. If its file has become corrupt, the follower
    /// would refuse it again and again.
    fn verify_sent_snapshot(&mut self, to: NodeId) {
        if !std::mem::replace(&mut self.snapshots.is_verifying, true) {
            let job = self.snapshots.files.verify_job(&self.snapshots.outgoing[&to].snapshot);
            self.edges.disk.run(job, self.reports(DiskEvent::SnapshotVerified));
        }
    }

    pub(super) fn snapshot_verified(&mut self, result: io::Result<()>) {
        self.snapshots.is_verifying = false;
        if let Err(error) = result {
            tracing::error!(node = self.config.node, "{error}; a new snapshot will replace it");
            self.measures.found(Corrupt::Snapshot);
            self.snapshots.corrupt = self.snapshots.files.newest_corrupt();
        }
    }

    /// Before each tick: keeps the core from sending a chunk again while its first copy is still
    /// queued, as the network or the configured rate is slow.
    pub(super) fn hold_back_snapshots(&mut self) {
        for (node, _) in self.snapshots.outgoing.iter().filter(|(_, outgoing)| outgoing.is_queued())
        {
            self.raft.snapshot_held_back(*node);
        }
    }

    /// Forgets the snapshots of followers that have them, or no longer follow this leader.
    pub(super) fn forget_sent_snapshots(&mut self) {
        if !self.snapshots.outgoing.is_empty() {
            let installing: Vec<NodeId> = self.raft.installing().collect();
            self.snapshots.outgoing.retain(|node, _| installing.contains(node));
        }
    }
}

/// How far the log grows before a snapshot follows this one. The size of its file keeps snapshots
/// from writing more than the log. Half its plain size bounds the time spent on encoding a state
/// that compresses well; with all of it, a restart would take twice as long to apply the log.
fn log_bytes_min(snapshot: &Snapshot) -> u64 {
    (snapshot.data.len() as u64).max(plain_bytes(&snapshot.data) / 2)
}

fn snapshot_failed(error: &io::Error) -> Stop {
    Stop::Disk(format!("saving a snapshot failed ({error}); check the disk, then restart"))
}

/// The leader's snapshot was not stored, or is read back differently than it arrived.
fn receiving_failed(error: &io::Error) -> Stop {
    Stop::Disk(format!(
        "keeping the leader's snapshot failed ({error}); check the disk, then restart"
    ))
}
