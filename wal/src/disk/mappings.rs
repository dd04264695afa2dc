//! The files that this process has mapped: each `Map` holds a [`Registration`]. A file is truncated
//! or recycled only if no other registration for the file exists.
//!
//! The registry is process-wide rather than per disk, because `Bytes` that were read from a file
//! can outlive the disk. File locks are no substitute: overlayfs releases a lock when the file is
//! closed, even if the file is still mapped.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The device and inode number of a file.
pub(super) type FileId = (u64, u64);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    /// The file has this many maps.
    Maps(usize),
    /// The file is being truncated.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux truncates"))]
    Truncation,
}

static FILES: Mutex<BTreeMap<FileId, Usage>> = Mutex::new(BTreeMap::new());

fn files() -> MutexGuard<'static, BTreeMap<FileId, Usage>> {
    FILES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An entry in the process-wide registry of mapped or truncating files, removed on drop.
pub(super) struct Registration(FileId);

impl Registration {
    /// Registers a map. Call this before reading the file's length.
    ///
    /// # Errors
    /// `NotFound` if the file was removed and is being truncated.
    pub(super) fn for_map(file: FileId) -> io::Result<Self> {
        match files().entry(file).or_insert(Usage::Maps(0)) {
            Usage::Maps(count) => *count += 1,
            Usage::Truncation => return Err(io::ErrorKind::NotFound.into()),
        }
        Ok(Self(file))
    }

    /// Reserves the file for truncation. `None` if the file is in use.
    #[cfg(target_os = "linux")]
    pub(super) fn for_truncation(file: FileId) -> Option<Self> {
        let mut files = files();
        if files.contains_key(&file) {
            return None;
        }
        files.insert(file, Usage::Truncation);
        Some(Self(file))
    }

    /// Returns whether this registration is the file's only map.
    pub(super) fn is_exclusive(&self) -> bool {
        files().get(&self.0) == Some(&Usage::Maps(1))
    }
}

impl Drop for Registration {
    /// Decrements the file's map count, and removes the file from the registry after its last use.
    fn drop(&mut self) {
        let mut files = files();
        match files.get_mut(&self.0) {
            Some(Usage::Maps(count)) if *count > 1 => *count -= 1,
            _ => {
                files.remove(&self.0);
            }
        }
    }
}
