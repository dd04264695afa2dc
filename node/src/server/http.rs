//! The HTTP interface of a member: the routes of [`router`], behind a [`Gate`] that checks access
//! and limits. Any member answers any request. docs/http.md describes the interface for users.

mod apply;
mod backup;
mod body;
mod changes;
mod conditions;
mod counters;
pub(in crate::server) mod couriers;
mod direct;
mod gate;
mod history;
mod host;
mod idempotency;
mod input;
mod keys;
mod members;
mod metrics;
mod observe;
mod once;
mod openapi;
pub(in crate::server) mod page;
mod rendezvous;
mod repairing;
mod session_keys;
mod shares;
mod since;
mod waits;

use crate::rendezvous::http::ClaimCache;
pub use crate::web::answer::{INDEX_HEADER, RETRY_AFTER_S, REVISION_HEADER};
use crate::web::answer::{Limited, NO_STORE, Problem};
pub(in crate::server) use direct::Direct;
pub(in crate::server) use gate::Caller;
pub use gate::{Gate, Guarded};
use holm_runtime::node::Node;
use holm_runtime::state::store::Store;
pub(in crate::server) use host::KnownHosts;
pub(in crate::server) use repairing::Repairing;

use axum::Router;
use axum::extract::{DefaultBodyLimit, MatchedPath, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{MethodRouter, delete, get, post, put};
use couriers::bundles;
use holm_runtime::courier::PIECE_BYTES_MAX;
use metrics::Metrics;
use openapi::document;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest name of a counter, in bytes after decoding.
pub const NAME_BYTES_MAX: usize = 256;
/// The longest key, in bytes after decoding.
pub const KEY_BYTES_MAX: usize = 1024;
/// The longest value of a key, in bytes.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// The longest `Idempotency-Key`, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// The header that makes a retry of a write exactly-once.
pub const IDEMPOTENCY_HEADER: &str = "idempotency-key";
/// The longest `timeout_ms`, in milliseconds.
pub const TIMEOUT_MS_MAX: u64 = 60_000;

/// The interface of a node, open to everybody. It is a service and opens no socket.
pub fn router(node: Node<Store>) -> Router {
    router_behind(Arc::default(), node)
}

/// The interface of a node, behind a gate.
pub fn router_behind(gate: Arc<Gate>, node: Node<Store>) -> Router {
    routes(Context::new(gate, node))
}

/// What the handlers share. Each request clones it.
type App = Arc<Context>;

struct Context {
    node: Arc<Node<Store>>,
    metrics: Arc<Metrics>,
    gate: Arc<Gate>,
    claims: Arc<ClaimCache<Store>>,
    shares: Arc<shares::Shares>,
    waits: Arc<waits::Waits>,
    history: Arc<history::History>,
    pages: Arc<page::Pages>,
}

/// Every route. `openapi/` documents their answers and the role that each needs.
fn table() -> Vec<(&'static str, MethodRouter<App>)> {
    vec![
        ("/v1/counters", get(counters::list)),
        ("/v1/counters/{name}", get(counters::read).post(counters::add)),
        ("/v1/kv", get(changes::changes).post(apply::apply)),
        ("/v1/kv/{key}", get(keys::read).put(keys::put).delete(keys::delete)),
        ("/v1/couriers", get(couriers::list)),
        ("/v1/couriers/{name}", put(couriers::add).delete(couriers::remove)),
        ("/v1/couriers/{name}/requests/{number}", get(couriers::requests::answer)),
        ("/v1/couriers/{name}/bundle", get(bundles::pack)),
        ("/v1/bundles/packed", post(bundles::packed)),
        ("/v1/bundles/pieces", post(bundles::take).layer(DefaultBodyLimit::max(PIECE_BYTES_MAX))),
        ("/v1/backup", get(backup::backup)),
        ("/v1/rendezvous/{key}", get(rendezvous::find)),
        (
            "/v1/claims/{key}",
            get(rendezvous::look).put(rendezvous::claim).delete(rendezvous::release),
        ),
        ("/v1/members", get(members::list).post(members::change)),
        ("/v1/members/invite", post(members::invite)),
        ("/v1/transfer", post(members::transfer)),
        ("/v1/session-keys", get(session_keys::list).post(session_keys::rotate)),
        ("/v1/session-keys/{key}", delete(session_keys::revoke)),
        ("/v1/status", get(observe::status)),
        ("/v1/cluster", get(observe::cluster)),
        ("/v1/history", get(history::history)),
        ("/health/live", get(observe::live)),
        ("/health/ready", get(observe::ready)),
        ("/metrics", get(observe::metrics)),
        ("/openapi.json", get(observe::openapi)),
        ("/", get(page::index)),
        ("/page.css", get(page::style)),
        ("/page.js", get(page::script)),
        ("/cluster.js", get(page::cluster)),
        ("/picture.js", get(page::picture)),
        ("/icon.svg", get(page::icon)),
    ]
}

impl Context {
    fn new(gate: Arc<Gate>, node: Node<Store>) -> App {
        let node = Arc::new(node);
        let (metrics, claims) = (Arc::default(), Arc::default());
        let (shares, waits) = (Arc::default(), Arc::default());
        let (history, pages) = (Arc::default(), Arc::default());
        Arc::new(Self { node, metrics, gate, claims, shares, waits, history, pages })
    }

    /// The node with the request's time-out, if the request has one.
    fn waiting(&self, timeout: Option<Duration>) -> Arc<Node<Store>> {
        timeout.map_or_else(|| Arc::clone(&self.node), |time| Arc::new(self.node.waiting(time)))
    }

    /// Counts an answer, and keeps caches from storing it. `route` is the pattern, not the path, so
    /// that names in paths don't create new series.
    fn count(&self, route: &str, method: &Method, response: &mut Response, took: Duration) {
        let (name, no_store) = NO_STORE;
        response.headers_mut().entry(name).or_insert(no_store);
        self.metrics.count(route, method, response.status(), took);
        if let Some(Limited(limit)) = response.extensions().get() {
            self.gate.count(limit);
        }
    }
}

fn routes(app: App) -> Router {
    table()
        .into_iter()
        .fold(Router::new(), |router, (path, route)| router.route(path, route))
        .fallback(unknown_route)
        .method_not_allowed_fallback(wrong_method)
        .layer(DefaultBodyLimit::max(VALUE_BYTES_MAX))
        .layer(middleware::from_fn_with_state(app.clone(), gate::pass))
        .layer(middleware::from_fn_with_state(app.clone(), count))
        .with_state(app)
}

/// Counts each answer of the router.
async fn count(State(app): State<App>, request: Request, next: Next) -> Response {
    let matched = request.extensions().get::<MatchedPath>().cloned();
    let method = request.method().clone();
    let begun = Instant::now();
    let mut response = next.run(request).await;
    let route = matched.as_ref().map_or("unknown", MatchedPath::as_str);
    app.count(route, &method, &mut response, begun.elapsed());
    response
}

async fn unknown_route(request: Request) -> Problem {
    Problem::new(
        StatusCode::NOT_FOUND,
        "no such route",
        format!("there is nothing at {}", request.uri().path()),
        "GET /openapi.json says what there is; a / inside a name is written %2F",
    )
}

async fn wrong_method(matched: Option<MatchedPath>, request: Request) -> Problem {
    let (method, path) = (request.method(), request.uri().path());
    let methods = document().methods(matched.as_ref().map(MatchedPath::as_str));
    let detail = format!("{method} is not possible at {path}");
    let mend = format!("use {}", methods.as_deref().unwrap_or("GET"));
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed", detail, mend)
}

#[cfg(test)]
mod tests;
