//! A member's temporary directory, whose contents can be copied and put back as after a crash.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub(super) struct Directory(TempDir);

/// The paths below a directory, parents first, each with its bytes unless it is a directory.
#[derive(Clone, Default)]
pub(super) struct Contents(Vec<(PathBuf, Option<Vec<u8>>)>);

impl Directory {
    pub(super) fn new() -> Self {
        Self(TempDir::with_prefix("holm-check-").expect("a temporary directory can be created"))
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Copies the files as they are now, while the database may be open.
    pub(super) fn copy(&self) -> Contents {
        loop {
            let mut contents = Contents::default();
            match contents.add_below(self.path()) {
                // A background thread of the database has removed a file.
                Err(error) if error.kind() == io::ErrorKind::NotFound && self.path().exists() => {}
                result => return result.map(|()| contents).expect("the directory is readable"),
            }
        }
    }

    /// Replaces all files. The database must be closed.
    pub(super) fn replace(&self, contents: &Contents) {
        let write = |(path, bytes): &(PathBuf, Option<Vec<u8>>)| match bytes {
            Some(bytes) => fs::write(path, bytes),
            None => fs::create_dir(path),
        };
        fs::remove_dir_all(self.path())
            .and_then(|()| fs::create_dir(self.path()))
            .and_then(|()| contents.0.iter().try_for_each(write))
            .expect("the directory is writable");
    }
}

impl Contents {
    fn add_below(&mut self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let (kind, path) = entry.and_then(|entry| Ok((entry.file_type()?, entry.path())))?;
            if kind.is_dir() {
                self.0.push((path.clone(), None));
                self.add_below(&path)?;
            } else if kind.is_file() {
                self.0.push((path.clone(), Some(fs::read(&path)?)));
            }
        }
        Ok(())
    }
}
