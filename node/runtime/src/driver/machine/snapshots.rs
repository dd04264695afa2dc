//! Snapshot handling. The driver takes snapshots of the local state, receives and installs the
//! leader's snapshot in chunks, and sends its own snapshot to followers that need compacted
//! entries. All disk I/O runs in the background.

use super::applier_handle::{ApplierHandle, StateKind};
use super::export::Exporter;
use super::save_failures::{Purpose, SaveFailures};
use crate::cluster::error::Error;
use crate::config::Config;
use crate::config::metrics::{CorruptFile, MetricsRecorder};
use crate::config::stop::Stop;
use crate::driver::context::{Context, DiskEvent};
use crate::driver::log::writer::{LogWriter, wal_failure};
use crate::health::history::UndoHistory;
use crate::messages::control::{CallError, FetchRequest};
use crate::state::applier::StateCopy;
use crate::state::replica::database::is_checkpoint;
use crate::state::replica::epoch_start::EpochStart;
use crate::state::replica::frozen::{EncodeFn, Encoded, uncompressed_bytes};
use crate::state::views::JobControl;
use crate::state::witness;
use crate::storage::epoch_start_job;
use crate::storage::export::{Export, encode_chunk};
use bytes::Bytes;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    Body, Chunk, EntryId, Index, Input, MemberId, Message, NodeId, Outbound, SnapshotId,
    SnapshotMeta, Term, bug,
};
use holm_wal::Durability;
use holm_wal::{Job, Snapshot, Snapshots};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The maximum size in bytes of an encoded snapshot that is buffered in memory. For a larger
/// snapshot, the first encoding pass only measures the length, and a second pass writes directly to
/// the file.
pub(super) const BUFFERED_BYTES_MAX: u64 = 32 << 20;
/// A snapshot above `BUFFERED_BYTES_MAX` is still buffered in memory if it is this many times
/// smaller than the uncompressed state. The alternative, a second encoding pass, keeps the
/// copy-on-write state frozen for longer. The copies that concurrent writes make in that time would
/// use more memory than the buffer.
const BUFFERED_RATIO: u64 = 12;
/// The default of `snapshot_entries` on a member for which a long log only costs space.
const ENTRIES_WITHOUT_HISTORY: u64 = 50_000;

/// The snapshots on this member's disk, and the snapshots that are being taken, received or sent.
pub(crate) struct SnapshotManager {
    files: Snapshots,
    /// The newest durable snapshot.
    newest: Option<Snapshot>,
    /// The last index of the newest snapshot that was received, whether or not it was installed.
    received_index: u64,
    /// The last index of the newest corrupt snapshot.
    corrupt_index: Option<Index>,
    /// Whether a job is verifying a snapshot that was sent. At most one such job runs at a time.
    is_verifying: bool,
    save_state: SaveState,
    pub(super) failures: SaveFailures,
    /// Chunks from the leader that wait to be written. The Raft core bounds their number.
    incoming: Vec<Chunk>,
    store: StoreJob,
    /// The leader's snapshot, if its latest chunk has found no space.
    unstored: Option<SnapshotId>,
    /// The snapshot that is being sent to each follower. A transfer keeps its snapshot until it
    /// completes, even if a newer snapshot exists.
    outgoing: BTreeMap<NodeId, OutgoingSnapshot>,
    /// The callers that wait for a snapshot, each with the index that the snapshot must reach.
    requests: Vec<(Index, SnapshotReply)>,
    /// Copies the state for other members. A state in memory needs it only once one fetches a copy.
    pub(crate) exporter: Option<Exporter>,
    /// The snapshots of a database on this disk are usually checkpoints.
    has_database: bool,
    /// The full snapshot that was fetched for a lost database, until it is saved.
    pub(crate) fetched: Option<(EntryId, Vec<Bytes>)>,
    /// The term and the chunk size of each offer that waits for an export.
    deferred_offers: BTreeMap<MemberId, (Term, u64)>,
    /// Whether the snapshot before the newest one still holds a whole database.
    retains_image: bool,
}

/// Receives the last index and the size in bytes of a requested snapshot.
pub(crate) type SnapshotReply = oneshot::Sender<Result<(Index, u64), Error>>;

/// A snapshot that is being sent to a follower.
struct OutgoingSnapshot {
    source: Source,
    /// A reference count that each chunk holds while it is in the transport's queue.
    queued: Arc<()>,
}

enum Source {
    File(Snapshot),
    Export(Arc<Export>),
}

impl Source {
    fn id(&self) -> SnapshotId {
        match self {
            Self::File(snapshot) => snapshot.id(),
            Self::Export(export) => export.id,
        }
    }
}

/// The data of a chunk in the transport's queue. The transport drops it once the chunk is written
/// to the network or discarded.
struct QueuedChunk {
    data: Bytes,
    _queued: Arc<()>,
}

impl AsRef<[u8]> for QueuedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl OutgoingSnapshot {
    /// Returns the chunk at `offset`. The chunk counts as queued until the transport drops its
    /// data.
    fn chunk(&self, offset: u64, bytes_max: u64) -> Chunk {
        let mut chunk = match &self.source {
            Source::File(snapshot) => snapshot.chunk(offset, bytes_max),
            Source::Export(export) => export.chunk(offset, bytes_max),
        };
        let queued = QueuedChunk { data: chunk.data, _queued: Arc::clone(&self.queued) };
        chunk.data = Bytes::from_owner(queued);
        chunk
    }

    fn is_queued(&self) -> bool {
        Arc::strong_count(&self.queued) > 1
    }
}

/// Whether a snapshot of the local state is being taken. At most one is taken at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SaveState {
    Idle,
    /// A snapshot is being taken. Holds its last entry, and the log bytes since the previous
    /// snapshot.
    Busy(EntryId, u64),
}

/// The state of the disk job that stores received chunks. At most one such job runs at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreJob {
    Idle,
    Busy,
    /// The given snapshot is completely stored, and its file is being renamed.
    Finishing(SnapshotId),
}

impl SnapshotManager {
    pub(crate) fn new(files: Snapshots, newest: Option<Snapshot>, state_kind: StateKind) -> Self {
        let corrupt_index = files.newest_corrupt();
        Self {
            files,
            newest,
            received_index: 0,
            corrupt_index,
            is_verifying: false,
            save_state: SaveState::Idle,
            failures: SaveFailures::default(),
            incoming: Vec::new(),
            store: StoreJob::Idle,
            unstored: None,
            outgoing: BTreeMap::new(),
            requests: Vec::new(),
            exporter: (state_kind == StateKind::Database).then(Exporter::default),
            has_database: state_kind == StateKind::Database,
            fetched: None,
            deferred_offers: BTreeMap::new(),
            retains_image: false,
        }
    }

    /// Requests a snapshot that reaches `index`, and the release of the log's surplus space.
    pub(crate) fn request(&mut self, index: Index, reply: SnapshotReply) {
        self.requests.retain(|(_, reply)| !reply.is_closed());
        self.requests.push((index, reply));
    }

    /// Responds to the callers whose snapshot is durable, once the log has removed the files that
    /// it no longer needs.
    pub(crate) fn complete_requests(&mut self, cx: &Context, log: &mut LogWriter) {
        let index = Index(self.index());
        if self.requests.iter().any(|(needed, _)| *needed <= index) && log.release_space() {
            let bytes = self.newest.as_ref().map_or(0, |snapshot| snapshot.data.len() as u64);
            for (_, reply) in self.requests.extract_if(.., |(needed, _)| *needed <= index) {
                // The send fails if the caller has stopped waiting.
                let _ = reply.send(Ok((index, bytes)));
            }
        }

        // The log removes its files in the background, and reports no event.
        if !self.requests.is_empty() {
            cx.schedule.wake_for_sample();
        }
    }

    /// The last index of the newest durable snapshot, or 0 if there is none.
    pub(crate) fn index(&self) -> u64 {
        self.newest.as_ref().map_or(0, |snapshot| snapshot.meta.last.index.0)
    }

    /// The names of the files that a restart needs: the log's segments and the newest snapshot.
    pub(super) fn needed_files(&self, log: &LogWriter) -> Vec<String> {
        log.wal().file_names().chain(self.newest.as_ref().map(Snapshot::file_name)).collect()
    }

    /// Like [`index`](Self::index), but includes a received snapshot that is not installed, because
    /// the log has overtaken it or the member has lost its leader. A restart would load it.
    pub(crate) fn index_on_disk(&self) -> u64 {
        self.index().max(self.received_index)
    }

    /// Returns the chunk at `offset` of the `requested` snapshot for the follower `to`. If that
    /// snapshot is no longer available, starts a transfer of the newest snapshot instead. Returns
    /// `None` while a database is still being exported.
    fn chunk(
        &mut self,
        cx: &Context,
        to: NodeId,
        requested: Option<SnapshotId>,
        offset: u64,
        bytes_max: u64,
    ) -> Option<Chunk> {
        let current = self.outgoing.get(&to);
        // A transfer that restarts at offset 0 switches to the newest snapshot, because the
        // follower may have rejected the old one as corrupt.
        let is_same_transfer =
            |outgoing: &&OutgoingSnapshot| Some(outgoing.source.id()) == requested && offset > 0;
        if let Some(outgoing) = current.filter(is_same_transfer) {
            return Some(outgoing.chunk(offset, bytes_max));
        }

        // The snapshot files of a database usually omit its data, so a separate copy is exported.
        let source = match self.exporter.as_mut().filter(|_| self.has_database) {
            Some(exporter) => Source::Export(exporter.get_or_request(cx, to)?),
            None => {
                Source::File(self.newest.clone().expect("the log is compacted behind a snapshot"))
            }
        };
        if current.is_none() {
            tracing::info!(node = cx.config.node, "sending a snapshot to member {to}");
        }

        // Keep the reference count, because chunks of the previous snapshot may still be queued.
        let queued = current.map(|outgoing| Arc::clone(&outgoing.queued)).unwrap_or_default();
        // If the follower already has a part of this snapshot, the transfer resumes at its offset.
        let offset = if Some(source.id()) == requested { offset } else { 0 };
        let outgoing = OutgoingSnapshot { source, queued };
        let chunk = outgoing.chunk(offset, bytes_max);
        self.outgoing.insert(to, outgoing);
        Some(chunk)
    }

    /// Whether the newest snapshot holds a whole database (an image), and should give way to one
    /// with only Holm's own state (a checkpoint).
    fn newest_has_image(&self) -> bool {
        self.has_database && self.newest.as_ref().is_some_and(|newest| !is_checkpoint(&newest.data))
    }

    /// Returns the size of the newest snapshot, or 0 for an image, which is soon replaced.
    pub(crate) fn usual_bytes(&self) -> u64 {
        let newest = self.newest.as_ref().filter(|_| !self.newest_has_image());
        newest.map_or(0, |newest| newest.data.len() as u64)
    }

    /// Returns the metadata of a snapshot that ends at the index `last`.
    fn meta_at(&self, cx: &Context, log: &LogWriter, last: Index) -> Result<SnapshotMeta, Stop> {
        match self.newest.as_ref().filter(|newest| newest.meta.last.index == last) {
            // The entry may already be compacted away, so take the metadata from the snapshot.
            Some(newest) => Ok(newest.meta.clone()),
            None => {
                let entry = log.wal().entry(last).map_err(|error| wal_failure(&error))?;
                Ok(cx.raft.snapshot_meta(&entry))
            }
        }
    }

    /// Whether a snapshot is kept for a follower.
    pub(crate) fn is_sending(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether the export of a database waits for a new log entry.
    pub(crate) fn needs_entry(&self, applier: &ApplierHandle) -> bool {
        self.exporter.as_ref().is_some_and(|exporter| exporter.needs_entry(applier))
    }

    /// Handles the completion of an export, a copy of the database for followers. Returns the
    /// snapshot transfers that have waited for it. The core would repeat them only after a timeout,
    /// which takes seconds on a long link.
    pub(crate) fn on_exported(
        &mut self,
        cx: &Context,
        result: Result<Export, String>,
    ) -> Vec<Outbound> {
        self.exporter.as_mut().expect("an export was started").on_saved(cx, result);

        let mut offers = Vec::new();
        for (to, (term, bytes_max)) in std::mem::take(&mut self.deferred_offers) {
            let is_current = term == cx.raft.status_summary().term
                && cx.raft.installing().any(|node| node == to.node);
            if is_current {
                offers.push(Outbound::Snapshot { to, term, snapshot: None, offset: 0, bytes_max });
            }
        }
        offers
    }

    /// Starts a snapshot if one is due or a caller has requested one, and none is in progress. Also
    /// starts a requested export, which is a copy of the database for a follower.
    pub(crate) fn start_if_due(
        &mut self,
        cx: &Context,
        log: &LogWriter,
        applier: &mut ApplierHandle,
    ) -> Result<(), Stop> {
        // A lost database has nothing to save. It is replaced by a copy that is fetched from
        // another member. Afterwards, that copy is no longer needed.
        if applier.is_database_lost() {
            return self.save_fetched(cx, log, applier);
        }
        if let Some(fetched) = self.fetched.take() {
            cx.drop_in_background(fetched);
        }

        // If the replay fails, there is no state to save.
        if applier.uncertain_replay_end().is_some() {
            return Ok(());
        }

        let last = applier.sent();
        if self.exporter.as_ref().is_some_and(|exporter| exporter.is_due(cx, applier)) {
            let meta = self.meta_at(cx, log, last)?;
            self.exporter.as_mut().expect("checked above").start(cx, applier, meta);
        }

        let bytes = applier.bytes_since_snapshot();
        let is_due = self.is_due(cx, last, bytes);
        bug!(RequestedSnapshotNotStarted => if !is_due { return Ok(()) });
        let is_requested = self.requests.iter().any(|(needed, _)| needed.0 > self.index());
        if self.save_state != SaveState::Idle || !(is_due || is_requested) {
            return Ok(());
        }

        let meta = self.meta_at(cx, log, last)?;
        self.save_state = SaveState::Busy(meta.last, bytes);
        // The applier responds with a point-in-time copy of the state, which is then saved.
        applier.freeze(meta);
        Ok(())
    }

    /// Whether earlier states can be replayed from this member's files.
    fn has_history(&self, cx: &Context) -> bool {
        !cx.is_witness && !self.has_database && cx.env.disk.lasts() == Durability::ForGood
    }

    /// Returns how far back those states reach at least.
    pub(super) fn history(&self, cx: &Context, log: &LogWriter) -> Option<UndoHistory> {
        if !self.has_history(cx) || !cx.has_cluster() {
            return None;
        }

        // After a failed save or a crash, the log may begin before the snapshots that remain.
        let mut start = log.wal().start();
        if start.id.index > Index(0) && !self.files.contains(start.id.index) {
            start = self.newest.as_ref()?.meta.log_start();
        }
        bug!(HistoryIgnoresCompaction => start.id.index = Index(0));

        let age_ms = cx.system.now().0.saturating_sub(start.time.0);
        Some(UndoHistory { first_index: start.id.index.0.max(1), age_ms })
    }

    /// Returns the number of entries between two snapshots.
    fn entries_max(&self, cx: &Context) -> u64 {
        match cx.config.snapshot_entries {
            Config::DEFAULT_SNAPSHOT_ENTRIES if !self.has_history(cx) => ENTRIES_WITHOUT_HISTORY,
            configured => configured,
        }
    }

    /// Whether a snapshot at the index `last` is due, after the log has grown by `bytes`.
    ///
    /// A snapshot is due when the log has exceeded a configured threshold and has also grown in
    /// proportion to the size of the last snapshot, or when a corrupt or partial snapshot or an
    /// image (a snapshot with a whole database) must be replaced.
    fn is_due(&self, cx: &Context, last: Index, bytes: u64) -> bool {
        let new_entries = last.0.saturating_sub(self.index());
        bug!(SnapshotsTooFrequent => if new_entries > 1 && self.failures.retry.is_due(cx) {
            return true;
        });
        let bytes_max = cx.config.snapshot_log_bytes.min(cx.log_share_bytes);
        let exceeds_threshold = new_entries >= self.entries_max(cx)
            || limit::is_hit(Limit::SnapshotLogBytes, bytes >= bytes_max);
        let has_grown_enough = exceeds_threshold
            && self.newest.as_ref().is_none_or(|newest| bytes >= log_bytes_min(newest));

        // A corrupt snapshot is replaced by one that ends at or after the same index.
        let replaces_corrupt =
            self.corrupt_index.is_some_and(|corrupt_index| last >= corrupt_index);

        // If the log has overtaken an interrupted transfer, only a snapshot removes its files.
        let transfer = self.files.transfer_progress();
        let replaces_transfer =
            transfer.is_some_and(|(id, stored)| stored.is_some() && last >= id.last.index);

        // An image takes as much space as the database, and each restart would verify it. The
        // newest snapshot is replaced at its own index, but only a later one evicts the previous.
        let needs_later_snapshot =
            has_grown_enough || replaces_corrupt || replaces_transfer || self.retains_image;

        // Only a successful snapshot ends a problem, even if the failed one was merely requested.
        let has_problem = self.failures.problem.is_some();

        let needs_later_snapshot = needs_later_snapshot || has_problem;
        let is_needed = (new_entries > 0 && needs_later_snapshot) || self.newest_has_image();

        let is_backing_off = !self.failures.retry.is_due(cx);

        // A removed member must keep the proof that it was one, or a restart would wait to be
        // added.
        is_needed && !is_backing_off && cx.raft.configuration().contains(cx.me)
    }

    /// Saves the snapshot that was fetched to replace a lost database like one of this member's
    /// own, once the local log has committed its last entry. A load that a crash interrupts is then
    /// repeated from that file.
    fn save_fetched(
        &mut self,
        cx: &Context,
        log: &LogWriter,
        applier: &ApplierHandle,
    ) -> Result<(), Stop> {
        let committed = applier.committed().max(Index(self.index()));
        let can_save = self.save_state == SaveState::Idle && self.failures.retry.is_due(cx);
        let fetched = self.fetched.as_ref().filter(|(last, _)| can_save && last.index <= committed);
        let Some((last, parts)) = fetched.cloned() else { return Ok(()) };

        let meta = self.meta_at(cx, log, last.index)?;
        if meta.last != last {
            let problem =
                format!("another member's database has entry {last}, which the log contradicts");
            return Err(Stop::Disk(format!("{problem}; run `holm status`")));
        }

        self.save_state = SaveState::Busy(last, 0);
        let encode: EncodeFn = Box::new(|_, _| Ok(Encoded::Spooled(parts)));
        self.save(cx, StateCopy { meta, encode });
        Ok(())
    }

    /// Returns the requested chunk of a copy of the database (an export) for the member `to`, which
    /// has lost its own. Fails if the copy is not ready, or this member is behind or has diverged.
    pub(crate) fn serve_fetch(
        &mut self,
        cx: &Context,
        applier: &ApplierHandle,
        to: NodeId,
        request: FetchRequest,
    ) -> Result<Bytes, CallError> {
        let index_min = Index(request.index_min);
        let has_state =
            applier.sent() >= index_min.max(applier.read_floor()) && !cx.raft.has_diverged();
        if !has_state {
            return Err(CallError::Unserved);
        }

        let exporter = self.exporter.get_or_insert_default();

        let export = exporter.get_for_fetch(cx, to, index_min)?;
        let response = encode_chunk(&export, request);

        // The member would reject a corrupt export every time, so verify it after the last chunk.
        let is_last_chunk = request.offset.saturating_add(request.bytes) >= export.id.length;
        if is_last_chunk && !self.is_verifying {
            self.is_verifying = true;
            Self::verify_export(cx, export);
        }
        Ok(response)
    }

    /// Requests a copy of the state that includes all entries sent to the applier so far. Replies
    /// with `None` if the cluster is not formed yet.
    pub(crate) fn copy_state(
        &self,
        cx: &Context,
        log: &LogWriter,
        applier: &ApplierHandle,
        reply: oneshot::Sender<Option<StateCopy>>,
    ) -> Result<(), Stop> {
        let last = applier.sent();
        let (_, configuration) = cx.raft.configuration_at(last);
        if configuration.is_empty() {
            // The send fails if the caller has timed out.
            let _ = reply.send(None);
            return Ok(());
        }

        applier.copy(self.meta_at(cx, log, last)?, reply);
        Ok(())
    }

    /// Encodes a point-in-time copy of the state and writes it to a snapshot file in the
    /// background. The argument of `encode` is the size up to which the encoded snapshot is
    /// buffered in memory.
    pub(crate) fn save(&mut self, cx: &Context, StateCopy { meta, encode }: StateCopy) {
        // A state that compresses well may use a larger buffer. The previous snapshot provides the
        // estimate of the uncompressed size.
        let uncompressed_bytes =
            self.newest.as_ref().map_or(0, |newest| uncompressed_bytes(&newest.data));
        let mut buffer_bytes = limit::value(Limit::SnapshotBufferBytes, BUFFERED_BYTES_MAX)
            .max(uncompressed_bytes / BUFFERED_RATIO);
        let is_larger = |newest: &Snapshot| newest.data.len() as u64 > buffer_bytes;
        if limit::is_hit(Limit::SnapshotBufferBytes, self.newest.as_ref().is_some_and(is_larger)) {
            // This snapshot would probably fill the buffer in vain, when memory is scarcest.
            buffer_bytes = 0;
        }

        let encode_snapshot = move || {
            let unreadable = |error| io::Error::new(ErrorKind::InvalidData, error);
            let data = encode(buffer_bytes, &JobControl::default()).map_err(unreadable)?;
            Ok((data.len(), |writer: &mut dyn io::Write| data.write(writer)))
        };
        let on_done = cx.disk_callback(DiskEvent::SnapshotSaved);
        let job = self.files.stream_job(meta, encode_snapshot);
        // A fetched database is loaded from the file at once, without the check of a restart.
        let job = if self.fetched.is_some() { self.files.with_verification(job) } else { job };
        cx.env.disk.run(cx.metrics.timed(MetricsRecorder::snapshot_saves, job), on_done);
    }

    /// Handles the completion of a snapshot save. Compacts the log up to the previous snapshot, so
    /// that the previous snapshot and the log can still restore the state if the new snapshot
    /// becomes corrupt.
    pub(crate) fn on_saved(
        &mut self,
        cx: &mut Context,
        log: &LogWriter,
        applier: &mut ApplierHandle,
        result: io::Result<()>,
    ) -> Result<(), Stop> {
        let save_state = std::mem::replace(&mut self.save_state, SaveState::Idle);
        let SaveState::Busy(last, bytes) = save_state else {
            unreachable!("a snapshot save is in flight")
        };

        if let Err(error) = result {
            // `bytes` is the log growth that made this snapshot due, which now counts again.
            applier.on_snapshot_failed(bytes);

            let purpose =
                if self.fetched.is_some() { Purpose::Repair } else { Purpose::Compaction };
            let failure = self.failures.record(cx, &error, purpose)?;
            for (_, reply) in self.requests.drain(..) {
                let _ = reply.send(Err(failure.clone()));
            }
            return Ok(());
        }

        let saved = self.files.take_saved().expect("the job has saved a snapshot");
        self.corrupt_index = self.files.newest_corrupt();
        self.failures.forget();

        if applier.is_database_lost() {
            // This snapshot was fetched to replace the database. Compact the log up to it, because
            // the database will lack the stored replies for a replay from an older snapshot.
            cx.raft.step(Input::Compact(saved.meta.log_start()));
            cx.metrics.record_snapshot_install();
            cx.drop_in_background(self.newest.replace(saved.clone()));
            applier.restore(saved);
            return Ok(());
        }

        // A snapshot from the leader may have superseded this one in the meantime. However, a
        // snapshot without the database replaces one with it (an image) at the same index.
        let index = saved.meta.last.index.0;
        let had_image = self.newest_has_image();
        if self.index() > index || (self.index() == index && !had_image) {
            return Ok(());
        }

        self.retains_image = had_image && self.index() < index;
        tracing::info!(node = cx.config.node, index = last.index.0, "took a snapshot");
        probe::emit(|| Probe::SnapshotTaken);

        if let Some(older) = self.newest.replace(saved) {
            self.compact_through(cx, log, applier, &older.meta);
            cx.drop_in_background(older);
        }
        Ok(())
    }

    /// Discards what only a replay from before `snapshot` would need: the log entries, and a
    /// database's records of them (receipts). The entries stay if a follower needs them after
    /// loading a copy of the database.
    fn compact_through(
        &self,
        cx: &mut Context,
        log: &LogWriter,
        applier: &ApplierHandle,
        snapshot: &SnapshotMeta,
    ) {
        bug!(LogNeverCompacted => return);
        let start = snapshot.log_start();
        let log_bytes = log.wal().bytes();
        let is_needed =
            |exporter: &Exporter| exporter.needs_entries_through(start.id.index, log_bytes);
        if !self.exporter.as_ref().is_some_and(is_needed) {
            cx.raft.step(Input::Compact(start));
        }

        applier.release_receipts(start.id.index);
    }

    /// Queues chunks of the leader's snapshot. If no store job is running, writes all queued chunks
    /// in one background job.
    pub(crate) fn store_chunks(&mut self, cx: &Context, chunks: Vec<Chunk>) {
        self.incoming.extend(chunks);
        if self.store != StoreJob::Idle || self.incoming.is_empty() {
            return;
        }

        let chunks = std::mem::take(&mut self.incoming);
        self.store = StoreJob::Busy;
        let on_done = cx.disk_callback(DiskEvent::ChunksStored);
        cx.env.disk.run(self.files.store_job(chunks), on_done);
    }

    /// Handles the completion of a job that stored snapshot chunks. Renames the file once the
    /// snapshot is complete, reports the progress to the Raft core, and starts the next job.
    pub(crate) fn on_chunks_stored(
        &mut self,
        cx: &mut Context,
        log: &mut LogWriter,
        result: io::Result<()>,
    ) -> Result<(), Stop> {
        result.map_err(|error| receive_failure(&error))?;
        let store = std::mem::replace(&mut self.store, StoreJob::Idle);
        self.report_abort(cx, log);

        // The completed job has either renamed a complete file (`Finishing`) or stored chunks.
        // `stored` below is the number of bytes on disk, or `None` if the transfer was aborted.
        let finished = match store {
            StoreJob::Finishing(snapshot) => Some((snapshot, Some(snapshot.length))),
            StoreJob::Idle | StoreJob::Busy => None,
        };
        if let Some((snapshot, stored)) = self.files.transfer_progress().or(finished) {
            if finished.is_none() && stored == Some(snapshot.length) {
                // The snapshot is complete. Give the file its final name in a background job before
                // reporting to the Raft core. The core responds to the report by requesting the
                // installation, and the driver must not block on the disk then.
                self.store = StoreJob::Finishing(snapshot);
                let on_done = cx.disk_callback(DiskEvent::ChunksStored);
                cx.env.disk.run(self.files.finish_job(snapshot.last), on_done);
                return Ok(());
            }
            if stored == Some(snapshot.length) {
                self.received_index = self.received_index.max(snapshot.last.index.0);
            }
            cx.raft.step(Input::Stored { snapshot, stored });
        }

        // Add no chunks, but start a job for those that were queued in the meantime.
        self.store_chunks(cx, Vec::new());
        Ok(())
    }

    /// Reports why the leader's snapshot was discarded, if it was. A member without space for that
    /// snapshot can store no entry either, so its disk counts as full.
    fn report_abort(&mut self, cx: &Context, log: &mut LogWriter) {
        let transfer = self.files.transfer_progress().filter(|_| self.files.transfer_lacks_space());
        self.unstored = transfer.map(|(snapshot, _)| snapshot);

        let Some(reason) = self.files.take_abort_reason() else { return };
        if self.unstored.is_some() {
            log.on_disk_full(cx, &reason);
        } else {
            tracing::warn!(node = cx.config.node, "discarded the leader's snapshot: {reason}");
        }
    }

    /// Whether this member needs a snapshot that does not fit. Another leader may send entries.
    pub(crate) fn lacks_space(&mut self, cx: &Context) -> bool {
        // Without a leader, no further chunk would show that there is space again.
        self.unstored.take_if(|snapshot| {
            let space = cx.report.read().disk_space;
            cx.raft.leader().is_none() && space.is_none_or(|it| it.free_bytes > snapshot.length)
        });

        let committed = cx.raft.status_summary().committed;
        self.unstored.is_some_and(|snapshot| committed < snapshot.last.index)
    }

    /// Makes the completely received snapshot of the leader the newest one, and returns it. The
    /// snapshot file becomes durable before the log drops the entries that it covers, so a crash in
    /// between loses nothing.
    pub(crate) fn adopt_received(&mut self, cx: &Context, meta: &SnapshotMeta) -> Snapshot {
        let received =
            self.files.take_received().filter(|snapshot| snapshot.meta.last == meta.last);
        let snapshot = received.expect("the core learns of a snapshot only once it is finished");

        let index = snapshot.meta.last.index.0;
        let bytes = snapshot.data.len();
        tracing::info!(node = cx.config.node, index, bytes, "installing the leader's snapshot");
        probe::emit(|| Probe::SnapshotInstalled);
        cx.metrics.record_snapshot_install();

        self.newest = Some(snapshot.clone());
        self.corrupt_index = self.files.newest_corrupt();
        self.failures.forget();
        snapshot
    }

    /// Returns the job that saves the first snapshot of a restored cluster. The state is loaded
    /// from that file without the check of a restart, so the job verifies it.
    pub(crate) fn first_job(&self, meta: SnapshotMeta, start: EpochStart) -> Job {
        self.files.with_verification(epoch_start_job(&self.files, meta, start))
    }

    /// Makes the result of [`first_job`](Self::first_job) the newest snapshot, and returns it.
    pub(crate) fn adopt_first(&mut self) -> Snapshot {
        let snapshot = self.files.take_saved().expect("the job has saved a snapshot");
        self.newest.insert(snapshot).clone()
    }

    /// Sends a follower up to `bytes_max` bytes of a snapshot, starting at the byte `offset`.
    ///
    /// `requested` is the snapshot that the follower is already storing. It is `None` at the start
    /// of a transfer, when the follower has not responded yet. If the requested snapshot is
    /// unavailable or `None`, `self.chunk` returns the first chunk of the newest snapshot instead.
    /// The witness gets only the metadata of the newest snapshot.
    pub(crate) fn send_chunk(
        &mut self,
        cx: &mut Context,
        to: MemberId,
        term: Term,
        requested: Option<SnapshotId>,
        offset: u64,
        bytes_max: u64,
    ) {
        if !cx.may_receive_data(to) {
            let newest = self.newest.as_ref().expect("the log is compacted behind a snapshot");
            let chunk = Snapshot::new(newest.meta.clone(), witness::SNAPSHOT_DATA.into())
                .chunk(0, bytes_max);
            let body = Body::Snapshot(chunk.into());
            return cx.send_message(Message { from: cx.me, to, term, body });
        }

        let Some(chunk) = self.chunk(cx, to.node, requested, offset, bytes_max) else {
            // The database is still being exported. `on_exported` repeats the offer.
            self.deferred_offers.insert(to, (term, bytes_max));
            return;
        };

        // `chunk.length` is the length of the whole snapshot, so this is the last chunk. Start a
        // background check of the local file's checksum. If the file is corrupt, the follower
        // rejects it every time, so this member must replace it.
        if chunk.end() == chunk.length {
            self.verify_sent_snapshot(cx, to.node);
        }

        let body = Body::Snapshot(chunk.into());
        cx.send_message(Message { from: cx.me, to, term, body });
    }

    /// Verifies the checksum of a completely sent snapshot in the background. Without this check,
    /// the leader would resend a corrupt file that the follower rejects every time.
    fn verify_sent_snapshot(&mut self, cx: &Context, to: NodeId) {
        if self.is_verifying {
            return;
        }
        self.is_verifying = true;

        match &self.outgoing[&to].source {
            Source::File(snapshot) => {
                let job = self.files.verify_job(snapshot);
                cx.env.disk.run(job, cx.disk_callback(DiskEvent::SnapshotVerified));
            }
            Source::Export(export) => Self::verify_export(cx, Arc::clone(export)),
        }
    }

    fn verify_export(cx: &Context, export: Arc<Export>) {
        let job = Box::new(move || export.verify());
        cx.env.disk.run(job, cx.disk_callback(DiskEvent::ExportVerified));
    }

    /// Handles the result of verifying a sent export. A corrupt export is discarded.
    pub(crate) fn on_export_verified(&mut self, cx: &Context, result: io::Result<()>) {
        if result.is_err() {
            self.discard_export(cx, Exporter::discard_all);
        }
        self.on_verified(cx, result);
    }

    /// Ends the transfers of an export, and drops it with `discard`.
    fn discard_export(&mut self, cx: &Context, discard: fn(&mut Exporter, &Context)) {
        if let Some(exporter) = &mut self.exporter {
            self.outgoing.retain(|_, outgoing| matches!(outgoing.source, Source::File(_)));
            discard(exporter, cx);
        }
    }

    /// Handles the result of verifying a sent snapshot. A corrupt snapshot is logged and scheduled
    /// for replacement.
    pub(crate) fn on_verified(&mut self, cx: &Context, result: io::Result<()>) {
        self.is_verifying = false;
        if let Err(error) = result {
            tracing::error!(node = cx.config.node, "{error}; a new snapshot will replace it");
            cx.metrics.record_corruption(CorruptFile::Snapshot);
            self.corrupt_index = self.files.newest_corrupt();
        }
    }

    /// Keeps the Raft core from retransmitting a snapshot chunk that is still in the transport's
    /// queue because of a slow network or the rate limit. Called before each tick.
    pub(crate) fn defer_queued_chunk_retries(&self, cx: &mut Context) {
        for (node, _) in self.outgoing.iter().filter(|(_, outgoing)| outgoing.is_queued()) {
            cx.raft.step(Input::SnapshotHeldBack { to: *node });
        }
    }

    /// Releases the snapshots of followers that have finished the transfer or no longer follow this
    /// leader, and an export that is no longer of use.
    pub(crate) fn release_sent_snapshots(&mut self, cx: &Context, log: &LogWriter) {
        let installing: Vec<NodeId> = cx.raft.installing().collect();
        self.outgoing.retain(|node, _| installing.contains(node));

        let is_obsolete = |exporter: &Exporter| {
            exporter.is_outdated(log.wal().start().id.index)
                || (installing.is_empty() && !exporter.is_being_fetched())
        };
        if self.exporter.as_ref().is_some_and(is_obsolete) {
            self.discard_export(cx, Exporter::discard);
        }
    }
}

/// Returns the number of bytes by which the log must grow before the next snapshot is taken.
/// `snapshot` is the last one, and the result is the larger of two sizes:
///
/// - Its file size, so that snapshots never write more bytes than the log does.
/// - Half of its uncompressed size, which bounds the time spent encoding a state that compresses
///   well. The full uncompressed size would double the log replay time after a restart.
fn log_bytes_min(snapshot: &Snapshot) -> u64 {
    (snapshot.data.len() as u64).max(uncompressed_bytes(&snapshot.data) / 2)
}

/// Measures the total size of the member's files in the background. Replies with 0 if the disk
/// can't list them.
pub(crate) fn measure_disk(cx: &Context, reply: oneshot::Sender<u64>) {
    let disk = Arc::clone(&cx.env.disk);
    let job = move || {
        let _ = reply.send(disk.used_bytes().unwrap_or(0));
        Ok(())
    };
    cx.env.disk.run(Box::new(job), Box::new(drop));
}

/// Builds the stop reason for a leader's snapshot that could not be stored, or that reads back
/// differently than it arrived.
fn receive_failure(error: &io::Error) -> Stop {
    Stop::Disk(format!(
        "storing the leader's snapshot failed ({error}); check the disk, then restart"
    ))
}
