//! [`Job`]: the command that `holm lock` runs, with all its descendants. The job follows the
//! watchdog's reports, and forwards signals.

use super::LockArgs;
use super::channel::{Channel, Listener};
use super::helper::{self, Launch, uses_job_control};
use super::holder::now;
use super::sentinel::Sentinel;
use super::tree::{ProcessTree, Recipients};
use super::watchdog::{Event, KILL_TIMEOUT, TICK};
use crate::commands::fence;
use crate::interrupt;
use crate::processes::Process;
use rustix::process::{self, Pid, Signal, WaitOptions};
use signal_hook::iterator::Signals;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The forwarded signals that end or suspend work, and go to every descendant.
const TREE_SIGNALS: [Signal; 4] = [Signal::INT, Signal::QUIT, Signal::TERM, Signal::TSTP];
/// The forwarded signals whose meaning the command defines. They go only to its process group,
/// because they would kill a detached process that does not expect them.
const GROUP_SIGNALS: [Signal; 5] =
    [Signal::HUP, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::WINCH];

/// The command's processes. The watchdog kills them at the deadline, or when `channel` closes.
pub(super) struct Job {
    tree: ProcessTree,
    channel: Channel,
    deadline: Duration,
    signals: Signals,
    sentinel: Option<Sentinel>,
    shutdown: Shutdown,
    /// Whether Ctrl-Z was pressed, so that this process must stop when the command does.
    is_suspending: bool,
    is_stopped: bool,
    /// How the command itself has ended.
    pub(super) status: Option<ExitStatus>,
    /// Whether no process is left. Their ids may then be reused, so they get no more signals.
    pub(super) is_gone: bool,
}

/// The processes that were told to shut down by a forwarded signal.
enum Shutdown {
    Listed(Vec<Process>),
    /// The system has no process table.
    WholeGroup,
}

impl Job {
    /// Starts the watchdog, which starts the command before `start_by` and kills it at `deadline`.
    /// `token` is the lock's fencing token.
    pub(super) async fn spawn(
        args: &LockArgs,
        token: u64,
        start_by: Duration,
        deadline: Duration,
    ) -> io::Result<Self> {
        let mut tree = ProcessTree::new();
        let listener = Listener::bind()?;

        let mut watchdog = helper::command("supervise");
        watchdog.envs(fence::variables(&args.name, token));
        Launch::append_to(watchdog.arg(&listener.name), start_by.as_millis(), &args.command);
        let mut watchdog = watchdog.spawn()?;
        tree.watchdog = Some(Pid::from_child(&watchdog));

        // Installed after the spawn, so that the command inherits ignored signals, as from `nohup`.
        let forwarded = TREE_SIGNALS.into_iter().chain(GROUP_SIGNALS);
        let signals = Signals::new(forwarded.map(Signal::as_raw))?;

        let mut channel = loop {
            if let Ok(channel) = timeout(TICK, listener.accept()).await {
                break channel?;
            }
            if watchdog.try_wait()?.is_some() || now() >= deadline {
                return Err(io::Error::other("the watchdog process did not start"));
            }
        };

        // Without a sentinel, every signal is forwarded.
        let sentinel = if uses_job_control() { Sentinel::spawn().ok() } else { None };

        // Any later signal is forwarded.
        if interrupt::received().is_some() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        channel.send(&deadline);

        Ok(Self {
            tree,
            channel,
            deadline,
            signals,
            sentinel,
            shutdown: Shutdown::Listed(Vec::new()),
            is_suspending: false,
            is_stopped: false,
            status: None,
            is_gone: false,
        })
    }

    /// Moves the time at which the watchdog process kills the command. Returns false if the
    /// previous deadline has passed, so that the command may already have been killed.
    pub(super) fn extend(&mut self, deadline: Duration) -> bool {
        if deadline != self.deadline {
            self.channel.send(&deadline);
        }

        let previous = std::mem::replace(&mut self.deadline, deadline);
        now() < previous
    }

    /// Waits for one [`TICK`], and handles what has happened.
    pub(super) async fn tick(&mut self) {
        sleep(TICK).await;
        self.reap();
        self.read_events();
        if self.is_gone || self.tree.command.is_none() {
            return;
        }

        for signal in self.signals.pending().filter_map(Signal::from_named_raw) {
            self.forward(signal);
        }
        if self.is_suspending && (self.is_stopped || self.status.is_some()) {
            self.suspend();
        }
    }

    /// Reaps all children. As process 1, that includes the orphans of the whole container.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
            if self.tree.watchdog == Some(pid) {
                self.tree.watchdog = None;
            }
            if let Some(sentinel) = &mut self.sentinel
                && sentinel.pid == pid
            {
                sentinel.status = Some(status);
            }
        }
    }

    fn read_events(&mut self) {
        while let Some(event) = self.channel.receive() {
            match event {
                Event::Started { pid } => {
                    self.tree.command = Pid::from_raw(pid);
                    // A signal that the sentinel has already seen may have missed the command.
                    if self.sentinel.as_ref().is_some_and(|sentinel| sentinel.status.is_some()) {
                        self.sentinel = Sentinel::spawn().ok();
                    }
                }
                Event::Changed { status } => {
                    let status = ExitStatus::from_raw(status);
                    self.is_stopped = status.stopped_signal().is_some();
                    if !self.is_stopped && !status.continued() {
                        self.status = Some(status);
                    }
                }
                Event::Gone => self.is_gone = true,
            }
        }
    }

    /// Passes `signal` on to the processes that have not received it directly.
    fn forward(&mut self, signal: Signal) {
        if [Signal::INT, Signal::TERM, Signal::QUIT].contains(&signal) {
            self.record_shutdown(signal);
        }
        self.is_suspending |= signal == Signal::TSTP && uses_job_control();

        let is_for_tree = TREE_SIGNALS.contains(&signal);
        if self.sentinel.as_mut().is_some_and(|sentinel| sentinel.has_died_of(signal)) {
            self.sentinel = Sentinel::spawn().ok();
            if is_for_tree {
                self.tree.signal(signal, Recipients::OtherGroups);
            }
        } else if is_for_tree {
            self.tree.signal(signal, Recipients::All);
        } else {
            self.tree.signal(signal, Recipients::CommandGroup);
        }

        // A stopped process would never act on the request.
        if [Signal::INT, Signal::TERM].contains(&signal) {
            self.tree.signal(Signal::CONT, Recipients::All);
        }
    }

    /// Notes the processes that `signal` tells to shut down. Waiting for those that ignore it would
    /// be in vain: a script's background jobs ignore SIGINT, for example.
    fn record_shutdown(&mut self, signal: Signal) {
        match (self.tree.list(), &mut self.shutdown) {
            (Some(mut processes), Shutdown::Listed(listed)) => {
                processes.retain(|process| !process.ignores(signal.as_raw()));
                listed.retain(|earlier| processes.iter().all(|process| process.pid != earlier.pid));
                listed.extend(processes);
            }
            _ => self.shutdown = Shutdown::WholeGroup,
        }
    }

    /// Returns whether a process may still be acting on a forwarded request to shut down.
    pub(super) fn is_shutting_down(&self) -> bool {
        match &self.shutdown {
            Shutdown::Listed(processes) => processes.iter().any(Process::is_alive),
            Shutdown::WholeGroup => true,
        }
    }

    /// Stops this process, so that the shell takes the terminal back. Returns after `fg` or `bg`.
    fn suspend(&mut self) {
        self.is_suspending = false;
        // A process may always signal itself.
        let _ = signal_hook::low_level::raise(Signal::STOP.as_raw());

        if now() < self.deadline {
            self.tree.signal(Signal::CONT, Recipients::All);
        }
    }

    /// Returns whether the watchdog has ended before the command's processes.
    pub(super) const fn has_lost_watchdog(&self) -> bool {
        self.channel.is_closed && !self.is_gone
    }

    pub(super) fn terminate(&self) {
        self.tree.signal(Signal::TERM, Recipients::All);
        self.tree.signal(Signal::CONT, Recipients::All);
    }

    /// Kills the remaining processes. Returns whether all have exited.
    pub(super) async fn kill(mut self) -> bool {
        self.sentinel = None;
        self.read_events();

        let deadline = now() + KILL_TIMEOUT;
        while !self.is_gone && now() < deadline {
            self.tree.signal(Signal::KILL, Recipients::All);
            sleep(TICK).await;
            self.reap();
            self.read_events();
            self.is_gone |= self.tree.watchdog.is_none() && self.tree.is_empty();
        }

        // In a container, process 1 may never reap an orphaned watchdog.
        if let Some(watchdog) = self.tree.watchdog {
            let _ = process::kill_process(watchdog, Signal::KILL);
            let _ = process::waitpid(Some(watchdog), WaitOptions::empty());
        }
        self.is_gone
    }
}
