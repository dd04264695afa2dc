//! The applier task, which owns the replicated state. `Applier` applies committed commands, sends
//! their replies, serves reads, and takes and restores snapshots. Work comes from the driver, the
//! task that runs the Raft core, and is processed in order. A slow command does not block the
//! driver.
//!
//! The async runtime may have a single thread, which must also send heartbeats. Therefore work on
//! the whole state (snapshot, backup copy, restore) runs on a blocking thread. Commands, reads
//! and watches run there too, unless the state machine declares them quick and the previous work
//! item took less than `SLOW_MS`.

use crate::StateMachine;
use crate::config::blocking::run_blocking;
use crate::config::environment::Clock;
use crate::config::metrics::MetricsRecorder;
use crate::legacy::state_name;
use crate::messages::identity::{Contents, Identity};
use crate::state::envelope::{Body, Dedup, Envelope};
use crate::state::replica::database::Home;
use crate::state::replica::frozen::EncodeFn;
use crate::state::replica::stamps::{Hashed, ReplayCheck, StampRequest};
use crate::state::replica::{Replica, ReplicaError};
use crate::state::reply::{ProposalResult, Proposer, ReadAttempt, Response, Watcher};
use bytes::Bytes;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{EntryId, Index, LogTime, SnapshotMeta, bug};
use holm_state::machine::{Position, STORE_NAME};
use holm_state::stamp::executable_id;
use holm_wal::{Disk, Snapshot};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::Span;

/// A work item that takes at least this many milliseconds counts as slow.
const SLOW_MS: u64 = 2;
/// The number of commands whose memory the state machine may prefetch at a time.
const PREFETCH_COMMANDS: usize = 32;
/// The time for which callers wait for the copy or `sync` of a snapshot, in milliseconds.
const FREEZE_MS_MAX: u64 = 600_000;
/// The same for the copy or `view` of a backup or a hash. Another member can often step in.
const VIEW_MS_MAX: u64 = 60_000;

/// A work item that the driver sends to the applier.
pub(crate) enum Work {
    Apply(Batch),
    /// Run a group of reads, which is not empty, against the current state.
    Read(std::vec::IntoIter<ReadAttempt>),
    /// Poll a watcher once this index is applied, and again after each change, until the watcher
    /// stops waiting.
    Watch(Index, Box<dyn Watcher>),
    /// Take a snapshot.
    Freeze(SnapshotMeta),
    /// Copy the state for a backup. The metadata names the last applied entry.
    Copy(SnapshotMeta, oneshot::Sender<Option<StateCopy>>),
    /// Copy a database for a follower.
    Export(SnapshotMeta),
    /// Replace the state with a snapshot received from the leader.
    Restore(Snapshot),
    /// Save the contents of a new database to a file.
    Preserve(Contents),
    /// The oldest retained snapshot now ends at this index.
    ReleaseReceipts(Index),
    /// Ask the state machine for its next expiry.
    PublishExpiry,
    /// Hash the state in the background.
    Stamp(StampRequest),
    /// Compare the state with a stamp of the previous run, once that stamp's entry is applied.
    CheckReplay(Box<ReplayCheck>),
    /// Poll the watchers, because the member is no longer outvoted.
    PollWatchers,
}

/// A batch of committed commands. The batch advances the applied index to `to`.
pub(crate) struct Batch {
    pub(crate) commands: Vec<CommittedCommand>,
    pub(crate) to: EntryId,
    /// The log time of the entry at `to`, which need not be a command.
    pub(crate) time: LogTime,
    /// The total size of the commands, in bytes.
    pub(crate) bytes: u64,
    /// Whether the database may have overwritten the receipts of these entries.
    pub(crate) may_lack_receipts: bool,
}

/// A committed command.
pub(crate) struct CommittedCommand {
    pub(crate) id: EntryId,
    pub(crate) time: LogTime,
    pub(crate) envelope: Envelope,
    /// The waiting caller, if the command was proposed on this member.
    pub(crate) reply: Option<Proposer>,
}

/// A frozen copy of the state as of the entry that `meta` names. The time that `encode` takes grows
/// with the size of the state.
pub(crate) struct StateCopy {
    pub(crate) meta: SnapshotMeta,
    pub(crate) encode: EncodeFn,
}

/// A message from the applier to the driver.
pub(crate) enum Report {
    /// The log is applied up to index `to`. `bytes` is the size of the applied batch, and
    /// `receipt_bytes` the size of the receipts that a database has stored for it.
    Applied { to: Index, bytes: u64, receipt_bytes: u64 },
    /// The frozen state for a requested snapshot.
    Frozen(StateCopy),
    /// The view of a database for a follower.
    Exported(StateCopy),
    /// A replay can't continue, so the applier skips all batches until it gets a snapshot.
    ReceiptMissing,
    /// The replay has reached the entry of the stored stamp, and was not refused.
    ReplayChecked,
    /// The replica has failed, so the applier has stopped.
    Failed(ReplicaError),
}

/// Counters and flags that the applier shares with the driver.
#[derive(Clone, Default)]
pub(crate) struct ApplierShared {
    /// The number of callers waiting for work that was sent to the applier.
    pub(crate) waiting_callers: Arc<AtomicUsize>,
    /// Whether any watcher waits for a change of the state.
    pub(crate) has_watchers: Arc<AtomicBool>,
    /// When set, the applier skips all work that it has not started.
    pub(crate) stopping: Arc<AtomicBool>,
    /// The index of the command being applied, or 0 between batches. Used to name the command after
    /// a panic.
    pub(crate) current_index: Arc<AtomicU64>,
    /// The number of finished work items.
    pub(crate) finished: Arc<AtomicU64>,
    /// Whether the applier's task is to end with a hash of its state.
    pub(crate) needs_last_stamp: Arc<AtomicBool>,
    /// Set if the applier has panicked.
    pub(crate) panicked: Arc<AtomicBool>,
}

/// The applier's connections to the driver.
pub(crate) struct Channels {
    /// The member's id.
    pub(crate) node: u64,
    pub(crate) work: mpsc::UnboundedReceiver<Work>,
    pub(crate) reports: mpsc::UnboundedSender<Report>,
    pub(crate) shared: ApplierShared,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<MetricsRecorder>,
}

impl Drop for Channels {
    /// Records whether the applier is panicking. This runs before the `reports` channel closes, so
    /// the flag is set by the time the driver notices that the applier has ended.
    fn drop(&mut self) {
        self.shared.panicked.store(std::thread::panicking(), Ordering::Relaxed);
    }
}

/// The applier's task. Its result is the hash for the member's last stamp, if one was needed.
pub(crate) type ApplierTask = JoinHandle<Option<Hashed>>;

/// A [`Replica`] with the type of its state machine erased.
pub(crate) trait AnyReplica: Send {
    /// Returns the id of the executable, if the state machine makes stamps. This function blocks.
    fn executable(&self) -> Option<u32> {
        None
    }

    /// See [`Replica::identify`].
    fn identify(&mut self, _: &Arc<dyn Disk>) -> Result<Identity, ReplicaError> {
        Ok(Identity::default())
    }

    /// See [`Replica::preserve`].
    fn preserve(&mut self, _: &Arc<dyn Disk>, _: Contents) -> Result<(), ReplicaError> {
        Ok(())
    }

    /// See [`Replica::copy_initial`].
    fn copy_initial(&self) -> Result<Bytes, ReplicaError> {
        Ok(Bytes::new())
    }

    /// See [`Replica::replace_initial`].
    fn replace_initial(&mut self, _: &[u8]) -> Result<(), ReplicaError> {
        Ok(())
    }

    /// See [`Replica::open`].
    fn open(
        &mut self,
        home: Home,
        snapshot: Option<&Snapshot>,
    ) -> Result<Option<EntryId>, ReplicaError>;

    /// Spawns the applier task, which takes ownership of the replica. `applied` is the replica's
    /// applied index.
    fn start(self: Box<Self>, applied: Index, channels: Channels) -> ApplierTask;
}

impl<S: StateMachine> AnyReplica for Replica<S> {
    fn executable(&self) -> Option<u32> {
        (state_name::<S>() != STORE_NAME).then(executable_id::<S>)
    }

    fn identify(&mut self, disk: &Arc<dyn Disk>) -> Result<Identity, ReplicaError> {
        Self::identify(self, disk)
    }

    fn preserve(&mut self, disk: &Arc<dyn Disk>, contents: Contents) -> Result<(), ReplicaError> {
        Self::preserve(self, disk, contents)
    }

    fn copy_initial(&self) -> Result<Bytes, ReplicaError> {
        Self::copy_initial(self)
    }

    fn replace_initial(&mut self, copy: &[u8]) -> Result<(), ReplicaError> {
        Self::replace_initial(self, copy)
    }

    fn open(
        &mut self,
        home: Home,
        snapshot: Option<&Snapshot>,
    ) -> Result<Option<EntryId>, ReplicaError> {
        let snapshot =
            snapshot.map(|Snapshot { meta, data, .. }| (&data[..], meta.last.index, meta.time));
        Self::open(self, home, snapshot)
    }

    fn start(self: Box<Self>, applied: Index, channels: Channels) -> ApplierTask {
        self.publish_size();
        self.system.has_database.store(self.is_durable(), Ordering::Relaxed);

        let applier = Applier {
            replica: *self,
            applied,
            watchers: Vec::new(),
            uncommitted: Vec::new(),
            needs_snapshot: false,
            replay_check: None,
            has_failed: false,
            unfinished: None,
            relay: None,
            span: Span::none(),
            channels,
        };
        tokio::task::spawn(applier.run())
    }
}

struct Applier<S: StateMachine> {
    replica: Replica<S>,
    /// The index of the last applied entry.
    applied: Index,
    /// The waiting watchers, each with the index that must be applied before the watcher is polled.
    watchers: Vec<(Index, Box<dyn Watcher>)>,
    /// The results that wait for the commit of the database's transaction.
    uncommitted: Vec<(Proposer, ProposalResult<S::Reply>)>,
    /// Whether a replay has ended at a missing receipt.
    needs_snapshot: bool,
    /// The stamp of the previous run, until the replay has reached its entry.
    replay_check: Option<Box<ReplayCheck>>,
    /// Whether an error has left the state incomplete or wrong.
    has_failed: bool,
    /// The rest of a group of reads that has turned out to be slow. It is the next work item.
    unfinished: Option<Work>,
    /// While the applier runs on a blocking thread, its task wakes the callers.
    relay: Option<mpsc::UnboundedSender<Response>>,
    /// Gives the member's id to the application's log lines.
    span: Span,
    channels: Channels,
}

/// Classifies the duration of the latest work item.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Quick,
    Slow,
}

impl<S: StateMachine> Applier<S> {
    /// Processes work until the driver closes the channel. Each work item runs inline on the async
    /// runtime, or on a blocking thread if the item may be slow.
    async fn run(mut self) -> Option<Hashed> {
        // Only this task creates the span, so that it keeps none of the caller of `open` alive. A
        // span of a lower level would be missing from the warnings of a filtered log.
        self.span = tracing::error_span!("member", node = self.channels.node);

        let (relay, mut responses) = mpsc::unbounded_channel();
        let mut pace = Pace::Quick;
        let mut next = self.channels.work.recv().await;
        while let Some(work) = next.take() {
            // Simulated computation takes no time, so an applier would never fall behind.
            #[cfg(madsim)]
            if let delay @ 1.. = limit::value(Limit::ApplierDelayMs, 0)
                && matches!(work, Work::Apply(_))
            {
                limit::record_hit(Limit::ApplierDelayMs);
                tokio::time::sleep(std::time::Duration::from_millis(delay)).await;
            }
            #[cfg(madsim)]
            crate::config::blocking::simulate_hang("hang-applier").await;

            if pace == Pace::Slow || self.may_block(&work) {
                self.relay = Some(relay.clone());
                #[allow(
                    deprecated,
                    reason = "the simulator's tokio deprecates `spawn_blocking` and runs the closure inline"
                )]
                let blocking = tokio::task::spawn_blocking(move || {
                    let (pace, next) = self.execute_blocking(work);
                    (self, pace, next)
                });
                // If the work panicked, the state is lost. Returning closes the `reports` channel,
                // which tells the driver task that the applier has ended.
                (self, pace, next) = relay_until(blocking, &mut responses).await.ok()?;
                self.relay = None;
            } else {
                pace = self.execute(work);
                next = self.unfinished.take();
                if pace == Pace::Slow {
                    // Yield, because tasks that were woken meanwhile may be waiting for this
                    // thread.
                    tokio::task::yield_now().await;
                }
            }

            if next.is_none() {
                next = self.channels.work.recv().await;
            }
        }

        if self.replica.is_durable() {
            // Closing a database may block.
            run_blocking(move || drop(self)).await;
            return None;
        }

        // A state that has not passed the check must not replace the stored stamp.
        let is_needed = self.channels.shared.needs_last_stamp.load(Ordering::Relaxed);
        if !is_needed || self.has_failed || self.replay_check.is_some() {
            return None;
        }
        Some(run_blocking(move || self.replica.stamp_job(self.applied, false)()).await)
    }

    /// Executes `work`, and then queued work for as long as that may block too, which saves two
    /// thread wake-ups per item. Also returns the first item that was taken but not executed.
    fn execute_blocking(&mut self, mut work: Work) -> (Pace, Option<Work>) {
        loop {
            let pace = self.execute(work);
            match self.unfinished.take().or_else(|| self.channels.work.try_recv().ok()) {
                Some(next) if self.may_block(&next) => work = next,
                next => return (pace, next),
            }
        }
    }

    /// Returns whether `work` may be slow even though the previous work item was quick.
    fn may_block(&self, work: &Work) -> bool {
        match work {
            Work::Freeze(_) | Work::Copy(..) | Work::Export(_) | Work::Restore(_) => true,
            Work::Preserve(_) | Work::Stamp(_) | Work::CheckReplay(_) => true,
            Work::ReleaseReceipts(_) => false,
            Work::Apply(batch) => {
                let envelopes = || batch.commands.iter().map(|command| &command.envelope);

                self.replica.state.may_block(Position::of(batch.to.index, batch.time))
                    || self.replay_check.is_some()
                    || envelopes().any(|envelope| self.is_hash_requested(envelope))
                    || envelopes().any(Replica::<S>::is_slow)
                    || self.replica.batch_expires_many_replies(envelopes(), batch.time)
            }
            Work::Read(_) | Work::Watch(..) | Work::PublishExpiry | Work::PollWatchers => {
                self.replica.reads_may_block()
            }
        }
    }

    /// Executes one work item, and returns whether the item was quick or slow. Any error stops the
    /// applier and is reported to the driver.
    fn execute(&mut self, work: Work) -> Pace {
        if self.channels.shared.stopping.load(Ordering::Relaxed) {
            return Pace::Quick;
        }

        let start_time = self.channels.clock.now();
        let span = std::mem::replace(&mut self.span, Span::none());
        let result = span.in_scope(|| self.dispatch(work));
        self.span = span;

        // A transaction is still open only after an error, or if the member is stopping.
        self.replica.rollback();
        if let Err(error) = result {
            self.has_failed = true;
            self.channels.shared.stopping.store(true, Ordering::Relaxed);
            self.report(Report::Failed(error));
        }
        self.channels.shared.finished.fetch_add(1, Ordering::Relaxed);

        let elapsed_ms = self.channels.clock.now().saturating_sub(start_time);
        if limit::is_reached(Limit::QuickWorkMs, elapsed_ms, SLOW_MS) {
            Pace::Slow
        } else {
            Pace::Quick
        }
    }

    /// Performs one work item on the replica.
    fn dispatch(&mut self, work: Work) -> Result<(), ReplicaError> {
        match work {
            Work::Apply(batch) if batch.may_lack_receipts => self.try_replay(batch),
            Work::Apply(batch) => {
                let start_time = Instant::now();
                let result = self.apply(batch);
                self.channels.metrics.record_apply(start_time);
                result
            }
            Work::Read(group) => {
                self.read(group);
                Ok(())
            }
            Work::Watch(start_index, mut watcher) => {
                // A watcher waits for a condition on the state. `poll` evaluates the condition, and
                // returns `true` if the watcher must keep waiting.
                if start_index > self.applied
                    || self.replica.system.is_outvoted.load(Ordering::Relaxed)
                    || watcher.poll(&self.replica.state, self.applied)
                {
                    self.add_watcher(start_index, watcher);
                }
                Ok(())
            }

            // Copy the state for a snapshot. The copy is encoded later, outside this task.
            Work::Freeze(meta) => {
                let encode = self.slow_step(FREEZE_MS_MAX, Replica::copy_for_compaction)?;
                self.report(Report::Frozen(StateCopy { meta, encode }));
                Ok(())
            }
            // Copy the database for a follower.
            Work::Export(meta) => {
                let encode = self.replica.copy_whole();
                self.report(Report::Exported(StateCopy { meta, encode }));
                Ok(())
            }
            // The database may overwrite its records of the entries up to this index.
            Work::ReleaseReceipts(index) => {
                self.replica.release_receipts(index);
                Ok(())
            }
            // Copy the state for a backup.
            Work::Copy(mut meta, reply) => {
                bug!(BackupOfAnotherIndex => meta.last.index = meta.last.index.next());
                let encode = self.slow_step(VIEW_MS_MAX, Replica::copy_for_backup);
                // Sending fails only if the caller has stopped waiting.
                let _ = reply.send(Some(StateCopy { meta, encode }));
                Ok(())
            }
            Work::Preserve(contents) => self.replica.preserve(&self.replica.disk(), contents),
            Work::PublishExpiry => self.replica.publish_expiry(),
            Work::Restore(snapshot) => self.restore(&snapshot),

            Work::Stamp(request) => {
                self.stamp(request);
                Ok(())
            }
            Work::CheckReplay(check) => {
                self.replay_check = Some(check);
                self.check_replay_through(self.applied)
            }
            Work::PollWatchers => {
                self.poll_watchers();
                Ok(())
            }
        }
    }

    fn stamp(&mut self, StampRequest { is_tested, on_hashed }: StampRequest) {
        let index = self.applied;
        let job = self.slow_step(VIEW_MS_MAX, |replica| replica.stamp_job(index, is_tested));
        // Dropping the future detaches the job.
        drop(run_blocking(move || on_hashed(job())));
    }

    /// Compares the state with the previous run's stamp, if that belongs to an entry up to `index`.
    /// No command after the stamp's entry may have been applied.
    fn check_replay_through(&mut self, index: Index) -> Result<(), ReplicaError> {
        if let Some(check) = self.replay_check.take_if(|check| check.stamp.index <= index.0) {
            self.replica.check_replay(*check)?;
            self.report(Report::ReplayChecked);
        }
        Ok(())
    }

    /// Serves reads until the group ends, or has become too slow for the async runtime.
    fn read(&mut self, mut group: std::vec::IntoIter<ReadAttempt>) {
        let slow_at = self.channels.clock.now() + limit::value(Limit::QuickWorkMs, SLOW_MS);
        while let Some(read) = group.next() {
            self.release_caller();
            self.respond(read.serve(&self.replica.state, self.applied));
            if group.len() == 0 {
                return;
            }

            let shared = &self.channels.shared;
            if self.channels.clock.now() >= slow_at || shared.stopping.load(Ordering::Relaxed) {
                self.unfinished = Some(Work::Read(group));
                return;
            }

            // `execute` counts the last read.
            shared.finished.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn respond(&self, response: Response) {
        match &self.relay {
            // Sending fails only if the runtime is shutting down.
            Some(relay) => relay.send(response).unwrap_or_else(|unsent| unsent.0.deliver()),
            None => response.deliver(),
        }
    }

    /// Runs a step whose duration grows with the state, and which can't report progress. Calls on
    /// the whole state wait `ms_max` for it, even if it counts as a stall.
    fn slow_step<T>(&mut self, ms_max: u64, step: impl FnOnce(&mut Replica<S>) -> T) -> T {
        self.replica.system.slow_step_ms_max.store(ms_max, Ordering::Relaxed);
        let result = step(&mut self.replica);
        self.replica.system.slow_step_ms_max.store(0, Ordering::Relaxed);
        result
    }

    /// Replays a batch that the database already contains, as far as its receipts exist.
    fn try_replay(&mut self, batch: Batch) -> Result<(), ReplicaError> {
        let bytes = batch.bytes;
        if !self.needs_snapshot {
            let result = self.apply(batch);
            if !matches!(result, Err(ReplicaError::MissingReceipt(_))) {
                return result;
            }

            self.needs_snapshot = true;
            self.channels.shared.current_index.store(0, Ordering::Relaxed);
            self.report(Report::ReceiptMissing);
        }

        // A skipped batch is no longer in flight either.
        self.report_applied(bytes);
        Ok(())
    }

    /// Applies a batch of committed commands in order, then polls the watchers and reports the new
    /// applied index to the driver.
    fn apply(&mut self, mut batch: Batch) -> Result<(), ReplicaError> {
        bug!(AppliedOutOfOrder => if batch.commands.len() > 1 { batch.commands.swap(0, 1) });

        let mut commands = batch.commands.into_iter();
        while commands.len() > 0 {
            // Work in groups, so that the state machine can prefetch the memory of each group.
            let count = limit::value(Limit::PrefetchCommands, PREFETCH_COMMANDS);
            limit::is_hit(Limit::PrefetchCommands, commands.len() > count);
            let upcoming = commands.as_slice().iter().take(count);
            self.replica.prefetch(upcoming.map(|command| &command.envelope));

            for command in commands.by_ref().take(count) {
                if self.channels.shared.stopping.load(Ordering::Relaxed) {
                    return Ok(());
                }
                self.apply_command(command)?;
            }
        }

        // `current_index` names the running command in a panic report. 0 means that none is
        // running.
        self.channels.shared.current_index.store(0, Ordering::Relaxed);
        self.check_replay_through(batch.to.index)?;
        self.end_batch(batch.to, batch.time)?;
        self.poll_watchers();
        self.report_applied(batch.bytes);
        Ok(())
    }

    /// Commits the database's transaction, if any, up to the entry `last` with the log time `time`.
    /// Then sends the results that waited for that commit.
    fn end_batch(&mut self, last: EntryId, time: LogTime) -> Result<(), ReplicaError> {
        self.replica.end_batch(last, time)?;
        self.applied = last.index;

        for (reply, outcome) in std::mem::take(&mut self.uncommitted) {
            self.release_caller();
            self.respond(reply.response(outcome));
        }
        Ok(())
    }

    /// Applies one committed command and sends the result to the waiting caller, if any.
    fn apply_command(&mut self, command: CommittedCommand) -> Result<(), ReplicaError> {
        let CommittedCommand { id, time, envelope, reply } = command;
        self.check_replay_through(Index(id.index.0 - 1))?;
        self.channels.shared.current_index.store(id.index.0, Ordering::Relaxed);
        let outcome = self.replica.apply(&envelope, id.index, time)?;
        self.applied = id.index;
        self.replica.publish_size();
        if let Some(observe) = &mut self.replica.observer {
            observe(&self.replica.state, id.index);
        }

        match reply {
            // Reply only after the transaction has committed, because the caller may then query
            // the database through another connection.
            Some(reply) if self.replica.is_durable() => self.uncommitted.push((reply, outcome)),
            Some(reply) => {
                self.release_caller();
                self.respond(reply.response(outcome));
            }
            None => {}
        }

        self.hash_if_requested(&envelope, id, time)
    }

    /// Hashes the state in the background if the entry `id`, which was just applied, is the marker
    /// of a verification. All members hash at that entry, so that their states can be compared.
    fn hash_if_requested(
        &mut self,
        envelope: &Envelope,
        id: EntryId,
        time: LogTime,
    ) -> Result<(), ReplicaError> {
        let views = &self.replica.system.views;
        if let Some((sender, control)) =
            marker(envelope).and_then(|marker| views.begin_hash(marker))
        {
            // A database can only be hashed while no transaction is open.
            self.end_batch(id, time)?;

            let job = self.slow_step(VIEW_MS_MAX, |replica| replica.hash_job(control));
            let hash_and_send = move || {
                // Sending fails if the verification has been abandoned.
                let _ = sender.send(job().map(|hash| (id.index, hash)));
            };
            // Dropping the future detaches the job.
            drop(run_blocking(hash_and_send));
        }
        Ok(())
    }

    fn is_hash_requested(&self, envelope: &Envelope) -> bool {
        marker(envelope).is_some_and(|marker| self.replica.system.views.is_hash_requested(marker))
    }

    /// Replaces the state with `snapshot`, then polls the watchers and reports the new applied
    /// index.
    fn restore(&mut self, snapshot: &Snapshot) -> Result<(), ReplicaError> {
        let last = snapshot.meta.last.index;
        self.replica.install(&snapshot.data, last, snapshot.meta.time)?;
        self.applied = last;
        self.needs_snapshot = false;
        self.replay_check = None;
        self.replica.publish_size();

        self.poll_watchers();
        self.report_applied(0);
        Ok(())
    }

    /// Adds a waiting watcher, in amortized constant time.
    fn add_watcher(&mut self, start_index: Index, watcher: Box<dyn Watcher>) {
        // Without commands, nothing else drops abandoned watchers. Each scan leaves room for as
        // many additions as there are watchers left.
        if self.watchers.len() == self.watchers.capacity() {
            self.watchers.retain(|(_, watcher)| !watcher.is_abandoned());
            self.watchers.reserve(self.watchers.len());
        }

        self.watchers.push((start_index, watcher));
        self.channels.shared.has_watchers.store(true, Ordering::Relaxed);
    }

    /// Polls each watcher (a caller waiting for a condition on the state) whose start index has
    /// been applied, and drops the watchers that have finished.
    fn poll_watchers(&mut self) {
        bug!(WakeUpLost => return);
        if self.replica.system.is_outvoted.load(Ordering::Relaxed) {
            return;
        }

        // `poll` returns `true` while the watcher is still waiting.
        self.watchers.retain_mut(|(start_index, watcher)| {
            *start_index > self.applied || watcher.poll(&self.replica.state, self.applied)
        });
        self.channels.shared.has_watchers.store(!self.watchers.is_empty(), Ordering::Relaxed);
    }

    /// Decrements the number of callers that wait for the applier.
    fn release_caller(&self) {
        self.channels.shared.waiting_callers.fetch_sub(1, Ordering::Relaxed);
    }

    fn report_applied(&mut self, bytes: u64) {
        let receipt_bytes = self.replica.take_receipt_bytes();
        self.report(Report::Applied { to: self.applied, bytes, receipt_bytes });
    }

    fn report(&self, report: Report) {
        // Sending fails only if the driver has stopped.
        let _ = self.channels.reports.send(report);
    }
}

/// Delivers the `responses` of a `job` on a blocking thread until it ends. Those that are ready
/// together share one wake-up of the runtime, and none waits for a later, slow command.
async fn relay_until<T>(
    mut job: impl Future<Output = T> + Unpin,
    responses: &mut mpsc::UnboundedReceiver<Response>,
) -> T {
    loop {
        let output = tokio::select! {
            biased;
            output = &mut job => Some(output),
            Some(response) = responses.recv() => {
                response.deliver();
                None
            }
        };

        while let Ok(response) = responses.try_recv() {
            response.deliver();
        }
        if let Some(output) = output {
            return output;
        }
    }
}

/// Returns the idempotency key of a system command, which may mark the entry at which the members
/// hash their states.
fn marker(envelope: &Envelope) -> Option<&[u8]> {
    match (&envelope.body, &envelope.dedup) {
        (Body::System(_), Dedup::Keyed(key)) => Some(&key.bytes),
        _ => None,
    }
}
