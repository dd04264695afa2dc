//! Writes new files atomically, and never overwrites one. The files of a new cluster are in the
//! library (`Setup`).

pub(super) use holm_runtime::config::setup::{
    SEALED, Serves, Setup, config_text, key_text, make_private_folder, parent_of, quoted,
    secret_text, sync_folder, topology_text, write,
};

use std::io::{self, Write as _};
use std::path::Path;
use tempfile::NamedTempFile;

/// Gives a temporary file its name, durably. It overwrites no other file.
pub(super) fn persist(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.persist_noclobber(path).map_err(|error| error.error)?;
    sync_folder(parent_of(path))
}

/// Writes a new file that only its owner can read. If this fails, there is no file.
pub(super) fn write_new(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let written = || -> io::Result<()> {
        // Temporary files are readable by their owner only.
        let mut file = NamedTempFile::new_in(parent_of(path))?;
        file.write_all(bytes)?;
        persist(file, path)
    };
    written().map_err(|error| {
        let path = path.display();
        match error.kind() {
            io::ErrorKind::AlreadyExists => format!("{path} is there already; choose another name"),
            _ => format!("{path} can't be written: {error}"),
        }
    })
}
