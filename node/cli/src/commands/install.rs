//! `holm install`: puts a member's files where the systemd unit reads them, and writes the data
//! directory into them, so that the unit and all commands agree.
//!
//! The installed `holm.toml` appears last, so the unit can't start an incomplete installation.

mod data;
mod disk;
mod files;
mod source;
mod user;

use super::{Failure, print, print_error};
use clap::Args;
use data::Data;
use disk::at;
use files::Files;
use holm_runtime::config::setup::{CONFIG, create_private_directory, parent_directory};
use holm_server::file::{self, Overrides};
use holm_server::serve::{Bootstrap, check};
use holm_server::terminal::format_warnings;
use rustix::fs::Mode;
use source::Source;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use user::{Access, User};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm install node1                 # copies node1 to /etc/holm/node1, with its topology file
  systemctl enable --now holm@node1
  holm install /etc/holm/node1       # adapts the files that are already there

Stop the member first, because its data moves to /var/lib/holm/node1. After a failure or an
interruption, run the command again. It succeeds only if the result passes `holm serve --check`
without any HOLM_ variable, and the member's user can reach all files.

Where the files go:
  * The files beside holm.toml, and those that it names with a relative path, are copied to
    /etc/holm/node1. A symbolic link becomes a file.
  * ../topology.toml is copied to /etc/holm. If a different file is there, the member gets its own
    copy in its directory.
  * A file with an absolute path stays, because another program may renew it. It is copied if it is
    in the member's directory, or if the unit can't read it, as in /home, /root and /tmp.
  * An absolute data_dir outside the member's directory stays. Allow it with ReadWritePaths= in
    `systemctl edit holm@node1`.

The original holm.toml gets the new data_dir too, so that it can't start a second, empty member.
While the data moves, that file is called holm.toml.moving.

No installed file is overwritten. If another cluster's member is already installed as node1, rename
the new member's directory, whose name becomes that of the unit.

For a directory in /etc/holm, the command copies no files. It sets the owners and data_dir, and the
member may keep running unless data has to move. The command can't tell whether a member with
in-memory storage is running.";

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
        disk::pending_path(&self.config())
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
    };
    let user = User::find(&args.user, &root)?;

    // Everyone may pass through new parent directories. All else is created with a private mode.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    let etc = parent_directory(&layout.target);
    create_shared_directory(etc, &user)?;
    create_shared_directory(parent_directory(&layout.state), &user)?;

    // Two installations would compete for the shared topology file.
    let lock = File::open(etc).map_err(at(etc))?;
    lock.lock().map_err(at(etc))?;

    // Both an earlier run and this one may leave a move of the data unfinished.
    data::finish_or_undo_move(&layout)?;
    let result = install(&layout, &user);
    let cleanup = data::finish_or_undo_move(&layout);
    let report = result?;
    cleanup?;

    // After a power cut, the member must still own its files.
    rustix::fs::sync();

    let target = layout.target.display();
    let hint = format!("start it: systemctl enable --now holm@{name}");
    print(format!("{report}the member is installed in {target}; {hint}\n").as_bytes())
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

/// Installs the member, and returns a line for each change.
fn install(layout: &Layout, user: &User) -> Result<String, Failure> {
    let source = Source::read(&layout.source.join(CONFIG))?;
    let data = Data::plan(&source, layout)?;
    let files = Files::plan(&source, layout, user)?;
    let config = data.adapt(&files.config);

    // A name that is taken comes first, because no hint may disturb the member that has the name.
    if !layout.is_in_place() {
        files.check_conflicts(&config)?;
    }
    let _locks = data.lock()?;
    data.check_conflicts()?;

    // Copies of rejected files would conflict with the corrected ones.
    let prepare = || {
        create_private_directory(&layout.target).map_err(at(&layout.target))?;
        files.copy()?;
        disk::write_pending(&layout.config(), config.as_bytes())?;
        check_member(layout, data.origin())?;
        files.give_to(user)?;
        data.create_directory(user)
    };
    prepare().inspect_err(|_| files.discard())?;

    if data.origin().is_some() {
        data.copy()?;
    }
    let summary = check_member(layout, None)?;

    // The source must not start a second, empty member with the same keys.
    let mut report = files.report + &data.report();
    if !layout.is_in_place() {
        report += &data.redirect_source()?;
    }

    user.take_tree(&layout.state)?;
    disk::commit(&layout.config())?;
    if let Some(warning) = data.warning() {
        print_error(&warning);
    }
    Ok(report + &summary)
}

/// Runs the checks of `holm serve --check` on the pending configuration, with its data in
/// `data_dir` if that is given. Ignores the caller's variables, which the unit lacks. Returns the
/// summary.
fn check_member(layout: &Layout, data_dir: Option<&Path>) -> Result<String, Failure> {
    let pending = layout.pending_config();
    let explain = |error: String| {
        let original = layout.source.join(CONFIG);
        let error = error.replace(&*pending.to_string_lossy(), &original.to_string_lossy());
        format!("the installed member could not start: {error}")
    };

    let overrides = Overrides { data_dir: data_dir.map(PathBuf::from), ..Overrides::default() };
    let loaded = file::load(&pending, &overrides, &<_>::default());
    let (config, http) = loaded.map_err(|error| Failure::usage(explain(error.to_string())))?;

    let summary = check(config, Bootstrap::IfEmpty).map_err(|error| explain(error.to_string()))?;
    Ok(summary + &format_warnings(&http.certificate_warnings()))
}
