//! `DirectoryLock`, which keeps other instances of Holm out of a directory.

use crate::Error;
use std::fs::{File, OpenOptions, TryLockError};
use std::path::Path;

/// Holds the lock until it is dropped.
pub(super) struct DirectoryLock(File);

impl DirectoryLock {
    /// The name of the file that is locked.
    pub(super) const NAME: &str = "lock";

    pub(super) fn take(directory: &Path) -> Result<Self, Error> {
        let name = directory.display().to_string();
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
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
    /// Closing the file is not enough. A program that another thread is just starting has a copy of
    /// the descriptor, and that would keep the lock (see flock(2)).
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
