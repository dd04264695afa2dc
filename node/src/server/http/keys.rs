//! `/v1/kv/{key}`.

use super::conditions::Conditions;
use super::counters::unexpected;
use super::couriers::requests;
use super::idempotency::{Key, resolved};
use super::input::{self, BodyInput, PathInput, Query};
use super::{App, KEY_BYTES_MAX};
use crate::rendezvous::{ClaimError, Fence};
use crate::web::answer::{Problem, etag, index_header, json_answer, revision_header};
use axum::extract::{RawQuery, State};
use axum::http::header::{CONTENT_RANGE, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holm_runtime::cluster::digest;
use holm_runtime::cluster::error::Error;
use holm_runtime::node::{Node, ProposeOptions};
use holm_runtime::state::answer::Applied;
use holm_runtime::state::store::remote::{Request, Write};
use holm_runtime::state::store::{Command, Reply, Store};
use serde::Serialize;
use std::borrow::Cow;
use std::time::{Duration, Instant};

pub(super) async fn read(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let key = input::name(path, KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["consistency", "at_least", "of", "timeout_ms"])?;
    let (options, of) = (query.read_options()?, query.of());
    let conditions = Conditions::of(&headers)?;
    let wanted = key.clone();
    let seen = app.node.read_with(options, move |store| {
        store.keys_of(of.as_deref()).map(|keys| keys.value(&wanted).map(Cow::into_owned))
    });
    let seen = seen.await.map_err(|error| Problem::of_read(&error))?;
    let found = seen.value?.ok_or_else(|| Problem::no_such_key(&key))?;
    let revision = found.revision;
    if !conditions.if_match(revision) {
        return Err(Problem::condition_failed(revision));
    }
    let about = [etag(revision), revision_header(revision), index_header(seen.index)];
    if !conditions.if_none_match(revision) {
        return Ok((StatusCode::NOT_MODIFIED, about).into_response());
    }
    let octets = [(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"))];
    Ok((octets, about, found.value).into_response())
}

pub(super) async fn put(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::name(path, KEY_BYTES_MAX)?;
    let known = ["expect", "claim", "token", "ttl_ms", "of", "timeout_ms"];
    let query = Query::parse(query.as_deref(), &known)?;
    let (terms, ttl_ms) = (WriteTerms::of(&query, &headers)?, query.ttl_ms()?);
    if headers.contains_key(CONTENT_RANGE) {
        let detail = "Content-Range means that the body is only part of a value";
        return Err(Problem::bad_request(detail, "send the whole value, without Content-Range"));
    }
    let value = input::value(body)?;
    let put = |expect| Write { key: key.clone(), value: Some(value.clone()), ttl_ms, expect };
    if let Some(name) = query.of() {
        let request = Request::Write(put(terms.expect));
        return Box::pin(requests::make(&app, name, request, (&query, &headers))).await;
    }
    // Other requests can use their memory while this one waits.
    drop(headers);
    let applied = terms.propose(&app, put).await?;
    match applied.reply {
        Reply::Put { revision } => {
            let mut response = changed(revision, &applied);
            response.headers_mut().extend([etag(revision)]);
            Ok(response)
        }
        Reply::Conflict { revision } => Err(terms.refusal(revision)),
        reply => Err(unexpected(&reply)),
    }
}

pub(super) async fn delete(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::name(path, KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["expect", "claim", "token", "of", "timeout_ms"])?;
    let terms = WriteTerms::of(&query, &headers)?;
    input::no_body(body)?;
    let delete = |expect| Write { key: key.clone(), value: None, ttl_ms: None, expect };
    if let Some(name) = query.of() {
        let request = Request::Write(delete(terms.expect));
        return Box::pin(requests::make(&app, name, request, (&query, &headers))).await;
    }
    let applied = terms.propose(&app, delete).await?;
    match applied.reply {
        Reply::Deleted { revision } => Ok(changed(revision, &applied)),
        // Without a value there is nothing to check (RFC 9110, section 13.2.1).
        Reply::Conflict { revision: 0 } if terms.expect.is_none() => {
            Err(Problem::no_such_key(&key))
        }
        Reply::Conflict { revision } => Err(terms.refusal(revision)),
        Reply::Missing => Err(Problem::no_such_key(&key)),
        reply => Err(unexpected(&reply)),
    }
}

/// The terms of a change: when it may be made, and how long to try.
struct WriteTerms {
    /// The revision that the key must have, by the query.
    expect: Option<u64>,
    conditions: Conditions,
    fence: Option<Fence>,
    key: Option<Key>,
    timeout: Option<Duration>,
}

impl WriteTerms {
    fn of(query: &Query, headers: &HeaderMap) -> Result<Self, Problem> {
        let (expect, fence) = (query.expect()?, query.fence()?);
        let (key, timeout) = (Key::of(headers)?, query.timeout()?);
        Ok(Self { expect, conditions: Conditions::of(headers)?, fence, key, timeout })
    }

    /// Proposes `change`, a compare-and-set that gets the revision to expect.
    ///
    /// If several revisions meet the conditions, the change is first refused and then tried again
    /// with the revision that the refusal has named. Each attempt derives its idempotency key from
    /// the request's, so a retried request goes through the same attempts with the same results.
    async fn propose(
        &self,
        app: &App,
        change: impl Fn(Option<u64>) -> Write,
    ) -> Result<Applied<Reply>, Problem> {
        let begun = Instant::now();
        let node = app.waiting(self.timeout);
        let key = resolved(&node, self.key.as_ref()).await?;
        let guess = self.conditions.guess(self.expect);
        let mut expect = if self.conditions.are_none() { self.expect } else { Some(guess) };
        let mut options = ProposeOptions { key: key.clone(), timeout: self.timeout };
        for attempt in 1_u64.. {
            let proposed = propose(change(expect), &node, self.fence.clone(), options);
            let applied = proposed.await.map_err(|error| Problem::of_write(&error))?;
            let Reply::Conflict { revision } = applied.reply else { return Ok(applied) };
            if !self.allows(revision) {
                return Ok(applied);
            }
            expect = Some(revision);
            let timeout = node.request_timeout().checked_sub(begun.elapsed()).ok_or_else(|| {
                let detail = "others changed the key at each attempt";
                Problem::unavailable(detail, "nothing was changed: try again")
            })?;
            let next = |key| digest::of(&[b"holm attempt", key, &attempt.to_le_bytes()]);
            let key = key.as_ref().map(|key| Bytes::copy_from_slice(&next(key)));
            options = ProposeOptions { key, timeout: Some(timeout) };
        }
        unreachable!("the time-out comes first")
    }

    /// Whether the change may be made to a key with this revision.
    fn allows(&self, revision: u64) -> bool {
        self.expect.is_none_or(|expect| expect == revision) && self.conditions.hold(revision)
    }

    /// The answer if the key has this revision, which is not allowed.
    fn refusal(&self, revision: u64) -> Problem {
        match self.expect {
            Some(expect) if expect != revision => Problem::conflict(revision),
            _ => Problem::condition_failed(revision),
        }
    }
}

async fn propose(
    write: Write,
    node: &Node<Store>,
    fence: Option<Fence>,
    options: ProposeOptions,
) -> Result<Applied<Reply>, Error> {
    if let Some(change) = write.expiring() {
        let Applied { reply, index } =
            Box::pin(node.change_fenced(fence, &change, options)).await?;
        return Ok(Applied { reply: reply.of_one_put(), index });
    }
    let Write { key, value, expect, .. } = write;
    let command = match value {
        Some(value) => Command::Put { key, value, expect },
        None => Command::Delete { key, expect },
    };
    let Some(fence) = fence else { return node.propose_with(command, options).await };
    Box::pin(node.propose_fenced(fence, command, options)).await.map_err(|error| match error {
        ClaimError::Node(error) => error,
        _ => Error::ClaimOver,
    })
}

/// The answer to a change. The order of the fields is that of the JSON.
#[derive(Serialize)]
struct ChangeAnswer {
    index: u64,
    revision: u64,
}

pub(super) fn changed<R>(revision: u64, applied: &Applied<R>) -> Response {
    let body = ChangeAnswer { index: applied.index.0, revision };
    let mut response = json_answer(StatusCode::OK, &body);
    response.headers_mut().extend([revision_header(revision)]);
    response
}
