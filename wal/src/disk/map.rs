//! Mapping files into memory, and what happens if a page can't be read: the only file of Holm with
//! `unsafe` code. Files are mapped on Linux. Elsewhere a [`Map`] has no memory, and only knows
//! which bytes may be written.
//!
//! Why it is sound: `Map::lent` is an offset that rises with each read. There may be references
//! (`Lent`) to bytes below it, so these are never written. There is no reference to any other byte,
//! so these may be written by the kernel, or (feature `floors`) through raw pointers. Readers and
//! writers use the offset under one lock. A read of bytes that are still in the `write_buffer`
//! returns a copy; references are only to bytes that the kernel has.
//!
//! Only `reclaim` lowers the offset, when there are no references left. It can tell because each
//! one has a clone of the map's `Arc`, and these clones are made under the lock. An open file has
//! only one map (see `real`). While references keep the map of a closed file alive, that file is
//! neither truncated nor reclaimed (see `mappings`). The directory's lock excludes other instances
//! of Holm. As with all mapped files, no other program may write to the file or truncate it.
#![allow(unsafe_code)]

use crate::disk::mappings::Registration;
use crate::disk::{beyond_end, unexpected_end, within, written_over};
use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};
use std::fs;
use std::io;
use std::ops::Range;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Mutex, PoisonError};

/// A shared, writable map of a whole file.
pub(super) struct Map {
    /// Dropped before `raw`, since the inode number may be reused once the file is unmapped.
    registration: Registration,
    /// `None` if the file is not mapped.
    raw: Option<MmapRaw>,
    len: usize,
    /// There may be references to bytes before this offset; see above.
    lent: Mutex<usize>,
}

/// From now on, if a page of a mapped file can't be read, the process ends with this exit code and
/// a message. The reason may be a bad sector, or another program that has truncated the file.
/// Without this function the process ends by a signal (SIGBUS) without any explanation. It affects
/// all mapped files of the process, so only a program should call it, not a library. Where the log
/// maps no files, which is everywhere but on Linux, it does nothing.
///
/// # Errors
/// Whatever the system reports.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn exit_on_unreadable_page(code: i32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    bus_error::exit_with(code)?;
    Ok(())
}

#[cfg(target_os = "linux")]
mod bus_error {
    use std::io;
    use std::sync::atomic::{AtomicI32, Ordering};

    static CODE: AtomicI32 = AtomicI32::new(0);

    pub(super) fn exit_with(code: i32) -> io::Result<()> {
        CODE.store(code, Ordering::Relaxed);
        // SAFETY: all of `sigaction` may be zero; the handler has the signature that SA_SIGINFO
        // wants, and does only what a handler may.
        let set = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            let handler: extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void) =
                on_bus_error;
            action.sa_sigaction = handler as libc::sighandler_t;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut())
        };
        if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    extern "C" fn on_bus_error(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
        const MESSAGE: &str = "holm: a page of a file can't be read: the disk has a bad sector, or \
                               another program has cut the file; check the disk, then restart\n";
        // SAFETY: the kernel gives a valid `info`; `poll`, `write`, `_exit` and `signal` may be
        // called in a handler, and `MESSAGE` has as many bytes as it says.
        unsafe {
            if (*info).si_code == libc::BUS_ADRERR {
                let (fd, events) = (libc::STDERR_FILENO, libc::POLLOUT);
                let mut stderr = libc::pollfd { fd, events, revents: 0 };
                // The process must end even if nobody reads its stderr.
                if libc::poll(&raw mut stderr, 1, 0) == 1 {
                    libc::write(fd, MESSAGE.as_ptr().cast(), MESSAGE.len());
                }
                libc::_exit(CODE.load(Ordering::Relaxed));
            }
            // Another kind of SIGBUS: the instruction runs again, and now the signal ends the
            // process.
            libc::signal(libc::SIGBUS, libc::SIG_DFL);
        }
    }
}

/// A reference to a part of a map, which it keeps alive.
struct Lent {
    map: Arc<Map>,
    range: Range<usize>,
}

impl Map {
    /// Maps the first `len` bytes of the file, which must be there.
    pub(super) fn new(file: &fs::File, len: usize, registration: Registration) -> io::Result<Self> {
        let raw = MmapOptions::new().len(len).map_raw(file)?;
        Ok(Self { registration, raw: Some(raw), len, lent: Mutex::new(0) })
    }

    /// For a file of `len` bytes that is not mapped.
    pub(super) const fn without_memory(len: usize, registration: Registration) -> Self {
        Self { registration, raw: None, len, lent: Mutex::new(0) }
    }

    /// Loads all pages for writing, in the page cache's smallest units: see "large folios" in
    /// `docs/wal-format.md`. If the kernel can't, writes are slower.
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

    /// Fails if `len` bytes from `offset` on must not be written now.
    pub(super) fn may_write(&self, offset: u64, len: usize) -> io::Result<()> {
        self.write_by(offset, len, || Ok(()))
    }

    /// Stores the slices, of `len` bytes together, one after the other from `offset` on.
    #[cfg(feature = "floors")]
    pub(super) fn write(&self, offset: u64, len: usize, slices: &[&[u8]]) -> io::Result<()> {
        let raw = self.raw.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let range = within(self.len, offset, len).ok_or_else(beyond_end)?;
        // Nothing panics while it holds the lock.
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        if range.start < *lent {
            return Err(written_over());
        }
        let mut at = range.start;
        for slice in slices {
            assert!(slice.len() <= range.end - at, "the slices have more bytes than was said");
            // SAFETY: `at + slice.len() <= range.end <= len`, so the destination lies in the map,
            // which lives as long as `self`. It starts at or above `lent`, so no reference covers
            // it, and none can come to be while the lock is held; no other writer is inside for the
            // same reason. `slice` can't overlap it: a slice of this map lies below `lent`.
            unsafe {
                let destination = raw.as_mut_ptr().add(at);
                std::ptr::copy_nonoverlapping(slice.as_ptr(), destination, slice.len());
            }
            at += slice.len();
        }
        drop(lent);
        Ok(())
    }

    /// A part of the map, which is not written again until `reclaim`; nothing if the file is not
    /// mapped.
    pub(super) fn lend(self: &Arc<Self>, offset: u64, len: usize) -> io::Result<Option<Bytes>> {
        let range = within(self.len, offset, len).ok_or_else(unexpected_end)?;
        if self.raw.is_none() {
            return Ok(None);
        }
        let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        *lent = range.end.max(*lent);
        // Under the lock: `reclaim` counts the clones.
        let map = Arc::clone(self);
        drop(lent);
        Ok(Some(Bytes::from_owner(Lent { map, range })))
    }

    /// Protects bytes like [`lend`](Self::lend), for a reader that got a copy.
    pub(super) fn protect(&self, offset: u64, len: usize) -> io::Result<()> {
        let range = within(self.len, offset, len).ok_or_else(unexpected_end)?;
        let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        *lent = range.end.max(*lent);
        Ok(())
    }

    /// Allows all bytes to be written again, unless there are still references to some. Apart from
    /// these, the caller must have the only clone of the `Arc`.
    pub(super) fn reclaim(self: &Arc<Self>) -> bool {
        let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        if Arc::strong_count(self) != 1 || !self.registration.is_exclusive() {
            return false;
        }
        // Pairs with the release in each dropped clone: its reads happen before writes to come.
        fence(Ordering::Acquire);
        *lent = 0;
        true
    }

    /// Calls `write`, which may write `len` bytes from `offset` on, if there are no references to
    /// them.
    pub(super) fn write_by(
        &self,
        offset: u64,
        len: usize,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let range = within(self.len, offset, len).ok_or_else(beyond_end)?;
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        if range.start < *lent {
            return Err(written_over());
        }
        let result = write();
        drop(lent);
        result
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        let raw = self.map.raw.as_ref().expect("only mapped files are lent");
        // SAFETY: the range lies in the map (`lend` checked it), which `self.map` keeps alive; any
        // byte is a valid `u8`. It lies below `lent`, which does not fall while `self` lives, so no
        // write to it happens after `lend`, and the lock orders those before it.
        unsafe {
            let start = raw.as_ptr().add(self.range.start);
            std::slice::from_raw_parts(start, self.range.len())
        }
    }
}
