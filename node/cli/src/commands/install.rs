//! `holm install`: copies a member's files and data to where the systemd unit reads them.
//!
//! The command refuses what it can't copy before its first change. The order of its steps ensures
//! that no interruption lets the member start in two places, or on a part of its data:
//!
//! 1. The files are copied, with the configuration and the data under temporary names.
//! 2. The source's `holm.toml` is retired, so that nothing can start.
//! 3. The data gets its final name, and any mark of a new cluster moves to it.
//! 4. The configuration gets its final name.

mod data;
mod disk;
mod source;
mod timer;
mod user;

use super::data_dir::RETIRED_CONFIG;
use super::{Failure, print, print_error};
use clap::Args;
use data::Data;
use disk::at;
use holm_runtime::config::setup::{CONFIG, create_private_directory, parent_directory};
use holm_server::file::{Overrides, ServeConfig};
use holm_server::serve::{Bootstrap, check};
use holm_server::terminal::format_warnings;
use rustix::fs::Mode;
use source::Source;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use user::{Access, User};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm install node1                 # copies node1 to /etc/holm/node1, with its topology file
  systemctl enable --now holm@node1
  holm install /etc/holm/node1       # adapts the files that are already there

The command copies a stopped member's directory, as `holm init` and `holm join` write it:
  * The regular files go to /etc/holm/node1, and ../topology.toml goes to /etc/holm.
  * The regular files in `data` go to /var/lib/holm/node1, which becomes the data_dir.
  * The mark of a new cluster moves from `mark` to the data_dir. The command never creates one.
  * holm-backup@node1.timer is enabled. It starts with the member, and saves a daily backup to
    /var/lib/holm-backups/node1. `systemctl mask --now` turns it off permanently.
  * What an absolute path names stays where it is, and keeps its owner. Allow such a data_dir with
    ReadWritePaths= in `systemctl edit holm@node1`.

It renames the original holm.toml to holm.toml.retired, so that the member can't start twice. Delete
the original files afterwards. After a failure or an interruption, run the command again, and delete
any /var/lib/holm/unfinished-*.

Before its first change, it refuses symbolic links, other subdirectories and relative paths, a file
that is installed with other contents, and a member that fails `holm serve --check` without any
HOLM_ variable. It can't tell whether a member with in-memory storage is running.

For a directory in /etc/holm, it sets data_dir, and the owner of the regular files there and in
/var/lib/holm/node1. The member may keep running, unless `data` has to be copied.";

/// The permissions with which a directory's group and all others can pass through it.
const SEARCH_BITS: u32 = 0o011;

#[derive(Args)]
pub(super) struct InstallArgs {
    /// The member's directory, from `holm init` or `holm join`
    dir: PathBuf,
    /// The user that runs the member
    #[arg(long, value_name = "NAME", default_value = "holm")]
    user: String,
    /// Use this directory in place of /
    #[arg(long, hide = true, default_value = "/")]
    root: PathBuf,
}

/// The directories of an installation.
struct Layout {
    /// The member's directory, without symbolic links. Its name is that of the unit's instance.
    source: PathBuf,
    /// `/etc/holm/NAME`.
    target: PathBuf,
    /// `/var/lib/holm/NAME`.
    state: PathBuf,
    /// `/etc/systemd/system`.
    units: PathBuf,
}

impl Layout {
    fn is_in_place(&self) -> bool {
        disk::is_same(&self.source, &self.target)
    }

    fn config(&self) -> PathBuf {
        self.target.join(CONFIG)
    }

    /// The path of the installed configuration until the installation is complete.
    fn pending_config(&self) -> PathBuf {
        self.config().with_added_extension("installing")
    }

    fn shared_topology(&self) -> PathBuf {
        self.target.with_file_name("topology.toml")
    }
}

/// Runs `holm install`, which can be repeated after a failure or an interruption.
pub(super) fn run(args: &InstallArgs) -> Result<(), Failure> {
    let directory = args.dir.canonicalize().map_err(at(&args.dir))?;
    let name = directory.file_name().and_then(|name| name.to_str());
    let name = name.ok_or("the directory needs a name in UTF-8")?;
    let root = std::path::absolute(&args.root)?;
    let layout = Layout {
        source: directory.clone(),
        target: root.join("etc/holm").join(name),
        state: root.join("var/lib/holm").join(name),
        units: root.join("etc/systemd/system"),
    };
    let user = User::find(&args.user, &root)?;

    // Everyone may pass through new parent directories. All else is created with a private mode.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);

    // Two installations at once could both find a name free.
    let lock = fs::create_dir_all(&root).and_then(|()| File::open(&root)).map_err(at(&root))?;
    lock.lock().map_err(at(&root))?;

    // A trailing slash would hide a link.
    for path in [args.dir.components().as_path(), &layout.target, &layout.state] {
        disk::refuse_link(path)?;
    }
    let source = Source::read(&layout)?;

    // A name that is taken comes first, because no hint may disturb the member that has the name.
    source.check(&user)?;
    let target = layout.target.display();
    if source.is_retired() && layout.config().exists() {
        return print(format!("the member is already installed in {target}\n").as_bytes());
    }

    let data = Data::find(&source, &layout)?;
    let _locks = data.lock()?;
    data.check(&user)?;
    user.list_foreign_files(&layout.target)?;
    let summary = check_member(&source.config, data.current_directory())?;

    // A repeated command skips an installed member, so the timer comes first.
    let timer = timer::enable(&layout.units, name)?;
    let report = summary + &install(&layout, &source, &data, &user)? + &timer;
    let hint = format!("start it: systemctl enable --now holm@{name}");
    print(format!("{report}the member is installed in {target}; {hint}\n").as_bytes())
}

/// Makes the changes, and returns their description.
fn install(layout: &Layout, source: &Source, data: &Data, user: &User) -> Result<String, Failure> {
    create_shared_directory(parent_directory(&layout.target), user)?;
    create_shared_directory(parent_directory(&layout.state), user)?;
    create_private_directory(&layout.target).map_err(at(&layout.target))?;

    let mut report = source.copy_files()?;
    disk::replace(&layout.pending_config(), &data.adapt_config())?;
    source.give_files_to(user)?;
    let copy = data.prepare(user)?;
    check_member(&layout.pending_config(), copy.as_ref().map(TempDir::path))?;

    // After a power cut, a member that can start must have its directories, and own its files.
    rustix::fs::sync();

    if !source.is_retired() && (!layout.is_in_place() || data.must_copy()) {
        disk::rename(&source.config, &layout.source.join(RETIRED_CONFIG))?;
        report += &format!("renamed {} to {RETIRED_CONFIG}\n", source.config.display());
    }
    if let Some(mut copy) = copy {
        disk::rename(copy.path(), &layout.state)?;
        copy.disable_cleanup(true);
        report += &format!("copied the data to {}\n", layout.state.display());
    }
    data.move_mark(user)?;
    disk::rename(&layout.pending_config(), &layout.config())?;

    if let Some(path) = data.custom_directory().map(Path::display) {
        let hint = format!("the unit needs ReadWritePaths={path}");
        print_error(&format!("warning: data_dir stays in {path}; {hint}"));
    }
    Ok(report)
}

/// Creates a directory that all members share, and lets `user` pass through it.
fn create_shared_directory(path: &Path, user: &User) -> Result<(), String> {
    fs::create_dir_all(path).map_err(at(path))?;
    if !user.can(Access::Search, path)? {
        let mode = path.metadata().map_err(at(path))?.permissions().mode();
        fs::set_permissions(path, PermissionsExt::from_mode(mode | SEARCH_BITS))
            .map_err(at(path))?;
    }
    Ok(())
}

/// Runs the checks of `holm serve --check`, with the data in `data_dir` if that is given. Ignores
/// the caller's variables, which the unit lacks. Returns the summary.
fn check_member(config: &Path, data_dir: Option<&Path>) -> Result<String, Failure> {
    let explain = |error: String| format!("the installed member could not start: {error}");

    let overrides = Overrides { data_dir: data_dir.map(PathBuf::from), ..Overrides::default() };
    let loaded = ServeConfig::load(config, &overrides);
    let config = loaded.map_err(|error| Failure::usage(explain(error.to_string())))?;

    let summary = check(&config, Bootstrap::IfEmpty).map_err(|error| explain(error.to_string()))?;
    Ok(summary + &format_warnings(&config.certificate_warnings()))
}
