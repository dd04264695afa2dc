//! The file system implementation of `Disk`: a locked directory, its files, and a few worker
//! threads for blocking jobs. On Linux, files are preallocated and read through a memory map.
//! Writes use system calls, because those report a full disk as an error on every file system.

mod descriptors;
mod directory;
mod file;
mod lock;

use crate::disk::jobs::{Dispatch, JobPool};
use crate::disk::space::{Allocation, write_zeroes};
use crate::disk::system::{OpenMode, sync_data};
use crate::disk::{Disk, File, Job, JobCallback};
use crate::error::Error;
use directory::Directory;
use file::{RealFile, WriteMode};
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

/// The name of a new file until it replaces one that is shared through a link.
const TEMP_NAME: &str = "unshare.tmp";

/// A [`Disk`] backed by a directory of the file system.
///
/// The directory stays locked while the disk or any of its files is open. The disk runs jobs on its
/// own worker threads, which start on demand. Dropping the disk waits for all jobs to finish.
///
/// The path is resolved once: the disk stays with its directory after a rename or a `chdir`. A file
/// that is a symbolic link or has another hard link when it is opened is copied before its first
/// write. A failed system call returns the system's own error, with its code.
pub struct RealDisk {
    directory: Arc<Directory>,
    write_mode: WriteMode,
    jobs: Arc<JobPool>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl RealDisk {
    /// The maximum number of queued jobs. A log and its snapshots have up to six jobs at a time.
    pub const JOBS_MAX: usize = 64;
    /// One worker for each job that a log and its snapshots can have in flight, so that a sync
    /// never waits for another job.
    const THREADS_MAX: usize = 6;

    /// Opens and locks the directory, creating it if necessary. On Unix, new directories get the
    /// mode 700 and new files 600. Existing ones keep their permissions.
    ///
    /// # Errors
    /// [`Error::Locked`] if this or another process already has the directory open. [`Error::Io`]
    /// if the directory cannot be created or read, or if Windows has it on another file system than
    /// NTFS.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        Ok(Self {
            directory: Arc::new(Directory::open(path.as_ref())?),
            write_mode: WriteMode::default(),
            jobs: Arc::new(JobPool::new(Self::JOBS_MAX)),
            threads: Mutex::default(),
        })
    }

    /// Writes all files that are created or opened from now on by stores into the memory map.
    /// Benchmarks use this mode as a baseline.
    #[cfg(feature = "floors")]
    #[must_use]
    pub fn with_mmap_writes(mut self) -> Self {
        self.write_mode = WriteMode::Stores;
        self
    }

    /// Starts a worker thread, unless there are enough or the system refuses. Returns the number of
    /// workers.
    fn start_worker(&self) -> usize {
        let mut threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        if threads.len() == Self::THREADS_MAX {
            return threads.len();
        }

        let jobs = Arc::clone(&self.jobs);
        let directory = Arc::clone(&self.directory);
        let spawn_result = thread::Builder::new().name("holm-disk".to_owned()).spawn(move || {
            // The worker keeps the directory locked until its last job has finished.
            jobs.run_worker();
            drop(directory);
        });
        if let Ok(thread) = spawn_result {
            threads.push(thread);
        }
        threads.len()
    }

    /// Creates a new file of size `bytes` and allocates its space. If the allocation fails, the
    /// file is removed.
    fn create_file(
        &self,
        name: &str,
        write_mode: WriteMode,
        bytes: u64,
        is_urgent: &AtomicBool,
    ) -> io::Result<Arc<dyn File>> {
        let file = self.directory.open_file(plain_name(name)?, OpenMode::New)?;

        let allocation_result = self.allocate_and_map(name, file, write_mode, bytes, is_urgent);
        if allocation_result.is_err() {
            // Ignore a failed removal, because the allocation error is the one to report.
            let _ = self.directory.handle.unlink(name);
        }

        let file = allocation_result?;
        // Mark the whole file as free of live data, which allows writes to be padded with zeroes.
        file.will_overwrite();
        Ok(file)
    }

    /// Allocates `bytes` bytes for a new file, zero-fills the file where that is necessary or
    /// beneficial, and maps it.
    fn allocate_and_map(
        &self,
        name: &str,
        file: fs::File,
        write_mode: WriteMode,
        bytes: u64,
        is_urgent: &AtomicBool,
    ) -> io::Result<Arc<RealFile>> {
        let directory = &self.directory;
        let register = |file| {
            RealFile::register(directory, &mut directory.open_files(), name, file, write_mode)
        };

        // `fallocate` rejects an empty range.
        if bytes == 0 {
            sync_data(&file)?;
            return register(file);
        }

        let allocation = directory.platform.allocate(&file, bytes)?;
        if allocation == Allocation::Unknown {
            directory.handle.check_free_space(bytes)?;
        }

        match (allocation, write_mode) {
            // If the file system cannot preallocate, writing zeroes allocates the space. If it has
            // preallocated, writing zeroes still helps: later syncs then need not update the file's
            // extent metadata.
            (Allocation::Unknown, _) | (Allocation::Allocated, WriteMode::Buffered) => {
                let log_bytes = &directory.bytes_written;
                write_zeroes(&file, bytes, allocation, is_urgent, log_bytes, sync_data)?;
            }
            // On a copy-on-write file system, later writes need new space anyway, so zeroes do not
            // help.
            (Allocation::CopiedOnWrite, WriteMode::Buffered) => sync_data(&file)?,
            // Direct mode is for large files that a background job fills and syncs itself.
            (_, WriteMode::Direct) => {}
            // Benchmarks only: the file is written through its memory map.
            #[cfg(feature = "floors")]
            (_, WriteMode::Stores) => {
                let file = register(file)?;
                file.map.populate();
                return file.sync().map(|()| file);
            }
        }

        register(file)
    }
}

impl Drop for RealDisk {
    /// Closes the job queue, and waits for the worker threads to finish the queued jobs.
    fn drop(&mut self) {
        self.jobs.close();
        let threads = self.threads.get_mut().unwrap_or_else(PoisonError::into_inner);
        for thread in threads.drain(..) {
            // A job's callback may be the last owner of the disk, and a thread cannot join itself.
            if thread.thread().id() != thread::current().id() {
                // The thread has already reported any panic in a callback.
                let _ = thread.join();
            }
        }
    }
}

impl Disk for RealDisk {
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.create_file(name, self.write_mode, bytes, &AtomicBool::new(false))
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.create_file(name, WriteMode::Direct, bytes, &AtomicBool::new(false))
    }

    fn create_spare(
        &self,
        name: &str,
        bytes: u64,
        is_urgent: &AtomicBool,
    ) -> io::Result<Arc<dyn File>> {
        self.create_file(name, self.write_mode, bytes, is_urgent)
    }

    /// Opens and maps an existing file, and preallocates any holes in the file.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        // The file must keep its name until it is registered.
        let directory = &self.directory;
        let mut open_files = directory.open_files();
        let file = directory.open_file(plain_name(name)?, OpenMode::Existing)?;
        let file = RealFile::register(directory, &mut open_files, name, file, self.write_mode)?;
        drop(open_files);

        file.allocate_holes()?;
        Ok(file)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.directory.rename(plain_name(from)?, plain_name(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.directory.remove(plain_name(name)?)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.directory.list()
    }

    fn check_file(&self, name: &str) -> io::Result<()> {
        self.directory.check_file(name)
    }

    fn used_bytes(&self) -> io::Result<u64> {
        let names = self.list()?;
        Ok(names.iter().filter_map(|name| self.directory.handle.file_len(name).ok()?).sum())
    }

    fn free_bytes(&self) -> Option<u64> {
        self.directory.handle.free_bytes()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.directory.sync()
    }

    /// Passes the job to an idle or new worker. If the system refuses a new thread, the job waits
    /// for a busy worker, or runs on the caller's thread if there is none.
    fn run(&self, job: Job, done: JobCallback) {
        match self.jobs.add(job, done) {
            Ok(Dispatch::WorkerWoken) => {}
            Ok(Dispatch::NoIdleWorker) => {
                let worker_count = self.start_worker();
                if worker_count == 0 {
                    self.jobs.run_one();
                }
            }
            Err((_, done)) => done(Err(io::Error::other("the disk's job queue is full"))),
        }
    }
}

/// Returns `name`, or an error if it has a directory part.
fn plain_name(name: &str) -> io::Result<&str> {
    let is_plain = Path::new(name).file_name() == Some(OsStr::new(name));
    if is_plain { Ok(name) } else { Err(io::ErrorKind::InvalidInput.into()) }
}
