//! A member's log on standard error: [`Log`] queues lines for a thread that writes them, so that a
//! full pipe can't block the member. Lines that do not fit the queue are dropped and counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, ErrorKind, Write};
use std::mem::take;
use std::panic;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// The size of the queue, in bytes.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The most bytes of several lines in one write (`PIPE_BUF`). Pipe writes up to this size are
/// atomic.
const WRITE_BYTES_MAX: usize = 4096;
/// How long [`Log::flush`] waits while nobody reads.
pub(super) const FLUSH_MAX: Duration = Duration::from_millis(500);
/// The pause before another write to a full, non-blocking pipe.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// How many lines this process has dropped.
pub(super) fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// A handle to the queue. Each `write` adds one line and never blocks.
#[derive(Clone, Default)]
pub(super) struct Log(Arc<LogBuffer>);

#[derive(Default)]
struct LogBuffer {
    queue: Mutex<LineQueue>,
    /// Notified when lines were added, and when they were written.
    changed: Condvar,
    /// How many writes succeeded.
    writes: AtomicU64,
}

#[derive(Default)]
struct LineQueue {
    lines: Vec<u8>,
    /// How many lines were dropped after those. No line is added until the thread has taken the
    /// queue, so there is only one gap.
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
    pub(super) fn start() -> io::Result<Self> {
        let log = Self::default();
        let own = log.clone();
        thread::Builder::new().name("holm-log".into()).spawn(move || own.write_to(io::stderr()))?;
        Ok(log)
    }

    /// Logs panics as well: the default hook would block on a full pipe.
    pub(super) fn log_panics(&self) {
        let log = self.clone();
        panic::set_hook(Box::new(move |panicked| {
            let thread = thread::current();
            let mut text = format!("thread '{}' {panicked}\n", thread.name().unwrap_or("?"));
            let trace = Backtrace::capture();
            if trace.status() == BacktraceStatus::Captured {
                text.push_str(&trace.to_string());
            }
            log.add(text.as_bytes());
            // The process may end with the thread that panicked.
            log.flush();
        }));
    }

    /// Adds a line as it is, or drops it.
    pub(super) fn add(&self, line: &[u8]) {
        let mut queue = self.queue();
        if queue.dropped > 0 || queue.lines.len() + line.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
            DROPPED.fetch_add(1, Ordering::Relaxed);
        } else {
            queue.lines.extend_from_slice(line);
        }
        self.0.changed.notify_all();
    }

    /// Waits until all lines are written, as long as somebody reads them.
    pub(super) fn flush(&self) {
        let mut before = None;
        // Goes on as long as something was written meanwhile.
        while before != Some(self.0.writes.load(Ordering::Relaxed)) {
            before = Some(self.0.writes.load(Ordering::Relaxed));
            if self.is_flushed_soon() {
                return;
            }
        }
    }

    /// Waits up to [`FLUSH_MAX`] until all lines are written. Returns whether they are.
    pub(super) fn is_flushed_soon(&self) -> bool {
        let unwritten = |queue: &mut LineQueue| queue.is_writing || !queue.is_empty();
        let waited = self.0.changed.wait_timeout_while(self.queue(), FLUSH_MAX, unwritten);
        let (_queue, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        !timeout.timed_out()
    }

    fn write_to(&self, mut out: impl Write) {
        // How many dropped lines the log does not mention yet.
        let mut lost = 0;
        let mut queue = self.queue();
        loop {
            while queue.is_empty() {
                let woken = self.0.changed.wait(queue);
                queue = woken.unwrap_or_else(PoisonError::into_inner);
            }
            queue.is_writing = true;
            let (lines, dropped) = (take(&mut queue.lines), take(&mut queue.dropped));
            drop(queue);
            let unwritten = self.write_all(&mut out, &lines);
            DROPPED.fetch_add(unwritten, Ordering::Relaxed);
            lost += dropped + unwritten;
            if lost > 0 && unwritten == 0 {
                let notice =
                    format!("holm: {lost} log lines were dropped here: nobody took them\n");
                if self.write_all(&mut out, notice.as_bytes()) == 0 {
                    lost = 0;
                }
            }
            queue = self.queue();
            queue.is_writing = false;
            self.0.changed.notify_all();
        }
    }

    /// Writes the lines. Returns how many were lost because writing failed.
    fn write_all(&self, out: &mut impl Write, mut lines: &[u8]) -> u64 {
        while !lines.is_empty() {
            match out.write(&lines[..write_len(lines)]) {
                Ok(count @ 1..) => {
                    lines = &lines[count..];
                    self.0.writes.fetch_add(1, Ordering::Relaxed);
                }
                // The parent process may have made the pipe non-blocking.
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_PAUSE),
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

/// How many bytes to write next: as many whole lines as fit [`WRITE_BYTES_MAX`], or one longer
/// line.
fn write_len(lines: &[u8]) -> usize {
    let is_end = |byte: &u8| *byte == b'\n';
    let whole = lines.iter().take(WRITE_BYTES_MAX).rposition(is_end);
    whole.or_else(|| lines.iter().position(is_end)).map_or(lines.len(), |at| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// A reader that takes one write whenever the test says so.
    struct Reader {
        takes: Receiver<()>,
        taken: Sender<Vec<u8>>,
    }

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.takes.recv().map_err(io::Error::other)?;
            self.taken.send(bytes.to_vec()).map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_too_long_for_the_queue_is_dropped_and_later_ones_are_not() {
        let (log, (take, takes), (taken, pieces)) = (Log::default(), channel(), channel());
        let own = log.clone();
        thread::spawn(move || own.write_to(Reader { takes, taken }));
        log.add(&[b'x'; QUEUE_BYTES_MAX + 1]);
        take.send(()).expect("it waits");
        let notice = pieces.recv().expect("a piece");
        assert_eq!(notice, b"holm: 1 log lines were dropped here: nobody took them\n");
        log.flush();
        log.add(b"next\n");
        take.send(()).expect("it waits");
        assert_eq!(pieces.recv().expect("a piece"), b"next\n");
    }

    #[test]
    fn a_hanging_reader_blocks_nobody_and_loses_the_lines_that_do_not_fit() {
        let (log, (take, takes), (taken, pieces)) = (Log::default(), channel(), channel());
        let own = log.clone();
        thread::spawn(move || own.write_to(Reader { takes, taken }));
        log.add(b"first\n");
        while !log.queue().lines.is_empty() {
            thread::yield_now();
        }
        let (before, line) = (dropped(), [&[b'x'; 1023][..], b"\n"].concat());
        for _ in 0..QUEUE_BYTES_MAX / line.len() + 5 {
            log.add(&line);
        }
        log.add(b"short, but behind the gap\n");
        assert_eq!(dropped() - before, 6);
        for _ in 0..QUEUE_BYTES_MAX / WRITE_BYTES_MAX + 2 {
            take.send(()).expect("it waits");
        }
        assert_eq!(pieces.recv().expect("a piece"), b"first\n");
        for _ in 0..QUEUE_BYTES_MAX / WRITE_BYTES_MAX {
            let piece = pieces.recv().expect("a piece");
            assert!(piece.len() == WRITE_BYTES_MAX && piece.ends_with(b"\n"), "whole lines");
        }
        let notice = pieces.recv().expect("a piece");
        assert_eq!(notice, b"holm: 6 log lines were dropped here: nobody took them\n");
        log.flush();
        log.add(b"last\n");
        take.send(()).expect("it waits");
        assert_eq!(pieces.recv().expect("a piece"), b"last\n");
    }
}
