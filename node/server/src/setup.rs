//! Creates new files atomically, without overwriting existing ones. The generation of a new
//! cluster's files is in the library (`Setup`).

pub use holm_runtime::config::setup::{
    ENCRYPTED_LINKS_TOML, ListenAddresses, Setup, WITNESS_NOTICE, config_text,
    create_private_directory, key_text, parent_directory, secret_text, sync_directory, toml_string,
    topology_text, write_private_file,
};

use std::io::{self, Write as _};
use std::path::Path;
use tempfile::NamedTempFile;

/// Syncs a temporary file, renames it to `path` and syncs the directory. Fails if `path` already
/// exists.
pub fn persist(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.persist_noclobber(path).map_err(|error| error.error)?;
    sync_directory(parent_directory(path))
}

/// Atomically creates a file that only its owner can read. On failure, no partial file is left
/// behind.
pub fn write_new(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let write_file = || -> io::Result<()> {
        // `NamedTempFile` creates the file with owner-only permissions.
        let mut file = NamedTempFile::new_in(parent_directory(path))?;
        file.write_all(bytes)?;
        persist(file, path)
    };

    write_file().map_err(|error| {
        let path = path.display();
        match error.kind() {
            io::ErrorKind::AlreadyExists => format!("{path} already exists; choose another path"),
            _ => format!("{path} can't be written: {error}"),
        }
    })
}
