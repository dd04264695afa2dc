//! Non-blocking logging to standard error. [`Log`] queues lines for a writer thread, so that a full
//! pipe can't block the member. Lines that do not fit in the queue are dropped and counted.

use crate::terminal::{escape, escape_lines};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, ErrorKind, Write};
use std::mem::take;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{panic, thread};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::format::{FormatFields, debug_fn};

/// The size of the queue, in bytes.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a write that contains several lines (`PIPE_BUF`). Pipe writes up to this
/// size are atomic.
const WRITE_BYTES_MAX: usize = 4096;
/// The time that [`Log::flush`] waits without progress before returning.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay before retrying a write to a full non-blocking pipe.
const RETRY_DELAY: Duration = Duration::from_millis(10);

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Returns the number of log lines that this process has dropped.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Returns a formatter for the message and the fields of a log line. It escapes control characters,
/// so that text from users or peers can neither forge a line nor control a terminal.
pub fn escaped_fields() -> impl for<'writer> FormatFields<'writer> + Send + Sync {
    let fields = debug_fn(|writer, field, value| {
        let value = format!("{value:?}");
        match field.name() {
            "message" => write!(writer, "{}", escape(&value)),
            name => write!(writer, "{name}={}", escape(&value)),
        }
    });
    fields.delimited(" ")
}

/// A handle to the log queue. Each `write` call adds one line and never waits for standard error.
#[derive(Clone, Default)]
pub struct Log(Arc<LogBuffer>);

#[derive(Default)]
struct LogBuffer {
    queue: Mutex<LineQueue>,
    /// Notified when lines are queued and when they have been written.
    changed: Condvar,
    /// The number of successful writes, which `flush` uses to detect progress.
    writes: AtomicU64,
}

#[derive(Default)]
struct LineQueue {
    lines: Vec<u8>,
    /// The number of lines dropped after the queued `lines`. Once a line is dropped, no more are
    /// queued until the writer thread empties the queue, so there is at most one gap.
    dropped: u64,
    is_writing: bool,
}

impl LineQueue {
    const fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0
    }
}

impl Log {
    /// Starts the thread that writes to standard error.
    pub fn start() -> io::Result<Self> {
        let log = Self::default();
        let writer = log.clone();
        thread::Builder::new()
            .name("holm-log".into())
            .spawn(move || writer.write_to(io::stderr()))?;
        Ok(log)
    }

    /// Installs a panic hook that writes to this log, because the default hook would block on a
    /// full pipe.
    pub fn log_panics(&self) {
        let log = self.clone();
        panic::set_hook(Box::new(move |panic_info| {
            let thread = thread::current();
            let mut text = format!("thread '{}' {panic_info}\n", thread.name().unwrap_or("?"));
            let trace = Backtrace::capture();
            if trace.status() == BacktraceStatus::Captured {
                text.push_str(&trace.to_string());
            }
            log.add_text(&text);

            // Flush now, because the panic may terminate the process.
            log.flush();
        }));
    }

    /// Queues a message that may have several lines. Escapes control characters, and indents the
    /// continuation lines so that they can't pass for log lines.
    pub fn add_text(&self, text: &str) {
        let lines: Vec<_> = text.lines().map(escape_lines).collect();
        self.add((lines.join("\n  ") + "\n").as_bytes());
    }

    /// Queues a line, or drops and counts the line if the queue is full.
    fn add(&self, line: &[u8]) {
        let mut queue = self.queue();

        // After one dropped line, keep dropping until the writer empties the queue, so that the
        // output has a single gap.
        if queue.dropped > 0 || queue.lines.len() + line.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
            DROPPED.fetch_add(1, Ordering::Relaxed);
        } else {
            queue.lines.extend_from_slice(line);
        }
        self.0.changed.notify_all();
    }

    /// Waits until all queued lines are written, or until the writer has made no progress for
    /// `FLUSH_TIMEOUT`.
    pub fn flush(&self) {
        let mut writes_before = None;
        // Keep waiting as long as each round sees at least one successful write.
        while writes_before != Some(self.0.writes.load(Ordering::Relaxed)) {
            writes_before = Some(self.0.writes.load(Ordering::Relaxed));
            if self.flush_with_timeout() {
                return;
            }
        }
    }

    /// Waits up to `FLUSH_TIMEOUT` for all queued lines to be written, and returns whether they
    /// were.
    pub(crate) fn flush_with_timeout(&self) -> bool {
        let has_unwritten = |queue: &mut LineQueue| queue.is_writing || !queue.is_empty();
        let waited = self.0.changed.wait_timeout_while(self.queue(), FLUSH_TIMEOUT, has_unwritten);
        let (_queue, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        !timeout.timed_out()
    }

    /// The writer thread's loop: writes the queued lines to `out`, followed by a notice if any
    /// lines were dropped.
    fn write_to(&self, mut out: impl Write) {
        // The number of dropped lines that no notice has reported yet.
        let mut unreported = 0;
        let mut queue = self.queue();
        loop {
            while queue.is_empty() {
                let woken = self.0.changed.wait(queue);
                queue = woken.unwrap_or_else(PoisonError::into_inner);
            }

            // The lock is released during the write, so that logging never waits for `out`.
            queue.is_writing = true;
            let lines = take(&mut queue.lines);
            let dropped = take(&mut queue.dropped);
            drop(queue);

            let unwritten = self.write_all(&mut out, &lines);
            DROPPED.fetch_add(unwritten, Ordering::Relaxed);
            unreported += dropped + unwritten;

            // Write the notice only if `out` has just accepted all lines. `write_all` returns the
            // number of lines lost.
            if unreported > 0 && unwritten == 0 {
                let notice = format!(
                    "holm: {unreported} log lines were dropped here: standard error was blocked\n"
                );
                if self.write_all(&mut out, notice.as_bytes()) == 0 {
                    unreported = 0;
                }
            }

            queue = self.queue();
            queue.is_writing = false;
            self.0.changed.notify_all();
        }
    }

    /// Writes `lines` to `out`, and returns the number of lines lost to a write error.
    fn write_all(&self, out: &mut impl Write, mut lines: &[u8]) -> u64 {
        while !lines.is_empty() {
            match out.write(&lines[..write_len(lines)]) {
                Ok(count @ 1..) => {
                    lines = &lines[count..];
                    self.0.writes.fetch_add(1, Ordering::Relaxed);
                }
                // The parent process may have made the pipe non-blocking.
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_DELAY),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => {
                    return lines.iter().filter(|byte| **byte == b'\n').count() as u64;
                }
            }
        }
        0
    }

    fn queue(&self) -> MutexGuard<'_, LineQueue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.add(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the length of the next write: as many whole lines as fit in [`WRITE_BYTES_MAX`], or a
/// single longer line.
fn write_len(lines: &[u8]) -> usize {
    let is_newline = |byte: &u8| *byte == b'\n';
    let last_fitting_newline = lines.iter().take(WRITE_BYTES_MAX).rposition(is_newline);
    last_fitting_newline
        .or_else(|| lines.iter().position(is_newline))
        .map_or(lines.len(), |position| position + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// Held by the tests that drop lines, because all logs share the count of dropped lines.
    static DROPPING: Mutex<()> = Mutex::new(());

    /// A sink that accepts one write each time the test permits it.
    struct GatedSink {
        permits: Receiver<()>,
        written: Sender<Vec<u8>>,
    }

    impl Write for GatedSink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.permits.recv().map_err(io::Error::other)?;
            self.written.send(bytes.to_vec()).map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn foreign_text_cannot_forge_a_line() {
        let (log, text) = (Log::default(), "a\n INFO forged\r\x1b[2J\u{9b}\u{202e}");
        let writer = log.clone();
        let format = tracing_subscriber::fmt().with_ansi(false).fmt_fields(escaped_fields());
        let subscriber = format.with_writer(move || writer.clone()).finish();
        tracing::subscriber::with_default(subscriber, || tracing::warn!(field = %text, "{text}"));
        log.add_text(text);
        let written = String::from_utf8(take(&mut log.queue().lines)).expect("text");
        let lines: Vec<_> = written.split('\n').collect();
        assert!(lines[0].ends_with(&format!(" {0} field={0}", escape(text))), "{written}");
        assert_eq!(lines[1..], ["a", &format!("  {}", escape(&text[2..])), ""]);
    }

    #[test]
    fn oversized_line_is_dropped_alone() {
        let _exclusive = DROPPING.lock();
        let (log, (permit, permits), (written, chunks)) = (Log::default(), channel(), channel());
        let writer = log.clone();
        thread::spawn(move || writer.write_to(GatedSink { permits, written }));
        log.add(&[b'x'; QUEUE_BYTES_MAX + 1]);
        permit.send(()).expect("it waits");
        let notice = chunks.recv().expect("a piece");
        assert_eq!(notice, b"holm: 1 log lines were dropped here: standard error was blocked\n");
        log.flush();
        log.add(b"next\n");
        permit.send(()).expect("it waits");
        assert_eq!(chunks.recv().expect("a piece"), b"next\n");
    }

    #[test]
    fn blocked_reader_drops_overflow_lines() {
        let _exclusive = DROPPING.lock();
        let (log, (permit, permits), (written, chunks)) = (Log::default(), channel(), channel());
        let writer = log.clone();
        thread::spawn(move || writer.write_to(GatedSink { permits, written }));
        log.add(b"first\n");
        while !log.queue().lines.is_empty() {
            thread::yield_now();
        }
        let (writes_before, line) = (dropped_lines(), [&[b'x'; 1023][..], b"\n"].concat());
        for _ in 0..QUEUE_BYTES_MAX / line.len() + 5 {
            log.add(&line);
        }
        log.add(b"short, but behind the gap\n");
        assert_eq!(dropped_lines() - writes_before, 6);
        for _ in 0..QUEUE_BYTES_MAX / WRITE_BYTES_MAX + 2 {
            permit.send(()).expect("it waits");
        }
        assert_eq!(chunks.recv().expect("a piece"), b"first\n");
        for _ in 0..QUEUE_BYTES_MAX / WRITE_BYTES_MAX {
            let chunk = chunks.recv().expect("a piece");
            assert!(chunk.len() == WRITE_BYTES_MAX && chunk.ends_with(b"\n"), "whole lines");
        }
        let notice = chunks.recv().expect("a piece");
        assert_eq!(notice, b"holm: 6 log lines were dropped here: standard error was blocked\n");
        log.flush();
        log.add(b"last\n");
        permit.send(()).expect("it waits");
        assert_eq!(chunks.recv().expect("a piece"), b"last\n");
    }
}
