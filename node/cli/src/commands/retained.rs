//! Finds and opens the data directory for `holm inspect log` and `holm backup --at`.

use super::{Failure, print_error, settings};
use holm_runtime::storage::replay::RetainedLog;
use holm_runtime::{Config, ReplayError, Storage};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Opens the log in `data_dir`, or else that of the member with the configuration file `config`.
/// The environment counts only if both are absent.
pub(super) fn open(config: Option<&Path>, data_dir: Option<&Path>) -> Result<RetainedLog, Failure> {
    open_member(load_member(config, data_dir)?.as_ref(), data_dir)
}

/// Loads the settings of the member whose files [`open`] reads, unless it has only a directory.
pub(super) fn load_member(
    config: Option<&Path>,
    data_dir: Option<&Path>,
) -> Result<Option<Config>, Failure> {
    let default_config = path_variable("HOLM_CONFIG").filter(|_| data_dir.is_none());
    let Some(config) = config.or(default_config.as_deref()) else { return Ok(None) };
    Ok(Some(settings::load(config, &settings::from_env(data_dir)?)?.member))
}

/// Opens the log of a loaded `member`, or else the one in `data_dir`.
pub(super) fn open_member(
    member: Option<&Config>,
    data_dir: Option<&Path>,
) -> Result<RetainedLog, Failure> {
    let Some(config) = member else {
        let problem =
            "this command reads a member's files; name its data directory or its --config";
        let data_dir = data_dir.map(PathBuf::from).or_else(|| path_variable("HOLM_DATA_DIR"));
        return open_directory(&data_dir.ok_or_else(|| Failure::usage(problem))?);
    };

    let Storage::Disk(data_dir) = &config.storage else {
        let node = config.node;
        return Err(format!("member {node} keeps its log in memory; use another member").into());
    };

    let mut log = open_directory(data_dir)?;
    log.set_cluster(&config.cluster)?;
    Ok(log)
}

fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn open_directory(data_dir: &Path) -> Result<RetainedLog, Failure> {
    use holm_wal::Error::Io;

    let log = RetainedLog::open(data_dir).map_err(|error| {
        let name = data_dir.display();
        Failure::from(match &error {
            ReplayError::Log(Io { source, .. }) if source.kind() == ErrorKind::PermissionDenied => {
                format!("{name}: {error}; run the command as the directory's owner, or with sudo")
            }
            ReplayError::Log(_) if !data_dir.is_dir() => {
                format!("{name} is not a directory; specify a member's data_dir")
            }
            ReplayError::Log(_) => format!("{name}: {error}; another member may have the history"),
            _ => format!("{name}: {error}"),
        })
    })?;

    for warning in log.warnings() {
        print_error(&format!("warning: {warning}"));
    }
    Ok(log)
}
