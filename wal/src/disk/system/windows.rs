//! The Windows counterparts of the `unix` module.

use super::{FileStatus, OpenMode, syscall};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Without this flag, only files can be opened.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

/// An open directory. Its absolute path stays valid, because Windows neither renames nor removes a
/// directory that contains an open file, such as the lock file.
pub(in crate::disk) struct DirectoryHandle {
    file: File,
    path: PathBuf,
}

impl DirectoryHandle {
    pub(in crate::disk) fn open(path: &Path) -> io::Result<Self> {
        let path = syscall(|| std::path::absolute(path))?;
        let mut options = OpenOptions::new();
        options.read(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
        let file = syscall(|| options.open(&path))?;
        Ok(Self { file, path })
    }

    pub(in crate::disk) fn duplicate(&self) -> io::Result<File> {
        syscall(|| self.file.try_clone())
    }

    pub(in crate::disk) fn open_file(&self, name: &str, mode: OpenMode) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(mode != OpenMode::ReadOnly);
        options.create(mode == OpenMode::ExistingOrNew).create_new(mode == OpenMode::New);
        syscall(|| options.open(self.path.join(name)))
    }

    pub(in crate::disk) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        syscall(|| fs::rename(self.path.join(from), self.path.join(to)))
    }

    pub(in crate::disk) fn unlink(&self, name: &str) -> io::Result<()> {
        syscall(|| fs::remove_file(self.path.join(name)))
    }

    pub(in crate::disk) fn names(&self) -> io::Result<Vec<String>> {
        let read_entries = || fs::read_dir(&self.path)?.collect::<io::Result<Vec<_>>>();
        let entries = syscall(read_entries)?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    pub(in crate::disk) fn file_len(&self, name: &str) -> io::Result<Option<u64>> {
        let metadata = syscall(|| fs::metadata(self.path.join(name)))?;
        Ok(metadata.is_file().then_some(metadata.len()))
    }

    pub(in crate::disk) fn is_symlink(&self, name: &str) -> io::Result<bool> {
        Ok(syscall(|| fs::symlink_metadata(self.path.join(name)))?.is_symlink())
    }

    pub(in crate::disk) fn free_bytes(&self) -> Option<u64> {
        fs4::available_space(&self.path).ok()
    }

    pub(in crate::disk) fn check_free_space(&self, bytes: u64) -> io::Result<()> {
        let is_too_large = self.free_bytes().is_some_and(|free| free < bytes);
        if is_too_large { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Makes the file names durable, as MS-FSA 2.1.5.7 specifies for a flush of a directory.
    pub(in crate::disk) fn sync(&self) -> io::Result<()> {
        /// A flush needs a right to write. Ordinary users have this one even in a drive's root.
        const FILE_ADD_SUBDIRECTORY: u32 = 0x4;

        let mut options = OpenOptions::new();
        options.access_mode(FILE_ADD_SUBDIRECTORY).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
        let writable = syscall(|| options.open(&self.path))?;
        syscall(|| writable.sync_all())
    }

    /// Fails unless the directory is on NTFS. Other file systems report success for
    /// [`sync`](Self::sync), but do nothing.
    pub(in crate::disk) fn require_ntfs(&self) -> io::Result<()> {
        let path = syscall(|| fs::canonicalize(&self.path))?;
        let root = winsafe::GetVolumePathName(&path.to_string_lossy()).map_err(io::Error::other)?;

        let mut name = String::new();
        winsafe::GetVolumeInformation(Some(&root), None, None, None, None, Some(&mut name))
            .map_err(io::Error::other)?;
        if name == "NTFS" {
            return Ok(());
        }

        let problem = format!("{name} can lose new files at a power cut; use a volume with NTFS");
        Err(io::Error::new(io::ErrorKind::Unsupported, problem))
    }
}

pub(in crate::disk) fn sync_data(file: &File) -> io::Result<()> {
    syscall(|| file.sync_data())
}

pub(in crate::disk) fn file_status(file: &File) -> io::Result<FileStatus> {
    let information = syscall(|| winapi_util::file::information(file))?;
    Ok(FileStatus {
        id: (information.volume_serial_number(), information.file_index()),
        len: information.file_size(),
        link_count: information.number_of_links(),
        has_holes: false,
    })
}

/// Positional reads and writes, as `std` offers them on Unix.
pub(in crate::disk) trait FileExt {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
}

impl FileExt for File {
    /// Fills `buffer` from `offset`, and retries partial or interrupted reads.
    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.seek_read(buffer, offset) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => {
                    buffer = &mut buffer[read..];
                    offset += read as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes all `bytes` at `offset`, and retries partial or interrupted writes.
    fn write_all_at(&self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.seek_write(bytes, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    offset += written as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

pub(in crate::disk) fn is_out_of_descriptors(error: &io::Error) -> bool {
    const ERROR_TOO_MANY_OPEN_FILES: i32 = 4;
    error.raw_os_error() == Some(ERROR_TOO_MANY_OPEN_FILES)
}

pub(in crate::disk) fn is_unsupported(error: &io::Error) -> bool {
    const ERROR_INVALID_FUNCTION: i32 = 1;
    const ERROR_NOT_SUPPORTED: i32 = 50;
    matches!(error.raw_os_error(), Some(ERROR_INVALID_FUNCTION | ERROR_NOT_SUPPORTED))
}
