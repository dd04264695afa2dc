//! Platform differences: [`Platform`] selects the Linux fast paths or their portable fallbacks, and
//! the modules `unix` and `windows` give both systems one interface.

mod call;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use crate::disk::mappings::FileId;
use crate::disk::space::Allocation;
pub(super) use call::syscall;
use std::fs;
use std::io;
#[cfg(unix)]
pub(super) use unix::{DirectoryHandle, FileExt, file_status, is_out_of_descriptors, sync_data};
#[cfg(windows)]
pub(super) use windows::{
    DirectoryHandle, FileExt, file_status, is_out_of_descriptors, is_unsupported, sync_data,
};

/// Whether opening a file may, or must, create it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenMode {
    Existing,
    /// An existing file. Closing it tells no watcher of the directory that it was written.
    ReadOnly,
    New,
    ExistingOrNew,
}

/// The metadata of an open file.
pub(super) struct FileStatus {
    pub(super) id: FileId,
    pub(super) len: u64,
    /// The number of hard links.
    pub(super) link_count: u64,
    /// Whether less space is allocated than the file's length needs.
    pub(super) has_holes: bool,
}

/// Returns whether mapped files could use up the address space: with 32 bits, or under `ulimit -v`.
#[cfg(target_os = "linux")]
fn is_address_space_limited() -> bool {
    usize::BITS == 32 || rustix::process::getrlimit(rustix::process::Resource::As).current.is_some()
}

#[cfg(not(target_os = "linux"))]
const fn is_address_space_limited() -> bool {
    false
}

/// The set of system calls that a disk uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Platform {
    /// Linux system calls: files are memory-mapped and preallocated, and the kernel reads ahead.
    Linux,
    /// Only calls that `std` offers everywhere: reads return copies, and space is allocated by
    /// writing zeroes.
    Portable,
}

impl Platform {
    /// Tests set this environment variable to run the portable code path on Linux.
    #[cfg(feature = "portable")]
    const PORTABLE_ENV_VAR: &str = "TEST_PORTABLE_DISK";

    /// Returns the variant for the current system.
    pub(super) fn new() -> Self {
        #[cfg(feature = "portable")]
        if std::env::var_os(Self::PORTABLE_ENV_VAR).is_some() {
            return Self::Portable;
        }
        if cfg!(target_os = "linux") { Self::Linux } else { Self::Portable }
    }

    /// Returns whether the file `name` is read through a memory map.
    ///
    /// Maps count against a limit on the address space (`ulimit -v`), and the log grows to several
    /// times the size of the state. Under such a limit, log entries are therefore read as copies. A
    /// snapshot is still mapped, because its copy would take as much address space as its map.
    pub(super) fn should_map(self, name: &str) -> bool {
        let is_log = name.starts_with("segment") || name.starts_with("spare");
        self == Self::Linux && !(is_log && is_address_space_limited())
    }

    /// Preallocates `bytes` bytes, if the file system supports it. New space reads as zeroes, and
    /// existing data is preserved.
    ///
    /// Only Linux preallocates. On macOS, `F_PREALLOCATE` counts from the end of the space that a
    /// file already has, and ZFS on FreeBSD rejects the call.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub(super) fn allocate(self, file: &fs::File, bytes: u64) -> io::Result<Allocation> {
        #[cfg(target_os = "linux")]
        if self == Self::Linux {
            return linux::allocate(file, bytes);
        }
        Ok(Allocation::Unknown)
    }

    /// Writes the slices consecutively at `offset`, with vectored I/O on Linux.
    pub(super) fn write_all(
        self,
        file: &fs::File,
        mut offset: u64,
        slices: &[&[u8]],
    ) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self == Self::Linux && slices.len() > 1 {
            return linux::write_all(file, offset, slices);
        }

        for slice in slices {
            syscall(|| file.write_all_at(slice, offset))?;
            offset += slice.len() as u64;
        }
        Ok(())
    }

    /// Removes a file. On Linux, a large file is freed in steps after a call of `sync_directory`.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub(super) fn remove(
        self,
        directory: &DirectoryHandle,
        name: &str,
        sync_directory: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self == Self::Linux {
            return super::removal::remove(directory, name, sync_directory, sync_data);
        }
        directory.unlink(name)
    }

    /// Evicts a synced file from the page cache, which only Linux supports.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub(super) fn evict(self, file: &fs::File) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self == Self::Linux {
            return linux::evict(file);
        }
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Hints that `len` bytes at `offset` will be read soon. Does nothing on the portable path.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub(super) fn read_ahead(self, file: &fs::File, offset: u64, len: u64) {
        #[cfg(target_os = "linux")]
        if self == Self::Linux {
            linux::read_ahead(file, offset, len);
        }
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use super::syscall;
    use super::unix::is_unsupported;
    use crate::disk::space::Allocation;
    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fstatfs};
    use rustix::io::pwritev;
    use std::fs;
    use std::io::{self, IoSlice};
    use std::num::NonZeroU64;

    /// Preallocates `bytes` bytes with `fallocate`, and returns the guarantee that the file system
    /// gives for the space.
    pub(super) fn allocate(file: &fs::File, bytes: u64) -> io::Result<Allocation> {
        /// `BTRFS_SUPER_MAGIC` in `linux/magic.h`.
        const BTRFS: u32 = 0x9123_683e;

        match syscall(|| fallocate(file, FallocateFlags::empty(), 0, bytes)) {
            Err(error) if is_unsupported(&error) => return Ok(Allocation::Unknown),
            result => result?,
        }

        // The integer type of `f_type` depends on the target, so compare its low bytes.
        let magic = syscall(|| fstatfs(file))?.f_type.to_le_bytes();
        let is_btrfs = magic.starts_with(&BTRFS.to_le_bytes());
        Ok(if is_btrfs { Allocation::CopiedOnWrite } else { Allocation::Allocated })
    }

    pub(super) fn evict(file: &fs::File) -> io::Result<()> {
        syscall(|| fadvise(file, 0, None, Advice::DontNeed))
    }

    /// Writes all slices at `offset` with `pwritev`, and retries partial or interrupted writes.
    pub(super) fn write_all(file: &fs::File, mut offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        let slices = slices.iter().filter(|slice| !slice.is_empty());
        let mut slices: Vec<_> = slices.map(|slice| IoSlice::new(slice)).collect();

        let mut remaining = &mut slices[..];
        while !remaining.is_empty() {
            // One call accepts at most 1,024 slices, and may write only some of them.
            let count = syscall(|| pwritev(file, remaining, offset))?;
            if count == 0 {
                return Err(io::Error::new(io::ErrorKind::WriteZero, "pwritev: wrote no bytes"));
            }

            IoSlice::advance_slices(&mut remaining, count);
            offset += count as u64;
        }
        Ok(())
    }

    pub(super) fn read_ahead(file: &fs::File, offset: u64, len: u64) {
        let _ = syscall(|| fadvise(file, offset, NonZeroU64::new(len), Advice::WillNeed));
    }
}
