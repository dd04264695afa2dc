//! Marker files, of which only the name matters.

use holm_wal::Disk;
use std::io;

/// Creates a marker, even on a full disk. The caller syncs the directory.
pub(super) fn create(disk: &dyn Disk, name: &str) -> io::Result<()> {
    // An empty file needs no space, but an application's disk may be unable to create one.
    match disk.create(name, 1) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => disk.create(name, 0).map(drop),
        result => result.map(drop),
    }
}
