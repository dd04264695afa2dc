//! The task that owns the state: `Applier` applies committed commands, answers their callers and
//! readers, and freezes and restores the state. It works in the order in which the driver sends the
//! work, and a slow command does not hold up the driver.
//!
//! The runtime may have only one thread, and it must also send heartbeats. So work on the whole
//! state (freezing, copying, restoring) runs on a blocking thread. So do commands, unless the state
//! machine says that they are quick, and the work before them took less than `SLOW_MS`.

use crate::StateMachine;
use crate::config::edges::Clock;
use crate::config::measures::Measures;
use crate::state::answer::{AnyProposer, Serve, Watcher, answer};
use crate::state::envelope::Envelope;
use crate::state::machine::Position;
use crate::state::replica::{Encode, Replica, Unreadable};
use holm_raft_core::{Index, LogTime, SnapshotMeta, bug};
use holm_wal::Snapshot;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A batch that takes this many milliseconds is slow.
const SLOW_MS: u64 = 2;
/// For how many commands at a time the state machine may fetch memory.
const PREFETCHED: usize = 32;

/// Work from the driver.
pub(crate) enum Work {
    Apply(Batch),
    /// Show the state to a reader.
    Read(Serve),
    /// Show it from this index on, now and after each change, until the watcher has found
    /// something.
    Watch(Index, Box<dyn Watcher>),
    /// Take a snapshot.
    Freeze(SnapshotMeta),
    /// Copy the state, which is as of the entry that `meta` names, for a backup.
    Copy(SnapshotMeta, oneshot::Sender<Option<Copied>>),
    /// Replace the state by the leader's snapshot.
    Restore(Snapshot),
}

/// Committed commands: all those up to the index `to`.
pub(crate) struct Batch {
    pub(crate) commands: Vec<Committed>,
    pub(crate) to: Index,
    /// When the entry at `to` was appended; it need not be a command.
    pub(crate) time: LogTime,
    /// The size of the commands.
    pub(crate) bytes: u64,
}

/// A committed command.
pub(crate) struct Committed {
    pub(crate) index: Index,
    pub(crate) time: LogTime,
    pub(crate) envelope: Envelope,
    /// The caller, if one waits on this member.
    pub(crate) reply: Option<AnyProposer>,
}

/// A copy of the state as of the entry that `meta` names. The larger the state, the longer
/// `encode` takes.
pub(crate) struct Copied {
    pub(crate) meta: SnapshotMeta,
    pub(crate) encode: Encode,
}

/// A message to the driver.
pub(crate) enum Report {
    /// The log is applied up to this index.
    Applied { to: Index, bytes: u64 },
    /// The state for a snapshot.
    Frozen(Copied),
    /// The state can't go on.
    Failed(Unreadable),
}

/// What the applier and the driver share.
#[derive(Clone, Default)]
pub(crate) struct Common {
    /// How many callers wait for work that was sent to the applier.
    pub(crate) callers: Arc<AtomicUsize>,
    /// The applier skips work that it has not begun.
    pub(crate) stopping: Arc<AtomicBool>,
    /// The index of the command that is being applied, to name it after a panic; 0 between batches.
    pub(crate) at: Arc<AtomicU64>,
    /// The applier has ended by a panic.
    pub(crate) panicked: Arc<AtomicBool>,
}

/// The applier's connections to the driver.
pub(crate) struct Channels {
    pub(crate) work: mpsc::UnboundedReceiver<Work>,
    pub(crate) reports: mpsc::UnboundedSender<Report>,
    pub(crate) common: Common,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) measures: Arc<Measures>,
}

impl Drop for Channels {
    /// Runs before `reports` closes, which is how the driver learns that the applier has ended.
    fn drop(&mut self) {
        self.common.panicked.store(std::thread::panicking(), Ordering::Relaxed);
    }
}

/// A [`Replica`] with the type of its state machine hidden.
pub(crate) trait AnyReplica: Send {
    /// Whether a snapshot of the state can be read back.
    fn check(&self) -> Result<(), Unreadable>;

    /// Restores a snapshot that was taken after the entry with this index and log time.
    fn restore(&mut self, bytes: &[u8], index: Index, time: LogTime) -> Result<(), Unreadable>;

    /// Starts the task that owns it. The log is applied up to this index.
    fn start(self: Box<Self>, applied: Index, channels: Channels) -> JoinHandle<()>;
}

impl<S: StateMachine> AnyReplica for Replica<S> {
    fn check(&self) -> Result<(), Unreadable> {
        Self::check(self)
    }

    fn restore(&mut self, bytes: &[u8], index: Index, time: LogTime) -> Result<(), Unreadable> {
        Self::restore(self, bytes, index, time)
    }

    fn start(self: Box<Self>, applied: Index, channels: Channels) -> JoinHandle<()> {
        tokio::task::spawn(
            Applier { replica: *self, applied, watchers: Vec::new(), channels }.run(),
        )
    }
}

struct Applier<S: StateMachine> {
    replica: Replica<S>,
    /// The log is applied up to here.
    applied: Index,
    /// Those that have found nothing yet, and the index that each waits for.
    watchers: Vec<(Index, Box<dyn Watcher>)>,
    channels: Channels,
}

/// How long the latest work took.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Quick,
    Slow,
}

impl<S: StateMachine> Applier<S> {
    /// Runs until the driver closes the channel.
    async fn run(mut self) {
        let mut pace = Pace::Quick;
        while let Some(work) = self.channels.work.recv().await {
            if pace == Pace::Slow || self.may_block(&work) {
                #[allow(
                    deprecated,
                    reason = "the simulator's tokio warns of it, and runs it inline"
                )]
                let blocking = tokio::task::spawn_blocking(move || {
                    let paces = self.take(work);
                    (self, paces)
                });
                // After a panic the state is lost. The driver sees that the reports end.
                let Ok((back, next)) = blocking.await else { return };
                (self, pace) = (back, next);
            } else {
                pace = self.take(work);
                if pace == Pace::Slow {
                    // Tasks that were woken meanwhile may be waiting for this thread.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    /// Whether this work may take long, even if the work before it was quick.
    fn may_block(&self, work: &Work) -> bool {
        match work {
            Work::Freeze(_) | Work::Copy(..) | Work::Restore(_) => true,
            Work::Apply(batch) => {
                let mut onces = batch.commands.iter().map(|command| &command.envelope.once);
                self.replica.state.may_block(Position::of(batch.to, batch.time))
                    || onces.any(|once| self.replica.forgets_many(once, batch.time))
            }
            Work::Read(_) | Work::Watch(..) => false,
        }
    }

    fn take(&mut self, work: Work) -> Pace {
        if self.channels.common.stopping.load(Ordering::Relaxed) {
            return Pace::Quick;
        }
        let begun = self.channels.clock.now();
        let done = match work {
            Work::Apply(batch) => {
                let begun = Instant::now();
                let done = self.apply(batch);
                self.channels.measures.applied(begun);
                done
            }
            Work::Read(serve) => {
                self.answered();
                serve.serve(Ok((&self.replica.state, self.applied)));
                Ok(())
            }
            Work::Watch(from, mut watcher) => {
                if from > self.applied || watcher.look(&self.replica.state, self.applied) {
                    self.watchers.push((from, watcher));
                }
                Ok(())
            }
            Work::Freeze(meta) => {
                let state = self.replica.freeze();
                self.report(Report::Frozen(Copied { meta, encode: state.encoding() }));
                Ok(())
            }
            Work::Copy(mut meta, reply) => {
                bug!(BackupOfAnotherIndex => meta.last.index = meta.last.index.next());
                // This fails if the caller no longer waits.
                let _ = reply.send(Some(Copied { meta, encode: self.replica.copy().encoding() }));
                Ok(())
            }
            Work::Restore(snapshot) => self.restore(&snapshot),
        };
        if let Err(error) = done {
            self.channels.common.stopping.store(true, Ordering::Relaxed);
            self.report(Report::Failed(error));
        }
        if self.channels.clock.now().saturating_sub(begun) >= SLOW_MS {
            Pace::Slow
        } else {
            Pace::Quick
        }
    }

    fn apply(&mut self, mut batch: Batch) -> Result<(), Unreadable> {
        bug!(AppliedOutOfOrder => if batch.commands.len() > 1 { batch.commands.swap(0, 1) });
        let mut commands = batch.commands.into_iter();
        while commands.len() > 0 {
            let next = commands.as_slice().iter().take(PREFETCHED);
            self.replica.prefetch(next.map(|command| &command.envelope));
            for command in commands.by_ref().take(PREFETCHED) {
                if self.channels.common.stopping.load(Ordering::Relaxed) {
                    return Ok(());
                }
                self.apply_command(command)?;
            }
        }
        self.channels.common.at.store(0, Ordering::Relaxed);
        self.applied = batch.to;
        self.replica.reached(batch.to, batch.time);
        self.show_watchers();
        self.report(Report::Applied { to: batch.to, bytes: batch.bytes });
        Ok(())
    }

    fn apply_command(&mut self, command: Committed) -> Result<(), Unreadable> {
        let Committed { index, time, envelope, reply } = command;
        self.channels.common.at.store(index.0, Ordering::Relaxed);
        let outcome = self.replica.apply(&envelope, index, time)?;
        self.applied = index;
        if let Some(reply) = reply {
            self.answered();
            answer(reply, outcome);
        }
        Ok(())
    }

    fn restore(&mut self, snapshot: &Snapshot) -> Result<(), Unreadable> {
        let last = snapshot.meta.last.index;
        self.replica.restore(&snapshot.data, last, snapshot.meta.time)?;
        self.applied = last;
        self.show_watchers();
        self.report(Report::Applied { to: last, bytes: 0 });
        Ok(())
    }

    fn show_watchers(&mut self) {
        let (state, applied) = (&self.replica.state, self.applied);
        bug!(WakeUpLost => return);
        self.watchers.retain_mut(|(from, watcher)| *from > applied || watcher.look(state, applied));
    }

    fn answered(&self) {
        self.channels.common.callers.fetch_sub(1, Ordering::Relaxed);
    }

    fn report(&self, report: Report) {
        // The receiver is gone only if the driver is.
        let _ = self.channels.reports.send(report);
    }
}
