//! Building blocks of HTTP responses: JSON bodies, shared headers, and `Problem`, the format of
//! all errors. Also maps each [`Error`] of the node to a status code.

use crate::limits::HttpLimit;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use holm_raft_core::Index;
use holm_runtime::StateProblem;
use holm_runtime::cluster::error::Error;
use holm_runtime::handle::read::Consistency;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The default value of `Retry-After`, in seconds.
pub const RETRY_AFTER_S: u64 = 1;
/// The header with the applied index at which a read ran.
pub const INDEX_HEADER: &str = "holm-index";
/// The header that carries a key's revision.
pub const REVISION_HEADER: &str = "holm-revision";
/// The error code of a request that a witness never serves.
pub const WITNESS_ERROR: &str = "witness";
/// The error code of a backup for which the member could not save its database.
pub const SAVE_FAILED_ERROR: &str = "save failed";
/// The `detail` field of the response to a request without a token.
pub const NO_TOKEN_DETAIL: &str = "the request has no token";
/// The `error` field of the response to an unknown path.
pub const NO_ROUTE_ERROR: &str = holm_runtime::handle::remote::NO_ROUTE;
/// The header with a key's remaining TTL, in milliseconds.
const TTL_HEADER: &str = "holm-ttl-ms";

/// An HTTP error response. The JSON body has the fields `error` (the kind), `detail` and `hint`,
/// and further fields for some kinds.
#[derive(Debug, Serialize)]
pub(crate) struct Problem {
    #[serde(skip)]
    status: StatusCode,
    error: &'static str,
    detail: String,
    hint: Box<str>,
    /// A copy of `hint`, under the name that the clients of 0.1.6 require.
    #[serde(rename = "mend")]
    legacy_hint: Box<str>,
    /// The limit that was reached, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<HttpLimit>,
    #[serde(flatten)]
    extra_fields: BTreeMap<&'static str, Value>,
}

/// The `Cache-Control` header of every response. A response may be stale immediately, so caches
/// must not store it.
pub(crate) const NO_STORE: (HeaderName, HeaderValue) =
    (CACHE_CONTROL, HeaderValue::from_static("no-store"));

/// A response extension that names the limit that was reached, for the metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LimitReached(pub(crate) HttpLimit);

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        error: &'static str,
        detail: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        let detail = detail.into();
        let hint = hint.into().into_boxed_str();
        let legacy_hint = hint.clone();
        Self {
            status,
            error,
            detail,
            hint,
            legacy_hint,
            limit: None,
            extra_fields: BTreeMap::new(),
        }
    }

    pub(crate) fn bad_request(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad request", detail, hint)
    }

    pub(crate) fn too_large(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too large", detail, hint)
    }

    pub(crate) fn unavailable(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail, hint)
    }

    /// Returns the error for a request that a witness never serves. The status is 503, so that
    /// clients and load balancers try another member.
    pub(crate) fn witness() -> Self {
        let detail = "this member is the witness, and holds no data";
        let hint = "send the request to a data member (--endpoint); `holm status` lists them";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, WITNESS_ERROR, detail, hint)
    }

    pub(crate) const fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the limit that was reached, if any.
    pub(crate) const fn limit(&self) -> Option<HttpLimit> {
        self.limit
    }

    /// Serializes a complete HTTP/1.1 response, for a connection that is closed before its request
    /// reaches the router.
    pub(crate) fn to_raw_response(&self) -> Vec<u8> {
        let mut body = serde_json::to_vec(self).unwrap_or_default();
        body.push(b'\n');

        let status = self.status;
        let length = body.len();
        let date = httpdate::fmt_http_date(SystemTime::now());
        let retry_after = self
            .retry_after_s()
            .map_or_else(String::new, |seconds| format!("retry-after: {seconds}\r\n"));
        let head = format!(
            "HTTP/1.1 {status}\r\ndate: {date}\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\ncache-control: no-store\r\n{retry_after}\
             connection: close\r\n\r\n"
        );
        [head.into_bytes(), body].concat()
    }

    /// Returns the value of `Retry-After` if the status code calls for that header.
    fn retry_after_s(&self) -> Option<u64> {
        let retryable = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS];
        retryable.contains(&self.status).then_some(RETRY_AFTER_S)
    }

    /// Sets the limit that was reached.
    pub(crate) fn with_limit(mut self, limit: HttpLimit) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Adds a field to the JSON body.
    pub(crate) fn with_field(mut self, field: &'static str, value: impl Into<Value>) -> Self {
        self.extra_fields.insert(field, value.into());
        self
    }

    /// Returns the error for a failed compare-and-set on a key that has `revision`.
    pub(crate) fn conflict(revision: u64) -> Self {
        let detail = match revision {
            0 => "the key does not exist (its revision is 0)".to_owned(),
            _ => format!("the key's revision is {revision}"),
        };
        let hint = "read the key again, and retry with its current revision";
        Self::new(StatusCode::CONFLICT, "conflict", detail, hint).with_field("revision", revision)
    }

    /// Returns the error for a failed compare-and-set on several keys, with their current
    /// `revisions`.
    pub(crate) fn conflicts(revisions: &BTreeMap<String, u64>) -> Self {
        let detail = format!("{} of the keys have unexpected revisions", revisions.len());
        let hint =
            "nothing was changed: read these keys again, and retry with their current revisions";
        Self::new(StatusCode::CONFLICT, "conflict", detail, hint)
            .with_field("keys", json!(revisions))
    }

    /// Returns the error for a failed `If-Match` or `If-None-Match` precondition.
    pub(crate) fn condition_failed(revision: u64) -> Self {
        let Self { detail, .. } = Self::conflict(revision);
        let hint = "nothing was changed: read the key again, and use its new ETag";
        Self::new(StatusCode::PRECONDITION_FAILED, "precondition failed", detail, hint)
            .with_field("revision", revision)
    }

    pub(crate) fn no_such_key(key: &str) -> Self {
        let detail = format!("there is no key `{key}`");
        let hint = if key.ends_with('/') {
            "to list or delete the keys that start with this name, use /v1/kv?prefix=, \
             `holm kv list` or `holm kv delete --prefix`"
        } else {
            "check the name, or write the key first"
        };
        Self::new(StatusCode::NOT_FOUND, "no such key", detail, hint)
    }

    /// Converts the error of a write. If the member stopped during the write, the write may still
    /// take effect, so the outcome is reported as unknown.
    pub(crate) fn from_write_error(error: &Error) -> Self {
        match error {
            Error::Unknown { .. } | Error::Stopped { .. } => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unknown outcome",
                error.detail(),
                "repeat the request with the same Idempotency-Key; without one, read first",
            ),
            _ => Self::from_error(error),
        }
    }

    /// Converts the error of a read. A read changes nothing, so the client can always retry.
    pub(crate) fn from_read_error(error: &Error) -> Self {
        match error {
            Error::Unknown { .. } => {
                Self::unavailable(error.detail(), "try again, or read ?consistency=local")
            }
            _ => Self::from_error(error),
        }
    }

    /// Converts the error of a read at a client's consistency level. A read of this member's state
    /// contacts no leader, so its timeout does not indicate a lost quorum.
    pub(crate) fn from_read_error_at(error: &Error, consistency: Consistency) -> Self {
        match (error, consistency) {
            (Error::Unavailable { waited }, Consistency::From(index)) => Self::unavailable(
                format!("this member has not reached index {} within {waited:?}", index.0),
                "check that at_least is an index from this cluster, then try again or use another \
                 member",
            ),
            (Error::Unavailable { waited }, Consistency::Local) => Self::unavailable(
                format!("this member could not read its own state within {waited:?}"),
                "it may still be applying its log: try again, or use another member",
            ),
            _ => Self::from_read_error(error),
        }
    }

    /// Returns the 503 for a state machine that can't serve requests. The text of `problem` may end
    /// with a hint, after a semicolon.
    pub(crate) fn from_state_problem(problem: &StateProblem) -> Self {
        let text = problem.to_string();
        let (detail, hint) = text.rsplit_once("; ").unwrap_or((&text, "use another member"));
        Self::unavailable(detail, hint)
    }

    /// Returns the error for a database that could not be saved. The status is 503, so that clients
    /// and load balancers try another member.
    fn save_failed(detail: String) -> Self {
        let hint = "check this member's database and free disk space, or use another member";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, SAVE_FAILED_ERROR, detail, hint)
    }

    /// Returns the error for a command, a reply or a state that could not be encoded or stored.
    fn not_encoded(detail: String, hint: &str) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "not encoded", detail, hint)
    }

    /// Returns a `500` for a library error that has no specific mapping.
    pub(crate) fn unexpected(error: &dyn std::error::Error) -> Self {
        let hint = "report this as a bug in Holm";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "unforeseen", error.to_string(), hint)
    }

    /// Maps an error of the node to a status code and a hint for HTTP clients.
    fn from_error(error: &Error) -> Self {
        let detail = error.detail();
        match error {
            Error::KeyReused => Self::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "key reused",
                detail,
                "a request with this Idempotency-Key has already taken effect or begun: repeat \
                 that request unchanged to get its response, or read the state",
            ),
            Error::ClaimOver => Self::new(
                StatusCode::PRECONDITION_FAILED,
                "claim over",
                detail,
                "nothing was changed: claim the key again, and use the new token",
            ),
            Error::KeyEmpty => {
                Self::bad_request(detail, "send a non-empty key, or omit the header")
            }
            Error::TooLarge { .. } => Self::too_large(detail, "send less"),
            Error::Encode(_) => Self::not_encoded(detail, "check the state machine's serde types"),
            Error::ReplyLost => Self::not_encoded(detail, "read the state instead of retrying"),
            Error::Write(_) => Self::save_failed(detail),
            Error::Insecure => {
                Self::new(StatusCode::CONFLICT, "no secret", detail, "use encrypted links")
            }
            Error::NotLeader { .. } | Error::NotUpgraded { .. } => {
                Self::unavailable(detail, error.hint().unwrap_or_default())
            }
            Error::KeysFull { .. } | Error::SessionsFull { .. } | Error::SessionExpired => {
                Self::unavailable(detail, "try again later, or shorten idempotency_retention_s")
            }
            Error::Busy { .. } => {
                Self::unavailable(detail, "try again later, or reduce the request rate")
            }
            Error::OldMember { .. } => {
                Self::unavailable(detail, "start or upgrade this member; nothing was changed")
            }
            Error::DiskFull => Self::unavailable(
                detail,
                "free up space on its disk, or use another member; nothing was changed",
            ),
            Error::StoreFull { cause, .. } => Self::new(
                StatusCode::INSUFFICIENT_STORAGE,
                "store full",
                detail,
                format!("{}; reads and deletes still work", cause.hint()),
            )
            .with_field("cause", json!(cause))
            .with_limit(HttpLimit::StoreBytes),
            Error::Stopped { .. } => Self::unavailable(detail, "use another member"),
            Error::StateUnavailable { problem, .. } => Self::from_state_problem(problem),
            Error::Witness => Self::witness(),
            Error::NoMemberAvailable { .. } => Self::unavailable(detail, "try again"),
            Error::Rejected { .. } => Self::bad_request(detail, "correct the request"),
            Error::Unavailable { .. } | Error::Unknown { .. } => Self::unavailable(
                detail,
                "nothing was changed: try again, or use another member; GET /v1/status shows \
                 which members are reachable",
            ),
            _ => Self::unexpected(error),
        }
    }
}

impl IntoResponse for Problem {
    /// Builds the JSON error response, with the headers that its status and fields call for:
    /// `WWW-Authenticate`, `Retry-After` and the key's revision.
    fn into_response(self) -> Response {
        let revision = self.extra_fields.get("revision").and_then(Value::as_u64);
        let mut response = json_response(self.status, &self);
        if let Some(limit) = self.limit {
            response.extensions_mut().insert(LimitReached(limit));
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
        if let Some(seconds) = self.retry_after_s() {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

/// Builds a response with a JSON body, or a `500` if `body` cannot be serialized.
pub fn json_response(status: StatusCode, body: &impl serde::Serialize) -> Response {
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
            let hint = "report this as a bug in Holm";
            // `mend` is the name under which the clients of 0.1.6 read the hint.
            let detail = json!({ "error": "not encoded", "detail": error.to_string(),
                "hint": hint, "mend": hint });
            (StatusCode::INTERNAL_SERVER_ERROR, detail.to_string()).into_response()
        }
    }
}

/// Converts a wait into a value of `Retry-After`: whole seconds, rounded up, and at least 1.
pub(crate) fn retry_after_seconds(wait_ms: u64) -> u64 {
    const MILLIS_PER_SECOND: u64 = 1000;
    wait_ms.div_ceil(MILLIS_PER_SECOND).max(1)
}

pub(crate) fn index_header(index: Index) -> (HeaderName, HeaderValue) {
    (const { HeaderName::from_static(INDEX_HEADER) }, number(index.0))
}

pub(crate) fn revision_header(revision: u64) -> (HeaderName, HeaderValue) {
    (const { HeaderName::from_static(REVISION_HEADER) }, number(revision))
}

pub(crate) fn ttl_header(ttl_ms: u64) -> (HeaderName, HeaderValue) {
    (const { HeaderName::from_static(TTL_HEADER) }, number(ttl_ms))
}

/// Returns the `ETag` header for a key's revision (RFC 9110, section 8.8.3).
pub(crate) fn etag(revision: u64) -> (HeaderName, HeaderValue) {
    let tag = ["\"", itoa::Buffer::new().format(revision), "\""].concat();
    (ETAG, tag.try_into().expect("digits and quotes"))
}

/// Like `HeaderValue::from`, with one allocation fewer.
fn number(value: u64) -> HeaderValue {
    HeaderValue::from_str(itoa::Buffer::new().format(value)).expect("digits")
}
