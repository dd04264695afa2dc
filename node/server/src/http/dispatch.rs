//! Request dispatch for HTTP connections. [`Dispatcher`] calls the handlers for single-key and
//! single-counter requests and for long polls directly, because the router would cost more than
//! those handlers. All other requests may be slow, so they go through the router, on a separate
//! runtime if one is set. If members have their own host names, requests for another member are
//! forwarded.

use super::guard::{Admitted, guarded};
use super::store::long_polls::may_wait_for_keys;
use super::store::{changes, counters, keys};
use super::{App, Gate, VALUE_BYTES_MAX, build_router, history};
use crate::member_thread::run_on;
use crate::routing::{FORWARDED_BY, Location, Options, Points, SERVED_BY};
use crate::web::access::ForwardedClient;
use crate::web::response::Problem;
use axum::Router;
use axum::body::HttpBody;
use axum::extract::{Extension, Path, RawQuery, Request, State};
use axum::http::Method;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use holm_runtime::handle::Node;
use holm_runtime::store::Store;
use percent_encoding::percent_decode_str;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tower::ServiceExt;

pub(super) type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// Dispatches requests to their handlers, bypassing the router for the most frequent ones. The
/// responses are identical to the router's.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    app: App,
    router: Router,
    /// The runtime on which the router runs, or `None` to use the connection's runtime.
    slow_runtime: Option<Handle>,
    /// The routing between members, present if `hosts_domain` is set.
    forwarder: Option<Points<Store>>,
}

/// The frequent request types that bypass the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FastRoute {
    ReadKey,
    PutKey,
    ReadCounter,
    AddToCounter,
}

impl FastRoute {
    /// Classifies a request, and returns its type and the decoded name from its path. Returns
    /// `None` for requests that need the router, including names that are not UTF-8 and bodies of
    /// unknown or excessive length.
    fn classify(request: &Request) -> Option<(Self, String)> {
        let path = request.uri().path();
        let key = path.strip_prefix("/v1/kv/");
        let counter = path.strip_prefix("/v1/counters/");
        let (fast_route, name) = match (request.method(), key, counter) {
            (&Method::GET, Some(key), _) => (Self::ReadKey, key),
            (&Method::PUT, Some(key), _) => (Self::PutKey, key),
            (&Method::GET, _, Some(counter)) => (Self::ReadCounter, counter),
            (&Method::POST, _, Some(counter)) => (Self::AddToCounter, counter),
            _ => return None,
        };

        let fits_limit = request.body().size_hint().exact().is_some_and(|bytes| {
            usize::try_from(bytes).is_ok_and(|bytes| bytes <= VALUE_BYTES_MAX)
        });
        let name = percent_decode_str(name).decode_utf8().ok()?;
        (!name.is_empty() && fits_limit).then(|| (fast_route, name.into_owned()))
    }

    /// Returns the route pattern, as used in metrics and the OpenAPI document.
    const fn route(self) -> &'static str {
        match self {
            Self::ReadKey | Self::PutKey => "/v1/kv/{key}",
            Self::ReadCounter | Self::AddToCounter => "/v1/counters/{name}",
        }
    }
}

/// Middleware that refuses a forwarded request which comes without the client's permissions.
pub(super) async fn require_forwarded_client(request: Request, next: Next) -> Response {
    let is_forwarded = request.headers().contains_key(FORWARDED_BY);
    if is_forwarded && request.extensions().get::<ForwardedClient>().is_none() {
        let detail = "the forwarding member has not passed on the client's permissions";
        return Problem::forbidden(detail, "send the request directly to this member")
            .into_response();
    }
    next.run(request).await
}

impl Dispatcher {
    pub(crate) fn new(gate: Arc<Gate>, node: Node<Store>) -> Self {
        let app = super::Context::new(gate, node);
        let router = build_router(app.clone());
        Self { app, router, slow_runtime: None, forwarder: None }
    }

    /// Starts recording samples for the charts on the web page.
    pub(crate) fn with_history(self) -> Self {
        history::start_recording(&self.app);
        self
    }

    /// Runs all requests that go through the router on `runtime`.
    pub(crate) fn with_slow_runtime(self, runtime: Handle) -> Self {
        Self { slow_runtime: Some(runtime), ..self }
    }

    /// Enables forwarding of requests that are addressed to other members.
    pub(crate) async fn with_forwarding(mut self, node: Node<Store>, options: Options) -> Self {
        // Requests forwarded to this member also go through the router, including its access
        // checks.
        let router = self.router.clone().layer(middleware::from_fn(require_forwarded_client));
        self.forwarder = Some(Points::new(node, options, router).await);
        self
    }

    #[cfg(test)]
    pub(super) const fn app(&self) -> &App {
        &self.app
    }

    /// Ends all long polls, because the member is shutting down.
    pub(crate) fn end_long_polls(&self) {
        self.app.long_polls.shut_down();
    }

    /// Serves a request locally, or forwards it if it is addressed to another member.
    ///
    /// This is not an `async fn`, because that future would be as large as the rarest path's, and
    /// each level of nesting would copy the request again.
    pub(crate) fn dispatch(&self, request: Request) -> ResponseFuture {
        let Some(forwarder) = &self.forwarder else { return self.serve_locally(request) };
        match forwarder.locate(&request) {
            Location::Anywhere => self.serve_locally(request),
            Location::Here(member) => {
                let future = self.serve_locally(request);
                Box::pin(async move { with_served_by(member, future.await) })
            }
            Location::Elsewhere => Box::pin(self.clone().forward(forwarder.clone(), request)),
        }
    }

    /// Forwards a request to another member, and records the response in the metrics.
    async fn forward(self, forwarder: Points<Store>, mut request: Request) -> Response {
        let method = request.method().clone();
        let started = Instant::now();

        // This member only authenticates the client. The target checks the client's permissions.
        let handler = |admitted| self.try_forward(forwarder, admitted);
        let mut response = guarded(&self.app, &mut request, None, handler).await.into_response();

        // In the metrics, all forwarded requests share the route label `handed over`.
        self.app.record_response("handed over", &method, &mut response, started.elapsed());
        response
    }

    /// Forwards a request together with the client's permissions, and waits for the response.
    async fn try_forward(
        &self,
        forwarder: Points<Store>,
        admitted: Admitted<'_>,
    ) -> Result<Response, Problem> {
        let grant = admitted.grant.clone();
        let mut request = admitted.into_request();
        let is_read = request.method().is_safe();

        // A forwarded long poll also occupies a connection of this member.
        let _long_poll_permit =
            super::store::long_polls::acquire_permit(request.extensions().get())?;

        request.extensions_mut().insert(ForwardedClient { grant });
        let Ok(response) = self.run_slow(forwarder.oneshot(request)).await;

        // A write has already taken effect, so only a read may be refused for lack of memory.
        if is_read { self.app.gate.budget.admit(response) } else { Ok(response) }
    }

    /// Serves a request on this member, directly if the request type allows it and through the
    /// router otherwise.
    fn serve_locally(&self, mut request: Request) -> ResponseFuture {
        if request.method() == Method::GET && may_wait_for_keys(&request) {
            return Box::pin(self.clone().long_poll(request));
        }

        let Some((route, name)) = FastRoute::classify(&request) else {
            let this = self.clone();
            return Box::pin(async move {
                let Ok(response) = this.run_slow(this.router.clone().oneshot(request)).await;
                response
            });
        };

        let app = Arc::clone(&self.app);
        Box::pin(async move { handle_fast_route(&app, route, name, &mut request).await })
    }

    /// Serves a long poll for key changes, and records the response in the metrics.
    async fn long_poll(self, mut request: Request) -> Response {
        const ROUTE: &str = "/v1/kv";
        let app = &self.app;
        let started = Instant::now();

        let handler = |admitted| self.wait_for_changes(admitted);
        let mut response = guarded(app, &mut request, Some(ROUTE), handler).await.into_response();
        app.record_response(ROUTE, &Method::GET, &mut response, started.elapsed());
        response
    }

    /// Waits for a page of changed keys. One change may wake hundreds of long polls, so only a
    /// large page is passed to the runtime for slow requests to be encoded.
    async fn wait_for_changes(&self, admitted: Admitted<'_>) -> Result<Response, Problem> {
        let state = State(Arc::clone(&self.app));
        let connection = admitted.request.extensions().get().cloned().map(Extension);
        let query = RawQuery(admitted.request.uri().query().map(str::to_owned));
        let page = changes::changes(state, connection, query, Extension(admitted.grant)).await?;

        if page.is_small() {
            return Ok(page.into_response());
        }
        Ok(self.run_slow(async { page.into_response() }).await)
    }

    /// Runs a possibly slow future on the runtime for slow requests, or inline if there is none.
    async fn run_slow<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        match &self.slow_runtime {
            None => future.await,
            Some(runtime) => run_on(runtime, future).await,
        }
    }
}

/// Adds the header that identifies the serving member.
fn with_served_by(member: u64, mut response: Response) -> Response {
    response.headers_mut().insert(SERVED_BY, member.into());
    response
}

/// Serves a request without the router: checks access, calls the handler and records the metrics.
/// `name` is the key or counter from the path.
async fn handle_fast_route(
    app: &App,
    fast_route: FastRoute,
    name: String,
    request: &mut Request,
) -> Response {
    let method = request.method().clone();
    let started = Instant::now();

    let route = fast_route.route();
    let handler = |admitted| call_handler(app, fast_route, name, admitted);
    let mut response = guarded(app, request, Some(route), handler).await.into_response();

    app.record_response(route, &method, &mut response, started.elapsed());
    response
}

/// Calls the handler of a fast route with the arguments that the router's extractors would produce.
async fn call_handler(
    app: &App,
    fast_route: FastRoute,
    name: String,
    admitted: Admitted<'_>,
) -> Result<Response, Problem> {
    let state = State(Arc::clone(app));
    let path = Ok(Path(name));
    let query = RawQuery(admitted.request.uri().query().map(str::to_owned));
    let headers = admitted.headers;
    let body = Ok(admitted.body);

    match fast_route {
        FastRoute::ReadKey => keys::read(state, path, query, Method::GET, headers).await,
        FastRoute::ReadCounter => counters::read(state, path, query).await,
        FastRoute::PutKey => keys::put(state, path, query, headers, body).await,
        FastRoute::AddToCounter => counters::add(state, path, query, headers, body).await,
    }
}
