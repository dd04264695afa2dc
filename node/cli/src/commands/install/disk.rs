//! The file operations of an installation. Their errors name the path.

use holm_runtime::config::setup::{parent_directory, sync_directory};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const PRIVATE_FILE_MODE: u32 = 0o600;

/// Returns a function that describes an error at `path`.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| {
        let is_denied = error.kind() == ErrorKind::PermissionDenied;
        let hint = if is_denied { "run the command as root" } else { "fix that, and try again" };
        format!("{}: {error}; {hint}", path.display())
    }
}

/// Returns the path at which a file is written before it is renamed to `path`. The name is fixed,
/// so that a second run replaces what an interruption has left.
pub(super) fn pending_path(path: &Path) -> PathBuf {
    path.with_added_extension("installing")
}

/// Durably writes the next version of `path`, for its owner only. [`commit`] puts it in place.
pub(super) fn write_pending(path: &Path, bytes: &[u8]) -> Result<File, String> {
    let pending = pending_path(path);
    let write = || {
        remove(&pending)?;
        let mut options = File::options();
        let mut file =
            options.write(true).create_new(true).mode(PRIVATE_FILE_MODE).open(&pending)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        Ok(file)
    };
    write().map_err(at(path))
}

/// Replaces `path` with the version that [`write_pending`] has written.
pub(super) fn commit(path: &Path) -> Result<(), String> {
    rename(&pending_path(path), path)
}

/// Durably renames a file within its directory.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), String> {
    fs::rename(from, to).and_then(|()| sync_directory(parent_directory(to))).map_err(at(to))
}

/// Removes a file or a whole directory, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the sorted paths of a directory's entries. A missing directory has none.
pub(super) fn list(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let mut paths = Vec::new();
    if directory.try_exists().map_err(at(directory))? {
        for entry in directory.read_dir().map_err(at(directory))? {
            paths.push(entry.map_err(at(directory))?.path());
        }
    }
    paths.sort();
    Ok(paths)
}

/// Durably copies a file or a whole directory into `directory`. Within a file system, files become
/// hard links, which need neither space nor time.
pub(super) fn copy_into(path: &Path, directory: &Path) -> Result<(), String> {
    let copy = directory.join(path.file_name().unwrap_or_default());
    let original = path.canonicalize().map_err(at(path))?;

    if original.is_dir() {
        fs::create_dir(&copy).map_err(at(&copy))?;
        for entry in list(&original)? {
            copy_into(&entry, &copy)?;
        }
    } else if fs::hard_link(&original, &copy).is_err() {
        fs::copy(&original, &copy).map_err(at(&copy))?;
    }
    File::open(&copy).and_then(|file| file.sync_all()).map_err(at(&copy))
}

/// Resolves the symbolic links in the part of an absolute path that exists.
pub(super) fn resolve(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Ok(resolved), _, _) => resolved,
        (Err(_), Some(parent), Some(name)) => resolve(parent).join(name),
        _ => path.into(),
    }
}

pub(super) fn is_same(first: &Path, second: &Path) -> bool {
    resolve(first) == resolve(second)
}

/// Returns whether `path` is in `directory`, or leads through it.
pub(super) fn is_within(path: &Path, directory: &Path) -> bool {
    let directory = resolve(directory);
    path.ancestors().any(|ancestor| resolve(ancestor).starts_with(&directory))
}
