//! Memory-mapped files and the SIGBUS handler. This is the only shipped file with `unsafe` code.
//! Files are mapped only on Linux; elsewhere a [`Map`] has no mapping, and only tracks which bytes
//! are writable.
//!
//! Windows cannot remove mapped files, and OpenBSD's mappings do not reflect writes. Plain reads
//! behave the same everywhere, so tests on Linux cover them.
//!
//! # Soundness
//!
//! `Map::borrowed_end` is the end of the highest range that was read. References (`MappedSlice`)
//! may exist to bytes below that offset, so those bytes are never written. No reference exists to
//! any other byte, so the other bytes may be written by the kernel, or through raw pointers
//! (benchmark feature `floors`). Readers and writers access the offset under one lock. A read of
//! bytes that are still in the write buffer returns a copy, so references point only to bytes that
//! the kernel already has.
//!
//! Only `reclaim` lowers `borrowed_end`, and only when no references remain. Each reference holds a
//! clone of the map's `Arc`, and these clones are made under the lock, so the reference count is
//! reliable. An open file has only one map (see `real`). While references keep the map of a closed
//! file alive, that file is neither truncated nor reclaimed (see `mappings`). The directory lock
//! excludes other Holm instances. As with any mapped file, no other program may write to the file
//! or truncate it.
#![allow(unsafe_code)]

use crate::disk::mappings::Registration;
use crate::disk::system::syscall;
use crate::disk::{
    checked_range, read_beyond_end_error, write_beyond_end_error, write_over_reader_error,
};
use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};
use std::fs;
use std::io;
use std::ops::Range;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Mutex, PoisonError};

/// A shared memory map of a whole file. The map is read-only, except in benchmarks.
pub(super) struct Map {
    /// Dropped before `raw`, since the inode number may be reused once the file is unmapped.
    registration: Registration,
    /// `None` if the file is not mapped.
    raw: Option<MmapRaw>,
    #[cfg(feature = "floors")]
    is_writable: bool,
    len: usize,
    /// References may exist to bytes before this offset, so those bytes must not be written. See
    /// the module documentation.
    borrowed_end: Mutex<usize>,
}

/// Installs a SIGBUS handler that prints a message and exits with `code` when a page of a mapped
/// file cannot be read.
///
/// The cause may be a bad sector, or another program that has truncated the file. Without the
/// handler, SIGBUS kills the process without an explanation. The handler applies to all mapped
/// files of the process, so only an application should install it, not a library. On systems other
/// than Linux the log maps no files, and this function does nothing.
///
/// # Errors
/// If the signal handler cannot be installed.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn exit_on_unreadable_page(code: i32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    bus_error::install_handler(code)?;
    Ok(())
}

#[cfg(target_os = "linux")]
mod bus_error {
    use std::io;
    use std::sync::atomic::{AtomicI32, Ordering};

    static EXIT_CODE: AtomicI32 = AtomicI32::new(0);

    /// Installs `on_bus_error` as the SIGBUS handler, and stores the exit code for it.
    pub(super) fn install_handler(code: i32) -> io::Result<()> {
        EXIT_CODE.store(code, Ordering::Relaxed);

        // SAFETY: an all-zero `sigaction` is valid. The handler has the signature that SA_SIGINFO
        // requires, and is async-signal-safe.
        let status = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            let handler: extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void) =
                on_bus_error;
            action.sa_sigaction = handler as libc::sighandler_t;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut())
        };
        if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// The SIGBUS handler. For an unreadable page, prints a message and exits with the stored code.
    extern "C" fn on_bus_error(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
        const MESSAGE: &str = "holm: cannot read a page of a mapped file: the disk has a bad \
                               sector, or another program has truncated the file; check the \
                               disk, then restart\n";

        // SAFETY: the kernel passes a valid `info`. `poll`, `write`, `_exit` and `signal` are
        // async-signal-safe, and the pointer and length both come from `MESSAGE`.
        unsafe {
            if (*info).si_code == libc::BUS_ADRERR {
                // Poll first: the process must exit even if a write to stderr would block.
                let fd = libc::STDERR_FILENO;
                let mut stderr = libc::pollfd { fd, events: libc::POLLOUT, revents: 0 };
                let descriptor_count = 1;
                let timeout_ms = 0;
                if libc::poll(&raw mut stderr, descriptor_count, timeout_ms) == 1 {
                    libc::write(fd, MESSAGE.as_ptr().cast(), MESSAGE.len());
                }

                libc::_exit(EXIT_CODE.load(Ordering::Relaxed));
            }

            // For any other kind of SIGBUS, restore the default action. The instruction then runs
            // again, and the signal kills the process.
            libc::signal(libc::SIGBUS, libc::SIG_DFL);
        }
    }
}

/// A reference to a range of a map. The reference keeps the map alive.
struct MappedSlice {
    map: Arc<Map>,
    range: Range<usize>,
}

impl Map {
    /// Maps the first `len` bytes of the file, which must be at least that long. If `mmap` fails,
    /// as on FUSE with `direct_io`, the file stays unmapped, and is read by copying. A snapshot
    /// in use then takes its size in memory.
    pub(super) fn read_only(file: &fs::File, len: usize, registration: Registration) -> Self {
        let raw = syscall(|| MmapOptions::new().len(len).map_raw_read_only(file)).ok();
        Self { raw, ..Self::unmapped(len, registration) }
    }

    /// Maps the first `len` bytes of the file for [`write`](Self::write).
    #[cfg(feature = "floors")]
    pub(super) fn writable(
        file: &fs::File,
        len: usize,
        registration: Registration,
    ) -> io::Result<Self> {
        let raw = syscall(|| MmapOptions::new().len(len).map_raw(file))?;
        Ok(Self { raw: Some(raw), is_writable: true, ..Self::unmapped(len, registration) })
    }

    /// Creates a `Map` that only tracks writable bytes, for an unmapped file of `len` bytes.
    pub(super) const fn unmapped(len: usize, registration: Registration) -> Self {
        Self {
            registration,
            raw: None,
            #[cfg(feature = "floors")]
            is_writable: false,
            len,
            borrowed_end: Mutex::new(0),
        }
    }

    /// Prefaults all pages for writing, in the smallest units of the page cache (see "large folios"
    /// in `docs/internals/wal-format.md`). If the kernel does not support this, writes are only
    /// slower.
    #[cfg(feature = "floors")]
    pub(super) fn populate(&self) {
        #[cfg(target_os = "linux")]
        if let Some(raw) = &self.raw {
            let _ = raw.advise(memmap2::Advice::PopulateWrite);
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns an error if `len` bytes at `offset` are out of bounds or may be held by a reader.
    pub(super) fn check_writable(&self, offset: u64, len: usize) -> io::Result<()> {
        self.write_with(offset, len, || Ok(()))
    }

    /// Stores the slices, which total `len` bytes, consecutively into the map at `offset`.
    #[cfg(feature = "floors")]
    pub(super) fn write(&self, offset: u64, len: usize, slices: &[&[u8]]) -> io::Result<()> {
        let raw =
            self.raw.as_ref().filter(|_| self.is_writable).ok_or(io::ErrorKind::Unsupported)?;
        let range = checked_range(self.len, offset, len).ok_or_else(write_beyond_end_error)?;

        // No code panics while holding the lock.
        let borrowed_end = self.borrowed_end.lock().unwrap_or_else(PoisonError::into_inner);
        if range.start < *borrowed_end {
            return Err(write_over_reader_error());
        }

        let mut cursor = range.start;
        for slice in slices {
            assert!(slice.len() <= range.end - cursor, "the slices exceed `len`");
            // SAFETY: `cursor + slice.len() <= range.end <= len`, so the destination lies within
            // the map, which lives as long as `self`. The destination starts at or above
            // `borrowed_end`, so no reference covers it. The lock prevents new references and
            // excludes other writers. `slice` cannot overlap the destination, because any slice of
            // this map lies below `borrowed_end`.
            unsafe {
                let destination = raw.as_mut_ptr().add(cursor);
                std::ptr::copy_nonoverlapping(slice.as_ptr(), destination, slice.len());
            }
            cursor += slice.len();
        }
        drop(borrowed_end);
        Ok(())
    }

    /// Returns `len` bytes at `offset` without copying, and write-protects the bytes until
    /// `reclaim`. Returns `None` if the file is not mapped.
    pub(super) fn borrow_range(
        self: &Arc<Self>,
        offset: u64,
        len: usize,
    ) -> io::Result<Option<Bytes>> {
        let range = checked_range(self.len, offset, len).ok_or_else(read_beyond_end_error)?;
        if self.raw.is_none() {
            return Ok(None);
        }

        let mut borrowed_end = self.borrowed_end.lock().unwrap_or_else(PoisonError::into_inner);
        *borrowed_end = range.end.max(*borrowed_end);

        // Clone under the lock, because `reclaim` counts the clones.
        let map = Arc::clone(self);
        drop(borrowed_end);
        Ok(Some(Bytes::from_owner(MappedSlice { map, range })))
    }

    /// Marks the file up to the end of this range as not writable until `reclaim`. Used when a read
    /// returns a copy, so that the same rule applies as after [`borrow_range`](Self::borrow_range).
    pub(super) fn protect(&self, offset: u64, len: usize) -> io::Result<()> {
        let range = checked_range(self.len, offset, len).ok_or_else(read_beyond_end_error)?;
        let mut borrowed_end = self.borrowed_end.lock().unwrap_or_else(PoisonError::into_inner);
        *borrowed_end = range.end.max(*borrowed_end);
        Ok(())
    }

    /// Makes all bytes of the mapped file writable again. Returns `false` instead if a reader still
    /// holds a slice of this map, or if the process has another map of the same file. Each slice
    /// holds a clone of the `Arc`, and the caller must own the only other clone.
    pub(super) fn reclaim(self: &Arc<Self>) -> bool {
        let mut borrowed_end = self.borrowed_end.lock().unwrap_or_else(PoisonError::into_inner);
        if Arc::strong_count(self) != 1 || !self.registration.is_exclusive() {
            return false;
        }

        // Pairs with the release in each dropped `Arc` clone, so that the readers' accesses happen
        // before subsequent writes.
        fence(Ordering::Acquire);
        *borrowed_end = 0;
        true
    }

    /// Calls `write` under the lock, after checking that `len` bytes at `offset` are in bounds and
    /// that no reader may hold them.
    pub(super) fn write_with(
        &self,
        offset: u64,
        len: usize,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let range = checked_range(self.len, offset, len).ok_or_else(write_beyond_end_error)?;
        let borrowed_end = self.borrowed_end.lock().unwrap_or_else(PoisonError::into_inner);
        if range.start < *borrowed_end {
            return Err(write_over_reader_error());
        }

        let result = write();
        drop(borrowed_end);
        result
    }
}

impl AsRef<[u8]> for MappedSlice {
    fn as_ref(&self) -> &[u8] {
        let raw = self.map.raw.as_ref().expect("only mapped files are borrowed");
        // SAFETY: `borrow_range` checked that the range lies within the map, which `self.map` keeps
        // alive, and every byte is a valid `u8`. The range lies below `borrowed_end`, which does
        // not decrease while `self` lives. So no write to the range follows `borrow_range`, and the
        // lock orders all earlier writes before it.
        unsafe {
            let start = raw.as_ptr().add(self.range.start);
            std::slice::from_raw_parts(start, self.range.len())
        }
    }
}
