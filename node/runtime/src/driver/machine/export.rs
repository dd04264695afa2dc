//! Full snapshots of a database for followers. A leader's own snapshots are checkpoints without the
//! database, so [`Exporter`] saves the database only when a follower needs it, and keeps the result
//! only until the transfers end.
//!
//! When the Raft core offers a snapshot to a connected follower, the driver takes a view of the
//! database and saves it into temporary files. The core repeats its offer until this *export* is
//! ready, so the core needs no special rule. All followers share one export. Meanwhile the leader
//! keeps taking checkpoints, but retains the log after the export until that log is as large as the
//! export.
//!
//! The follower stores the full snapshot like any other, loads it, and at once replaces the file
//! with a checkpoint at the same index. The time of a restart therefore does not depend on the size
//! of the database.

use super::applier_handle::ApplierHandle;
use super::retry_timer::RetryTimer;
use crate::config::blocking::run_blocking;
use crate::config::time::millis;
use crate::driver::context::{Context, DiskEvent};
use crate::messages::control::CallError;
use crate::state::applier::StateCopy;
use crate::state::views::JobControl;
use crate::storage::export::Export;
use holm_raft_core::{Index, NodeId, SnapshotMeta, bug};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The shortest pause before a failed export is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(if cfg!(madsim) { 500 } else { 10_000 });
/// The shortest time for which a failed export is reported. A former leader does not retry.
const FAILURE_LIFETIME: Duration = Duration::from_mins(1);
/// The time without a write after which `save` counts as hung, unless it is known to take longer.
/// Many databases copy themselves to a file before the first write. A false alarm costs a change of
/// leader and a second copy, whereas a late one only delays a member that is already behind.
const SILENCE_MS_MIN: u64 = if cfg!(madsim) { 20_000 } else { 300_000 };
/// A `save` counts as hung only if its silence exceeds the longest earlier one by this factor.
const SILENCE_FACTOR: u64 = 2;
/// The time for which an export waits for a later index than the last one, in election timeouts.
const NEW_INDEX_TIMEOUTS: u64 = 2;
/// The time for which an interrupted fetch can resume, in milliseconds.
pub(crate) const FETCH_PAUSE_MS_MAX: u64 = 30_000;

/// Produces one export at a time.
#[derive(Default)]
pub(crate) struct Exporter {
    state: ExportState,
    /// The index of the latest export.
    last_index: Index,
    /// The tick until which a requested export waits for a later index. An older follower ignores
    /// a second snapshot with the index of one that it has partly received. The wait is bounded,
    /// because the next commit may depend on the follower.
    same_index_at: u64,
    /// Each attempt may write the whole database.
    retry: RetryTimer,
    /// The tick until which the latest failure is reported, and its reason.
    failure: Option<(u64, String)>,
    control: JobControl,
    /// The tick at which the running export started or last wrote.
    wrote_at: u64,
    /// The longest time without a write after which a `save` has continued, in ticks.
    longest_silence: u64,
    /// The tick of the latest request from a member that has lost its database.
    fetched_at: Option<u64>,
    /// The export for such members. They have their own logs, so it never becomes outdated.
    fetched: Option<Arc<Export>>,
}

#[derive(Default)]
enum ExportState {
    #[default]
    Idle,
    /// A follower waits for an export.
    Requested,
    Running,
    Ready(Arc<Export>),
}

impl Exporter {
    /// Returns the saved copy of the database (the export) for the follower `to`. If there is none,
    /// requests one and returns `None`.
    pub(crate) fn get_or_request(&mut self, cx: &Context, to: NodeId) -> Option<Arc<Export>> {
        match &self.state {
            ExportState::Ready(export) => return Some(Arc::clone(export)),
            // The core also offers snapshots to a follower that is down, which needs no export.
            ExportState::Idle if cx.connected_nodes().contains(&to) => {
                self.state = ExportState::Requested;

                // A follower of an older version may ignore a second snapshot with the same index,
                // so wait for a new entry, but only until this tick.
                let election_ticks = u64::from(cx.raft.effective_election_ticks());
                self.same_index_at = cx.ticks() + NEW_INDEX_TIMEOUTS * election_ticks;
            }
            _ => {}
        }
        None
    }

    /// Returns a saved copy of the database that reaches `index_min` for the member `to`, which has
    /// lost its own. An older copy is discarded, so that the next call requests a new one. Until a
    /// copy is ready, fails with `Busy`, or with `Unserved` if the state machine has a problem.
    pub(crate) fn get_for_fetch(
        &mut self,
        cx: &Context,
        to: NodeId,
        index_min: Index,
    ) -> Result<Arc<Export>, CallError> {
        self.fetched_at = Some(cx.ticks());
        self.fetched = self.fetched.take().or_else(|| self.get_or_request(cx, to));
        if self.fetched.as_ref().is_some_and(|export| export.id.last.index < index_min) {
            self.discard_all(cx);
        }

        let is_healthy = cx.problem.is_none();
        self.fetched.clone().ok_or(if is_healthy { CallError::Busy } else { CallError::Unserved })
    }

    pub(crate) const fn is_being_fetched(&self) -> bool {
        self.fetched_at.is_some()
    }

    /// Monitors the copies of the database for other members (exports). Returns a reason if the
    /// running export hangs or the last one has failed recently.
    pub(crate) fn advance(&mut self, cx: &Context) -> Option<&str> {
        let elapsed_ms = |since: u64| (cx.ticks() - since) * millis(cx.config.tick);

        if matches!(self.state, ExportState::Requested | ExportState::Running) {
            cx.schedule.wake_for_sample();
        }

        // Release the export of a member that has stopped fetching it.
        if self.fetched_at.take_if(|at| elapsed_ms(*at) > FETCH_PAUSE_MS_MAX).is_some() {
            cx.drop_in_background(self.fetched.take());
        }

        // The application's `save` has no deadline, so only a lack of writes reveals a hang.
        let silence = cx.ticks() - self.wrote_at;
        if self.control.has_written.swap(false, Ordering::Relaxed) {
            self.wrote_at = cx.ticks();
            self.longest_silence = self.longest_silence.max(silence);
        } else if matches!(self.state, ExportState::Running)
            && elapsed_ms(self.wrote_at) > SILENCE_MS_MIN
            && silence > SILENCE_FACTOR * self.longest_silence
        {
            bug!(HungSaveIgnored => return None);
            return Some("`save` writes nothing");
        }

        bug!(FailedSaveIgnored => return None);
        let (expires_at, reason) = self.failure.as_ref()?;
        (cx.ticks() < *expires_at).then_some(reason.as_str())
    }

    /// Whether a requested export waits for a new log entry.
    pub(crate) fn needs_entry(&self, applier: &ApplierHandle) -> bool {
        matches!(self.state, ExportState::Requested) && applier.sent() <= self.last_index
    }

    /// Whether a requested copy of the database can start. The copy waits a bounded time for a
    /// later index than the previous one, because an older follower may ignore a repeated index.
    /// After a restart, the log's replay must also have caught up with the database (`read_floor`).
    pub(crate) fn is_due(&self, cx: &Context, applier: &ApplierHandle) -> bool {
        matches!(self.state, ExportState::Requested)
            && (applier.sent() > self.last_index || cx.ticks() >= self.same_index_at)
            && applier.sent() >= applier.read_floor()
            && self.retry.is_due(cx)
    }

    /// Asks the applier for a view of the database at the entry that `meta` names.
    pub(crate) fn start(&mut self, cx: &Context, applier: &ApplierHandle, meta: SnapshotMeta) {
        self.state = ExportState::Running;
        self.last_index = meta.last.index;
        self.wrote_at = cx.ticks();

        // A retry after a failure is not logged again.
        if !self.retry.has_failed() {
            tracing::info!(node = cx.config.node, "saving the database for a follower");
        }
        applier.export(meta);
    }

    /// Saves a view of the database in the background, and sends the result to the driver.
    pub(crate) fn save(&self, cx: &Context, copy: StateCopy) {
        let events = cx.disk_events.clone();
        let control = self.control.clone();
        let job = move || {
            // Sending fails only if the driver has stopped.
            let _ = events.send(DiskEvent::Exported(Export::encode(copy, &control)));
        };

        // Dropping the future detaches the job. The simulator can delay its start.
        let start = move || drop(run_blocking(job));
        #[cfg(madsim)]
        let start = || {
            tokio::task::spawn(async {
                crate::config::blocking::simulate_hang("hang-save").await;
                start();
            })
        };
        start();
    }

    /// Stores a finished export, or schedules the retry of a failed one.
    pub(crate) fn on_saved(&mut self, cx: &Context, result: Result<Export, String>) {
        self.state = match result {
            Ok(export) => {
                self.retry = RetryTimer::default();
                self.failure = None;
                ExportState::Ready(Arc::new(export))
            }
            Err(error) => {
                let pause = self.retry.back_off(cx, RETRY_PAUSE);

                // The report must last until the next attempt has ended.
                let lifetime = FAILURE_LIFETIME.max(2 * pause);
                self.failure = Some((cx.schedule.tick_after(lifetime), error));
                ExportState::Idle
            }
        };
    }

    /// Whether the log must keep the entries up to `index`, because a follower needs them after it
    /// has loaded the copy of the database, which ends at `last_index`. The log, which has
    /// `log_bytes`, may grow to the size of that copy.
    pub(crate) fn needs_entries_through(&self, index: Index, log_bytes: u64) -> bool {
        index > self.last_index
            && match &self.state {
                ExportState::Running => true,
                ExportState::Ready(export) => log_bytes < export.id.length,
                ExportState::Idle | ExportState::Requested => false,
            }
    }

    /// Whether the log, which starts after `log_start`, no longer continues the export.
    pub(crate) fn is_outdated(&self, log_start: Index) -> bool {
        matches!(self.state, ExportState::Ready(_)) && self.last_index < log_start
    }

    /// Like [`discard`](Self::discard), and also drops the export that is being fetched.
    pub(crate) fn discard_all(&mut self, cx: &Context) {
        cx.drop_in_background(self.fetched.take());
        self.discard(cx);
    }

    /// Drops the export or the request for one. A running export continues.
    pub(crate) fn discard(&mut self, cx: &Context) {
        match std::mem::take(&mut self.state) {
            ExportState::Running => self.state = ExportState::Running,
            ExportState::Ready(export) => cx.drop_in_background(export),
            ExportState::Idle | ExportState::Requested => {}
        }
    }
}
