//! The file system implementation of `Disk`: a locked directory, its files, and a few worker
//! threads for blocking jobs. On Linux, files are preallocated and read through a memory map.
//! Writes use system calls, because those report a full disk as an error on every file system.

use crate::disk::jobs::JobPool;
use crate::disk::map::Map;
use crate::disk::mappings::Registration;
use crate::disk::space::{
    Allocation, create_directory, private_file_options, sync_directory, write_zeroes,
};
use crate::disk::system::{
    FileExt, Platform, file_id, is_out_of_descriptors, open_directory, sync_open_directory,
};
use crate::disk::write_buffer::{Extents, WriteBuffer};
use crate::disk::{
    Disk, File, Job, JobCallback, Slice, checked_range, read_beyond_end_error, total_len,
};
use crate::error::Error;
use crate::log::segment::is_disk_full;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, JoinHandle};

/// The typical block size of a file system.
const BLOCK_BYTES: usize = 4 << 10;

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

/// The write strategy of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WriteMode {
    /// Writes go to a memory buffer, which the syncing thread flushes with system calls.
    #[default]
    Buffered,
    /// Writes are immediate system calls. Used for large files that a background job fills.
    Direct,
    /// Writes are immediate stores into the memory map.
    #[cfg(feature = "floors")]
    Stores,
}

struct RealFile {
    /// Dropped before `file`, whose inode number may be reused once the file is closed.
    map: Arc<Map>,
    file: fs::File,
    platform: Platform,
    write_mode: WriteMode,
    buffer: WriteBuffer,
    /// At and after this offset, the file contains only zeroes or obsolete bytes.
    unused_start: AtomicU64,
    bytes_written: Arc<AtomicU64>,
    /// Keeps the directory locked while this file is writable.
    _lock: Arc<DirectoryLock>,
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

impl RealFile {
    /// Calls `add` to put `len` bytes at `offset` into the write buffer. If `add` returns `false`,
    /// flushes the buffer and retries.
    #[inline]
    fn write_buffered(
        &self,
        offset: u64,
        len: usize,
        add: impl Fn(&mut Extents) -> bool,
    ) -> io::Result<()> {
        loop {
            let mut extents = self.buffer.lock();
            self.map.check_writable(offset, len)?;
            if add(&mut extents) {
                return Ok(());
            }
            drop(extents);

            // Only repairs and zeroing reach this point, because appended records are contiguous.
            // `hand_over` flushes the buffer to the kernel, without fsync.
            self.hand_over()?;
        }
    }

    fn write_unbuffered(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        self.bytes_written.fetch_add(total_len(slices) as u64, Ordering::Relaxed);
        self.platform.write_all(&self.file, offset, slices)
    }

    /// Writes bytes from the write buffer to the file. If the bytes end inside a file system block
    /// that holds no live data yet, pads them with zeroes to the end of that block. Otherwise the
    /// kernel would have to read the block from disk before the partial write, unless it is cached.
    /// The padding is safe, because readers hold only bytes before the buffered range.
    fn write_padded(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        let end = offset + total_len(slices) as u64;
        let padded_end = end.next_multiple_of(BLOCK_BYTES as u64).min(self.len());

        // The file holds no live data from `unused_start` on. Test that offset, and raise it past
        // this write.
        let is_unused = self.unused_start.fetch_max(padded_end, Ordering::Relaxed) <= end;

        // Padding only helps on Linux, where all slices go into one write.
        if !is_unused || self.platform != Platform::Linux {
            return self.write_unbuffered(offset, slices);
        }

        let padding_bytes = usize::try_from(padded_end - end).expect("less than a block");
        self.write_unbuffered(offset, &[slices, &[&[0; BLOCK_BYTES][..padding_bytes]]].concat())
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

impl File for RealFile {
    fn len(&self) -> u64 {
        self.map.len() as u64
    }

    /// Writes according to the file's mode: into the write buffer, directly with a system call, or
    /// (in benchmarks) through the memory map.
    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        let len = total_len(slices);
        match self.write_mode {
            WriteMode::Buffered => {
                self.write_buffered(offset, len, |extents| extents.write(offset, slices))
            }
            WriteMode::Direct => {
                self.map.write_with(offset, len, || self.write_unbuffered(offset, slices))
            }
            #[cfg(feature = "floors")]
            WriteMode::Stores => self.map.write(offset, len, slices),
        }
    }

    fn write_shared(&self, offset: u64, slices: &[Slice<'_>]) -> io::Result<()> {
        if self.write_mode != WriteMode::Buffered {
            return self.write(offset, &Slice::as_byte_slices(slices));
        }

        let len = slices.iter().map(|slice| slice.bytes().len()).sum();
        self.write_buffered(offset, len, |extents| extents.write_shared(offset, slices))
    }

    /// Returns a zero-copy slice of the memory map if none of the bytes is still in the write
    /// buffer, and otherwise a copy. In both cases the range becomes write-protected.
    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        {
            let extents = self.buffer.lock();
            let end = offset.saturating_add(len as u64);
            // The buffer is locked, so no write to these bytes can intervene.
            if end <= extents.start()
                && let Some(bytes) = self.map.borrow_range(offset, len)?
            {
                return Ok(bytes);
            }
            self.map.protect(offset, len)?;
        }

        self.copy(offset, len)
    }

    /// Reads from the file, and overlays any newer bytes from the write buffer.
    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        checked_range(self.map.len(), offset, buffer.len()).ok_or_else(read_beyond_end_error)?;

        let extents = self.buffer.lock();
        if !extents.contains(offset, buffer.len()) {
            self.file.read_exact_at(buffer, offset)?;
        }
        extents.overlay(offset, buffer);
        Ok(())
    }

    fn will_copy(&self, offset: u64, len: u64) {
        self.platform.read_ahead(&self.file, offset, len);
    }

    /// Flushes the write buffer, then makes the file writable again unless a reader still holds a
    /// slice of its memory map.
    fn reclaim(&self) -> bool {
        self.hand_over().is_ok() && self.map.reclaim()
    }

    fn will_overwrite(&self) {
        self.unused_start.store(0, Ordering::Relaxed);
    }

    /// Flushes the write buffer to the kernel, without fsync.
    fn hand_over(&self) -> io::Result<()> {
        let skip_sync = || Ok(());
        self.buffer.flush(|offset, slices| self.write_padded(offset, slices), skip_sync)
    }

    /// Flushes the write buffer and calls `fdatasync`. A failure of `fdatasync` is never retryable.
    fn sync(&self) -> io::Result<()> {
        self.buffer.flush(
            |offset, slices| self.write_padded(offset, slices),
            || self.file.sync_data().map_err(into_fatal),
        )
    }
}

/// Makes a sync error non-retryable. After a failed fsync the kernel may have dropped data, even if
/// the disk was only full, so the error must not have a kind that allows a retry.
fn into_fatal(error: io::Error) -> io::Error {
    if is_disk_full(&error) { io::Error::other(error) } else { error }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        // These bytes were never synced, so losing them is acceptable.
        let _ = self.hand_over();
    }
}

/// An exclusive lock on a data directory, held until the value is dropped.
struct DirectoryLock(fs::File);

impl DirectoryLock {
    /// The name of the lock file.
    const NAME: &str = "lock";

    /// Locks the directory without blocking. Returns [`Error::Locked`] if the lock is already held.
    fn acquire(directory: &Path) -> Result<Self, Error> {
        let name = directory.display().to_string();
        let file = private_file_options()
            .create(true)
            .truncate(false)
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
    /// Unlocks explicitly, because closing the file is not enough: a child process that another
    /// thread is spawning has a copy of the descriptor, which would keep the lock held (see
    /// flock(2)).
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// The number of reserved descriptors. During compaction, a log and its snapshots use about ten
/// files.
const RESERVE_SIZE: usize = 16;

/// File descriptors reserved for the log and its snapshots. The rest of the process may exhaust all
/// other descriptors, and that must not look like a disk failure.
struct DescriptorReserve {
    /// The directory stays open, so that syncing it never needs a new descriptor.
    directory: fs::File,
    /// Placeholder files, which are closed when their descriptors are needed.
    reserve: Mutex<Vec<fs::File>>,
}

impl DescriptorReserve {
    /// Opens `directory` and fills the reserve.
    fn new(directory: &Path) -> io::Result<Self> {
        let directory = open_directory(directory)?;
        let descriptors = Self { directory, reserve: Mutex::default() };
        descriptors.refill();
        Ok(descriptors)
    }

    /// Syncs the directory, which makes its file names durable.
    fn sync_directory(&self) -> io::Result<()> {
        sync_open_directory(&self.directory)
    }

    /// Calls `open`. If the process is out of file descriptors, releases a reserved descriptor and
    /// retries.
    ///
    /// # Errors
    /// `StorageFull` if the reserve is exhausted too; the caller may retry later.
    fn open<T>(&self, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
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
