//! One connection, served by hyper. A request that breaks a limit or is not HTTP never reaches a
//! route, so it is refused here, with the same JSON as every other refusal.

use super::{HttpServer, close};
use crate::server::http::Caller;
use crate::server::limits::{HEAD_BYTES_MAX, HEADERS_MAX};
use crate::web::answer::Problem;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::StatusCode;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

impl HttpServer {
    /// Serves one connection until it closes.
    pub(super) async fn serve_one<I>(mut self, io: I, caller: Caller)
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let limits = self.gate.limits().clone();
        let state = Arc::new(Activity::default());
        let timeouts = Timeouts {
            head: limits.header_timeout,
            idle: self.gate.idle_timeout(),
            write: limits.body_timeout,
        };
        let stream = TimedStream::new(io, Arc::clone(&state), timeouts);
        let (http, shared) = (self.http.clone(), Arc::clone(&state));
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            shared.request_began();
            request.extensions_mut().insert(caller);
            let request: Request = request.map(Body::new);
            let (mut answer, state) = (http.answer(request), Arc::clone(&shared));
            poll_fn(move |cx| {
                let answer = ready!(answer.as_mut().poll(cx));
                let body = |inner| AnswerBody { inner, state: Arc::clone(&state) };
                Poll::Ready(Ok::<_, Infallible>(answer.map(body)))
            })
        });
        let mut connection = http1::Builder::new()
            // hyper's time-out does not tell a slow head from an idle connection; ours does.
            .header_read_timeout(None)
            .max_buf_size(HEAD_BYTES_MAX)
            // `HEADERS_MAX` is hyper's default. Setting it would slow each request down.
            .serve_connection(TokioIo::new(stream), service);
        let mut stopping = false;
        let ended = loop {
            tokio::select! {
                ended = poll_fn(|cx| connection.poll_without_shutdown(cx)) => break ended,
                _ = self.stop.wait_for(|stop| *stop), if !stopping => {
                    stopping = true;
                    Pin::new(&mut connection).graceful_shutdown();
                    // hyper would still wait for a first request.
                    if state.requests.load(Relaxed) == 0 {
                        break Ok(());
                    }
                }
            }
        };
        let problem = state.problem(ended.as_ref().err());
        if let Some(limit) = problem.as_ref().and_then(Problem::limit) {
            self.gate.count(limit);
        }
        if state.stalled.load(Relaxed) {
            self.gate.count("http_body_timeout_ms");
        }
        close(connection.into_parts().io.into_inner().io, problem).await;
    }
}

/// What the stream and the service of a connection tell each other.
#[derive(Debug, Default)]
struct Activity {
    /// How many requests have begun.
    requests: AtomicU64,
    /// A request is being handled, or its answer is still being produced.
    answering: AtomicBool,
    /// Part of an answer may not be sent yet. While this is false, hyper only writes when it
    /// refuses something that is not HTTP.
    unsent: AtomicBool,
    /// Bytes have arrived since the last answer was sent.
    received: AtomicBool,
    /// The head of a request did not arrive in time.
    late: AtomicBool,
    /// The status with which hyper wanted to refuse; 0 if it did not.
    refused: AtomicU16,
    /// The client did not read an answer in time.
    stalled: AtomicBool,
}

impl Activity {
    fn request_began(&self) {
        self.answering.store(true, Relaxed);
        self.unsent.store(true, Relaxed);
        self.requests.fetch_add(1, Relaxed);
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

    /// What to tell the client before the connection is closed.
    fn problem(&self, error: Option<&hyper::Error>) -> Option<Problem> {
        match self.refused.load(Relaxed) {
            431 | 414 => Some(head_too_large()),
            0 if self.late.load(Relaxed) => Some(head_too_slow()),
            0 if !error.is_some_and(hyper::Error::is_parse) => None,
            _ => Some(malformed(error)),
        }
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
struct Timeouts {
    /// To send the head of a request.
    head: Duration,
    /// To begin another request.
    idle: Duration,
    /// To read what is written.
    write: Duration,
}

fn head_too_large() -> Problem {
    let detail = format!(
        "the request's line and headers are over http_head_bytes_max = {HEAD_BYTES_MAX} bytes, or \
         more than {HEADERS_MAX}"
    );
    let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    Problem::new(status, "too large", detail, "send less").of_limit("http_head_bytes_max")
}

fn head_too_slow() -> Problem {
    let detail = "the request's line and headers took longer than http_header_timeout_ms";
    let mend = "send them without a pause, or raise http_header_timeout_ms";
    Problem::new(StatusCode::REQUEST_TIMEOUT, "too slow", detail, mend)
        .of_limit("http_header_timeout_ms")
}

fn malformed(error: Option<&hyper::Error>) -> Problem {
    let why = error.map_or_else(String::new, |error| format!(": {error}"));
    Problem::bad_request(format!("this is no request{why}"), "send HTTP/1.1")
}

/// The body of an answer, which notes when it ends.
struct AnswerBody {
    inner: Body,
    state: Arc<Activity>,
}

impl Drop for AnswerBody {
    fn drop(&mut self) {
        self.state.answering.store(false, Relaxed);
    }
}

impl HttpBody for AnswerBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// A stream that fails if the client is too slow.
struct TimedStream<I> {
    io: I,
    state: Arc<Activity>,
    timeouts: Timeouts,
    /// What the client has to send, and until when.
    read_until: Option<(Awaited, Pin<Box<Sleep>>)>,
    /// Until when the client has to read what is written.
    write_until: Option<Pin<Box<Sleep>>>,
}

impl<I> TimedStream<I> {
    fn new(io: I, state: Arc<Activity>, timeouts: Timeouts) -> Self {
        Self { io, state, timeouts, read_until: None, write_until: None }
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
