//! Chooses the installed member's data directory, and moves existing data there.
//!
//! At no point of a move can the member start on missing or partial data, or in two places:
//!
//! 1. The source's `holm.toml` is renamed to `holm.toml.moving`, so that nothing can start.
//! 2. The data is copied and checked.
//! 3. A new `holm.toml` names the copy. This step commits the move.
//! 4. The old data is removed, and then `holm.toml.moving`.

use super::Layout;
use super::disk::{self, at};
use super::source::{Source, with_path};
use super::user::{Access, User};
use crate::commands::Failure;
use crate::commands::data_dir::{belongs_in, has_files};
use holm_runtime::config::setup::{
    CONFIG, create_private_directory, parent_directory, sync_directory,
};
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// The name of the source's configuration during a move.
const MOVING_CONFIG: &str = "holm.toml.moving";
/// The file in a data directory that a running member has locked.
const LOCK: &str = "lock";
/// The directories of `/var/lib/holm/NAME` that a system may lack.
const NEW_DIRECTORIES_MAX: usize = 2;

/// The data of the member that is being installed.
pub(super) struct Data<'a> {
    source: &'a Source,
    layout: &'a Layout,
    /// The installed member's data directory, or `None` for in-memory storage.
    directory: Option<&'a Path>,
    /// The directory from which data must move to `directory`.
    origin: Option<&'a Path>,
}

impl<'a> Data<'a> {
    pub(super) fn plan(source: &'a Source, layout: &'a Layout) -> Result<Self, String> {
        // The operator deletes the source, so even an absolute path into it can't stay.
        let old = source.data_dir.as_ref().map(|setting| setting.path.as_path());
        let is_in_source = |old| !layout.is_in_place() && disk::is_within(old, &layout.source);
        let uses_state =
            belongs_in(&layout.state, &layout.source.join(CONFIG)) || old.is_some_and(is_in_source);

        let directory = if uses_state { Some(layout.state.as_path()) } else { old };
        let must_move = uses_state && !list_old_data(source, layout)?.is_empty();
        Ok(Self { source, layout, directory, origin: old.filter(|_| must_move) })
    }

    pub(super) const fn origin(&self) -> Option<&Path> {
        self.origin
    }

    /// Returns the data directory, unless it is the one that the unit provides.
    fn custom_directory(&self) -> Option<&Path> {
        self.directory.filter(|path| !disk::is_same(path, &self.layout.state))
    }

    /// Returns the data directory, unless the source already names it.
    fn changed_directory(&self) -> Option<&Path> {
        let old = self.source.data_dir.as_ref().map(|setting| setting.value.as_path());
        self.directory.filter(|path| Some(*path) != old)
    }

    /// Returns a configuration's `text` with the installed member's data directory.
    pub(super) fn adapt(&self, text: &str) -> String {
        self.changed_directory().map_or(text.into(), |path| with_path(text, "data_dir", path))
    }

    /// Fails if the member runs, and keeps it from starting until the result is dropped.
    pub(super) fn lock(&self) -> Result<Vec<File>, String> {
        // A change to the package adapts the files of a running member, whose data stays.
        if self.layout.is_in_place() && self.origin.is_none() {
            return Ok(Vec::new());
        }

        let old = self.source.data_dir.as_ref().map(|setting| setting.path.as_path());
        let mut directories: Vec<_> = old.into_iter().chain(self.directory).collect();
        directories.dedup_by(|first, second| disk::is_same(first, second));
        directories.into_iter().filter_map(|path| lock(path).transpose()).collect()
    }

    /// Refuses to mix the data with other files, or to leave it behind.
    pub(super) fn check_conflicts(&self) -> Result<(), String> {
        let Layout { source, target, state } = self.layout;
        if let Some(path) = self.custom_directory()
            && let Some(name) = path.file_name()
            && disk::is_same(path, &state.with_file_name(name))
            && target.with_file_name(name).join(CONFIG).exists()
            && !self.layout.is_in_place()
        {
            let problem = format!("{} belongs to holm@{}", path.display(), name.display());
            return Err(format!("data_dir: {problem}; for another member, set it to \"data\""));
        }

        // The unit lacks the caller's variables, and would start without that data.
        if let Some(path) = std::env::var_os("HOLM_DATA_DIR").map(PathBuf::from)
            && has_files(&path)
            && !self.origin.into_iter().chain(self.directory).any(|it| disk::is_same(it, &path))
        {
            let problem = format!("{} has files that the unit would not use", path.display());
            return Err(format!("HOLM_DATA_DIR: {problem}; move the value into data_dir"));
        }

        let Some(origin) = self.origin else { return Ok(()) };
        if [source, state].iter().any(|path| disk::resolve(path).starts_with(disk::resolve(origin)))
        {
            return Err(format!("data_dir is the directory of {CONFIG}; give the data its own"));
        }
        if has_files(state) || !list_data(state)?.is_empty() {
            return Err(format!(
                "both {} and {} have files; move the outdated directory aside, or rename {} if \
                 they are of different members",
                origin.display(),
                state.display(),
                source.display()
            ));
        }
        Ok(())
    }

    /// Creates the data directory, gives it to `user`, and checks that the unit can write there.
    pub(super) fn create_directory(&self, user: &User) -> Result<(), Failure> {
        let state = &self.layout.state;
        create_private_directory(state).map_err(at(state))?;
        user.take_tree(state)?;
        user.require(Access::Write, "data_dir", state)?;

        let Some(directory) = self.custom_directory() else { return Ok(()) };
        let parent = parent_directory(directory);
        fs::create_dir_all(parent).map_err(at(parent))?;
        user.require(Access::Search, "data_dir", parent)?;

        // The member's user can edit an installed file, and must not gain a directory by that.
        // Nor may a mistaken setting give away a directory with other files.
        let is_members = directory.join(LOCK).exists() || list_data(directory)?.is_empty();
        let may_take = !directory.exists() || (is_members && !self.layout.is_in_place());
        create_private_directory(directory).map_err(at(directory))?;
        let mut paths = disk::list(directory)?;
        paths.retain(|path| path.is_file());
        paths.insert(0, disk::resolve(directory));
        if may_take {
            user.take(&paths)?;
        }

        for path in paths.iter().filter(|path| path.exists()) {
            user.require(Access::Write, "data_dir", path)?;
        }
        Ok(())
    }

    /// Begins a move: disables the configuration, and copies the data.
    pub(super) fn copy(&self) -> Result<(), String> {
        let Layout { source, target, state } = self.layout;
        disk::rename(&source.join(CONFIG), &source.join(MOVING_CONFIG))?;

        // An earlier installation must not start on a partial copy either.
        let installed = self.layout.config();
        disk::remove(&installed).and_then(|()| sync_directory(target)).map_err(at(&installed))?;

        for path in list_old_data(self.source, self.layout)? {
            disk::copy_into(&path, state)?;
        }

        // The old data is about to go, so the new directories must survive a power cut too.
        for directory in state.ancestors().take(NEW_DIRECTORIES_MAX + 1) {
            sync_directory(directory).map_err(at(directory))?;
        }
        Ok(())
    }

    /// Makes the source name the installed member's data directory. Returns a line that says so.
    pub(super) fn redirect_source(&self) -> Result<String, String> {
        let Some(directory) = self.changed_directory() else { return Ok(String::new()) };
        let config = self.layout.source.join(CONFIG);

        // No member can create its data on a read-only medium.
        let is_writable = rustix::fs::access(&self.layout.source, rustix::fs::Access::WRITE_OK);
        if is_writable.is_err() && self.origin.is_none() {
            return Ok(format!("{} is read-only, and keeps its data_dir\n", config.display()));
        }

        // The user that ran the member before must still be able to read the file.
        let old = config.metadata().or_else(|_| config.with_file_name(MOVING_CONFIG).metadata());
        let old = old.map_err(at(&config))?;
        let file = disk::write_pending(&config, self.adapt(&self.source.text).as_bytes())?;

        // Some file systems have neither owners nor modes.
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
        let _ = file.set_permissions(old.permissions());

        disk::commit(&config)?;
        Ok(format!("set data_dir to {} in {} too\n", directory.display(), config.display()))
    }

    /// Returns a line that says where the data is, if the installation changes that.
    pub(super) fn report(&self) -> String {
        let state = self.layout.state.display();
        match (self.origin, self.changed_directory()) {
            (Some(origin), _) => format!("moved the data from {} to {state}\n", origin.display()),
            (None, Some(_)) => format!("set data_dir to {state}\n"),
            (None, None) => String::new(),
        }
    }

    /// Returns a warning if the unit needs a change before it can write the data.
    pub(super) fn warning(&self) -> Option<String> {
        let path = self.custom_directory()?.display();
        Some(format!("warning: data_dir stays in {path}; the unit needs ReadWritePaths={path}"))
    }
}

/// Finishes a move that has been committed, and undoes any other.
pub(super) fn finish_or_undo_move(layout: &Layout) -> Result<(), Failure> {
    let config = layout.source.join(CONFIG);
    let moving_config = layout.source.join(MOVING_CONFIG);
    if !moving_config.exists() {
        return Ok(());
    }
    let old = Source::read(&moving_config)?;
    let old_data = list_old_data(&old, layout)?;

    // The operator may have moved files since an interruption, so only a proven copy is removed.
    if !config.exists() {
        if layout.pending_config().exists() && !old_data.is_empty() {
            remove_data(&layout.state, &list_data(&layout.state)?)?;
        }
        return Ok(disk::rename(&moving_config, &config)?);
    }

    let new_directory = Source::read(&config)?.data_dir;
    if new_directory.is_some_and(|new| disk::is_same(&new.path, &layout.state))
        && has_files(&layout.state)
        && let Some(old_directory) = old.data_dir
        && !disk::is_same(&old_directory.path, &layout.state)
    {
        remove_data(&old_directory.path, &old_data)?;

        // The directory may be a mount point, or have files that the settings name.
        let _ = fs::remove_dir(&old_directory.path);
    }
    Ok(fs::remove_file(&moving_config).map_err(at(&moving_config))?)
}

/// Durably removes `entries` of a data directory, and its lock file.
fn remove_data(directory: &Path, entries: &[PathBuf]) -> Result<(), String> {
    let _lock = lock(directory)?;
    for path in entries.iter().chain([&directory.join(LOCK)]) {
        disk::remove(path).map_err(at(path))?;
    }

    if directory.exists() {
        sync_directory(directory).map_err(at(directory))?;
    }
    Ok(())
}

/// Lists a data directory, without the entries that belong to the directory itself.
fn list_data(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let mut paths = disk::list(directory)?;
    paths.retain(|path| !path.ends_with(LOCK) && !path.ends_with("lost+found"));
    Ok(paths)
}

/// Lists the data that `source` has outside the unit's directory.
fn list_old_data(source: &Source, layout: &Layout) -> Result<Vec<PathBuf>, String> {
    let old = source.data_dir.as_ref().filter(|old| !disk::is_same(&old.path, &layout.state));
    let Some(old) = old else { return Ok(Vec::new()) };

    let mut paths = list_data(&old.path)?;
    paths.retain(|path| !source.files.iter().any(|file| disk::is_within(&file.path, path)));
    Ok(paths)
}

/// Takes the lock of a data directory. Creates no lock file, because any file in the unit's
/// directory would make the unit choose it.
fn lock(directory: &Path) -> Result<Option<File>, String> {
    let path = directory.join(LOCK);
    if !path.exists() {
        return Ok(None);
    }

    let file = File::open(&path).map_err(at(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => {
            Err(format!("a member is running in {}; stop it, and try again", directory.display()))
        }
        Err(TryLockError::Error(error)) => Err(at(&path)(error)),
    }
}
