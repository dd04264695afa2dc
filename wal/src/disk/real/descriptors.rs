//! A reserve of file descriptors, for when the process reaches its limit.

use crate::disk::system::{DirectoryHandle, is_out_of_descriptors};
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};

/// The number of reserved descriptors. During compaction, a log and its snapshots use about ten
/// files.
const RESERVE_SIZE: usize = 16;

/// File descriptors reserved for the log and its snapshots. The rest of the process may exhaust all
/// other descriptors, and that must not look like a disk failure.
pub(super) struct DescriptorReserve {
    /// Placeholder files, which are closed when their descriptors are needed.
    reserve: Mutex<Vec<fs::File>>,
}

impl DescriptorReserve {
    /// Fills the reserve with duplicates of the directory's descriptor.
    pub(super) fn new(directory: &DirectoryHandle) -> Self {
        let descriptors = Self { reserve: Mutex::default() };
        descriptors.refill(directory);
        descriptors
    }

    /// Calls `open`. If the process is out of file descriptors, releases a reserved descriptor and
    /// retries.
    ///
    /// # Errors
    /// `StorageFull` if the reserve is exhausted too; the caller may retry later.
    pub(super) fn open<T>(
        &self,
        directory: &DirectoryHandle,
        open: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let error = match open() {
                Err(error) if is_out_of_descriptors(&error) => error,
                result => {
                    self.refill(directory);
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
    fn refill(&self, directory: &DirectoryHandle) {
        let mut reserve = self.reserve.lock().unwrap_or_else(PoisonError::into_inner);
        while reserve.len() < RESERVE_SIZE
            && let Ok(placeholder) = directory.duplicate()
        {
            reserve.push(placeholder);
        }
    }
}
