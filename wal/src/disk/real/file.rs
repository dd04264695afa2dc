//! [`RealFile`]: an open file of a `RealDisk`, with its write buffer and its memory map.

mod unshare;

use super::directory::{Directory, OpenFile, OpenFiles};
use crate::disk::map::Map;
use crate::disk::mappings::Registration;
use crate::disk::system::{FileExt, Platform, file_status, sync_data, syscall};
use crate::disk::write_buffer::{Extents, WriteBuffer};
use crate::disk::{File, Slice, checked_range, read_beyond_end_error, total_len};
use crate::log::segment::is_disk_full;
use bytes::Bytes;
use std::fs;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use unshare::PrivateCopy;

/// The typical block size of a file system.
const BLOCK_BYTES: usize = 4 << 10;

pub(super) struct RealFile {
    /// The map of `original`. Dropped first, because the inode number may be reused once the file
    /// is closed.
    pub(super) map: Arc<Map>,
    /// The file as it was opened.
    original: fs::File,
    /// Whether `original` was found to have another name. It is then never written again.
    is_original_shared: AtomicBool,
    private_copy: Mutex<Option<Arc<PrivateCopy>>>,
    write_mode: WriteMode,
    buffer: WriteBuffer,
    /// Held during a sync, because the kernel reports an error to only one of several.
    syncing: Mutex<()>,
    /// At and after this offset, the file contains only zeroes or obsolete bytes.
    unused_start: AtomicU64,
    /// Keeps the directory locked while this file is writable.
    directory: Arc<Directory>,
}

/// The write strategy of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// Writes go to a memory buffer, which the syncing thread flushes with system calls.
    #[default]
    Buffered,
    /// Writes are immediate system calls. Used for large files that a background job fills.
    Direct,
    /// Writes are immediate stores into the memory map.
    #[cfg(feature = "floors")]
    Stores,
}

impl RealFile {
    /// Wraps an open file, maps it if possible, and adds it to `open_files`. If the file is already
    /// there, returns the existing `RealFile`.
    pub(super) fn register(
        directory: &Arc<Directory>,
        open_files: &mut OpenFiles,
        name: &str,
        file: fs::File,
        write_mode: WriteMode,
    ) -> io::Result<Arc<Self>> {
        let id = file_status(&file)?.id;
        if let Some(open) = open_files.get(name)
            && open.id == id
            && let Some(file) = open.file.upgrade()
        {
            file.detect_sharing();
            return Ok(file);
        }

        // The length is reliable only once the registration prevents truncation.
        let registration = Registration::for_map(id)?;
        let status = file_status(&file)?;
        let len = usize::try_from(status.len).map_err(|_| io::ErrorKind::FileTooLarge)?;

        // A shared file is not mapped: once this log has removed or replaced its link, another log
        // may overwrite bytes that a reader still holds.
        let is_shared = status.link_count > 1 || directory.handle.is_symlink(name)?;
        let map = match write_mode {
            _ if is_shared || !directory.platform.should_map(name) => {
                Map::unmapped(len, registration)
            }
            WriteMode::Buffered | WriteMode::Direct => Map::read_only(&file, len, registration),
            #[cfg(feature = "floors")]
            WriteMode::Stores => Map::writable(&file, len, registration)?,
        };

        let file = Arc::new(Self {
            map: Arc::new(map),
            original: file,
            is_original_shared: AtomicBool::new(is_shared),
            private_copy: Mutex::default(),
            write_mode,
            buffer: WriteBuffer::default(),
            syncing: Mutex::default(),
            // Until `will_overwrite` is called, any byte may hold live data.
            unused_start: AtomicU64::new(u64::MAX),
            directory: Arc::clone(directory),
        });
        open_files
            .insert(name.to_owned(), OpenFile { id, len: status.len, file: Arc::downgrade(&file) });
        Ok(file)
    }

    /// Preallocates the holes that a copied file may have, because a write to a hole needs free
    /// space. Leaves other files alone, since `fallocate` changes the modification time.
    pub(super) fn allocate_holes(&self) -> io::Result<()> {
        let is_shared = self.is_original_shared.load(Ordering::Relaxed);
        if is_shared || !file_status(&self.original)?.has_holes {
            return Ok(());
        }

        match self.directory.platform.allocate(&self.original, self.len()) {
            // The write that needs the space will report the error.
            Err(error) if is_disk_full(&error) => Ok(()),
            result => result.map(drop),
        }
    }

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
        self.directory.bytes_written.fetch_add(total_len(slices) as u64, Ordering::Relaxed);
        self.with_writable_file(|file| self.directory.platform.write_all(file, offset, slices))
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
        if !is_unused || self.directory.platform != Platform::Linux {
            return self.write_unbuffered(offset, slices);
        }

        let padding_bytes = usize::try_from(padded_end - end).expect("less than a block");
        self.write_unbuffered(offset, &[slices, &[&[0; BLOCK_BYTES][..padding_bytes]]].concat())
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
                && !self.is_original_shared.load(Ordering::Relaxed)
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
            self.with_current_file(|file| syscall(|| file.read_exact_at(buffer, offset)))?;
        }
        extents.overlay(offset, buffer);
        Ok(())
    }

    fn will_copy(&self, offset: u64, len: u64) {
        self.with_current_file(|file| self.directory.platform.read_ahead(file, offset, len));
    }

    /// Flushes the write buffer, then makes the file writable again unless a reader still holds a
    /// slice of its memory map.
    fn reclaim(&self) -> bool {
        let is_shared = self.detect_sharing();
        let is_writable = self.hand_over().is_ok() && self.map.reclaim();
        is_writable && !is_shared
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
        let _syncing = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.buffer.flush(
            |offset, slices| self.write_padded(offset, slices),
            || self.with_current_file(sync_data).map_err(into_fatal),
        )
    }

    fn sync_and_evict(&self) -> io::Result<()> {
        self.sync()?;
        self.with_current_file(|file| self.directory.platform.evict(file))
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        // These bytes were never synced, so losing them is acceptable.
        let _ = self.hand_over();
    }
}

/// Makes a sync error non-retryable. After a failed fsync the kernel may have dropped data, even if
/// the disk was only full, so the error must not have a kind that allows a retry.
pub(super) fn into_fatal(error: io::Error) -> io::Error {
    if is_disk_full(&error) { io::Error::other(error) } else { error }
}
