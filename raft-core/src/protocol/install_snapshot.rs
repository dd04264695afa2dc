//! Both sides of `InstallSnapshot` (paper §7, figure 13).
//!
//! The leader ([`SnapshotSender`]) first sends a single chunk. The response reports how much of the
//! snapshot the follower already has, and the leader continues from that offset with a window of
//! chunks. The leader retransmits one chunk after a period without progress: one election timeout,
//! or twice the latency of recent chunks if that is longer. While the follower does not respond at
//! all, retransmissions back off exponentially.
//!
//! A follower may also respond for days and store nothing, as on a full disk. After a few
//! retransmissions without progress, the leader therefore only probes, with a tiny chunk and a
//! growing pause.
//!
//! The wait for a lost chunk must not count as latency, but a response does not name the
//! transmission that it answers (Karn's problem). A retransmission therefore carries only half a
//! chunk. If the follower's count ends there, the original was lost.
//!
//! The follower ([`SnapshotReceiver`]) passes the chunks to its driver in order. Once all chunks
//! are stored, the snapshot replaces the log. A new leader resumes the previous leader's transfer
//! if its own snapshot has identical bytes.

use crate::mutation::bug;
use crate::protocol::backoff::Backoff;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::slow_start::SlowStart;
use crate::vocabulary::{
    Body, Chunk, Config, EntryId, Index, MemberId, Outbound, Partial, SnapshotId, SnapshotMeta,
    Term,
};
use alloc::boxed::Box;
use core::time::Duration;

/// The maximum retransmission backoff, as a multiple of the election timeout.
const BACKOFF_FACTOR_MAX: u32 = 16;
/// A response to a retransmission is prompt if it takes less than this fraction of the whole stall.
const PROMPT_RESPONSE_DIVISOR: u32 = 8;
/// With each response, the estimate of the chunk latency loses this fraction.
const LATENCY_DECAY_DIVISOR: u32 = 4;
/// The number of retransmissions without progress after which the leader only probes.
const RETRANSMISSIONS_MAX: u32 = 4;
/// The size of a probe. A follower reserves the space for the whole snapshot at its first chunk, so
/// a small one tests as much as a large one.
const PROBE_BYTES: u64 = 256;

/// The leader's state of a snapshot transfer to one follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SnapshotSender {
    state: Phase,
    window: ChunkWindow,
    /// Limits the bytes in flight once the window is open again.
    slow_start: SlowStart,
    /// Ticks since the last progress, retransmission or report of backpressure.
    retry_elapsed: u32,
    /// The current retransmission timeout in ticks. 0 means the minimum, one election timeout.
    backoff_ticks: u32,
    /// Ticks since the follower's last response of any kind.
    silent_ticks: u32,
    /// Ticks without progress while the follower responds to other messages. Retransmissions do not
    /// reset this counter.
    stalled_ticks: u32,
    /// A decaying maximum of `stalled_ticks`, which estimates the latency of a chunk. The estimate
    /// delays retransmissions when the network or the follower's disk is slow.
    slowest_ticks: u32,
    /// Ticks since the last progress or retransmission in which a chunk was in transit.
    transmission_ticks: u32,
    retries: Retries,
    log_at_start: LogPosition,
}

/// The retransmissions since the last progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Retries {
    count: u32,
    backoff: Backoff,
    /// The shortest time between the latest retransmission and the next one.
    pause_ticks: u32,
}

impl Retries {
    const NONE: Self = Self { count: 0, backoff: Backoff::NEW, pause_ticks: 0 };
}

/// The extent of a leader's log at one moment. A snapshot transfer records this position when the
/// transfer starts, and defers log compaction only until the log has grown too far beyond it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LogPosition {
    /// The total size in bytes of the entries appended since the leader started.
    pub(crate) appended_bytes: u64,
    /// The log starts after this index. Every snapshot that the leader can offer covers this index.
    pub(crate) log_start: Index,
}

/// The limit on snapshot chunks in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ChunkWindow {
    Open,
    /// One chunk at a time, after a retransmission: the earlier chunks may be lost or merely
    /// delayed.
    SingleChunk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The leader offers its newest snapshot. The follower has not yet reported which snapshot it
    /// is storing.
    Offer { sent: bool },
    /// The follower has `stored` bytes of this snapshot; the next chunk begins at `next`.
    Transfer { snapshot: SnapshotId, stored: u64, next: u64 },
}

/// The maximum size of a snapshot chunk, and the maximum number of bytes in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkLimits {
    pub(crate) bytes_max: u64,
    pub(crate) inflight_max: u64,
}

/// The part of a snapshot that the driver is to send next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChunkRange {
    /// `None` means the newest snapshot.
    pub(crate) snapshot: Option<SnapshotId>,
    pub(crate) offset: u64,
    pub(crate) bytes_max: u64,
}

impl Config {
    pub(crate) const fn chunk_limits(&self) -> ChunkLimits {
        ChunkLimits {
            bytes_max: self.snapshot_chunk_bytes,
            inflight_max: self.snapshot_inflight_bytes_max,
        }
    }
}

impl SnapshotSender {
    pub(crate) const fn new(log_at_start: LogPosition) -> Self {
        let state = Phase::Offer { sent: false };
        let window = ChunkWindow::Open;
        Self {
            state,
            window,
            slow_start: SlowStart::UNLIMITED,
            retry_elapsed: 0,
            backoff_ticks: 0,
            silent_ticks: 0,
            stalled_ticks: 0,
            slowest_ticks: 0,
            transmission_ticks: 0,
            retries: Retries::NONE,
            log_at_start,
        }
    }

    /// Returns the next chunk, or `None` if no chunk may be sent now.
    pub(crate) fn next_chunk(&mut self, limits: ChunkLimits) -> Option<ChunkRange> {
        let limits = self.effective_limits(limits);
        match &mut self.state {
            Phase::Offer { sent: true } => None,
            Phase::Offer { sent } => {
                *sent = true;
                Some(ChunkRange { snapshot: None, offset: 0, bytes_max: limits.bytes_max })
            }
            Phase::Transfer { snapshot, stored, next } => {
                // The last chunk is repeated whole, because no later one needs the estimate.
                let offset = *next;
                let is_last = offset.saturating_add(limits.bytes_max) >= snapshot.length;
                let bytes_max = match self.window {
                    ChunkWindow::SingleChunk if !is_last => limits.bytes_max.div_ceil(2),
                    _ => limits.bytes_max,
                };
                let end = snapshot.length.min(offset.saturating_add(bytes_max));

                // A chunk may always be sent if no other chunk is in flight. Further chunks must
                // fit into the byte limit, which is 0 after a retransmission, and while the
                // follower has stored nothing, because its disk may be full.
                let is_only_chunk = offset <= *stored;
                let inflight_max = match self.window {
                    ChunkWindow::Open if *stored > 0 => self.slow_start.limit(limits.inflight_max),
                    ChunkWindow::Open | ChunkWindow::SingleChunk => 0,
                };
                if offset == snapshot.length || (!is_only_chunk && end - *stored > inflight_max) {
                    return None;
                }

                *next = end;
                Some(ChunkRange { snapshot: Some(*snapshot), offset, bytes_max })
            }
        }
    }

    /// Reduces the size of a chunk to that of a probe if retransmissions have not helped.
    fn effective_limits(&self, mut limits: ChunkLimits) -> ChunkLimits {
        if self.retries.count >= RETRANSMISSIONS_MAX {
            limits.bytes_max = limits.bytes_max.min(PROBE_BYTES);
        }
        limits
    }

    /// Records that a chunk was sent. A retransmission lengthens the pause before the next one.
    fn on_sent(&mut self, config: &Config, election_ticks: u32) {
        if self.window == ChunkWindow::Open {
            return;
        }

        let timeout = Duration::from_millis(config.millis(self.timeout_ticks(election_ticks)));
        let pause = self.retries.backoff.next_pause(timeout);
        self.retries.pause_ticks = config.ticks(pause.as_millis().try_into().unwrap_or(u64::MAX));
        self.retries.count = self.retries.count.saturating_add(1);
    }

    /// Whether the window allows another chunk.
    pub(crate) fn has_next_chunk(&self, limits: ChunkLimits) -> bool {
        self.clone().next_chunk(limits).is_some()
    }

    /// Records that the follower has stored `stored_bytes` of `snapshot`. Returns whether the
    /// transfer state changed.
    pub(crate) fn on_received(&mut self, snapshot: SnapshotId, stored_bytes: u64) -> bool {
        self.on_any_response();

        // An empty snapshot has no next chunk to send. Stay in the offer phase, which repeats the
        // only chunk until the follower has installed the snapshot.
        if snapshot.length == 0 {
            return false;
        }

        let was_lost = self.answers_retransmission(stored_bytes);
        match &mut self.state {
            Phase::Transfer { snapshot: current, stored, next } if *current == snapshot => {
                if stored_bytes == *stored {
                    return false;
                }

                self.slow_start.on_acknowledged(stored_bytes.saturating_sub(*stored));

                // A lower count than before means that the follower may have lost chunks, so resume
                // from that count. If the response was merely delayed, a few chunks are sent twice.
                *next = if stored_bytes < *stored { stored_bytes } else { stored_bytes.max(*next) };
                *stored = stored_bytes;
            }
            // A report on an older snapshot is normally a delayed message. After a retransmission,
            // the next arm accepts the report, because `current` may be a previous leader's
            // snapshot.
            Phase::Transfer { snapshot: current, .. }
                if snapshot.last < current.last && self.window == ChunkWindow::Open =>
            {
                return false;
            }
            Phase::Offer { .. } | Phase::Transfer { .. } => {
                self.state = Phase::Transfer { snapshot, stored: stored_bytes, next: stored_bytes };
            }
        }

        self.record_latency(if was_lost { self.retry_elapsed } else { self.stalled_ticks });
        self.window = ChunkWindow::Open;
        self.retries = Retries::NONE;
        true
    }

    /// Whether a report of `stored_bytes` answers a retransmission, and not a delayed original.
    fn answers_retransmission(&self, stored_bytes: u64) -> bool {
        let ends_with_it =
            matches!(self.state, Phase::Transfer { next, .. } if next == stored_bytes);

        // If only the response to the original was lost, the timing is the sole evidence.
        let is_prompt =
            self.retry_elapsed.saturating_mul(PROMPT_RESPONSE_DIVISOR) < self.stalled_ticks;

        self.window == ChunkWindow::SingleChunk && (ends_with_it || is_prompt)
    }

    /// Updates the estimate of the chunk latency after progress, and restarts the timers.
    fn record_latency(&mut self, latency_ticks: u32) {
        let decayed_ticks = self.slowest_ticks - self.slowest_ticks / LATENCY_DECAY_DIVISOR;
        self.slowest_ticks = latency_ticks.max(decayed_ticks);

        self.retry_elapsed = 0;
        self.stalled_ticks = 0;
        self.transmission_ticks = 0;
    }

    /// Records a response of any kind from the follower, such as a heartbeat response, and resets
    /// the backoff for its silence.
    pub(crate) const fn on_any_response(&mut self) {
        // A long silence explains the lack of progress, and has now ended.
        if self.silent_ticks > self.retries.pause_ticks {
            self.retries = Retries::NONE;
        }

        self.backoff_ticks = 0;
        self.silent_ticks = 0;
    }

    pub(crate) const fn on_congestion(&mut self) {
        self.slow_start.on_congestion();
    }

    pub(crate) const fn is_in_slow_start(&self) -> bool {
        self.slow_start.is_active()
    }

    /// Records that chunks are still queued on this member. Queued chunks are neither lost nor
    /// slow, so the timers restart.
    pub(crate) const fn on_backpressure(&mut self) {
        self.retry_elapsed = 0;
        self.stalled_ticks = 0;
    }

    /// Pauses the timers, unless the next chunk has had `ticks_max` ticks to cross the link.
    /// Called before each tick.
    pub(crate) const fn wait_for_transmission(&mut self, ticks_max: u32) {
        if self.transmission_ticks < ticks_max {
            self.transmission_ticks += 1;

            // The timer only pauses, because any control message counts as data in transit.
            self.retry_elapsed = self.retry_elapsed.saturating_sub(1);
            self.stalled_ticks = 0;
        }
    }

    /// Advances the timers by one tick, and schedules the retransmission of one chunk if the
    /// transfer has made no progress for too long.
    pub(crate) fn tick(&mut self, election_ticks: u32, limits: ChunkLimits) {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        self.retry_elapsed += 1;
        let backoff_max = election_ticks.saturating_mul(BACKOFF_FACTOR_MAX);
        let timeout_ticks = self.timeout_ticks(election_ticks);

        // Time without progress counts as chunk latency only while the follower is responsive, and
        // only up to two timeouts, because a single long pause says little about the next chunk.
        let is_responsive = self.silent_ticks <= election_ticks;
        let stalled_max = if is_responsive { timeout_ticks.saturating_mul(2) } else { 0 };
        self.stalled_ticks = stalled_max.min(self.stalled_ticks + 1);

        if self.retry_deadline(election_ticks) > 0 {
            return;
        }

        // The chunks may only be delayed, so retransmit a single one, and double the backoff.
        self.window = ChunkWindow::SingleChunk;
        self.retry_elapsed = 0;
        self.transmission_ticks = 0;
        self.backoff_ticks =
            self.backoff_ticks.max(election_ticks).saturating_mul(2).min(backoff_max);

        let limits = self.effective_limits(limits);
        match &mut self.state {
            Phase::Offer { sent } => *sent = false,
            Phase::Transfer { snapshot, stored, next } => {
                // Even a follower that has all bytes receives the last chunk again, because the
                // response reveals whether the snapshot was installed.
                let last_offset = snapshot.length.saturating_sub(limits.bytes_max);
                *next = (*stored).min(last_offset);
                self.slow_start.on_loss();
            }
        }
    }

    /// Returns the ticks until a chunk is retransmitted.
    pub(crate) fn retry_deadline(&self, election_ticks: u32) -> u32 {
        self.backoff_ticks
            .max(self.timeout_ticks(election_ticks))
            .max(self.retries.pause_ticks)
            .saturating_sub(self.retry_elapsed)
    }

    /// Returns twice the latency of recent chunks, and at least one election timeout.
    fn timeout_ticks(&self, election_ticks: u32) -> u32 {
        let backoff_max = election_ticks.saturating_mul(BACKOFF_FACTOR_MAX);
        self.slowest_ticks.saturating_mul(2).clamp(election_ticks, backoff_max)
    }

    /// Whether a follower that matches up to `matched` has installed the snapshot.
    pub(crate) fn is_done(&self, matched: Index) -> bool {
        matches!(self.state, Phase::Transfer { snapshot, .. } if snapshot.last.index <= matched)
    }

    /// Returns the bytes that the follower has stored, and the length of the snapshot.
    pub(crate) const fn stored_and_length(&self) -> Option<(u64, u64)> {
        let Phase::Transfer { snapshot, stored, .. } = self.state else { return None };
        Some((stored, snapshot.length))
    }

    /// Returns the index after which the follower will need log entries once it has installed the
    /// snapshot. Returns `None` if the leader should stop retaining those entries: the follower has
    /// been silent for too long, or more than `retained_bytes_max` bytes were appended during the
    /// transfer.
    pub(crate) fn needs_log_after(
        &self,
        election_ticks: u32,
        appended_bytes: u64,
        retained_bytes_max: u64,
    ) -> Option<Index> {
        let silent_ticks_max = election_ticks.saturating_mul(BACKOFF_FACTOR_MAX);
        let is_within_limit =
            appended_bytes - self.log_at_start.appended_bytes <= retained_bytes_max;

        if !is_within_limit || self.silent_ticks > silent_ticks_max {
            return None;
        }

        match self.state {
            Phase::Transfer { snapshot, .. } => Some(snapshot.last.index),
            Phase::Offer { .. } => Some(self.log_at_start.log_start),
        }
    }
}

impl Core {
    /// Returns the current extent of this member's log.
    pub(crate) fn log_position(&self) -> LogPosition {
        LogPosition { appended_bytes: self.weights.total(), log_start: self.log.start().index }
    }

    /// Sends the next snapshot chunk if the window allows it. Returns whether a chunk was sent.
    pub(crate) fn send_chunk(&mut self, to: MemberId, sender: &mut SnapshotSender) -> bool {
        let limits = self.chunk_limits(to.node);
        let Some(chunk) = sender.next_chunk(limits) else { return false };
        sender.on_sent(&self.config, self.timeout_with(to.node));

        let ChunkRange { snapshot, offset, bytes_max } = chunk;
        let term = self.term;
        self.out.send.push(Outbound::Snapshot { to, term, snapshot, offset, bytes_max });
        true
    }
}

/// A chunk that the driver is storing: its snapshot, and the offset of its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingChunk {
    snapshot: SnapshotId,
    end: u64,
}

/// The follower's state of a snapshot transfer. Invariant: `stored ≤ accepted ≤ id.length`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SnapshotReceiver {
    id: SnapshotId,
    meta: SnapshotMeta,
    /// The term in which the latest chunk arrived, or 0 if the chunk arrived before a restart.
    term: Term,
    /// The number of bytes passed to the driver.
    accepted: u64,
    /// The number of bytes that the driver has stored. `None` before the driver's first report,
    /// because an empty snapshot must also be stored.
    stored: Option<u64>,
}

impl SnapshotReceiver {
    fn begin(chunk: &Chunk, term: Term) -> Self {
        let id = chunk.id();
        let meta = chunk.meta.clone();
        Self { id, meta, term, accepted: 0, stored: None }
    }

    /// Resumes a transfer from the bytes stored before a restart. `Term(0)` means that no leader
    /// has sent a chunk since the restart.
    pub(crate) fn restore(partial: Partial) -> Self {
        let id = partial.id();
        let stored = partial.stored;
        Self { id, meta: partial.meta, term: Term(0), accepted: stored, stored: Some(stored) }
    }

    fn is_complete(&self) -> bool {
        self.stored == Some(self.id.length)
    }

    /// Returns the number of durably stored bytes, which the leader need not send again.
    fn stored_bytes(&self) -> u64 {
        self.stored.unwrap_or(0)
    }

    /// Accepts a chunk and returns its new part. Returns `None` if the chunk has no new bytes,
    /// leaves a gap, or would buffer more than `inflight_max` bytes for the disk.
    fn accept(&mut self, mut chunk: Chunk, inflight_max: u64) -> Option<Chunk> {
        let end = chunk.end();
        if !self.is_contiguous(&chunk) || end <= self.accepted {
            return None;
        }

        // An empty buffer accepts a chunk of any size, so that the transfer always advances.
        let buffered_bytes = self.accepted - self.stored_bytes();
        let new_bytes = end - self.accepted;
        if buffered_bytes > 0 && buffered_bytes.saturating_add(new_bytes) > inflight_max {
            return None;
        }

        // Cut off the bytes that the driver already has.
        let overlap = self.accepted.saturating_sub(chunk.offset);
        chunk.data = chunk.data.split_off(usize::try_from(overlap).ok()?);
        chunk.offset += overlap;
        self.accepted = end;
        Some(chunk)
    }

    fn is_contiguous(&self, chunk: &Chunk) -> bool {
        bug!(ChunkAcceptedAfterGap => return true);
        chunk.offset <= self.accepted
    }

    /// Whether this is the transfer of snapshot `id`. Snapshots of one entry may differ in bytes.
    fn is_receiving(&self, id: SnapshotId) -> bool {
        bug!(TransferResumedByEntryAlone => return self.id.last == id.last);
        self.id == id
    }

    /// Records the arrival of a chunk in `term`, and returns the chunk's accepted part.
    fn on_chunk(&mut self, term: Term, chunk: Chunk, inflight_max: u64) -> Option<Chunk> {
        bug!(TransferResumedByEntryAlone => self.id = chunk.id());
        self.term = term;
        let accepted = self.accept(chunk, inflight_max);
        bug!(StoredBeforeDurable => self.stored = Some(self.accepted));
        accepted
    }

    pub(crate) fn check(&self) {
        assert!(self.stored_bytes() <= self.accepted, "only issued chunks are stored");
        assert!(self.accepted <= self.id.length, "nothing is accepted beyond the snapshot's end");
    }
}

impl Core {
    /// Handles one chunk of `InstallSnapshot` on a follower. If the log already holds the
    /// snapshot's entries, acknowledges them instead. Otherwise continues the snapshot's transfer,
    /// or starts a new transfer at offset 0.
    pub(crate) fn on_snapshot(&mut self, leader: MemberId, chunk: Chunk) {
        let id = chunk.id();
        let last = chunk.meta.last;
        if self.contradicts_commit(last) {
            self.record_divergence();
            return;
        }

        // A snapshot covers only committed entries. A log that holds the snapshot's last entry can
        // commit up to that entry and needs no snapshot.
        if last.index > self.log.committed() && self.log.contains(last) {
            self.log.commit(last.index);
        }

        if !self.needs_snapshot(last) {
            self.discard_obsolete_snapshot();
            let matched = self.log.committed();
            self.send_after_write(leader, Body::Appended { matched });
            return;
        }

        if self.snapshot_receiver.as_ref().is_some_and(|receiver| receiver.is_receiving(id)) {
            self.accept_chunk(leader, chunk);
        } else {
            self.begin_receiving(leader, chunk);
        }
    }

    /// Handles a chunk of a snapshot that is not being received yet, and starts its transfer if
    /// nothing prevents that.
    fn begin_receiving(&mut self, leader: MemberId, chunk: Chunk) {
        if self.has_received_snapshot() {
            return self.install_received(leader);
        }

        if let Some(receiver) = self.superseding_transfer(&chunk) {
            // Repeat the report on the current transfer, which the leader may have missed.
            let snapshot = receiver.id;
            let stored = receiver.stored_bytes();
            self.send_now(leader, Body::Received { snapshot, stored });
            self.dropped.outdated += 1;
            return;
        }

        if chunk.offset > 0 {
            // A transfer cannot start in the middle. Reporting 0 bytes rewinds the leader.
            self.send_now(leader, Body::Received { snapshot: chunk.id(), stored: 0 });
            return;
        }

        if self.pending_chunk.is_some() {
            // Start no new transfer until the driver has reported the storage of all earlier
            // chunks. The driver's report names only the snapshot, so a late report from an
            // earlier transfer of the same snapshot would count as progress of the new
            // transfer. The leader will retransmit this chunk.
            return;
        }

        self.snapshot_receiver = Some(Box::new(SnapshotReceiver::begin(&chunk, self.term)));
        if chunk.length == 0 {
            // An empty snapshot has no bytes, but the driver must still store the snapshot.
            self.issue_chunk(chunk);
        } else {
            self.accept_chunk(leader, chunk);
        }
    }

    /// Whether the log lacks entries of the snapshot that ends with `last`.
    fn needs_snapshot(&self, last: EntryId) -> bool {
        bug!(InstallBehindCommit => if last.index <= self.log.committed() { return true });
        last.index > self.log.committed() && !self.log.contains(last)
    }

    /// Passes the new part of a chunk to the driver. The response is sent once the driver has
    /// stored the chunk. A chunk without new bytes gets an immediate response.
    fn accept_chunk(&mut self, leader: MemberId, chunk: Chunk) {
        // A leader with a larger chunk size than this member's also has more bytes in flight, so
        // scale the buffer limit by the same factor. Each chunk that the buffer drops would delay
        // the transfer by a retransmission timeout.
        let scale = (chunk.data.len() as u64).div_ceil(self.config.snapshot_chunk_bytes).max(1);
        let inflight_max = self.config.snapshot_inflight_bytes_max.saturating_mul(scale);
        let inflight_max = self.snapshot_buffer_bytes(leader.node, inflight_max);

        let Some(receiver) = &mut self.snapshot_receiver else { return };
        let snapshot = chunk.id();
        let stored = receiver.stored_bytes();
        let accepted = receiver.on_chunk(self.term, chunk, inflight_max);

        if receiver.is_complete() {
            self.install_received(leader);
        } else if accepted.is_none() {
            self.send_now(leader, Body::Received { snapshot, stored });
        }
        if let Some(chunk) = accepted {
            self.issue_chunk(chunk);
        }
    }

    /// Passes a chunk to the driver to store, and records that the driver's report is outstanding.
    fn issue_chunk(&mut self, chunk: Chunk) {
        self.pending_chunk = Some(PendingChunk { snapshot: chunk.id(), end: chunk.end() });
        self.out.chunks.push(chunk);
    }

    /// Whether a transfer has completed since the start, at a time when no leader was known. No
    /// other transfer may replace it: the driver may already have made it the newest snapshot, and
    /// would then reject every snapshot that ends no later.
    fn has_received_snapshot(&self) -> bool {
        let receiver = self.snapshot_receiver.as_deref();
        receiver.is_some_and(|receiver| receiver.is_complete() && receiver.term > Term(0))
    }

    /// Returns the current transfer if it makes a chunk of another snapshot stale: in this term,
    /// the leader has already sent a snapshot that ends at the same or a later index. A first chunk
    /// with the same index is not stale, because the leader may have replaced a corrupt snapshot.
    fn superseding_transfer(&self, chunk: &Chunk) -> Option<&SnapshotReceiver> {
        let receiver = self.snapshot_receiver.as_deref()?;
        let index = chunk.meta.last.index;
        let current = receiver.id.last.index;
        let is_stale = index < current || (index == current && chunk.offset > 0);
        (receiver.term == self.term && is_stale).then_some(receiver)
    }

    /// Discards a partially received snapshot once the commit index has reached the snapshot's last
    /// entry.
    pub(crate) fn discard_obsolete_snapshot(&mut self) {
        if let Some(receiver) = &self.snapshot_receiver
            && receiver.id.last.index <= self.log.committed()
        {
            self.snapshot_receiver = None;
        }
    }

    /// Installs the completely stored snapshot, unless the log has caught up in the meantime, and
    /// acknowledges the new commit index to the leader.
    fn install_received(&mut self, leader: MemberId) {
        if let Some(receiver) = self.snapshot_receiver.take() {
            let last = receiver.id.last;
            if self.needs_snapshot(last) {
                self.install(receiver.meta);
            } else {
                self.log.commit(last.index);
            }
        }

        let matched = self.log.committed();
        self.send_after_write(leader, Body::Appended { matched });
    }

    /// Replaces the log and the membership with the snapshot, and queues the corresponding write.
    fn install(&mut self, meta: SnapshotMeta) {
        let start = self.reset_to(&meta);
        self.writes.install(start, Some(meta));
    }
}

impl Raft {
    /// Handles the driver's report of how many bytes of a snapshot are stored. `None` means that
    /// the driver has discarded the snapshot, so the transfer must restart at offset 0.
    pub(crate) fn on_stored(&mut self, snapshot: SnapshotId, stored: Option<u64>) {
        // Once the driver has stored or discarded the last issued chunk, another transfer may
        // start.
        if let Some(pending) = self.core.pending_chunk
            && pending.snapshot == snapshot
            && stored.is_none_or(|stored| stored == pending.end)
        {
            self.core.pending_chunk = None;
        }

        // Ignore reports on a transfer that has been superseded.
        let Some(receiver) = &mut self.core.snapshot_receiver else { return };
        if receiver.id != snapshot || stored.is_some_and(|stored| stored > receiver.accepted) {
            return;
        }

        receiver.stored = stored;
        let is_complete = receiver.is_complete();
        let stored_bytes = receiver.stored_bytes();
        let is_current_term = receiver.term == self.core.term;
        if stored.is_none() {
            self.core.snapshot_receiver = None;
            self.core.out.chunks.retain(|chunk| chunk.id() != snapshot);
        }

        // Only the leader that sent the chunk gets a report, because a later leader may not have
        // this snapshot. Otherwise the progress is reported in response to the next chunk.
        if let Role::Follower(follower) = &self.role
            && let Some(leader) = follower.leader
        {
            if is_complete {
                self.core.install_received(leader);
            } else if is_current_term {
                self.core.send_now(leader, Body::Received { snapshot, stored: stored_bytes });
            }
        }
    }
}

#[cfg(test)]
mod tests;
