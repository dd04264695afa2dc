//! A member's HTTP API: the routes of [`router`], behind a [`Gate`] that enforces authentication
//! and limits. Any data member can serve any request. docs/reference/http.md documents the API.

mod body;
mod budget;
mod cluster;
pub(crate) mod commands;
mod conditions;
mod data_routes;
mod dispatch;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod gate;
mod guard;
pub(crate) mod headers;
mod history;
mod idempotency;
mod input;
mod metrics;
mod openapi;
mod origin;
pub mod page;
mod permissions;
mod quotas;
pub mod store;

pub use crate::web::response::{INDEX_HEADER, RETRY_AFTER_S, REVISION_HEADER};
use crate::web::response::{LimitReached, NO_ROUTE_ERROR, NO_STORE, Problem};
use axum::Router;
use axum::extract::{DefaultBodyLimit, MatchedPath, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::MethodRouter;
pub use cluster::members::{MemberList, MembersAndLinks};
pub(crate) use cluster::monitoring::StartupRoutes;
pub(crate) use dispatch::Dispatcher;
pub(crate) use gate::ClientInfo;
pub use gate::{Gate, Guarded};
use holm_runtime::handle::read::{ReadOptions, ReadResult};
use holm_runtime::handle::{Handle, Node, NodeInternals};
use holm_runtime::store::Store;
use metrics::HttpMetrics;
use openapi::document;
pub(crate) use origin::{KnownHosts, WebOrigin};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};
pub(crate) use store::long_polls::may_long_poll;
pub use store::transactions::KEYS_MAX as CHANGED_KEYS_MAX;

/// The maximum length of a counter name, in bytes after percent-decoding.
pub const NAME_BYTES_MAX: usize = 256;
/// The maximum length of a key, in bytes after percent-decoding.
pub const KEY_BYTES_MAX: usize = 1024;
/// The maximum size of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// The maximum length of an `Idempotency-Key`, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// The name of the header that gives a retried write exactly-once semantics.
pub const IDEMPOTENCY_HEADER: &str = "idempotency-key";
/// The name of the header with the newest backup format that a client reads. Older members ignore
/// it, whereas they would refuse a query parameter.
pub(crate) const BACKUP_FORMAT_HEADER: &str = "holm-backup-format";
/// The maximum value of the `timeout_ms` parameter.
pub const TIMEOUT_MS_MAX: u64 = holm_runtime::handle::remote::failover::TIMEOUT_MS_MAX;

/// Returns the HTTP API of `node` as an axum router, without authentication. The router does not
/// open a socket.
pub fn router(node: Node<Store>) -> Router {
    router_behind(Arc::default(), node)
}

/// Like [`router`], but `gate` authenticates and limits every request.
pub fn router_behind(gate: Arc<Gate>, node: Node<Store>) -> Router {
    build_router(Context::new(gate, node))
}

/// Returns the routes that do not depend on the state machine, and starts sampling for the charts.
pub(crate) fn admin_router(gate: Arc<Gate>, node: &Handle) -> Router {
    let app = Arc::new(Context::without_store(gate, node.clone()));
    history::start_recording(&app);
    assemble_router(app, cluster::routes())
}

/// Renders the metrics of a node that serves no HTTP requests.
pub(crate) fn node_metrics(node: &Handle) -> String {
    let diagnosis = node.diagnose_locally();
    Context::without_store(Arc::default(), node.clone()).render_metrics(&[], Some(&diagnosis))
}

/// The state shared by all handlers, cloned for each request. It has no type parameter, so that
/// the handlers are compiled here, and not again for each embedder's state machine.
type App = Arc<Context>;

pub(crate) struct Context {
    node: Handle,
    /// `None` if only the administrative routes are served.
    store: Option<Node<Store>>,
    /// The routes for an embedder's commands and queries that are served.
    command_paths: Vec<&'static str>,
    metrics: Arc<HttpMetrics>,
    gate: Arc<Gate>,
    claim_origins: cluster::claims::ClaimOrigins,
    /// The clients' quotas for idempotency keys.
    quotas: Arc<quotas::Quotas>,
    long_polls: Arc<store::long_polls::LongPolls>,
    /// The samples for the web page's charts.
    history: history::History,
}

/// Returns all routes. The files in `openapi/` document each route's responses and required role.
fn route_table() -> Vec<(&'static str, MethodRouter<App>)> {
    [store::routes(), cluster::routes()].concat()
}

/// The routes whose last parameter is the rest of the path, so that names may contain slashes. Each
/// route is paired with its pattern in the router.
const WILDCARD_ROUTES: [(&str, &str); 4] = [
    ("/v1/kv/{key}", "/v1/kv/{*key}"),
    ("/v1/counters/{name}", "/v1/counters/{*name}"),
    ("/v1/claims/{key}", "/v1/claims/{*key}"),
    ("/v1/rendezvous/{key}", "/v1/rendezvous/{*key}"),
];

/// Returns the router's pattern for a route of [`route_table`].
fn router_pattern(route: &str) -> &str {
    WILDCARD_ROUTES.iter().find(|(label, _)| *label == route).map_or(route, |(_, pattern)| pattern)
}

/// Returns the matched route as the metrics and the OpenAPI document spell it.
fn route_label(matched: &MatchedPath) -> &str {
    let route = matched.as_str();
    WILDCARD_ROUTES.iter().find(|(_, pattern)| *pattern == route).map_or(route, |(label, _)| label)
}

impl Context {
    fn new(gate: Arc<Gate>, node: Node<Store>) -> App {
        let context = Self::without_store(gate, node.handle().clone());
        Arc::new(Self { store: Some(node), ..context })
    }

    /// Returns the remaining TTL, in milliseconds, of a key that expires at the log time `expiry`.
    fn ttl_ms(&self, expiry: Duration) -> u64 {
        u64::try_from(self.node.time_until(expiry).as_millis()).unwrap_or(u64::MAX)
    }

    /// Creates the handlers' shared state for a member that serves only the administrative routes.
    fn without_store(gate: Arc<Gate>, node: Handle) -> Self {
        let long_polls = store::long_polls::LongPolls::new(gate.limits().long_polls_max());
        Self {
            node,
            store: None,
            command_paths: Vec::new(),
            metrics: Arc::default(),
            gate,
            claim_origins: cluster::claims::ClaimOrigins::default(),
            quotas: Arc::default(),
            long_polls: Arc::new(long_polls),
            history: history::History::default(),
        }
    }

    /// Returns a node handle that uses the request's `timeout`, or the default handle if the
    /// request has none.
    fn node_with_timeout(&self, timeout: Option<Duration>) -> Cow<'_, Handle> {
        match timeout {
            Some(timeout) => Cow::Owned(self.node.with_request_timeout(timeout)),
            None => Cow::Borrowed(&self.node),
        }
    }

    /// Returns the node for the handlers of the store's routes.
    fn store(&self) -> &Node<Store> {
        self.store.as_ref().expect("only a member with the store has the store's routes")
    }

    /// Like [`node_with_timeout`](Self::node_with_timeout), for the handlers of the store's routes.
    fn store_with_timeout(&self, timeout: Option<Duration>) -> Cow<'_, Node<Store>> {
        match timeout {
            Some(timeout) => Cow::Owned(self.store().with_request_timeout(timeout)),
            None => Cow::Borrowed(self.store()),
        }
    }

    /// Reads the store with a client's read options.
    async fn read<R: Send + 'static>(
        &self,
        options: ReadOptions,
        read: impl FnOnce(&Store) -> R + Send + 'static,
    ) -> Result<ReadResult<R>, Problem> {
        let result = self.store().read_with(options, read).await;
        result.map_err(|error| Problem::from_read_error_at(&error, options.consistency))
    }

    /// Records a response in the metrics, and adds `Cache-Control: no-store` unless the header
    /// is set. `route` is the route pattern rather than the path, so that names in paths don't
    /// create new time series.
    fn record_response(
        &self,
        route: &str,
        method: &Method,
        response: &mut Response,
        elapsed: Duration,
    ) {
        let (name, no_store) = NO_STORE;
        response.headers_mut().entry(name).or_insert(no_store);

        self.metrics.record(route, method, response.status(), elapsed);
        if let Some(&LimitReached(limit)) = response.extensions().get() {
            self.gate.count_rejection(limit);
        }
    }
}

fn build_router(app: App) -> Router {
    assemble_router(app, route_table())
}

/// Builds a router, with middleware for metrics, access checks and the body size limit.
fn assemble_router(app: App, routes: Vec<(&str, MethodRouter<App>)>) -> Router {
    // From now on, the member has an API, whose rules the other members may ask for.
    app.node.system().set_access_rules(app.gate.rules.clone());

    let mut router = Router::new();
    for (path, route) in routes {
        router = router.route(router_pattern(path), route);
    }

    router
        .fallback(fallback)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(DefaultBodyLimit::max(VALUE_BYTES_MAX))
        .layer(middleware::from_fn_with_state(app.clone(), guard::guard_middleware))
        .layer(middleware::from_fn_with_state(app.clone(), metrics_middleware))
        .with_state(app)
}

/// Middleware that records every response of the router in the metrics.
async fn metrics_middleware(State(app): State<App>, request: Request, next: Next) -> Response {
    let matched = request.extensions().get::<MatchedPath>().cloned();
    let method = request.method().clone();
    let started = Instant::now();
    let mut response = next.run(request).await;

    let route = matched.as_ref().map_or("unknown", route_label);
    app.record_response(route, &method, &mut response, started.elapsed());
    response
}

/// Handles a request that matches no route. The status is 501 for a route of the key-value store on
/// a member without that store, and 404 otherwise.
async fn fallback(State(app): State<App>, request: Request) -> Problem {
    if app.store.is_some() || !store::owns_path(request.uri().path()) {
        return unknown_route(request).await;
    }

    // With 404, a client would conclude that a key does not exist.
    let detail =
        "this member is a program that embeds Holm, and serves no keys, counters or couriers";
    let hint = "access its data through that program; administrative commands work here";
    Problem::new(StatusCode::NOT_IMPLEMENTED, "no store", detail, hint)
}

/// Builds the 404 response, with a specific hint for a path such as `/v1/kv/` that lacks its name.
async fn unknown_route(request: Request) -> Problem {
    let path = request.uri().path();
    let lacks_name =
        |(route, _): &(&str, &str)| route.split_once('{').is_some_and(|(start, _)| start == path);
    let (detail, hint) = if WILDCARD_ROUTES.iter().any(lacks_name) {
        (format!("the name after {path} is empty"), "specify a name of at least one byte")
    } else {
        (format!("no route matches {path}"), "GET /openapi.json lists the routes")
    };
    Problem::new(StatusCode::NOT_FOUND, NO_ROUTE_ERROR, detail, hint)
}

/// Builds the 405 response, with a hint that lists the route's methods from the OpenAPI document.
async fn method_not_allowed(matched: Option<MatchedPath>, request: Request) -> Problem {
    let detail = format!("{} is not allowed for {}", request.method(), request.uri().path());
    let methods = document().methods(matched.as_ref().map(route_label));
    let hint = format!("use {}", methods.as_deref().unwrap_or("GET"));
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed", detail, hint)
}

#[cfg(test)]
mod tests;
