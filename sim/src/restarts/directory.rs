//! A member's temporary directory, whose contents can be copied and put back as after a crash.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// A directory that is removed when dropped. `tempfile` would add four crates to the tests of every
/// program that depends on this crate.
pub(super) struct Directory(PathBuf);

/// The paths below a directory, parents first, each with its bytes unless it is a directory.
#[derive(Clone, Default)]
pub(super) struct Contents(Vec<(PathBuf, Option<Vec<u8>>)>);

impl Directory {
    /// Creates an empty temporary directory, under the first name that no other run has taken.
    pub(super) fn new() -> Self {
        let mut number = 0_u64;
        loop {
            let name = format!("holm-check-{}-{number}", std::process::id());
            let path = std::env::temp_dir().join(name);
            match fs::create_dir(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                result => return result.map(|()| Self(path)).expect("the directory is created"),
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Copies the files as they are now, while the database may be open.
    pub(super) fn copy(&self) -> Contents {
        loop {
            let mut contents = Contents::default();
            match contents.add_below(self.path()) {
                // A background thread of the database has removed a file, so start again.
                Err(error) if error.kind() == io::ErrorKind::NotFound && self.path().exists() => {}
                result => return result.map(|()| contents).expect("the directory is readable"),
            }
        }
    }

    /// Replaces all files. The database must be closed.
    pub(super) fn replace(&self, contents: &Contents) {
        self.try_replace(contents).expect("the directory is writable");
    }

    fn try_replace(&self, contents: &Contents) -> io::Result<()> {
        // The directory itself stays, so that no other thread can take its name.
        for entry in fs::read_dir(self.path())? {
            let path = entry?.path();
            if path.is_dir() {
                fs::remove_dir_all(path)?;
            } else {
                fs::remove_file(path)?;
            }
        }

        for (path, bytes) in &contents.0 {
            match bytes {
                Some(bytes) => fs::write(path, bytes)?,
                None => fs::create_dir(path)?,
            }
        }
        Ok(())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // A leftover in the temporary directory is no reason to fail a test.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Contents {
    /// Adds the files and directories below `directory`, recursively.
    fn add_below(&mut self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            let path = entry.path();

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
