//! An in-memory disk, for tests and for members that need no durable storage.

use crate::disk::{
    Disk, Durability, File, Job, JobCallback, checked_range, read_beyond_end_error, total_len,
    write_beyond_end_error,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An in-memory [`Disk`], whose contents are lost when the process exits.
///
/// Share the disk through an `Arc` to reopen a log on it. Syncs are no-ops, and jobs run
/// immediately on the caller's thread. A file uses memory only for the pages that have been
/// written.
#[derive(Default)]
pub struct MemoryDisk {
    files: Mutex<BTreeMap<String, Arc<MemoryFile>>>,
}

struct MemoryFile {
    bytes: Mutex<Vec<u8>>,
}

impl MemoryDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Arc<MemoryFile>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn not_found_error(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no such file: {name}"))
}

impl Disk for MemoryDisk {
    fn lasts(&self) -> Durability {
        Durability::AsLongAsTheProcess
    }

    /// Creates a zero-filled file in memory. A size that cannot be allocated is reported as
    /// `StorageFull`.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        let mut files = self.files();
        if files.contains_key(name) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, name.to_owned()));
        }

        let len = usize::try_from(bytes).map_err(|_| io::ErrorKind::StorageFull)?;
        // Probe with a fallible allocation that is freed at once. The size may come from a peer,
        // and `vec!` would abort the process if the allocation failed.
        Vec::<u8>::new().try_reserve_exact(len).map_err(|_| io::ErrorKind::StorageFull)?;

        let file = Arc::new(MemoryFile { bytes: Mutex::new(vec![0; len]) });
        files.insert(name.to_owned(), Arc::clone(&file));
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let files = self.files();
        let file = files.get(name).ok_or_else(|| not_found_error(name))?;
        Ok(Arc::clone(file) as Arc<dyn File>)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files();
        let file = files.remove(from).ok_or_else(|| not_found_error(from))?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name).map(drop).ok_or_else(|| not_found_error(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn run(&self, job: Job, done: JobCallback) {
        done(job());
    }
}

impl MemoryFile {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl File for MemoryFile {
    fn len(&self) -> u64 {
        self.bytes().len() as u64
    }

    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        let mut bytes = self.bytes();
        let range = checked_range(bytes.len(), offset, total_len(slices))
            .ok_or_else(write_beyond_end_error)?;

        let mut cursor = range.start;
        for slice in slices {
            bytes[cursor..cursor + slice.len()].copy_from_slice(slice);
            cursor += slice.len();
        }
        Ok(())
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let bytes = self.bytes();
        let range = checked_range(bytes.len(), offset, len).ok_or_else(read_beyond_end_error)?;
        Ok(Bytes::copy_from_slice(&bytes[range]))
    }

    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let bytes = self.bytes();
        let range =
            checked_range(bytes.len(), offset, buffer.len()).ok_or_else(read_beyond_end_error)?;
        buffer.copy_from_slice(&bytes[range]);
        Ok(())
    }

    fn reclaim(&self) -> bool {
        // Reads return copies, so no reader holds bytes of the file.
        true
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
