//! [`Directory`]: the state that a `RealDisk` shares with its files and worker threads.

use super::TEMP_NAME;
use super::descriptors::DescriptorReserve;
use super::file::{RealFile, into_fatal};
use super::lock::DirectoryLock;
use crate::disk::mappings::FileId;
use crate::disk::space::{create_directory, sync_directory};
use crate::disk::system::{DirectoryHandle, OpenMode, Platform, file_status};
use crate::error::Error;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};

/// A directory that is locked until the value is dropped.
pub(super) struct Directory {
    pub(super) handle: DirectoryHandle,
    pub(super) platform: Platform,
    /// The number of bytes written to the files, excluding the zero-filling of new files.
    pub(super) bytes_written: AtomicU64,
    /// Held while the file [`TEMP_NAME`] is in use.
    pub(super) temp_file_lock: Mutex<()>,
    open_files: Mutex<OpenFiles>,
    descriptors: DescriptorReserve,
    _lock: DirectoryLock,
}

/// The files that were opened or created, by their current names. A file has one map and one write
/// buffer, however often it is opened.
pub(super) type OpenFiles = BTreeMap<String, OpenFile>;

pub(super) struct OpenFile {
    /// Distinguishes the file from one that another program has put in its place.
    pub(super) id: FileId,
    pub(super) len: u64,
    pub(super) file: Weak<RealFile>,
}

impl Directory {
    /// Opens and locks the directory, creating it if necessary.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let name = path.display().to_string();
        create_directory(path, sync_directory).map_err(Error::io("creating", &name))?;
        let handle = DirectoryHandle::open(path).map_err(Error::io("opening", &name))?;
        #[cfg(windows)]
        handle.require_ntfs().map_err(Error::io("opening", &name))?;

        Ok(Self {
            _lock: DirectoryLock::acquire(&handle, path)?,
            descriptors: DescriptorReserve::new(&handle),
            handle,
            platform: Platform::new(),
            bytes_written: AtomicU64::default(),
            temp_file_lock: Mutex::default(),
            open_files: Mutex::default(),
        })
    }

    /// Locks the table of open files, which also prevents renames.
    pub(super) fn open_files(&self) -> MutexGuard<'_, OpenFiles> {
        self.open_files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a file, with a reserved descriptor if necessary.
    pub(super) fn open_file(&self, name: &str, mode: OpenMode) -> io::Result<fs::File> {
        self.descriptors.open(&self.handle, || self.handle.open_file(name, mode))
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut open_files = self.open_files();
        self.handle.rename(from, to)?;

        match open_files.remove(from) {
            Some(file) => open_files.insert(to.to_owned(), file),
            None => open_files.remove(to),
        };
        Ok(())
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        // The table is not locked during the removal, which may be slow.
        let open_file = self.open_files().remove(name);
        let result = self.platform.remove(&self.handle, name, || self.sync());

        // After a failure, the file may still have its name.
        if result.is_err()
            && let Some(open_file) = open_file
        {
            self.open_files().entry(name.to_owned()).or_insert(open_file);
        }
        result
    }

    /// Implements [`Disk::check_file`](crate::Disk::check_file).
    pub(super) fn check_file(&self, name: &str) -> io::Result<()> {
        // The lock keeps this process's own renames and removals from looking like a loss.
        let open_files = self.open_files();
        let Some(expected) = open_files.get(name) else { return Ok(()) };

        let found = file_status(&self.open_file(name, OpenMode::ReadOnly)?)?;
        let is_intact = found.id == expected.id && found.len >= expected.len;
        if is_intact { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Returns the sorted names of the regular files and of the symbolic links to such files.
    pub(super) fn list(&self) -> io::Result<Vec<String>> {
        let mut names = self.descriptors.open(&self.handle, || self.handle.names())?;
        names.retain(|name| name != DirectoryLock::NAME && name != TEMP_NAME);

        // An entry of unknown type, such as a dangling link, stays in the list. Opening it then
        // reports the error, whereas skipping it could shorten the log.
        names.retain(|name| !matches!(self.handle.file_len(name), Ok(None)));
        names.sort_unstable();
        Ok(names)
    }

    /// Makes the file names durable. A failure is never retryable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.handle.sync().map_err(into_fatal)
    }
}
