//! The marker `joined`, by which an empty storage remembers that a cluster has admitted it.

use super::marker;
use holm_wal::Disk;
use std::io::{self, ErrorKind};

pub(crate) const MARKER: &str = "joined";

/// Makes the marker durable. This function blocks.
pub(crate) fn save(disk: &dyn Disk) -> io::Result<()> {
    match marker::create(disk, MARKER) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => disk.sync_directory(),
    }
}
