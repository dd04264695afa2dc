//! `holm install`: puts a member's files where the systemd unit reads them, and writes the data
//! directory into them, so that the unit and all commands agree.

use super::data_dir::{belongs_in, has_files, read_settings};
use super::{Failure, print};
use clap::Args;
use holm_runtime::config::setup::{
    CONFIG, create_private_directory, parent_directory, replace_private_file, sync_directory,
    toml_string,
};
use holm_server::file;
use holm_server::setup::write_new;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm install node1                 # copies node1 to /etc/holm/node1, with its topology file
  systemctl enable --now holm@node1
  holm install /etc/holm/node1       # adapts the files that are already there";

/// The path of the topology file that `holm init` writes, from a member's directory.
const SHARED_TOPOLOGY: &str = "../topology.toml";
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

/// Runs `holm install`, which can be repeated after an interruption.
pub(super) fn run(args: &InstallArgs) -> Result<(), Failure> {
    let source = args.dir.canonicalize().map_err(at(&args.dir))?;
    let name = source.file_name().and_then(|name| name.to_str());
    let name = name.ok_or("the directory needs a name in UTF-8")?;
    let target = args.root.join("etc/holm").join(name);
    let state = std::path::absolute(args.root.join("var/lib/holm").join(name))?;
    let settings = read_settings(&source.join(CONFIG), Path::new(""))?;

    let mut config = file::read(&source.join(CONFIG))?;
    let uses_state = belongs_in(&state, &source.join(CONFIG));
    if uses_state {
        config = with_data_dir(&config, &state);
    }

    // Check everything before the first change.
    let mut copies = Vec::new();
    if !target.canonicalize().is_ok_and(|target| target == source) {
        copies = read_files(&source, &target)?;
        if settings.topology.as_deref() == Some(Path::new(SHARED_TOPOLOGY)) {
            let topology = file::read(&source.join(SHARED_TOPOLOGY))?;
            copies.push((target.with_file_name("topology.toml"), topology.into_bytes()));
        }
        copies.push((target.join(CONFIG), config.clone().into_bytes()));
        copies.iter().try_for_each(|(path, bytes)| check_unchanged(path, bytes))?;
    }

    // `holm join` and `holm restore` may have written data already.
    create_directory(&target).map_err(at(&target))?;
    create_directory(&state).map_err(at(&state))?;
    if let Some(data_dir) = settings.data_dir.filter(|_| uses_state) {
        move_data(&source.join(data_dir), &state)?;
    }

    for (path, bytes) in copies.iter().filter(|(path, _)| !path.exists()) {
        write_new(path, bytes)?;
    }
    replace_private_file(&target.join(CONFIG), &config)?;
    change_owner(&args.user, &[target.join(SHARED_TOPOLOGY), target.clone(), state])?;

    let hint = format!("start it: systemctl enable --now holm@{name}");
    print(format!("the member is installed in {}; {hint}\n", target.display()).as_bytes())
}

fn at(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let hint = if is_denied { "run the command as root" } else { "fix that, and try again" };
        format!("{}: {error}; {hint}", path.display())
    }
}

/// Returns a configuration file's `text`, with `path` in place of its choice of storage.
fn with_data_dir(text: &str, path: &Path) -> String {
    let sets_storage = |line: &str| {
        let key = line.split_once('=').map(|(key, _)| key.trim().trim_matches(['"', '\'']));
        matches!(key, Some("data_dir" | "storage"))
    };
    let setting = format!("data_dir = {}", toml_string(&path.to_string_lossy()));

    let mut lines: Vec<_> = text.lines().collect();
    match lines.iter_mut().find(|line| sets_storage(line)) {
        Some(line) => *line = &setting,
        None => lines.insert(0, &setting),
    }
    lines.join("\n") + "\n"
}

/// Returns each file beside the configuration in `source`, with its path in `target`.
fn read_files(source: &Path, target: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>, String> {
    let mut files = Vec::new();
    for entry in source.read_dir().map_err(at(source))? {
        let name = entry.map_err(at(source))?.file_name();
        let path = source.join(&name);
        if path.is_file() && name != CONFIG {
            files.push((target.join(name), fs::read(&path).map_err(at(&path))?));
        }
    }
    Ok(files)
}

/// Refuses to overwrite a file, which may be the only copy of a key.
fn check_unchanged(path: &Path, bytes: &[u8]) -> Result<(), String> {
    if fs::read(path).is_ok_and(|existing| existing != bytes) {
        return Err(format!("{} exists, and differs; move it aside", path.display()));
    }
    Ok(())
}

/// Durably creates a member's private directory, which the member can reach despite the umask.
fn create_directory(path: &Path) -> io::Result<()> {
    let shared = parent_directory(path);
    fs::create_dir_all(shared)?;
    create_private_directory(path)?;

    let mode = shared.metadata()?.permissions().mode();
    if mode & SEARCH_BITS == 0 {
        fs::set_permissions(shared, fs::Permissions::from_mode(mode | SEARCH_BITS))?;
    }

    sync_directory(shared)?;
    sync_directory(parent_directory(shared))
}

/// Renames a data directory. A copy would let the member run twice.
fn move_data(from: &Path, to: &Path) -> Result<(), String> {
    if !has_files(from) || from.canonicalize().ok() == to.canonicalize().ok() {
        return Ok(());
    }

    if from.join(CONFIG).exists() {
        return Err(format!("data_dir is the directory of {CONFIG}; give the data its own"));
    }

    fs::rename(from, to).and_then(|()| sync_directory(parent_directory(to))).map_err(|error| {
        let hint = "move the files there yourself, or aside if they are outdated";
        format!("can't rename {} to {}: {error}; {hint}", from.display(), to.display())
    })
}

/// Calls `chown`, because a static binary can't look up users in a directory service.
fn change_owner(user: &str, paths: &[PathBuf]) -> Result<(), Failure> {
    let paths = paths.iter().filter(|path| path.exists());
    let status = Command::new("chown").args(["-R", "--", user]).args(paths).status();
    if !status.map_err(at(Path::new("chown")))?.success() {
        return Err(format!("can't give the files to `{user}`; create that user first").into());
    }

    // After a power cut, the member must still own its files.
    rustix::fs::sync();
    Ok(())
}
