//! The HTTP fast path. It serves a connection without hyper as long as the requests are *simple*: a
//! fully received HTTP/1.1 read or write of one key or counter, or an embedder's command or query.
//! For such requests, hyper's overhead would exceed the cost of the request itself.
//!
//! The fast path never rejects a request. The first request that is not simple, and all later ones,
//! are passed to hyper unchanged.

use super::abort::{Abort, mark_last};
use super::stream::TimedStream;
use super::{HttpServer, Routes};
use crate::http::headers::{CommonHeaders, Header};
use crate::http::{Buffered, ClientInfo};
use crate::limits::Slot;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::response::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::future::Either;
use http_body_util::BodyExt;
use std::mem::MaybeUninit;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The size of the input buffer, and the largest response body that is sent in one write with its
/// head.
const BYTES_MAX: usize = 8 * 1024;
/// The time for which a new connection waits for its first request during shutdown.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(100);
/// The maximum number of headers in a simple request.
const HEADERS_MAX: usize = 32;

impl HttpServer {
    /// Serves simple requests (reads and writes of one key or counter) without hyper. At the first
    /// request that is not simple, returns the unprocessed input, with which hyper continues.
    /// Returns `None` if the connection must be closed.
    pub(super) async fn serve_fast_path<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut TimedStream<I>,
        caller: ClientInfo,
        slot: &Arc<Slot>,
    ) -> Option<Vec<u8>> {
        // Only the store and commands have a fast path. Without them, hyper takes over at once.
        if matches!(self.http, Routes::Admin(_) | Routes::Startup(_)) {
            return Some(Vec::new());
        }

        let mut input = Vec::with_capacity(BYTES_MAX);
        let mut encoder = ResponseEncoder::default();
        let mut request = Request::new(Body::empty());
        request.extensions_mut().insert(caller);
        let mut stop = self.stop.clone();
        let mut stopped = pin!(super::stopping(&mut stop));

        loop {
            if input.is_empty() {
                let read = tokio::select! {
                    biased;
                    read = stream.read_buf(&mut input) => read,
                    () = &mut stopped => {
                        // Clients retry if a reused connection closes, but not if a new one does.
                        // hyper takes over, because `stopped` can't be polled again.
                        if stream.state.requests.load(Relaxed) != 0 {
                            return None;
                        }
                        let read = timeout(FIRST_REQUEST_GRACE, stream.read_buf(&mut input));
                        return read.await.is_ok().then_some(input);
                    }
                };
                // A read error or the end of the stream (0 bytes) closes the connection.
                if matches!(read, Ok(0) | Err(_)) {
                    return None;
                }
            }

            let Some((buffered, request_bytes)) = parse_simple_request(&input, &mut request) else {
                return Some(input);
            };

            let method = request.method().clone();
            let (mut response, mut is_last) = {
                // Pin the future here, because `select!` would otherwise move (copy) it.
                let handler = pin!(self.http.dispatch_fast(&mut request, buffered));
                // `None`: the request needs the router or another member, so hyper takes over.
                let Some(handler) = handler.as_pin_mut() else { return Some(input) };
                input.drain(..request_bytes);
                stream.state.start_request();

                let input_closed = async {
                    input_closed(stream, &mut input).await;
                    slot.close_input();
                };
                let abort = Abort::wait(&mut stopped, self.drain_timeout, input_closed);
                tokio::select! {
                    biased;
                    response = handler => (response, false),
                    abort = abort => (abort.response(&method), true),
                }
            };

            // If the member is shutting down, this response is the last on the connection.
            is_last |= super::is_stopping(&self.stop);
            if is_last {
                mark_last(&mut response);
            }

            let (head, body) = response.into_parts();
            let body = collect_body(body).await?;
            stream.state.finish_response();
            for bytes in encoder.encode(&head, &body) {
                stream.write_all(bytes).await.ok()?;
            }
            if stream.flush().await.is_err() || is_last {
                return None;
            }
        }
    }
}

impl Routes {
    /// Serves a request whose body has been read, unless the request needs hyper.
    fn dispatch_fast<'a>(
        &'a self,
        request: &'a mut Request,
        buffered: Buffered,
    ) -> Option<impl Future<Output = Response>> {
        match self {
            Self::Member(http) => http.dispatch_fast(request, buffered).map(Either::Left),
            Self::Commands { fast, .. } => fast.dispatch_fast(request, buffered).map(Either::Right),
            Self::Admin(_) | Self::Startup(_) => None,
        }
    }
}

/// Reads a whole response body. Returns `None` if producing the body fails.
async fn collect_body(mut body: Body) -> Option<Bytes> {
    // Most bodies have a single frame, which can be returned without the allocation of `collect`.
    let frame = body.frame().await.transpose().ok()?;
    let first = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
    if body.is_end_stream() {
        return Some(first);
    }

    let rest = body.collect().await.ok()?.to_bytes();
    Some([first, rest].concat().into())
}

/// Completes when the client closes its side of the connection. If the client pipelines another
/// request instead, the bytes are appended to `input` and the future never completes.
async fn input_closed(stream: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>) {
    if !input.is_empty() || stream.read_buf(input).await.is_ok_and(|bytes| bytes > 0) {
        std::future::pending().await
    }
}

/// Parses the first request in `input`, and stores its method and URI in `request`. Returns its
/// other parts and its total length. Returns `None` if the request is incomplete or malformed, or
/// uses a feature that the fast path lacks, such as chunked encoding or `Connection: close`.
pub(super) fn parse_simple_request(
    input: &[u8],
    request: &mut Request,
) -> Option<(Buffered, usize)> {
    let mut head = httparse::Request::new(&mut []);
    let mut header_slots = [MaybeUninit::uninit(); HEADERS_MAX];
    let httparse::Status::Complete(head_len) =
        head.parse_with_uninit_headers(input, &mut header_slots).ok()?
    else {
        return None;
    };

    let mut headers = CommonHeaders::default();
    let mut length = None;
    for &mut httparse::Header { name, value } in head.headers {
        let is = |expected: &str| name.eq_ignore_ascii_case(expected);

        if is("content-length") {
            if length.is_some() || !value.iter().all(u8::is_ascii_digit) {
                return None;
            }
            length = Some(str::from_utf8(value).ok()?.parse().ok()?);
        } else if is("connection") {
            if !value.eq_ignore_ascii_case(b"keep-alive") {
                return None;
            }
        } else if is("expect") || is("transfer-encoding") || is("upgrade") {
            return None;
        } else if let Some(header) = Header::find(name) {
            headers.append(header, HeaderValue::from_bytes(value).ok()?);
        }
    }

    // `httparse` reports the minor version, so `Some(1)` means HTTP/1.1.
    if head.version != Some(1) {
        return None;
    }

    let body = input[head_len..].get(..length.unwrap_or(0))?;
    *request.method_mut() = head.method?.parse().ok()?;
    *request.uri_mut() = head.path?.parse().ok()?;
    Some((Buffered { headers, body: Bytes::copy_from_slice(body) }, head_len + body.len()))
}

/// Encodes responses byte for byte as hyper does.
#[derive(Default)]
pub(super) struct ResponseEncoder {
    bytes: Vec<u8>,
    date: CachedDate,
}

/// The value of the `Date` header, which is formatted at most once per second.
#[derive(Default)]
struct CachedDate {
    unix_seconds: u64,
    text: String,
}

impl CachedDate {
    fn now(&mut self) -> &str {
        let seconds = UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs());
        if self.unix_seconds != seconds || self.text.is_empty() {
            self.unix_seconds = seconds;
            self.text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
        }
        &self.text
    }
}

impl ResponseEncoder {
    /// Encodes a response as two buffers. The second buffer is empty unless the body is too large
    /// to copy into the first.
    pub(super) fn encode<'a>(&'a mut self, head: &Parts, body: &'a [u8]) -> [&'a [u8]; 2] {
        let date = self.date.now();
        self.bytes.clear();
        let mut append = |parts: &[&[u8]]| {
            for part in parts {
                self.bytes.extend_from_slice(part);
            }
        };

        let code = head.status.as_str();
        let reason = head.status.canonical_reason().unwrap_or("");
        append(&[b"HTTP/1.1 ", code.as_bytes(), b" ", reason.as_bytes(), b"\r\n"]);
        for (name, value) in &head.headers {
            append(&[name.as_ref(), b": ", value.as_bytes(), b"\r\n"]);
        }

        if ![StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&head.status) {
            let mut digits = itoa::Buffer::new();
            append(&[b"content-length: ", digits.format(body.len()).as_bytes(), b"\r\n"]);
        }

        let inline_bytes = if body.len() <= BYTES_MAX { body.len() } else { 0 };
        let (inline_body, large_body) = body.split_at(inline_bytes);
        append(&[b"date: ", date.as_bytes(), b"\r\n\r\n", inline_body]);
        [&self.bytes, large_body]
    }
}
