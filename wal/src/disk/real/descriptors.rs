//! A reserve of file descriptors, for when the process reaches its limit.

use crate::disk::system::{is_out_of_descriptors, open_directory, sync_open_directory};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// The number of reserved descriptors. During compaction, a log and its snapshots use about ten
/// files.
const RESERVE_SIZE: usize = 16;

/// File descriptors reserved for the log and its snapshots. The rest of the process may exhaust all
/// other descriptors, and that must not look like a disk failure.
pub(super) struct DescriptorReserve {
    /// The directory stays open, so that syncing it never needs a new descriptor.
    directory: fs::File,
    /// Placeholder files, which are closed when their descriptors are needed.
    reserve: Mutex<Vec<fs::File>>,
}

impl DescriptorReserve {
    /// Opens `directory` and fills the reserve.
    pub(super) fn new(directory: &Path) -> io::Result<Self> {
        let directory = open_directory(directory)?;
        let descriptors = Self { directory, reserve: Mutex::default() };
        descriptors.refill();
        Ok(descriptors)
    }

    /// Syncs the directory, which makes its file names durable.
    pub(super) fn sync_directory(&self) -> io::Result<()> {
        sync_open_directory(&self.directory)
    }

    /// Calls `open`. If the process is out of file descriptors, releases a reserved descriptor and
    /// retries.
    ///
    /// # Errors
    /// `StorageFull` if the reserve is exhausted too; the caller may retry later.
    pub(super) fn open<T>(&self, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            let error = match open() {
                Err(error) if is_out_of_descriptors(&error) => error,
                result => {
                    self.refill();
                    return result;
                }
            };

            // Dropping a placeholder frees its descriptor for the next attempt.
            let released = self.reserve.lock().unwrap_or_else(PoisonError::into_inner).pop();
            if released.is_none() {
                let message = format!("{error}; raise the limit of open files (ulimit -n)");
                return Err(io::Error::new(ErrorKind::StorageFull, message));
            }
        }
    }

    /// Refills the reserve, as far as descriptors are available.
    fn refill(&self) {
        let mut reserve = self.reserve.lock().unwrap_or_else(PoisonError::into_inner);
        while reserve.len() < RESERVE_SIZE
            && let Ok(placeholder) = self.directory.try_clone()
        {
            reserve.push(placeholder);
        }
    }
}
