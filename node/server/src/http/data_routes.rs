//! Refuses the data routes on a member without the cluster's state: a witness, or a member with
//! empty storage. Its store is empty, so any response from the store would be wrong.

use super::Context;
use super::input::Query;
use crate::web::response::Problem;
use axum::http::{Method, Uri};
use holm_runtime::handle::Handle;
use holm_runtime::health::status::{Role, Status};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The routes under `/v1/` that need no state for `GET` and `HEAD`.
const MONITORING_ROUTES: [&str; 4] = ["/v1/status", "/v1/cluster", "/v1/history", "/v1/members"];
/// The time in which founders that were started together connect to each other.
const CONNECT_TIME: Duration = Duration::from_millis(250);
/// The time in which connected founders form their cluster, including the 2.5 s of listening.
const FORMATION_TIME: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns whether a request needs the cluster's state. `route` is the route pattern.
fn needs_state(method: &Method, route: &str) -> bool {
    route.starts_with("/v1/") && !(method.is_safe() && MONITORING_ROUTES.contains(&route))
}

/// Fails if the request needs the cluster's state, and this member is the witness.
pub(super) fn check_witness(app: &Context, method: &Method, route: &str) -> Result<(), Problem> {
    if app.node.is_witness() && needs_state(method, route) {
        return Err(Problem::witness());
    }
    Ok(())
}

/// Fails if the request needs the cluster's state, and this data member has none yet.
pub(super) async fn check(
    app: &Context,
    method: &Method,
    uri: &Uri,
    route: &str,
) -> Result<(), Problem> {
    let node = &app.node;
    if !needs_state(method, route) {
        return Ok(());
    }

    // The box keeps the timer out of the future of every request.
    if node.with_status(has_state) || Box::pin(wait_for_formation(node, method, uri)).await {
        return Ok(());
    }

    let detail = format!("member {} has none of the cluster's data yet", node.id());
    Err(Problem::unavailable(
        detail,
        "try another member; `holm status` says what this one waits for",
    ))
}

const fn has_state(status: &Status) -> bool {
    status.commit > 0
}

/// Waits while the state is about to arrive, and returns whether the request may proceed. A script
/// may send its first request as soon as it has started all members.
async fn wait_for_formation(node: &Handle, method: &Method, uri: &Uri) -> bool {
    let timeout =
        Query::parse_known(uri.query(), &["timeout_ms"]).and_then(|query| query.timeout());
    let timeout = timeout.ok().flatten().unwrap_or(Duration::MAX);
    let is_imminent = |status: &Status| {
        status.leader.is_some() || status.members.iter().all(|member| member.route().is_connected())
    };

    let started_at = Instant::now();
    while !node.with_status(has_state) {
        let limit = match node.with_status(Status::role) {
            Role::Waiting | Role::Repairing | Role::Stopped => return false,
            _ if !node.with_status(is_imminent) => CONNECT_TIME,
            // A write waits for a leader by itself, within its own timeout.
            _ if !method.is_safe() => return true,
            _ => FORMATION_TIME,
        };
        if started_at.elapsed() >= limit.min(timeout) {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
