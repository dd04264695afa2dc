//! The HTTP client used by the command line, the demo, the benchmark and the end-to-end tests.
//! [`Client`] sends a request to one [`Endpoint`], or retries across several endpoints until one
//! responds.

mod endpoint;
pub mod environment;
mod liveness;
mod local_tokens;
#[cfg(any(test, feature = "testing"))]
pub mod mock;
mod pools;
mod remote;
mod retry;
#[cfg(test)]
mod tests;
mod tls_hint;

pub use endpoint::Endpoint;
pub use holm_runtime::handle::remote::failover::Mode;
pub use remote::Remote;
pub use retry::Retry;
pub use tls_hint::tls_hint;

use crate::http::{BACKUP_FORMAT_HEADER, IDEMPOTENCY_HEADER, REVISION_HEADER, VALUE_BYTES_MAX};
use crate::web::access::Token;
use axum::http::header::{AUTHORIZATION, DATE, RETRY_AFTER};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use bytes::Bytes;
use holm_runtime::handle::remote::failover::{Attempt, WAIT_MAX, server_timeout};
use holm_runtime::storage::backup::TYPED_VERSION;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper_util::client::legacy::connect::capture_connection;
use local_tokens::{INSTALLED_MEMBERS, LocalToken};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pools::Pools;
use rustls::ClientConfig;
use serde::Deserialize;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// The maximum size of a response body that is buffered in memory, in bytes.
const RESPONSE_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;
/// The number of random bytes in a generated idempotency key.
const KEY_RANDOM_BYTES: usize = 16;
/// The first of the non-standard statuses with which proxies report a failed upstream.
const PROXY_STATUS_MIN: u16 = 520;

/// A client's credentials and TLS settings.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The bearer token to send with each request.
    pub token: Option<Token>,
    /// The trusted CAs and the optional client certificate. If `None`, only `http://` endpoints
    /// work.
    pub tls: Option<ClientConfig>,
}

/// An HTTP request that can be sent to any member.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    /// GET, POST, PUT or DELETE.
    pub method: Method,
    /// The percent-encoded path and the query. The client appends `timeout_ms`, unless the query
    /// begins with it.
    pub path: String,
    /// The `Idempotency-Key`, if any.
    pub key: Option<String>,
    /// The request body, which may be empty.
    pub body: Bytes,
}

/// A member's HTTP response, with any status code.
#[derive(Clone, Debug)]
pub struct ClientResponse {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The value of the `Holm-Revision` header.
    pub revision: Option<u64>,
    /// The response body.
    pub body: Bytes,
}

/// The JSON body of a member's error response.
#[derive(Deserialize)]
pub struct ErrorBody {
    /// The name of the error.
    pub error: String,
    /// A description of the problem.
    pub detail: String,
    /// The advice on how to fix the error.
    pub hint: String,
}

/// The failure of a request that received no complete response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{endpoint}: {problem}")]
pub struct ClientError {
    /// The endpoint that was tried last.
    pub endpoint: Endpoint,
    /// A description of the failure.
    pub problem: String,
    /// Whether the member may have received the request.
    pub sent: Sent,
}

/// Whether a request without a response may have reached a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The request was not sent, or the server refused the TLS handshake and did not read it.
    No,
    /// The request may have arrived, so a write may have taken effect.
    Perhaps,
}

/// An HTTP client for the Holm API, with a pool of persistent connections.
#[derive(Clone, Debug)]
pub struct Client {
    pools: Arc<Pools>,
    /// The position among a name's addresses, or `None` for the address that responded last.
    position: Option<usize>,
    token: Option<Token>,
    /// The tokens for single endpoints, if there is no `token`.
    local_tokens: Arc<[LocalToken]>,
    /// Whether TLS is configured, which `https://` endpoints require.
    has_tls: bool,
}

impl Default for Client {
    fn default() -> Self {
        Self::new()
    }
}

impl Client {
    /// Creates a client without a token or TLS.
    #[must_use]
    pub fn new() -> Self {
        Self::with(Access::default())
    }

    /// Creates a client with the given token and TLS settings.
    #[must_use]
    pub fn with(Access { token, tls }: Access) -> Self {
        let has_tls = tls.is_some();
        let pools = Arc::new(Pools::new(tls.unwrap_or_else(crate::tls::untrusting_config)));
        Self { pools, position: None, token, local_tokens: Arc::default(), has_tls }
    }

    /// Unless the client has a token, looks for those of the members on this machine to which
    /// `endpoints` belong. Each is sent only to its own member's endpoint.
    #[must_use]
    pub fn with_local_tokens(self, endpoints: &[Endpoint]) -> Self {
        if self.token.is_some() {
            return self;
        }

        let found = local_tokens::find(endpoints, ".".as_ref(), INSTALLED_MEMBERS.as_ref());
        Self { local_tokens: found.into(), ..self }
    }

    /// Returns the token that requests to `endpoint` carry.
    ///
    /// # Errors
    /// If the token would cross the network in plaintext, and the user has not written `http://`.
    pub fn token_for(&self, endpoint: &Endpoint) -> Result<Option<&Token>, ClientError> {
        let local = self.local_tokens.iter().find(|local| local.endpoint == *endpoint);
        let token = self.token.as_ref().or(local.map(|local| &local.token));
        if token.is_none() || endpoint.may_receive_token() {
            return Ok(token);
        }

        let problem = "the token would be sent unencrypted; specify a CA file with --ca, or write \
                       http:// before the endpoint if the network is trusted";
        Err(ClientError { endpoint: endpoint.clone(), problem: problem.into(), sent: Sent::No })
    }

    /// Returns a client that uses the next address of the endpoint's name with each attempt.
    fn for_attempt(&self, endpoint: &Endpoint, attempt: Attempt) -> Self {
        let position = self.pools.names.choose(endpoint.host(), attempt.repetition);
        Self { position: Some(position), ..self.clone() }
    }

    /// Returns whether another attempt at `endpoint` would go to another address.
    fn has_several_addresses(&self, endpoint: &Endpoint) -> bool {
        self.pools.names.has_several_addresses(endpoint.host())
    }

    /// Sends a request once, and waits up to `timeout` for the complete response.
    ///
    /// # Errors
    /// Fails if the member is unreachable, the connection breaks, or the timeout expires.
    pub async fn send(
        &self,
        endpoint: &Endpoint,
        request: &ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse, ClientError> {
        let http_request = self.build_request(endpoint, request, server_timeout(timeout))?;
        let start = Instant::now();
        let head = self.send_head(endpoint, http_request, timeout).await?;

        // The body gets only the time that the head has left over.
        let mut body = Vec::new();
        let response = head.stream_body(timeout, |chunk| append_limited(&mut body, chunk));
        let response =
            tokio::time::timeout(timeout.saturating_sub(start.elapsed()), response).await;
        let response = response.unwrap_or_else(|_| Err(BodyError::stalled(timeout)));
        Ok(response.map_err(|error| error.at(endpoint))?.with_streamed_body(body))
    }

    /// Sends a request once, and streams the body of a 200 response to `on_chunk`. The body of the
    /// returned response is then empty. `timeout` applies to the response head and to each chunk
    /// separately.
    ///
    /// # Errors
    /// Fails like [`send`](Self::send), or if `on_chunk` fails. `on_chunk` may have received part
    /// of the body by then.
    pub async fn fetch(
        &self,
        endpoint: &Endpoint,
        request: &ClientRequest,
        timeout: Duration,
        on_chunk: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<ClientResponse, ClientError> {
        let http_request = self.build_request(endpoint, request, server_timeout(timeout))?;
        let head = self.send_head(endpoint, http_request, timeout).await?;
        head.stream_body(timeout, on_chunk).await.map_err(|error| error.at(endpoint))
    }

    /// Sends the request to the endpoints in rotation, until one gives a final response or
    /// `timeout` expires. Broken connections, the statuses 408, 429, 502, 503 and 504, and a
    /// proxy's other server errors are retried, with exponential backoff or after `Retry-After`.
    /// While one attempt is slow, another is started. A write needs an idempotency key, so that it
    /// is not applied twice.
    ///
    /// When the time runs out, returns the most informative result. If any attempt of a write may
    /// have taken effect, that is the result of such an attempt.
    ///
    /// # Errors
    /// Fails if the attempt whose result is returned received no response.
    pub async fn send_with_retries(
        &self,
        endpoints: &[Endpoint],
        request: &ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse, ClientError> {
        Retry::new(self, endpoints, request, Mode::Request, timeout).send().await
    }

    /// Like [`send_with_retries`](Self::send_with_retries) for one endpoint, but fails at once if
    /// the endpoint is unreachable.
    #[doc(hidden)]
    pub async fn probe(
        &self,
        endpoint: &Endpoint,
        request: &ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse, ClientError> {
        Retry::new(self, std::slice::from_ref(endpoint), request, Mode::Probe, timeout).send().await
    }

    /// Builds the HTTP request, with the `timeout_ms` parameter, the idempotency key and the bearer
    /// token. Without a `server_timeout`, the member uses its own request timeout.
    fn build_request(
        &self,
        endpoint: &Endpoint,
        request: &ClientRequest,
        server_timeout: impl Into<Option<Duration>>,
    ) -> Result<Request<Full<Bytes>>, ClientError> {
        let to_error =
            |problem| ClientError { endpoint: endpoint.clone(), problem, sent: Sent::No };
        if endpoint.uses_tls() && !self.has_tls {
            return Err(to_error("no trusted CA for https://; specify a CA file with --ca".into()));
        }

        let mut uri = format!("{}{}", endpoint.url(), request.path);
        if let Some(timeout) = server_timeout.into()
            && !request.path.contains("?timeout_ms=")
        {
            let separator = if request.path.contains('?') { '&' } else { '?' };
            uri += &format!("{separator}timeout_ms={}", timeout.as_millis().max(1));
        }

        let mut builder = Request::builder().method(request.method.clone()).uri(uri);

        if let Some(key) = &request.key {
            builder = builder.header(IDEMPOTENCY_HEADER, key);
        }
        if request.path.starts_with("/v1/backup") {
            builder = builder.header(BACKUP_FORMAT_HEADER, TYPED_VERSION);
        }
        if let Some(token) = self.token_for(endpoint)? {
            let bearer = HeaderValue::try_from(format!("Bearer {}", token.reveal()));
            let mut bearer = bearer.expect("a token is ASCII");
            bearer.set_sensitive(true);
            builder = builder.header(AUTHORIZATION, bearer);
        }

        builder.body(Full::new(request.body.clone())).map_err(|error| to_error(error.to_string()))
    }

    /// Sends a request, and waits up to `timeout` for the response head and, unless the status is
    /// 200, the body.
    async fn send_head(
        &self,
        endpoint: &Endpoint,
        mut request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<Head, ClientError> {
        let names = &self.pools.names;
        let position = self.position.unwrap_or_else(|| names.choose(endpoint.host(), 0));

        let connection = capture_connection(&mut request);
        let mut is_refused = false;
        let exchange = async {
            let response = self.pools.get(position).request(request).await;
            is_refused = response.as_ref().is_err_and(|it| tls_hint::is_certificate_refusal(it));
            let (parts, body) = response.map_err(|error| format_sources(&error))?.into_parts();

            let status = parts.status;
            let retry_after = parse_retry_after(&parts.headers);
            let revision = parts.headers.get(REVISION_HEADER);
            let revision = revision.and_then(|value| value.to_str().ok()?.parse().ok());

            let (stream, body) = if status == StatusCode::OK {
                (Some(body), Bytes::new())
            } else {
                let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
                (None, body.map_err(truncated)?.to_bytes())
            };

            let response = ClientResponse { status, revision, body };
            if !response.is_transient() {
                names.prefer(endpoint.host(), position);
            }
            Ok(Head { response, retry_after, stream })
        };

        // A failed attempt is repeated at the next address, but a cancelled one is not.
        let (preference, address_count) = names.preference(endpoint.host());
        let cancellation = preference.attempt(position, address_count);
        let result = tokio::time::timeout(timeout, exchange).await;
        cancellation.dismiss();

        result.unwrap_or_else(|_| Err(no_response(timeout))).map_err(|problem| {
            // Without a connection, no part of the request can have reached the member.
            let is_connected = connection.connection_metadata().is_some();
            let sent = if is_connected && !is_refused { Sent::Perhaps } else { Sent::No };
            ClientError { endpoint: endpoint.clone(), problem: tls_hint::explain(&problem), sent }
        })
    }
}

/// A response whose body may not have been read yet.
struct Head {
    response: ClientResponse,
    retry_after: Option<Duration>,
    /// The body of a 200 response. Any other body is already in `response`.
    stream: Option<Incoming>,
}

/// The reason why a response body was not read completely.
enum BodyError {
    /// The connection broke or stalled.
    Interrupted(String),
    /// The caller rejected a chunk.
    Rejected(String),
}

impl Head {
    /// Returns the known size of the unread body, up to the most that is buffered.
    fn announced_bytes(&self) -> usize {
        let bytes = self.stream.as_ref().map_or(0, |body| body.size_hint().lower());
        usize::try_from(bytes).unwrap_or(usize::MAX).min(RESPONSE_BYTES_MAX)
    }

    /// Passes the unread body to `on_chunk`, and waits up to `timeout` for each chunk.
    async fn stream_body(
        self,
        timeout: Duration,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<ClientResponse, BodyError> {
        let Some(mut body) = self.stream else { return Ok(self.response) };

        let stalled = |_| BodyError::stalled(timeout);
        while let Some(frame) =
            tokio::time::timeout(timeout, body.frame()).await.map_err(stalled)?
        {
            let frame = frame.map_err(|error| BodyError::Interrupted(truncated(error)))?;
            // Skip frames without data, such as trailers.
            if let Some(chunk) = frame.data_ref() {
                on_chunk(chunk).map_err(BodyError::Rejected)?;
            }
        }
        Ok(self.response)
    }
}

impl BodyError {
    fn stalled(timeout: Duration) -> Self {
        Self::Interrupted(no_response(timeout))
    }

    /// Converts the error of a response from `endpoint`.
    fn at(self, endpoint: &Endpoint) -> ClientError {
        let (Self::Interrupted(problem) | Self::Rejected(problem)) = self;
        ClientError { endpoint: endpoint.clone(), problem, sent: Sent::Perhaps }
    }
}

impl ClientResponse {
    /// Returns whether the status is 503 or 504, with which a member invites a retry.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
    }

    /// Returns whether the response is a failure of a member or a proxy that a retry may overcome.
    #[doc(hidden)]
    pub fn is_transient(&self) -> bool {
        match self.status {
            StatusCode::REQUEST_TIMEOUT
            | StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => true,
            // Proxies also report a failed upstream with 500, or with statuses of their own.
            StatusCode::INTERNAL_SERVER_ERROR => self.problem().is_none(),
            status => status.as_u16() >= PROXY_STATUS_MIN && self.problem().is_none(),
        }
    }

    /// Returns the error that a member reports, or `None` for any other body, such as a proxy's.
    #[doc(hidden)]
    pub fn problem(&self) -> Option<ErrorBody> {
        self.json()
    }

    /// Sets the body that was streamed, which happens only for status 200.
    fn with_streamed_body(self, body: Vec<u8>) -> Self {
        if self.status == StatusCode::OK { Self { body: body.into(), ..self } } else { self }
    }

    /// Returns the `value` field of a counter response.
    #[doc(hidden)]
    pub fn counter(&self) -> Option<i64> {
        self.json::<serde_json::Value>()?["value"].as_i64()
    }

    /// Decodes the body as JSON, or returns `None` if the body is not a valid `T`.
    #[must_use]
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }
}

impl ClientRequest {
    /// Builds a GET request for `path`.
    #[must_use]
    pub fn get(path: impl Into<String>) -> Self {
        Self { method: Method::GET, path: path.into(), key: None, body: Bytes::new() }
    }

    fn is_write(&self) -> bool {
        !self.method.is_safe()
    }

    /// Builds a request with a random idempotency key, so that the request takes effect at most
    /// once across retries.
    #[doc(hidden)]
    pub fn idempotent(method: Method, path: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { method, path: path.into(), key: Some(random_key()), body: body.into() }
    }

    /// Builds a request that writes a key. With an `idempotency_key`, a retry does not write again.
    #[must_use]
    pub fn put(key: &str, value: impl Into<Bytes>, idempotency_key: Option<String>) -> Self {
        let path = format!("/v1/kv/{}", percent_encode(key));
        Self { method: Method::PUT, path, key: idempotency_key, body: value.into() }
    }

    /// Builds a request that deletes a key. With an `idempotency_key`, a retry does not delete
    /// again.
    #[must_use]
    pub fn delete(key: &str, idempotency_key: Option<String>) -> Self {
        let path = format!("/v1/kv/{}", percent_encode(key));
        Self { method: Method::DELETE, path, key: idempotency_key, body: Bytes::new() }
    }

    /// Builds a request that adds to a counter. With the idempotency key `key`, a retry does not
    /// add again.
    #[must_use]
    pub fn add(name: &str, by: i64, key: Option<String>) -> Self {
        let path = format!("/v1/counters/{}?add={by}", percent_encode(name));
        Self { method: Method::POST, path, key, body: Bytes::new() }
    }
}

/// Generates a random 128-bit idempotency key, in hexadecimal.
#[must_use]
pub fn random_key() -> String {
    let mut random = [0; KEY_RANDOM_BYTES];
    getrandom::fill(&mut random).expect("the system has entropy");
    base16ct::lower::encode_string(&random)
}

/// Percent-encodes a name for use as one path segment.
#[must_use]
pub fn percent_encode(name: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~').remove(b'.');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// Parses `Retry-After`, which is a number of seconds or a date (RFC 9110, section 10.2.3). A date
/// is compared with the response's `Date`, so that the client's clock does not matter.
fn parse_retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds).min(WAIT_MAX));
    }

    let date = headers.get(DATE).and_then(|date| date.to_str().ok());
    let now = date.and_then(|date| httpdate::parse_http_date(date).ok());
    let retry_at = httpdate::parse_http_date(text).ok()?;
    let delay = retry_at.duration_since(now.unwrap_or_else(SystemTime::now)).ok()?;
    Some(delay.min(WAIT_MAX))
}

/// The part of the fuzz target `server_inputs` for `Retry-After`.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz_retry_after(headers: &HeaderMap) -> bool {
    parse_retry_after(headers).inspect(|delay| assert!(*delay <= WAIT_MAX)).is_some()
}

/// Appends a chunk to a buffered response body, and fails if the body is then too large.
fn append_limited(body: &mut Vec<u8>, chunk: &[u8]) -> Result<(), String> {
    body.extend_from_slice(chunk);
    if body.len() > RESPONSE_BYTES_MAX {
        return Err(format!("the response exceeds {RESPONSE_BYTES_MAX} bytes"));
    }
    Ok(())
}

fn no_response(timeout: Duration) -> String {
    format!("no response within {timeout:.1?}")
}

fn truncated(error: impl std::fmt::Display) -> String {
    format!("the response was truncated: {error}")
}

/// Joins the messages of an error's sources. hyper's outermost error is only "client error", so
/// that message is used only if there is no source.
fn format_sources(error: &dyn std::error::Error) -> String {
    let mut cause = error.source();
    let mut messages = Vec::new();
    while let Some(error) = cause {
        messages.push(error.to_string());
        cause = error.source();
    }
    if messages.is_empty() { error.to_string() } else { messages.join(": ") }
}
