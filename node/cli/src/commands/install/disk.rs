//! The file operations of an installation. Their errors name the path.

use holm_runtime::config::setup::{parent_directory, sync_directory};
use holm_server::setup::persist;
use rustix::fs::{Mode, OFlags};
use rustix::process::geteuid;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// Returns a function that describes an error at `path`.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| {
        let is_denied = error.kind() == ErrorKind::PermissionDenied;
        let hint = if is_denied { "run the command as root" } else { "fix that, and try again" };
        format!("{}: {error}; {hint}", path.display())
    }
}

/// Returns the path in `directory` that has the same file name as `path`.
pub(super) fn namesake(path: &Path, directory: &Path) -> PathBuf {
    directory.join(path.file_name().unwrap_or_default())
}

pub(super) fn refuse_link(path: &Path) -> Result<(), String> {
    if path.is_symlink() {
        let hint = "for data, set data_dir to the target's absolute path and remove the link; \
                    otherwise put the target in its place";
        return Err(format!("{} is a symbolic link; {hint}", path.display()));
    }
    Ok(())
}

/// Returns whether `path` is a mount point, which no rename can replace.
pub(super) fn is_mount_point(path: &Path) -> Result<bool, String> {
    // A bind mount may have the device of its parent.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
        let status = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
        if status.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) {
            return Ok(true);
        }
    }

    let device = |path: &Path| path.metadata().map(|it| it.dev()).map_err(at(path));
    Ok(device(path)? != device(parent_directory(path))?)
}

pub(super) fn require_file(path: &Path) -> Result<(), String> {
    refuse_link(path)?;
    if !path.metadata().map_err(at(path))?.is_file() {
        let hint = "move it out of the member's directory";
        return Err(format!("{} is not a regular file; {hint}", path.display()));
    }
    Ok(())
}

/// Returns whether `path` is the only name of a regular file that the caller owns.
pub(super) fn is_callers_own_file(path: &Path) -> bool {
    let metadata = path.symlink_metadata();
    metadata.is_ok_and(|it| it.is_file() && it.nlink() == 1 && it.uid() == geteuid().as_raw())
}

/// Returns whether two regular files can be read, and are equal.
pub(super) fn has_same_bytes(first: &Path, second: &Path) -> bool {
    let open = |path: &Path| path.is_file().then(|| File::open(path).ok()).flatten();
    let bytes = |file| BufReader::new(file).bytes().map_while(Result::ok);
    open(first).zip(open(second)).is_some_and(|(one, other)| bytes(one).eq(bytes(other)))
}

/// Atomically and durably copies a file to a free path, for its owner only.
pub(super) fn copy(from: &Path, to: &Path) -> Result<(), String> {
    // The directory's owner may have put a link there since the check.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let original = rustix::fs::open(from, flags, Mode::empty()).map_err(io::Error::from);
    let mut original = File::from(original.map_err(at(from))?);

    let mut copy = NamedTempFile::new_in(parent_directory(to)).map_err(at(to))?;
    io::copy(&mut original, copy.as_file_mut()).and_then(|_| persist(copy, to)).map_err(at(to))
}

/// Atomically and durably writes a file, for its owner only.
pub(super) fn replace(path: &Path, text: &str) -> Result<(), String> {
    let mut file = NamedTempFile::new_in(parent_directory(path)).map_err(at(path))?;
    file.write_all(text.as_bytes()).and_then(|()| file.as_file().sync_all()).map_err(at(path))?;
    rename(file.path(), path)
}

/// Durably renames a file within its directory.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), String> {
    fs::rename(from, to).and_then(|()| sync_directory(parent_directory(to))).map_err(at(to))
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
