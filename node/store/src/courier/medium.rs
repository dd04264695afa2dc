//! [`Medium`]: the storage for bundle files, a [`Directory`], a [`DirectoryTree`] or
//! [`InMemory`].

use holm_wal::sync_directory;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

/// A collection of named files that stores bundles. All methods block.
#[allow(clippy::missing_errors_doc, reason = "the errors depend on the medium")]
pub trait Medium: Send + Sync {
    /// Returns the names of all files.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Returns the length of a file in bytes.
    fn length(&self, name: &str) -> io::Result<u64>;
    /// Fills `out` with the bytes of a file, starting at `offset`.
    fn read(&self, name: &str, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Writes `bytes` to a file at `offset`. Creates the file if it does not exist.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Syncs the file `temp_name`, renames it to `name`, and makes the rename durable.
    fn publish(&mut self, temp_name: &str, name: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&mut self, name: &str) -> io::Result<()>;
}

/// Precedes the two hexadecimal digits of a byte that is not valid UTF-8. No file name contains
/// this character.
const BYTE_MARKER: char = '\0';

/// An existing directory, such as the mount point of a USB drive. Only regular files count, so no
/// operation blocks on a FIFO or a device.
#[derive(Clone, Debug)]
pub struct Directory(pub PathBuf);

impl Directory {
    /// Returns the name by which the methods of [`Medium`] refer to a file, even if the file's name
    /// is not valid UTF-8. [`printable_name`] converts the result for messages.
    #[must_use]
    pub fn name_of(file_name: &OsStr) -> String {
        let mut name = String::new();
        for chunk in file_name.as_encoded_bytes().utf8_chunks() {
            name.push_str(chunk.valid());
            name.extend(chunk.invalid().iter().map(|byte| format!("{BYTE_MARKER}{byte:02x}")));
        }
        name
    }

    /// Returns the path of a file. Reverses [`name_of`](Self::name_of), which escapes each byte
    /// that is not valid UTF-8 as `BYTE_MARKER` and two hexadecimal digits.
    fn path(&self, name: &str) -> PathBuf {
        let mut segments = name.split(BYTE_MARKER);
        let mut bytes = Vec::from(segments.next().unwrap_or_default());
        for segment in segments {
            let (digits, text) = segment.split_at_checked(2).unwrap_or_default();
            // A malformed escape becomes a zero byte, so that the operating system rejects the
            // path.
            bytes.push(u8::from_str_radix(digits, 16).unwrap_or(0));
            bytes.extend(text.bytes());
        }

        #[cfg(unix)]
        let name: OsString = std::os::unix::ffi::OsStringExt::from_vec(bytes);
        #[cfg(not(unix))]
        let name: OsString = String::from_utf8_lossy(&bytes).into_owned().into();
        self.0.join(name)
    }

    /// Adds the files in the subdirectory `prefix`, which is empty or ends in a slash, and in up to
    /// `depth` levels of directories below.
    fn list(&self, prefix: &str, depth: usize, names: &mut Vec<String>) -> io::Result<()> {
        for entry in fs::read_dir(self.path(prefix))? {
            let entry = entry?;
            let name = Self::name_of(&entry.file_name());

            // Operating systems keep deleted files in `.Trashes` or `$RECYCLE.BIN`, for example.
            let is_searched = depth > 0 && !name.starts_with(['.', '$']);
            if entry.path().is_file() {
                names.push(format!("{prefix}{name}"));
            } else if is_searched && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                // Media have directories that only root may read, such as `lost+found`.
                let _ = self.list(&format!("{prefix}{name}/"), depth - 1, names);
            }
        }
        Ok(())
    }
}

/// Returns the name of a file on a [`Medium`], with escapes for control characters and for bytes
/// that are not valid UTF-8.
#[must_use]
pub fn printable_name(name: &str) -> String {
    let segments = name.split(BYTE_MARKER).map(|segment| segment.escape_debug().to_string());
    segments.collect::<Vec<_>>().join("\\x")
}

impl Medium for Directory {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.list("", 0, &mut names).map(|()| names)
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        let metadata = fs::metadata(self.path(name))?;
        if !metadata.is_file() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok(metadata.len())
    }

    fn read(&self, name: &str, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut file = File::open(self.path(name))?;
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(out)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(name);
        // The umask applies: bundles are encrypted, and other users carry and import them.
        let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        file.write_all(bytes)
    }

    fn publish(&mut self, temp_name: &str, name: &str) -> io::Result<()> {
        File::options().write(true).open(self.path(temp_name))?.sync_all()?;
        fs::rename(self.path(temp_name), self.path(name))?;
        sync_directory(&self.0)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }
}

/// A [`Directory`] with its subdirectories, whose files have names such as `monday/a.bundle`.
/// Unreadable subdirectories, symbolic links to directories, and subdirectories whose names start
/// with `.` or `$` are skipped.
#[derive(Clone, Debug)]
pub struct DirectoryTree {
    root: Directory,
    depth: usize,
}

impl DirectoryTree {
    /// Includes up to `depth` levels of subdirectories of `root`.
    #[must_use]
    pub const fn new(root: PathBuf, depth: usize) -> Self {
        Self { root: Directory(root), depth }
    }
}

impl Medium for DirectoryTree {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.root.list("", self.depth, &mut names).map(|()| names)
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        self.root.length(name)
    }

    fn read(&self, name: &str, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.root.read(name, offset, out)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.root.write(name, offset, bytes)
    }

    fn publish(&mut self, temp_name: &str, name: &str) -> io::Result<()> {
        self.root.publish(temp_name, name)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.root.remove(name)
    }
}

/// In-memory files, keyed by name. Useful for tests, or to send bundles by other means.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InMemory(pub BTreeMap<String, Vec<u8>>);

impl Medium for InMemory {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(self.0.get(name).ok_or(ErrorKind::NotFound)?.len() as u64)
    }

    fn read(&self, name: &str, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut file = io::Cursor::new(self.0.get(name).ok_or(ErrorKind::NotFound)?);
        file.set_position(offset);
        file.read_exact(out)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = io::Cursor::new(self.0.entry(name.to_owned()).or_default());
        file.set_position(offset);
        file.write_all(bytes)
    }

    fn publish(&mut self, temp_name: &str, name: &str) -> io::Result<()> {
        let bytes = self.0.remove(temp_name).ok_or(ErrorKind::NotFound)?;
        self.0.insert(name.to_owned(), bytes);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.0.remove(name).map(drop).ok_or_else(|| ErrorKind::NotFound.into())
    }
}
