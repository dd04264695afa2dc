//! Keeps a member from missing its data if its file and its environment name different directories.

use super::Failure;
use holm_runtime::config::settings::Settings;
use holm_runtime::storage::contents::Contents;
use holm_runtime::{Config, Storage};
use holm_server::file::{self, Overrides};
use std::path::{Path, PathBuf};

/// Returns the directory that the systemd unit provides. Up to 0.1.4, it overrode every file.
pub(super) fn state_directory() -> Option<PathBuf> {
    std::env::var_os("HOLM_STATE_DIR").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Reads a configuration file without overrides. Its paths are relative to `directory`.
pub(super) fn read_settings(config_path: &Path, directory: &Path) -> Result<Settings, Failure> {
    let text = file::read(config_path).map_err(Failure::usage)?;
    let settings = Settings::parse(&text, directory, &<_>::default(), &<_>::default());
    settings.map_err(|error| Failure::usage(error.in_file(config_path)))
}

pub(super) fn has_files(directory: &Path) -> bool {
    let mut entries = directory.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.path().is_file())
}

/// Returns whether a member belongs in the `state` directory: if it has used that before, or if its
/// file chooses no storage outside the configuration's directory, which a service can't write.
pub(super) fn belongs_in(state: &Path, config_path: &Path) -> bool {
    let has_choice = read_settings(config_path, Path::new("")).is_ok_and(|settings| {
        settings.storage.is_some() || settings.data_dir.is_some_and(|path| path.is_absolute())
    });
    has_files(state) || !has_choice
}

/// Adds the unit's directory to `overrides`, for a file that `holm install` has not adapted.
pub(super) fn with_state_directory(config_path: &Path, overrides: &Overrides) -> Overrides {
    let mut overrides = overrides.clone();
    if overrides.data_dir.is_none() && overrides.storage.is_none() {
        overrides.data_dir = state_directory().filter(|state| belongs_in(state, config_path));
    }
    overrides
}

/// Fails if the member's storage is empty, while an overridden directory holds its data.
pub(super) fn check_overridden(config_path: &Path, config: &Config) -> Result<(), Failure> {
    let chosen = match &config.storage {
        Storage::Disk(path) => Some(path),
        Storage::Memory => None,
    };
    let settings = read_settings(config_path, config_path.parent().unwrap_or(Path::new("")));
    let named = [
        settings.ok().and_then(|settings| settings.data_dir),
        std::env::var_os("HOLM_DATA_DIR").map(PathBuf::from),
        state_directory(),
    ];

    for path in named.iter().flatten().filter(|path| Some(*path) != chosen) {
        let contents = match Contents::of(path, config) {
            Contents::Nothing => continue,
            Contents::StagedBackup => "a staged backup",
            Contents::Data => "this member's files",
        };
        if chosen.is_some_and(|chosen| Contents::of(chosen, config) != Contents::Nothing) {
            return Ok(());
        }

        let chosen = chosen.map_or("memory".into(), |chosen| chosen.display().to_string());
        return Err(Failure::usage(format!(
            "data_dir: {} holds {contents}, but the member would start empty in {chosen}; move \
             the first directory to the place of the second, or aside",
            path.display()
        )));
    }
    Ok(())
}
