//! `ReadOnlyDisk`, for inspecting or checking a log that a member may be using. The disk neither
//! locks the directory nor maps files.

use crate::disk::memory::MemoryDisk;
use crate::disk::system::FileExt;
use crate::disk::{Disk, File, Job, JobCallback};
use bytes::Bytes;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A [`Disk`] that reads a directory but never modifies it. New files are kept in memory, other
/// modifications are ignored, and jobs never run.
pub struct ReadOnlyDisk {
    options: fs::OpenOptions,
    path: PathBuf,
    new_files: MemoryDisk,
}

struct ReadOnlyFile {
    file: fs::File,
    len: u64,
}

impl ReadOnlyDisk {
    /// Creates a read-only view of `path`. Files are opened with `options`, so that missing
    /// permissions cause the same errors as in normal use.
    #[must_use]
    pub fn new(path: &Path, options: &fs::OpenOptions) -> Self {
        Self { options: options.clone(), path: path.to_owned(), new_files: MemoryDisk::new() }
    }
}

impl Disk for ReadOnlyDisk {
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.new_files.create(name, bytes)
    }

    /// Opens a file that was created in memory, or else the file in the real directory.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        match self.new_files.open(name) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => return result,
        }

        let file = self.options.open(self.path.join(name))?;
        let len = file.metadata()?.len();
        Ok(Arc::new(ReadOnlyFile { file, len }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.new_files.rename(from, to)
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = self.new_files.list()?;
        for entry in fs::read_dir(&self.path)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }

        names.sort_unstable();
        Ok(names)
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn run(&self, _: Job, _: JobCallback) {}
}

impl File for ReadOnlyFile {
    fn len(&self) -> u64 {
        self.len
    }

    fn write(&self, _: u64, _: &[&[u8]]) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.copy(offset, len)
    }

    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn reclaim(&self) -> bool {
        true
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
