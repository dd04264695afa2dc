//! The driver's access to the write-ahead log.
//!
//! `LogWriter` appends the Raft core's writes, runs fsync in the background, and holds back each
//! message until the write that it depends on is durable. It also reads entries for followers and
//! for the applier, and tracks whether the disk is full or stalled.

use super::commit_hints::CommitHintWriter;
use super::entry_cache::EntryCache;
use super::space::LogSpace;
use crate::config::metrics::MetricsRecorder;
use crate::config::stop::Stop;
use crate::driver::context::{Context, DiskEvent};
use crate::health::status::{DiskState, DiskStatus};
use crate::messages::control::{ControlMessage, RepairOffer};
use crate::messages::stamp::Stamp;
use crate::storage::promise::PromiseRecord;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    Body, Entry, EntryId, Index, Input, MemberId, Message, Persist, Term, WriteNumber, bug,
};
use holm_wal::{Batch, CommitHint, Job, Wal};
use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The maximum number of entry bytes in one append message. A single entry may exceed this limit.
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// Owns the write-ahead log, and enforces that no message is sent before its write is durable.
pub(crate) struct LogWriter {
    wal: Wal,
    commit_hints: CommitHintWriter,
    promise: PromiseRecord,
    entry_cache: EntryCache,
    held_messages: VecDeque<HeldMessages>,
    /// The last log write that was reported to the core as durable.
    durable_write: WriteNumber,
    disk_health: DiskHealth,
    space: LogSpace,
}

impl LogWriter {
    /// Creates the writer for an opened log. `committed` is the commit index at startup, as
    /// recovered from `hint`. `promise` manages the files that record this member's lease promises.
    pub(crate) fn new(
        wal: Wal,
        hint: CommitHint,
        committed: Index,
        promise: PromiseRecord,
    ) -> Self {
        Self {
            wal,
            commit_hints: CommitHintWriter::new(hint, committed),
            promise,
            entry_cache: EntryCache::default(),
            held_messages: VecDeque::new(),
            durable_write: WriteNumber(0),
            disk_health: DiskHealth::default(),
            space: LogSpace::default(),
        }
    }

    /// Read-only access to the log.
    pub(crate) const fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Whether the disk has refused a write for lack of space, and has not accepted it since.
    pub(crate) const fn is_disk_full(&self) -> bool {
        self.disk_health.is_full()
    }

    pub(crate) const fn disk_status(&self) -> DiskStatus {
        self.disk_health.status()
    }

    /// Names a deadline while a job is in flight or due. The status shows the age of a write, and
    /// the end of an earlier commit hint causes no event.
    pub(crate) fn name_deadline(&self, cx: &Context, committed: Index) {
        let needs_hint =
            self.commit_hints.is_outdated(committed) && self.wal.term(committed).is_some();
        if self.wal.is_syncing() || self.space.is_reserving() || needs_hint {
            cx.schedule.wake_for_sample();
        }
    }

    /// Fails if the log has detected a disk error.
    pub(crate) fn check(&mut self) -> Result<(), Stop> {
        self.wal.check().map_err(|error| wal_failure(&error))
    }

    /// Resets the limit on how often the commit index is saved to disk (the commit hint). Called in
    /// each housekeeping and before stopping.
    pub(crate) const fn reset_hint_rate_limit(&mut self) {
        self.commit_hints.reset_rate_limit();
    }

    pub(crate) const fn promise(&self) -> &PromiseRecord {
        &self.promise
    }

    /// Removes the files of expired lease promises. Such a file records for how long this member
    /// may have promised a leader not to vote before the last restart. `required_millis` is the
    /// duration that the core still needs on record.
    pub(crate) fn remove_expired_promises(&mut self, cx: &Context, required_millis: u64) {
        self.promise.lower_to(&cx.env.disk, &cx.raft, required_millis);
    }

    /// Reads entries from the start of `range`, up to `bytes_max` but at least one. The entries
    /// come from the cache if it has the first one, and otherwise from the log.
    pub(crate) fn read_entries(
        &self,
        range: RangeInclusive<Index>,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, Stop> {
        let cached = self.entry_cache.entries(range.clone(), bytes_max);
        if !cached.is_empty() {
            return Ok(cached);
        }
        self.wal.entries(range, bytes_max).map_err(|error| wal_failure(&error))
    }

    /// Evicts the cached entries up to and including `index`.
    pub(crate) fn evict_cached_through(&mut self, index: Index) {
        self.entry_cache.evict_through(index);
    }

    /// Removes obsolete segments and surplus spare files in the background. Returns `true` if none
    /// are left.
    pub(crate) fn release_space(&mut self) -> bool {
        self.wal.release_space()
    }

    /// Evicts all cached entries, because a snapshot replaces the log.
    pub(crate) fn clear_cache(&mut self) {
        self.entry_cache.clear();
    }

    /// Handles the completion of an fsync: sends the messages that waited for it, and starts the
    /// next fsync. A full disk is not fatal, but any other error stops the member.
    pub(crate) fn on_synced(
        &mut self,
        cx: &mut Context,
        committed: Index,
        mut result: io::Result<()>,
    ) -> Result<(), Stop> {
        if result.is_ok() {
            probe::emit(|| Probe::Synced(cx.me));
        }
        bug!(SyncErrorSwallowed => result = Ok(()));

        match self.wal.finish_sync(result) {
            // No data is lost. The next housekeeping retries the fsync.
            Err(error @ holm_wal::Error::Full { .. }) => {
                self.on_disk_full(cx, &error.to_string());
                return Ok(());
            }
            synced => synced.map_err(|error| wal_failure(&error))?,
        };

        self.release_durable_writes(cx);

        // The core times only the syncs of entries and votes. The sync of a compaction or a new
        // segment would count as part of the next one, and a slow disk would appear to be stalled.
        if !self.space.is_reserving() {
            cx.raft.step(Input::Writable);
        }

        self.start_sync(cx, committed);
        Ok(())
    }

    /// Appends a write of the Raft core to the log, and holds back the write's messages until the
    /// write is durable. If the log has no space yet, returns the write to the core, which retries
    /// it later.
    pub(crate) fn append(&mut self, cx: &mut Context, mut persist: Persist) -> Result<(), Stop> {
        let batch = Batch::from(&persist);

        // `Wal::append` would create the missing files on this thread.
        let mut has_capacity = self.wal.has_capacity_for(&batch);
        bug!(SegmentCreatedByDriver => has_capacity = true);
        if !has_capacity {
            self.hand_back(cx, persist);
            return Ok(());
        }

        let result = match self.wal.append(&batch) {
            Err(error @ holm_wal::Error::Full { .. }) => {
                self.on_disk_full(cx, &error.to_string());
                cx.raft.step(Input::Full(persist));
                return Ok(());
            }
            result => result,
        };
        probe::emit(|| Probe::Written(cx.me, &persist));
        let number = result.map_err(|error| wal_failure(&error))?;
        assert_eq!(number, persist.number, "the core and the log count the same writes");
        self.space.on_appended(&batch);

        // `persist.then` holds the messages that depend on this write.
        bug!(SentBeforeDurable => for message in persist.then.drain(..) {
            cx.send_message(message)
        });
        self.entry_cache.record_write(persist.truncate, persist.entries);
        self.held_messages.push_back(HeldMessages { write: number, messages: persist.then });
        Ok(())
    }

    /// Returns a write to the core while its files are created. The disk counts as full only after
    /// an attempt has failed, because that makes a leader step down.
    fn hand_back(&mut self, cx: &mut Context, persist: Persist) {
        self.space.reserve(cx, &mut self.wal, &Batch::from(&persist));

        if let Some(shortage) = self.space.shortage() {
            self.on_disk_full(cx, &shortage);
            cx.raft.step(Input::Full(persist));
        } else {
            probe::emit(|| Probe::WriteDeferred);
            cx.raft.step(Input::Deferred(persist));
        }
    }

    /// Handles the end of the job that creates files for a write, and asks the core for that write.
    pub(crate) fn on_reserved(
        &mut self,
        cx: &mut Context,
        result: io::Result<()>,
    ) -> Result<(), Stop> {
        let failure = |error| Stop::Disk(format!("creating a segment file failed: {error}"));
        self.space.on_reserved(result).map_err(failure)?;

        // While syncs fail, the core must notice a stall, or it would promise votes that it can't
        // store. The first sync that succeeds asks for the write instead.
        if !self.wal.is_disk_full() {
            cx.raft.step(Input::Writable);
        }
        self.check()
    }

    /// Fits the log's files to the disk's space, and shrinks them if the log has become quiet.
    pub(crate) fn adjust_files(&mut self, cx: &Context, now: u64) {
        self.wal.limit_segment_growth(cx.log_share_bytes);
        self.space.release_if_quiet(cx, &mut self.wal, now);

        // The last sync may have ended during a job of the log, whose end causes no event.
        if !self.wal.remove_obsolete_segments() {
            cx.schedule.wake_for_sample();
        }
    }

    /// Starts an fsync in the background if the log has unsynced writes and no fsync is in flight.
    /// The same job saves `committed` as the commit hint, from which a restart learns the commit
    /// index. Sharing the job avoids waking a second thread.
    pub(crate) fn start_sync(&mut self, cx: &Context, committed: Index) {
        // `begin_sync` returns the log's fsync job, if one is needed.
        if let Some(job) = self.wal.begin_sync() {
            probe::emit(|| Probe::SyncStarted(cx.me));
            let sync = cx.metrics.timed(MetricsRecorder::syncs, job.into_job());
            let write_hint = self.commit_hint_job(committed);

            let job = Box::new(move || {
                if let Some(write_hint) = write_hint {
                    write_hint()?;
                }
                sync()
            });
            cx.env.disk.run(job, cx.disk_callback(DiskEvent::Synced));
        }
    }

    /// Saves `committed` in the background as the commit hint, from which a restart learns the
    /// commit index. Does nothing if no new hint is due.
    pub(crate) fn write_commit_hint(&mut self, cx: &Context, committed: Index) {
        if let Some(job) = self.commit_hint_job(committed) {
            cx.env.disk.run(job, Box::new(drop));
        }
    }

    /// Makes the commit hint durable in the background, at a limited rate.
    pub(crate) fn sync_commit_hint(&mut self, cx: &Context, committed: Index) {
        if let Some(last) = self.entry_id(committed) {
            self.commit_hints.sync_if_due(cx, last);
        }
        self.commit_hints.write_stamp(cx);
    }

    /// Stores `stamp` at the next call of `sync_commit_hint` or `close`, unless its entry is
    /// compacted.
    pub(crate) fn add_stamp(&mut self, stamp: &Stamp) {
        if let Some(entry) = self.entry_id(Index(stamp.index)) {
            self.commit_hints.add_stamp(entry, stamp);
        }
    }

    /// States whether a stamp is about to be added, for which the commit hint's sync then waits.
    pub(crate) const fn expect_stamp(&mut self, is_expected: bool) {
        self.commit_hints.expects_stamp = is_expected;
    }

    pub(crate) fn time_until_hint_sync(&self, cx: &Context, committed: Index) -> Option<Duration> {
        self.commit_hints.ms_until_sync(cx, committed).map(Duration::from_millis)
    }

    pub(crate) fn on_hint_synced(&mut self, result: io::Result<()>) -> Result<(), Stop> {
        self.commit_hints.on_synced(result)
    }

    /// Makes the commit hint and the sync point durable in the background, so that they cover all
    /// acknowledged writes even if the power fails after the member has stopped.
    pub(crate) fn close(&mut self, cx: &Context, committed: Index) {
        let last = self.entry_id(committed).unwrap_or_default();
        self.commit_hints.sync_finally(cx, last);
    }

    /// Returns a disk job that saves `committed` as the commit hint, from which a restart learns
    /// the commit index. Returns `None` if no new hint is due.
    fn commit_hint_job(&mut self, committed: Index) -> Option<Job> {
        self.commit_hints.job(self.entry_id(committed)?)
    }

    fn entry_id(&self, index: Index) -> Option<EntryId> {
        Some(EntryId::new(self.wal.term(index)?, index))
    }

    /// Sends the messages that were held back for writes that are now durable, and reports the
    /// durable write to the Raft core.
    pub(crate) fn release_durable_writes(&mut self, cx: &mut Context) {
        let durable = self.wal.durable();
        if durable <= self.durable_write {
            return;
        }
        self.durable_write = durable;

        while self.held_messages.front().is_some_and(|held| held.write <= durable) {
            let held = self.held_messages.pop_front().expect("the queue is not empty");
            for message in held.messages {
                cx.send_message(message);
            }
        }

        cx.raft.step(Input::Persisted(durable));
    }

    /// Records whether the Raft core considers the disk stalled, and for how long the oldest write
    /// has waited.
    pub(crate) fn update_disk_status(&mut self, cx: &Context, now: u64) {
        let health = &mut self.disk_health;
        health.now = health.now.max(now);
        let waited_ms = self.wal.stalled_for(health.now).max(self.space.waiting_ms(health.now));

        let mut is_stalled = cx.raft.is_disk_stalled();
        bug!(SlowDiskCountsAsStalled => is_stalled = waited_ms >= cx.election_timeout_ms());
        bug!(DiskStallUnreported => is_stalled = false);
        health.stalled_ms = is_stalled.then_some(waited_ms);
    }

    /// Records that a write or the leader's snapshot has found no space, and logs the first time.
    pub(crate) fn on_disk_full(&mut self, cx: &Context, error: &str) {
        let health = &mut self.disk_health;
        if !health.is_full() {
            // After a start on a full disk, no tick may have read the clock yet.
            health.now = health.now.max(cx.env.clock.now());
            health.full_since = Some(health.now);
            tracing::warn!(
                node = cx.config.node,
                error,
                "the disk is full; this member refuses proposals until space is freed"
            );
        }
    }

    /// Records that the log accepts writes again after the disk was full.
    pub(crate) fn on_disk_space_available(&mut self, cx: &Context) {
        if let Some(since) = self.disk_health.full_since.take() {
            let node = cx.config.node;
            let seconds = Duration::from_millis(self.disk_health.now - since).as_secs();
            tracing::info!(node, "the disk has free space again, after {seconds} s");
        }
    }

    /// Sends the entries after `prev` up to and including `last`, split into append messages of
    /// bounded size. The witness gets the entries without their commands.
    pub(crate) fn send_entries(
        &mut self,
        cx: &mut Context,
        to: MemberId,
        term: Term,
        mut prev: EntryId,
        last: EntryId,
        commit: Index,
    ) -> Result<(), Stop> {
        loop {
            let mut entries = self.read_entries_for_append(cx, prev.index.next()..=last.index)?;
            if !cx.may_receive_data(to) {
                entries = entries.into_iter().map(Entry::without_command).collect();
            }

            let end = entries.last().map_or(prev, |entry: &Entry| entry.id);
            let body = Body::Append { prev, entries, commit };
            bug!(AppendsSentTwice =>
                cx.send_message(Message { from: cx.me, to, term, body: body.clone() }));
            cx.send_message(Message { from: cx.me, to, term, body });

            if end.index >= last.index {
                assert_eq!(end, last, "the log contains the entries that the core requested");
                return Ok(());
            }
            limit::record_hit(Limit::AppendBytes);
            prev = end;
        }
    }

    /// Reads as many entries from the start of `range` as fit in one append message. Recently
    /// written entries come from the entry cache, and older ones from the log. Entries that the log
    /// has not accepted yet come from the Raft core.
    fn read_entries_for_append(
        &self,
        cx: &Context,
        range: RangeInclusive<Index>,
    ) -> Result<Vec<Entry>, Stop> {
        let bytes_max = limit::value(Limit::AppendBytes, APPEND_BYTES_MAX);

        // `unwritten` returns the entries that the Raft core holds only in memory.
        if cx.raft.unwritten(*range.start()).is_none() {
            let end = (*range.end()).min(self.wal.last().index);
            let mut entries = self.read_entries(*range.start()..=end, bytes_max)?;

            // The write that the core holds may replace the end of the log.
            entries.truncate(
                entries.partition_point(|entry| cx.raft.unwritten(entry.id.index).is_none()),
            );
            return Ok(entries);
        }

        let mut entries = Vec::new();
        let mut budget_bytes = bytes_max;
        for index in range.start().0..=range.end().0 {
            let Some(entry) = cx.raft.unwritten(Index(index)) else { break };
            if entry.weight() > budget_bytes && !entries.is_empty() {
                break;
            }
            budget_bytes = budget_bytes.saturating_sub(entry.weight());
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    /// Responds to a peer that has lost the entries in `missing` to corruption, by offering copies
    /// from the local log. If this member cannot supply the first missing entry, the offer has no
    /// entries and names only the last entry of the local log.
    pub(crate) fn on_repair_request(
        &self,
        cx: &Context,
        from: MemberId,
        missing: RangeInclusive<Index>,
    ) {
        let first = *missing.start();
        let offer = self
            .repair_offer(cx, first, *missing.end())
            .filter(|candidate| !candidate.entries.is_empty());
        let offer = offer.unwrap_or(RepairOffer { before: self.wal.last(), ..Default::default() });

        tracing::info!(
            node = cx.config.node,
            to = from.node.0,
            first = first.0,
            entries = offer.entries.len(),
            "offering entries for the repair of a corrupt log"
        );
        probe::emit(|| Probe::RepairOffered);
        cx.send_control(from.node, &ControlMessage::RepairOffer(offer));
    }

    /// Builds an offer of entries for a peer that repairs its corrupt log. The offer holds the
    /// locally durable entries from `first` to `last`, as many as fit in one control message. It is
    /// marked as committed only if this member is the leader and knows that all of these entries
    /// are committed. Returns `None` if the local log cannot supply the range.
    fn repair_offer(&self, cx: &Context, first: Index, last: Index) -> Option<RepairOffer> {
        let status = cx.raft.status();
        let last = last.min(status.durable);
        let prev_index = first.prev();
        let term = self.wal.term(prev_index).filter(|_| first <= last)?;

        let budget_bytes =
            cx.config.control_message_bytes_max().saturating_sub(RepairOffer::HEADER_BYTES) as u64;
        // An entry's weight exceeds its encoded length, so the entries fit in the message.
        let read_bytes_max = limit::value(Limit::LogReadBytes, budget_bytes);
        let mut entries = self.wal.entries(first..=last, read_bytes_max).ok()?;
        // The log returns the first entry even if it alone exceeds the budget.
        entries.retain(|entry| entry.weight() <= budget_bytes);

        // An offer without entries ends at index 0.
        let end = entries.last().map_or(Index(0), |entry| entry.id.index);
        // A leader's commit index is authoritative only once an entry of its own term is committed.
        let is_commit_current =
            cx.is_leader() && self.wal.term(status.committed) == Some(status.term);
        let committed = is_commit_current && end <= status.committed;
        Some(RepairOffer { committed, before: EntryId::new(term, prev_index), entries })
    }
}

/// Outgoing messages that must not be sent until the given log write is durable.
struct HeldMessages {
    write: WriteNumber,
    messages: Vec<Message>,
}

/// Whether the disk is full or stalled, and for how long. All times are in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DiskHealth {
    now: u64,
    full_since: Option<u64>,
    stalled_ms: Option<u64>,
}

impl DiskHealth {
    const fn is_full(&self) -> bool {
        self.full_since.is_some()
    }

    /// The disk's state for the member's status. A full disk takes precedence over a stall.
    const fn status(&self) -> DiskStatus {
        match (self.full_since, self.stalled_ms) {
            (Some(since), _) => DiskStatus { state: DiskState::Full, for_ms: self.now - since },
            (None, None) => DiskStatus { state: DiskState::Ok, for_ms: 0 },
            (None, Some(for_ms)) => DiskStatus { state: DiskState::Stalled, for_ms },
        }
    }
}

/// Converts a write-ahead log error into the reason for stopping. After such an error, the member
/// can no longer guarantee durability.
pub(crate) fn wal_failure(error: &holm_wal::Error) -> Stop {
    Stop::Disk(error.to_string())
}
