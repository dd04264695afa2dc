//! What differs between operating systems: [`Calls`] that make the log faster on Linux, with what
//! replaces them elsewhere, and what `std` offers on Unix or on Windows only.

#[cfg(windows)]
mod windows;

use crate::disk::space::Space;
use std::fs;
use std::io;
#[cfg(unix)]
pub(super) use std::os::unix::fs::FileExt;
use std::path::Path;
#[cfg(windows)]
pub(super) use windows::{FileExt, identity, is_short_of_descriptors, open_directory, sync_names};

/// Which calls a disk uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Calls {
    /// Those of Linux: files are mapped, their space is allocated, and the kernel reads ahead.
    Linux,
    /// Those that `std` has on every system: reads return copies, and writing zeroes takes a file's
    /// space.
    Portable,
}

impl Calls {
    /// Tests set this variable to run on Linux what other systems run.
    #[cfg(feature = "portable")]
    const CHOICE: &str = "TEST_PORTABLE_DISK";

    /// Those for this system.
    pub(super) fn new() -> Self {
        #[cfg(feature = "portable")]
        if std::env::var_os(Self::CHOICE).is_some() {
            return Self::Portable;
        }
        if cfg!(target_os = "linux") { Self::Linux } else { Self::Portable }
    }

    /// Allocates space for `bytes` bytes, if the file system can. New space reads as zeroes;
    /// existing data stay.
    ///
    /// Other systems have calls for this too, but macOS (`F_PREALLOCATE`) counts from the end of
    /// the space that a file has already, and FreeBSD's ZFS refuses.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub(super) fn allocate(self, file: &fs::File, bytes: u64) -> io::Result<Space> {
        #[cfg(target_os = "linux")]
        if self == Self::Linux {
            return linux::allocate(file, bytes);
        }
        Ok(Space::Unknown)
    }

    /// Writes the slices one after the other, with few calls if the system can.
    pub(super) fn write_all(
        self,
        file: &fs::File,
        mut at: u64,
        slices: &[&[u8]],
    ) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self == Self::Linux && slices.len() > 1 {
            return linux::write_all(file, at, slices);
        }
        for slice in slices {
            file.write_all_at(slice, at)?;
            at += slice.len() as u64;
        }
        Ok(())
    }

    /// Removes a file; on Linux a large one in steps, after calling `sync_directory`.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub(super) fn remove(
        self,
        path: &Path,
        sync_directory: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self == Self::Linux {
            return super::removal::remove(path, sync_directory, fs::File::sync_data);
        }
        fs::remove_file(path)
    }

    /// A hint that these bytes will be read soon. Without it the reads take longer.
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
    use crate::disk::space::Space;
    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fstatfs};
    use rustix::io::{Errno, pwritev};
    use std::fs;
    use std::io::{self, IoSlice};
    use std::num::NonZeroU64;

    pub(super) fn allocate(file: &fs::File, bytes: u64) -> io::Result<Space> {
        /// `BTRFS_SUPER_MAGIC` in `linux/magic.h`.
        const BTRFS: u32 = 0x9123_683e;
        match fallocate(file, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(Space::Unknown),
            Err(error) => Err(error.into()),
            Ok(()) if fstatfs(file)?.f_type.to_le_bytes().starts_with(&BTRFS.to_le_bytes()) => {
                Ok(Space::CopiedOnWrite)
            }
            Ok(()) => Ok(Space::Allocated),
        }
    }

    pub(super) fn write_all(file: &fs::File, mut at: u64, slices: &[&[u8]]) -> io::Result<()> {
        let slices = slices.iter().filter(|slice| !slice.is_empty());
        let mut slices: Vec<_> = slices.map(|slice| IoSlice::new(slice)).collect();
        let mut left = &mut slices[..];
        while !left.is_empty() {
            // One call takes at most 1,024 slices, and may write only some of them.
            match pwritev(file, left, at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    IoSlice::advance_slices(&mut left, count);
                    at += count as u64;
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub(super) fn read_ahead(file: &fs::File, offset: u64, len: u64) {
        let _ = fadvise(file, offset, NonZeroU64::new(len), Advice::WillNeed);
    }
}

/// Two open files with the same identity are one file.
#[cfg(unix)]
pub(super) fn identity(file: &fs::File) -> io::Result<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    let metadata = file.metadata()?;
    Ok((metadata.dev(), metadata.ino()))
}

/// Opens a directory, so that its names can be synced.
#[cfg(unix)]
pub(super) fn open_directory(path: &Path) -> io::Result<fs::File> {
    fs::File::open(path)
}

/// Makes the names in an open directory durable.
#[cfg(unix)]
pub(super) fn sync_names(directory: &fs::File) -> io::Result<()> {
    directory.sync_all()
}

/// Whether a file could not be opened because too many are open.
#[cfg(unix)]
pub(super) fn is_short_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}
