//! Keeps the last backups of a member in a directory.
//!
//! Invariants, also after a crash at any point:
//! - A file has a backup's name only once it is complete, durable and verified.
//! - A backup is removed only after a newer one has been verified, and its name is durable.
//! - No file is removed unless a rotation for this member's data directory has written it.

mod name;
#[cfg(test)]
mod tests;

use super::{BackupVerifier, BackupWriter, CHUNK_BYTES};
use crate::cluster::error::Error;
use crate::state::replica::frozen::Encoded;
use bytesize::ByteSize;
use holm_raft_core::{Index, MemberId, bug};
use holm_wal::{Disk, File, RealDisk};
use name::Name;
use std::io::{self, BufWriter, Write};
use std::path::Path;

const KEPT_MAX: usize = 7;
/// The space that a member keeps, in copies of its state. It needs up to 7.3 of them to accept
/// writes (see `DiskSpace`), and the rest lets the state grow by a third.
const RESERVED_COPIES: u64 = 10;
/// The space that always stays free, for the log of a small state.
const RESERVED_BYTES_MIN: u64 = 32 << 20;
/// A backup is synced in steps of this size, because one large sync would stall the member's log.
const STEP_BYTES: usize = 2 << 20;
/// Another file's number below this is continued, so that the newest backup sorts last.
const FOREIGN_NUMBER_LIMIT: u64 = 900_000;

/// The result of [`Node::rotate_backups`](crate::Node::rotate_backups).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rotated {
    /// The name of the newest backup within the directory. The call has verified that file.
    pub file_name: String,
    /// Whether the call has written that file. Otherwise nothing has changed since an earlier call.
    pub is_new: bool,
    /// The number of this member's backups that remain.
    pub kept: usize,
    /// The number of older backups that the call has removed.
    pub removed: usize,
}

/// Creates and locks the directory of a rotation. This function blocks.
pub(crate) fn open(directory: &Path) -> Result<RealDisk, Error> {
    RealDisk::open(directory).map_err(|error| {
        Error::Write(match error {
            holm_wal::Error::Locked { .. } => {
                format!("a member or another rotation is using {}", directory.display())
            }
            holm_wal::Error::Io { source, .. }
                if source.kind() == io::ErrorKind::PermissionDenied =>
            {
                format!("{source}; give {} and its files to this user", directory.display())
            }
            error => error.to_string(),
        })
    })
}

/// Returns the space that must stay free for a member with a state of `state_bytes`, whose files
/// already take `used_bytes`. No call tells reliably whether two directories share their space.
pub(crate) fn reserve_for(state_bytes: u64, used_bytes: u64) -> u64 {
    state_bytes.saturating_mul(RESERVED_COPIES).saturating_sub(used_bytes).max(RESERVED_BYTES_MIN)
}

/// Adds the backup that `prepare` returns, unless the newest one already has the change at the
/// index `changed`. Then removes the surplus. Leaves `reserved_bytes` free. This function blocks.
pub(crate) fn rotate(
    disk: &dyn Disk,
    member: MemberId,
    changed: Index,
    reserved_bytes: u64,
    prepare: impl FnOnce() -> Result<(BackupWriter, Encoded), Error>,
) -> Result<Rotated, Error> {
    let to_error = |error: io::Error| Error::Write(error.to_string());
    let mut rotation = Rotation::begin(disk, member).map_err(to_error)?;

    // A backup that has become corrupt is replaced, although nothing has changed.
    let newest = rotation.backups.last().filter(|newest| newest.changed == changed);
    let is_new = newest.is_none_or(|newest| verify(disk, &newest.format(member)).is_err());

    let mut needed_bytes = 0;
    if is_new {
        let (file, data) = prepare()?;
        needed_bytes = reserved_bytes.saturating_add(file.len());
        check_space(disk, file.len(), needed_bytes)?;
        rotation.add(changed, file, data).map_err(to_error)?;
    }

    let removed = rotation.remove_surplus(needed_bytes).map_err(to_error)?;
    let file_name = rotation.backups.last().expect("the newest is kept").format(member);
    Ok(Rotated { file_name, is_new, kept: rotation.backups.len(), removed })
}

fn check_space(disk: &dyn Disk, backup_bytes: u64, needed_bytes: u64) -> Result<(), Error> {
    let Some(free_bytes) = disk.free_bytes().filter(|free| *free < needed_bytes) else {
        return Ok(());
    };

    let [size, needed, free] = [backup_bytes, needed_bytes, free_bytes].map(ByteSize);
    Err(Error::Write(format!(
        "a backup of {size} needs {needed} of free space, so that the member keeps enough, but \
         there are {free}; delete older backups or other files, or choose a larger disk"
    )))
}

struct Rotation<'a> {
    disk: &'a dyn Disk,
    member: MemberId,
    /// The member's own backups, oldest first.
    backups: Vec<Name>,
    next_number: u64,
}

impl<'a> Rotation<'a> {
    /// Finds the member's backups, and removes what an interrupted rotation has left.
    fn begin(disk: &'a dyn Disk, member: MemberId) -> io::Result<Self> {
        let files = disk.list()?;
        if files.iter().any(|file| file.starts_with("segment-") && file.ends_with(".wal")) {
            return Err(io::Error::other("the directory is a member's data_dir; choose another"));
        }

        let unfinished = name::unfinished(member);
        if files.contains(&unfinished) {
            disk.remove(&unfinished)?;
        }

        let mut backups = Vec::new();
        let mut last_number = 0;
        for (name, file) in files.iter().filter_map(|file| Some((Name::parse(file)?, file))) {
            let is_own = name.format(member) == *file;
            if is_own {
                backups.push(name);
            }
            if is_own || name.number < FOREIGN_NUMBER_LIMIT {
                last_number = name.number.max(last_number);
            }
        }

        backups.sort_unstable();
        Ok(Self { disk, member, backups, next_number: last_number + 1 })
    }

    /// Writes and verifies a backup under a temporary name, and then renames it.
    fn add(&mut self, changed: Index, file: BackupWriter, data: Encoded) -> io::Result<()> {
        let unfinished = name::unfinished(self.member);
        let name = Name { number: self.next_number, changed };
        let result = write(self.disk, &unfinished, file, data)
            .and_then(|()| verify(self.disk, &unfinished))
            .and_then(|()| self.disk.rename(&unfinished, &name.format(self.member)));

        // If this removal fails too, the next rotation repeats it.
        result.inspect_err(|_| drop(self.disk.remove(&unfinished)))?;
        self.backups.push(name);
        Ok(())
    }

    /// Removes the backups that the newest one replaces, and returns their number. `needed_bytes`
    /// is the free space that the next rotation will probably need.
    fn remove_surplus(&mut self, needed_bytes: u64) -> io::Result<usize> {
        bug!(RotatedBackupNotSynced => return Ok(0));

        // Even an existing backup may come from a rotation that has ended before this sync.
        self.disk.sync_directory()?;
        let count = self.backups.len();

        // Only a corrupt backup has a successor with the same content.
        if let [.., previous, newest] = self.backups[..]
            && previous.changed == newest.changed
        {
            self.remove(count - 2)?;
        }
        while self.backups.len() > KEPT_MAX {
            self.remove(0)?;
        }

        // A disk that is too small for seven still rotates, but never loses more than it gains.
        if self.backups.len() == count && count > 1 && self.oldest_frees(needed_bytes) {
            self.remove(0)?;
        }

        self.disk.sync_directory()?;
        Ok(count - self.backups.len())
    }

    /// Whether `needed_bytes` are free only without the oldest backup.
    fn oldest_frees(&self, needed_bytes: u64) -> bool {
        let missing_bytes =
            self.disk.free_bytes().map_or(0, |free| needed_bytes.saturating_sub(free));
        let oldest = || self.disk.open(&self.backups[0].format(self.member));
        missing_bytes > 0 && oldest().is_ok_and(|file| file.len() >= missing_bytes)
    }

    fn remove(&mut self, position: usize) -> io::Result<()> {
        self.disk.remove(&self.backups.remove(position).format(self.member))
    }
}

fn write(disk: &dyn Disk, name: &str, backup: BackupWriter, data: Encoded) -> io::Result<()> {
    let file = disk.create_to_fill(name, backup.len())?;
    let mut writer =
        BufWriter::with_capacity(STEP_BYTES, SyncingWriter { file: &*file, offset: 0 });
    backup.write(&mut writer, |writer| data.write(writer))?;
    writer.flush()
}

/// Reads a backup, and checks its hash.
fn verify(disk: &dyn Disk, name: &str) -> io::Result<()> {
    let file = disk.open(name)?;
    let mut verifier = BackupVerifier::new();
    for offset in (0..file.len()).step_by(CHUNK_BYTES) {
        let rest = usize::try_from(file.len() - offset).unwrap_or(usize::MAX);
        verifier.update(&file.copy(offset, rest.min(CHUNK_BYTES))?).map_err(io::Error::other)?;
    }
    verifier.finish().map(drop).map_err(io::Error::other)
}

/// Fills a file from its start, and syncs each write.
struct SyncingWriter<'a> {
    file: &'a dyn File,
    offset: u64,
}

impl Write for SyncingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let step = &bytes[..bytes.len().min(STEP_BYTES)];
        self.file.write(self.offset, &[step])?;
        self.file.sync()?;
        self.offset += step.len() as u64;
        Ok(step.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
