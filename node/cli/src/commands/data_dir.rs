//! Keeps a member from missing its data if its file and its environment name different directories.

use super::Failure;
use holm_runtime::config::settings::Settings;
use holm_runtime::health::diagnosis::{DUPLICATE_DATA_HINT, describe_duplicate_data};
use holm_runtime::storage::contents::Contents;
use holm_runtime::{Config, Storage};
use holm_server::file::{self, Overrides};
use holm_server::terminal::shell_word;
use std::path::{Path, PathBuf};

/// The name that `holm install` gives to the configuration in the directory that it has copied.
pub(super) const RETIRED_CONFIG: &str = "holm.toml.retired";
const MEMBER_FILES: &str = "this member's files";

/// Returns the directory that the systemd unit provides. Up to 0.1.4, it overrode every file.
pub(super) fn state_directory() -> Option<PathBuf> {
    std::env::var_os("HOLM_STATE_DIR").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Reads a configuration file without overrides. Its paths are relative to `directory`.
pub(super) fn read_settings(config_path: &Path, directory: &Path) -> Result<Settings, Failure> {
    let text = file::read(config_path).map_err(Failure::usage)?;
    let settings = Settings::parse(&text, directory, &Overrides::default());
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

/// The directories that a member's settings name, but that it does not use.
pub(super) struct Overridden {
    /// The directory in use, unless the log is in memory.
    chosen: Option<PathBuf>,
    /// Those that hold the member's data.
    with_data: Vec<PathBuf>,
    /// Whether the chosen directory holds data or a staged backup too. Known only with `with_data`.
    is_chosen_used: bool,
    /// Whether the unit's directory has overridden the file's explicit choice.
    overrides_choice: bool,
}

impl Overridden {
    /// Examines the directories that the file and the environment name. Fails if one of them holds
    /// a staged backup, because the operator expects the member to start from that.
    pub(super) fn find(config_path: &Path, config: &Config) -> Result<Self, Failure> {
        let chosen = match &config.storage {
            Storage::Disk(path) => Some(path.clone()),
            Storage::Memory => None,
        };
        let mut found =
            Self { chosen, with_data: Vec::new(), is_chosen_used: false, overrides_choice: false };

        for path in named_directories(config_path) {
            let mut known = found.chosen.iter().chain(&found.with_data);
            if known.any(|other| is_same_directory(other, &path)) {
                continue;
            }

            match Contents::of(&path, config) {
                Contents::Nothing | Contents::Foreign => {}
                Contents::Data => found.with_data.push(path),
                Contents::StagedBackup => return Err(found.refuse(&path, "a staged backup")),
            }
        }

        // Reading a log takes time, so the chosen one is examined only if that matters.
        if let Some(chosen) = found.chosen.as_ref().filter(|_| !found.with_data.is_empty()) {
            let contents = Contents::of(chosen, config);
            found.is_chosen_used = matches!(contents, Contents::Data | Contents::StagedBackup);
        }
        found.overrides_choice = found.is_state_directory() && found.differs_from(config_path);
        Ok(found)
    }

    fn is_state_directory(&self) -> bool {
        self.chosen.is_some() && self.chosen == state_directory()
    }

    /// Returns whether the file explicitly chooses another storage than the one in use.
    fn differs_from(&self, config_path: &Path) -> bool {
        let Ok(settings) = read_settings(config_path, Path::new("")) else { return false };
        match (settings.data_dir, &self.chosen) {
            (Some(named), Some(chosen)) => {
                named.is_absolute() && !is_same_directory(&named, chosen)
            }
            _ => settings.storage.is_some(),
        }
    }

    /// Fails if the member would start empty, although another directory holds its data.
    pub(super) fn check_bootstrap(&self) -> Result<(), Failure> {
        match self.with_data.first() {
            Some(path) if !self.is_chosen_used => Err(self.refuse(path, MEMBER_FILES)),
            _ => Ok(()),
        }
    }

    fn refuse(&self, path: &Path, contents: &str) -> Failure {
        Failure::usage(self.describe_ignored(path, contents))
    }

    /// Describes a directory that the member should probably use instead of the chosen one.
    fn describe_ignored(&self, path: &Path, contents: &str) -> String {
        let remedy = self.chosen.as_ref().and_then(|chosen| move_command(path, chosen));
        format!(
            "data_dir: {} holds {contents}, but the member would start in {}; if it is outdated, \
             move it aside; to use it, stop the member and {}",
            absolute_name(path),
            self.chosen_name(),
            remedy.map_or("make it the data_dir".into(), |command| format!("run `{command}`"))
        )
    }

    fn chosen_name(&self) -> String {
        self.chosen.as_ref().map_or("memory".into(), |chosen| absolute_name(chosen))
    }

    /// Returns the value of the report's field `data_directories`.
    pub(super) fn data_directories(&self) -> Vec<String> {
        if !self.is_chosen_used {
            return Vec::new();
        }

        let others = self.with_data.iter().map(|path| absolute_name(path));
        std::iter::once(self.chosen_name()).chain(others).collect()
    }

    /// Returns the warning for the member `node`, if it ignores data or a setting.
    pub(super) fn warning(&self, node: u64) -> Option<String> {
        if let [used, others @ ..] = &self.data_directories()[..] {
            let description = describe_duplicate_data(node, used, others);
            return Some(format!("data_dir: {description}; {DUPLICATE_DATA_HINT}"));
        }

        if let Some(path) = self.with_data.first() {
            return Some(self.describe_ignored(path, MEMBER_FILES));
        }

        self.overrides_choice.then(|| {
            format!(
                "data_dir: the file chooses another storage, but the member uses {}, which \
                 HOLM_STATE_DIR names and which has files; set data_dir to that directory, or stop \
                 the member and move the directory to the place that the file names",
                self.chosen_name()
            )
        })
    }
}

/// Returns the shell command that puts the directory `from` in the place of `to`, and keeps that.
/// Without `-T`, `mv` would move one into the other, where the member would not find it.
fn move_command(from: &Path, to: &Path) -> Option<String> {
    let quote = |name: String| shell_word(&name);
    let source = quote(absolute_name(from))?;
    let target = quote(absolute_name(to))?;
    if !to.exists() {
        return Some(format!("mv -T {source} {target}"));
    }

    let old = format!("{}.old", absolute_name(to).trim_end_matches('/'));
    let mut names = [old.clone()].into_iter().chain((2..).map(|number| format!("{old}{number}")));
    let aside = quote(names.find(|name| Path::new(name).symlink_metadata().is_err())?)?;
    Some(format!("mv -T {target} {aside} && mv -T {source} {target}"))
}

/// Returns the data directories that the file and the environment name.
fn named_directories(config_path: &Path) -> impl Iterator<Item = PathBuf> {
    let settings = read_settings(config_path, config_path.parent().unwrap_or(Path::new("")));
    let named = [
        settings.ok().and_then(|settings| settings.data_dir),
        std::env::var_os("HOLM_DATA_DIR").map(PathBuf::from),
        state_directory(),
    ];
    named.into_iter().flatten()
}

/// Returns whether two paths lead to one directory, such as through a link or a bind mount.
fn is_same_directory(one: &Path, other: &Path) -> bool {
    #[cfg(unix)]
    let identity = |path: &Path| {
        use std::os::unix::fs::MetadataExt;
        path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
    };
    #[cfg(not(unix))]
    let identity = |path: &Path| path.canonicalize().ok();

    one == other || identity(one).is_some_and(|found| Some(found) == identity(other))
}

/// Names a path for a reader in another working directory.
fn absolute_name(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

/// Returns whether the member's directory holds files that no restart can make usable.
pub(super) fn is_foreign(config: &Config) -> bool {
    let Storage::Disk(path) = &config.storage else { return false };
    Contents::of(path, config) == Contents::Foreign
}
