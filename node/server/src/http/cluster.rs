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

pub(super) fn routes() -> Vec<(&'static str, MethodRouter<App>)> {
    vec![
        ("/v1/backup", get(snapshots::backup)),
        ("/v1/snapshot", post(snapshots::take)),
        ("/v1/verify", post(snapshots::verify)),
        ("/v1/rendezvous/{key}", get(rendezvous::locate)),
        ("/v1/claims", get(claims::list)),
        ("/v1/claims/{key}", get(claims::show).put(claims::claim).delete(claims::release)),
        ("/v1/members", get(members::list).post(members::change)),
        ("/v1/members/invite", post(members::invite)),
        ("/v1/transfer", post(members::transfer)),
        ("/v1/session-keys", get(session_keys::list).post(session_keys::rotate)),
        ("/v1/session-keys/{key}", delete(session_keys::revoke)),
        ("/v1/tokens/{name}", delete(tokens::revoke)),
        ("/v1/status", get(monitoring::status)),
        ("/v1/cluster", get(monitoring::cluster)),
        ("/v1/history", get(history::samples)),
        ("/health/live", get(monitoring::live)),
        ("/health/ready", get(monitoring::ready)),
        ("/health/probe", get(monitoring::probe)),
        ("/metrics", get(monitoring::metrics)),
        ("/openapi.json", get(monitoring::openapi)),
        ("/", get(page::index).options(monitoring::ready_without_details)),
        ("/page.css", get(page::asset)),
        ("/page.js", get(page::asset)),
        ("/cluster.js", get(page::asset)),
        ("/picture.js", get(page::asset)),
        ("/icon.svg", get(page::asset)),
        ("/modules/{name}", get(page::asset)),
    ]
}
