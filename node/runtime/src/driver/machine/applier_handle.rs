//! The driver's side of applying committed entries.
//!
//! The state machine runs in a separate task, the applier. `ApplierHandle` sends batches of
//! committed entries to that task, each command with the response channel of its local caller, and
//! tracks the applier's progress. The number of bytes in flight is bounded.

use super::stamper::Stamper;
use crate::config::environment::Clock;
use crate::config::metrics::MetricsRecorder;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::messages::identity::Contents;
use crate::state::applier::{
    AnyReplica, ApplierShared, ApplierTask, Batch, Channels, CommittedCommand, Report, StateCopy,
    Work,
};
use crate::state::envelope::{Body, Dedup, Envelope};
use crate::state::replica::stamps::{Hashed, ReplayCheck, StampRequest};
use crate::state::reply::{Proposer, ReadAttempt, Watcher};
use crate::state::system::Command;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    Entry, EntryId, EntryKind, Index, LogTime, RequestNumber, SnapshotMeta, Term,
};
use holm_wal::Snapshot;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{mpsc, oneshot};

/// The maximum number of bytes that were sent to the applier and are not applied yet. The last
/// batch may exceed this limit.
const IN_FLIGHT_BYTES_MAX: u64 = 4 << 20;
/// The maximum size of one batch, in bytes. A single entry may exceed this limit.
const BATCH_BYTES_MAX: u64 = 256 << 10;
/// The number of bytes that each entry counts in addition to its data. It covers the header and the
/// padding of its record in the log.
const ENTRY_OVERHEAD_BYTES: u64 = 48;

/// Where the application keeps its state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateKind {
    Memory,
    Database,
}

/// The reason why a state gets no entries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// The state is new, and was not yet compared with the cluster's initial state.
    Unchecked,
    /// The state must load a full snapshot first.
    Lost,
}

/// The applier's position in its work. It changes with each command and each work item.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    finished_items: u64,
    current_index: u64,
}

/// The local callers that wait for their commands to be applied.
pub(crate) trait PendingProposals {
    /// Removes a proposal that is about to be applied, and returns its caller's response channel.
    fn take_proposer(&mut self, number: RequestNumber) -> Option<Proposer>;

    /// Fails the pending proposals of terms before `term`, after an entry of `term` was committed.
    /// Terms never decrease within a log (Raft paper §5.3), so these proposals can no longer take
    /// effect.
    fn fail_before_term(&mut self, term: Term);
}

/// The driver's handle to the applier task. It tracks how much of the log is committed, sent to the
/// applier, and applied.
pub(crate) struct ApplierHandle {
    state_kind: StateKind,
    hold: Option<Hold>,
    /// The database's last entry, while the replay up to it may still fail for lack of a receipt.
    uncertain_replay_end: Option<Index>,
    /// The number of work items that were sent, and that number before the latest snapshot.
    work_count: AtomicU64,
    work_before_restore: Option<u64>,
    /// The highest index that is known to be committed and is durable on this member.
    committed: Index,
    /// The highest index that may have been applied before the last restart. Reads wait for this
    /// index, so that they never observe an older state than before the restart.
    read_floor: Index,
    /// The index of the last entry that was sent to the applier.
    sent: Index,
    /// The term of the last entry that was sent to the applier, or 0 if none was sent since the
    /// process started.
    sent_term: Term,
    /// The log time of that entry, or 0 likewise.
    sent_time: LogTime,
    /// The index of the last applied entry.
    applied: Index,
    /// The first entry since the start of the process that calls the state machine.
    first_use: Option<Index>,
    /// The number of bytes that were sent to the applier and are not applied yet.
    in_flight_bytes: u64,
    /// The number of bytes that were sent to the applier since the newest snapshot was started.
    bytes_since_snapshot: u64,
    work: mpsc::UnboundedSender<Work>,
    shared: ApplierShared,
    task: ApplierTask,
}

impl ApplierHandle {
    /// Starts the applier task, which runs the state machine, on `replica`. The replica's state
    /// already includes all entries up to `applied`. `read_floor` is the highest index that may
    /// have been applied before the last restart; local reads wait for that index.
    pub(crate) fn start(
        node: u64,
        replica: Box<dyn AnyReplica>,
        state_kind: StateKind,
        applied: Index,
        read_floor: Index,
        clock: Arc<dyn Clock>,
        metrics: Arc<MetricsRecorder>,
    ) -> (Self, mpsc::UnboundedReceiver<Report>) {
        let (work, work_receiver) = mpsc::unbounded_channel();
        let (reports, report_receiver) = mpsc::unbounded_channel();
        let shared = ApplierShared::default();
        let channels =
            Channels { node, work: work_receiver, reports, shared: shared.clone(), clock, metrics };
        let task = replica.start(applied, channels);

        let handle = Self {
            state_kind,
            hold: None,
            uncertain_replay_end: None,
            work_count: AtomicU64::new(0),
            work_before_restore: None,
            committed: applied,
            read_floor,
            sent: applied,
            sent_term: Term(0),
            sent_time: LogTime(0),
            applied,
            first_use: None,
            in_flight_bytes: 0,
            bytes_since_snapshot: 0,
            work,
            shared,
            task,
        };
        (handle, report_receiver)
    }

    pub(crate) const fn state_kind(&self) -> StateKind {
        self.state_kind
    }

    /// Stops sending committed entries to the application's database for the reason `hold`, or
    /// resumes with `None`. Panics if an entry was already sent.
    pub(crate) fn set_hold(&mut self, hold: Option<Hold>) {
        assert_eq!(self.sent, Index(0), "only an unused database is held");
        self.hold = hold;
        if self.is_database_lost() {
            // Reads must wait for the snapshot that replaces the database. Until then, nothing is
            // applied, so any index above 0 holds them back.
            self.read_floor = self.read_floor.max(Index(1));
        }
    }

    /// Allows for missing receipts in the replay up to `end`, the database's last entry. Until the
    /// replay has succeeded, the applier gets no later entries, and no work that needs the state.
    pub(crate) fn expect_missing_receipts(&mut self, end: Index) {
        self.uncertain_replay_end = Some(end).filter(|end| *end > self.applied);
    }

    pub(crate) const fn uncertain_replay_end(&self) -> Option<Index> {
        self.uncertain_replay_end
    }

    /// Whether a member that has just started passes through the state at `index` without a leader.
    pub(crate) fn will_replay(&self, cx: &Context, index: Index) -> bool {
        self.hold.is_none() && (self.applied..=cx.raft.status_summary().committed).contains(&index)
    }

    /// Has the applier compare its replay with a stamp.
    pub(crate) fn check_replay(&self, check: ReplayCheck) {
        self.send(Work::CheckReplay(Box::new(check)));
    }

    pub(crate) fn stamp(&self, request: StampRequest) {
        self.send(Work::Stamp(request));
    }

    pub(crate) fn poll_watchers(&self) {
        self.send(Work::PollWatchers);
    }

    /// Treats the database as lost, unless the leader's snapshot is already about to replace it.
    pub(crate) const fn on_receipt_missing(&mut self) {
        if self.uncertain_replay_end.is_some() {
            self.hold = Some(Hold::Lost);
        }
    }

    /// Requests a copy of a new database, whose contents may exist nowhere else.
    pub(crate) fn preserve(&self, contents: Contents) {
        self.send(Work::Preserve(contents));
    }

    /// Whether a state in memory waits for a copy, because the cluster began with another one.
    pub(crate) fn has_other_initial_state(&self) -> bool {
        self.state_kind == StateKind::Memory && self.is_database_lost()
    }

    pub(crate) fn is_database_lost(&self) -> bool {
        self.hold == Some(Hold::Lost)
    }

    /// Returns the applier's position in its work, or `None` if the applier is idle.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let finished_items = self.shared.finished.load(Ordering::Relaxed);
        if finished_items >= self.work_count.load(Ordering::Relaxed) {
            return None;
        }

        let current_index = self.shared.current_index.load(Ordering::Relaxed);
        Some(Progress { finished_items, current_index })
    }

    /// Whether the applier's current work item is a snapshot from another member.
    pub(crate) fn is_loading(&self) -> bool {
        self.work_before_restore == Some(self.shared.finished.load(Ordering::Relaxed))
    }

    /// Requests a view of the database for a follower.
    pub(crate) fn export(&self, meta: SnapshotMeta) {
        self.send(Work::Export(meta));
    }

    /// Lets a database overwrite its receipts (its records of applied entries and their replies)
    /// up to `index`. The oldest snapshot ends there, so those entries are never replayed.
    pub(crate) fn release_receipts(&self, index: Index) {
        if self.state_kind == StateKind::Database {
            self.send(Work::ReleaseReceipts(index));
        }
    }

    /// Whether an entry has called the state machine since the start of the process.
    pub(crate) fn has_used_state(&self) -> bool {
        self.first_use.is_some_and(|index| index <= self.applied)
    }

    /// Has the state machine report its next expiry. A state that is still to be loaded or to get
    /// its first entry does so by itself afterwards.
    pub(crate) fn publish_expiry(&self) {
        if self.hold.is_none() && self.sent > Index(0) {
            self.send(Work::PublishExpiry);
        }
    }

    /// Whether the applier has received entries that it has not applied yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.applied < self.sent
    }

    /// The number of callers that wait for the applier.
    pub(crate) fn waiting_callers(&self) -> usize {
        self.shared.waiting_callers.load(Ordering::Relaxed)
    }

    /// Whether any watcher waits for a change of the state.
    pub(crate) fn has_watchers(&self) -> bool {
        self.shared.has_watchers.load(Ordering::Relaxed)
    }

    /// Queues a group of reads, which the applier serves after all entries that were sent before.
    pub(crate) fn read(&self, group: Vec<ReadAttempt>) {
        self.shared.waiting_callers.fetch_add(group.len(), Ordering::Relaxed);
        self.send(Work::Read(group.into_iter()));
    }

    /// Registers a watcher, which inspects the state after each change until it finds a result. The
    /// watcher never sees a state that is older than the state before the last restart.
    pub(crate) fn watch(&self, watcher: Box<dyn Watcher>) {
        self.send(Work::Watch(self.read_floor, watcher));
    }

    /// Requests a frozen copy of the state for a new snapshot.
    pub(crate) fn freeze(&mut self, meta: SnapshotMeta) {
        self.bytes_since_snapshot = 0;
        self.send(Work::Freeze(meta));
    }

    /// Requests a copy of the state that includes all entries sent to the applier so far.
    pub(crate) fn copy(&self, meta: SnapshotMeta, reply: oneshot::Sender<Option<StateCopy>>) {
        self.send(Work::Copy(meta, reply));
    }

    /// Has the applier task replace the state with the content of a snapshot. The snapshot's
    /// entries then count as committed and as sent to the applier.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.sent = snapshot.meta.last.index;
        self.sent_time = snapshot.meta.time;
        self.hold = None;
        self.uncertain_replay_end = None;
        self.committed = self.committed.max(self.sent);
        self.work_before_restore = Some(self.work_count.load(Ordering::Relaxed));

        self.bytes_since_snapshot = 0;
        self.send(Work::Restore(snapshot));
    }

    fn send(&self, work: Work) {
        // Each read counts, so that a long group of them does not look like a stall.
        let items = if let Work::Read(group) = &work { group.len() as u64 } else { 1 };
        self.work_count.fetch_add(items, Ordering::Relaxed);

        // If the applier task has ended, its report channel is closed too, which stops the driver.
        let _ = self.work.send(work);
    }

    /// Returns the reason why the applier task has ended: the state machine panicked, or the
    /// runtime is shutting down.
    pub(crate) fn stop_reason(&self) -> Stop {
        if !self.shared.panicked.load(Ordering::Relaxed) {
            return Stop::Shutdown;
        }

        // `current_index` is the index of the command that was being applied, or 0 if there was
        // none.
        let location = match self.shared.current_index.load(Ordering::Relaxed) {
            0 => String::new(),
            index => format!(" at the command with index {index}"),
        };
        Stop::Fault(format!("the state machine panicked{location}; see its message"))
    }

    /// Stops the applier task: discards queued work, and waits for the work in progress. Returns
    /// the hash of its last state, if the member `needs_last_stamp`.
    pub(crate) async fn stop(self, needs_last_stamp: bool) -> Option<Hashed> {
        self.shared.needs_last_stamp.store(needs_last_stamp, Ordering::Relaxed);
        self.shared.stopping.store(true, Ordering::Relaxed);
        drop(self.work);
        // The panic hook has already reported any panic.
        self.task.await.ok()?
    }

    /// The highest index that is known to be committed and is durable on this member.
    pub(crate) const fn committed(&self) -> Index {
        self.committed
    }

    /// The index of the last entry that was sent to the applier, which any further work will thus
    /// find applied. It is 0 during a replay that may fail.
    pub(crate) const fn sent(&self) -> Index {
        if self.uncertain_replay_end.is_some() { Index(0) } else { self.sent }
    }

    /// The index of the last applied entry.
    pub(crate) const fn applied(&self) -> Index {
        self.applied
    }

    /// The highest index that may have been applied before the last restart.
    pub(crate) const fn read_floor(&self) -> Index {
        self.read_floor
    }

    /// The number of bytes that were sent to the applier since the newest snapshot was started.
    pub(crate) const fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    /// Records that the applier has applied a batch of `bytes` bytes that ends at the index `to`.
    /// `receipt_bytes` is the size of the records that a database has stored about the batch. They
    /// count like log entries towards the next snapshot, which makes them obsolete.
    pub(crate) fn record_applied(&mut self, to: Index, bytes: u64, receipt_bytes: u64) {
        self.bytes_since_snapshot += receipt_bytes;
        self.applied = self.applied.max(to);
        self.in_flight_bytes -= bytes;
        self.uncertain_replay_end = self.uncertain_replay_end.filter(|end| *end > to);
    }

    /// Records that a snapshot could not be saved. Starting the snapshot had reset the count of log
    /// bytes since the last snapshot, so this call adds those `bytes` back.
    pub(crate) const fn on_snapshot_failed(&mut self, bytes: u64) {
        self.bytes_since_snapshot += bytes;
    }

    /// Records that all entries up to `to` are committed and durable on this member.
    pub(crate) const fn on_committed(&mut self, to: Index) {
        self.committed = to;
    }

    /// Sends committed entries to the applier until the in-flight limit is reached.
    pub(crate) fn apply_committed(
        &mut self,
        cx: &Context,
        log: &mut LogWriter,
        pending: &mut impl PendingProposals,
        stamper: &mut Stamper,
    ) -> Result<(), Stop> {
        let last = self.uncertain_replay_end.map_or(self.committed, |end| end.min(self.committed));
        while self.sent < last
            && self.hold.is_none()
            && !limit::is_reached(Limit::ApplierBytes, self.in_flight_bytes, IN_FLIGHT_BYTES_MAX)
        {
            let range = self.sent.next()..=last;
            let mut entries =
                log.read_entries(range, limit::value(Limit::ApplyBatchBytes, BATCH_BYTES_MAX))?;

            // A database can be hashed only between two batches.
            if let Some(count) = stamper.find_window_end(cx, self.sent_time, &entries) {
                let next_window = entries.split_off(count);
                if count > 0 {
                    self.apply_batch(cx, pending, entries)?;
                }
                self.stamp(stamper.start_at_window_end(cx, self.sent));
                entries = next_window;
            }

            // This call advances `self.sent` and adds to `self.in_flight_bytes`.
            self.apply_batch(cx, pending, entries)?;
            log.evict_cached_through(self.sent);
            limit::is_hit(Limit::ApplyBatchBytes, self.sent < last);
        }

        Ok(())
    }

    /// Sends consecutive committed entries to the applier task as one batch. When an entry of a new
    /// term is reached, the proposals that are still pending from earlier terms can no longer be
    /// committed, so their callers get an error.
    fn apply_batch(
        &mut self,
        cx: &Context,
        pending: &mut impl PendingProposals,
        entries: Vec<Entry>,
    ) -> Result<(), Stop> {
        let commands = Vec::with_capacity(entries.len());
        let may_lack_receipts = self.uncertain_replay_end.is_some();
        // `to` and `time` are placeholders until the loop sets them to those of the last entry.
        let mut batch =
            Batch { commands, to: EntryId::ZERO, time: LogTime(0), bytes: 0, may_lack_receipts };

        for entry in entries {
            let index = entry.id.index;
            assert_eq!(index, self.sent.next(), "entries are applied in order, exactly once");
            probe::emit(|| Probe::Committed { node: cx.me.node, entry: &entry });

            batch.bytes += ENTRY_OVERHEAD_BYTES + entry.data.len() as u64;
            batch.to = entry.id;
            batch.time = entry.time;
            self.sent = index;
            self.sent_time = entry.time;

            if entry.id.term > self.sent_term {
                self.sent_term = entry.id.term;
                cx.system.on_committed(entry.id);
                pending.fail_before_term(entry.id.term);
            }
            if entry.kind == EntryKind::Command {
                batch.commands.push(self.decode_command(cx, pending, entry)?);
            }
        }

        let callers = batch.commands.iter().filter(|command| command.reply.is_some()).count();
        self.shared.waiting_callers.fetch_add(callers, Ordering::Relaxed);
        self.in_flight_bytes += batch.bytes;
        self.bytes_since_snapshot += batch.bytes;
        self.send(Work::Apply(batch));
        Ok(())
    }

    /// Decodes a command entry. If this process proposed the command, attaches the response channel
    /// of the waiting caller.
    fn decode_command(
        &mut self,
        cx: &Context,
        pending: &mut impl PendingProposals,
        entry: Entry,
    ) -> Result<CommittedCommand, Stop> {
        let index = entry.id.index;
        let undecodable = || {
            let reason = "it cannot be decoded; run the build that wrote it";
            Stop::Fault(format!("the command at index {index} is of another format: {reason}"))
        };
        let envelope = Envelope::decode(entry.data).ok_or_else(undecodable)?;
        if self.first_use.is_none() && calls_state_machine(&envelope) {
            self.first_use = Some(index);
        }

        // The boot id identifies the process that proposed the command.
        let is_local = envelope.boot == cx.boot_id;
        let reply = if is_local { pending.take_proposer(envelope.number) } else { None };
        Ok(CommittedCommand { id: entry.id, time: entry.time, envelope, reply })
    }
}

fn calls_state_machine(envelope: &Envelope) -> bool {
    match &envelope.body {
        Body::System(encoded) => matches!(
            Command::decode(encoded),
            Ok(Command::AdvanceClock | Command::RaiseVersion(_) | Command::SetInitialVersion(_))
        ),
        _ => !matches!(envelope.dedup, Dedup::OpensSession { .. }),
    }
}
