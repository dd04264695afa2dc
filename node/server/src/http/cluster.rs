//! The routes that do not depend on the state machine: members, snapshots, claims, session keys,
//! monitoring and the web page.

pub(super) mod members;
pub(super) mod monitoring;
mod rendezvous;
mod session_keys;
mod snapshots;

use super::{App, history, page};
use axum::routing::{MethodRouter, delete, get, post};
use holm_runtime::courier::Summary;
use holm_runtime::store::StoreUsage;
use holm_runtime::{ReadOptions, StateMachine};
use std::pin::Pin;

pub(super) type Summaries<'a> = Pin<Box<dyn Future<Output = Vec<Summary>> + Send + 'a>>;

/// The store's part of the status and the metrics.
pub(crate) trait StoreMonitor: Send + Sync {
    fn usage(&self) -> StoreUsage;

    /// Summarizes the couriers. The list is empty if the read fails.
    fn couriers(&self, options: ReadOptions) -> Summaries<'_>;
}

pub(super) fn routes<S: StateMachine>() -> Vec<(&'static str, MethodRouter<App<S>>)> {
    vec![
        ("/v1/backup", get(snapshots::backup::<S>)),
        ("/v1/snapshot", post(snapshots::take::<S>)),
        ("/v1/verify", post(snapshots::verify::<S>)),
        ("/v1/rendezvous/{key}", get(rendezvous::locate::<S>)),
        ("/v1/claims", get(rendezvous::list::<S>)),
        (
            "/v1/claims/{key}",
            get(rendezvous::get_claim::<S>)
                .put(rendezvous::claim::<S>)
                .delete(rendezvous::release::<S>),
        ),
        ("/v1/members", get(members::list::<S>).post(members::change::<S>)),
        ("/v1/members/invite", post(members::invite::<S>)),
        ("/v1/transfer", post(members::transfer::<S>)),
        ("/v1/session-keys", get(session_keys::list::<S>).post(session_keys::rotate::<S>)),
        ("/v1/session-keys/{key}", delete(session_keys::revoke::<S>)),
        ("/v1/status", get(monitoring::status::<S>)),
        ("/v1/cluster", get(monitoring::cluster::<S>)),
        ("/v1/history", get(history::samples::<S>)),
        ("/health/live", get(monitoring::live)),
        ("/health/ready", get(monitoring::ready::<S>)),
        ("/health/probe", get(monitoring::probe::<S>)),
        ("/metrics", get(monitoring::metrics::<S>)),
        ("/openapi.json", get(monitoring::openapi::<S>)),
        ("/", get(page::index::<S>).options(monitoring::ready_without_details::<S>)),
        ("/page.css", get(page::asset)),
        ("/page.js", get(page::asset)),
        ("/cluster.js", get(page::asset)),
        ("/picture.js", get(page::asset)),
        ("/icon.svg", get(page::asset)),
        ("/modules/{name}", get(page::asset)),
    ]
}
