//! The watchdog: the process between `holm lock` and the command.
//!
//! It adopts the command's orphans, so the command's processes are exactly its descendants. It
//! kills them at the latest deadline that it was sent, or when `holm lock` is gone. They therefore
//! end in time even if `holm lock` is stopped or killed.

use super::channel::Channel;
use super::helper::{self, Launch};
use super::holder::now;
use crate::commands::Failure;
use crate::interrupt;
use crate::processes::Process;
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGALRM, SIGQUIT, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks of the processes and the clock.
pub(super) const TICK: Duration = Duration::from_millis(25);
/// The time that processes get to exit after SIGKILL.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_secs(3);

/// What the watchdog reports to `holm lock`.
#[derive(Serialize, Deserialize)]
pub(super) enum Event {
    Started {
        pid: i32,
    },
    /// The command has stopped, continued or ended, with this status from `wait`.
    Changed {
        status: i32,
    },
    /// No process of the command is left.
    Gone,
}

/// Runs the command until all its processes have ended. The first deadline permits the start.
pub(super) fn run(socket: &Path, launch: &Launch) -> Result<(), Failure> {
    // While `holm lock` lives, no other process can own the socket's name.
    let mut channel = Channel::connect(socket)?;
    helper::check_parent(launch.parent)?;

    let mut deadline: Duration = loop {
        channel.wait(TICK);
        match channel.receive() {
            Some(deadline) => break deadline,
            None if channel.is_closed => return Ok(()),
            None => {}
        }
    };

    let command = spawn(launch)?;
    channel.send(&Event::Started { pid: command.as_raw_pid() });

    while reap(command, &mut channel) {
        // The clock is read first, so that an extension that was sent in time always counts.
        let time = now();
        while let Some(extended) = channel.receive() {
            deadline = extended;
        }

        if channel.is_closed || time >= deadline {
            kill(command, &mut channel);
            break;
        }
        channel.wait(TICK.min(deadline - time));
    }
    Ok(())
}

/// Starts the command in this process group, and then leaves the group.
fn spawn(launch: &Launch) -> Result<Pid, Failure> {
    // Signals for the job must not end or stop its watchdog. The command inherits no handlers.
    interrupt::defer();
    let signals = vec![SIGQUIT, SIGUSR1, SIGUSR2, SIGALRM, SIGTSTP, SIGTTIN, SIGTTOU];
    for signal in interrupt::without_ignored(signals) {
        signal_hook::flag::register(signal, Arc::default())?;
    }

    adopt_orphans();
    let mut command = helper::command("launch");
    Launch::append_to(&mut command, launch.start_by_ms, &launch.command);
    let pid = Pid::from_child(&command.spawn()?);

    // SIGKILL and SIGSTOP for the group can only be avoided from outside.
    process::setsid()?;
    Ok(pid)
}

/// Makes this process the parent of each descendant whose own parent exits.
pub(super) fn adopt_orphans() {
    // Some emulators refuse this. Orphans are then found only by their process group.
    #[cfg(target_os = "linux")]
    let _ = process::set_child_subreaper(Some(process::getpid()));
}

/// Reports what has happened to the command. Returns whether any of its processes is left.
fn reap(command: Pid, channel: &mut Channel) -> bool {
    loop {
        match process::wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
            Ok(Some((pid, status))) if pid == command => {
                channel.send(&Event::Changed { status: status.as_raw() });
            }
            Ok(Some(_)) => {}
            Err(Errno::CHILD) if is_group_empty(command) => {
                channel.send(&Event::Gone);
                return false;
            }
            Ok(None) | Err(_) => return true,
        }
    }
}

pub(super) fn is_group_empty(leader: Pid) -> bool {
    process::test_kill_process_group(leader) == Err(Errno::SRCH)
}

/// Kills all descendants. That takes several rounds if they start new processes meanwhile.
fn kill(command: Pid, channel: &mut Channel) {
    let deadline = now() + KILL_TIMEOUT;
    while reap(command, channel) && now() < deadline {
        // A process may have exited, or may belong to another user.
        let _ = process::kill_process_group(command, Signal::KILL);
        if let Some(watchdog) = Process::current() {
            for descendant in watchdog.descendants(|_| true) {
                let _ = process::kill_process(descendant.pid, Signal::KILL);
            }
        }
        std::thread::sleep(TICK);
    }
}
