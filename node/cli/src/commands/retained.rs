//! Finds and opens the data directory for `holm inspect log` and `holm backup --at`.

use super::{Failure, print_error, settings};
use holm_runtime::storage::replay::RetainedLog;
use holm_runtime::{ReplayError, Storage};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Opens the log in `data_dir`, or else that of the member with the configuration file `config`.
/// The environment counts only if both are absent.
pub(super) fn open(config: Option<&Path>, data_dir: Option<&Path>) -> Result<RetainedLog, Failure> {
    let variable = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let default_config = variable("HOLM_CONFIG").filter(|_| data_dir.is_none());

    let Some(config) = config.or(default_config.as_deref()) else {
        let problem =
            "this command reads a member's files; name its data directory or its --config";
        let data_dir = data_dir.map(PathBuf::from).or_else(|| variable("HOLM_DATA_DIR"));
        return open_directory(&data_dir.ok_or_else(|| Failure::usage(problem))?);
    };

    let config = settings::load(config, &settings::from_env(data_dir)?)?.member;
    let Storage::Disk(data_dir) = &config.storage else {
        let node = config.node;
        return Err(format!("member {node} keeps its log in memory; use another member").into());
    };

    let mut log = open_directory(data_dir)?;
    log.set_cluster(&config.cluster)?;
    Ok(log)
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
