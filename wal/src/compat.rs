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
pub use crate::Durability as Lasts;

#[doc(hidden)]
#[deprecated = "use `CommitHint`"]
pub type CommitNote = crate::CommitHint;

#[doc(hidden)]
#[deprecated = "use `JobCallback`"]
pub type Done = crate::JobCallback;

#[doc(hidden)]
#[deprecated = "use `TornTail`"]
pub type Torn = crate::TornTail;

impl CommitHint {
    #[doc(hidden)]
    #[deprecated = "use `Wal::begin_sync`"]
    #[must_use = "nothing is durable until finish_sync receives the job's result"]
    pub fn begin_sync(&self, wal: &mut Wal) -> Option<Job> {
        wal.begin_sync().map(crate::SyncJob::into_job)
    }

    #[doc(hidden)]
    #[deprecated = "use `committed_entries`"]
    #[must_use]
    pub fn found(&self) -> &[EntryId] {
        self.committed_entries()
    }
}

impl Repair {
    #[doc(hidden)]
    #[deprecated = "use `prev_entry`"]
    #[must_use]
    pub fn before(&self) -> EntryId {
        self.prev_entry()
    }

    #[doc(hidden)]
    #[deprecated = "use `likely_id`"]
    #[must_use]
    pub fn known(&self, index: Index) -> Option<EntryId> {
        self.likely_id(index)
    }
}

#[cfg(any(test, feature = "sim"))]
impl SimDisk {
    #[doc(hidden)]
    #[deprecated = "use `inline_runner`"]
    #[must_use]
    pub fn at_once() -> Runner {
        Self::inline_runner()
    }

    #[doc(hidden)]
    #[deprecated = "use `tear_in_order`"]
    pub fn tear_behind(&self) {
        self.tear_in_order();
    }
}

impl Snapshots {
    #[doc(hidden)]
    #[deprecated = "use `corrupt_files`"]
    #[must_use]
    pub fn damaged(&self) -> &[String] {
        self.corrupt_files()
    }

    #[doc(hidden)]
    #[deprecated = "use `take_received`"]
    #[must_use]
    pub fn received(&self) -> Option<Snapshot> {
        self.take_received()
    }

    #[doc(hidden)]
    #[deprecated = "use `take_abort_reason`"]
    #[must_use]
    pub fn refused(&self) -> Option<String> {
        self.take_abort_reason()
    }

    #[doc(hidden)]
    #[deprecated = "use `save_job_with`"]
    #[must_use]
    pub fn save_job_of(
        &self,
        build: impl FnOnce() -> io::Result<Snapshot> + Send + 'static,
    ) -> Job {
        self.save_job_with(build)
    }

    #[doc(hidden)]
    #[deprecated = "use `take_saved`"]
    #[must_use]
    pub fn saved(&self) -> Option<Snapshot> {
        self.take_saved()
    }

    #[doc(hidden)]
    #[deprecated = "use `transfer_progress`"]
    #[must_use]
    pub fn stored(&self) -> Option<(SnapshotId, Option<u64>)> {
        self.transfer_progress()
    }
}

impl Wal {
    #[doc(hidden)]
    #[deprecated = "use `plan_repair`"]
    pub fn damage(disk: &dyn Disk) -> Result<Option<Repair>, Error> {
        Self::plan_repair(disk)
    }

    #[doc(hidden)]
    #[deprecated = "use `discard_corrupt_segments`"]
    pub fn give_up_damage(
        disk: &Arc<dyn Disk>,
        options: Options,
        snapshot: LogStart,
        is_own_log: impl FnOnce(Identity) -> bool,
    ) -> Result<bool, Error> {
        Self::discard_corrupt_segments(disk, options, snapshot, is_own_log)
    }

    #[doc(hidden)]
    #[deprecated = "use `has_capacity_for`"]
    #[must_use]
    pub fn has_place_for(&self, batch: &Batch<'_>) -> bool {
        self.has_capacity_for(batch)
    }

    #[doc(hidden)]
    #[deprecated = "use `is_disk_full`"]
    #[must_use]
    pub fn waits_for_room(&self) -> bool {
        self.is_disk_full()
    }
}

#[allow(deprecated, reason = "it serves the core's deprecated constructor")]
impl crate::CommitHint {
    #[doc(hidden)]
    #[deprecated = "use `restore`"]
    pub fn recall(&self, raft: &mut holm_raft_core::Raft) {
        for last in self.committed_entries() {
            raft.recall_commit(*last);
        }
        raft.recall_loss(self.lost());
    }
}
