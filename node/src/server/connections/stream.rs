//! `TimedStream`: a connection's bytes, with its time-outs. `Activity` tells it whose turn it is.

use bytes::Bytes;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// What the stream and the service of a connection tell each other.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// How many requests have begun.
    pub(super) requests: AtomicU64,
    /// A request is being handled, or its answer is still being produced.
    answering: AtomicBool,
    /// Part of an answer may not be sent yet. While this is false, hyper only writes when it
    /// refuses something that is not HTTP.
    unsent: AtomicBool,
    /// Bytes have arrived since the last answer was sent.
    received: AtomicBool,
    /// The head of a request did not arrive in time.
    pub(super) late: AtomicBool,
    /// The status with which hyper wanted to refuse; 0 if it did not.
    pub(super) refused: AtomicU16,
    /// The client did not read an answer in time.
    pub(super) stalled: AtomicBool,
}

impl Activity {
    pub(super) fn request_began(&self) {
        self.answering.store(true, Relaxed);
        self.unsent.store(true, Relaxed);
        self.requests.fetch_add(1, Relaxed);
    }

    pub(super) fn answer_made(&self) {
        self.answering.store(false, Relaxed);
    }

    /// Notes that everything written so far is sent. Returns whether that completes an answer.
    fn sent(&self) -> bool {
        let completed = !self.answering.load(Relaxed) && self.unsent.swap(false, Relaxed);
        if completed {
            self.received.store(false, Relaxed);
        }
        completed
    }

    /// What the client has to send next, unless it is our turn.
    fn awaited(&self) -> Option<Awaited> {
        let after = self.requests.load(Relaxed);
        if self.unsent.load(Relaxed) {
            None
        } else if after == 0 || self.received.load(Relaxed) {
            Some(Awaited::Head { after })
        } else {
            Some(Awaited::Request { after })
        }
    }

    /// Whether these bytes are a refusal by hyper itself. It is not sent, as ours says more.
    fn swallows(&self, bytes: &[u8]) -> bool {
        if self.unsent.load(Relaxed) {
            return false;
        }
        let status = bytes.get("HTTP/1.1 ".len()..).and_then(|rest| rest.get(..3));
        let status = status.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        if let Some(status) = status {
            self.refused.store(status, Relaxed);
        }
        true
    }
}

/// What the client has to send next, `after` this many requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// The rest of a request's head; on a new connection all of it.
    Head { after: u64 },
    /// Another request.
    Request { after: u64 },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// To send the head of a request.
    pub(super) head: Duration,
    /// To begin another request.
    pub(super) idle: Duration,
    /// To read what is written.
    pub(super) write: Duration,
}

/// A stream that fails if the client is too slow.
pub(super) struct TimedStream<I> {
    pub(super) io: I,
    /// Bytes that were read from `io` and given back. They are read first.
    pub(super) unread: Bytes,
    pub(super) state: Arc<Activity>,
    timeouts: Timeouts,
    /// What the client has to send, and until when.
    read_until: Option<(Awaited, Pin<Box<Sleep>>)>,
    /// Until when the client has to read what is written.
    write_until: Option<Pin<Box<Sleep>>>,
}

impl<I> TimedStream<I> {
    pub(super) fn new(io: I, state: Arc<Activity>, timeouts: Timeouts) -> Self {
        Self { io, unread: Bytes::new(), state, timeouts, read_until: None, write_until: None }
    }

    /// Fails once the client is late with what it has to send.
    fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(now) = self.state.awaited() else { return Poll::Pending };
        let timeout = match now {
            Awaited::Head { .. } => self.timeouts.head,
            Awaited::Request { .. } => self.timeouts.idle,
        };
        let (awaited, sleep) =
            self.read_until.get_or_insert_with(|| (now, Box::pin(tokio::time::sleep(timeout))));
        if *awaited != now {
            *awaited = now;
            sleep.as_mut().reset(Instant::now() + timeout);
        }
        ready!(sleep.as_mut().poll(cx));
        self.state.late.store(matches!(now, Awaited::Head { .. }), Relaxed);
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// The result of a write, which fails once the client is late with reading.
    fn poll_stalled<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.write_until = None;
            return written;
        }
        let timeout = self.timeouts.write;
        let until = self.write_until.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        ready!(until.as_mut().poll(cx));
        self.state.stalled.store(true, Relaxed);
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for TimedStream<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if !self.unread.is_empty() {
            let len = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread[..len]);
            self.unread = self.unread.slice(len..);
            return Poll::Ready(Ok(()));
        }
        let Poll::Ready(read) = Pin::new(&mut self.io).poll_read(cx, buf) else {
            return self.poll_late(cx);
        };
        if buf.filled().len() > before {
            self.state.received.store(true, Relaxed);
        }
        Poll::Ready(read)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for TimedStream<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.state.swallows(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.poll_stalled(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let head = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| buf);
        if self.state.swallows(head) {
            return Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()));
        }
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.poll_stalled(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        let flushed = self.poll_stalled(cx, flushed);
        if let Poll::Ready(Ok(())) = flushed
            && self.state.sent()
        {
            // hyper polled for the next request before this; its time-out begins now.
            let _ = self.poll_late(cx);
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
