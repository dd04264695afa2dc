//! The driver's side of applying: `Applying` sends committed entries to the task that owns the
//! state (`state/applier.rs`), with the callers who wait for them here, and hears how far it is. At
//! most a fixed number of bytes is under way.

use super::{Driver, log_failed};
use crate::config::edges::Clock;
use crate::config::measures::Measures;
use crate::config::stop::Stop;
use crate::state::answer::{Serve, Watcher};
use crate::state::applier::{AnyReplica, Batch, Channels, Committed, Common, Copied, Report, Work};
use crate::state::envelope::Envelope;
use holm_raft_core::{Entry, EntryKind, Index, LogTime, SnapshotMeta, Term};
use holm_wal::Snapshot;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// The most bytes of entries that are sent and not applied. The last batch may exceed it.
const AHEAD_BYTES_MAX: u64 = 4 << 20;
/// The most bytes of one batch. A single entry may be longer.
const BATCH_BYTES_MAX: u64 = 256 << 10;
/// What an entry counts for besides its data.
const ENTRY_BYTES: u64 = 64;

/// How far the log is committed, sent to the state's task, and applied.
pub(crate) struct Applying {
    /// The highest index known to be committed and durable here.
    pub(super) committed: Index,
    /// Up to here entries may have been applied before the last restart. No read may see an older
    /// state.
    pub(super) recalled: Index,
    /// The last index sent to the state's task.
    pub(super) sent: Index,
    /// Its term; 0 until an entry was sent in this boot.
    sent_term: Term,
    /// The last index applied.
    pub(super) applied: Index,
    /// The bytes that are sent and not applied.
    ahead_bytes: u64,
    /// The bytes sent since the newest snapshot was begun.
    pub(super) bytes_since_snapshot: u64,
    work: mpsc::UnboundedSender<Work>,
    pub(super) reports: mpsc::UnboundedReceiver<Report>,
    common: Common,
    task: JoinHandle<()>,
}

impl Applying {
    /// Starts the task that owns the state, in which all entries up to `applied` are applied.
    pub(crate) fn start(
        replica: Box<dyn AnyReplica>,
        (applied, recalled): (Index, Index),
        clock: Arc<dyn Clock>,
        measures: Arc<Measures>,
    ) -> Self {
        let (work, works) = mpsc::unbounded_channel();
        let (reporting, reports) = mpsc::unbounded_channel();
        let common = Common::default();
        let channels =
            Channels { work: works, reports: reporting, common: common.clone(), clock, measures };
        let task = replica.start(applied, channels);
        Self {
            committed: applied,
            recalled,
            sent: applied,
            sent_term: Term(0),
            applied,
            ahead_bytes: 0,
            bytes_since_snapshot: 0,
            work,
            reports,
            common,
            task,
        }
    }

    /// Whether something was sent that is not applied yet.
    pub(super) fn is_behind(&self) -> bool {
        self.applied < self.sent
    }

    /// How many callers wait for the state's task.
    pub(super) fn callers(&self) -> usize {
        self.common.callers.load(Ordering::Relaxed)
    }

    /// Serves a read once all that was sent is applied.
    pub(super) fn read(&self, serve: Serve) {
        self.common.callers.fetch_add(1, Ordering::Relaxed);
        self.send(Work::Read(serve));
    }

    /// Shows the state to a watcher until it has found something, but none from before the last
    /// restart.
    pub(super) fn watch(&self, watcher: Box<dyn Watcher>) {
        self.send(Work::Watch(self.recalled, watcher));
    }

    pub(super) fn freeze(&mut self, meta: SnapshotMeta) {
        self.bytes_since_snapshot = 0;
        self.send(Work::Freeze(meta));
    }

    /// Copies the state once all that was sent is applied.
    pub(super) fn copy(&self, meta: SnapshotMeta, reply: oneshot::Sender<Option<Copied>>) {
        self.send(Work::Copy(meta, reply));
    }

    /// Replaces the state by a snapshot.
    pub(super) fn restore(&mut self, snapshot: Snapshot) {
        (self.committed, self.sent) = (snapshot.meta.last.index, snapshot.meta.last.index);
        self.bytes_since_snapshot = 0;
        self.send(Work::Restore(snapshot));
    }

    fn send(&self, work: Work) {
        // If the task has ended, its reports end too, and that stops the driver.
        let _ = self.work.send(work);
    }

    /// Why the state's task has ended: by a panic, or because the runtime is shutting down.
    pub(super) fn ended(&self) -> Stop {
        if !self.common.panicked.load(Ordering::Relaxed) {
            return Stop::Shutdown;
        }
        let at = match self.common.at.load(Ordering::Relaxed) {
            0 => String::new(),
            index => format!(" at the command with index {index}"),
        };
        Stop::Fault(format!("the state machine panicked{at}; see its message"))
    }

    /// Drops the work that has not begun, and waits for the rest.
    pub(crate) async fn stop(self) {
        self.common.stopping.store(true, Ordering::Relaxed);
        drop(self.work);
        drop(self.reports);
        // A panic has printed its own message.
        let _ = self.task.await;
    }
}

impl Driver {
    /// All entries up to `to` are committed and durable here.
    pub(super) fn on_committed(&mut self, to: Index) -> Result<(), Stop> {
        self.applying.committed = to;
        self.apply_committed()
    }

    /// Sends committed entries to the state's task, as far as there is room.
    fn apply_committed(&mut self) -> Result<(), Stop> {
        while self.applying.sent < self.applying.committed
            && self.applying.ahead_bytes < AHEAD_BYTES_MAX
        {
            let range = self.applying.sent.next()..=self.applying.committed;
            let mut entries = self.tail.entries(range.clone(), BATCH_BYTES_MAX);
            if entries.is_empty() {
                let read = self.wal.entries(range, BATCH_BYTES_MAX);
                entries = read.map_err(|error| log_failed(&error))?;
            }
            self.apply_batch(entries)?;
            self.tail.forget_to(self.applying.sent);
        }
        self.serve_reads();
        Ok(())
    }

    fn apply_batch(&mut self, entries: Vec<Entry>) -> Result<(), Stop> {
        let commands = Vec::with_capacity(entries.len());
        let mut batch = Batch { commands, to: Index(0), time: LogTime(0), bytes: 0 };
        for entry in entries {
            let index = entry.id.index;
            assert_eq!(index, self.applying.sent.next(), "applied in order, each once");
            batch.bytes += ENTRY_BYTES + entry.data.len() as u64;
            (batch.to, batch.time) = (index, entry.time);
            self.applying.sent = index;
            if entry.id.term > self.applying.sent_term {
                self.applying.sent_term = entry.id.term;
                self.waiting.outlived(entry.id.term);
            }
            if entry.kind == EntryKind::Command {
                batch.commands.push(self.command(entry)?);
            }
        }
        self.applying.ahead_bytes += batch.bytes;
        self.applying.bytes_since_snapshot += batch.bytes;
        self.applying.send(Work::Apply(batch));
        Ok(())
    }

    fn command(&mut self, entry: Entry) -> Result<Committed, Stop> {
        let index = entry.id.index;
        let unreadable = || {
            let why = "it can't be decoded; run the build that wrote it";
            Stop::Fault(format!("the command at index {index} is of another format: {why}"))
        };
        let envelope = Envelope::decode(entry.data).ok_or_else(unreadable)?;
        let here = envelope.boot == self.boot;
        let reply = if here { self.waiting.take(envelope.number) } else { None };
        if reply.is_some() {
            self.applying.common.callers.fetch_add(1, Ordering::Relaxed);
        }
        Ok(Committed { index, time: entry.time, envelope, reply })
    }

    pub(super) fn on_report(&mut self, report: Report) -> Result<(), Stop> {
        match report {
            Report::Applied { to, bytes } => {
                self.applying.applied = self.applying.applied.max(to);
                self.applying.ahead_bytes -= bytes;
                self.apply_committed()
            }
            Report::Frozen(copied) => {
                self.save_snapshot(copied);
                Ok(())
            }
            Report::Failed(error) => Err(Stop::Fault(error.to_string())),
        }
    }
}
