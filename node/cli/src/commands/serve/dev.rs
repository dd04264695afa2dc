//! `holm serve --dev`: the files of a single member for development, and their removal.

use super::ServeArgs;
use crate::commands::Failure;
use holm_runtime::cluster::topology::{Topology, with_port};
use holm_runtime::config::setup::{HTTP_PORT, Setup, create_private_directory, is_loopback};
use holm_server::client::environment::DEFAULT_ENDPOINT;
use holm_server::file::Overrides;
use holm_server::log::Log;
use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempDir};

const TEMPORARY_PREFIX: &str = "holm-dev-";
/// The file that marks a directory as temporary. It is locked while the member runs.
const LOCK_FILE: &str = "holm-dev.lock";
/// The subdirectory with the cluster's files.
const CLUSTER_DIRECTORY: &str = "dev";

/// Generates the files of `--dev` unless they exist. Returns the configuration file, and any
/// directory that is deleted on drop. The files go into a subdirectory of `data_dir`, so that a
/// forgotten `HOLM_DATA_DIR` can't turn a real member's storage into a development cluster.
pub(super) fn prepare_cluster(
    overrides: &mut Overrides,
    log: &Log,
) -> Result<(PathBuf, Option<TemporaryDirectory>), Failure> {
    let failure = |error| format!("can't create the files of --dev: {error}; choose a --data-dir");
    let (parent, temporary) = if let Some(path) = overrides.data_dir.take() {
        // If this is the directory of a killed member, it is no longer temporary.
        let _ = fs::remove_file(path.join(LOCK_FILE));
        (path, None)
    } else {
        let temporary = TemporaryDirectory::create().map_err(failure)?;
        (temporary.directory.path().to_owned(), Some(temporary))
    };

    // The member has no authentication, so only a checked flag may change its address.
    overrides.http.get_or_insert_with(|| DEFAULT_ENDPOINT.into());

    let directory = parent.join(CLUSTER_DIRECTORY);
    let member_id = 1;
    let config = Setup::config_path(&directory, member_id);
    if !config.exists() {
        // A site without addresses has a single member.
        let setup = Setup::generate("dev", Topology::from_sites(&[("here", &[])]));
        create_private_directory(&parent)
            .and_then(|()| setup.create(&directory, |_| Ok(())))
            .map_err(failure)?;
    }

    let lifetime = if temporary.is_some() { "deleted" } else { "kept" };
    log.add_text(&format!("holm: the data in {directory:?} is {lifetime} on exit"));
    Ok((config, temporary))
}

/// Fails if other machines could reach the member, unless the user has accepted that.
pub(super) fn check_address(args: &ServeArgs) -> Result<(), Failure> {
    let http = args.overrides.http.as_deref().and_then(|http| with_port(http, HTTP_PORT).ok());
    if args.no_auth || http.is_none_or(|http| is_loopback(&http)) {
        return Ok(());
    }

    let problem = "--dev has no authentication, so --http must be a loopback address";
    let hint = "add --no-auth to give other machines full access, or see `holm init`";
    Err(Failure::usage(format!("{problem}; {hint}")))
}

/// A directory that is deleted on drop or, if the process is killed, when the next one is created.
pub(super) struct TemporaryDirectory {
    /// `None` on a file system without locks. It is dropped first, because an open file may prevent
    /// the deletion on Windows.
    _lock: Option<File>,
    directory: TempDir,
}

impl TemporaryDirectory {
    fn create() -> io::Result<Self> {
        let directory = TempDir::with_prefix(TEMPORARY_PREFIX)?;

        // The member works even if it can't clean up after others.
        let _ = remove_abandoned_directories(&directory.path().metadata()?);
        Ok(Self { _lock: create_lock(directory.path()).ok(), directory })
    }
}

/// Creates the lock file. It gets its name last, so that no other process finds it unlocked.
fn create_lock(directory: &Path) -> io::Result<File> {
    let file = NamedTempFile::new_in(directory)?;
    file.as_file().try_lock()?;
    Ok(file.persist(directory.join(LOCK_FILE))?)
}

/// Deletes the temporary directories of killed members, if they have the same owner as `own`.
fn remove_abandoned_directories(own: &Metadata) -> io::Result<()> {
    for entry in fs::read_dir(std::env::temp_dir())?.flatten() {
        if !entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) {
            continue;
        }

        // Every user can create entries here. `metadata` does not follow symbolic links.
        if entry.metadata().is_ok_and(|other| other.is_dir() && has_same_owner(own, &other)) {
            let _ = remove_unless_locked(&entry.path());
        }
    }
    Ok(())
}

fn remove_unless_locked(directory: &Path) -> io::Result<()> {
    File::options().write(true).open(directory.join(LOCK_FILE))?.try_lock()?;

    // The lock file goes last, so that the next start resumes an interrupted removal.
    let cluster = directory.join(CLUSTER_DIRECTORY);
    if cluster.exists() {
        fs::remove_dir_all(cluster)?;
    }
    fs::remove_dir_all(directory)
}

#[cfg(unix)]
fn has_same_owner(one: &Metadata, other: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    one.uid() == other.uid()
}

/// On Windows, each user has a separate directory for temporary files.
#[cfg(windows)]
fn has_same_owner(_one: &Metadata, _other: &Metadata) -> bool {
    true
}
