//! `TimedStream` wraps a connection and enforces its read, idle and write timeouts. `Activity`
//! tracks whether the server or the client is expected to send next.

use super::abort::Abort;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};

/// The state of one connection, shared between its stream and its request handler.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The number of requests started on the connection.
    pub(super) requests: AtomicU64,
    /// Whether a request is being handled or its response is still being produced.
    is_responding: AtomicBool,
    /// Whether part of a response may still be unsent. While this is false, hyper writes only to
    /// reject a malformed request.
    has_unsent_response: AtomicBool,
    /// Whether bytes have arrived since the last response was sent.
    has_received: AtomicBool,
    /// Whether the timeout for a request head has expired.
    pub(super) head_timed_out: AtomicBool,
    /// The status code of the error response that hyper tried to send, or 0 if there was none.
    pub(super) hyper_error_status: AtomicU16,
    /// Whether the client failed to read a response within the write timeout.
    pub(super) write_timed_out: AtomicBool,
    /// Whether a response was sent although part of its request's body was still unread.
    pub(super) has_unread_body: AtomicBool,
    /// Notified when the client closes its side of the connection during a request.
    pub(super) input_closed: Notify,
    /// Set when the current request must be aborted.
    pub(super) abort: OnceLock<Abort>,
}

impl Activity {
    pub(super) fn start_request(&self) {
        self.is_responding.store(true, Relaxed);
        self.has_unsent_response.store(true, Relaxed);
        self.requests.fetch_add(1, Relaxed);
    }

    pub(super) fn finish_response(&self) {
        self.is_responding.store(false, Relaxed);
    }

    /// Records that all written bytes have been flushed. Returns whether the flush completed a
    /// response, which is the case if the handler has finished and part of its response was still
    /// unsent. The connection then counts as idle until more bytes arrive.
    fn record_flush(&self) -> bool {
        let completed =
            !self.is_responding.load(Relaxed) && self.has_unsent_response.swap(false, Relaxed);
        if completed {
            self.has_received.store(false, Relaxed);
        }
        completed
    }

    /// Returns the input expected from the client, or `None` while the server is still responding.
    /// The input is a request head if the connection is new or a request has begun to arrive, and
    /// otherwise the start of the next request. `after`, the number of requests so far, makes the
    /// value differ for each request, so that each request gets a fresh timeout.
    fn expected_input(&self) -> Option<ExpectedInput> {
        let after = self.requests.load(Relaxed);
        if self.has_unsent_response.load(Relaxed) {
            None
        } else if after == 0 || self.has_received.load(Relaxed) {
            Some(ExpectedInput::Head { after })
        } else {
            Some(ExpectedInput::Request { after })
        }
    }

    /// Returns whether the outgoing `bytes` are hyper's own error response to an invalid request,
    /// and records the status code if so. Any write while no handler's response is outstanding is
    /// such an error. The caller discards the bytes, so that the server can send a more detailed
    /// JSON error instead.
    fn intercept_hyper_error(&self, bytes: &[u8]) -> bool {
        if self.has_unsent_response.load(Relaxed) {
            return false;
        }

        // The status code is the three digits after `HTTP/1.1 ` in the status line.
        const STATUS_DIGITS: usize = 3;
        let status = bytes.get("HTTP/1.1 ".len()..).and_then(|rest| rest.get(..STATUS_DIGITS));
        let status = status.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        if let Some(status) = status {
            self.hyper_error_status.store(status, Relaxed);
        }
        true
    }
}

/// The input expected from the client. `after` is the number of requests so far, so that each
/// request gets a fresh timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedInput {
    /// The rest of a request head, or the first request head of a new connection.
    Head { after: u64 },
    /// The start of the next request on an idle connection.
    Request { after: u64 },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The time allowed for the client to send a request head.
    pub(super) head: Duration,
    /// The time allowed for the client to start its next request.
    pub(super) idle: Duration,
    /// The time allowed for a blocked write to make progress.
    pub(super) write: Duration,
}

/// A stream whose reads and writes fail with `TimedOut` if the client is too slow.
pub(super) struct TimedStream<I> {
    pub(super) io: I,
    /// The byte that `read_ahead` has received. The next read begins with it.
    unread: Option<u8>,
    pub(super) state: Arc<Activity>,
    timeouts: Timeouts,
    /// The input expected from the client, and the timer for it.
    read_timer: Option<(ExpectedInput, Pin<Box<Sleep>>)>,
    /// The timer of a write that is blocked because the client is not reading.
    write_timer: Option<Pin<Box<Sleep>>>,
    /// The number of bytes of a pending write that `io` has accepted but not yet flushed.
    unflushed_bytes: usize,
}

impl<I> TimedStream<I> {
    pub(super) fn new(io: I, state: Arc<Activity>, timeouts: Timeouts) -> Self {
        Self {
            io,
            unread: None,
            state,
            timeouts,
            read_timer: None,
            write_timer: None,
            unflushed_bytes: 0,
        }
    }

    /// Polls the read timer, which restarts whenever the expected input changes. Returns `TimedOut`
    /// once the header or idle timeout expires.
    fn poll_read_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(expected) = self.state.expected_input() else { return Poll::Pending };
        let timeout = match expected {
            ExpectedInput::Head { .. } => self.timeouts.head,
            ExpectedInput::Request { .. } => self.timeouts.idle,
        };

        let (timed_input, sleep) = self
            .read_timer
            .get_or_insert_with(|| (expected, Box::pin(tokio::time::sleep(timeout))));
        if *timed_input != expected {
            *timed_input = expected;
            sleep.as_mut().reset(Instant::now() + timeout);
        }

        ready!(sleep.as_mut().poll(cx));
        self.state.head_timed_out.store(matches!(expected, ExpectedInput::Head { .. }), Relaxed);
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Passes on the result of a write, or returns `TimedOut` if the write has been blocked for the
    /// write timeout.
    fn poll_write_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        write_result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if write_result.is_ready() {
            self.write_timer = None;
            return write_result;
        }

        let timeout = self.timeouts.write;
        let timer = self.write_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        ready!(timer.as_mut().poll(cx));
        self.state.write_timed_out.store(true, Relaxed);
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<I: AsyncWrite + Unpin> TimedStream<I> {
    /// Completes `write` only once its bytes have left the TLS buffer. A response thus keeps its
    /// part of the memory budget while its end is still buffered.
    ///
    /// The caller must repeat a pending write with the same leading bytes, as hyper does.
    fn poll_write_through(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut I>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if self.unflushed_bytes == 0 {
            self.unflushed_bytes = ready!(write(Pin::new(&mut self.io), cx))?;
        }

        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        Poll::Ready(Ok(std::mem::take(&mut self.unflushed_bytes)))
    }
}

impl<I: AsyncRead + Unpin> TimedStream<I> {
    /// While a request is being handled, reads ahead to notice that the client has closed its side
    /// of the connection. hyper could do that too, but would then drop the request's response.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if !self.state.is_responding.load(Relaxed) || self.unread.is_some() {
            return Ok(());
        }

        let mut byte = [0];
        let mut buf = ReadBuf::new(&mut byte);
        let Poll::Ready(()) = Pin::new(&mut self.io).poll_read(cx, &mut buf)? else {
            return Ok(());
        };

        self.unread = buf.filled().first().copied();
        if self.unread.is_none() {
            self.state.input_closed.notify_one();
        } else {
            // hyper may be waiting for this byte.
            cx.waker().wake_by_ref();
        }
        Ok(())
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for TimedStream<I> {
    /// Returns the byte in `unread` first, then reads from the connection. While no data is
    /// available, polls the timeout for the request head or the idle connection.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buf.filled().len();
        if let Some(byte) = self.unread.take_if(|_| buf.remaining() > 0) {
            buf.put_slice(&[byte]);

            // Fill the buffer, or else a body would arrive in the single bytes of `read_ahead`.
            if self.state.is_responding.load(Relaxed) && buf.remaining() > 0 {
                let _ = Pin::new(&mut self.io).poll_read(cx, buf)?;
            }
            return Poll::Ready(Ok(()));
        }

        let Poll::Ready(read) = Pin::new(&mut self.io).poll_read(cx, buf) else {
            return self.poll_read_timeout(cx);
        };
        if buf.filled().len() > filled_before {
            self.state.has_received.store(true, Relaxed);
        }
        Poll::Ready(read)
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TimedStream<I> {
    /// Writes to the connection, subject to the write timeout. hyper's own error response to an
    /// invalid request is discarded but reported as written, because the server sends a JSON error
    /// instead.
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.state.intercept_hyper_error(buf) {
            return Poll::Ready(Ok(buf.len()));
        }

        let write_result = self.poll_write_through(cx, |io, cx| io.poll_write(cx, buf));
        self.poll_write_timeout(cx, write_result)
    }

    /// Writes to the connection, subject to the write timeout. hyper's own error response to an
    /// invalid request is discarded but reported as written, because the server sends a JSON error
    /// instead.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let head = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| buf);
        if self.state.intercept_hyper_error(head) {
            return Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()));
        }

        let write_result = self.poll_write_through(cx, |io, cx| io.poll_write_vectored(cx, bufs));
        self.poll_write_timeout(cx, write_result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    /// Flushes the connection, subject to the write timeout. If the flush completes a response,
    /// starts the idle timer.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper flushes each time it is polled, even if it has written nothing.
        self.read_ahead(cx)?;

        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        let flushed = self.poll_write_timeout(cx, flushed);
        if let Poll::Ready(Ok(())) = flushed
            && self.state.record_flush()
        {
            // Start the idle timer here. hyper polled for the next request while the response was
            // still unsent, so that poll started no timer.
            let _ = self.poll_read_timeout(cx);
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test(start_paused = true)]
    async fn write_waits_for_buffered_bytes() {
        let (mut client, io) = tokio::io::duplex(2);
        let long = Duration::from_secs(3600);
        let timeouts = Timeouts { head: long, idle: long, write: long };
        let mut stream = TimedStream::new(tokio::io::BufWriter::new(io), Arc::default(), timeouts);
        stream.state.start_request();
        let early = tokio::time::timeout(long / 2, stream.write_all(b"body")).await;
        assert!(early.is_err(), "half of the bytes are still buffered");

        assert_eq!(client.read_u16().await.unwrap().to_be_bytes(), *b"bo");
        stream.write_all(b"body").await.unwrap();
        assert_eq!(client.read_u16().await.unwrap().to_be_bytes(), *b"dy");
    }

    #[tokio::test(start_paused = true)]
    async fn read_ahead_does_not_split_body() {
        let ((mut client, io), long) = (tokio::io::duplex(64), Duration::from_secs(3600));
        let timeouts = Timeouts { head: long, idle: long, write: long };
        let mut stream = TimedStream::new(io, Arc::default(), timeouts);
        stream.state.start_request();
        client.write_all(b"body").await.expect("there is space");
        stream.flush().await.expect("in memory");
        let mut input = Vec::with_capacity(64);
        stream.read_buf(&mut input).await.expect("in memory");
        assert_eq!(input, b"body");
    }
}
