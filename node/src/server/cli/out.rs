//! Standard output: for [`Out`], a closed pipe is not an error.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{self, ErrorKind, Stdout, Write};

/// Standard output, until its reader closes the pipe, such as `| head`.
pub(super) enum Out {
    Open(Stdout),
    Closed,
}

impl Out {
    pub(super) fn new() -> Self {
        Self::Open(io::stdout())
    }

    /// Whether anything written there may still be read: false once the other end of a pipe is
    /// closed.
    pub(super) fn has_reader() -> bool {
        let stdout = io::stdout();
        let mut ends = [PollFd::new(&stdout, PollFlags::empty())];
        // `poll` reports errors even if no events are requested.
        let polled = poll(&mut ends, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
        polled.is_err() || !ends[0].revents().contains(PollFlags::ERR)
    }

    fn unless_closed<T>(
        &mut self,
        closed: T,
        write: impl FnOnce(&mut Stdout) -> io::Result<T>,
    ) -> io::Result<T> {
        let Self::Open(stdout) = self else { return Ok(closed) };
        match write(stdout) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                *self = Self::Closed;
                Ok(closed)
            }
            written => written,
        }
    }
}

impl Write for Out {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unless_closed(bytes.len(), |stdout| stdout.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unless_closed((), Write::flush)
    }
}
