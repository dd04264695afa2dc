//! The rendezvous routes. Rendezvous hashing assigns each key to an owner member, and a claim is
//! one member's exclusive lease on a key. `/v1/rendezvous/{key}` returns a key's owner and claim
//! holder. `/v1/claims/{key}` acquires, renews, shows and releases a claim on a key, and
//! `/v1/claims` lists the claims.

use crate::http::headers::CommonHeaders;
use crate::http::idempotency::{Attempt, IdempotencyKey, IdempotentOperation};
use crate::http::input::{BodyInput, PathInput, Query};
use crate::http::{App, ClientInfo, conditions, input};
use crate::routing::{ClaimOrigin, Claimant};
use crate::web::access::{ForwardedClient, Grant};
use crate::web::response::{Problem, json_response};
use axum::extract::{Extension, FromRequestParts, RawQuery, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use holm_runtime::handle::{Handle, Untyped};
use holm_runtime::rendezvous::{
    Affinity, CLAIM_TIME_MIN, Claim, ClaimError, Fence, ListedClaim, Placement, list_claims,
    renew_with_token,
};
use serde::Serialize;
use serde_json::json;
use std::convert::Infallible;
use std::time::Duration;

/// The default duration of a claim, in milliseconds.
const DEFAULT_CLAIM_MS: u64 = 10_000;
/// The fencing token that stands for no claim in the record of a release.
const NO_CLAIM: u64 = 0;
/// The maximum number of claims in one page of a listing.
const PAGE_CLAIMS_MAX: usize = 100;

/// The JSON representation of a claim.
#[derive(Debug, Serialize)]
struct ClaimView {
    key: String,
    member: u64,
    token: u64,
    left_ms: u64,
}

/// The response to a request for a claim.
#[derive(Serialize)]
struct GrantView {
    #[serde(flatten)]
    claim: ClaimView,
    renewed: bool,
}

impl ClaimView {
    /// Describes a claim (an exclusive lease on a key). The replicated state names its holder,
    /// because another member may have acquired a claim that this member has renewed.
    fn from_claim(node: &Handle, claim: &Claim<Untyped>) -> Self {
        let holder = node.holder(claim.key()).filter(|holder| holder.token == claim.token());
        Self {
            key: String::from_utf8_lossy(claim.key()).into_owned(),
            member: holder.map_or(claim.member(), |holder| holder.member),
            token: claim.token(),
            left_ms: u64::try_from(claim.remaining().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// The id of a request's client connection, or `None` if the connection can't identify one client,
/// for example because it comes from a proxy.
pub(crate) struct ClientConnection(Option<u64>);

impl<S: Sync> FromRequestParts<S> for ClientConnection {
    type Rejection = Infallible;

    /// Extracts the id of the client's connection, from a direct or a forwarded request. The id is
    /// `None` if the request came through a proxy, whose connection several clients may share.
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        const PROXY_HEADERS: [&str; 3] = ["forwarded", "via", "x-forwarded-for"];
        if PROXY_HEADERS.into_iter().any(|name| parts.headers.contains_key(name)) {
            return Ok(Self(None));
        }

        let direct = parts.extensions.get::<ClientInfo>().map(|caller| caller.connection);
        let forwarded = parts.extensions.get::<ForwardedClient>().map(|client| client.connection);
        let connection = direct.or(forwarded);
        Ok(Self(connection.filter(|id| *id != ForwardedClient::UNKNOWN_CONNECTION)))
    }
}

/// Handles `GET /v1/rendezvous/{key}`: returns, from local state, the member that owns the key by
/// rendezvous hashing, the fallback order, and the holder of a claim (exclusive lease) on the key.
/// The `island` parameter gives preference to the members of that network.
pub(crate) async fn locate(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["island", "timeout_ms"])?;
    query.timeout()?;

    let affinity = query.island().map_or(Affinity::None, Affinity::Island);
    let placement = app.node.placement().order(key.as_bytes(), affinity);
    let holder = app.node.holder(key.as_bytes());
    let holder = holder.map(|claim| json!({ "member": claim.member, "token": claim.token }));

    let body = json!({ "key": key, "owner": placement.owner(), "order": placement.order,
        "configuration": placement.index.0, "holder": holder });
    Ok(json_response(StatusCode::OK, &body))
}

/// The JSON representation of a claim in a listing.
#[derive(Serialize)]
struct ListedClaimView {
    #[serde(flatten)]
    claim: ListedClaim,
    #[serde(flatten)]
    origin: Option<ClaimOrigin>,
}

/// Handles `GET /v1/claims`: returns one page of the cluster's claims, from local state.
pub(crate) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["prefix", "after", "timeout_ms"])?;
    query.timeout()?;

    // One claim beyond the page shows that more follow.
    let mut claims = Vec::new();
    for prefix in grant.narrow(query.prefix()?)? {
        let count_max = PAGE_CLAIMS_MAX + 1 - claims.len();
        for claim in list_claims(&app.node, &prefix, query.after(), count_max) {
            let origin = app.claims.origin(&app.node, claim.key.as_bytes(), claim.token);
            claims.push(ListedClaimView { claim, origin });
        }
    }

    let more = claims.len() > PAGE_CLAIMS_MAX;
    claims.truncate(PAGE_CLAIMS_MAX);
    Ok(json_response(StatusCode::OK, &json!({ "claims": claims, "more": more })))
}

/// Handles `PUT /v1/claims/{key}`: acquires or renews a claim, this member's exclusive lease on the
/// key. The client is identified by the claim's fencing token, by its idempotency key or by its
/// connection.
pub(crate) async fn claim(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    ClientConnection(connection): ClientConnection,
    caller: Option<Extension<ClientInfo>>,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["time_ms", "token", "timeout_ms"])?;
    let duration = Duration::from_millis(query.time_ms()?.unwrap_or(DEFAULT_CLAIM_MS));
    let token = query.token()?;
    let node = app.node_with_timeout(query.timeout()?);
    let id = IdempotencyKey::from_headers(&headers)?.map(|key| key.claimant_id());
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;

    let client = Claimant { id, connection, address: caller.map(|caller| caller.address) };
    let granted = app.claims.claim(&node, key.into(), duration, client, token).await;
    let granted = granted.map_err(|error| Problem::from_claim_error(&error))?;

    let claim = ClaimView::from_claim(&node, &granted.claim);
    Ok(json_response(StatusCode::OK, &GrantView { claim, renewed: granted.is_renewal }))
}

/// Handles `GET /v1/claims/{key}`: returns this member's claim (exclusive lease) on the key, or 412
/// if there is none.
pub(crate) async fn get_claim(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    Query::parse(query.as_deref(), &["timeout_ms"])?.timeout()?;

    // The claim may have been released through another member, so the cached claim counts only if
    // the replicated state has the same fencing token.
    let token = app.node.holder(key.as_bytes()).map(|holder| holder.token);
    let claim = app.claims.get(key.as_bytes()).filter(|claim| Some(claim.token()) == token);
    let claim = claim.ok_or_else(|| Problem::from_claim_error(&ClaimError::Lost))?;
    Ok(json_response(StatusCode::OK, &ClaimView::from_claim(&app.node, &claim)))
}

/// Handles `DELETE /v1/claims/{key}`: releases a claim, an exclusive lease on the key. The claim is
/// the one with the fencing token in the parameter `token`, or else this member's.
///
/// A retry with the same idempotency key releases only the claim that the first attempt saw, and
/// succeeds if that claim has already ended.
pub(crate) async fn release(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["token", "timeout_ms"])?;
    let requested_token = query.token()?;
    let node = app.node_with_timeout(query.timeout()?);
    let idempotency_key = IdempotencyKey::from_headers(&headers)?;
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;

    // `request` describes this request, so that reuse of the idempotency key for a different
    // request is detected.
    let fingerprint = query.fingerprint();
    let request = [&b"release"[..], key.as_bytes(), fingerprint.as_bytes()];

    // The first attempt records the token of the claim that it is about to release.
    let current_token = find_token(&app, &key, requested_token);
    let token_to_record = async { Ok(current_token.unwrap_or(NO_CLAIM)) };
    let operation =
        IdempotentOperation::begin(&node, idempotency_key, &request, token_to_record).await?;
    let recorded_token = match &operation.attempt {
        Attempt::Completed(response) => return Ok(json_response(StatusCode::OK, response)),
        Attempt::Retry { baseline: token } => Some(*token),
        Attempt::First => None,
    };

    // A retry must use the recorded token, because another client may have claimed the key since
    // the first attempt released it.
    let result = release_claim(&app, &node, &key, requested_token.or(recorded_token)).await;
    let released = match (result, recorded_token) {
        (Ok(released), _) => released,
        // The claim that the first attempt saw has already ended, so the retry succeeds.
        (Err(ClaimError::Lost), Some(token)) if token != NO_CLAIM => {
            ClaimView { key, member: node.id(), token, left_ms: 0 }
        }
        (Err(error), _) => return Err(Problem::from_claim_error(&error)),
    };
    Ok(operation.complete(&json!(released)).await)
}

/// Returns the fencing token of the lease on `key` that a release would end, if there is one: the
/// lease with the `requested` token or, if none is requested, this member's lease.
fn find_token(app: &App, key: &str, requested: Option<u64>) -> Option<u64> {
    match requested {
        Some(token) => {
            let holder = app.node.holder(key.as_bytes())?;
            (holder.token == token).then_some(token)
        }
        None => app.claims.get(key.as_bytes()).map(|claim| claim.token()),
    }
}

/// Releases the claim (exclusive lease) on `key` that has the fencing `token` or, without a token,
/// this member's claim. `node` is the handle with the request's timeout.
async fn release_claim(
    app: &App,
    node: &Handle,
    key: &str,
    token: Option<u64>,
) -> Result<ClaimView, ClaimError> {
    let is_embedded = app.store.is_none();
    match (app.claims.release(node, key.as_bytes(), token).await, token) {
        // This HTTP server does not hold the claim, but the token suffices to release it. A program
        // that embeds Holm is exempt: it may hold the claim itself, and rely on its full duration.
        (Err(ClaimError::Lost), Some(token)) if !is_embedded => {
            release_with_token(node, Fence { key: key.to_owned().into(), token }).await
        }
        (released, _) => released.map(|claim| ClaimView::from_claim(node, &claim)),
    }
}

/// Releases a claim (exclusive lease) that was acquired through another member, or before a
/// restart. `fence` holds the claim's key and fencing token.
async fn release_with_token(node: &Handle, fence: Fence) -> Result<ClaimView, ClaimError> {
    // Unlike the reply to a release, the reply to a renewal tells whether the token is valid.
    let claim = renew_with_token(node, fence, CLAIM_TIME_MIN).await?;
    let view = ClaimView { left_ms: 0, ..ClaimView::from_claim(node, &claim) };
    claim.release().await?;
    Ok(view)
}

impl Problem {
    /// Converts an error of a claim (an exclusive lease on a key) into an HTTP error.
    fn from_claim_error(error: &ClaimError) -> Self {
        let detail = error.detail();
        let hint = error.hint().unwrap_or_default();
        match error {
            ClaimError::Node(error) => Self::from_write_error(error),
            // Another claim on the key is still valid.
            ClaimError::Taken { member, token, left: remaining } => {
                let remaining = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
                Self::new(StatusCode::CONFLICT, "claimed", detail, hint)
                    .with_field("member", *member)
                    .with_field("token", *token)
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
}
