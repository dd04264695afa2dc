//! Hidden aliases for released items that have been renamed. Programs written against earlier
//! releases keep compiling; Holm itself uses only the new names.
//!
//! Holm 0.1.1 reads and writes only the committed entry of a commit hint, not its sync point.

use crate::{
    Batch, CommitHint, Disk, Error, Identity, Job, LogStart, Options, Repair, Snapshot, Snapshots,
    Wal,
};
#[cfg(any(test, feature = "sim"))]
use crate::{Runner, SimDisk};
use holm_raft_core::{EntryId, Index, SnapshotId};
use std::io;
use std::sync::Arc;

#[doc(hidden)]
pub use crate::{
    CommitHint as CommitNote, Durability as Lasts, JobCallback as Done, TornTail as Torn,
};

impl CommitHint {
    #[doc(hidden)]
    #[must_use]
    pub fn found(&self) -> &[EntryId] {
        self.committed_entries()
    }
}

impl Repair {
    #[doc(hidden)]
    #[must_use]
    pub fn before(&self) -> EntryId {
        self.prev_entry()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn known(&self, index: Index) -> Option<EntryId> {
        self.likely_id(index)
    }
}

#[cfg(any(test, feature = "sim"))]
impl SimDisk {
    #[doc(hidden)]
    #[must_use]
    pub fn at_once() -> Runner {
        Self::inline_runner()
    }

    #[doc(hidden)]
    pub fn tear_behind(&self) {
        self.tear_in_order();
    }
}

impl Snapshots {
    #[doc(hidden)]
    #[must_use]
    pub fn damaged(&self) -> &[String] {
        self.corrupt_files()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn received(&self) -> Option<Snapshot> {
        self.take_received()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn refused(&self) -> Option<String> {
        self.take_abort_reason()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn save_job_of(
        &self,
        build: impl FnOnce() -> io::Result<Snapshot> + Send + 'static,
    ) -> Job {
        self.save_job_with(build)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn saved(&self) -> Option<Snapshot> {
        self.take_saved()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn stored(&self) -> Option<(SnapshotId, Option<u64>)> {
        self.transfer_progress()
    }
}

impl Wal {
    #[doc(hidden)]
    pub fn damage(disk: &dyn Disk) -> Result<Option<Repair>, Error> {
        Self::plan_repair(disk)
    }

    #[doc(hidden)]
    pub fn give_up_damage(
        disk: &Arc<dyn Disk>,
        options: Options,
        snapshot: LogStart,
        is_own_log: impl FnOnce(Identity) -> bool,
    ) -> Result<bool, Error> {
        Self::discard_corrupt_segments(disk, options, snapshot, is_own_log)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn has_place_for(&self, batch: &Batch<'_>) -> bool {
        self.has_capacity_for(batch)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn waits_for_room(&self) -> bool {
        self.is_disk_full()
    }
}
