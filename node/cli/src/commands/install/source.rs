//! Reads the configuration that is to be installed, and changes the paths in its text.

use crate::commands::Failure;
use crate::commands::data_dir::read_settings;
use holm_runtime::config::settings::Settings;
use holm_runtime::config::setup::{parent_directory, toml_string};
use holm_server::file;
use std::path::{Path, PathBuf};

/// A member's configuration file.
pub(super) struct Source {
    pub(super) text: String,
    pub(super) data_dir: Option<NamedPath>,
    pub(super) files: Vec<NamedPath>,
}

/// A setting whose value is a path.
pub(super) struct NamedPath {
    pub(super) key: &'static str,
    /// The path as it is written in the file.
    pub(super) value: PathBuf,
    /// The absolute path.
    pub(super) path: PathBuf,
}

impl Source {
    pub(super) fn read(config: &Path) -> Result<Self, Failure> {
        let settings = read_settings(config, Path::new(""))?;
        let directory = parent_directory(config);
        let named = |key, value: Option<PathBuf>| {
            value.map(|value| NamedPath { key, path: directory.join(&value), value })
        };

        // Without a proxy, the member does not need the credentials.
        let has_proxy = settings.proxy.is_some_and(|url| !url.trim().is_empty());
        let credentials = named("proxy_credentials", settings.proxy_credentials);
        let files = [
            named("topology", settings.topology),
            named("secrets", settings.secrets),
            named("key", settings.key),
            named("tls_cert", settings.tls_cert),
            named("tls_key", settings.tls_key),
            named("tls_client_ca", settings.tls_client_ca),
            credentials.filter(|file| has_proxy || file.path.exists()),
        ];

        Ok(Self {
            text: file::read(config)?,
            data_dir: named("data_dir", settings.data_dir),
            files: files.into_iter().flatten().collect(),
        })
    }
}

/// Returns a configuration file's `text`, with `key` set to `path`. `data_dir` replaces `storage`.
pub(super) fn with_path(text: &str, key: &str, path: &Path) -> String {
    let sets_key = |line: &&str| {
        let name = line.split_once('=').map(|(name, _)| name.trim().trim_matches(['"', '\'']));
        name == Some(key) || (key == "data_dir" && name == Some("storage"))
    };
    let is_complete = |lines: &[&str]| {
        Settings::parse(&lines.join("\n"), Path::new(""), &<_>::default(), &<_>::default()).is_ok()
    };

    // Top-level keys precede all tables, so the first match is the setting. Its value may have
    // several lines.
    let mut lines: Vec<_> = text.lines().collect();
    let old_lines = lines.iter().position(sets_key).and_then(|start| {
        (start + 1..=lines.len()).map(|end| start..end).find(|it| is_complete(&lines[it.clone()]))
    });

    let setting = format!("{key} = {}", toml_string(&path.to_string_lossy()));
    lines.splice(old_lines.unwrap_or(0..0), [setting.as_str()]);
    lines.join("\n") + "\n"
}
