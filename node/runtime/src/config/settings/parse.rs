//! Reads `holm.toml`, and applies the flags and environment variables.

use super::{FILE_ONLY, FLAGS, Overrides, Settings};
use crate::cluster::topology::FileError;
use crate::config::setup::CONFIG;
use crate::config::text::read;
use std::path::Path;

impl Settings {
    /// Reads the configuration file at `path`, applies `overrides`, and converts the result. An
    /// error names this file, unless it concerns another.
    pub fn load<T>(
        path: &Path,
        overrides: &Overrides,
        convert: impl FnOnce(Self) -> Result<T, FileError>,
    ) -> Result<T, FileError> {
        let directory = path.parent().unwrap_or(Path::new(""));
        let result = Self::parse(&read(path)?, directory, overrides).and_then(convert);
        result.map_err(|error| if error.file.is_some() { error } else { error.in_file(path) })
    }

    /// Like [`load`](Self::load), for a program that embeds Holm and reads the file in a member's
    /// `directory`. Such a program has no flags or variables.
    pub fn load_dir<T>(
        directory: &Path,
        convert: impl FnOnce(&Self) -> Result<T, FileError>,
    ) -> Result<T, FileError> {
        let result = Self::load(&directory.join(CONFIG), &Overrides::default(), |mut settings| {
            // An empty `data_dir` means the member's directory, where its data may already be.
            if settings.data_dir.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
                settings.data_dir = Some(directory.into());
            }
            convert(&settings)
        });

        // The program lacks the flags that a hint offers.
        result.map_err(|mut error| {
            if let Some(flags_start) = error.hint.find(" (or --") {
                error.hint.truncate(flags_start);
            }
            error
        })
    }

    /// Parses the configuration file's `text`, applies the overrides and checks the bounds. Paths
    /// in the file are relative to `directory`, and paths in overrides are relative to the working
    /// directory.
    pub fn parse(text: &str, directory: &Path, overrides: &Overrides) -> Result<Self, FileError> {
        let mut settings: Self =
            toml::from_str(text).map_err(|error| syntax_error(text, &error))?;

        if settings.storage.is_some() && settings.data_dir.is_some() {
            let problem = "contradicts storage = \"memory\", which keeps nothing on disk";
            return Err(FileError::new("data_dir", problem, "remove one of the two"));
        }
        if overrides.storage.is_some() && overrides.data_dir.is_some() {
            let problem = "HOLM_DATA_DIR and HOLM_STORAGE contradict each other";
            return Err(FileError::new("data_dir", problem, "unset one of the two"));
        }

        settings.resolve_paths(directory);

        // An override also replaces the keys of the file that would contradict it.
        if overrides.storage.is_some() || overrides.data_dir.is_some() {
            settings.storage = None;
            settings.data_dir = None;
        }
        if overrides.topology.is_some() {
            settings.islands.clear();
            settings.members.clear();
            settings.links.clear();
        }
        overrides.override_in(&mut settings);

        settings.check_bounds()?;
        Ok(settings)
    }

    /// Makes the relative paths of the configuration file relative to the file's `directory`.
    fn resolve_paths(&mut self, directory: &Path) {
        // Leave an empty `data_dir` empty, so that it is reported as an error instead of resolving
        // to the file's directory.
        let data_dir = self.data_dir.iter_mut().filter(|path| !path.as_os_str().is_empty());
        let files = [
            &mut self.topology,
            &mut self.secrets,
            &mut self.key,
            &mut self.tls_cert,
            &mut self.tls_key,
            &mut self.tls_client_ca,
            &mut self.proxy_credentials,
        ];

        for path in data_dir.chain(files.into_iter().flatten()) {
            *path = directory.join(&path);
        }
    }
}

/// Converts an error of the parser. A generated file ends with `[[tokens]]`, so a setting that is
/// appended to it becomes an unknown field of the last token, and gets a hint.
fn syntax_error(text: &str, error: &toml::de::Error) -> FileError {
    let error = FileError::toml(text, error);

    let earlier_lines = text.lines().take(error.line.unwrap_or(0).saturating_sub(1));
    let table = earlier_lines.map(str::trim).filter(|line| line.starts_with('[')).last();
    let is_in_token = table.is_some_and(|header| header.starts_with("[[tokens]]"));
    let is_setting = FLAGS.iter().chain(FILE_ONLY).any(|name| *name == error.key);
    if is_in_token && is_setting {
        return FileError { hint: "move it above the first [[tokens]]".into(), ..error };
    }
    error
}
