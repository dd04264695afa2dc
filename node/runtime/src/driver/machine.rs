//! The state machine, as the driver sees it: applying entries, and snapshots.

pub(crate) mod applier_handle;
pub(crate) mod clock_entries;
mod confirmations;
mod disk_monitor;
mod divergence;
pub(crate) mod export;
pub(crate) mod identity;
pub(crate) mod initial_state;
mod isolation;
mod rescue;
mod retry_timer;
mod save_failures;
pub(crate) mod snapshots;
mod stamper;
pub(crate) mod stamps;
pub(crate) mod state_monitor;

use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use applier_handle::ApplierHandle;
use clock_entries::ClockEntries;
use confirmations::Confirmations;
use disk_monitor::DiskMonitor;
use holm_wal::Snapshot;
use identity::IdentityCheck;
use isolation::IsolationSaver;
use snapshots::SnapshotManager;
use stamps::{StampSetup, Stamps};
use state_monitor::StateMonitor;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) struct Machine {
    pub(crate) applier: ApplierHandle,
    pub(crate) snapshots: SnapshotManager,
    pub(crate) identity: IdentityCheck,
    pub(crate) clock_entries: ClockEntries,
    pub(crate) confirmations: Confirmations,
    pub(crate) stamps: Stamps,
    monitor: StateMonitor,
    disk: DiskMonitor,
    pub(crate) isolation: IsolationSaver,
}

impl Machine {
    pub(crate) fn new(
        cx: &mut Context,
        applier: ApplierHandle,
        snapshots: SnapshotManager,
        identity: IdentityCheck,
        stamps: StampSetup,
    ) -> Self {
        // A lost database is a problem from the start.
        let mut monitor = StateMonitor::default();
        monitor.advance(cx, &applier, None, None);
        monitor.publish(cx, &applier, None);

        publish_whether_only_voter(cx);
        Self {
            stamps: Stamps::new(cx, &applier, stamps),
            applier,
            snapshots,
            identity,
            clock_entries: ClockEntries::default(),
            confirmations: Confirmations::default(),
            monitor,
            disk: DiskMonitor::new(cx),
            isolation: IsolationSaver::default(),
        }
    }

    /// Checks the state machine's identity and health, and its disk.
    pub(crate) fn advance(&mut self, cx: &mut Context, log: &mut LogWriter) -> Result<(), Stop> {
        self.identity.advance(cx, &self.applier)?;
        self.stamps.advance(cx, &self.applier, log);
        self.disk.advance(cx, self.snapshots.usual_bytes(), || self.snapshots.needed_files(log))?;
        self.isolation.advance(cx);
        publish_whether_only_voter(cx);
        let history = self.snapshots.history(cx, log);
        cx.report.write().history = history;

        // The exporter saves copies of the database for other members.
        let exporter = self.snapshots.exporter.as_mut();
        let save_error = exporter.and_then(|exporter| exporter.advance(cx));
        self.monitor.advance(cx, &self.applier, save_error, self.stamps.problem());
        self.monitor.publish(cx, &self.applier, self.snapshots.failures.problem.as_deref());

        // A copy of the database for a follower should end at a later index than the previous one.
        if self.snapshots.needs_entry(&self.applier) {
            self.clock_entries.request();
        }

        Ok(())
    }

    /// If a lost database must be fetched, returns the index that the copy must reach.
    pub(crate) fn needed_copy(&self, cx: &Context) -> Option<u64> {
        // A member without entries may be about to get the leader's snapshot.
        let has_log = cx.raft.status_summary().committed.0 > 0;

        // The copy must reach the local snapshot, behind which the log may be compacted, and the
        // end of a failed replay.
        let replay_end = self.applier.uncertain_replay_end().map_or(1, |end| end.0);
        (self.applier.is_database_lost() && has_log).then(|| self.snapshots.index().max(replay_end))
    }

    pub(crate) fn snapshot_if_due(&mut self, cx: &Context, log: &LogWriter) -> Result<(), Stop> {
        self.snapshots.start_if_due(cx, log, &mut self.applier)
    }

    /// Replaces the state with that of a snapshot from another member or from a backup.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.identity.before_install(&self.applier);
        self.applier.restore(snapshot);
    }
}

fn publish_whether_only_voter(cx: &Context) {
    let is_only_voter = cx.raft.configuration().voters().map(|voter| voter.id).eq([cx.me]);
    cx.system.is_only_voter.store(is_only_voter, Ordering::Relaxed);
}

/// Waits for `work` of the application, which may be blocked by a lock that the caller of
/// `shutdown` holds. Nothing depends on a state in memory, but a database must be closed.
pub(super) fn wait_at_stop<T, F: Future<Output = T>>(
    cx: &Context,
    work: F,
) -> impl Future<Output = Option<T>> + use<T, F> {
    const WAIT_MAX: Duration = Duration::from_secs(5);

    let node = cx.config.node;
    let has_database = cx.system.has_database.load(Ordering::Relaxed);
    async move {
        if has_database {
            return Some(work.await);
        }

        let result = tokio::time::timeout(WAIT_MAX, work).await.ok();
        if result.is_none() {
            tracing::error!(
                node,
                "stopping without the state machine, which has not returned for {WAIT_MAX:?}; look \
                 for a lock that one of its methods or a read waits for"
            );
        }
        result
    }
}
