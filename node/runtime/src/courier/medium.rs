//! [`Medium`]: where the files of bundles are, a [`Folder`] or [`InMemory`].

use crate::config::setup::sync_folder;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

/// Holds files by name. Its calls block.
#[allow(clippy::missing_errors_doc, reason = "they are those of the medium")]
pub trait Medium: Send + Sync {
    /// The names of all files.
    fn names(&self) -> io::Result<Vec<String>>;
    /// The length of a file in bytes.
    fn length(&self, name: &str) -> io::Result<u64>;
    /// Fills `out` from this position of a file.
    fn read(&self, name: &str, at: u64, out: &mut [u8]) -> io::Result<()>;
    /// Writes at this position of a file, which is created if need be.
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes a file durable, and then renames it durably.
    fn publish(&mut self, draft: &str, name: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&mut self, name: &str) -> io::Result<()>;
}

/// A folder that exists, such as that of a mounted stick.
#[derive(Clone, Debug)]
pub struct Folder(pub PathBuf);

impl Medium for Folder {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if entry.path().is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(names)
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.0.join(name))?.len())
    }

    fn read(&self, name: &str, at: u64, out: &mut [u8]) -> io::Result<()> {
        let mut file = File::open(self.0.join(name))?;
        file.seek(SeekFrom::Start(at))?;
        file.read_exact(out)
    }

    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let path = self.0.join(name);
        let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.seek(SeekFrom::Start(at))?;
        file.write_all(bytes)
    }

    fn publish(&mut self, draft: &str, name: &str) -> io::Result<()> {
        File::options().write(true).open(self.0.join(draft))?.sync_all()?;
        fs::rename(self.0.join(draft), self.0.join(name))?;
        match sync_folder(&self.0) {
            // Some network file systems can't sync a folder: fsync(2) says EINVAL.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }
}

/// Files in memory, by name: for tests, or to be sent by other means.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InMemory(pub BTreeMap<String, Vec<u8>>);

impl Medium for InMemory {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(self.0.get(name).ok_or(ErrorKind::NotFound)?.len() as u64)
    }

    fn read(&self, name: &str, at: u64, out: &mut [u8]) -> io::Result<()> {
        let mut file = io::Cursor::new(self.0.get(name).ok_or(ErrorKind::NotFound)?);
        file.set_position(at);
        file.read_exact(out)
    }

    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = io::Cursor::new(self.0.entry(name.to_owned()).or_default());
        file.set_position(at);
        file.write_all(bytes)
    }

    fn publish(&mut self, draft: &str, name: &str) -> io::Result<()> {
        let bytes = self.0.remove(draft).ok_or(ErrorKind::NotFound)?;
        self.0.insert(name.to_owned(), bytes);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.0.remove(name).map(drop).ok_or_else(|| ErrorKind::NotFound.into())
    }
}
