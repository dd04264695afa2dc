//! What the attempts of a request prove: a definite no, or that a write may have taken effect.

use crate::client::{ClientError, ClientRequest, ClientResponse, Retry, Sent};
use axum::http::{Method, StatusCode};
use holm_server::terminal::shell_word;
use serde_json::Value;
use std::time::Duration;

/// A command's idempotency key, and the flag with which the user can pass it again.
pub(super) struct WriteKey {
    pub(super) flag: &'static str,
    pub(super) key: String,
}

/// Returns whether a member reports a missing key or a failed `expect`. The status does not tell,
/// because a proxy, a wrong path and a wrong courier name also cause a 404.
pub(super) fn is_no(response: &ClientResponse) -> bool {
    let Some(problem) = response.problem() else { return false };
    let body: Value = response.json().unwrap_or_default();

    match (response.status, problem.error.as_str()) {
        // A key that no bundle has covered may well exist in the remote cluster.
        (StatusCode::NOT_FOUND, "no such key") => body["covered"] != false,
        // Only the conflict of an `expect` names the current revisions or index.
        (StatusCode::CONFLICT, "conflict") => {
            ["revision", "keys", "index"].iter().any(|field| body.get(field).is_some())
        }
        _ => false,
    }
}

/// Returns whether a definite no also holds for the earlier attempts of a write, which have all
/// begun within `timeout`. It does if the cluster still knows their idempotency key.
pub(super) fn is_final_no(
    request: &ClientRequest,
    response: &ClientResponse,
    timeout: Duration,
) -> bool {
    /// Half of the time for which a cluster keeps a key by default.
    const TIMEOUT_MAX: Duration = Duration::from_mins(5);

    // A membership change is not one log entry, so a refusal applies only to its own attempt.
    let is_deduplicated = request.key.is_some() && !request.path.starts_with("/v1/members");
    is_deduplicated && timeout <= TIMEOUT_MAX && is_no(response)
}

/// Returns whether the attempts of a write ended without showing whether it has taken effect.
pub(super) fn is_unknown(retry: &Retry<'_>, result: &Result<ClientResponse, ClientError>) -> bool {
    match result {
        Ok(response) if response.status.is_success() => false,
        // A member can fail after the commit, for example while it encodes the reply.
        Ok(response) if response.status == StatusCode::INTERNAL_SERVER_ERROR => true,
        Ok(response) if reports_wanted_state(retry.request, response) => false,
        Err(error) if error.sent == Sent::Perhaps => true,
        // A refusal applies only to its own attempt.
        _ => retry.is_outcome_unknown(),
    }
}

/// Returns whether the command continues from this refusal, whatever earlier attempts did: `holm
/// lock` from the state of its claim, and `holm kv import --keep-existing` from the existing keys.
fn reports_wanted_state(request: &ClientRequest, response: &ClientResponse) -> bool {
    let is_import = request.path.starts_with("/v1/kv") && request.key.is_none();

    // A release may be refused because its own earlier attempt has ended the claim.
    let is_claim = request.path.starts_with("/v1/claims") && request.method != Method::DELETE;

    let is_about_state =
        matches!(response.status, StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED);
    (is_import || is_claim) && is_about_state && response.problem().is_some()
}

/// Returns the hint for a write that may have taken effect. The CLI sends a write without an
/// idempotency key only if the write is idempotent by itself.
pub(super) fn unknown_outcome_hint(write_key: Option<&WriteKey>) -> String {
    let repeat = write_key.and_then(|WriteKey { flag, key }| {
        let limit = "within idempotency_retention_s (by default 10 minutes) of its first run";
        // Without `=`, a key that starts with a dash would be taken for a flag.
        let separator = if key.starts_with('-') { '=' } else { ' ' };
        Some(format!(" {limit}, with {flag}{separator}{}", shell_word(key)?))
    });
    let repeat = repeat.unwrap_or_default();
    format!("the write may or may not have taken effect: it is safe to repeat the command{repeat}")
}
