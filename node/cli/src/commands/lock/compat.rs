//! The child processes of `holm lock` in 0.1.3. A waiter of that release starts them from the
//! installed file, which an upgrade may have replaced with this build.

use super::helper::{die_with_parent, execute};
use super::holder::now;
use super::watchdog::TICK;
use crate::commands::Failure;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal};
use std::ffi::OsString;
use std::io;
use std::time::Duration;

/// A deadline in the watchdog's pipe is a little-endian number of milliseconds.
const DEADLINE_BYTES: usize = size_of::<u64>();

#[derive(clap::Subcommand)]
pub(in crate::commands) enum Helper {
    Exec {
        parent: u32,
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    Watchdog {
        // To `kill`, group 1 means all processes.
        #[arg(value_parser = clap::value_parser!(i32).range(2..))]
        group: i32,
    },
}

impl Helper {
    pub(in crate::commands) fn run(&self) -> Result<(), Failure> {
        match self {
            Self::Exec { parent, command } => exec(*parent, command),
            Self::Watchdog { group } => {
                let group = Pid::from_raw(*group).expect("clap has validated the id");
                let result = wait_for_deadline();
                // The group may have exited.
                let _ = process::kill_process_group(group, Signal::KILL);
                result
            }
        }
    }
}

/// Stops this process until `holm lock` (process `parent`) has started the watchdog that enforces
/// the lock's expiry, then executes the command. Returns only on failure.
fn exec(parent: u32, command: &[OsString]) -> Result<(), Failure> {
    process::setsid()?;
    die_with_parent(parent)?;
    process::kill_process(process::getpid(), Signal::STOP)?;
    Err(execute(command))
}

/// Returns when the last deadline from standard input has passed, or the input has ended.
fn wait_for_deadline() -> Result<(), Failure> {
    let stdin = io::stdin();
    let mut deadline = Duration::MAX;
    let mut bytes = [0; DEADLINE_BYTES];

    loop {
        // The input is polled once more after the deadline, in case an extension is waiting.
        let is_due = now() >= deadline;
        let timeout = deadline.saturating_sub(now()).min(TICK).try_into()?;
        match poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&timeout)) {
            Ok(0) if !is_due => {}
            Err(Errno::INTR) => {}
            Ok(1) if rustix::io::read(&stdin, &mut bytes) == Ok(DEADLINE_BYTES) => {
                deadline = Duration::from_millis(u64::from_le_bytes(bytes));
            }
            _ => return Ok(()),
        }
    }
}
