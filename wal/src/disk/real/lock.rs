//! The lock that keeps a second log out of a directory.

use crate::disk::space::private_file_options;
use crate::error::Error;
use std::fs::{self, TryLockError};
use std::path::Path;

/// An exclusive lock on a data directory, held until the value is dropped.
pub(super) struct DirectoryLock(fs::File);

impl DirectoryLock {
    /// The name of the lock file.
    pub(super) const NAME: &str = "lock";

    /// Locks the directory without blocking. Returns [`Error::Locked`] if the lock is already held.
    pub(super) fn acquire(directory: &Path) -> Result<Self, Error> {
        let name = directory.display().to_string();
        let file = private_file_options()
            .create(true)
            .truncate(false)
            .open(directory.join(Self::NAME))
            .map_err(Error::io("opening the lock file in", &name))?;

        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(Error::Locked { path: directory.to_owned() }),
            Err(TryLockError::Error(source)) => Err(Error::io("locking", &name)(source)),
        }
    }
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly, because closing the file is not enough: a child process that another
    /// thread is spawning has a copy of the descriptor, which would keep the lock held (see
    /// flock(2)).
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
