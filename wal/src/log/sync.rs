//! Making the log durable: synchronously with `Wal::sync`, or on another thread with a `SyncJob`
//! between `begin_sync` and `finish_sync`. `durable` and `stalled_for` report the progress.

use crate::disk::{Disk, File, Job};
use crate::error::Error;
use crate::log::hint_file::{SlotWriter, Slots, SyncPoint};
use crate::log::segment::{Segment, is_disk_full, write_zeroes};
use crate::log::spares::{SyncAccess, lock};
use crate::log::{DiskSpace, Health, Wal};
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Index, WriteNumber, bug};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};

/// A pending fsync that makes all earlier writes to the log durable, returned by
/// [`Wal::begin_sync`]. The log accepts further writes while the job runs.
#[must_use = "nothing is durable until the job has run and its result is passed to finish_sync"]
pub struct SyncJob {
    disk: Arc<dyn Disk>,
    /// The files to sync, oldest first, because a segment is useless without its predecessors.
    files: Vec<Arc<dyn File>>,
    /// The active segment and the offset of its torn tail, if that is not zeroed yet.
    torn_tail: Option<(Arc<dyn File>, usize)>,
    access: SyncAccess,
    directory: DirectoryState,
    point: SyncPoint,
    sync_points: Arc<Mutex<SlotWriter>>,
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
    /// files and if necessary the directory, and records the sync point. It stops at the first
    /// error.
    pub fn into_job(self) -> Job {
        Box::new(move || {
            self.access.rename_segments(&*self.disk)?;
            self.zero_torn_tail()?;
            self.sync_files()?;
            self.sync_directory()?;
            self.record_sync_point();
            Ok(())
        })
    }

    /// Records how far the log is durable, before any of the synced entries is acknowledged.
    fn record_sync_point(&self) {
        // A hard-linked copy of the log lacks a new segment, so it must keep the old sync point.
        let mut writer = lock(&self.sync_points);
        if self.directory == DirectoryState::Unsynced {
            writer.reopen();
        }

        // A failed write is harmless, because the previous sync point remains true.
        let _ = self.access.while_open(|| writer.write_sync_point(&*self.disk, &self.point));
    }

    fn zero_torn_tail(&self) -> io::Result<()> {
        let Some((file, offset)) = &self.torn_tail else { return Ok(()) };

        self.access.while_open(|| {
            write_zeroes(&**file, *offset)?;
            file.sync()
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

    /// Syncs the log and the record of its length, and closes the log. The next
    /// [`open`](Self::open) then reports the loss of any record, even after a power failure.
    /// Dropping the log syncs nothing.
    ///
    /// # Errors
    /// As for [`sync`](Self::sync), or [`Error::Io`].
    ///
    /// # Panics
    /// If a sync from [`begin_sync`](Self::begin_sync) is in flight.
    pub fn close(mut self) -> Result<(), Error> {
        self.sync()?;
        lock(&self.sync_points).persist(&*self.disk, &self.sync_point())
    }

    /// Takes over the sync points in `slots`, and records that the whole log is durable.
    pub(crate) fn continue_sync_points(&mut self, slots: &Slots) {
        self.lost = slots.newest(&self.identity).lost();
        let mut writer = slots.sync_point_writer(self.identity);

        // The log must open on a full disk too. Each sync tries again.
        let _ = writer.write_sync_point(&*self.disk, &self.sync_point());
        *lock(&self.sync_points) = writer;
    }

    /// The sync point to record once all writes so far are durable.
    fn sync_point(&self) -> SyncPoint {
        SyncPoint {
            position: self.end(),
            hard_state: self.hard_state(),
            last: self.last(),
            lost: self.lost,
            configuration: self.table.configurations().last().unwrap_or_default(),
        }
    }

    /// Starts an asynchronous sync of all previous writes. Run the returned job with [`Disk::run`],
    /// and pass its result to [`finish_sync`](Self::finish_sync).
    ///
    /// Returns `None` if a sync is already in flight, if everything is durable, or if the log is
    /// poisoned.
    pub fn begin_sync(&mut self) -> Option<SyncJob> {
        if self.in_flight_sync.is_some() || self.has_failed() {
            return None;
        }

        self.leave_oversized_segment();
        let is_torn = self.space == DiskSpace::ExhaustedWithTornTail;
        let is_clean =
            self.durable == self.written && self.directory == DirectoryState::Durable && !is_torn;
        if is_clean || self.health == Health::Poisoned {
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
            torn_tail: is_torn.then(|| (Arc::clone(&self.active().file), self.active().used)),
            access: self.spares.sync_access(),
            point: self.sync_point(),
            sync_points: Arc::clone(&self.sync_points),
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
        self.space != DiskSpace::Available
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
        self.demand.record_sync(target.end - self.durable_end);
        self.durable_end = target.end;

        if target.start > self.durable_start {
            self.durable_start = target.start;
            self.on_compacted();
        }
        self.start_maintenance();
    }

    /// Poisons the log, unless the sync failed on a full disk and can therefore be retried.
    fn fail_sync(&mut self, target: SyncTarget, source: io::Error) -> Result<(), Error> {
        bug!(RetryAfterAFailedSync => self.directory = DirectoryState::Unsynced; return Ok(()));
        if !is_disk_full(&source) {
            self.health = Health::Poisoned;
            return Err(Error::Sync { source });
        }

        if self.space == DiskSpace::Available {
            self.space = DiskSpace::Exhausted;
        }

        // The retry must include the directory sync that the failed job had taken over.
        if target.directory == DirectoryState::Unsynced {
            self.directory = DirectoryState::Unsynced;
        }
        Err(self.disk_full_error(source))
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
