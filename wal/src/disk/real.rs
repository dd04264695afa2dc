//! The real disk: a locked directory, its files, and a few threads for jobs that block. On Linux,
//! files are allocated, and read through a map. They are written by system calls, because those
//! report a full disk as an error on every file system.

use crate::disk::descriptors::Descriptors;
use crate::disk::jobs::Jobs;
use crate::disk::lock::DirectoryLock;
use crate::disk::map::Map;
use crate::disk::mappings::Registration;
use crate::disk::space::{Space, make_directory, sync_directory, write_zeroes};
use crate::disk::system::{Calls, FileExt, identity};
use crate::disk::write_buffer::{Extents, WriteBuffer};
use crate::disk::{Disk, Done, File, Job, Slice, total, unexpected_end, within};
use crate::error::Error;
use crate::segment::is_full;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, JoinHandle};

/// The usual size of a file system's blocks.
const BLOCK_BYTES: usize = 4 << 10;

/// A directory. It is locked for as long as the disk, or a file of it, is open.
///
/// Dropping the disk waits until all its jobs are done.
pub struct RealDisk {
    path: PathBuf,
    calls: Calls,
    writes: WriteMode,
    lock: Arc<DirectoryLock>,
    descriptors: Descriptors,
    /// The open files by identity: a file has one map and one buffer, however often it is opened.
    open: Mutex<BTreeMap<(u64, u64), Weak<RealFile>>>,
    /// How many bytes were written to its files, apart from the zeroes of new ones.
    written: Arc<AtomicU64>,
    jobs: Arc<Jobs>,
    threads: Vec<JoinHandle<()>>,
}

/// How files are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WriteMode {
    /// Into memory first, then by system calls on the thread that syncs the file.
    #[default]
    Buffered,
    /// Immediately, by system calls: for large files that a job of the disk fills.
    Direct,
    /// Immediately, by stores into the map.
    #[cfg(feature = "floors")]
    Stores,
}

struct RealFile {
    /// Dropped before `file`, whose inode number may be reused once it is closed.
    map: Arc<Map>,
    file: fs::File,
    calls: Calls,
    writes: WriteMode,
    buffer: WriteBuffer,
    /// From this offset on, the file has only zeroes or bytes that nobody needs.
    unused: AtomicU64,
    written: Arc<AtomicU64>,
    /// Keeps the directory locked while a file can still be written to.
    _lock: Arc<DirectoryLock>,
}

impl RealDisk {
    /// The most jobs that may wait. A log has up to three at a time: a sync, one for spare files,
    /// and a commit note. Its snapshots have up to two: a save and a store.
    pub const JOBS_MAX: usize = 64;
    /// One for each of those five jobs, so that a sync never waits for another job.
    const THREADS: usize = 5;

    /// Opens the directory, making it if it is absent, and locks it.
    ///
    /// # Errors
    /// [`Error::Locked`] if it is open already, here or in another process; [`Error::Io`] if it
    /// can't be made or read.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref().to_owned();
        let name = path.display().to_string();
        make_directory(&path, sync_directory).map_err(Error::io("making", &name))?;
        let lock = Arc::new(DirectoryLock::take(&path)?);
        let descriptors = Descriptors::of(&path).map_err(Error::io("opening", &name))?;
        let jobs = Arc::new(Jobs::new(Self::JOBS_MAX));
        let threads = (0..Self::THREADS)
            .map(|_| {
                let (jobs, lock) = (Arc::clone(&jobs), Arc::clone(&lock));
                thread::Builder::new().name("holm-disk".to_owned()).spawn(move || {
                    jobs.work();
                    drop(lock);
                })
            })
            .collect::<Result<_, _>>()
            .map_err(Error::io("starting a thread for", &name))?;
        let (calls, writes, open) = (Calls::new(), WriteMode::default(), Mutex::default());
        Ok(Self {
            path,
            calls,
            writes,
            lock,
            descriptors,
            open,
            written: Arc::default(),
            jobs,
            threads,
        })
    }

    /// Files that are made or opened from now on are written by stores into the map: a lower limit
    /// to compare the log's speed with.
    #[cfg(feature = "floors")]
    #[must_use]
    pub fn with_stores_alone(mut self) -> Self {
        self.writes = WriteMode::Stores;
        self
    }

    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        let is_plain = Path::new(name).file_name() == Some(OsStr::new(name));
        if is_plain { Ok(self.path.join(name)) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    fn map(&self, file: fs::File, writes: WriteMode) -> io::Result<Arc<RealFile>> {
        let key = identity(&file)?;
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, file| file.strong_count() > 0);
        if let Some(file) = open.get(&key).and_then(Weak::upgrade) {
            return Ok(file);
        }
        let registration = Registration::for_map(key)?;
        let len = file.metadata()?.len();
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let map = Arc::new(match self.calls {
            Calls::Linux => Map::new(&file, len, registration)?,
            Calls::Portable => Map::without_memory(len, registration),
        });
        let (calls, buffer) = (self.calls, WriteBuffer::default());
        let (written, _lock) = (Arc::clone(&self.written), Arc::clone(&self.lock));
        let unused = AtomicU64::new(u64::MAX);
        let file = Arc::new(RealFile { file, map, calls, writes, buffer, unused, written, _lock });
        open.insert(key, Arc::downgrade(&file));
        Ok(file)
    }

    fn make(&self, name: &str, writes: WriteMode, bytes: u64) -> io::Result<Arc<dyn File>> {
        let path = self.path_of(name)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let file = self.descriptors.open(|| options.open(&path))?;
        let filled = self.fill(file, writes, bytes);
        if filled.is_err() {
            // The first error has the reason.
            let _ = fs::remove_file(&path);
        }
        let file = filled?;
        file.will_overwrite();
        Ok(file)
    }

    fn fill(&self, file: fs::File, writes: WriteMode, bytes: u64) -> io::Result<Arc<RealFile>> {
        match (self.calls.allocate(&file, bytes)?, writes) {
            // The zeroes take the space. Where that is allocated already, they spare each later
            // sync an update of the file's extents.
            (Space::Unknown, _) | (Space::Allocated, WriteMode::Buffered) => {
                write_zeroes(&file, bytes, &self.written, fs::File::sync_data)?;
            }
            (Space::CopiedOnWrite, WriteMode::Buffered) => file.sync_data()?,
            (_, WriteMode::Direct) => {}
            #[cfg(feature = "floors")]
            (_, WriteMode::Stores) => {
                let file = self.map(file, writes)?;
                file.map.populate();
                return file.sync().map(|()| file);
            }
        }
        self.map(file, writes)
    }
}

impl RealFile {
    /// Lets `add` put `len` bytes into the buffer. If it can't, the buffer is flushed first.
    #[inline]
    fn buffer(
        &self,
        offset: u64,
        len: usize,
        add: impl Fn(&mut Extents) -> bool,
    ) -> io::Result<()> {
        loop {
            let mut extents = self.buffer.lock();
            self.map.may_write(offset, len)?;
            if add(&mut extents) {
                return Ok(());
            }
            drop(extents);
            // Only repairs and zeroing get here: records are adjacent.
            self.hand_over()?;
        }
    }

    fn write_now(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        self.written.fetch_add(total(slices) as u64, Ordering::Relaxed);
        self.calls.write_all(&self.file, offset, slices)
    }

    /// Writes what was in the buffer. If that ends in a block that is unused so far, zeroes fill
    /// the block. Otherwise the kernel would read the block first, unless it is cached. No reader
    /// has a reference to these bytes, because they lie behind the start of the buffer.
    fn write_padded(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        let end = offset + total(slices) as u64;
        let padded = end.next_multiple_of(BLOCK_BYTES as u64).min(self.len());
        let is_unused = self.unused.fetch_max(padded, Ordering::Relaxed) <= end;
        // Padding only helps on Linux, where all slices go into one write.
        if !is_unused || self.calls != Calls::Linux {
            return self.write_now(offset, slices);
        }
        let zeroes = usize::try_from(padded - end).expect("less than a block");
        self.write_now(offset, &[slices, &[&[0; BLOCK_BYTES][..zeroes]]].concat())
    }
}

impl Drop for RealDisk {
    fn drop(&mut self) {
        self.jobs.close();
        for thread in self.threads.drain(..) {
            // A job's `Done` may be the disk's last owner: a thread can't join itself.
            if thread.thread().id() != thread::current().id() {
                // The thread has already reported a panic in a `Done`.
                let _ = thread.join();
            }
        }
    }
}

impl Disk for RealDisk {
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.make(name, self.writes, bytes)
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.make(name, WriteMode::Direct, bytes)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let path = self.path_of(name)?;
        let open = || OpenOptions::new().read(true).write(true).open(&path);
        let file = self.descriptors.open(open)?;
        let bytes = file.metadata()?.len();
        // A copied file may have holes, and a later write to one needs room. If there is none now,
        // that write reports it. Btrfs may find none even where all is allocated.
        if bytes > 0
            && let Err(error) = self.calls.allocate(&file, bytes)
            && !is_full(&error)
        {
            return Err(error);
        }
        Ok(self.map(file, self.writes)?)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path_of(from)?, self.path_of(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.calls.remove(&self.path_of(name)?, || self.sync_directory())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in self.descriptors.open(|| fs::read_dir(&self.path))? {
            let entry = entry?;
            let is_file = entry.file_type()?.is_file();
            // Names that are not UTF-8 are not Holm's.
            names.extend(entry.file_name().into_string().ok().filter(|_| is_file));
        }
        names.retain(|name| name != DirectoryLock::NAME);
        names.sort_unstable();
        Ok(names)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.descriptors.sync_names().map_err(lost)
    }

    fn run(&self, job: Job, done: Done) {
        if let Err((_, done)) = self.jobs.add(job, done) {
            done(Err(io::Error::other("too many jobs wait for the disk")));
        }
    }
}

impl File for RealFile {
    fn len(&self) -> u64 {
        self.map.len() as u64
    }

    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        let len = total(slices);
        match self.writes {
            WriteMode::Buffered => {
                self.buffer(offset, len, |extents| extents.write(offset, slices))
            }
            WriteMode::Direct => self.map.write_by(offset, len, || self.write_now(offset, slices)),
            #[cfg(feature = "floors")]
            WriteMode::Stores => self.map.write(offset, len, slices),
        }
    }

    fn write_shared(&self, offset: u64, slices: &[Slice<'_>]) -> io::Result<()> {
        if self.writes != WriteMode::Buffered {
            return self.write(offset, &Slice::plain(slices));
        }
        let len = slices.iter().map(|slice| slice.bytes().len()).sum();
        self.buffer(offset, len, |extents| extents.write_shared(offset, slices))
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        {
            let extents = self.buffer.lock();
            let end = offset.saturating_add(len as u64);
            // Under the lock, so that no write to these bytes comes in between.
            if end <= extents.start()
                && let Some(bytes) = self.map.lend(offset, len)?
            {
                return Ok(bytes);
            }
            self.map.protect(offset, len)?;
        }
        self.copy(offset, len)
    }

    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        within(self.map.len(), offset, buffer.len()).ok_or_else(unexpected_end)?;
        let extents = self.buffer.lock();
        if !extents.has(offset, buffer.len()) {
            self.file.read_exact_at(buffer, offset)?;
        }
        extents.cover(offset, buffer);
        Ok(())
    }

    fn will_copy(&self, offset: u64, len: u64) {
        self.calls.read_ahead(&self.file, offset, len);
    }

    fn reclaim(&self) -> bool {
        self.hand_over().is_ok() && self.map.reclaim()
    }

    fn will_overwrite(&self) {
        self.unused.store(0, Ordering::Relaxed);
    }

    fn hand_over(&self) -> io::Result<()> {
        self.buffer.flush(|at, slices| self.write_padded(at, slices), || Ok(()))
    }

    fn sync(&self) -> io::Result<()> {
        self.buffer.flush(
            |at, slices| self.write_padded(at, slices),
            || self.file.sync_data().map_err(lost),
        )
    }
}

/// After a failed sync the kernel may have dropped data, even if the disk was only full: so the
/// error must not look like one after which a retry is allowed.
fn lost(error: io::Error) -> io::Error {
    if is_full(&error) { io::Error::other(error) } else { error }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        // These bytes were never synced, so losing them is allowed.
        let _ = self.hand_over();
    }
}
