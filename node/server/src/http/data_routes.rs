//! Refuses the data routes on a member without the cluster's state: a witness, or a member with
//! empty storage. Its store is empty, so any response from the store would be wrong.

use super::Context;
use crate::web::response::Problem;
use axum::http::Method;
use holm_runtime::cluster::status::{Role, Status};
use holm_runtime::handle::Handle;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The routes under `/v1/` that need no state for `GET` and `HEAD`.
const MONITORING_ROUTES: [&str; 4] = ["/v1/status", "/v1/cluster", "/v1/history", "/v1/members"];
/// The time in which founders that were started together connect to each other.
const CONNECT_TIME: Duration = Duration::from_millis(250);
/// The time in which connected founders form their cluster, including the 2.5 s of listening.
const FORMATION_TIME: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Fails if the request needs the cluster's state, and this member has none. `route` is the route
/// pattern.
pub(super) async fn check(app: &Context, method: &Method, route: &str) -> Result<(), Problem> {
    let node = &app.node;
    if !route.starts_with("/v1/") || (method.is_safe() && MONITORING_ROUTES.contains(&route)) {
        return Ok(());
    }
    if node.is_witness() {
        return Err(Problem::witness());
    }

    // The box keeps the timer out of the future of every request.
    if node.with_status(has_state) || Box::pin(wait_for_formation(node)).await {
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

/// Waits while the state is about to arrive, and returns whether it has. A script may send its
/// first request as soon as it has started all members.
async fn wait_for_formation(node: &Handle) -> bool {
    let time_limit = |status: &Status| {
        let all_connected = status.members.iter().all(|member| member.route().is_connected());
        match status.role() {
            Role::Waiting | Role::Repairing | Role::Stopped => Duration::ZERO,
            _ if all_connected || status.leader.is_some() => FORMATION_TIME,
            _ => CONNECT_TIME,
        }
    };

    let started_at = Instant::now();
    while !node.with_status(has_state) {
        if started_at.elapsed() >= node.with_status(time_limit) {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
