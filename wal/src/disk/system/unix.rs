//! Directories, file status and syncs on Unix.

use super::{FileStatus, OpenMode, syscall};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, renameat, statat, unlinkat};
use rustix::io::Errno;
use std::fs::File;
use std::io;
pub(in crate::disk) use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// An open directory. Names are resolved relative to its descriptor, so they refer to the same
/// directory after a `chdir`, and after the directory was renamed or replaced.
pub(in crate::disk) struct DirectoryHandle(File);

impl DirectoryHandle {
    pub(in crate::disk) fn open(path: &Path) -> io::Result<Self> {
        syscall(|| File::open(path)).map(Self)
    }

    pub(in crate::disk) fn duplicate(&self) -> io::Result<File> {
        syscall(|| self.0.try_clone())
    }

    /// Opens a file. A new file is private to its owner.
    pub(in crate::disk) fn open_file(&self, name: &str, mode: OpenMode) -> io::Result<File> {
        let access = match mode {
            OpenMode::Existing => OFlags::RDWR,
            OpenMode::ReadOnly => OFlags::RDONLY,
            OpenMode::New => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
            OpenMode::ExistingOrNew => OFlags::RDWR | OFlags::CREATE,
        };
        let flags = access | OFlags::CLOEXEC;
        syscall(|| openat(&self.0, name, flags, Mode::RUSR | Mode::WUSR)).map(File::from)
    }

    pub(in crate::disk) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        syscall(|| renameat(&self.0, from, &self.0, to))
    }

    pub(in crate::disk) fn unlink(&self, name: &str) -> io::Result<()> {
        syscall(|| unlinkat(&self.0, name, AtFlags::empty()))
    }

    /// Returns the names of all entries, except those that are not UTF-8.
    pub(in crate::disk) fn names(&self) -> io::Result<Vec<String>> {
        let read_entries = || Dir::read_from(&self.0)?.collect::<Result<Vec<_>, _>>();
        let entries = syscall(read_entries)?;
        let names = entries.iter().filter_map(|entry| entry.file_name().to_str().ok());
        Ok(names.filter(|name| !matches!(*name, "." | "..")).map(str::to_owned).collect())
    }

    /// Returns the size of a regular file, or `None` for another type. Follows symbolic links.
    pub(in crate::disk) fn file_len(&self, name: &str) -> io::Result<Option<u64>> {
        let stat = syscall(|| statat(&self.0, name, AtFlags::empty()))?;
        Ok(FileType::from_raw_mode(stat.st_mode).is_file().then_some(stat.st_size.unsigned_abs()))
    }

    pub(in crate::disk) fn is_symlink(&self, name: &str) -> io::Result<bool> {
        let stat = syscall(|| statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW))?;
        Ok(FileType::from_raw_mode(stat.st_mode).is_symlink())
    }

    /// Returns the space that an unprivileged process may use, if the file system has a fixed size.
    pub(in crate::disk) fn free_bytes(&self) -> Option<u64> {
        let stats = syscall(|| rustix::fs::fstatvfs(&self.0)).ok()?;
        (stats.f_blocks > 0).then(|| stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    /// Fails if the file system reports fewer than `bytes` free bytes. Zero-filling would find that
    /// out only by filling the disk.
    pub(in crate::disk) fn check_free_space(&self, bytes: u64) -> io::Result<()> {
        // A file system without a fixed size reports no blocks.
        let is_too_large = syscall(|| rustix::fs::fstatvfs(&self.0)).is_ok_and(|stats| {
            stats.f_blocks > 0 && stats.f_bfree.saturating_mul(stats.f_frsize) < bytes
        });
        if is_too_large { Err(Errno::NOSPC.into()) } else { Ok(()) }
    }

    /// Makes the file names durable. Succeeds on a file system that cannot sync directories, since
    /// there is no other call to make.
    pub(in crate::disk) fn sync(&self) -> io::Result<()> {
        match sync_with(File::sync_all, &self.0) {
            // Some systems sync only writable descriptors, which a directory cannot have.
            Err(error) if is_unsupported(&error) || errno(&error) == Some(Errno::BADF) => Ok(()),
            result => result,
        }
    }
}

/// Makes the contents of a file durable.
pub(in crate::disk) fn sync_data(file: &File) -> io::Result<()> {
    sync_with(File::sync_data, file)
}

fn sync_with(sync: fn(&File) -> io::Result<()>, file: &File) -> io::Result<()> {
    if !cfg!(target_vendor = "apple") {
        return syscall(|| sync(file));
    }

    // On macOS, `std` syncs with `F_FULLFSYNC`, which network shares lack.
    match syscall(|| sync(file)) {
        Err(error) if is_unsupported(&error) => syscall(|| rustix::fs::fsync(file)),
        result => result,
    }
}

pub(in crate::disk) fn file_status(file: &File) -> io::Result<FileStatus> {
    /// The unit of `st_blocks`.
    const STAT_BLOCK_BYTES: u64 = 512;

    let metadata = syscall(|| file.metadata())?;
    Ok(FileStatus {
        id: (metadata.dev(), metadata.ino()),
        len: metadata.len(),
        link_count: metadata.nlink(),
        has_holes: metadata.blocks().saturating_mul(STAT_BLOCK_BYTES) < metadata.len(),
    })
}

/// Returns whether the error means that too many files are open.
pub(in crate::disk) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(errno(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Returns whether the error means that the file system does not implement the call.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    let codes = [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY];
    errno(error).is_some_and(|code| codes.contains(&code))
}

fn errno(error: &io::Error) -> Option<Errno> {
    error.raw_os_error().map(Errno::from_raw_os_error)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn unsupported_sync_is_accepted_only_for_directories() {
        // procfs implements no sync.
        let directory = DirectoryHandle::open(Path::new("/proc")).expect("opened");
        directory.sync().expect("accepted");
        sync_data(&directory.0).expect_err("data must be durable");
    }
}
