//! The routes for claims, which are exclusive leases on keys. `/v1/claims/{key}` acquires, renews,
//! shows and releases a claim, and `/v1/claims` lists the claims.
//!
//! A claim belongs to the client that has its fencing token. The replicated state decides each
//! request, so it does not matter which member or connection the request uses.

mod origins;

pub(in crate::http) use origins::ClaimOrigins;

use crate::http::headers::CommonHeaders;
use crate::http::idempotency::{Attempt, IdempotencyKey, IdempotentOperation};
use crate::http::input::{BodyInput, PathInput, Query};
use crate::http::{App, ClientInfo, conditions, input};
use crate::web::access::Grant;
use crate::web::response::{Problem, json_response};
use axum::extract::{Extension, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use holm_runtime::handle::read::ReadOptions;
use holm_runtime::handle::{Handle, Untyped};
use holm_runtime::rendezvous::{
    Claim, ClaimError, Fence, ListedClaim, Placement, claim_with_holder_id, find_claim,
    holder_id_of, list_claims, release_with_token, renew_with_token,
};
use holm_runtime::{Consistency, Error};
use origins::OriginView;
use serde::Serialize;
use serde_json::json;
use std::time::Duration;

/// The default duration of a claim, in milliseconds.
const DEFAULT_CLAIM_MS: u64 = 10_000;
/// The fencing token that stands for no claim in the record of a release.
const NO_CLAIM: u64 = 0;
/// The maximum number of claims in one page of a listing.
const PAGE_CLAIMS_MAX: usize = 100;

/// The JSON representation of a claim in a listing.
#[derive(Serialize)]
struct ListedClaimView {
    #[serde(flatten)]
    claim: ListedClaim,
    #[serde(flatten)]
    origin: Option<OriginView>,
}

/// Handles `GET /v1/claims`: returns one page of the cluster's claims.
pub(crate) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let params = [&["prefix", "after"][..], &Query::READ_PARAMS].concat();
    let query = Query::parse(query.as_deref(), &params)?;
    let prefixes = grant.narrow(query.prefix()?)?;
    read_barrier(&app.node, query.read_options()?).await?;

    // One claim beyond the page shows that more follow.
    let mut claims = Vec::new();
    for prefix in prefixes {
        let count_max = PAGE_CLAIMS_MAX + 1 - claims.len();
        for claim in list_claims(&app.node, &prefix, query.after(), count_max) {
            let origin = app.claim_origins.get(&app.node, &claim.key, claim.token);
            claims.push(ListedClaimView { claim, origin });
        }
    }

    let more = claims.len() > PAGE_CLAIMS_MAX;
    claims.truncate(PAGE_CLAIMS_MAX);
    Ok(json_response(StatusCode::OK, &json!({ "claims": claims, "more": more })))
}

/// Handles `GET /v1/claims/{key}`: returns the claim on the key, or 412 if there is none.
pub(crate) async fn show(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &Query::READ_PARAMS)?;

    read_barrier(&app.node, query.read_options()?).await?;
    let claim = find_claim(&app.node, &key).ok_or_else(Problem::claim_over)?;
    Ok(json_response(StatusCode::OK, &claim))
}

/// Waits until this member's claims have the consistency that a client has asked for.
pub(super) async fn read_barrier(node: &Handle, options: ReadOptions) -> Result<(), Problem> {
    let result = node.read_barrier(options).await;
    result.map_err(|error| match (&error, options.consistency) {
        (Error::Unavailable { .. }, Consistency::Linearizable) => Problem::unavailable(
            error.detail(),
            "try again, or use another member; for this member's claims, which may be stale, add \
             ?consistency=local or --consistency local",
        ),
        _ => Problem::from_read_error_at(&error, options.consistency),
    })
}

/// The result of a client's request for a claim.
struct Granted {
    claim: Claim<Untyped>,
    /// Whether the client already held the claim.
    is_renewal: bool,
}

impl Granted {
    const fn renewal(claim: Claim<Untyped>) -> Self {
        Self { claim, is_renewal: true }
    }
}

/// Handles `PUT /v1/claims/{key}`: acquires a claim, or renews the one that the fencing token or
/// the idempotency key identifies. A request with neither comes from a new client.
pub(crate) async fn claim(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    caller: Option<Extension<ClientInfo>>,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["time_ms", "token", "timeout_ms"])?;
    let duration = Duration::from_millis(query.time_ms()?.unwrap_or(DEFAULT_CLAIM_MS));
    let requested_token = query.token()?;
    let node = app.node_with_timeout(query.timeout()?);
    let holder_id = IdempotencyKey::from_headers(&headers)?.map(|key| key.claimant_id());
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;

    let result = match requested_token {
        Some(token) => {
            let fence = Fence { key: key.clone().into(), token };
            renew_with_token(&node, fence, duration).await.map(Granted::renewal)
        }
        None => acquire(&node, key.clone().into(), duration, holder_id).await,
    };
    let Granted { claim, is_renewal } =
        result.map_err(|error| Problem::from_claim_error(&error))?;

    // Only a request without a token proves that an HTTP client has acquired the claim.
    let token = claim.token();
    if requested_token.is_none() {
        app.claim_origins.record(&node, &key, token, caller.map(|caller| caller.address));
    }

    // A renewed claim may have been acquired through another member.
    let holder = node.holder(claim.key()).filter(|holder| holder.token == token);
    let member = holder.map_or(claim.member(), |holder| holder.member);

    let left_ms = u64::try_from(claim.remaining().as_millis()).unwrap_or(u64::MAX);
    let body = json!({ "key": key, "member": member, "token": token, "left_ms": left_ms,
        "renewed": is_renewal });
    Ok(json_response(StatusCode::OK, &body))
}

/// Acquires a claim on `key`, or renews the one that was acquired with the same `holder_id`.
async fn acquire(
    node: &Handle,
    key: Bytes,
    duration: Duration,
    holder_id: Option<u64>,
) -> Result<Granted, ClaimError> {
    let previous = node.holder(&key);
    let id = holder_id.unwrap_or_else(|| node.random());
    let (taken, token) = match claim_with_holder_id(node, key.clone(), duration, id).await {
        Ok(claim) => {
            let is_renewal = previous.is_some_and(|holder| holder.token == claim.token());
            return Ok(Granted { claim, is_renewal });
        }
        Err(taken @ ClaimError::Taken { token, .. }) if holder_id.is_some() => (taken, token),
        Err(error) => return Err(error),
    };

    // The state machine recognizes a holder only at the member that granted its claim. That can't
    // change, because older members must apply each entry alike.
    let fence = Fence { key, token };
    if holder_id_of(node, fence.clone()).await? != holder_id {
        return Err(taken);
    }

    match renew_with_token(node, fence, duration).await {
        Err(ClaimError::Lost) => Err(taken),
        result => result.map(Granted::renewal),
    }
}

/// Handles `DELETE /v1/claims/{key}`: releases the claim with the fencing token in the parameter
/// `token`, or responds with 412 if that claim has ended.
///
/// A retry with the same idempotency key succeeds if the claim was valid at the first attempt.
pub(crate) async fn release(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["token", "timeout_ms"])?;
    let token = query.token()?.ok_or_else(Problem::release_without_token)?;
    let node = app.node_with_timeout(query.timeout()?);
    let idempotency_key = IdempotencyKey::from_headers(&headers)?;
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;

    // The reply to a release does not tell whether the token was valid, so read the claim first.
    let result = node.read_barrier(query.read_options()?).await;
    result.map_err(|error| Problem::from_read_error(&error))?;
    let held = find_claim(&node, &key).filter(|claim| claim.token == token);

    // A program that embeds Holm may hold the claim itself, and rely on its full duration.
    let is_embedded = app.store.is_none();
    if let Some(claim) = &held
        && is_embedded
        && app.claim_origins.get(&node, &key, token).is_none()
    {
        return Err(Problem::not_granted_over_http(claim.member));
    }

    // The first attempt records whether it has found the claim, because a retry may not.
    let fingerprint = query.fingerprint();
    let request = [&b"release"[..], key.as_bytes(), fingerprint.as_bytes()];
    let found_token = held.as_ref().map_or(NO_CLAIM, |claim| claim.token);
    let baseline = async { Ok(found_token) };
    let operation = IdempotentOperation::begin(&node, idempotency_key, &request, baseline).await?;
    let first_found_token = match &operation.attempt {
        Attempt::Completed(response) => return Ok(json_response(StatusCode::OK, response)),
        Attempt::Retry { baseline } => *baseline,
        Attempt::First => found_token,
    };
    if first_found_token == NO_CLAIM {
        return Err(Problem::claim_over());
    }

    let mut released = json!({ "key": key, "token": token, "left_ms": 0 });
    if let Some(claim) = held {
        let result = release_with_token(&node, Fence { key: key.into(), token }).await;
        result.map_err(|error| Problem::from_claim_error(&error))?;
        released["member"] = claim.member.into();
    }
    Ok(operation.complete(&released).await)
}

impl Problem {
    /// Converts an error of a claim (an exclusive lease on a key) into an HTTP error.
    fn from_claim_error(error: &ClaimError) -> Self {
        let detail = error.detail();
        let hint = error.hint().unwrap_or_default();
        match error {
            ClaimError::Node(error) => Self::from_write_error(error),
            // A script would take a field `token` for its own, and act as a second holder.
            ClaimError::Taken { member, token, left: remaining } => {
                let remaining = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
                let hint =
                    format!("{hint}; a renewal needs ?token= or the claim's Idempotency-Key");
                Self::new(StatusCode::CONFLICT, "claimed", detail, hint)
                    .with_field("member", *member)
                    .with_field("holder_token", *token)
                    .with_field("left_ms", remaining)
            }
            ClaimError::Lost => {
                Self::new(StatusCode::PRECONDITION_FAILED, "claim over", detail, hint)
            }
            ClaimError::Full { .. } => Self::unavailable(detail, hint),
            // The key's length or the claim's duration is out of range.
            ClaimError::Key { .. } | ClaimError::Time { .. } => Self::bad_request(detail, hint),
            _ => Self::unexpected(error),
        }
    }

    fn claim_over() -> Self {
        Self::from_claim_error(&ClaimError::Lost)
    }

    fn release_without_token() -> Self {
        let hint = "add ?token=N, with the token that PUT /v1/claims/KEY has granted";
        Self::bad_request("a release needs the claim's token", hint)
    }

    /// Builds the refusal to release a valid claim that was acquired through `member`.
    fn not_granted_over_http(member: u64) -> Self {
        let detail = "this member has not granted the claim over HTTP since its start, so the \
                      program that embeds Holm may rely on it";
        let hint =
            format!("release it where it was acquired, at member {member}, or let it expire");
        Self::forbidden(detail, hint)
    }
}
