//! [`check`] implements `holm serve --check`. It performs the startup checks that precede contact
//! with other members, without modifying the data directory. The check is safe while a member runs
//! in that directory.

use super::{Bootstrap, ServeError};
use crate::file::ServeConfig;
use holm_runtime::config::environment::Environment;
use holm_runtime::config::security::Security;
use holm_runtime::config::{Config, Start, Storage, VerifyLog};
use holm_runtime::storage::open::{self, OpenError, StorageReport};
use holm_runtime::store::Store;
use holm_transport::listen;
use holm_wal::ReadOnlyDisk;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

/// The number of times the storage is read before corruption is reported. Retries are needed
/// because a running member may delete a file between listing and reading.
const ATTEMPTS: usize = 3;

/// Checks that a member with this configuration can start, and returns a one-line summary of its
/// data directory.
pub fn check(config: &ServeConfig, bootstrap: Bootstrap) -> Result<String, ServeError> {
    let Config { node, cluster, .. } = &config.member;
    let listener_warnings = check_listeners(config);

    // Always verify the whole log. A real start may verify only the tail, but the member would then
    // stop later, when it reads the corrupt part.
    let mut config = Config { verify_log: VerifyLog::All, ..config.member.clone() };
    if bootstrap == Bootstrap::Always {
        config.start = Start::Bootstrap;
    }

    // Start from an empty in-memory disk, which stands in for a data directory that does not exist.
    let mut env = Environment::in_memory();
    let log_summary = match &config.storage {
        Storage::Memory => "it uses in-memory storage".to_owned(),
        Storage::Disk(path) => {
            if path.exists() {
                // Open the files for writing too, because a real start needs write permission.
                env.disk =
                    Arc::new(ReadOnlyDisk::new(path, File::options().read(true).write(true)));
            }
            check_data_dir(path).map_err(|error| ServeError::unusable_data_dir(path, &error))?;
            format!("its log in {} is intact", path.display())
        }
    };

    let result = check_storage_with_retries(&config, &env);
    let report = result.map_err(|error| ServeError::from_open_error(error, &config.storage))?;

    // `report.last` is the index of the last log entry, or `None` if there is no log.
    let log_summary = match (report.last, &config.storage) {
        (Some(last), _) => format!("{log_summary}, up to entry {last}"),
        (None, Storage::Memory) => log_summary,
        (None, Storage::Disk(path)) => format!("it has no log yet in {}", path.display()),
    };
    let file_summary = match report.corrupt_snapshots.join(", ") {
        none if none.is_empty() => "its files are intact".to_owned(),
        names => format!("the next start replaces the corrupt {names}"),
    };

    // `other_program` names the state machine if the data belongs to a program that embeds Holm.
    let verdict = report.other_program.map_or("can start".into(), |machine| {
        format!("runs {machine}, which only its own program can start or check")
    });
    let warnings = crate::terminal::format_warnings(&[report.warnings, listener_warnings].concat());
    Ok(format!(
        "member {node} of cluster {cluster} {verdict}: {file_summary}, and {log_summary}\n{warnings}"
    ))
}

/// Returns a warning for each listener whose host name would keep other machines out.
fn check_listeners(config: &ServeConfig) -> Vec<String> {
    let advertised = config.admin.peer_address.as_deref();
    let is_encrypted = matches!(config.member.security, Security::Sealed { .. });
    let listeners = [
        ("listen", config.listen(), is_encrypted),
        ("http", Some(config.http()), !config.admin.is_auth_off),
    ];

    let mut warnings = Vec::new();
    for (key, address, is_authenticated) in listeners {
        let Some(address) = address else { continue };

        // On Debian, an authenticated listener on the member's own name moves to all interfaces.
        let is_widened = is_authenticated
            && listen::is_own_name(address, advertised)
            && listen::is_debian_name(address);
        if !is_widened && let Some(warning) = listen::check_name(address) {
            warnings.push(format!("{key}: {warning}"));
        }
    }
    warnings
}

/// Verifies the log and the snapshots. Retries on apparent corruption, because a running member may
/// delete a file between the listing and the read.
fn check_storage_with_retries(
    config: &Config,
    env: &Environment,
) -> Result<StorageReport, OpenError> {
    let mut attempts = 1;
    loop {
        let result = open::check_storage(config, env, Store::default());
        let seems_corrupt = match &result {
            Ok(report) => !report.corrupt_snapshots.is_empty(),
            Err(error) => matches!(error, OpenError::Log(_) | OpenError::Corrupt(_)),
        };
        if !seems_corrupt || attempts == ATTEMPTS {
            return result;
        }
        attempts += 1;
    }
}

/// Fails unless the current user may write to the data directory `path`, or may create it.
fn check_data_dir(path: &Path) -> io::Result<()> {
    let existing_ancestor = path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    if !existing_ancestor.is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    check_permissions(existing_ancestor, &path.join("lock"))
}

/// Fails if the current user may not create files in `directory` or open an existing lock file for
/// writing.
#[cfg(unix)]
fn check_permissions(directory: &Path, lock: &Path) -> io::Result<()> {
    use rustix::fs::{Access, access};
    use rustix::io::Errno;
    access(directory, Access::WRITE_OK | Access::EXEC_OK)?;

    // The lock file is not writable if the member previously ran as another user.
    match access(lock, Access::WRITE_OK) {
        Err(Errno::ACCESS) => Err(ErrorKind::PermissionDenied.into()),
        _ => Ok(()),
    }
}

/// Always succeeds: Windows reveals missing permissions only when a file is created, and the check
/// must not create files.
#[cfg(windows)]
fn check_permissions(_dir: &Path, _lock: &Path) -> io::Result<()> {
    Ok(())
}
