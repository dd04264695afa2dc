//! The routes that a witness serves. Its store is always empty, so any response from the store
//! would be wrong.

use super::Context;
use crate::web::response::Problem;
use axum::http::Method;

/// The routes under `/v1/` that a witness serves to `GET` and `HEAD`.
const MONITORING_ROUTES: [&str; 4] = ["/v1/status", "/v1/cluster", "/v1/history", "/v1/members"];

/// Fails on a witness, which holds no data to respond from, unless the request only monitors the
/// cluster. `route` is the route pattern.
pub(super) fn check_route(app: &Context, method: &Method, route: &str) -> Result<(), Problem> {
    if !app.node.is_witness() {
        return Ok(());
    }

    let is_monitoring =
        !route.starts_with("/v1/") || (method.is_safe() && MONITORING_ROUTES.contains(&route));
    if is_monitoring { Ok(()) } else { Err(Problem::witness()) }
}
