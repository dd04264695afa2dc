//! `holm serve --check`: [`check`] does what a start does before it contacts other members, without
//! changing the data directory. A member may run there meanwhile.

use super::file::ServeConfig;
use super::serve::ServeError;
use holm_runtime::config::edges::Edges;
use holm_runtime::config::{Config, Start, Storage, VerifyLog};
use holm_runtime::state::store::Store;
use holm_runtime::storage::open::{self, OpenError};
use holm_wal::UnchangedDisk;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

/// How often a corrupt storage is read before that is reported: a running member may have removed a
/// file that was just listed.
const ATTEMPTS: usize = 3;

/// Says whether a member with this configuration can start, and what is in its data directory.
pub(super) fn check(config: ServeConfig, start: Start) -> Result<String, ServeError> {
    let (node, cluster) = (config.node, config.cluster.clone());
    // A start may read less, but then stops later at the corruption that it has skipped.
    let config = Config { verify_log: VerifyLog::All, ..config.into_config(start) };
    let mut edges = Edges::in_memory();
    let held = match &config.storage {
        Storage::Memory => "it keeps nothing on disk".to_owned(),
        Storage::Disk(path) => {
            if path.exists() {
                // Also for writing, because a start needs that permission.
                edges.disk =
                    Arc::new(UnchangedDisk::new(path, File::options().read(true).write(true)));
            }
            let existing = path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
            let usable = if existing.is_dir() {
                check_permissions(existing, &path.join("lock"))
            } else {
                Err(ErrorKind::NotADirectory.into())
            };
            usable.map_err(|error| ServeError::unusable(path, &error))?;
            format!("its log in {} is sound", path.display())
        }
    };
    let mut attempts = 1;
    let checked = loop {
        match open::check(&config, &edges, Store::default()) {
            Err(OpenError::Log(_) | OpenError::Corrupt(_)) if attempts < ATTEMPTS => attempts += 1,
            Ok(found) if !found.corrupt_snapshots.is_empty() && attempts < ATTEMPTS => {
                attempts += 1
            }
            result => break result.map_err(|error| ServeError::of(error, &config.storage))?,
        }
    };
    let held = match checked.last {
        Some(last) => format!("{held}, up to entry {last}"),
        None if config.storage == Storage::Memory => held,
        None => "it has no log yet".to_owned(),
    };
    let files = match checked.corrupt_snapshots.join(", ") {
        none if none.is_empty() => "its files are sound".to_owned(),
        names => format!("a start replaces the corrupt {names}"),
    };
    Ok(format!("member {node} of cluster {cluster} can start: {files}, and {held}\n"))
}

/// Fails if this user may not make files in the folder, or not open the lock that is there.
#[cfg(unix)]
fn check_permissions(folder: &Path, lock: &Path) -> io::Result<()> {
    use rustix::fs::{Access, access};
    use rustix::io::Errno;
    access(folder, Access::WRITE_OK | Access::EXEC_OK)?;
    // The lock of a member that once ran as another user can't be opened.
    match access(lock, Access::WRITE_OK) {
        Err(Errno::ACCESS) => Err(ErrorKind::PermissionDenied.into()),
        _ => Ok(()),
    }
}

/// Windows reveals this only on creating a file, which a check can't do.
#[cfg(windows)]
fn check_permissions(_folder: &Path, _lock: &Path) -> io::Result<()> {
    Ok(())
}
