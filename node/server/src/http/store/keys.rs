//! The handlers of `/v1/kv/{key}`, which read, write, renew and delete one key.

use super::counters::unexpected_reply;
use super::couriers;
use super::couriers::details::missing_key;
use crate::http::conditions::Conditions;
use crate::http::headers::{CommonHeaders, Header};
use crate::http::idempotency::IdempotencyKey;
use crate::http::input::{BodyInput, PathInput, Query};
use crate::http::{App, KEY_BYTES_MAX, input};
use crate::web::response::{
    Problem, etag, index_header, json_response, revision_header, ttl_header,
};
use axum::extract::{RawQuery, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holm_runtime::Applied;
use holm_runtime::cluster::error::Error;
use holm_runtime::handle::{Node, NodeInternals, ProposeOptions};
use holm_runtime::rendezvous::{ClaimError, Fence};
use holm_runtime::store::remote::{Request, Write};
use holm_runtime::store::{Command, Put, Renewal, RenewalReply, Reply, Store, Transaction};
use holm_state::digest;
use serde::Serialize;
use std::borrow::Cow;
use std::time::{Duration, Instant};

/// Handles `GET /v1/kv/{key}`: returns the value with its remaining TTL and with its revision as
/// the ETag, honouring `If-Match` and `If-None-Match`.
pub(crate) async fn read(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    method: Method,
    headers: CommonHeaders,
) -> Result<Response, Problem> {
    let key = input::path_name(path, KEY_BYTES_MAX)?;
    let query = Query::parse(
        query.as_deref(),
        &["consistency", "at_least", "max_staleness_ms", "of", "timeout_ms"],
    )?;
    let options = query.read_options()?;
    let courier = query.courier();
    let conditions = Conditions::from_headers(&headers)?;

    let read_result = app.read_within_budget(options, move |store, demand| {
        // Keys imported from a remote cluster (through a courier) never have a TTL.
        let expiry = if courier.is_none() { store.expires_at(&key) } else { None };

        // With `of=NAME`, read the keys imported from the air-gapped remote cluster `NAME`.
        let entry = store.keys_of(courier.as_deref())?.value(&key).map(Cow::into_owned);
        let entry = entry.ok_or_else(|| missing_key(store, courier.as_deref(), &key))?;
        demand.add_value(&entry.value);
        Ok::<_, Problem>((entry, expiry))
    });
    let (read_result, allocation) = read_result.await?;
    let (entry, expiry) = read_result.value?;

    let revision = entry.revision;
    if !conditions.if_match(revision) {
        return Err(Problem::condition_failed(revision));
    }

    let mut response = if conditions.if_none_match(revision) {
        // A large value comes from the allocation, which keeps its memory reserved until it's sent.
        let value = allocation.into_value().unwrap_or(entry.value);
        let content_type = [(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"))];
        (content_type, value).into_response()
    } else if method == Method::HEAD {
        // The router would add the length of the empty body, but only the value's length is allowed
        // (RFC 9110, section 8.6).
        let length = [(CONTENT_LENGTH, HeaderValue::from(entry.value.len()))];
        (StatusCode::NOT_MODIFIED, length).into_response()
    } else {
        StatusCode::NOT_MODIFIED.into_response()
    };

    let headers = response.headers_mut();
    headers.extend([etag(revision), revision_header(revision), index_header(read_result.index)]);

    // A renewal keeps the ETag, so a 304 response carries the TTL too.
    if let Some(expiry) = expiry {
        headers.extend([ttl_header(app.ttl_ms(expiry))]);
    }
    Ok(response)
}

/// Handles `PUT /v1/kv/{key}`: writes the value. With `of=NAME`, queues the write for the
/// air-gapped remote cluster `NAME` instead.
pub(crate) async fn put(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::path_name(path, KEY_BYTES_MAX)?;
    let allowed_params = ["expect", "claim", "token", "ttl_ms", "keep_ttl", "of", "timeout_ms"];
    let query = Query::parse(query.as_deref(), &allowed_params)?;
    let write_options = WriteOptions::from_request(&query, &headers)?;
    let ttl_ms = query.ttl_ms()?;
    if headers.contains(Header::ContentRange) {
        let detail = "partial writes with Content-Range are not supported";
        return Err(Problem::bad_request(detail, "send the whole value, without Content-Range"));
    }

    let value = input::read_body(body)?;
    let put = |expect| Write { key: key.clone(), value: Some(value.clone()), ttl_ms, expect };

    let keeps_ttl = query.flag("keep_ttl")?;
    if keeps_ttl {
        query.reject_courier("keep_ttl")?;
        if ttl_ms.is_some() {
            let detail = "both ttl_ms and keep_ttl are given";
            return Err(Problem::bad_request(detail, "specify only one of them"));
        }
    }

    if let Some(name) = query.courier() {
        let request = Request::Write(put(write_options.expect));
        return Box::pin(couriers::enqueue(&app, name, request, &query, &headers)).await;
    }

    // Free the headers' memory before waiting for the commit.
    drop(headers);

    let to_operation = if keeps_ttl { KeyWrite::KeepTtl } else { KeyWrite::Plain };
    let applied = write_options.propose(&app, |expect| to_operation(put(expect))).await?;
    match applied.reply {
        Reply::Put { revision } => Ok(put_response(revision, &applied)),
        Reply::Conflict { revision } => Err(write_options.precondition_error(revision)),
        reply => Err(unexpected_reply(&reply)),
    }
}

/// Handles `PATCH /v1/kv/{key}`: restarts the key's TTL, and keeps its value and revision.
pub(crate) async fn renew(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::path_name(path, KEY_BYTES_MAX)?;
    let allowed_params = ["ttl_ms", "expect", "claim", "token", "of", "timeout_ms"];
    let query = Query::parse(query.as_deref(), &allowed_params)?;
    query.reject_courier("a renewal")?;
    let write_options = WriteOptions::from_request(&query, &headers)?;

    let hint = "PATCH only renews a TTL: specify ttl_ms and no body, or write a value with PUT";
    if !input::read_body(body)?.is_empty() {
        return Err(Problem::bad_request("this request takes no body", hint));
    }
    let ttl_ms = query.ttl_ms()?.ok_or_else(|| Problem::bad_request("ttl_ms is missing", hint))?;

    let renewal = |expect| {
        let mut renewal = Renewal::new(key.clone(), ttl_ms);
        renewal.expect = expect;
        KeyWrite::Renewal(renewal)
    };
    let applied = write_options.propose(&app, renewal).await?;
    match applied.reply {
        Reply::Put { revision } => Ok(put_response(revision, &applied)),
        reply => Err(write_options.rejection(&key, &reply)),
    }
}

/// Handles `DELETE /v1/kv/{key}`: deletes the key. With `of=NAME`, queues the deletion for the
/// air-gapped remote cluster `NAME` instead.
pub(crate) async fn delete(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::path_name(path, KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["expect", "claim", "token", "of", "timeout_ms"])?;
    let write_options = WriteOptions::from_request(&query, &headers)?;
    input::require_empty_body(body)?;

    let delete = |expect| Write { key: key.clone(), value: None, ttl_ms: None, expect };
    if let Some(name) = query.courier() {
        let request = Request::Write(delete(write_options.expect));
        return Box::pin(couriers::enqueue(&app, name, request, &query, &headers)).await;
    }

    let applied = write_options.propose(&app, |expect| KeyWrite::Plain(delete(expect))).await?;
    match applied.reply {
        Reply::Deleted { revision } => Ok(WriteResponse::new(revision, &applied).into_response()),
        reply => Err(write_options.rejection(&key, &reply)),
    }
}

/// The preconditions, idempotency key and timeout of a write to one key.
struct WriteOptions {
    /// The revision that the key must have, from the `expect` parameter.
    expect: Option<u64>,
    conditions: Conditions,
    fence: Option<Fence>,
    key: Option<IdempotencyKey>,
    timeout: Option<Duration>,
}

impl WriteOptions {
    fn from_request(query: &Query, headers: &CommonHeaders) -> Result<Self, Problem> {
        Ok(Self {
            expect: query.expect()?,
            fence: query.fence()?,
            key: IdempotencyKey::from_headers(headers)?,
            timeout: query.timeout()?,
            conditions: Conditions::from_headers(headers)?,
        })
    }

    /// Proposes a write, as a compare-and-set if the request has preconditions. `build_write`
    /// builds the write for a given expected revision.
    ///
    /// A compare-and-set expects exactly one revision, but headers such as `If-Match: *` allow
    /// several. In that case, the first attempt is made to fail, which reveals the key's revision,
    /// and the next attempt expects that revision. Each attempt derives its idempotency key from
    /// the request's, so a retried request repeats the same attempts with the same results.
    async fn propose(
        &self,
        app: &App,
        build_write: impl Fn(Option<u64>) -> KeyWrite,
    ) -> Result<Applied<Reply>, Problem> {
        let started = Instant::now();
        let node = app.store_with_timeout(self.timeout);
        let key = self.key.clone().map(IdempotencyKey::into_bare);

        let initial_revision = self.conditions.initial_revision(self.expect);
        let mut expect =
            if self.conditions.is_empty() { self.expect } else { Some(initial_revision) };
        let mut options = ProposeOptions { key: key.clone(), timeout: self.timeout };

        for attempt in 1_u64.. {
            let applied = build_write(expect).propose(&node, self.fence.clone(), options).await?;

            // A conflict reports the key's actual revision. If that revision satisfies the
            // preconditions, retry with it. Otherwise the conflict is final.
            let Reply::Conflict { revision } = applied.reply else { return Ok(applied) };
            if !self.allows(revision) {
                return Ok(applied);
            }

            expect = Some(revision);
            let Some(timeout) = node.handle().request_timeout().checked_sub(started.elapsed())
            else {
                let detail = "the key was modified concurrently during every attempt";
                return Err(Problem::unavailable(detail, "nothing was changed: try again"));
            };

            // The next attempt is a different command, so it can't reuse the idempotency key.
            let derive_key =
                |key| digest::hash_parts(&[b"holm attempt", key, &attempt.to_le_bytes()]);
            let attempt_key = key.as_ref().map(|key| Bytes::copy_from_slice(&derive_key(key)));
            options = ProposeOptions { key: attempt_key, timeout: Some(timeout) };
        }
        unreachable!("the timeout ends the loop first")
    }

    /// Returns whether a key at `revision` satisfies both `expect` and the conditional headers.
    fn allows(&self, revision: u64) -> bool {
        self.expect.is_none_or(|expect| expect == revision) && self.conditions.are_met(revision)
    }

    /// Builds the error for a rejected operation that requires `key` to exist.
    fn rejection(&self, key: &str, reply: &Reply) -> Problem {
        match *reply {
            // A missing key is a 404 even with conditional headers (RFC 9110, section 13.2.1).
            Reply::Conflict { revision: 0 } if self.expect.is_none() => Problem::no_such_key(key),
            Reply::Conflict { revision } => self.precondition_error(revision),
            Reply::Missing => Problem::no_such_key(key),
            _ => unexpected_reply(reply),
        }
    }

    /// Builds the error for a key whose `revision` fails the preconditions: 409 for `expect`, and
    /// 412 for a conditional header.
    fn precondition_error(&self, revision: u64) -> Problem {
        match self.expect {
            Some(expect) if expect != revision => Problem::conflict(revision),
            _ => Problem::condition_failed(revision),
        }
    }
}

/// An operation on one key.
enum KeyWrite {
    Plain(Write),
    /// A write of a value that keeps the key's expiry time.
    KeepTtl(Write),
    Renewal(Renewal),
}

impl KeyWrite {
    /// Proposes the operation, and returns the reply of the equivalent [`Command`].
    /// With a `fence`, the operation applies only while the lease that the fence names is valid.
    async fn propose(
        self,
        node: &Node<Store>,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<Reply>, Problem> {
        let to_problem = |error| Problem::from_write_error(&error);
        match self {
            Self::Plain(write) => {
                propose_write(write, node, fence, options).await.map_err(to_problem)
            }
            Self::KeepTtl(Write { key, value, expect, .. }) => {
                // Only a transaction can keep a TTL, so the write becomes a transaction on one key.
                let mut transaction = Transaction::default();
                if let Some(revision) = expect {
                    transaction.change.expect.insert(key.clone(), revision);
                }
                let put = Put { value: value.unwrap_or_default(), ttl_ms: None };
                transaction.change.put.insert(key.clone(), put);
                transaction.keep_ttl.insert(key);

                let proposal = Box::pin(node.transact(&transaction, fence, options));
                let Applied { reply, index } = proposal.await.map_err(to_problem)?;
                Ok(Applied { reply: reply.changed.into_put_reply(), index })
            }
            Self::Renewal(renewal) => {
                let proposal = Box::pin(node.renew_key(&renewal, fence, options));
                let Applied { reply, index } = proposal.await.map_err(to_problem)?;

                let reply = match reply {
                    RenewalReply::Renewed { revision } => Reply::Put { revision },
                    RenewalReply::Conflict { revision } => Reply::Conflict { revision },
                    RenewalReply::Missing => Reply::Missing,
                    RenewalReply::Permanent => {
                        let detail = format!("the key `{}` is permanent", renewal.key);
                        let hint = "nothing was changed: write the key again with a TTL";
                        return Err(Problem::new(StatusCode::CONFLICT, "no ttl", detail, hint));
                    }
                    reply => return Err(unexpected_reply(&reply)),
                };
                Ok(Applied { reply, index })
            }
        }
    }
}

/// Proposes a single-key write. With a `fence`, the write applies only while the claim (exclusive
/// lease) that the fence names is valid. A write with a TTL is proposed as a multi-key change,
/// because only that command supports expiry.
async fn propose_write(
    write: Write,
    node: &Node<Store>,
    fence: Option<Fence>,
    options: ProposeOptions,
) -> Result<Applied<Reply>, Error> {
    if let Some(change) = write.to_ttl_change() {
        let transaction = Transaction::from(change);
        let Applied { reply, index } =
            Box::pin(node.transact(&transaction, fence, options)).await?;
        return Ok(Applied { reply: reply.changed.into_put_reply(), index });
    }

    let Write { key, value, expect, .. } = write;
    let command = match value {
        Some(value) => Command::Put { key, value, expect },
        None => Command::Delete { key, expect },
    };
    propose_command(node, command, fence, options).await
}

/// Proposes `command`. With a `fence`, it applies only while that claim is valid.
pub(super) async fn propose_command(
    node: &Node<Store>,
    command: Command,
    fence: Option<Fence>,
    options: ProposeOptions,
) -> Result<Applied<Reply>, Error> {
    let Some(fence) = fence else { return node.propose_with(command, options).await };
    Box::pin(node.propose_fenced(fence, command, options)).await.map_err(|error| match error {
        ClaimError::Node(error) => error,
        // Any other error means that the claim named by the fence has ended.
        _ => Error::ClaimOver,
    })
}

/// The JSON response to a successful write. The fields are serialized in this order.
#[derive(Serialize)]
pub(crate) struct WriteResponse {
    index: u64,
    revision: u64,
    /// The number of keys that a prefix deletion removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) deleted: Option<u64>,
    /// A notice that the request probably did less than the client intended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl WriteResponse {
    pub(crate) const fn new<R>(revision: u64, applied: &Applied<R>) -> Self {
        Self { index: applied.index.0, revision, deleted: None, warning: None }
    }
}

impl IntoResponse for WriteResponse {
    fn into_response(self) -> Response {
        let mut response = json_response(StatusCode::OK, &self);
        let (name, revision) = revision_header(self.revision);
        response.headers_mut().insert(name, revision);
        response
    }
}

/// Builds the 200 response to a write or a renewal, with the ETag of the key's value.
fn put_response(revision: u64, applied: &Applied<Reply>) -> Response {
    let mut response = WriteResponse::new(revision, applied).into_response();
    let (name, tag) = etag(revision);
    response.headers_mut().insert(name, tag);
    response
}
