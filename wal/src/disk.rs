//! What the log needs of a disk: `Disk`, a directory of files with fixed sizes, and `File`. `real`
//! has real files, `memory` keeps them in memory, and `sim` simulates a disk that fails.

mod descriptors;
mod jobs;
mod lock;
pub(crate) mod map;
mod mappings;
pub(crate) mod memory;
pub(crate) mod real;
#[cfg(target_os = "linux")]
mod removal;
#[cfg(any(test, feature = "sim"))]
pub(crate) mod sim;
mod space;
mod system;
pub(crate) mod unchanged;
mod write_buffer;

use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// Large files are synced in steps of this size. The log's syncs wait for whatever the device was
/// given before them.
pub(crate) const STEP_BYTES: u64 = 2 << 20;

/// Work that may take as long as a disk takes.
pub type Job = Box<dyn FnOnce() -> io::Result<()> + Send>;
/// Gets the result of a [`Job`]. Called once, on any thread; it must not block.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// How long synced data stay on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasts {
    /// After the end of the process, and after a crash.
    ForGood,
    /// Until the process ends.
    AsLongAsTheProcess,
}

/// A directory of files. Names are plain file names.
///
/// What is written is durable after [`File::sync`]; what was created, renamed or removed is durable
/// after [`Disk::sync_directory`]. Neither implies the other.
pub trait Disk: Send + Sync {
    /// How long synced data stay there.
    fn lasts(&self) -> Lasts {
        Lasts::ForGood
    }

    /// Makes a file of `bytes` zeroes and allocates its space. So if the file system writes in
    /// place, no later write to it can fail because the disk is full. The content is durable on
    /// return, the name after [`sync_directory`](Self::sync_directory).
    ///
    /// # Errors
    /// `AlreadyExists`; `StorageFull` if there is no room for the file, or no free file descriptor
    /// (then there is no file, and the call may be repeated later); whatever else the disk reports.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>>;

    /// The same for a large file that jobs of the disk fill and then sync. Its zeroes need not be
    /// durable, and writes to it may wait for the disk.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.create(name, bytes)
    }

    /// Opens a file that exists.
    ///
    /// # Errors
    /// `NotFound`, and whatever else the disk reports.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Renames a file, replacing an existing one. Until the directory is synced, a crash may undo
    /// it.
    ///
    /// # Errors
    /// Whatever the disk reports.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. `Bytes` that were read from it stay readable.
    ///
    /// # Errors
    /// `NotFound`, and whatever else the disk reports.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// All file names, sorted.
    ///
    /// # Errors
    /// Whatever the disk reports.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes all creations, renames and removals durable.
    ///
    /// # Errors
    /// Whatever the disk reports. Like a failed [`File::sync`], never to be retried.
    fn sync_directory(&self) -> io::Result<()>;

    /// Runs the job on a thread that may block, then passes its result to `done`.
    fn run(&self, job: Job, done: Done);
}

/// A file of fixed size.
pub trait File: Send + Sync {
    /// The file's size, in bytes.
    fn len(&self) -> u64;

    /// Whether the file has no bytes at all.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Writes the slices one after the other from `offset` on. They can be read immediately, but
    /// may stay in the process's memory until [`hand_over`](Self::hand_over) or
    /// [`sync`](Self::sync), so that the caller does not wait for a hanging disk.
    ///
    /// # Errors
    /// `InvalidInput` beyond the file's end, and before the end of the highest range that
    /// [`read`](Self::read) has returned, since those bytes must not change; whatever else the disk
    /// reports.
    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()>;

    /// Like [`write`](Self::write), but the file may keep shared slices instead of copying them.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    fn write_shared(&self, offset: u64, slices: &[Slice<'_>]) -> io::Result<()> {
        self.write(offset, &Slice::plain(slices))
    }

    /// `len` bytes from `offset` on, without a copy if possible. As long as the file is open, they
    /// are not written again, except after [`reclaim`](Self::reclaim).
    ///
    /// # Errors
    /// `UnexpectedEof` beyond the file's end; whatever else the disk reports.
    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes>;

    /// Like [`read`](Self::read), but returns a copy, so the bytes may be written again, and a
    /// failing disk always causes an error and never a signal. Recovery reads this way.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    fn copy(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        if offset.checked_add(len as u64).is_none_or(|end| end > self.len()) {
            return Err(unexpected_end());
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

    /// A hint that `len` bytes from `offset` on will be copied soon, so that the disk can read
    /// ahead.
    fn will_copy(&self, _offset: u64, _len: u64) {}

    /// Allows all bytes to be written again that [`read`](Self::read) has returned. `false`,
    /// without any effect, while any of those `Bytes` still exists.
    fn reclaim(&self) -> bool;

    /// A hint that the contents are not needed: bytes that are not written again may become zeroes.
    /// Call it only on a new file, or right after a successful [`reclaim`](Self::reclaim).
    fn will_overwrite(&self) {}

    /// Passes everything that was written to the operating system: it then survives the process,
    /// but not a power cut.
    ///
    /// # Errors
    /// As for [`sync`](Self::sync).
    fn hand_over(&self) -> io::Result<()> {
        Ok(())
    }

    /// Makes everything durable that was written.
    ///
    /// # Errors
    /// `StorageFull` or `QuotaExceeded` if the disk is full: nothing is lost, and a later sync may
    /// succeed. After any other error it is unknown what is durable, and another sync may succeed
    /// although data are lost. Never retry then.
    fn sync(&self) -> io::Result<()>;
}

/// Bytes for [`File::write_shared`].
#[derive(Clone, Copy, Debug)]
pub enum Slice<'a> {
    /// They must be copied.
    Borrowed(&'a [u8]),
    /// They may be kept until they are written.
    Shared(&'a Bytes),
}

impl<'a> Slice<'a> {
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }

    pub(crate) fn plain(slices: &[Self]) -> Vec<&'a [u8]> {
        slices.iter().map(|slice| slice.bytes()).collect()
    }
}

/// The range of `bytes` bytes from `offset` on, if a file of `len` bytes has it.
pub(crate) fn within(len: usize, offset: u64, bytes: usize) -> Option<std::ops::Range<usize>> {
    let start = usize::try_from(offset).ok()?;
    let end = start.checked_add(bytes)?;
    (end <= len).then_some(start..end)
}

/// The total length of the slices, in bytes.
pub(crate) fn total(slices: &[&[u8]]) -> usize {
    slices.iter().map(|slice| slice.len()).sum()
}

pub(crate) fn beyond_end() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "a write beyond the end of the file")
}

pub(crate) fn written_over() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "a write over bytes that were read")
}

pub(crate) fn unexpected_end() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "a read beyond the end of the file")
}
