//! The handlers of `/v1/session-keys`, which list, rotate and revoke the keys that encrypt session
//! tokens.

use crate::http::headers::CommonHeaders;
use crate::http::idempotency::{Attempt, IdempotencyKey, IdempotentOperation};
use crate::http::input::{BodyInput, PathInput};
use crate::http::{App, conditions, input};
use crate::web::response::{Problem, json_response};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::cluster::error::Error;
use holm_runtime::session::SessionError;
use serde_json::json;

/// The maximum length of a key number in the path: the ten digits of a `u32`.
const NUMBER_BYTES_MAX: usize = 10;

/// Handles `GET /v1/session-keys`: returns the session keys without their key material.
pub(crate) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let node = app.node_with_timeout(input::parse_timeout(query.as_deref())?);
    let keys = node.session_keys().list().await;
    let keys =
        keys.map_err(|error| Problem::from_session_error(&error, Problem::from_read_error))?;
    Ok(json_response(StatusCode::OK, &json!({ "keys": keys })))
}

/// Handles `POST /v1/session-keys`: creates a new active key. With an idempotency key, a retry does
/// not rotate again.
pub(crate) async fn rotate(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let node = app.node_with_timeout(input::parse_timeout(query.as_deref())?);
    let idempotency_key = IdempotencyKey::from_headers(&headers)?;
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;

    // The first attempt records the number of the newest session key, so that a retry can tell
    // whether the rotation has happened.
    let keys = node.session_keys();
    let newest_number = async { keys.newest_number().await.map(u64::from) };
    let operation = IdempotentOperation::begin(
        &node,
        idempotency_key,
        &[b"rotate session keys"],
        newest_number,
    )
    .await?;

    let result = match &operation.attempt {
        Attempt::Completed(response) => return Ok(json_response(StatusCode::OK, response)),
        Attempt::Retry { baseline: newest_before } => {
            // `rotate_after` does nothing if a newer key exists, as after a successful first
            // attempt.
            keys.rotate_after(u32::try_from(*newest_before).unwrap_or(u32::MAX)).await
        }
        Attempt::First => keys.rotate().await,
    };
    let key =
        result.map_err(|error| Problem::from_session_error(&error, Problem::from_write_error))?;
    Ok(operation.complete(&json!({ "key": key })).await)
}

/// Handles `DELETE /v1/session-keys/{key}`: revokes a session key.
pub(crate) async fn revoke(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NUMBER_BYTES_MAX)?;
    let node = app.node_with_timeout(input::check_revocation(query.as_deref(), &headers, body)?);

    let key = name.parse().map_err(|_| {
        let hint = "use a key number from GET /v1/session-keys";
        Problem::bad_request(format!("`{name}` is not the number of a key"), hint)
    })?;

    let result = node.session_keys().revoke(key).await;
    result.map_err(|error| Problem::from_session_error(&error, Problem::from_write_error))?;
    Ok(json_response(StatusCode::OK, &json!({ "revoked": key })))
}

impl Problem {
    /// Converts a session key error into an HTTP error. `map_node_error` converts the errors that
    /// come from the node.
    pub(crate) fn from_session_error(
        error: &SessionError,
        map_node_error: fn(&Error) -> Self,
    ) -> Self {
        match error {
            SessionError::Node(error) => map_node_error(error),
            SessionError::UnknownKey { key } => Self::new(
                StatusCode::NOT_FOUND,
                "no such key",
                format!("there is no session key {key}"),
                "GET /v1/session-keys lists the existing keys",
            ),
            error => {
                let hint = "give all members the same secrets, and enable encrypted links";
                Self::new(StatusCode::CONFLICT, "no secret", error.detail(), hint)
            }
        }
    }
}
