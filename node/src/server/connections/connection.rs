//! One connection. hyper serves it from the first request on that is not simple (`simple.rs`). A
//! request that breaks a limit or is not HTTP never reaches a route, so it is refused here, with
//! the same JSON as every other refusal.

use super::stream::{Activity, TimedStream, Timeouts};
use super::{HttpServer, Routes, close};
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
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite};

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
        let mut stream = TimedStream::new(io, Arc::clone(&state), timeouts);
        let mut error = None;
        if let Some(unread) = self.serve_simple(&mut stream, caller).await {
            stream.unread = unread.into();
            (stream, error) = Box::pin(self.serve_by_hyper(stream, caller)).await;
        }
        let problem = state.problem(error.as_ref());
        if let Some(limit) = problem.as_ref().and_then(Problem::limit) {
            self.gate.count(limit);
        }
        if state.stalled.load(Relaxed) {
            self.gate.count("http_body_timeout_ms");
        }
        close(stream.io, problem).await;
    }

    /// Serves any requests, until the connection has to be closed.
    async fn serve_by_hyper<I>(
        &mut self,
        stream: TimedStream<I>,
        caller: Caller,
    ) -> (TimedStream<I>, Option<hyper::Error>)
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let state = Arc::clone(&stream.state);
        let (http, shared, before) =
            (self.http.clone(), Arc::clone(&state), state.requests.load(Relaxed));
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            shared.request_began();
            request.extensions_mut().insert(caller);
            let request: Request = request.map(Body::new);
            let mut answer = match &http {
                Routes::Member(http) => http.answer(request),
                Routes::Repairing(http) => Box::pin(std::future::ready(http.answer(&request))),
            };
            let state = Arc::clone(&shared);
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
                    if state.requests.load(Relaxed) == before {
                        break Ok(());
                    }
                }
            }
        };
        (connection.into_parts().io.into_inner(), ended.err())
    }
}

impl Activity {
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
        self.state.answer_made();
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
