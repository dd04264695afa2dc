//! [`Job`]: the process group of the command that `holm lock` runs, and its watchdog.
//!
//! The watchdog is a separate process, so that the group ends in time even if `holm lock` is
//! stopped or killed.

use super::LockArgs;
use super::holder::{GRACE_PERIOD, now};
use crate::commands::Failure;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions};
use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::task::Poll;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

/// The exit codes follow the conventions of shells.
const EXIT_NOT_EXECUTABLE: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_SIGNAL_BASE: i32 = 128;

/// The size of a deadline in the watchdog's pipe.
const DEADLINE_BYTES: usize = size_of::<u64>();
/// The interval between checks of the processes and the clock.
const TICK: Duration = Duration::from_millis(25);
const FORWARDED_SIGNALS: [Signal; 9] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::WINCH,
    Signal::TSTP,
];

/// A process group that is killed at a deadline, or when this value is dropped.
pub(super) struct Job {
    group: Pid,
    /// `None` once the watchdog has been reaped.
    watchdog: Option<Pid>,
    /// Carries deadlines to the watchdog, each as 8 little-endian bytes of milliseconds.
    pipe: PipeWriter,
    deadline: Duration,
    signals: Vec<(Signal, unix::Signal)>,
    pub(super) exit_code: Option<u8>,
    /// Whether the group is empty. Its id may then be reused, so it gets no more signals.
    pub(super) is_gone: bool,
}

impl Job {
    /// Starts two processes from `program`, the `holm` executable: one that executes the command
    /// after SIGCONT, and a watchdog that kills the command's process group at `deadline`. `token`
    /// is the lock's fencing token.
    pub(super) fn spawn(
        program: &Path,
        args: &LockArgs,
        token: u64,
        deadline: Duration,
    ) -> io::Result<Self> {
        // In a container, process 1 may not reap orphans, whose zombies would stay in the group.
        #[cfg(target_os = "linux")]
        let _ = process::set_child_subreaper(Some(process::getpid()));

        let mut command = Command::new(program);
        command.args(["lock-helper", "exec", &std::process::id().to_string(), "--"]);
        command.env("HOLM_LOCK_NAME", &args.name).env("HOLM_LOCK_TOKEN", token.to_string());
        let group = Pid::from_child(&command.args(&args.command).spawn()?);

        // Installed after the spawn, so that the command inherits ignored signals, as from `nohup`.
        let listen =
            |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let signals = FORWARDED_SIGNALS.into_iter().map(listen).collect::<io::Result<_>>()?;

        // The child stops itself once it has created its process group.
        let status = process::waitpid(Some(group), WaitOptions::UNTRACED)?;
        if !status.is_some_and(|(_, status)| status.stopped()) {
            return Err(io::Error::other("the child process exited early"));
        }

        // In its own process group, the watchdog is safe from signals sent to this process group.
        let (reader, mut pipe) = io::pipe()?;
        pipe.write_all(&deadline.as_millis().to_le_bytes()[..DEADLINE_BYTES])?;
        let mut watchdog = Command::new(program);
        watchdog.args(["lock-helper", "watchdog", &group.as_raw_nonzero().to_string()]);
        watchdog.stdin(reader).stdout(Stdio::null()).process_group(0);
        let watchdog = Some(Pid::from_child(&watchdog.spawn()?));

        Ok(Self { group, watchdog, pipe, deadline, signals, exit_code: None, is_gone: false })
    }

    /// Moves the time at which the watchdog process kills the command. Returns false if the
    /// previous deadline has passed, so that the command may already have been killed.
    pub(super) fn extend(&mut self, deadline: Duration) -> bool {
        if deadline != self.deadline {
            // If the watchdog was killed, this process still enforces the deadline.
            let _ = self.pipe.write_all(&deadline.as_millis().to_le_bytes()[..DEADLINE_BYTES]);
        }

        let previous = std::mem::replace(&mut self.deadline, deadline);
        now() < previous
    }

    /// Waits up to [`TICK`] for a signal and forwards it, then reaps the children that have exited.
    pub(super) async fn tick(&mut self) {
        let received = poll_fn(|cx| {
            for (signal, stream) in &mut self.signals {
                if stream.poll_recv(cx).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        });
        if let Ok(signal) = tokio::time::timeout(TICK, received).await {
            self.signal(signal);
        }

        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
            if self.watchdog == Some(pid) {
                self.watchdog = None;
            }
            // A process group has the id of its leader, which is the command itself.
            if pid == self.group {
                let code = status.terminating_signal().map(|signal| EXIT_SIGNAL_BASE + signal);
                self.exit_code =
                    code.or(status.exit_status()).and_then(|code| code.try_into().ok());
            }
        }
        self.is_gone |= process::test_kill_process_group(self.group) == Err(Errno::SRCH);
    }

    pub(super) fn signal(&self, signal: Signal) {
        if !self.is_gone {
            // A process that can't be signalled stays in the group, which `Job::kill` reports.
            let _ = process::kill_process_group(self.group, signal);
        }
    }

    /// Kills the group and the watchdog. Returns whether all processes of the group have exited.
    pub(super) async fn kill(mut self) -> bool {
        self.signal(Signal::KILL);
        if let Some(pid) = self.watchdog {
            let _ = process::kill_process(pid, Signal::KILL);
            let _ = process::waitpid(Some(pid), WaitOptions::empty());
        }

        let deadline = now() + GRACE_PERIOD;
        while !self.is_gone && now() < deadline {
            self.tick().await;
        }
        self.is_gone
    }
}

/// The child processes of `holm lock`.
#[derive(clap::Subcommand)]
pub(in crate::commands) enum Helper {
    Exec {
        parent: i32,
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
fn exec(parent: i32, command: &[OsString]) -> Result<(), Failure> {
    // Unlike a background group of the same session, a new session may read from the terminal.
    process::setsid()?;

    // This covers `holm lock` and its watchdog being killed together.
    #[cfg(target_os = "linux")]
    process::set_parent_process_death_signal(Some(Signal::KILL))?;

    // The parent may have died before the death signal was set up.
    if Pid::as_raw(process::getppid()) != parent {
        return Err("`holm lock` has exited".into());
    }

    process::kill_process(process::getpid(), Signal::STOP)?;
    let error = Command::new(&command[0]).args(&command[1..]).exec();

    let is_missing = error.kind() == io::ErrorKind::NotFound;
    let code = if is_missing { EXIT_NOT_FOUND } else { EXIT_NOT_EXECUTABLE };
    let hint = "check the command's path and permissions";
    Err(Failure { code, message: format!("can't run {}: {error}; {hint}", command[0].display()) })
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
