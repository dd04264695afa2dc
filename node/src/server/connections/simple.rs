//! Serves a connection without hyper for as long as its requests are *simple*: a read or write of
//! one key or counter, in HTTP/1.1, that has arrived completely. hyper would take longer than the
//! request itself.
//!
//! Nothing is refused here. The first other request, and all after it, go to hyper unchanged.

use super::stream::TimedStream;
use super::{HttpServer, Routes};
use crate::server::http::Caller;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING, UPGRADE};
use axum::http::response::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body_util::BodyExt;
use std::mem::MaybeUninit;
use std::pin::pin;
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The most bytes of a simple request, and of an answer's body that is sent with its head.
const BYTES_MAX: usize = 8 * 1024;
/// The most headers of a simple request.
const HEADERS_MAX: usize = 32;

impl HttpServer {
    /// Answers simple requests. Returns what has arrived after the last of them, or `None` if the
    /// connection has to be closed.
    pub(super) async fn serve_simple<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut TimedStream<I>,
        caller: Caller,
    ) -> Option<Vec<u8>> {
        let Routes::Member(http) = &self.http else { return Some(Vec::new()) };
        let (mut input, mut output) = (Vec::with_capacity(BYTES_MAX), Output::default());
        let mut request = Request::new(Body::empty());
        request.extensions_mut().insert(caller);
        let mut stop = self.stop.clone();
        let mut stopped = pin!(async move { drop(stop.wait_for(|stop| *stop).await) });
        loop {
            if input.is_empty() {
                tokio::select! {
                    biased;
                    read = stream.read_buf(&mut input) => read.ok().filter(|bytes| *bytes > 0)?,
                    () = &mut stopped => return None,
                };
            }
            let Some((body, end)) = parse(&input, &mut request) else { return Some(input) };
            let response = {
                // Pinned here, since `select!` would copy it.
                let answering = pin!(http.answer_frequent(&mut request, body));
                let Some(answering) = answering.as_pin_mut() else { return Some(input) };
                input.drain(..end);
                stream.state.request_began();
                tokio::select! {
                    biased;
                    response = answering => response,
                    () = closed(stream, &mut input) => return None,
                }
            };
            let ((mut head, body), is_last) = (response.into_parts(), *self.stop.borrow());
            if is_last {
                head.headers.insert(CONNECTION, HeaderValue::from_static("close"));
            }
            let body = body.collect().await.ok()?.to_bytes();
            stream.state.answer_made();
            for bytes in output.encode(&head, &body) {
                stream.write_all(bytes).await.ok()?;
            }
            stream.flush().await.ok().filter(|()| !is_last)?;
        }
    }
}

/// Waits until the client has gone. If it sends its next request instead, that goes into `input`.
async fn closed(stream: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>) {
    if !input.is_empty() || stream.read_buf(input).await.is_ok_and(|bytes| bytes > 0) {
        std::future::pending().await
    }
}

/// Reads the first request into `request`, and returns its body and its end. `None` if it is
/// incomplete or malformed, or if it changes how the connection is used.
fn parse(input: &[u8], request: &mut Request) -> Option<(Bytes, usize)> {
    let (mut head, mut room) =
        (httparse::Request::new(&mut []), [MaybeUninit::uninit(); HEADERS_MAX]);
    let httparse::Status::Complete(begin) =
        head.parse_with_uninit_headers(input, &mut room).ok()?
    else {
        return None;
    };
    let (mut headers, mut length) = (HeaderMap::with_capacity(head.headers.len()), None);
    for &mut httparse::Header { name, value } in head.headers {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        match name {
            CONTENT_LENGTH if length.is_none() && value.iter().all(u8::is_ascii_digit) => {
                length = Some(str::from_utf8(value).ok()?.parse().ok()?);
            }
            CONNECTION if value.eq_ignore_ascii_case(b"keep-alive") => {}
            CONTENT_LENGTH | CONNECTION | EXPECT | TRANSFER_ENCODING | UPGRADE => return None,
            _ => {}
        }
        headers.append(name, HeaderValue::from_bytes(value).ok()?);
    }
    let body = input[begin..].get(..length.unwrap_or(0)).filter(|_| head.version == Some(1))?;
    *request.method_mut() = head.method?.parse().ok()?;
    *request.uri_mut() = head.path?.parse().ok()?;
    *request.headers_mut() = headers;
    Some((Bytes::copy_from_slice(body), begin + body.len()))
}

/// Encodes answers as hyper does.
#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// The latest `Date`: in seconds since 1970, and as text.
    date: (u64, String),
}

impl Output {
    /// The answer in two parts. The second one is empty unless the body is long.
    fn encode<'a>(&'a mut self, head: &Parts, body: &'a [u8]) -> [&'a [u8]; 2] {
        let seconds = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs());
        if self.date.0 != seconds || self.date.1.is_empty() {
            let now = UNIX_EPOCH + Duration::from_secs(seconds);
            self.date = (seconds, httpdate::fmt_http_date(now));
        }
        self.bytes.clear();
        let mut append = |parts: &[&[u8]]| parts.iter().for_each(|part| self.bytes.extend(*part));
        let (code, reason) = (head.status.as_str(), head.status.canonical_reason().unwrap_or(""));
        append(&[b"HTTP/1.1 ", code.as_bytes(), b" ", reason.as_bytes(), b"\r\n"]);
        for (name, value) in &head.headers {
            append(&[name.as_ref(), b": ", value.as_bytes(), b"\r\n"]);
        }
        if ![StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&head.status) {
            let mut digits = itoa::Buffer::new();
            append(&[b"content-length: ", digits.format(body.len()).as_bytes(), b"\r\n"]);
        }
        let (short, long) = body.split_at(if body.len() <= BYTES_MAX { body.len() } else { 0 });
        append(&[b"date: ", self.date.1.as_bytes(), b"\r\n\r\n", short]);
        [&self.bytes, long]
    }
}
