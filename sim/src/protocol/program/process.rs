//! One process of a program: its pipes, its deadlines and its end.

use super::output::{Progress, RESPONSE_BYTES_MAX, ResponseReader, StderrTail};
use super::system;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The first response may take this many timeouts, because a wrapper may compile the program.
const FIRST_RESPONSE_TIMEOUTS: u32 = 6;
/// The longest wait for the pipes. They don't reveal an exit while a child keeps them open.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The default capacity of a pipe, so that one read empties it.
const READ_BYTES_MAX: usize = 64 << 10;

/// A running program. Dropping it kills the program and its children.
pub(super) struct Process {
    child: Child,
    _group: Group,
    stdin: ChildStdin,
    /// A pipe is `None` after its end.
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
    buffer: Vec<u8>,
    timeout: Duration,
    has_responded: bool,
    /// The output since the latest request.
    pub(super) response: ResponseReader,
    pub(super) stderr_tail: StderrTail,
}

/// The reason why a request has no response. The process is then useless.
pub(super) enum ExchangeError {
    Exited(ExitStatus),
    TimedOut(Duration),
    TooLong,
    SeveralLines,
    Io(io::Error),
}

impl Process {
    pub(super) fn spawn(words: &[String], timeout: Duration) -> io::Result<Self> {
        let (program, arguments) = words.split_first().ok_or(ErrorKind::InvalidInput)?;
        let group = Group::new()?;

        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        system::set_group(&mut command, Some(group.leader.id()))?;
        let mut child = command.spawn()?;

        let stdin = child.stdin.take().expect("it is piped");
        let stdout = child.stdout.take().expect("it is piped");
        let stderr = child.stderr.take().expect("it is piped");
        system::set_nonblocking(&stdin)?;
        system::set_nonblocking(&stdout)?;
        system::set_nonblocking(&stderr)?;

        Ok(Self {
            child,
            _group: group,
            stdin,
            stdout: Some(stdout),
            stderr: Some(stderr),
            buffer: vec![0; READ_BYTES_MAX],
            timeout,
            has_responded: false,
            response: ResponseReader::default(),
            stderr_tail: StderrTail::default(),
        })
    }

    /// Sends a line, and waits until `response` holds one.
    pub(super) fn exchange(&mut self, request: &str) -> Result<(), ExchangeError> {
        let timeouts = if self.has_responded { 1 } else { FIRST_RESPONSE_TIMEOUTS };
        let timeout = self.timeout.saturating_mul(timeouts);
        let mut unsent = request.as_bytes();
        self.response = ResponseReader::default();

        // Counting each wait as at most its limit excludes the time after a Ctrl-Z.
        let mut waited = Duration::ZERO;
        while waited <= timeout {
            let started = Instant::now();
            unsent = &unsent[self.write(unsent)?..];
            let stdin = (!unsent.is_empty()).then_some(&self.stdin);
            let Self { stdout, stderr, .. } = &*self;
            system::wait_for_pipes(stdin, stdout.as_ref(), stderr.as_ref(), EXIT_CHECK_INTERVAL)?;

            // In this order, the pipes hold all that precedes an exit, and the standard error
            // holds all that precedes the response.
            let status = self.child.try_wait()?;
            let count = read(&mut self.stdout, &mut self.buffer)?;
            let progress = self.response.push(&self.buffer[..count]);
            let stderr_count = read(&mut self.stderr, &mut self.buffer)?;
            self.stderr_tail.push(&self.buffer[..stderr_count]);

            match (progress, status) {
                (Progress::OneLine, _) => {
                    self.has_responded = true;
                    return Ok(());
                }
                (Progress::TooLong, _) => return Err(ExchangeError::TooLong),
                (Progress::SeveralLines, _) => return Err(ExchangeError::SeveralLines),
                (Progress::Incomplete, Some(status)) if count + stderr_count == 0 => {
                    return Err(ExchangeError::Exited(status));
                }
                (Progress::Incomplete, _) => {}
            }
            waited += started.elapsed().min(2 * EXIT_CHECK_INTERVAL);
        }
        Err(ExchangeError::TimedOut(timeout))
    }

    /// Writes without blocking, and returns the number of bytes that are done with.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }

        match self.stdin.write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            // The exit status that follows explains more than this error.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
            result => result,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These fail only if the program has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads without blocking, and closes the pipe at its end.
fn read(pipe: &mut Option<impl Read>, buffer: &mut [u8]) -> io::Result<usize> {
    let Some(reader) = pipe else { return Ok(0) };
    match reader.read(buffer) {
        Ok(0) => {
            *pipe = None;
            Ok(0)
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}

/// A process group that can't outlive this value or this process.
///
/// Its leader is a shell that kills the group when its standard input ends. The kernel closes that
/// pipe however this process ends, even by `SIGKILL`, which no signal handler could cover.
struct Group {
    leader: Child,
}

impl Group {
    fn new() -> io::Result<Self> {
        // A group that is orphaned while a member is stopped gets `SIGHUP`.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "trap '' HUP; read -r line; kill -s KILL 0"]);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        system::set_group(&mut command, None)?;
        Ok(Self { leader: command.spawn()? })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The leader may be stopped: if a program uses the terminal, the kernel stops its whole
        // group. These fail only if the group has already ended.
        let _ = system::kill_group(&self.leader);
        let _ = self.leader.wait();
    }
}

impl From<io::Error> for ExchangeError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The text continues a sentence whose subject is the program.
impl fmt::Display for ExchangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(status) => write!(f, "exits ({status})"),
            Self::TimedOut(timeout) => write!(
                f,
                "does not respond within {}; end each response with a line feed and flush it, look \
                 for an endless loop or a password prompt, or raise --response-timeout",
                humantime::format_duration(*timeout)
            ),
            Self::TooLong => write!(
                f,
                "prints a line of more than {} MiB; send fewer entries at a time",
                RESPONSE_BYTES_MAX >> 20
            ),
            Self::SeveralLines => f.write_str(
                "prints more than one line for a request; print other output to standard error",
            ),
            Self::Io(error) => write!(f, "is unreachable: {error}"),
        }
    }
}
