//! `UnchangedDisk`, to inspect or check a log that a member may be using: no lock and no map.

use crate::disk::memory::MemoryDisk;
use crate::disk::system::FileExt;
use crate::disk::{Disk, Done, File, Job};
use bytes::Bytes;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory that is read but never changed. New files are kept in memory; other changes are
/// ignored, and jobs don't run.
pub struct UnchangedDisk {
    options: fs::OpenOptions,
    path: PathBuf,
    created: MemoryDisk,
}

struct UnchangedFile {
    file: fs::File,
    len: u64,
}

impl UnchangedDisk {
    /// Files are opened with these options, so that missing permissions show.
    #[must_use]
    pub fn new(path: &Path, options: &fs::OpenOptions) -> Self {
        Self { options: options.clone(), path: path.to_owned(), created: MemoryDisk::new() }
    }
}

impl Disk for UnchangedDisk {
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.created.create(name, bytes)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        match self.created.open(name) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            created => return created,
        }
        let file = self.options.open(self.path.join(name))?;
        let len = file.metadata()?.len();
        Ok(Arc::new(UnchangedFile { file, len }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.created.rename(from, to)
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = self.created.list()?;
        for entry in fs::read_dir(&self.path)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn run(&self, _: Job, _: Done) {}
}

impl File for UnchangedFile {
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
