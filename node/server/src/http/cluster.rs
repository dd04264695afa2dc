//! The routes that do not depend on the state machine: members, snapshots, claims, session keys,
//! access tokens, monitoring and the web page.

pub(super) mod claims;
pub(super) mod members;
pub(super) mod monitoring;
mod rendezvous;
mod session_keys;
mod snapshots;
mod tokens;

use super::{App, history, page};
use axum::routing::{MethodRouter, delete, get, post};

/// Route patterns with their handlers.
type Routes = Vec<(&'static str, MethodRouter<App>)>;

pub(super) fn routes() -> Routes {
    [claim_routes(), administration_routes(), monitoring_routes(), page_routes()].concat()
}

/// The routes by which clients divide work among themselves and the members.
fn claim_routes() -> Routes {
    vec![
        ("/v1/rendezvous/{key}", get(rendezvous::locate)),
        ("/v1/claims", get(claims::list)),
        ("/v1/claims/{key}", get(claims::show).put(claims::claim).delete(claims::release)),
    ]
}

/// The routes by which operators maintain the data, the membership and the credentials.
fn administration_routes() -> Routes {
    vec![
        ("/v1/backup", get(snapshots::backup)),
        ("/v1/snapshot", post(snapshots::take)),
        ("/v1/verify", post(snapshots::verify)),
        ("/v1/members", get(members::list).post(members::change)),
        ("/v1/members/invite", post(members::invite)),
        ("/v1/transfer", post(members::transfer)),
        ("/v1/session-keys", get(session_keys::list).post(session_keys::rotate)),
        ("/v1/session-keys/{key}", delete(session_keys::revoke)),
        ("/v1/tokens/{name}", delete(tokens::revoke)),
    ]
}

/// The routes that describe this member and its cluster.
fn monitoring_routes() -> Routes {
    vec![
        ("/v1/status", get(monitoring::status)),
        ("/v1/cluster", get(monitoring::cluster)),
        ("/v1/history", get(history::samples)),
        ("/health/live", get(monitoring::live)),
        ("/health/ready", get(monitoring::ready)),
        ("/health/probe", get(monitoring::probe)),
        ("/metrics", get(monitoring::metrics)),
        ("/openapi.json", get(monitoring::openapi)),
    ]
}

/// The web page and its files. `OPTIONS /` is a health check for load balancers.
fn page_routes() -> Routes {
    vec![
        ("/", get(page::index).options(monitoring::ready_without_details)),
        ("/page.css", get(page::asset)),
        ("/page.js", get(page::asset)),
        ("/cluster.js", get(page::asset)),
        ("/picture.js", get(page::asset)),
        ("/icon.svg", get(page::asset)),
        ("/modules/{name}", get(page::asset)),
    ]
}
