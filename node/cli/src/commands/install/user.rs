//! The user that runs the member: what it can reach, and what it owns. Other programs do the work,
//! because a static binary can't look up users in a directory service.

use super::disk::{at, is_within, list};
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The directories that the unit's `ProtectHome` and `PrivateTmp` hide.
const HIDDEN_DIRECTORIES: [&str; 5] = ["home", "root", "run/user", "tmp", "var/tmp"];

pub(super) struct User {
    /// The value of `--user`, which may end with `:GROUP`.
    name: String,
    id: String,
    /// The ids of the user's groups, beginning with the primary group.
    groups: Vec<String>,
    /// The directory that stands for `/`.
    root: PathBuf,
}

#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    Write,
    Search,
}

impl User {
    pub(super) fn find(name: &str, root: &Path) -> Result<Self, String> {
        let account = name.split(':').next().unwrap_or_default();
        let look_up = |flag| {
            let output = run(Command::new("id").args([flag, "--", account]))?;
            if output.status.success() {
                return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
            }

            // A number needs no account.
            let number = account.parse::<u32>().map(|id| id.to_string());
            number.map_err(|_| format!("there is no user `{account}`; create that user first"))
        };

        let id = look_up("-u")?;
        let groups = look_up("-G")?.split(' ').map(String::from).collect();
        Ok(Self { name: name.into(), id, groups, root: root.into() })
    }

    /// Asks the kernel, so that the answer covers all parent directories, groups and ACLs.
    pub(super) fn can(&self, access: Access, path: &Path) -> Result<bool, String> {
        let mut command = Command::new("test");
        if self.id != geteuid().as_raw().to_string() {
            command = Command::new("setpriv");
            command.args(["--reuid", &self.id, "--regid", &self.groups[0]]);
            command.args(["--groups", &self.groups.join(","), "test"]);
        }

        let flag = match access {
            Access::Read => "-r",
            Access::Write => "-w",
            Access::Search => "-x",
        };
        let output = run(command.arg(flag).arg(path))?;
        match output.status.code() {
            Some(0) => Ok(true),
            Some(1) => Ok(false),
            _ => Err(self.describe_failure("act as", &output)),
        }
    }

    /// Fails unless the unit has this access to `path`, which the setting `key` needs.
    pub(super) fn require(&self, access: Access, key: &str, path: &Path) -> Result<(), String> {
        let problem = format!("{key}: the member can't use {}", path.display());
        let mut hidden = HIDDEN_DIRECTORIES.iter().map(|name| self.root.join(name));
        if let Some(directory) = hidden.find(|directory| is_within(path, directory)) {
            let hint = "put it elsewhere, and change the setting";
            return Err(format!(
                "{problem}, because the unit hides {}; {hint}",
                directory.display()
            ));
        }
        if !self.can(access, path)? {
            let name = &self.name;
            let hint = format!(
                "check that it exists, give it to `{name}`, and let that user enter its parents"
            );
            return Err(format!("{problem}; {hint}"));
        }
        Ok(())
    }

    /// Lists the regular files directly in `directory` that have another owner. Fails if one is a
    /// hard link, because a new owner would get the file under its other names too.
    pub(super) fn list_foreign_files(&self, directory: &Path) -> Result<Vec<PathBuf>, String> {
        let mut files = Vec::new();
        for path in list(directory)? {
            // A running member deletes files.
            let Ok(metadata) = path.symlink_metadata() else { continue };
            if !metadata.is_file() || metadata.uid().to_string() == self.id {
                continue;
            }
            if metadata.nlink() > 1 {
                return Err(format!("{} is a hard link; replace it with a copy", path.display()));
            }
            files.push(path);
        }
        Ok(files)
    }

    /// Becomes the owner of a directory, and of the regular files directly in it.
    pub(super) fn take_directory(&self, directory: &Path) -> Result<(), String> {
        let mut paths = self.list_foreign_files(directory)?;
        paths.push(directory.into());
        self.take(&paths)
    }

    /// Becomes the owner of exactly these paths.
    pub(super) fn take(&self, paths: &[PathBuf]) -> Result<(), String> {
        let output = run(Command::new("chown").args(["-h", "--", &self.name]).args(paths))?;
        if !output.status.success() {
            return Err(self.describe_failure("give the files to", &output));
        }
        Ok(())
    }

    fn describe_failure(&self, action: &str, output: &Output) -> String {
        let errors = String::from_utf8_lossy(&output.stderr);
        let reason = errors.lines().next().map_or(output.status.to_string(), String::from);
        format!("can't {action} `{}`: {reason}; try again as root", self.name)
    }
}

fn run(command: &mut Command) -> Result<Output, String> {
    let output = command.output();
    output.map_err(at(Path::new(command.get_program())))
}
