//! Making the log durable: on the caller's thread by `sync`, or on another one by a `SyncJob`
//! between `begin_sync` and `finish_sync`. `durable` and `stalled_for` say how far that is.

use crate::disk::{Disk, File, Job};
use crate::error::Error;
use crate::segment::{Segment, is_full};
use crate::spares::{Chores, Naming, Spare};
use crate::wal::{DiskSpace, Health, Wal};
use holm_raft_core::{Index, WriteNumber, bug};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// The work that makes everything durable that was written before it. The log may be written to
/// meanwhile.
#[must_use = "nothing is durable until the job has run and its outcome was given to finish_sync"]
pub struct SyncJob {
    disk: Arc<dyn Disk>,
    /// Oldest first: a later segment is useless without those before it.
    files: Vec<Arc<dyn File>>,
    naming: Naming,
    names: Names,
}

/// What the running sync makes durable.
pub(crate) struct Covered {
    number: WriteNumber,
    end: u64,
    /// Where the log begins by then.
    start: Index,
    names: Names,
}

/// Whether files were renamed since the last sync of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    Durable,
    Unsynced,
}

/// When writes that are not durable yet were first seen, oldest first.
#[derive(Default)]
pub(crate) struct UnsyncedSince {
    seen: VecDeque<(WriteNumber, u64)>,
}

impl UnsyncedSince {
    /// The most times that are kept.
    const TIMES_MAX: usize = 64;
}

impl SyncJob {
    /// The job, for [`Disk::run`]. It fails at the first step that fails.
    pub fn into_job(self) -> Job {
        Box::new(move || {
            self.naming.run(&*self.disk)?;
            let (mut files, mut names) = (&self.files[..], self.names);
            bug!(NoFileSync => files = &[]);
            bug!(OnlyTheActiveSegmentSynced => files = &files[files.len().saturating_sub(1)..]);
            bug!(NoDirectorySync => names = Names::Durable);
            for file in files {
                file.sync()?;
            }
            if names == Names::Unsynced {
                self.disk.sync_directory()?;
            }
            Ok(())
        })
    }
}

impl Wal {
    /// Makes everything written so far durable, and returns the number of the last write. Waits for
    /// the disk on this thread; [`begin_sync`](Self::begin_sync) is for programs that can't.
    ///
    /// # Errors
    /// As for [`finish_sync`](Self::finish_sync).
    ///
    /// # Panics
    /// If a job of [`begin_sync`](Self::begin_sync) is under way.
    pub fn sync(&mut self) -> Result<WriteNumber, Error> {
        assert!(!self.is_syncing(), "one sync at a time");
        if let Some(job) = self.begin_sync() {
            return self.finish_sync(job.into_job()());
        }
        self.check()?;
        Ok(self.durable())
    }

    /// What to run, with [`Disk::run`], so that everything written so far becomes durable; give its
    /// outcome to [`finish_sync`](Self::finish_sync). `None` while a job is under way, when all is
    /// durable, or when an error has poisoned the log.
    pub fn begin_sync(&mut self) -> Option<SyncJob> {
        let idle = self.durable == self.written && self.names == Names::Durable;
        if self.syncing.is_some() || self.check_spares().is_err() || idle {
            return None;
        }
        let mut known = self.durable_end;
        bug!(SyncForgetsTheSealed => known = self.active().base);
        let unsynced = self.segments.iter().filter(|segment| segment.end() > known);
        let files = unsynced.map(|segment| Arc::clone(&segment.file)).collect();
        self.syncing = Some(self.covered());
        let names = std::mem::replace(&mut self.names, Names::Durable);
        let (disk, naming) = (Arc::clone(&self.disk), self.spares.naming());
        Some(SyncJob { disk, files, naming, names })
    }

    fn covered(&self) -> Covered {
        let (number, start) = (self.written, self.start().id.index);
        Covered { number, end: self.end(), start, names: self.names }
    }

    pub(crate) fn full(&self, source: io::Error) -> Error {
        Error::Full { bytes: self.end() - self.durable_end, source }
    }

    /// Whether the last sync failed because the disk was full. Until a sync succeeds, the log
    /// refuses entries. Nothing is lost: [`begin_sync`](Self::begin_sync) gives a job that tries
    /// again.
    #[must_use]
    pub fn waits_for_room(&self) -> bool {
        self.space == DiskSpace::None
    }

    /// Takes the result of the job from [`begin_sync`](Self::begin_sync), and returns the number up
    /// to which all writes are durable. A job of the disk then recycles segments that are no longer
    /// needed.
    ///
    /// # Errors
    /// [`Error::Full`] if there was no room on the disk: see
    /// [`waits_for_room`](Self::waits_for_room). [`Error::Sync`] if the job failed otherwise, which
    /// poisons the log for good; [`Error::Poisoned`] if that had happened before.
    ///
    /// # Panics
    /// If no job is under way.
    pub fn finish_sync(&mut self, result: io::Result<()>) -> Result<WriteNumber, Error> {
        let mut covered = self.syncing.take().expect("finish_sync follows begin_sync");
        self.check_spares()?;
        if let Err(source) = result {
            bug!(RetryAfterAFailedSync => self.names = Names::Unsynced);
            bug!(RetryAfterAFailedSync => return Ok(self.durable));
            if is_full(&source) {
                self.space = DiskSpace::None;
                if covered.names == Names::Unsynced {
                    self.names = Names::Unsynced;
                }
                return Err(self.full(source));
            }
            self.health = Health::Poisoned;
            return Err(Error::Sync { source });
        }
        bug!(AckWhatCameDuringASync => covered = self.covered());
        self.space = DiskSpace::Enough;
        self.durable = covered.number;
        self.durable_end = covered.end;
        self.durable_start = covered.start;
        self.keep_up(Vec::new());
        Ok(self.durable)
    }

    /// Starts a job of the disk that makes spare files, recycles used-up segments and writes
    /// footers.
    pub(crate) fn keep_up(&mut self, left: Vec<String>) {
        // If a job has failed, segments older than these may still be there. And a second job would
        // only wait for the first, on a thread that a sync may need: a later call starts it.
        if self.check_spares().is_err() || self.spares.are_being_made() {
            return;
        }
        let retired = self.unneeded();
        let retired = self.segments.drain(..retired);
        let used_up = |segment: Segment| Spare {
            name: segment.name(),
            file: segment.file,
            behind: segment.behind,
        };
        let retired = retired.map(used_up).collect();
        let (segments, durable_end) = (&self.segments, self.durable_end);
        let footers = self.footers.take_ready(|sequence| {
            let segment = segments.iter().find(|segment| segment.sequence == sequence);
            segment.map(|segment| segment.end() < durable_end)
        });
        // The log is likely to grow by as much as it holds now. Removing files and making new ones
        // would write everything twice, and a device that discards them holds up syncs meanwhile.
        let kept_max = self.segments.len() + 1;
        self.spares.keep_up(&self.disk, Chores { retired, kept_max, left, footers });
    }

    /// How many of the oldest segments are used up: their entries are compacted away, and both the
    /// compaction and the beginning of the next segment are durable.
    fn unneeded(&self) -> usize {
        let (mut start, mut end) = (self.durable_start, self.durable_end);
        bug!(RemovedBeforeDurable => (start, end) = (self.start().id.index, self.end()));
        let sealed = self.segments.iter().take(self.segments.len() - 1);
        let unneeded = |segment: &&Segment| segment.highest <= start && segment.end() < end;
        sealed.take_while(unneeded).count()
    }

    /// Passes everything written so far to the kernel, without a sync. Benchmarks call it to do the
    /// same work as their baselines.
    ///
    /// # Errors
    /// As for [`File::hand_over`].
    #[cfg(feature = "floors")]
    pub fn flush(&self) -> io::Result<()> {
        let durable = self.segments.partition_point(|segment| segment.end() <= self.durable_end);
        self.segments.range(durable..).try_for_each(|segment| segment.file.hand_over())
    }

    /// Whether a sync is under way: between [`begin_sync`](Self::begin_sync) and
    /// [`finish_sync`](Self::finish_sync).
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// The number up to which all writes are durable.
    #[must_use]
    pub fn durable(&self) -> WriteNumber {
        bug!(AckBeforeSync => return self.written);
        self.durable
    }

    /// How long the oldest write that is not durable has waited; 0 if all are durable. So a hanging
    /// disk is noticed before it reports anything. `now` may be in any unit. A write's time counts
    /// from the first call after it.
    pub fn stalled_for(&mut self, now: u64) -> u64 {
        let seen = &mut self.waiting.seen;
        while seen.front().is_some_and(|(number, _)| *number <= self.durable) {
            seen.pop_front();
        }
        let known = seen.back().map_or(self.durable, |(number, _)| *number);
        if self.written > known && seen.len() < UnsyncedSince::TIMES_MAX {
            seen.push_back((self.written, now));
        }
        seen.front().map_or(0, |(_, since)| now.saturating_sub(*since))
    }
}
