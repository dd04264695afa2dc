//! Durability of file names.

use std::fs::File;
use std::io;
use std::path::Path;

/// Syncs a directory, which makes the names of new and renamed files in it durable. Does nothing on
/// Windows, which cannot sync directories.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    if cfg!(windows) { Ok(()) } else { File::open(path)?.sync_all() }
}
