//! The hidden commands that `holm lock` runs in child processes, and the start of the user's
//! command.

use super::holder::now;
use super::{EXIT_NOT_STARTED, watchdog};
use crate::commands::Failure;
use crate::processes::Process;
use rustix::process::{self, Pid};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The exit codes follow the conventions of shells.
const EXIT_NOT_EXECUTABLE: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;

#[derive(clap::Subcommand)]
pub(in crate::commands) enum Helper {
    /// Runs the watchdog
    Supervise {
        socket: PathBuf,
        #[command(flatten)]
        launch: Launch,
    },
    /// Becomes the user's command
    Launch(Launch),
}

impl Helper {
    pub(in crate::commands) fn run(&self) -> Result<(), Failure> {
        match self {
            Self::Supervise { socket, launch } => watchdog::run(socket, launch),
            Self::Launch(launch) => launch.run(),
        }
    }
}

/// The user's command, and the conditions for starting it.
#[derive(clap::Args)]
pub(in crate::commands) struct Launch {
    /// The process that has started this one
    pub(super) parent: u32,
    /// The time at which too little of the TTL is left
    pub(super) start_by_ms: u128,
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

impl Launch {
    /// Appends the arguments from which a child of this process parses its `Launch`.
    pub(super) fn append_to(helper: &mut Command, start_by_ms: u128, command: &[OsString]) {
        helper.args([std::process::id().to_string(), start_by_ms.to_string()]);
        helper.arg("--").args(command);
    }

    /// Executes the command. Returns only on failure.
    fn run(&self) -> Result<(), Failure> {
        self.prepare().map_err(|failure| Failure { code: EXIT_NOT_STARTED, ..failure })?;
        Err(execute(&self.command))
    }

    fn prepare(&self) -> Result<(), Failure> {
        if !uses_job_control() {
            process::setsid()?;
        }
        die_with_parent(self.parent)?;

        if now().as_millis() >= self.start_by_ms {
            return Err("acquiring the lock took most of its TTL; use a longer --ttl".into());
        }
        Ok(())
    }
}

/// Returns whether the command stays in this process group, where the terminal and the shell treat
/// it as if there were no wrapper. Without a process table, it needs its own group to be found.
///
/// Handing the terminal to another process group would take it from the rest of a pipeline, and
/// hide Ctrl-C from the calling script.
pub(super) fn uses_job_control() -> bool {
    Process::current().is_some() && File::open("/dev/tty").is_ok()
}

/// Prepares a child process that runs a [`Helper`].
pub(super) fn command(name: &str) -> Command {
    // This link leads to the running build even after an upgrade has replaced the file.
    let link = Path::new("/proc/self/exe");
    let program = if link.exists() { Ok(link.to_owned()) } else { std::env::current_exe() };
    let program = program.unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into());

    let mut command = Command::new(program);
    command.arg0(std::env::args_os().next().unwrap_or_default()).args(["lock-helper", name]);
    command
}

/// Covers `holm lock` and its watchdog being killed together.
fn die_with_parent(parent: u32) -> Result<(), Failure> {
    #[cfg(target_os = "linux")]
    process::set_parent_process_death_signal(Some(process::Signal::KILL))?;

    // The parent may have died before the death signal was set up.
    check_parent(parent)
}

pub(super) fn check_parent(parent: u32) -> Result<(), Failure> {
    if u32::try_from(Pid::as_raw(process::getppid())) != Ok(parent) {
        return Err("`holm lock` has exited".into());
    }
    Ok(())
}

/// Replaces this process with `command`. Returns only on failure.
fn execute(command: &[OsString]) -> Failure {
    let error = Command::new(&command[0]).args(&command[1..]).exec();

    let is_missing = error.kind() == io::ErrorKind::NotFound;
    let code = if is_missing { EXIT_NOT_FOUND } else { EXIT_NOT_EXECUTABLE };
    let hint = "check the command's path and permissions";
    Failure { code, message: format!("can't run {}: {error}; {hint}", command[0].display()) }
}
