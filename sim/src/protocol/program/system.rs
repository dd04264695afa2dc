//! The operations on processes and pipes that only Unix has.

#[cfg(not(unix))]
pub(super) use other::*;
#[cfg(unix)]
pub(super) use unix::*;

#[cfg(unix)]
mod unix {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::process::{Pid, Signal, kill_process_group};
    use std::io;
    use std::os::fd::AsFd;
    use std::os::unix::process::CommandExt;
    use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
    use std::time::Duration;

    /// Lets the command start in the process group of `leader`, or else in a new one.
    pub(in super::super) fn set_group(
        command: &mut Command,
        leader: Option<u32>,
    ) -> io::Result<()> {
        command.process_group(leader.unwrap_or(0).try_into().map_err(io::Error::other)?);
        Ok(())
    }

    pub(in super::super) fn kill_group(leader: &Child) -> io::Result<()> {
        Ok(kill_process_group(Pid::from_child(leader), Signal::KILL)?)
    }

    pub(in super::super) fn set_nonblocking(pipe: impl AsFd) -> io::Result<()> {
        Ok(rustix::io::ioctl_fionbio(pipe, true)?)
    }

    /// Waits until one of the given pipes is ready, or at most for `timeout`.
    pub(in super::super) fn wait_for_pipes(
        stdin: Option<&ChildStdin>,
        stdout: Option<&ChildStdout>,
        stderr: Option<&ChildStderr>,
        timeout: Duration,
    ) -> io::Result<()> {
        let pipes = [
            stdin.map(|pipe| PollFd::new(pipe, PollFlags::OUT)),
            stdout.map(|pipe| PollFd::new(pipe, PollFlags::IN)),
            stderr.map(|pipe| PollFd::new(pipe, PollFlags::IN)),
        ];
        let mut pipes: Vec<_> = pipes.into_iter().flatten().collect();
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;

        match poll(&mut pipes, Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(not(unix))]
mod other {
    use std::io;
    use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
    use std::time::Duration;

    fn unsupported() -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "programs need a Unix system"))
    }

    pub(in super::super) fn set_group(_: &mut Command, _: Option<u32>) -> io::Result<()> {
        unsupported()
    }

    pub(in super::super) fn kill_group(_: &Child) -> io::Result<()> {
        unsupported()
    }

    pub(in super::super) fn set_nonblocking<T>(_: T) -> io::Result<()> {
        unsupported()
    }

    pub(in super::super) fn wait_for_pipes(
        _: Option<&ChildStdin>,
        _: Option<&ChildStdout>,
        _: Option<&ChildStderr>,
        _: Duration,
    ) -> io::Result<()> {
        unsupported()
    }
}
