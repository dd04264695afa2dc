//! The state machine, as the driver sees it: applying entries, and snapshots.

pub(crate) mod applier_handle;
pub(crate) mod clock_entries;
pub(crate) mod export;
pub(crate) mod identity;
pub(crate) mod initial_state;
pub(crate) mod snapshots;
mod space_monitor;
pub(crate) mod state_monitor;

use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::storage::member_files::Update;
use applier_handle::ApplierHandle;
use clock_entries::ClockEntries;
use holm_wal::Snapshot;
use identity::IdentityCheck;
use snapshots::SnapshotManager;
use space_monitor::SpaceMonitor;
use state_monitor::StateMonitor;

/// The interval at which a member without a leader saves the time that it has measured.
const ISOLATION_INTERVAL_MS: u64 = 60_000;

pub(crate) struct Machine {
    pub(crate) applier: ApplierHandle,
    pub(crate) snapshots: SnapshotManager,
    pub(crate) identity: IdentityCheck,
    pub(crate) clock_entries: ClockEntries,
    monitor: StateMonitor,
    space: SpaceMonitor,
    /// The earliest clock reading for the next save of the isolation.
    next_isolation_ms: u64,
}

impl Machine {
    pub(crate) fn new(
        cx: &mut Context,
        applier: ApplierHandle,
        snapshots: SnapshotManager,
        identity: IdentityCheck,
    ) -> Self {
        // A lost database is a problem from the start.
        let mut monitor = StateMonitor::default();
        monitor.advance(cx, &applier, None);
        monitor.publish(cx, None);
        Self {
            applier,
            snapshots,
            identity,
            clock_entries: ClockEntries::default(),
            monitor,
            space: SpaceMonitor::new(cx),
            next_isolation_ms: 0,
        }
    }

    /// Checks the state machine's identity and health, and the space for its snapshots.
    pub(crate) fn advance(&mut self, cx: &mut Context) -> Result<(), Stop> {
        self.identity.advance(cx, &self.applier)?;
        self.space.advance(cx, self.snapshots.usual_bytes());

        // The exporter saves copies of the database for other members.
        let exporter = self.snapshots.exporter.as_mut();
        let save_error = exporter.and_then(|exporter| exporter.advance(cx));
        self.monitor.advance(cx, &self.applier, save_error);
        self.monitor.publish(cx, self.snapshots.problem.as_deref());

        // A copy of the database for a follower should end at a later index than the previous one.
        if self.snapshots.needs_entry(&self.applier) {
            self.clock_entries.request();
        }

        Ok(())
    }

    /// Saves the time since the last entry, so that a restart revives no expired session token.
    pub(crate) fn save_isolation(&mut self, cx: &Context, now: u64) {
        if now >= self.next_isolation_ms
            && let Some(isolation) = cx.system.isolation()
        {
            self.next_isolation_ms = now + ISOLATION_INTERVAL_MS;
            cx.files.save(Update::Isolation(isolation));
        }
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
