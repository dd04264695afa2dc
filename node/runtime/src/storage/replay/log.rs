//! [`RetainedLog`]: the committed history in a data directory, which a member may be using.

use super::ReplayError;
use crate::storage::alarm::Alarm;
use crate::storage::backup::hashed_name;
use crate::storage::member_files::MemberFiles;
use holm_raft_core::{Entry, EntryId, Index, LogTime, MemberId, bug};
use holm_state::digest::digest;
use holm_wal::{CommitHint, Disk, Error, ReadOnlyDisk, ReadOnlyWal, Snapshot, Snapshots};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

/// The number of attempts to read a directory whose files keep changing.
const ATTEMPTS_MAX: u32 = 8;
/// The amount of entries that are read at a time.
const READ_BYTES_MAX: u64 = 256 << 10;

/// A view of a data directory's snapshots and committed entries. It takes no lock, and writes
/// nothing.
///
/// Invariant: the log continues each of `snapshots` up to `last`.
pub struct RetainedLog {
    disk: Arc<dyn Disk>,
    wal: ReadOnlyWal,
    /// The snapshots from which a replay can start, oldest first.
    pub(super) snapshots: Vec<Snapshot>,
    /// Whether a replay can also start before the first entry.
    is_whole: bool,
    pub(super) files: MemberFiles,
    pub(super) cluster: String,
    warnings: Vec<String>,
    first: Index,
    last: Index,
}

impl RetainedLog {
    /// Reads and verifies the log and the snapshots in `data_dir`.
    pub fn open(data_dir: &Path) -> Result<Self, ReplayError> {
        let disk = ReadOnlyDisk::new(data_dir, std::fs::File::options().read(true));
        Self::from_disk(&(Arc::new(disk) as Arc<dyn Disk>))
    }

    /// Like [`open`](Self::open), for any disk.
    pub fn from_disk(disk: &Arc<dyn Disk>) -> Result<Self, ReplayError> {
        // An error counts only if the member has not replaced any file meanwhile.
        for _ in 1..ATTEMPTS_MAX {
            let names = disk.list().ok();
            let result = Self::read(disk);
            if result.is_ok() || disk.list().ok() == names {
                return result;
            }
        }
        Self::read(disk)
    }

    fn read(disk: &Arc<dyn Disk>) -> Result<Self, ReplayError> {
        // The snapshots come first, so that the view of the log reaches up to them.
        let mut corrupt_files = Vec::new();
        let mut snapshots = Snapshots::read_intact(&**disk, &mut corrupt_files)?;
        let wal = ReadOnlyWal::from_disk(Arc::clone(disk)).map_err(read_error)?;
        let me = wal.identity().member;

        let files = MemberFiles::load(&**disk, me)?;
        if files.is_witness {
            return Err(ReplayError::Storage(format!(
                "member {} is the witness, which has no data; use another member's data directory",
                me.node
            )));
        }

        let start = wal.start().id;
        let newest = snapshots.last().map_or(EntryId::ZERO, |snapshot| snapshot.meta.last);
        if newest.index < start.index {
            let corrupt = corrupt_files.pop().map(|name| Error::SnapshotDamaged { name });
            return Err(corrupt
                .unwrap_or(Error::SnapshotMissing { start, snapshot: newest })
                .into());
        }

        // A snapshot that the log does not contain has superseded the log, as after an install.
        let is_in_log = |id: EntryId| wal.term(id.index) == Some(id.term);
        let is_superseded = !is_in_log(newest);
        snapshots.retain(|Snapshot { meta, .. }| {
            meta.last == newest || (!is_superseded && is_in_log(meta.last))
        });

        // Without a record of the initial state, the history begins at a snapshot, if there is one.
        let is_whole = !is_superseded
            && start == EntryId::ZERO
            && (files.has_initial_record() || snapshots.is_empty());
        let oldest = snapshots.first().filter(|_| !is_whole);
        let first = oldest.map_or(Index(1), |snapshot| snapshot.meta.last.index);
        let committed = if is_superseded { Index(0) } else { find_committed(disk, &wal) };
        let last = committed.max(newest.index);
        if last < first {
            let problem = "the log has no committed entry; use another member's data directory";
            return Err(ReplayError::Storage(problem.into()));
        }

        let cluster = hashed_name(wal.identity().cluster);
        let warnings = describe_doubts(&corrupt_files, files.alarm);
        let disk = Arc::clone(disk);
        Ok(Self { disk, wal, snapshots, is_whole, files, cluster, warnings, first, last })
    }

    /// Gives backups the name of the cluster instead of its hash. Fails if the log is another's.
    pub fn set_cluster(&mut self, name: &str) -> Result<(), ReplayError> {
        if self.wal.identity().cluster != digest(name.as_bytes()) {
            let problem = format!("the data directory belongs to a cluster other than {name}");
            return Err(ReplayError::Storage(format!("{problem}; choose another directory")));
        }

        name.clone_into(&mut self.cluster);
        Ok(())
    }

    /// The reasons why another member's history may be longer, or different.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the size of the directory's files, or 0 if they can't be listed.
    pub fn used_bytes(&self) -> u64 {
        self.disk.used_bytes().unwrap_or(0)
    }

    /// The member that owns the directory.
    pub fn member(&self) -> MemberId {
        self.wal.identity().member
    }

    /// The indexes whose states are available.
    pub const fn range(&self) -> RangeInclusive<Index> {
        self.first..=self.last
    }

    /// The index of the oldest state, from which on all entries are available.
    pub const fn start(&self) -> Index {
        if self.is_whole { Index(0) } else { self.first }
    }

    pub(super) fn check_index(&self, index: Index) -> Result<(), ReplayError> {
        if self.range().contains(&index) {
            return Ok(());
        }
        Err(ReplayError::OutOfRange { index, first: self.first, last: self.last })
    }

    /// Whether the built-in store has written the log. The first releases have not recorded that.
    pub fn is_store(&self) -> Option<bool> {
        self.files.is_store()
    }

    /// Returns the log time at an index within [`range`](Self::range).
    pub fn time_at(&self, index: Index) -> Result<LogTime, ReplayError> {
        match self.snapshots.iter().find(|snapshot| snapshot.meta.last.index == index) {
            Some(snapshot) => Ok(snapshot.meta.time),
            None => Ok(self.wal.entry(index).map_err(read_error)?.time),
        }
    }

    /// Iterates over the entries after the index `previous`, up to `last`. Ends at an error.
    pub fn entries(
        &self,
        mut previous: Index,
        last: Index,
    ) -> impl Iterator<Item = Result<Entry, ReplayError>> {
        let mut chunk = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if previous >= last {
                return None;
            }

            if chunk.len() == 0 {
                match self.wal.entries(previous.next()..=last, READ_BYTES_MAX) {
                    Ok(entries) => chunk = entries.into_iter(),
                    Err(error) => {
                        previous = last;
                        return Some(Err(read_error(error)));
                    }
                }
            }
            previous = previous.next();
            chunk.next().map(Ok)
        })
    }
}

/// Returns the last index of the view that the commit hint proves to be committed.
fn find_committed(disk: &Arc<dyn Disk>, wal: &ReadOnlyWal) -> Index {
    bug!(RewindToUncommitted => return wal.last().index);

    // A running member's hint may be beyond the view. An earlier entry of the same term is in the
    // same leader's log, and so is committed too (§5.3).
    let hint = CommitHint::open(Arc::clone(disk), wal.identity());
    let proven = hint.committed_entries().iter().filter_map(|committed| {
        let index = committed.index.min(wal.last().index);
        (wal.term(index) == Some(committed.term)).then_some(index)
    });
    proven.max().unwrap_or(Index(0))
}

fn describe_doubts(corrupt_files: &[String], alarm: Option<Alarm>) -> Vec<String> {
    let describe = |name| format!("{name} is corrupt, so another member may have more history");
    let mut warnings: Vec<_> = corrupt_files.iter().map(describe).collect();

    // A diverged member may have the only copy of some writes, so it is not refused.
    if let Some(alarm) = alarm {
        warnings.push(format!(
            "this member has the file `{}`, so its history may differ from the cluster's",
            alarm.file_name()
        ));
    }
    warnings
}

fn read_error(error: Error) -> ReplayError {
    match error {
        Error::NotHeld { index, .. } => ReplayError::Compacted { index },
        Error::Absent => ReplayError::Storage(
            "the directory has no log; specify the data_dir in a member's configuration".into(),
        ),
        error => error.into(),
    }
}
