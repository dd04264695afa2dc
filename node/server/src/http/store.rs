//! The routes of the built-in store: keys, counters and couriers.

pub(super) mod changes;
pub(super) mod counters;
pub mod couriers;
pub(super) mod cursor;
pub(super) mod keys;
pub(super) mod long_polls;
mod page_body;
pub(super) mod selection;
pub(super) mod transactions;

use super::App;
use axum::extract::DefaultBodyLimit;
use axum::routing::{MethodRouter, get, post, put};
use couriers::{bundles, details};
use holm_runtime::courier::CHUNK_BYTES_MAX;

pub(super) fn routes() -> Vec<(&'static str, MethodRouter<App>)> {
    vec![
        ("/v1/counters", get(counters::list).delete(counters::delete_prefix)),
        ("/v1/counters/{name}", get(counters::read).post(counters::add).delete(counters::delete)),
        ("/v1/kv", get(changes::changes).post(transactions::apply).delete(transactions::delete)),
        ("/v1/kv/{key}", get(keys::read).put(keys::put).patch(keys::renew).delete(keys::delete)),
        ("/v1/couriers", get(couriers::list)),
        ("/v1/couriers/{name}", get(details::read).put(couriers::add).delete(couriers::remove)),
        ("/v1/couriers/{name}/key", put(couriers::replace_key)),
        ("/v1/couriers/{name}/requests", get(couriers::requests::list)),
        ("/v1/couriers/{name}/requests/{number}", get(couriers::get_response)),
        ("/v1/couriers/{name}/bundle", get(bundles::export)),
        ("/v1/bundles/packed", post(bundles::record_full_export)),
        ("/v1/bundles/pieces", post(bundles::import).layer(DefaultBodyLimit::max(CHUNK_BYTES_MAX))),
    ]
}

/// Returns whether `path` is among or below the store's routes.
pub(super) fn owns_path(path: &str) -> bool {
    let resource = path.strip_prefix("/v1/").and_then(|rest| rest.split('/').next());
    matches!(resource, Some("bundles" | "counters" | "couriers" | "kv"))
}
