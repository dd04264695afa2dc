//! Answers over HTTP: JSON, the headers that several routes share, and [`Problem`], the form of
//! every error, with the status for each error of the node.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use holm_raft_core::Index;
use holm_runtime::cluster::error::Error;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The usual `Retry-After`, in seconds.
pub const RETRY_AFTER_S: u64 = 1;
/// The header with the log index of the state that a read saw.
pub const INDEX_HEADER: &str = "holm-index";
/// The header that carries a key's revision.
pub const REVISION_HEADER: &str = "holm-revision";

/// An error as `{"error", "detail", "mend"}`, with more fields for some kinds.
#[derive(Debug, Serialize)]
pub(crate) struct Problem {
    #[serde(skip)]
    status: StatusCode,
    error: &'static str,
    detail: String,
    mend: String,
    /// The limit that was reached, if one was.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<&'static str>,
    #[serde(flatten)]
    more: BTreeMap<&'static str, Value>,
}

/// On every answer: it may be outdated at once, so caches must not store it.
pub(crate) const NO_STORE: (HeaderName, HeaderValue) =
    (CACHE_CONTROL, HeaderValue::from_static("no-store"));

/// An extension of refusals, for the metrics: the limit that was reached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limited(pub(crate) &'static str);

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        error: &'static str,
        detail: impl Into<String>,
        mend: impl Into<String>,
    ) -> Self {
        let (detail, mend) = (detail.into(), mend.into());
        Self { status, error, detail, mend, limit: None, more: BTreeMap::new() }
    }

    pub(crate) fn bad_request(detail: impl Into<String>, mend: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad request", detail, mend)
    }

    pub(crate) fn too_large(detail: impl Into<String>, mend: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too large", detail, mend)
    }

    pub(crate) fn unavailable(detail: impl Into<String>, mend: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail, mend)
    }

    pub(crate) const fn status(&self) -> StatusCode {
        self.status
    }

    /// The limit that was reached, if one was.
    pub(crate) const fn limit(&self) -> Option<&'static str> {
        self.limit
    }

    /// A whole HTTP response, for a connection that is closed before it gets to the router.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut body = serde_json::to_vec(self).unwrap_or_default();
        body.push(b'\n');
        let (status, length) = (self.status, body.len());
        let date = httpdate::fmt_http_date(SystemTime::now());
        let again = self.seconds().map_or_else(String::new, |s| format!("retry-after: {s}\r\n"));
        let head = format!(
            "HTTP/1.1 {status}\r\ndate: {date}\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\ncache-control: no-store\r\n{again}\
             connection: close\r\n\r\n"
        );
        [head.into_bytes(), body].concat()
    }

    /// The value of `Retry-After`, where the status calls for one.
    fn seconds(&self) -> Option<u64> {
        let later = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS];
        later.contains(&self.status).then_some(RETRY_AFTER_S)
    }

    /// Names the limit that was reached.
    pub(crate) fn of_limit(mut self, limit: &'static str) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Adds a field.
    pub(crate) fn with(mut self, field: &'static str, value: impl Into<Value>) -> Self {
        self.more.insert(field, value.into());
        self
    }

    /// A refused compare-and-set.
    pub(crate) fn conflict(revision: u64) -> Self {
        let detail = match revision {
            0 => "there is no such key (its revision is 0)".to_owned(),
            _ => format!("the key's revision is {revision}"),
        };
        let mend = "read the key again, and expect its new revision";
        Self::new(StatusCode::CONFLICT, "conflict", detail, mend).with("revision", revision)
    }

    /// The same for several keys, which have these revisions.
    pub(crate) fn conflicts(revisions: &BTreeMap<String, u64>) -> Self {
        let detail = format!("{} of the keys have other revisions", revisions.len());
        let mend = "nothing was changed: read these keys again, and expect their new revisions";
        Self::new(StatusCode::CONFLICT, "conflict", detail, mend).with("keys", json!(revisions))
    }

    /// `If-Match` or `If-None-Match` does not hold.
    pub(crate) fn condition_failed(revision: u64) -> Self {
        let Self { detail, .. } = Self::conflict(revision);
        let mend = "nothing was changed: read the key again, and use its new ETag";
        Self::new(StatusCode::PRECONDITION_FAILED, "precondition failed", detail, mend)
            .with("revision", revision)
    }

    pub(crate) fn no_such_key(key: &str) -> Self {
        let detail = format!("there is no key `{key}`");
        Self::new(StatusCode::NOT_FOUND, "no such key", detail, "write it first, with PUT")
    }

    /// The answer to a failed write. If the node stopped meanwhile, the write may still take
    /// effect, so its outcome is unknown.
    pub(crate) fn of_write(error: &Error) -> Self {
        match error {
            Error::Unknown { .. } | Error::Stopped { .. } => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unknown outcome",
                detail_of(error),
                "repeat the request with the same Idempotency-Key; without one, read first",
            ),
            _ => Self::of_request(error),
        }
    }

    /// The answer to a failed read. It changed nothing, so it can simply be repeated.
    pub(crate) fn of_read(error: &Error) -> Self {
        match error {
            Error::Unknown { .. } => {
                Self::unavailable(detail_of(error), "try again, or read ?consistency=local")
            }
            _ => Self::of_request(error),
        }
    }

    /// A library error that this file does not handle.
    pub(crate) fn unforeseen(error: &dyn std::error::Error) -> Self {
        let mend = "report this as a defect of holm";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "unforeseen", error.to_string(), mend)
    }

    fn of_request(error: &Error) -> Self {
        let detail = detail_of(error);
        match error {
            Error::KeyReused => Self::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "key reused",
                detail,
                "use a new Idempotency-Key for each request, and the same one only to retry it",
            ),
            Error::ClaimOver => Self::new(
                StatusCode::PRECONDITION_FAILED,
                "claim over",
                detail,
                "nothing was changed: claim the key again, and use the new token",
            ),
            Error::KeyEmpty => Self::bad_request(detail, "give a key, or leave the header out"),
            Error::TooLarge { .. } => Self::too_large(detail, "send less"),
            // Impossible here: the store's replies can be encoded, and no request sets secrets.
            Error::Encode(_) | Error::ReplyLost | Error::Insecure => Self::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "not encoded",
                detail,
                "report this as a defect of holm",
            ),
            Error::KeysFull { .. } | Error::SessionsFull { .. } | Error::SessionExpired => {
                Self::unavailable(detail, "try again later, or shorten idempotency_retention_s")
            }
            Error::Busy { .. } => Self::unavailable(detail, "try again later, or send slower"),
            Error::OldMember { .. } => {
                Self::unavailable(detail, "start or upgrade this member; nothing was changed")
            }
            Error::DiskFull => Self::unavailable(
                detail,
                "make room on its disk, or ask another member; nothing was changed",
            ),
            Error::Stopped { .. } => Self::unavailable(detail, "ask another member"),
            Error::Unavailable { .. } | Error::Unknown { .. } => Self::unavailable(
                detail,
                "nothing was changed: try again, or another member; GET /v1/status shows who is \
                 reached",
            ),
            _ => Self::unforeseen(error),
        }
    }
}

/// The first half of the error's text. The second half says what embedders can do; HTTP has its own
/// advice.
fn detail_of(error: &Error) -> String {
    let text = error.to_string();
    text.split_once("; ").map_or(text.as_str(), |(detail, _)| detail).to_owned()
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let revision = self.more.get("revision").and_then(Value::as_u64);
        let mut response = json_answer(self.status, &self);
        if let Some(limit) = self.limit {
            response.extensions_mut().insert(Limited(limit));
        }
        let headers = response.headers_mut();
        headers.extend([NO_STORE]);
        if self.status == StatusCode::UNAUTHORIZED {
            let realm = HeaderValue::from_static("Bearer realm=\"holm\"");
            headers.insert(WWW_AUTHENTICATE, realm);
        }
        if let Some(revision) = revision {
            headers.extend([revision_header(revision)]);
        }
        if let Some(seconds) = self.seconds() {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

pub(crate) fn json_answer(status: StatusCode, body: &impl serde::Serialize) -> Response {
    match serde_json::to_vec(body) {
        Ok(mut bytes) => {
            bytes.push(b'\n');
            let mut response = Response::new(bytes.into());
            *response.status_mut() = status;
            let json = const { HeaderValue::from_static("application/json") };
            response.headers_mut().insert(CONTENT_TYPE, json);
            response
        }
        Err(error) => {
            let detail = json!({ "error": "not encoded", "detail": error.to_string(),
                "mend": "report this as a defect of holm" });
            (StatusCode::INTERNAL_SERVER_ERROR, detail.to_string()).into_response()
        }
    }
}

pub(crate) fn index_header(index: Index) -> (HeaderName, HeaderValue) {
    (const { HeaderName::from_static(INDEX_HEADER) }, HeaderValue::from(index.0))
}

pub(crate) fn revision_header(revision: u64) -> (HeaderName, HeaderValue) {
    (const { HeaderName::from_static(REVISION_HEADER) }, HeaderValue::from(revision))
}

/// A key's revision as the entity tag of its value (RFC 9110, section 8.8.3).
pub(crate) fn etag(revision: u64) -> (HeaderName, HeaderValue) {
    let tag = ["\"", itoa::Buffer::new().format(revision), "\""].concat();
    (ETAG, tag.try_into().expect("digits and quotes"))
}
