//! The route `/v1/rendezvous/{key}`. Rendezvous hashing assigns each key to an owner member.

use super::claims::read_barrier;
use crate::http::input::{PathInput, Query};
use crate::http::{App, input};
use crate::web::response::{Problem, json_response};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::rendezvous::{Affinity, Placement, find_claim};
use serde_json::json;

/// Handles `GET /v1/rendezvous/{key}`: returns the member that owns the key, the fallback order,
/// and the holder of a claim (exclusive lease) on the key. The `island` parameter gives preference
/// to the members of that network.
pub(crate) async fn locate(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let key = input::path_name(path, Placement::KEY_BYTES_MAX)?;
    let params = [&["island"][..], &Query::READ_PARAMS].concat();
    let query = Query::parse(query.as_deref(), &params)?;
    read_barrier(&app.node, query.read_options()?).await?;

    let affinity = query.island().map_or(Affinity::None, Affinity::Island);
    let placement = app.node.placement().order(key.as_bytes(), affinity);
    let holder = find_claim(&app.node, &key);
    let holder = holder.map(|claim| json!({ "member": claim.member, "token": claim.token }));

    let body = json!({ "key": key, "owner": placement.owner(), "order": placement.order,
        "configuration": placement.index.0, "holder": holder });
    Ok(json_response(StatusCode::OK, &body))
}
