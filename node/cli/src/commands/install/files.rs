//! Decides where each of a member's files belongs, and copies it there.

use super::Layout;
use super::disk::{self, at};
use super::source::{NamedPath, Source, with_path};
use super::user::{Access, User};
use crate::commands::data_dir::read_settings;
use holm_runtime::config::setup::{CONFIG, create_private_directory, parent_directory};
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use zeroize::Zeroizing;

/// The path of the topology file that `holm init` writes, from a member's directory.
const SHARED_TOPOLOGY: &str = "../topology.toml";

/// The files of an installation, apart from its data.
pub(super) struct Files<'a> {
    layout: &'a Layout,
    /// The text of the configuration, with the paths of the copies.
    pub(super) config: String,
    /// A line for each file that is copied, or that stays outside the installation.
    pub(super) report: String,
    /// The copies by their paths.
    copies: BTreeMap<PathBuf, FileCopy>,
    /// The installed path of each file that a setting names, by its key.
    named: BTreeMap<&'static str, PathBuf>,
}

struct FileCopy {
    bytes: Zeroizing<Vec<u8>>,
    /// Whether the path was free when the installation began.
    is_new: bool,
}

impl<'a> Files<'a> {
    /// Reads the files, and changes nothing.
    pub(super) fn plan(source: &Source, layout: &'a Layout, user: &User) -> Result<Self, String> {
        let mut files = Self {
            layout,
            config: source.text.clone(),
            report: String::new(),
            copies: BTreeMap::new(),
            named: BTreeMap::new(),
        };
        if layout.is_in_place() {
            for file in &source.files {
                files.named.insert(file.key, layout.target.join(&file.value));
            }
            return Ok(files);
        }

        // Files in the member's directory keep their names, so the others must choose last.
        let (inner, outer): (Vec<_>, Vec<_>) = source.files.iter().partition(|it| is_inner(it));
        for file in inner {
            files.add_named(file, &file.value)?;
        }
        files.add_unnamed()?;
        for file in outer {
            files.add_outer(file, user)?;
        }
        Ok(files)
    }

    fn add(&mut self, original: &Path, path: PathBuf) -> Result<(), String> {
        let bytes = Zeroizing::new(fs::read(original).map_err(at(original))?);
        let is_new = path.symlink_metadata().is_err();
        if is_new && !self.copies.contains_key(&path) {
            let original = disk::resolve(original);
            self.report += &format!("copied {} to {}\n", original.display(), path.display());
        }
        self.copies.insert(path, FileCopy { bytes, is_new });
        Ok(())
    }

    /// Copies a setting's file to `value`, which is relative to the installed configuration.
    fn add_named(&mut self, file: &NamedPath, value: &Path) -> Result<(), String> {
        if value != file.value {
            self.config = with_path(&self.config, file.key, value);
        }

        let is_shared = value == Path::new(SHARED_TOPOLOGY);
        let path = if is_shared { self.shared_topology() } else { self.layout.target.join(value) };
        self.named.insert(file.key, path.clone());
        self.add(&file.path, path).map_err(|error| format!("{}: {error}", file.key))
    }

    /// Copies the other files beside the configuration, which a variable of the unit may name.
    fn add_unnamed(&mut self) -> Result<(), String> {
        let config = self.layout.source.join(CONFIG);
        for original in disk::list(&self.layout.source)? {
            let path = self.layout.target.join(original.file_name().unwrap_or_default());
            let is_config = original == config || original == disk::pending_path(&config);
            if original.is_file() && !is_config && !path.exists() {
                self.add(&original, path)?;
            }
        }
        Ok(())
    }

    /// Decides on a file whose path is absolute, or leaves the member's directory.
    fn add_outer(&mut self, file: &NamedPath, user: &User) -> Result<(), String> {
        if file.key == "topology" && self.can_share_topology(file, user)? {
            return self.add_named(file, &file.value);
        }
        if file.value == Path::new(SHARED_TOPOLOGY) {
            self.report += &format!(
                "{} differs, so this member gets its own topology file; update that one too\n",
                self.shared_topology().display()
            );
        }

        // Another program may renew such a file, and a copy would miss that.
        if file.value.is_absolute() && !disk::is_within(&file.path, &self.layout.source) {
            let key = file.key;
            let Some(obstacle) = user.find_obstacle(Access::Read, &file.path)? else {
                self.report += &format!("{key} stays in {}\n", file.path.display());
                self.named.insert(key, file.path.clone());
                return Ok(());
            };
            self.report += &format!(
                "{key} now names a copy, because {obstacle}; renew the copy from now on\n"
            );
        }

        let mut name = file.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        while self.is_name_taken(&name, &file.path) {
            name = format!("{}-{name}", file.key);
        }
        self.add_named(file, Path::new(&name))
    }

    /// Returns whether a file other than `original` needs `name` in the installed directory.
    fn is_name_taken(&self, name: &str, original: &Path) -> bool {
        let neighbour = self.layout.source.join(name);
        let is_other_file = neighbour.exists() && !disk::is_same(&neighbour, original);

        let copy = self.copies.get(&self.layout.target.join(name));
        is_other_file || copy.is_some_and(|copy| !has_bytes(original, &copy.bytes))
    }

    fn shared_topology(&self) -> PathBuf {
        self.layout.target.with_file_name("topology.toml")
    }

    /// Returns whether the member can use the shared topology file without disturbing another.
    fn can_share_topology(&self, file: &NamedPath, user: &User) -> Result<bool, String> {
        let shared = self.shared_topology();
        if file.value != Path::new(SHARED_TOPOLOGY) {
            return Ok(false);
        }
        if shared.symlink_metadata().is_err() {
            return Ok(true);
        }

        let is_equal = fs::read(&file.path).is_ok_and(|bytes| has_bytes(&shared, &bytes));
        Ok(is_equal && (is_owned_by_caller(&shared) || user.can(Access::Read, &shared)?))
    }

    /// Refuses to overwrite a file, which may be newer, or the only copy of a key.
    pub(super) fn check_conflicts(&self, config: &str) -> Result<(), String> {
        let config_path = self.layout.config();
        let copies = self.copies.iter().map(|(path, copy)| (path, copy.bytes.as_slice()));
        let mut files = copies.chain([(&config_path, config.as_bytes())]);
        let conflict =
            files.find(|(path, bytes)| path.symlink_metadata().is_ok() && !has_bytes(path, bytes));

        // A second installation of one member would start empty, with the same key.
        let is_repetition = |path: &PathBuf| *path == self.layout.target && conflict.is_none();
        if let Some(installed) = self.find_installation().filter(|path| !is_repetition(path)) {
            let installed = installed.display();
            return Err(format!(
                "this member is already installed in {installed}; make your changes there, and \
                 run `holm install {installed}`"
            ));
        }

        let Some((path, _)) = conflict else { return Ok(()) };

        // Without a configuration, no member depends on the file.
        let hint = if config_path.exists() {
            format!("to keep that one, run `holm install {}`", self.layout.target.display())
        } else {
            "if the file is outdated, move it aside".into()
        };
        Err(format!(
            "{} exists, and differs; to install another member beside that one, rename {}; {hint}",
            path.display(),
            self.layout.source.display()
        ))
    }

    /// Returns the directory in which a member with this one's cluster, id and key is installed.
    fn find_installation(&self) -> Option<PathBuf> {
        let identity = |directory: &Path| {
            let settings = read_settings(&directory.join(CONFIG), directory).ok()?;
            let key = Zeroizing::new(fs::read(settings.key?).ok()?);
            Some((settings.cluster, settings.node, key))
        };

        let own = identity(&self.layout.source)?;
        let installed = disk::list(parent_directory(&self.layout.target)).ok()?;
        let mut twins = installed.into_iter().filter(|path| identity(path).as_ref() == Some(&own));

        // A copy that was moved aside has the data that this installation gets, so none is empty.
        let is_old_copy = |directory: &Path| {
            let settings = read_settings(&directory.join(CONFIG), directory);
            let data_dir = settings.ok().and_then(|settings| settings.data_dir);
            directory != self.layout.target
                && data_dir.is_some_and(|path| disk::is_same(&path, &self.layout.state))
        };
        twins.find(|directory| !is_old_copy(directory))
    }

    /// Writes the copies that don't exist yet.
    pub(super) fn copy(&self) -> Result<(), String> {
        for (path, copy) in self.copies.iter().filter(|(_, copy)| copy.is_new) {
            let directory = parent_directory(path);
            create_private_directory(directory).map_err(at(directory))?;
            disk::write_pending(path, &copy.bytes)?;
            disk::commit(path)?;
        }
        Ok(())
    }

    /// Removes what a failed installation has written. Its error matters more than any here.
    pub(super) fn discard(&self) {
        let _ = fs::remove_file(self.layout.pending_config());
        for (path, _) in self.copies.iter().filter(|(_, copy)| copy.is_new) {
            let _ = fs::remove_file(disk::pending_path(path));
            let _ = fs::remove_file(path);
        }
        let _ = fs::remove_dir(&self.layout.target);
    }

    /// Gives the installed files to `user`, and checks that it can read all that the settings name.
    pub(super) fn give_to(&self, user: &User) -> Result<(), String> {
        user.take_tree(&self.layout.target)?;

        // Another member's user must keep the shared file.
        let shared = self.shared_topology();
        let is_shared = self.named.get("topology").is_some_and(|path| disk::is_same(path, &shared));
        if is_shared && is_owned_by_caller(&shared) {
            user.take(&[shared])?;
        }

        user.require(Access::Read, CONFIG, &self.layout.pending_config())?;
        self.named.iter().try_for_each(|(key, path)| user.require(Access::Read, key, path))
    }
}

/// Returns whether a file's path is relative, and never leaves the member's directory.
fn is_inner(file: &NamedPath) -> bool {
    file.value.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

fn has_bytes(path: &Path, bytes: &[u8]) -> bool {
    fs::read(path).is_ok_and(|existing| *Zeroizing::new(existing) == bytes)
}

fn is_owned_by_caller(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.uid() == geteuid().as_raw())
}
