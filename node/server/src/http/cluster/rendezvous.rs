//! The route `/v1/rendezvous/{key}`. Rendezvous hashing assigns each key to an owner member.

use super::claims::read_barrier;
use crate::http::input::{PathInput, Query};
use crate::http::store::long_polls::wait_time;
use crate::http::{App, input};
use crate::limits::Slot;
use crate::web::response::{Problem, json_response};
use axum::extract::{Extension, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::rendezvous::{Affinity, Placement, find_claim, wait_for_claim_end};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Handles `GET /v1/rendezvous/{key}`: returns the member that owns the key, the fallback order,
/// and the holder of a claim (exclusive lease) on the key. The `island` parameter gives preference
/// to the members of that network. With `while_token`, the request waits for that claim's end.
pub(crate) async fn locate(
    State(app): State<App>,
    connection: Option<Extension<Arc<Slot>>>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let params = [&["island", "while_token"][..], &Query::READ_PARAMS].concat();
    let query = Query::parse(query.as_deref(), &params)?;
    let mut options = query.read_options()?;

    // At the limit on long polls, the caller learns the holder at once, and so polls.
    if let Some(token) = query.while_token()?
        && let Ok(long_poll) = app.long_polls.register_without_keys(connection.as_deref())
    {
        let time_limit = options.timeout.unwrap_or_else(|| app.node.request_timeout());
        let deadline = Instant::now() + time_limit;

        // On a long link, the final read needs more than its usual share of the time.
        let read_time = Duration::from_millis(app.node.timeouts().attempt_timeout_ms);
        let wait = wait_time(time_limit).min(time_limit - read_time.min(time_limit / 2));
        tokio::select! {
            biased;
            _ = timeout(wait, wait_for_claim_end(&app.node, &key, token)) => {}
            problem = long_poll.interruption() => return Err(problem),
        }
        options.timeout = Some(deadline.saturating_duration_since(Instant::now()));
    }
    read_barrier(&app.node, options).await?;

    let affinity = query.island().map_or(Affinity::None, Affinity::Island);
    let placement = app.node.placement().order(key.as_bytes(), affinity);
    let holder = find_claim(&app.node, &key);
    let holder = holder.map(|claim| json!({ "member": claim.member, "token": claim.token }));

    let body = json!({ "key": key, "owner": placement.owner(), "order": placement.order,
        "configuration": placement.index.0, "holder": holder });
    Ok(json_response(StatusCode::OK, &body))
}
