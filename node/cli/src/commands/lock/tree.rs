//! [`ProcessTree`] finds and signals the processes of the command.
//!
//! They are signalled one by one, because their process group and session may also contain the
//! user's script and shell. Only without a process table is the command's own group signalled.

use super::watchdog::{adopt_orphans, is_group_empty};
use crate::processes::Process;
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions};

pub(super) struct ProcessTree {
    /// This process, or `None` if the system has no process table.
    root: Option<Process>,
    /// The processes that were started before `exec holm lock`, and are not the command's.
    inherited: Vec<Process>,
    /// `None` once the watchdog has been reaped. This process has then adopted its children.
    pub(super) watchdog: Option<Pid>,
    pub(super) command: Option<Pid>,
}

/// The processes of the command that get a signal.
#[derive(Clone, Copy)]
pub(super) enum Recipients {
    All,
    /// Those in the process group in which the command was started.
    CommandGroup,
    /// Those that a signal to the process group of `holm lock` has missed.
    OtherGroups,
}

impl ProcessTree {
    /// Must be called before the watchdog is started.
    pub(super) fn new() -> Self {
        adopt_orphans();

        let root = Process::current();
        let has_children = !matches!(process::wait(WaitOptions::NOHANG), Err(Errno::CHILD));
        let inherited = match root {
            Some(root) if has_children => root.descendants(|_| true),
            _ => Vec::new(),
        };
        Self { root, inherited, watchdog: None, command: None }
    }

    /// Returns the command's processes, or `None` if the system has no process table.
    pub(super) fn list(&self) -> Option<Vec<Process>> {
        let mut processes = self.root?.descendants(|child| match self.watchdog {
            Some(watchdog) => child == watchdog,
            None => self.inherited.iter().all(|process| process.pid != child),
        });
        processes.retain(|process| Some(process.pid) != self.watchdog);
        Some(processes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list().is_none_or(|list| list.is_empty()) && self.command.is_none_or(is_group_empty)
    }

    /// Ignores failures: a process may have exited, or may belong to another user.
    pub(super) fn signal(&self, signal: Signal, recipients: Recipients) {
        // Listed first, to spare the processes that a signal handler starts.
        let processes = self.list().unwrap_or_default();

        // A group that the command leads contains no strangers. Unlike a list, a signal to the
        // group can't miss a process that is just being forked.
        let signalled_group =
            self.command.filter(|leader| process::kill_process_group(*leader, signal).is_ok());

        let Some(root) = self.root else { return };
        for process in processes {
            let is_recipient = match recipients {
                Recipients::All => true,
                Recipients::CommandGroup => process.group == root.group,
                Recipients::OtherGroups => process.group != root.group,
            };
            let is_signalled = signalled_group.is_some() && process.group == signalled_group;
            if is_recipient && !is_signalled {
                let _ = process::kill_process(process.pid, signal);
            }
        }
    }
}
