//! The member's directory: checks its layout, and copies its files, apart from the data.

use super::Layout;
use super::disk;
use super::user::{Access, User};
use crate::commands::Failure;
use crate::commands::data_dir::{RETIRED_CONFIG, read_settings};
use holm_runtime::config::mark::MARK_DIRECTORY;
use holm_runtime::config::setup::{CONFIG, DATA, parent_directory};
use holm_server::file;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The paths that `holm init` writes, from a member's directory.
const SHARED_TOPOLOGY: &str = "../topology.toml";

/// The directory that is being installed.
pub(super) struct Source<'a> {
    layout: &'a Layout,
    /// The path of the configuration, which an earlier run may have retired.
    pub(super) config: PathBuf,
    pub(super) text: String,
    /// The setting, as it is written in the file.
    pub(super) data_dir: Option<PathBuf>,
    /// The settings that name files, by key, as they are written in the file.
    named_files: Vec<(&'static str, PathBuf)>,
}

impl<'a> Source<'a> {
    pub(super) fn read(layout: &'a Layout) -> Result<Self, Failure> {
        let mut config = layout.source.join(CONFIG);
        disk::refuse_link(&config)?;

        // A member that returned with its old log would have forgotten votes and writes. An
        // interrupted run has left a pending configuration, and a complete one the final name.
        let retired = layout.source.join(RETIRED_CONFIG);
        let is_current = layout.pending_config().exists() || layout.config().exists();
        if retired.exists() && !is_current {
            let problem = "was installed before, and is outdated";
            let hint = "install a new copy of the member's files, without data; only if the \
                        installed member never ran, rename holm.toml.retired back instead";
            return Err(format!("{} {problem}; {hint}", layout.source.display()).into());
        }
        if retired.exists() && !config.exists() {
            config = retired;
        }
        let settings = read_settings(&config, Path::new(""))?;

        // Without a proxy, the member does not need the credentials.
        let has_proxy = settings.proxy.is_some_and(|url| !url.trim().is_empty());
        let files = [
            ("topology", settings.topology),
            ("secrets", settings.secrets),
            ("key", settings.key),
            ("tls_cert", settings.tls_cert),
            ("tls_key", settings.tls_key),
            ("tls_client_ca", settings.tls_client_ca),
            ("proxy_credentials", settings.proxy_credentials.filter(|_| has_proxy)),
        ];
        let named_files = files.into_iter().filter_map(|(key, path)| Some((key, path?))).collect();

        let text = file::read(&config)?;
        Ok(Self { layout, config, text, data_dir: settings.data_dir, named_files })
    }

    pub(super) fn is_retired(&self) -> bool {
        self.config.ends_with(RETIRED_CONFIG)
    }

    fn shares_topology(&self) -> bool {
        self.named_files.contains(&("topology", SHARED_TOPOLOGY.into()))
    }

    /// Fails unless the files can be installed.
    pub(super) fn check(&self, user: &User) -> Result<(), String> {
        let Layout { source, target, .. } = self.layout;
        if !self.layout.is_in_place() {
            self.check_layout()?;
            self.check_twins()?;
            self.check_conflicts()?;
        }
        for (key, path) in self.named_files.iter().filter(|(_, path)| path.is_absolute()) {
            if !disk::is_same(parent_directory(path), target) {
                user.require(Access::Read, key, path)?;
            }
        }

        let hint = "run the command as root, on a writable copy";
        let access = rustix::fs::access(source, rustix::fs::Access::WRITE_OK);
        access.map_err(|_| format!("{} is read-only; {hint}", source.display()))
    }

    /// Refuses a setting whose file the installed member would lack once the source is deleted.
    fn check_layout(&self) -> Result<(), String> {
        let source = &self.layout.source;
        for (key, path) in &self.named_files {
            let is_supported = if path.is_absolute() {
                !disk::is_within(path, source)
            } else {
                parent_directory(path) == Path::new(".")
                    || *key == "topology" && self.shares_topology()
            };
            if !is_supported {
                return Err(format!(
                    "{key}: {} can't be installed; put the file directly into {}, and set {key} \
                     to its name",
                    path.display(),
                    source.display()
                ));
            }
        }
        Ok(())
    }

    /// Refuses a member that is installed under another name, because it would start twice.
    fn check_twins(&self) -> Result<(), String> {
        let target = &self.layout.target;
        let identity = |config: &Path| {
            let settings = read_settings(config, parent_directory(config)).ok()?;
            Some((settings.cluster, settings.node, Zeroizing::new(fs::read(settings.key?).ok()?)))
        };

        let Some(own) = identity(&self.config) else { return Ok(()) };
        for other in disk::list(parent_directory(target))? {
            if other != *target && identity(&other.join(CONFIG)).as_ref() == Some(&own) {
                let other = other.display();
                return Err(format!(
                    "this member is already installed in {other}; change it there"
                ));
            }
        }
        Ok(())
    }

    /// Refuses to overwrite a file, which may be newer, or the only copy of a key.
    fn check_conflicts(&self) -> Result<(), String> {
        let Layout { source, target, .. } = self.layout;
        let mut copies = self.list_copies()?.into_iter();
        let conflict = copies.find(|(from, to)| to.exists() && !disk::has_same_bytes(from, to));

        if self.layout.config().exists() && (conflict.is_some() || !self.is_retired()) {
            return Err(format!(
                "a member is already installed in {}; make your changes there; to install another \
                 member beside that one, rename {}",
                target.display(),
                source.display()
            ));
        }

        let Some((_, path)) = conflict else { return Ok(()) };
        let hint = if path == self.layout.shared_topology() {
            "put this member's own beside its holm.toml, and set topology to its name"
        } else {
            "if the file is outdated, move it aside"
        };
        Err(format!("{} exists, and differs; {hint}", path.display()))
    }

    /// Returns each file with the path of its copy. Fails on any entry that can't be copied.
    fn list_copies(&self) -> Result<Vec<(PathBuf, PathBuf)>, String> {
        let Layout { source, target, .. } = self.layout;
        let mut copies = Vec::new();
        if self.layout.is_in_place() {
            return Ok(copies);
        }

        // A variable of the unit may name a file that the configuration does not.
        for original in disk::list(source)? {
            let name = original.file_name().unwrap_or_default();
            let is_socket = original.metadata().is_ok_and(|it| it.file_type().is_socket());
            let is_special =
                [CONFIG, RETIRED_CONFIG, DATA, MARK_DIRECTORY].iter().any(|it| name == *it);
            if !is_socket && !is_special {
                copies.push((original.clone(), target.join(name)));
            }
        }
        if self.shares_topology() {
            copies.push((source.join(SHARED_TOPOLOGY), self.layout.shared_topology()));
        }

        copies.iter().try_for_each(|(original, _)| disk::require_file(original))?;
        Ok(copies)
    }

    /// Makes the copies that don't exist yet. Returns a line for each.
    pub(super) fn copy_files(&self) -> Result<String, String> {
        let mut report = String::new();
        for (original, copy) in self.list_copies()?.iter().filter(|(_, copy)| !copy.exists()) {
            disk::copy(original, copy)?;
            let original = disk::resolve(original);
            report += &format!("copied {} to {}\n", original.display(), copy.display());
        }
        Ok(report)
    }

    /// Gives the installed files to `user`, and checks that it can read all that the settings name.
    pub(super) fn give_files_to(&self, user: &User) -> Result<(), String> {
        let target = &self.layout.target;
        user.take_directory(target)?;

        // Another member's user must keep the shared file.
        let shared = self.layout.shared_topology();
        if self.shares_topology() && disk::is_callers_own_file(&shared) {
            user.take(&[shared])?;
        }

        let mut named_files = self.named_files.iter();
        named_files.try_for_each(|(key, path)| user.require(Access::Read, key, &target.join(path)))
    }
}
