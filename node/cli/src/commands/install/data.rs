//! Chooses the installed member's data directory, and copies the source's `data` there. The copy
//! is made under a temporary name, so the unit's directory has either all of the data or none.

use super::Layout;
use super::disk::{self, at};
use super::source::Source;
use super::user::{Access, User};
use crate::commands::data_dir::{belongs_in, has_files};
use holm_runtime::config::mark::{self, MARK, MOVING_MARK};
use holm_runtime::config::setup::{DATA, create_private_directory, parent_directory, toml_string};
use std::fs::{File, Permissions, TryLockError};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The file in a data directory that a running member has locked.
const LOCK: &str = "lock";
const PRIVATE_DIRECTORY_MODE: u32 = 0o700;

/// The data of the member that is being installed.
pub(super) struct Data<'a> {
    source: &'a Source<'a>,
    layout: &'a Layout,
    /// The installed member's data directory, or `None` for in-memory storage.
    directory: Option<&'a Path>,
    /// The data directory that the source names.
    origin: Option<PathBuf>,
    /// The entries of `origin` that belong in the unit's directory.
    files: Vec<PathBuf>,
}

impl<'a> Data<'a> {
    pub(super) fn find(source: &'a Source, layout: &'a Layout) -> Result<Self, String> {
        let state = layout.state.as_path();
        let setting = source.data_dir.as_deref();
        let directory = if belongs_in(state, &source.config) { Some(state) } else { setting };
        let origin = setting.map(|path| layout.source.join(path).components().collect::<PathBuf>());

        // The operator deletes the source, and with it any data that has not been copied.
        let is_standard = origin == Some(layout.source.join(DATA));
        let is_lost = |path| !layout.is_in_place() && disk::is_within(path, &layout.source);
        let is_other_relative = setting.is_some_and(Path::is_relative) && !is_standard;
        if is_other_relative || directory.is_some_and(is_lost) {
            return Err(format!(
                "data_dir can't be installed; keep the data in {} and set data_dir to \"{DATA}\", \
                 or use an absolute path outside the member's directory",
                layout.source.join(DATA).display()
            ));
        }

        // A flag or a variable may have made the member use `data`, which the setting doesn't name.
        let standard = layout.source.join(DATA);
        let is_named = origin.as_ref().is_some_and(|origin| disk::is_same(origin, &standard));
        if !layout.is_in_place() && !is_named && list_data(&standard)?.iter().any(|it| it.is_file())
        {
            return Err(format!(
                "{} has files, but is not the data_dir; set data_dir to \"{DATA}\", or move the \
                 outdated directory aside",
                standard.display()
            ));
        }

        let mut files = Vec::new();
        if let Some(origin) = &origin
            && directory.is_some_and(|directory| directory == state)
            && !disk::is_same(origin, state)
        {
            disk::refuse_link(origin)?;
            files = list_data(origin)?;
        }
        Ok(Self { source, layout, directory, origin, files })
    }

    pub(super) const fn must_copy(&self) -> bool {
        !self.files.is_empty()
    }

    /// Returns the directory that has the member's data before the installation.
    pub(super) fn current_directory(&self) -> Option<&Path> {
        if self.must_copy() { self.origin.as_deref() } else { self.directory }
    }

    /// Returns the data directory, unless it is the one that the unit provides.
    pub(super) fn custom_directory(&self) -> Option<&Path> {
        self.directory.filter(|path| !disk::is_same(path, &self.layout.state))
    }

    /// Returns the installed configuration, whose `data_dir` replaces that setting or `storage`.
    pub(super) fn adapt_config(&self) -> String {
        let Source { text, data_dir, .. } = self.source;
        let Some(path) = self.directory.filter(|path| Some(*path) != data_dir.as_deref()) else {
            return text.clone();
        };

        let sets_storage = |line: &&str| {
            let name = line.split_once('=').map(|(name, _)| name.trim().trim_matches(['"', '\'']));
            matches!(name, Some("data_dir" | "storage"))
        };
        let setting = format!("data_dir = {}", toml_string(&path.to_string_lossy()));
        let mut lines: Vec<_> = text.lines().collect();
        match lines.iter().position(sets_storage) {
            Some(index) => lines[index] = &setting,
            None => lines.insert(0, &setting),
        }
        lines.join("\n") + "\n"
    }

    /// Fails if the member runs, and keeps it from starting until the result is dropped.
    pub(super) fn lock(&self) -> Result<Vec<File>, String> {
        // A change to the package adapts the files of a running member, whose data stays.
        if self.layout.is_in_place() && !self.must_copy() {
            return Ok(Vec::new());
        }

        let mut directories: Vec<_> = self.origin.as_deref().into_iter().collect();
        directories.extend(self.directory);
        directories.dedup_by(|first, second| disk::is_same(first, second));
        directories.into_iter().filter_map(|path| lock(path).transpose()).collect()
    }

    /// Refuses to leave data behind, to mix it with other files, or to use it without access.
    pub(super) fn check(&self, user: &User) -> Result<(), String> {
        let state = &self.layout.state;
        user.list_foreign_files(state)?;

        // The unit lacks the caller's variables, and would start without that data.
        if let Some(path) = std::env::var_os("HOLM_DATA_DIR").map(PathBuf::from)
            && has_files(&path)
            && !self.current_directory().is_some_and(|current| disk::is_same(current, &path))
        {
            let problem = format!("{} has files that the unit would not use", path.display());
            return Err(format!("HOLM_DATA_DIR: {problem}; move the value into data_dir"));
        }

        match self.custom_directory() {
            Some(path) if path.exists() => {
                user.require(Access::Write, "data_dir", path)?;
                for file in disk::list(path)?.iter().filter(|path| path.is_file()) {
                    user.require(Access::Write, "data_dir", file)?;
                }
            }
            Some(path) => user.require(Access::Search, "data_dir", parent_directory(path))?,
            None => {}
        }

        self.check_destination()?;
        self.files.iter().try_for_each(|file| disk::require_file(file))
    }

    /// Fails unless the unit's directory already has the data, or a rename can replace it.
    fn check_destination(&self) -> Result<(), String> {
        let Layout { source, state, .. } = self.layout;
        let Some(origin) = self.origin.as_ref().filter(|_| self.must_copy()) else { return Ok(()) };
        if !state.exists() || self.is_copied()? {
            return Ok(());
        }

        if !has_files(state) && disk::is_mount_point(state)? {
            let hint = format!("copy the files of {} into it, and try again", origin.display());
            return Err(format!("{} is a mount point; {hint}", state.display()));
        }
        if !disk::list(state)?.is_empty() {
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

    /// Returns whether the unit's directory has exactly the data, as after an interrupted run.
    fn is_copied(&self) -> Result<bool, String> {
        let state = &self.layout.state;
        let has_copy = |file: &PathBuf| disk::has_same_bytes(file, &disk::namesake(file, state));
        Ok(list_data(state)?.len() == self.files.len() && self.files.iter().all(has_copy))
    }

    /// Creates the data directory for `user`. Returns the copy that must take its place, if any.
    pub(super) fn prepare(&self, user: &User) -> Result<Option<TempDir>, String> {
        let state = &self.layout.state;
        create_private_directory(state).map_err(at(state))?;
        user.take_directory(state)?;
        user.require(Access::Write, "data_dir", state)?;

        if let Some(path) = self.custom_directory().filter(|path| !path.exists()) {
            create_private_directory(path).map_err(at(path))?;
            user.take(&[path.into()])?;
        }
        if !self.must_copy() || self.is_copied()? {
            return Ok(None);
        }

        let mut builder = tempfile::Builder::new();
        builder.prefix("unfinished-").permissions(Permissions::from_mode(PRIVATE_DIRECTORY_MODE));
        let copy = builder.tempdir_in(parent_directory(state)).map_err(at(state))?;
        for file in &self.files {
            disk::copy(file, &disk::namesake(file, copy.path()))?;
        }
        user.take_directory(copy.path())?;
        Ok(Some(copy))
    }

    /// Moves the mark of a new cluster, if the source has it. With a second mark, the original
    /// files could form the cluster again.
    pub(super) fn move_mark(&self, user: &User) -> Result<(), String> {
        let write = || self.directory.map_or(Ok(()), mark::write);
        let source = &self.layout.source;
        mark::move_from(source, write).map_err(at(source))?;

        match self.directory.map(|directory| directory.join(MARK)) {
            Some(path) if disk::is_callers_own_file(&path) => user.take(&[path]),
            _ => Ok(()),
        }
    }
}

/// Lists a data directory, without the entries that belong to the directory itself, and without
/// the mark, which is moved instead of copied.
fn list_data(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let mut paths = disk::list(directory)?;
    let skipped = [LOCK, "lost+found", MARK, MOVING_MARK];
    paths.retain(|path| !skipped.iter().any(|name| path.ends_with(name)));
    Ok(paths)
}

/// Takes the lock of a data directory. Creates no lock file, because any file in the unit's
/// directory would make the unit choose it.
fn lock(directory: &Path) -> Result<Option<File>, String> {
    let path = directory.join(LOCK);
    if !path.is_file() {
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
