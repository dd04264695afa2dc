//! The handlers of `/v1/couriers`, and the mapping of courier errors to HTTP responses. A courier
//! exchanges keys and write requests with one air-gapped remote cluster, in files called bundles.
//!
//! A write with `of=NAME` is queued for the next bundle of the courier `NAME`. Once a bundle with
//! the remote cluster's response has been imported, `/v1/couriers/{name}/requests/{number}` returns
//! that response.

pub mod bundles;
pub mod details;
pub mod requests;

use super::counters::unexpected_reply;
use crate::http::headers::CommonHeaders;
use crate::http::idempotency::IdempotencyKey;
use crate::http::input::{BodyInput, PathInput, Query};
use crate::http::{App, NAME_BYTES_MAX, conditions, input};
use crate::json::from_json;
use crate::web::access::Grant;
use crate::web::response::{Problem, json_response};
use axum::extract::rejection::PathRejection;
use axum::extract::{Extension, Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::courier::{CourierError, Outcome, Policy, Step, StepReply, Summary};
use holm_runtime::handle::NodeInternals;
use holm_runtime::rendezvous::Fence;
use holm_runtime::store::remote::{RemoteReply, Request};
use holm_runtime::store::{Changed, Reply, Store, remote};
use holm_runtime::{Applied, Node, ProposeOptions, ReadOptions};
use holm_transport::PublicKey;
use requests::RequestEntry;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};

// The values of the `error` field that `holm courier import` handles specially.

/// The error code for a bundle from a new history of the remote cluster, as after a restore.
pub const OTHER_ORIGIN: &str = "other origin";
/// The error code for a bundle from a history that a reset has already replaced.
pub const OLD_BUNDLE: &str = "old bundle";
/// The error code for a bundle whose sender was rolled back to an earlier copy of its data.
pub const FORK: &str = "fork";
/// The error code for a reset that might replace the imported keys with an older history.
pub const MAYBE_OLDER: &str = "maybe older";
/// The error code for a bundle that was authenticated with a former key of the remote cluster.
pub const REPLACED_KEY: &str = "replaced key";

/// Handles `GET /v1/couriers`: summarizes each link to a remote cluster that the token may use.
pub(crate) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let options = Query::parse(query.as_deref(), &Query::READ_PARAMS)?.read_options()?;
    let mut couriers = read_summaries(app.store(), options).await?;
    couriers.retain(|courier| grant.allows_courier(&courier.name));
    Ok(json_response(StatusCode::OK, &json!({ "couriers": couriers })))
}

/// Reads a summary of each courier (a file-based link to an air-gapped remote cluster).
pub(crate) async fn read_summaries(
    node: &Node<Store>,
    options: ReadOptions,
) -> Result<Vec<Summary>, Problem> {
    let epoch = node.handle().system().epoch();
    let read = node.read_with(options, move |store| store.couriers().list(epoch)).await;
    Ok(read.map_err(|error| Problem::from_read_error_at(&error, options.consistency))?.value)
}

/// Returns this machine's wall clock, in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the seconds between `now_ms` and the export of the keys that `courier` has imported from
/// a remote cluster, or `None` if it has imported none.
pub(crate) fn imported_keys_age(courier: &Summary, now_ms: u64) -> Option<u64> {
    // An export precedes its import, whatever the sender's clock says.
    let exported_at_ms = courier.packed_at_ms?.min(courier.imported_at_ms.unwrap_or(u64::MAX));

    // If that time is in the future, the age is unknown. Unlike 0, the distance can fire an alert.
    Some(Duration::from_millis(now_ms.abs_diff(exported_at_ms)).as_secs())
}

/// Handles `PUT /v1/couriers/{name}`: adds a courier (a file-based link to an air-gapped remote
/// cluster), or replaces its settings if `replace=true`.
pub(crate) async fn add(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["replace", "all", "timeout_ms"])?;
    let node = app.store_with_timeout(query.timeout()?);
    let replace = query.flag("replace")?;

    // Repeating the same settings changes nothing, so the idempotency key is only validated.
    IdempotencyKey::from_headers(&headers)?;
    conditions::reject_conditional_headers(&headers)?;

    // `terms` is the courier's policy: the remote cluster's public key, and the key prefixes that
    // the remote cluster may read (`gives`) and write (`accepts`).
    let terms: Policy = from_json(&input::read_body(body)?).map_err(|error| {
        let hint = r#"send {"key":KEY,"gives":[PREFIX],"accepts":[PREFIX],"one_way":false}"#;
        Problem::bad_request(format!("invalid body: {error}"), hint)
    })?;

    // An unset shell variable yields an empty prefix, so sharing all keys needs a confirmation.
    // `apply` must not check this, because it has to replay old logs unchanged.
    let allows_all = query.flag("all")?;
    if terms.has_empty_prefix() && !allows_all {
        let hint = "specify a prefix, or add all=true to share all keys";
        return Err(Problem::bad_request("a prefix in gives or accepts is empty", hint));
    }

    // `drawn` is a random number that becomes part of the id of this courier's history. `None`: the
    // command has no idempotency key.
    let command = Step::Add { name, terms, drawn: node.random(), replace };
    propose_and_respond(&node, &command, None).await
}

/// Handles `PUT /v1/couriers/{name}/key`: replaces the remote cluster's public key.
pub(crate) async fn replace_key(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        key: PublicKey,
    }

    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let node = app.store_with_timeout(input::parse_timeout(query.as_deref())?);
    conditions::reject_conditional_headers(&headers)?;
    let Body { key } = from_json(&input::read_body(body)?).map_err(|error| {
        Problem::bad_request(format!("invalid body: {error}"), r#"send {"key":KEY}"#)
    })?;

    // Repeating the same key changes nothing, so the idempotency key is only validated.
    IdempotencyKey::from_headers(&headers)?;
    propose_and_respond(&node, &Step::ReplaceKey { name, key }, None).await
}

/// Handles `DELETE /v1/couriers/{name}`: removes a link to a remote cluster. With `force=true`, the
/// link is removed even if it has pending requests.
pub(crate) async fn remove(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["force", "timeout_ms"])?;
    let node = app.store_with_timeout(query.timeout()?);
    let force = query.flag("force")?;
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;
    let key = IdempotencyKey::from_headers(&headers)?;

    propose_and_respond(&node, &Step::Remove { name, force }, key).await
}

/// Proposes a courier command, and responds with the log index at which it was applied.
async fn propose_and_respond(
    node: &Node<Store>,
    command: &remote::Step,
    key: Option<IdempotencyKey>,
) -> Result<Response, Problem> {
    let index = propose(node, command, None, key).await?.index;
    Ok(json_response(StatusCode::OK, &json!({ "index": index.0 })))
}

/// Proposes a command for a courier (a link to a remote cluster) under an optional idempotency key,
/// and converts a failure or rejection into an HTTP error.
async fn propose(
    node: &Node<Store>,
    command: &remote::Step,
    fence: Option<Fence>,
    key: Option<IdempotencyKey>,
) -> Result<Applied<StepReply>, Problem> {
    let key = key.map(IdempotencyKey::into_bare);
    let applied = node.courier(command, fence, ProposeOptions { key, timeout: None }).await;
    let Applied { reply, index } = applied.map_err(|error| Problem::from_write_error(&error))?;
    Ok(Applied { reply: reply?, index })
}

/// Reads the cluster's epoch: the id of its history, which changes with each recovery or restore.
async fn read_epoch(node: &Node<Store>) -> Result<u64, Problem> {
    node.epoch().await.map_err(|error| Problem::from_read_error(&error))
}

impl From<CourierError> for Problem {
    /// Maps an error of a courier, which exchanges files (bundles) with an air-gapped remote
    /// cluster, to an HTTP error response with a hint.
    fn from(error: CourierError) -> Self {
        let detail: &str = &error.detail();
        let hint: &str = &error.hint().unwrap_or_default();
        let conflict = |kind, hint| Self::new(StatusCode::CONFLICT, kind, detail, hint);
        let not_found = |hint| Self::new(StatusCode::NOT_FOUND, "no such courier", detail, hint);

        match error {
            CourierError::NoSuchCourier { .. } => not_found("`holm courier list` shows the names"),
            CourierError::UnknownSender { .. } => not_found(hint),
            CourierError::Invalid { .. } => Self::bad_request(detail, hint),
            // A courier of this name exists with a different policy.
            CourierError::OtherTerms { .. } => {
                let hint = "replace only the key with `holm courier rekey`, or all settings with \
                            `holm courier add --replace`";
                conflict("conflict", hint)
            }
            CourierError::OpenRequests { .. } => conflict(
                "conflict",
                "exchange bundles first, or discard the requests with `holm courier remove --force`",
            ),
            // The courier is configured not to carry data in this direction.
            CourierError::OneWay | CourierError::OtherWay { .. } => conflict("one way", hint),
            // The remote cluster has a new history, for example after a restore.
            CourierError::OtherOrigin { .. } => {
                conflict(OTHER_ORIGIN, "if this is expected, run `holm courier import --reset`")
            }
            // The bundle belongs to a history that a reset has already replaced.
            CourierError::OldOrigin { name } => {
                conflict(OLD_BUNDLE, hint).with_field("courier", name)
            }
            CourierError::ReplacedKey { name } => {
                conflict(REPLACED_KEY, hint).with_field("courier", name)
            }
            CourierError::Forked { .. } => conflict(
                FORK,
                "run `holm courier export --whole` on the remote cluster, and \
                 `holm courier import --reset` here",
            ),
            // The bundle may be older than the data that was already imported.
            CourierError::MaybeOlder { .. } => conflict(
                MAYBE_OLDER,
                "delete the bundle, and export a new one on the remote side with --whole. \
                 Only if the new bundle is rejected in the same way, import its file with \
                 --reset --force",
            ),
            // The bundle is incremental, and builds on changes that this cluster has not imported.
            CourierError::Gap { .. } => {
                conflict("gap", "run `holm courier export --whole` on the remote cluster")
            }
            CourierError::Limit { limit, .. } => {
                Self::too_large(detail, hint).with_field("limit", limit.name())
            }
            _ => conflict("conflict", hint),
        }
    }
}

/// Queues a write for the air-gapped remote cluster `name`, to be included in the next export.
/// Responds with 202 and the request number, by which the client can fetch the result later.
pub(super) async fn enqueue(
    app: &App,
    name: String,
    request: Request,
    query: &Query,
    headers: &CommonHeaders,
) -> Result<Response, Problem> {
    if conditions::reject_conditional_headers(headers).is_err() {
        let detail = "a write through a courier can't use If-Match or If-None-Match";
        return Err(Problem::bad_request(detail, "use expect, with the remote cluster's revision"));
    }

    // The remote cluster applies requests in order, so it suffices to fence their queueing.
    let fence = query.fence()?;
    let node = app.store_with_timeout(query.timeout()?);
    let key = IdempotencyKey::from_headers(headers)?;

    // The request is tagged with this cluster's epoch, which changes with each recovery or restore.
    let command = Step::Request { name, epoch: read_epoch(&node).await?, request };
    match propose(&node, &command, fence, key).await?.reply {
        StepReply::Requested(number) => {
            Ok(json_response(StatusCode::ACCEPTED, &json!({ "request": number })))
        }
        other => Err(unexpected_reply(&other)),
    }
}

/// Handles `GET /v1/couriers/{name}/requests/{number}`: returns the result of a write that was
/// queued for an air-gapped remote cluster. Responds with 202 while the request is pending, 404 for
/// an unknown number, or 410 if the result is no longer stored.
pub(crate) async fn get_response(
    State(app): State<App>,
    path: Result<Path<(String, u64)>, PathRejection>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let hint = "use the request number returned by the write";
    let Path((name, number)) =
        path.map_err(|rejection| Problem::bad_request(rejection.body_text(), hint))?;
    let options = Query::parse(query.as_deref(), &Query::READ_PARAMS)?.read_options()?;

    let read = move |store: &Store| store.couriers().get(&name).cloned();
    let courier = app.read(options, read).await?.value?;
    if let Some(request) = courier.request(number) {
        grant.check_remote_request(request)?;
    }

    let respond = |status| Ok(json_response(status, &RequestEntry::new(&courier, number)));
    match courier.outcome(number) {
        Outcome::Open => respond(StatusCode::ACCEPTED),
        Outcome::Answered(reply) => {
            grant.check_remote_reply(&reply)?;
            respond(StatusCode::OK)
        }
        Outcome::NotMade => {
            let detail = format!("request {number} does not exist");
            Err(Problem::new(StatusCode::NOT_FOUND, "no such request", detail, hint))
        }
        Outcome::Forgotten => Err(Problem::new(
            StatusCode::GONE,
            "answer forgotten",
            format!(
                "request {number} may have been applied, but its response has expired or was lost"
            ),
            "read the affected keys on the remote cluster before retrying",
        )),
    }
}

/// Converts a remote response into the JSON body or error that a direct client of the remote
/// cluster would have received.
fn to_http_result(response: RemoteReply) -> Result<Value, Problem> {
    let success = |index: u64, revision: u64| Ok(json!({ "index": index, "revision": revision }));
    match response {
        // `Written` answers a write to one key, and `Changed` an atomic change of several keys.
        RemoteReply::Written { key, reply, index } => match reply {
            Reply::Put { revision } | Reply::Deleted { revision } => success(index, revision),
            Reply::Conflict { revision } => Err(Problem::conflict(revision)),
            Reply::Missing => Err(Problem::no_such_key(&key)),
            other => Err(unexpected_reply(&other)),
        },
        RemoteReply::Changed { changed: Changed::Applied { revision }, index } => {
            success(index, revision)
        }
        RemoteReply::Changed { changed: Changed::Conflict { revisions }, .. } => {
            Err(Problem::conflicts(&revisions))
        }
        RemoteReply::Forbidden { key } => Err(Problem::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            format!("the remote cluster does not accept `{key}` from this courier"),
            "nothing was changed: add the key's prefix to --accepts on the remote cluster",
        )),
    }
}
