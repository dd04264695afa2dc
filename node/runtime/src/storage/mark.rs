//! The [mark of a new cluster](crate::config::mark) in a member's storage. All functions block.

use super::member_files::RESCUED_PREFIX;
use super::{joined, known_cluster, marker, record_file};
use crate::config::mark::MARK;
use holm_wal::Disk;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Returns whether the files in `data_dir` show that a cluster exists, although its log is empty.
///
/// # Errors
/// Fails on an I/O error.
pub fn knows_of_cluster(data_dir: &Path) -> io::Result<bool> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let entries = match data_dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    let names = entries.map(|entry| entry.map(name)).collect::<io::Result<Vec<_>>>()?;

    let is_evidence = |name: &String| name == joined::MARKER || name.starts_with(RESCUED_PREFIX);
    Ok(known_cluster::find(&names).is_some() || names.iter().any(is_evidence))
}

/// Durably creates the mark on a member's `disk`.
pub(crate) fn save(disk: &dyn Disk) -> io::Result<()> {
    match marker::create(disk, MARK) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => disk.sync_directory(),
    }
}

pub(crate) fn is_present(disk: &dyn Disk) -> io::Result<bool> {
    Ok(disk.list()?.iter().any(|name| name == MARK))
}

/// Durably removes the mark, if there is one.
pub(crate) fn remove(disk: &dyn Disk) -> io::Result<()> {
    if !is_present(disk)? {
        return Ok(());
    }

    record_file::remove_if_present(disk, MARK)?;
    disk.sync_directory()
}
