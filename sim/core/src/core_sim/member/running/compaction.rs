//! Takes snapshots of a member's own state, and compacts the log once they are durable.

use super::{Completion, Running, stop_reason};
use crate::checkers::Checkers;
use crate::core_sim::member::StopReason;
use bytes::Bytes;
use holm_raft_core::{Index, Input};
use holm_wal::Snapshot;

/// How often an adversarial driver compacts the log up to a periodic snapshot itself.
const FULL_COMPACTION_ONE_IN: u64 = 8;

/// How far a new snapshot compacts the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::core_sim) enum Compaction {
    /// Up to the previous snapshot, so that the corruption of the new one loses nothing.
    Partial,
    /// Up to the new snapshot.
    Full,
}

/// A snapshot that has become durable.
pub(in crate::core_sim) struct SavedSnapshot {
    pub(in crate::core_sim) last: Index,
    pub(in crate::core_sim) compaction: Compaction,
    /// Whether a leader has postponed that compaction for a follower.
    pub(in crate::core_sim) is_deferred: bool,
}

impl Running {
    /// Takes a snapshot if enough entries have been applied since the last one. After a failure on
    /// a full disk, waits for another applied entry.
    pub(super) fn snapshot_if_due(&mut self, checkers: &mut Checkers) -> Result<(), StopReason> {
        if self.applied.0 - self.snapshot_index().0 < self.snapshot_entries
            || self.applied == self.snapshot_failed_at
        {
            return Ok(());
        }
        self.snapshot_now(Compaction::Partial, checkers)
    }

    /// Starts saving a snapshot, unless one is being saved or no entry has been applied since the
    /// last one.
    pub(in crate::core_sim) fn snapshot_now(
        &mut self,
        compaction: Compaction,
        checkers: &mut Checkers,
    ) -> Result<(), StopReason> {
        if !self.can_snapshot() {
            return Ok(());
        }

        let entry = self.wal.entry(self.applied).map_err(|error| stop_reason(&error))?;
        let meta = self.raft.snapshot_meta(&entry);
        let mut data = Bytes::new();
        if !self.is_witness {
            data = self.state.snapshot(self.salt)?;
            checkers.machine.check_state(self.me, self.applied, &self.state.machine)?;
        }

        let snapshot = Snapshot::new(meta, data);
        let done = self.completion_callback(Completion::Snapshot);
        self.disk.run(self.snapshots.save_job(&snapshot), done);
        self.saving_snapshot = Some((snapshot, compaction));
        Ok(())
    }

    pub(in crate::core_sim) fn can_snapshot(&self) -> bool {
        self.saving_snapshot.is_none() && self.applied > self.snapshot_index()
    }

    fn snapshot_index(&self) -> Index {
        self.newest_snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.last.index)
    }

    /// Makes the snapshot that has just become durable the newest one, and compacts the log.
    pub(super) fn on_snapshot_saved(&mut self) -> Option<SavedSnapshot> {
        let (saved, mut compaction) =
            self.saving_snapshot.take().expect("a snapshot was being saved");
        let meta = saved.meta.clone();

        // A newer snapshot from the leader may have been installed during the save.
        if self.newest_snapshot.as_ref().is_some_and(|newest| newest.meta.last >= meta.last) {
            return None;
        }
        if self.deviates(FULL_COMPACTION_ONE_IN) {
            compaction = Compaction::Full;
        }

        let older = self.newest_snapshot.replace(saved);
        let start = match compaction {
            Compaction::Partial => older.map(|older| older.meta.log_start()),
            Compaction::Full => Some(meta.log_start()),
        };
        if let Some(start) = start {
            self.raft.step(Input::Compact(start));
        }

        let actual_start = self.raft.status_summary().start.index;
        let is_deferred = start.is_some_and(|start| actual_start < start.id.index);
        Some(SavedSnapshot { last: meta.last.index, compaction, is_deferred })
    }
}
