//! `ReadOnlyWal`: a view of a log that another process may be writing.

#[cfg(test)]
mod interleaved_disk;
#[cfg(test)]
mod tests;

use crate::disk::Disk;
use crate::disk::read_only::ReadOnlyDisk;
use crate::error::Error;
use crate::log::format::Identity;
use crate::log::{Options, Wal};
use crate::recovery::replay::Replay;
use holm_raft_core::{Entry, EntryId, HardState, Index, LogStart, Term};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

/// A read-only view of a log. The view takes no lock, writes nothing and maps no files, so the log
/// may be in use by another process, or on a read-only mount.
///
/// The view reflects every write that was synced before [`open`](Self::open) was called. It may
/// also reflect a prefix of the later writes, which need not be durable or end with a whole batch.
///
/// The view does not follow the writer: it lacks entries that are appended later, and keeps entries
/// that are truncated later. Open a new view to catch up. An entry that is compacted later stays
/// readable until the writer reuses or frees its space, and then gives [`Error::NotHeld`].
///
/// The view keeps one file descriptor open per segment.
#[non_exhaustive]
pub struct ReadOnlyWal {
    wal: Wal,
}

impl ReadOnlyWal {
    /// Opens the log in the directory `path`, and verifies every record. A torn tail is ignored.
    ///
    /// # Errors
    /// As for [`Wal::open`]; a concurrent write is never reported as corruption. [`Error::Io`] of
    /// the kind `ResourceBusy` if the writer keeps removing segments faster than they can be read,
    /// in which case the call may be retried.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let disk = ReadOnlyDisk::new(path.as_ref(), std::fs::File::options().read(true));
        Self::from_disk(Arc::new(disk))
    }

    /// Like [`open`](Self::open), for any disk.
    #[doc(hidden)]
    pub fn from_disk(disk: Arc<dyn Disk>) -> Result<Self, Error> {
        let replay = Replay::run_unlocked(&*disk)?;
        let table = replay.table.ok_or(Error::Absent)?;
        let identity = replay.identity.ok_or(Error::Absent)?;

        // Options and leftover spare files matter only to writes.
        let options = Options::default();
        let wal = Wal::without_maintenance(disk, options, identity, replay.segments, table, &[]);
        Ok(Self { wal })
    }

    /// The start of the view: the last compacted entry and its log time.
    #[must_use]
    pub fn start(&self) -> LogStart {
        self.wal.start()
    }

    /// The ID of the last entry, or of the start if the view is empty.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.wal.last()
    }

    /// The term of the entry at `index`, if that is the start or an entry of the view.
    #[doc(hidden)]
    #[must_use]
    pub fn term(&self, index: Index) -> Option<Term> {
        self.wal.term(index)
    }

    /// The last term and vote in the view.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.wal.hard_state()
    }

    /// The cluster and member that the log belongs to.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.wal.identity()
    }

    /// Reads a copy of the entry at `index` and verifies its checksum.
    ///
    /// # Errors
    /// [`Error::NotHeld`] if the index is outside the view, or if the writer has compacted the
    /// entry since; the error then has the log's new bounds. To tell compaction from corruption, a
    /// failed read verifies the log again, so any error of [`open`](Self::open) is possible.
    pub fn entry(&self, index: Index) -> Result<Entry, Error> {
        self.wal.entry(index).map_err(|error| self.diagnose(index, error))
    }

    /// Reads the longest prefix of `range` whose total [`Entry::weight`] is at most `bytes_max`.
    /// Returns at least one entry unless the range is empty.
    ///
    /// # Errors
    /// As for [`entry`](Self::entry).
    pub fn entries(
        &self,
        range: RangeInclusive<Index>,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, Error> {
        let first = *range.start();
        self.wal.entries(range, bytes_max).map_err(|error| self.diagnose(first, error))
    }

    /// Returns the error to report for a read that began at `index` and failed with `error`.
    fn diagnose(&self, index: Index, error: Error) -> Error {
        if matches!(error, Error::NotHeld { .. }) {
            return error;
        }

        // A recycled file fails its checksums just as a corrupt one does. But the writer recycles a
        // segment only after it has durably compacted every index that the segment ever held.
        match Self::from_disk(Arc::clone(&self.wal.disk)) {
            Ok(current) if index <= current.start().id.index => {
                Error::NotHeld { index, start: current.start().id, last: current.last() }
            }
            Ok(_) => error,
            Err(confirmed) => confirmed,
        }
    }
}
