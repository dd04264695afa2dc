//! Prints to standard output and standard error. Only the raw value of a key can contain control
//! characters, and only if standard output is not a terminal.

use super::{Failure, Output};
use holm_server::terminal::{escape, escape_lines, hide_secrets};
use serde::Serialize;
use std::io::{self, ErrorKind, IsTerminal, Stdout, Write};
use std::sync::atomic::{AtomicBool, Ordering};

/// The maximum number of characters of a table cell on a terminal.
const CELL_CHARS_MAX: usize = 60;

/// Prints `value` as JSON, or prints the human-readable `text`, depending on `output`.
pub(super) fn print_output(
    output: Output,
    value: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    let text = match output {
        Output::Json => serde_json::to_string_pretty(value)? + "\n",
        Output::Table => text(),
    };
    print(text.as_bytes())
}

/// Prints text or JSON, and escapes all control characters except line feeds and tabs. A closed
/// pipe is not an error.
pub(crate) fn print(text: &[u8]) -> Result<(), Failure> {
    print_text(&String::from_utf8_lossy(text))
}

/// Like [`print`], but faster for much text.
pub(super) fn print_text(text: &str) -> Result<(), Failure> {
    write_stdout(escape_lines(text).as_bytes())
}

/// Prints a value exactly into a pipe or a file. On a terminal, prints it as escaped text with a
/// final line feed.
pub(super) fn print_raw(value: &[u8]) -> Result<(), Failure> {
    if !io::stdout().is_terminal() {
        return write_stdout(value);
    }

    print(value)?;
    if value.ends_with(b"\n") { Ok(()) } else { print(b"\n") }
}

fn write_stdout(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = StdoutWriter::new();
    let result = out.write_all(bytes).and_then(|()| out.flush());
    result.map_err(|error| format!("can't write to standard output: {error}").into())
}

/// Formats an error or a warning as one line, without control characters and secrets.
pub(super) fn error_line(message: &str) -> String {
    format!("holm: {}\n", escape(&hide_secrets(message)))
}

/// Prints an error or a warning to standard error.
pub(super) fn print_error(message: &str) {
    // A failure to write to standard error can't be reported anywhere.
    let _ = io::stderr().write_all(error_line(message).as_bytes());
}

/// Escapes `text` for a table cell, and shortens it if standard output is a terminal.
pub(super) fn table_cell(text: &str) -> String {
    let text = escape(text);
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) if io::stdout().is_terminal() => format!("{}…", &text[..end]),
        _ => text.into_owned(),
    }
}

/// Whether a write has found that the reader of standard output has closed the pipe.
static IS_PIPE_CLOSED: AtomicBool = AtomicBool::new(false);

/// A writer for standard output that discards its data once the reader has closed the pipe, as
/// `| head` does. It does not escape anything.
pub(super) struct StdoutWriter(Stdout);

impl StdoutWriter {
    pub(super) fn new() -> Self {
        Self(io::stdout())
    }

    /// Returns false if standard output is a pipe whose read end has been closed.
    #[cfg(unix)]
    pub(super) fn has_reader() -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};

        // macOS reports nothing unless an event is requested.
        let stdout = io::stdout();
        let mut fds = [PollFd::new(&stdout, PollFlags::OUT)];
        let result = poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));

        // Linux reports a closed pipe as an error, and macOS as a hang-up.
        result.is_err() || !fds[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
    }

    /// Returns false once a write has found the pipe closed. Windows can't poll a pipe.
    #[cfg(windows)]
    pub(super) fn has_reader() -> bool {
        !IS_PIPE_CLOSED.load(Ordering::Relaxed)
    }

    /// Runs `write` on standard output. If the pipe is closed, returns `Ok(result_if_closed)`
    /// instead of an error.
    fn unless_closed<T>(
        &mut self,
        result_if_closed: T,
        write: impl FnOnce(&mut Stdout) -> io::Result<T>,
    ) -> io::Result<T> {
        if IS_PIPE_CLOSED.load(Ordering::Relaxed) {
            return Ok(result_if_closed);
        }

        match write(&mut self.0) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                IS_PIPE_CLOSED.store(true, Ordering::Relaxed);
                Ok(result_if_closed)
            }
            result => result,
        }
    }
}

impl Write for StdoutWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unless_closed(bytes.len(), |stdout| stdout.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unless_closed((), Write::flush)
    }
}

/// Formats a time in its two largest units, such as `3h 20m`.
pub(super) fn format_age(millis: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    match millis / 1_000 {
        0 => format!("{millis}ms"),
        seconds @ ..MINUTE => format!("{seconds}s"),
        seconds @ ..HOUR => format!("{}m {}s", seconds / MINUTE, seconds % MINUTE),
        seconds @ ..DAY => format!("{}h {}m", seconds / HOUR, seconds % HOUR / MINUTE),
        seconds => format!("{}d {}h", seconds / DAY, seconds % DAY / HOUR),
    }
}
