//! Making the log durable: synchronously with `Wal::sync`, or on another thread with a `SyncJob`
//! between `begin_sync` and `finish_sync`. `durable` and `stalled_for` report the progress.

use crate::disk::{Disk, File, Job};
use crate::error::Error;
use crate::log::segment::{Segment, is_disk_full};
use crate::log::spares::{MaintenanceTasks, PREALLOCATED_MAX, PendingRenames, Spare};
use crate::log::{DiskSpace, Health, Wal};
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Index, WriteNumber, bug};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// A pending fsync that makes all earlier writes to the log durable, returned by
/// [`Wal::begin_sync`]. The log accepts further writes while the job runs.
#[must_use = "nothing is durable until the job has run and its result is passed to finish_sync"]
pub struct SyncJob {
    disk: Arc<dyn Disk>,
    /// The files to sync, oldest first, because a segment is useless without its predecessors.
    files: Vec<Arc<dyn File>>,
    renames: PendingRenames,
    directory: DirectoryState,
}

/// The state of the log that the in-flight sync will make durable.
pub(crate) struct SyncTarget {
    number: WriteNumber,
    end: u64,
    /// The start index of the log when the sync began.
    start: Index,
    directory: DirectoryState,
}

/// Whether files have been renamed since the last directory sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryState {
    Durable,
    Unsynced,
}

/// The times at which unsynced writes were first observed, oldest first.
#[derive(Default)]
pub(crate) struct UnsyncedSince {
    timestamps: VecDeque<(WriteNumber, u64)>,
}

impl UnsyncedSince {
    /// The maximum number of timestamps that are tracked.
    const TIMESTAMPS_MAX: usize = 64;
}

impl SyncJob {
    /// Converts the sync into a job for [`Disk::run`]. The job renames new segments, syncs the
    /// files, and syncs the directory if necessary. It stops at the first error.
    pub fn into_job(self) -> Job {
        Box::new(move || {
            self.renames.run(&*self.disk)?;
            self.sync_files()?;
            self.sync_directory()
        })
    }

    fn sync_files(&self) -> io::Result<()> {
        bug!(NoFileSync => return Ok(()));
        bug!(OnlyTheActiveSegmentSynced => return self.files.last().map_or(Ok(()), |it| it.sync()));
        for file in &self.files {
            file.sync()?;
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        bug!(NoDirectorySync => return Ok(()));
        match self.directory {
            DirectoryState::Unsynced => self.disk.sync_directory(),
            DirectoryState::Durable => Ok(()),
        }
    }
}

impl Wal {
    /// Makes all previous writes durable, and returns the number of the last write. Blocks the
    /// calling thread; use [`begin_sync`](Self::begin_sync) to avoid that.
    ///
    /// # Errors
    /// As for [`finish_sync`](Self::finish_sync).
    ///
    /// # Panics
    /// If a sync from [`begin_sync`](Self::begin_sync) is in flight.
    pub fn sync(&mut self) -> Result<WriteNumber, Error> {
        assert!(!self.is_syncing(), "one sync at a time");
        if let Some(job) = self.begin_sync() {
            return self.finish_sync(job.into_job()());
        }

        self.check()?;
        Ok(self.durable())
    }

    /// Starts an asynchronous sync of all previous writes. Run the returned job with [`Disk::run`],
    /// and pass its result to [`finish_sync`](Self::finish_sync).
    ///
    /// Returns `None` if a sync is already in flight, if everything is durable, or if the log is
    /// poisoned.
    pub fn begin_sync(&mut self) -> Option<SyncJob> {
        let is_clean = self.durable == self.written && self.directory == DirectoryState::Durable;
        // `check_maintenance` also poisons the log if its background job has failed.
        if self.in_flight_sync.is_some() || self.check_maintenance().is_err() || is_clean {
            return None;
        }

        let unsynced_segments = self.segments.iter().filter(|segment| self.is_unsynced(segment));
        let files = unsynced_segments.map(|segment| Arc::clone(&segment.file)).collect();
        self.in_flight_sync = Some(self.sync_target());

        // The job takes over any pending directory sync. `finish_sync` restores the flag if the
        // disk is full.
        let directory = std::mem::replace(&mut self.directory, DirectoryState::Durable);
        Some(SyncJob {
            disk: Arc::clone(&self.disk),
            files,
            renames: self.spares.pending_renames(),
            directory,
        })
    }

    fn is_unsynced(&self, segment: &Segment) -> bool {
        bug!(SyncForgetsTheSealed => return segment.end() > self.active().base);
        segment.end() > self.durable_end
    }

    /// The state that a sync makes durable if it begins now.
    fn sync_target(&self) -> SyncTarget {
        SyncTarget {
            number: self.written,
            end: self.end(),
            start: self.start().id.index,
            directory: self.directory,
        }
    }

    pub(crate) fn disk_full_error(&self, source: io::Error) -> Error {
        Error::Full { bytes: self.end() - self.durable_end, source }
    }

    /// Returns whether the last sync failed because the disk was full. The log then rejects entries
    /// until a sync succeeds. Nothing is lost: [`begin_sync`](Self::begin_sync) returns a job that
    /// retries the sync.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.space == DiskSpace::Exhausted
    }

    /// Completes the sync from [`begin_sync`](Self::begin_sync) with the job's result, and returns
    /// the write number up to which the log is durable. Also starts a background job that recycles
    /// obsolete segments.
    ///
    /// # Errors
    /// [`Error::Full`] if the disk is full; see [`is_disk_full`](Self::is_disk_full).
    /// [`Error::Sync`] if the job failed for another reason, which poisons the log permanently.
    /// [`Error::Poisoned`] if the log was already poisoned.
    ///
    /// # Panics
    /// If no sync is in flight.
    pub fn finish_sync(&mut self, result: io::Result<()>) -> Result<WriteNumber, Error> {
        let target = self.in_flight_sync.take().expect("finish_sync follows begin_sync");
        self.check_maintenance()?;
        match result {
            Ok(()) => self.mark_durable(target),
            Err(source) => self.fail_sync(target, source)?,
        }
        Ok(self.durable)
    }

    /// Records that a sync has made the log durable up to `target`, and starts recycling the
    /// segments that have become obsolete.
    fn mark_durable(&mut self, mut target: SyncTarget) {
        bug!(AckWhatCameDuringASync => target = self.sync_target());
        self.space = DiskSpace::Available;
        self.durable = target.number;
        self.durable_end = target.end;
        self.durable_start = target.start;

        // The argument lists leftover files to remove, which exist only after recovery.
        self.start_maintenance(Vec::new());
    }

    /// Poisons the log, unless the sync failed on a full disk and can therefore be retried.
    fn fail_sync(&mut self, target: SyncTarget, source: io::Error) -> Result<(), Error> {
        bug!(RetryAfterAFailedSync => self.directory = DirectoryState::Unsynced; return Ok(()));
        if !is_disk_full(&source) {
            self.health = Health::Poisoned;
            return Err(Error::Sync { source });
        }

        // The retry must include the directory sync that the failed job had taken over.
        self.space = DiskSpace::Exhausted;
        if target.directory == DirectoryState::Unsynced {
            self.directory = DirectoryState::Unsynced;
        }
        Err(self.disk_full_error(source))
    }

    /// Starts a background job that preallocates spare files for future segments, recycles obsolete
    /// segments as spare files, and writes footers (index files) for full, durable segments. The
    /// job also removes `leftover_names`, the spare files of an earlier run.
    pub(crate) fn start_maintenance(&mut self, leftover_names: Vec<String>) {
        // Start no job after a failed one: older segments may still exist, so removing newer ones
        // would leave a gap. Start none while another runs either: the new job would only wait, on
        // a thread that a sync may need. A later call starts the job instead.
        if self.check_maintenance().is_err() || self.spares.is_job_in_flight() {
            return;
        }

        let obsolete_segments = self.take_obsolete_segments();
        let footers = self.footers.take_ready(|sequence| {
            let segment = self.segments.iter().find(|segment| segment.sequence == sequence);
            segment.map(|segment| segment.end() < self.durable_end)
        });

        // The log is likely to grow by its current number of segments again, so keep enough
        // obsolete segments as spare files for that. A new file would have to be zero-filled before
        // use, and freeing an old file's blocks stalls syncs on some devices.
        let spares_max = self.segments.len() + 1;
        self.spares.start_maintenance(
            &self.disk,
            MaintenanceTasks { obsolete_segments, spares_max, leftover_names, footers },
        );
    }

    /// Starts a background job that removes the obsolete segments and all spare files but one,
    /// which the log would otherwise keep for reuse. Returns `true` if nothing is left to remove.
    /// Call this method repeatedly until then, while continuing to sync the log.
    pub fn release_space(&mut self) -> bool {
        if self.check_maintenance().is_err() || self.spares.is_job_in_flight() {
            return false;
        }

        let mut obsolete_segments = self.take_obsolete_segments();
        obsolete_segments.extend(self.spares.take_beyond(PREALLOCATED_MAX));
        if obsolete_segments.is_empty() {
            // A compaction makes segments obsolete only once the compaction is durable. On a full
            // disk that sync fails, so the caller must not wait for it.
            return self.durable_start == self.start().id.index || self.is_disk_full();
        }

        let spares_max = PREALLOCATED_MAX;
        let tasks = MaintenanceTasks { obsolete_segments, spares_max, ..Default::default() };
        self.spares.start_maintenance(&self.disk, tasks);
        false
    }

    /// Removes the obsolete segments from the log, and returns their files.
    fn take_obsolete_segments(&mut self) -> Vec<Spare> {
        let obsolete_count = self.obsolete_segment_count();
        let obsolete_segments = self.segments.drain(..obsolete_count);
        let into_spare = |segment: Segment| Spare {
            name: segment.name(),
            file: segment.file,
            trailer: segment.trailer,
        };
        obsolete_segments.map(into_spare).collect()
    }

    /// Counts the oldest segments that are obsolete: their entries are compacted, and both the
    /// compaction and the start of the next segment are durable.
    fn obsolete_segment_count(&self) -> usize {
        let mut start = self.durable_start;
        let mut end = self.durable_end;
        bug!(RemovedBeforeDurable => (start, end) = (self.start().id.index, self.end()));

        let sealed = self.segments.iter().take(self.segments.len() - 1);
        let is_obsolete =
            |segment: &&Segment| segment.highest_index <= start && segment.end() < end;
        sealed.take_while(is_obsolete).count()
    }

    /// Flushes all previous writes to the kernel, without fsync. Benchmarks call this method to do
    /// the same work as their baselines.
    ///
    /// # Errors
    /// As for [`File::hand_over`].
    #[cfg(feature = "floors")]
    pub fn flush(&self) -> io::Result<()> {
        let durable_count =
            self.segments.partition_point(|segment| segment.end() <= self.durable_end);
        for segment in self.segments.range(durable_count..) {
            segment.file.hand_over()?;
        }
        Ok(())
    }

    /// Returns whether a sync is in flight, between [`begin_sync`](Self::begin_sync) and
    /// [`finish_sync`](Self::finish_sync).
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.in_flight_sync.is_some()
    }

    /// The write number up to which all writes are durable.
    #[must_use]
    pub fn durable(&self) -> WriteNumber {
        bug!(AckBeforeSync => return self.written);
        self.durable
    }

    /// Returns how long the oldest unsynced write has been waiting, or 0 if all writes are durable.
    /// This detects a stalled disk before the disk reports any error.
    ///
    /// `now` may be in any unit. A write's waiting time counts from the first call of this method
    /// after the write.
    pub fn stalled_for(&mut self, now: u64) -> u64 {
        let timestamps = &mut self.unsynced_since.timestamps;
        while timestamps.front().is_some_and(|(number, _)| *number <= self.durable) {
            timestamps.pop_front();
        }

        let last_tracked = timestamps.back().map_or(self.durable, |(number, _)| *number);
        if self.written > last_tracked
            && !limit::is_reached(
                Limit::StallTimestamps,
                timestamps.len(),
                UnsyncedSince::TIMESTAMPS_MAX,
            )
        {
            timestamps.push_back((self.written, now));
        }

        timestamps.front().map_or(0, |(_, since)| now.saturating_sub(*since))
    }
}
