//! The lock that keeps a second log out of a directory.

use super::TEMP_NAME;
use crate::disk::system::{DirectoryHandle, OpenMode, file_status, syscall};
use crate::error::Error;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// An exclusive lock on a data directory, held until the value is dropped.
pub(super) struct DirectoryLock(fs::File);

impl DirectoryLock {
    /// The name of the lock file.
    pub(super) const NAME: &str = "lock";

    /// Locks the directory without blocking. Returns [`Error::Locked`] if the lock is already held.
    pub(super) fn acquire(directory: &DirectoryHandle, path: &Path) -> Result<Self, Error> {
        let name = path.display().to_string();
        let file = directory
            .open_file(Self::NAME, OpenMode::ExistingOrNew)
            .map_err(Error::io("opening the lock file in", &name))?;

        match Self::lock(file).and_then(|lock| lock.unshare(directory)) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(Error::Locked { path: path.to_owned() })
            }
            result => result.map_err(Error::io("locking", &name)),
        }
    }

    fn lock(file: fs::File) -> io::Result<Self> {
        syscall(|| file.try_lock())?;
        Ok(Self(file))
    }

    /// Replaces a lock file that has another hard link, so that a log and its copy can both be
    /// open. A copy of a running log stays locked, since that log still writes to shared files.
    fn unshare(self, directory: &DirectoryHandle) -> io::Result<Self> {
        // Another process may have replaced the file between our calls to open and lock it.
        let status = file_status(&self.0)?;
        let current_file = directory.open_file(Self::NAME, OpenMode::Existing)?;
        if file_status(&current_file)?.id != status.id {
            return Err(ErrorKind::WouldBlock.into());
        }

        // A crash may have left the temporary file behind.
        let _ = directory.unlink(TEMP_NAME);
        if status.link_count <= 1 {
            return Ok(self);
        }

        // If the replacement fails, as on a full disk, the shared lock still excludes other logs.
        Ok(Self::replace_file(directory).unwrap_or(self))
    }

    fn replace_file(directory: &DirectoryHandle) -> io::Result<Self> {
        let lock = Self::lock(directory.open_file(TEMP_NAME, OpenMode::New)?)?;
        directory.rename(TEMP_NAME, Self::NAME)?;
        Ok(lock)
    }
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly, because closing the file is not enough: a child process that another
    /// thread is spawning has a copy of the descriptor, which would keep the lock held (see
    /// flock(2)).
    fn drop(&mut self) {
        let _ = syscall(|| self.0.unlock());
    }
}
