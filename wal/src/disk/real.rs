//! The file system implementation of `Disk`: a locked directory, its files, and a few worker
//! threads for blocking jobs. On Linux, files are preallocated and read through a memory map.
//! Writes use system calls, because those report a full disk as an error on every file system.

mod descriptors;
mod file;
mod lock;

use crate::disk::jobs::JobPool;
use crate::disk::map::Map;
use crate::disk::mappings::Registration;
use crate::disk::space::{
    Allocation, create_directory, private_file_options, sync_directory, write_zeroes,
};
use crate::disk::system::{Platform, file_id};
use crate::disk::write_buffer::WriteBuffer;
use crate::disk::{Disk, File, Job, JobCallback};
use crate::error::Error;
use crate::log::segment::is_disk_full;
use descriptors::DescriptorReserve;
use file::{RealFile, WriteMode, into_fatal};
use lock::DirectoryLock;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, JoinHandle};

/// A [`Disk`] backed by a directory of the file system.
///
/// The directory stays locked while the disk or any of its files is open. The disk runs jobs on its
/// own worker threads, and dropping the disk waits for all jobs to finish.
pub struct RealDisk {
    path: PathBuf,
    platform: Platform,
    write_mode: WriteMode,
    lock: Arc<DirectoryLock>,
    descriptors: DescriptorReserve,
    /// The open files by device and inode number. A file has one map and one write buffer, however
    /// often it is opened.
    open_files: Mutex<BTreeMap<(u64, u64), Weak<RealFile>>>,
    /// The number of bytes written to the disk's files, excluding the zero-filling of new files.
    bytes_written: Arc<AtomicU64>,
    jobs: Arc<JobPool>,
    threads: Vec<JoinHandle<()>>,
}

impl RealDisk {
    /// The maximum number of queued jobs. A log has up to three jobs at a time: syncing,
    /// maintaining spare files, and recording the commit index. Snapshots add up to two: saving a
    /// local snapshot, and storing a received one.
    pub const JOBS_MAX: usize = 64;
    /// One worker for each of the five jobs that a log and its snapshots can have in flight, so
    /// that a sync never waits for another job.
    const THREADS: usize = 5;

    /// Opens and locks the directory, creating it if necessary. On Unix, new directories get the
    /// mode 700 and new files 600. Existing ones keep their permissions.
    ///
    /// # Errors
    /// [`Error::Locked`] if this or another process already has the directory open. [`Error::Io`]
    /// if the directory cannot be created or read.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref().to_owned();
        let name = path.display().to_string();
        create_directory(&path, sync_directory).map_err(Error::io("creating", &name))?;
        let lock = Arc::new(DirectoryLock::acquire(&path)?);
        let descriptors = DescriptorReserve::new(&path).map_err(Error::io("opening", &name))?;

        let jobs = Arc::new(JobPool::new(Self::JOBS_MAX));
        let threads = (0..Self::THREADS)
            .map(|_| {
                let jobs = Arc::clone(&jobs);
                let lock = Arc::clone(&lock);
                thread::Builder::new().name("holm-disk".to_owned()).spawn(move || {
                    // The worker keeps the directory locked until its last job has finished.
                    jobs.run_worker();
                    drop(lock);
                })
            })
            .collect::<Result<_, _>>()
            .map_err(Error::io("starting a thread for", &name))?;

        Ok(Self {
            path,
            platform: Platform::new(),
            write_mode: WriteMode::default(),
            lock,
            descriptors,
            open_files: Mutex::default(),
            bytes_written: Arc::default(),
            jobs,
            threads,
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

    /// Returns the path of the file `name`, which must not have a directory part.
    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        let is_plain = Path::new(name).file_name() == Some(OsStr::new(name));
        if is_plain { Ok(self.path.join(name)) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    /// Wraps an open file, and maps it on Linux. If the same inode is already open, returns the
    /// existing `RealFile`.
    fn map_file(
        &self,
        name: &str,
        file: fs::File,
        write_mode: WriteMode,
    ) -> io::Result<Arc<RealFile>> {
        let key = file_id(&file)?;
        let mut open_files = self.open_files.lock().unwrap_or_else(PoisonError::into_inner);
        open_files.retain(|_, file| file.strong_count() > 0);
        if let Some(file) = open_files.get(&key).and_then(Weak::upgrade) {
            return Ok(file);
        }

        let registration = Registration::for_map(key)?;
        let len = file.metadata()?.len();
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let map = Arc::new(if self.platform.should_map(name) {
            Map::new(&file, len, registration)?
        } else {
            Map::unmapped(len, registration)
        });

        let file = Arc::new(RealFile {
            file,
            map,
            platform: self.platform,
            write_mode,
            buffer: WriteBuffer::default(),
            // Until `will_overwrite` is called, any byte may hold live data.
            unused_start: AtomicU64::new(u64::MAX),
            bytes_written: Arc::clone(&self.bytes_written),
            _lock: Arc::clone(&self.lock),
        });
        open_files.insert(key, Arc::downgrade(&file));
        Ok(file)
    }

    /// Creates a new file of size `bytes` and allocates its space. If the allocation fails, the
    /// file is removed.
    fn create_file(
        &self,
        name: &str,
        write_mode: WriteMode,
        bytes: u64,
    ) -> io::Result<Arc<dyn File>> {
        let path = self.path_of(name)?;
        let mut options = private_file_options();
        options.read(true).create_new(true);
        let file = self.descriptors.open(|| options.open(&path))?;

        let allocation_result = self.allocate_and_map(name, file, write_mode, bytes);
        if allocation_result.is_err() {
            // Ignore a failed removal, because the allocation error is the one to report.
            let _ = fs::remove_file(&path);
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
    ) -> io::Result<Arc<RealFile>> {
        let allocation = self.platform.allocate(&file, bytes)?;
        if allocation == Allocation::Unknown {
            #[cfg(unix)]
            super::space::check_free_space(&file, bytes)?;
            #[cfg(windows)]
            super::space::check_free_space(&self.path, bytes)?;
        }

        match (allocation, write_mode) {
            // If the file system cannot preallocate, writing zeroes allocates the space. If it has
            // preallocated, writing zeroes still helps: later syncs then need not update the file's
            // extent metadata.
            (Allocation::Unknown, _) | (Allocation::Allocated, WriteMode::Buffered) => {
                write_zeroes(&file, bytes, &self.bytes_written, fs::File::sync_data)?;
            }
            // On a copy-on-write file system, later writes need new space anyway, so zeroes do not
            // help.
            (Allocation::CopiedOnWrite, WriteMode::Buffered) => file.sync_data()?,
            // Direct mode is for large files that a background job fills and syncs itself.
            (_, WriteMode::Direct) => {}
            // Benchmarks only: the file is written through its memory map.
            #[cfg(feature = "floors")]
            (_, WriteMode::Stores) => {
                let file = self.map_file(name, file, write_mode)?;
                file.map.populate();
                return file.sync().map(|()| file);
            }
        }

        self.map_file(name, file, write_mode)
    }
}

impl Drop for RealDisk {
    /// Closes the job queue, and waits for the worker threads to finish the queued jobs.
    fn drop(&mut self) {
        self.jobs.close();
        for thread in self.threads.drain(..) {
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
        self.create_file(name, self.write_mode, bytes)
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.create_file(name, WriteMode::Direct, bytes)
    }

    /// Opens and maps an existing file, and preallocates any holes in the file.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let path = self.path_of(name)?;
        let open = || OpenOptions::new().read(true).write(true).open(&path);
        let file = self.descriptors.open(open)?;
        let bytes = file.metadata()?.len();

        // A copied file may have holes, and a later write to a hole needs free space. If the disk
        // is full now, that write will report the error. Btrfs may report a full disk even if the
        // file is fully allocated.
        if bytes > 0
            && let Err(error) = self.platform.allocate(&file, bytes)
            && !is_disk_full(&error)
        {
            return Err(error);
        }

        Ok(self.map_file(name, file, self.write_mode)?)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path_of(from)?, self.path_of(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.platform.remove(&self.path_of(name)?, || self.sync_directory())
    }

    /// Returns the sorted names of the regular files in the directory, except for the lock file.
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in self.descriptors.open(|| fs::read_dir(&self.path))? {
            let entry = entry?;
            let is_file = entry.file_type()?.is_file();
            // Holm never creates names that are not UTF-8.
            if is_file && let Ok(name) = entry.file_name().into_string() {
                names.push(name);
            }
        }

        names.retain(|name| name != DirectoryLock::NAME);
        names.sort_unstable();
        Ok(names)
    }

    fn used_bytes(&self) -> io::Result<u64> {
        let names = self.list()?;
        let files = names.iter().flat_map(|name| fs::metadata(self.path.join(name)));
        Ok(files.map(|metadata| metadata.len()).sum())
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.descriptors.sync_directory().map_err(into_fatal)
    }

    fn run(&self, job: Job, done: JobCallback) {
        if let Err((_, done)) = self.jobs.add(job, done) {
            done(Err(io::Error::other("the disk's job queue is full")));
        }
    }
}
