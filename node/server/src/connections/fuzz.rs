//! The differential fuzz test of the fast path. A connection may pass from the fast path to hyper
//! at any request, so both must agree on each request's content and end, and on each response.

use super::fast_path::{ResponseEncoder, parse_simple_request};
use crate::http::Buffered;
use crate::http::headers::{CommonHeaders, Header};
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::{Method, Response, StatusCode, Uri, Version, request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Waker};

/// The length of a value of `Date`, which is the last header of each response.
const DATE_BYTES: usize = 29;

#[derive(Debug, PartialEq)]
struct ParsedRequest {
    method: Method,
    uri: Uri,
    version: Version,
    headers: CommonHeaders,
    body: Bytes,
}

impl ParsedRequest {
    fn new(head: request::Parts, buffered: Buffered) -> Self {
        let request::Parts { method, uri, version, .. } = head;
        let Buffered { headers, body } = buffered;
        Self { method, uri, version, headers, body }
    }

    /// Returns a response that echoes the request's body and its idempotency keys.
    /// The length of the path selects the status.
    fn response(&self) -> Response<Bytes> {
        let (status, body) = match self.uri.path().len() % 4 {
            0 => (StatusCode::NO_CONTENT, Bytes::new()),
            1 => (StatusCode::NOT_MODIFIED, Bytes::new()),
            2 => (StatusCode::CONFLICT, self.body.clone()),
            _ => (StatusCode::OK, self.body.clone()),
        };

        let mut response = Response::new(body);
        *response.status_mut() = status;
        for key in self.headers.get_all(Header::IdempotencyKey) {
            response.headers_mut().append("holm-echo", key.clone());
        }
        response
    }
}

/// Asserts that hyper parses each request that the fast path accepts in the same way, and sends the
/// same response. Returns whether the fast path accepted all of `input`.
pub(crate) fn compare_with_hyper(input: &[u8]) -> bool {
    let (requests, output) = serve_with_hyper(input);
    let mut requests = requests.iter();
    let mut output = &output[..];

    let mut rest = input;
    let mut encoder = ResponseEncoder::default();
    while let Some((request, length)) = parse_on_fast_path(rest) {
        assert_eq!(requests.next(), Some(&request), "hyper's request is on the left");
        assert!(parse_on_fast_path(&rest[..length - 1]).is_none(), "the request is incomplete");
        rest = &rest[length..];

        let (head, body) = request.response().into_parts();
        let response = encoder.encode(&head, &body).concat();
        let expected = output.split_off(..response.len()).expect("hyper's response is as long");

        // The clock may have advanced between the two responses.
        let date_end = response.len() - body.len() - "\r\n\r\n".len();
        let without_date = |bytes: &[u8]| {
            Bytes::from([&bytes[..date_end - DATE_BYTES], &bytes[date_end..]].concat())
        };
        assert_eq!(without_date(expected), without_date(&response));
    }
    rest.is_empty()
}

/// Returns the first request and its length, if the fast path has routes for its method.
fn parse_on_fast_path(input: &[u8]) -> Option<(ParsedRequest, usize)> {
    let mut request = Request::new(Body::empty());
    let (buffered, length) = parse_simple_request(input, &mut request)?;
    let (head, _) = request.into_parts();
    let request = ParsedRequest::new(head, buffered);
    matches!(request.method, Method::GET | Method::PUT | Method::POST).then_some((request, length))
}

/// Returns the requests that hyper finds in `input`, and the bytes that hyper sends.
fn serve_with_hyper(input: &[u8]) -> (Vec<ParsedRequest>, Vec<u8>) {
    let requests = RefCell::new(Vec::new());
    let respond = |request: Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let headers = CommonHeaders::from(&head.headers);
        let body = body.collect().await?.to_bytes();
        let request = ParsedRequest::new(head, Buffered { headers, body });
        let response = request.response().map(Full::new);
        requests.borrow_mut().push(request);
        Ok::<_, hyper::Error>(response)
    };

    let mut output = Vec::new();
    {
        let stream = TokioIo::new(tokio::io::join(input, &mut output));
        let service = service_fn(respond);
        let mut connection = pin!(super::hyper_builder().serve_connection(stream, service));

        // The stream never blocks, so each poll makes progress.
        let mut context = Context::from_waker(Waker::noop());
        while connection.as_mut().poll(&mut context).is_pending() {}
    }
    (requests.take(), output)
}
