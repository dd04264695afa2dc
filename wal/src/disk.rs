//! The storage interface of the log: `Disk`, a directory of fixed-size files, and `File`. The
//! `real` module implements the interface on the file system, `memory` in memory, and `sim` as a
//! simulated disk with fault injection.

pub(crate) mod intercept;
#[cfg(not(target_family = "wasm"))]
mod jobs;
#[cfg(not(target_family = "wasm"))]
pub(crate) mod map;
#[cfg(not(target_family = "wasm"))]
mod mappings;
pub(crate) mod memory;
#[cfg(not(target_family = "wasm"))]
pub(crate) mod read_only;
#[cfg(not(target_family = "wasm"))]
pub(crate) mod real;
#[cfg(target_os = "linux")]
mod removal;
#[cfg(any(test, feature = "sim"))]
pub(crate) mod sim;
#[cfg(not(target_family = "wasm"))]
pub(crate) mod space;
#[cfg(not(target_family = "wasm"))]
mod system;
#[cfg(not(target_family = "wasm"))]
mod write_buffer;

use bytes::Bytes;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Large files, such as snapshots, are written and synced in steps of this size. A sync of the log
/// waits for all writes that the device received earlier, so one large write would stall the log.
pub(crate) const SYNC_STEP_BYTES: u64 = 2 << 20;

/// The size of a disk sector, which is the unit of an atomic write.
pub(crate) const SECTOR_BYTES: usize = 512;

/// A unit of blocking disk I/O, to be executed by [`Disk::run`].
pub type Job = Box<dyn FnOnce() -> io::Result<()> + Send>;
/// Receives the result of a [`Job`]. The callback is invoked once, on any thread, and must not
/// block.
pub type JobCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The durability of synced data on a [`Disk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Persistent: synced data survives process exit and crashes.
    ForGood,
    /// Volatile: the data is lost when the process exits.
    AsLongAsTheProcess,
}

/// A flat directory of fixed-size files, in which a log and its snapshots are stored. Names are
/// plain file names, without a path.
///
/// File contents are durable after [`File::sync`]. Creations, renames and removals are durable
/// after [`Disk::sync_directory`]. Neither call implies the other.
///
/// [`RealDisk`](crate::RealDisk) uses the file system, and [`MemoryDisk`](crate::MemoryDisk) keeps
/// files in memory.
///
/// A disk is shared as `Arc<dyn Disk>`. A dynamic call is negligible next to a disk write, whereas
/// a type parameter would appear in every signature above the disk.
pub trait Disk: Send + Sync {
    /// Returns whether synced data is persistent or volatile.
    fn lasts(&self) -> Durability {
        Durability::ForGood
    }

    /// Creates a zero-filled file of size `bytes` and preallocates its space. On a file system that
    /// overwrites in place, later writes to the file therefore cannot fail for lack of space. The
    /// contents are durable on return, and the name after [`sync_directory`](Self::sync_directory).
    /// `bytes` is 0 only after the disk has refused a larger file for lack of space.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken. `StorageFull` if there is no space or no free file
    /// descriptor; no file is created, and the call may be retried. Any other I/O error.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>>;

    /// Like [`create`](Self::create), but for a large file that a background job fills and then
    /// syncs. The initial zeroes need not be durable, and writes to the file may block.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.create(name, bytes)
    }

    /// Like [`create`](Self::create), which may work slowly so as not to delay syncs. Once
    /// `is_urgent` is set, also during the call, someone is waiting, and the call finishes with as
    /// few writes and syncs as it can.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    fn create_spare(
        &self,
        name: &str,
        bytes: u64,
        _is_urgent: &AtomicBool,
    ) -> io::Result<Arc<dyn File>> {
        self.create(name, bytes)
    }

    /// Opens an existing file.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Renames a file, replacing any existing file named `to`. A crash may undo the rename until
    /// the directory is synced.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. `Bytes` that were read from the file remain valid.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns all file names in sorted order.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Checks that no other program has deleted, replaced or truncated a file that this disk has
    /// opened or created. Writes to such a file succeed, but are gone after a restart. Any other
    /// name passes, as does every name by default.
    ///
    /// # Errors
    /// `NotFound` if the file is lost. Any other I/O error.
    fn check_file(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    /// Returns the total size of all files, in bytes. A file that is removed or renamed during the
    /// call may be left out.
    ///
    /// # Errors
    /// Any I/O error.
    fn used_bytes(&self) -> io::Result<u64> {
        Ok(self.list()?.iter().flat_map(|name| self.open(name)).map(|file| file.len()).sum())
    }

    /// Returns the space that is left for new files, in bytes, or `None` if it is unknown.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Makes all creations, renames and removals durable.
    ///
    /// # Errors
    /// Any I/O error. Like a failed [`File::sync`], the call must never be retried.
    fn sync_directory(&self) -> io::Result<()>;

    /// Runs the job on a thread that may block, then passes the job's result to `done`.
    fn run(&self, job: Job, done: JobCallback);
}

/// A fixed-size file on a [`Disk`], with positional reads and writes.
pub trait File: Send + Sync {
    /// The file's size, in bytes.
    fn len(&self) -> u64;

    /// Returns whether the file's size is zero.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Writes the slices consecutively, starting at `offset`. The bytes are readable immediately,
    /// but may be buffered in the process until [`hand_over`](Self::hand_over) or
    /// [`sync`](Self::sync), so that a stalled disk does not block the caller.
    ///
    /// # Errors
    /// `InvalidInput` if the write extends beyond the end of the file, or starts before the end of
    /// the highest range returned by [`read`](Self::read), because those bytes must not change. Any
    /// other I/O error.
    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()>;

    /// Like [`write`](Self::write), but the file may keep shared slices instead of copying them.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    fn write_shared(&self, offset: u64, slices: &[Slice<'_>]) -> io::Result<()> {
        self.write(offset, &Slice::as_byte_slices(slices))
    }

    /// Reads `len` bytes at `offset`, without copying if possible. While the file is open, these
    /// bytes cannot be overwritten until [`reclaim`](Self::reclaim) succeeds.
    ///
    /// # Errors
    /// `UnexpectedEof` beyond the end of the file, or any other I/O error.
    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes>;

    /// Like [`read`](Self::read), but returns a copy rather than a slice of a memory map. The
    /// file's bytes therefore stay writable, and a failing disk causes an error rather than SIGBUS.
    /// Recovery reads with this method.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    fn copy(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        if offset.checked_add(len as u64).is_none_or(|end| end > self.len()) {
            return Err(read_beyond_end_error());
        }

        let mut bytes = vec![0; len];
        self.copy_to(offset, &mut bytes)?;
        Ok(bytes.into())
    }

    /// Like [`copy`](Self::copy), but fills the caller's buffer.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Read-ahead hint: `len` bytes at `offset` will be copied soon.
    fn will_copy(&self, _offset: u64, _len: u64) {}

    /// Makes all bytes that [`read`](Self::read) has returned writable again. Returns `false`,
    /// without any effect, while any of the returned `Bytes` is still alive.
    ///
    /// Also returns `false` if the file has another link, and so must not be recycled. Its bytes do
    /// become writable then, but the first write has to copy the file.
    fn reclaim(&self) -> bool;

    /// A hint that the file's contents are no longer needed: bytes that are not overwritten may
    /// become zeroes. Call this only on a new file, or directly after a successful
    /// [`reclaim`](Self::reclaim).
    fn will_overwrite(&self) {}

    /// Flushes buffered writes to the operating system, without fsync. The data then survives a
    /// process crash, but not a power failure.
    ///
    /// # Errors
    /// As for [`sync`](Self::sync).
    fn hand_over(&self) -> io::Result<()> {
        Ok(())
    }

    /// Makes all previous writes durable (fsync).
    ///
    /// # Errors
    /// `StorageFull` or `QuotaExceeded` if the disk is full: nothing is lost, and a later sync may
    /// succeed. After any other error the durable state is unknown, and another sync may succeed
    /// although data was lost, so the sync must never be retried.
    fn sync(&self) -> io::Result<()>;

    /// Syncs what the operating system holds of a newly opened file, and evicts it from the page
    /// cache. Later reads then return only durable bytes, even after a failed sync. Needs no space.
    ///
    /// # Errors
    /// `Unsupported`, which is the default, or any I/O error.
    #[doc(hidden)]
    fn sync_and_evict(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A borrowed or reference-counted byte slice, for [`File::write_shared`].
#[derive(Clone, Copy, Debug)]
pub enum Slice<'a> {
    /// Bytes that the file must copy.
    Borrowed(&'a [u8]),
    /// Bytes that the file may hold, without copying, until they are flushed.
    Shared(&'a Bytes),
}

impl<'a> Slice<'a> {
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }

    pub(crate) fn as_byte_slices(slices: &[Self]) -> Vec<&'a [u8]> {
        slices.iter().map(|slice| slice.bytes()).collect()
    }
}

/// Returns the range of `bytes` bytes at `offset`, or `None` if the range exceeds a file of `len`
/// bytes.
pub(crate) fn checked_range(
    len: usize,
    offset: u64,
    bytes: usize,
) -> Option<std::ops::Range<usize>> {
    let start = usize::try_from(offset).ok()?;
    let end = start.checked_add(bytes)?;
    (end <= len).then_some(start..end)
}

/// The total length of the slices, in bytes.
pub(crate) fn total_len(slices: &[&[u8]]) -> usize {
    slices.iter().map(|slice| slice.len()).sum()
}

pub(crate) fn write_beyond_end_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "write beyond the end of the file")
}

pub(crate) fn write_over_reader_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "write to bytes that a reader may still hold")
}

pub(crate) fn read_beyond_end_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "read beyond the end of the file")
}
