//! [`Sentinel`] tells whether a signal was sent to the whole process group.
//!
//! At a terminal, the command shares the group of `holm lock`. It gets Ctrl-C and `kill %1`
//! directly, and many programs would abort their shutdown on a forwarded copy. The kernel does not
//! tell a process to whom a signal was addressed.

use rustix::process::{self, Pid, Signal, WaitOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

const ECHO_TIMEOUT: Duration = Duration::from_millis(250);

/// An idle `cat` in this process group, which dies of a signal to the group. Unlike another `holm`
/// process, it is not hit by a signal to all processes of that name. It is killed on drop.
pub(super) struct Sentinel {
    pub(super) pid: Pid,
    stream: UnixStream,
    /// Set by whoever reaps the process.
    pub(super) status: Option<process::WaitStatus>,
}

impl Sentinel {
    pub(super) fn spawn() -> io::Result<Self> {
        let (stream, other_end) = UnixStream::pair()?;
        stream.set_read_timeout(Some(ECHO_TIMEOUT))?;

        let other_end = OwnedFd::from(other_end);
        let mut cat = Command::new("cat");
        cat.stdin(other_end.try_clone()?).stdout(other_end).stderr(Stdio::null());
        let pid = Pid::from_child(&cat.spawn()?);

        // After SIGQUIT, its core dump could replace that of the command.
        #[cfg(target_os = "linux")]
        {
            let nothing = process::Rlimit { current: Some(0), maximum: Some(0) };
            process::prlimit(Some(pid), process::Resource::Core, nothing)?;
        }
        Ok(Self { pid, stream, status: None })
    }

    /// Returns whether the sentinel has died of `signal`, which this process has just received.
    pub(super) fn has_died_of(&mut self, signal: Signal) -> bool {
        if self.status.is_none() && self.is_dying() {
            let reaped = process::waitpid(Some(self.pid), WaitOptions::empty());
            self.status = reaped.ok().flatten().map(|(_, status)| status);
        }
        self.status.is_some_and(|status| status.terminating_signal() == Some(signal.as_raw()))
    }

    /// A process with a fatal signal pending can't echo a byte any more.
    fn is_dying(&mut self) -> bool {
        // Ctrl-Z may have stopped the process.
        let _ = process::kill_process(self.pid, Signal::CONT);

        let echo = self.stream.write_all(b"\n").and_then(|()| self.stream.read_exact(&mut [0]));
        echo.is_err_and(|error| error.kind() != ErrorKind::WouldBlock)
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        if self.status.is_none() {
            // Neither call can fail for a child that has not been reaped.
            let _ = process::kill_process(self.pid, Signal::KILL);
            let _ = process::waitpid(Some(self.pid), WaitOptions::empty());
        }
    }
}
