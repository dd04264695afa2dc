//! The interface as connections use it. [`Direct`] calls the handlers for reads and writes of a
//! single key or counter itself, since the router costs more than they do. Everything else goes
//! through the router, on another runtime if there is one, because it may take long. Where members
//! have hosts, requests for another member are forwarded.

use super::shares::refused_key;
use super::{App, Caller, Gate, VALUE_BYTES_MAX, counters, history, keys, routes};
use crate::rendezvous::http::{FORWARDED_BY, Location, Options, Points, SERVED_BY};
use crate::server::member_thread::run_on;
use crate::web::access::{ForwardedClient, Role};
use axum::Router;
use axum::body::{Bytes, HttpBody};
use axum::extract::{FromRequest, Path, RawQuery, Request, State};
use axum::http::Method;
use axum::http::header::AUTHORIZATION;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use holm_runtime::node::Node;
use holm_runtime::state::store::Store;
use percent_encoding::percent_decode_str;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tower::ServiceExt;

type Answering = Pin<Box<dyn Future<Output = Response> + Send>>;

/// Answers requests exactly as the router does.
#[derive(Clone)]
pub(in crate::server) struct Direct {
    app: App,
    router: Router,
    /// Where the router runs, unless it runs beside the connections.
    slow_runtime: Option<Handle>,
    /// Present where members have hosts.
    points: Option<Points<Store>>,
}

/// The most frequent requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Frequent {
    ReadKey,
    PutKey,
    ReadCounter,
    AddToCounter,
}

impl Frequent {
    /// Recognizes such a request, and returns the name in its path. Names that are not UTF-8
    /// and long bodies are left to the router.
    fn of(request: &Request) -> Option<(Self, String)> {
        let path = request.uri().path();
        let (frequent, name) = match (request.method(), path.get(..7), path.get(..13)) {
            (&Method::GET, Some("/v1/kv/"), _) => (Self::ReadKey, &path[7..]),
            (&Method::PUT, Some("/v1/kv/"), _) => (Self::PutKey, &path[7..]),
            (&Method::GET, _, Some("/v1/counters/")) => (Self::ReadCounter, &path[13..]),
            (&Method::POST, _, Some("/v1/counters/")) => (Self::AddToCounter, &path[13..]),
            _ => return None,
        };
        let plain = !name.is_empty() && !name.contains('/');
        let short = request.body().size_hint().exact().is_some_and(|bytes| {
            usize::try_from(bytes).is_ok_and(|bytes| bytes <= VALUE_BYTES_MAX)
        });
        let name = percent_decode_str(name).decode_utf8().ok()?;
        (plain && short).then(|| (frequent, name.into_owned()))
    }

    /// The pattern of its route.
    const fn route(self) -> &'static str {
        match self {
            Self::ReadKey | Self::PutKey => "/v1/kv/{key}",
            Self::ReadCounter | Self::AddToCounter => "/v1/counters/{name}",
        }
    }
}

/// Older members don't describe the client of a forwarded request. If such a member has tokens, the
/// request carries one, of unknown role, so it may only read. If it has none, its clients are
/// admins.
pub(super) async fn assume_client(mut request: Request, next: Next) -> Response {
    let is_forwarded = request.headers().contains_key(FORWARDED_BY);
    if is_forwarded && request.extensions().get::<ForwardedClient>().is_none() {
        let has_token = request.headers().contains_key(AUTHORIZATION);
        let role = if has_token { Role::Read } else { Role::Admin };
        request.extensions_mut().insert(ForwardedClient { role, connection: 0 });
    }
    next.run(request).await
}

impl Direct {
    pub(in crate::server) fn new(gate: Arc<Gate>, node: Node<Store>) -> Self {
        let app = super::Context::new(gate, node);
        let router = routes(app.clone());
        Self { app, router, slow_runtime: None, points: None }
    }

    /// Keeps samples for the curves of the page from now on.
    pub(in crate::server) fn with_history(self) -> Self {
        history::begin(&self.app.history, Node::clone(&self.app.node));
        self
    }

    /// Answers all but frequent requests on that runtime.
    pub(in crate::server) fn with_slow_runtime(self, runtime: Handle) -> Self {
        Self { slow_runtime: Some(runtime), ..self }
    }

    /// Forwards requests that are for other members.
    pub(in crate::server) async fn behind_points(
        mut self,
        node: Node<Store>,
        options: Options,
    ) -> Self {
        // Forwarded requests pass the gate here as well.
        let router = self.router.clone().layer(middleware::from_fn(assume_client));
        self.points = Some(Points::new(node, options, router).await);
        self
    }

    #[cfg(test)]
    pub(super) const fn app(&self) -> &App {
        &self.app
    }

    /// The member stops: ends the requests that wait for a change.
    pub(in crate::server) fn end_waits(&self) {
        self.app.waits.end();
    }

    /// Not an `async fn`: its future would be as large as that of the rarest path, and each level
    /// would copy the request once more.
    pub(in crate::server) fn answer(&self, request: Request) -> Answering {
        let Some(points) = &self.points else { return self.answer_here(request) };
        match points.locate(&request) {
            Location::Anywhere => self.answer_here(request),
            Location::Here(member) => {
                let answering = self.answer_here(request);
                Box::pin(async move { served_by(Some(member), answering.await) })
            }
            Location::Elsewhere => Box::pin(self.clone().forward(points.clone(), request)),
        }
    }

    /// The same for a request whose body has been read. `None` unless it is a frequent one that
    /// this member answers itself.
    pub(in crate::server) fn answer_frequent(
        &self,
        request: &mut Request,
        body: Bytes,
    ) -> Option<impl Future<Output = Response>> {
        let frequent = Frequent::of(request)?;
        let member = match self.points.as_ref().map(|points| points.locate(request)) {
            None | Some(Location::Anywhere) => None,
            Some(Location::Here(member)) => Some(member),
            Some(Location::Elsewhere) => return None,
        };
        Some(async move {
            let response = handle(&self.app, frequent, request, Some(body)).await;
            served_by(member, response)
        })
    }

    /// Forwards a request to another member, which checks that the client's role is sufficient.
    /// This member checks only that the client has access at all.
    async fn forward(self, points: Points<Store>, mut request: Request) -> Response {
        let (method, begun) = (request.method().clone(), Instant::now());
        let mut response = match self.app.gate.check(&request, None) {
            Ok(role) => {
                let caller = request.extensions().get::<Caller>();
                let connection = caller.map_or(0, |caller| caller.connection);
                request.extensions_mut().insert(ForwardedClient { role, connection });
                match refused_key(&self.app, &request).await {
                    Some(refusal) => refusal,
                    None => {
                        let (request, _share) = self.app.gate.bound(request);
                        let Ok(response) = self.run_slow(points.oneshot(request)).await;
                        response
                    }
                }
            }
            Err(problem) => problem.into_response(),
        };
        self.app.count("handed over", &method, &mut response, begun.elapsed());
        response
    }

    fn answer_here(&self, mut request: Request) -> Answering {
        let Some(frequent) = Frequent::of(&request) else {
            let this = self.clone();
            return Box::pin(async move {
                let Ok(response) = this.run_slow(this.router.clone().oneshot(request)).await;
                response
            });
        };
        let app = Arc::clone(&self.app);
        Box::pin(async move { handle(&app, frequent, &mut request, None).await })
    }

    /// Runs what may take long, on the runtime for it if there is one.
    async fn run_slow<T: Send + 'static>(
        &self,
        answering: impl Future<Output = T> + Send + 'static,
    ) -> T {
        match &self.slow_runtime {
            None => answering.await,
            Some(runtime) => run_on(runtime, answering).await,
        }
    }
}

/// Says in the answer which member has served it, if the request was for a certain one.
fn served_by(member: Option<u64>, mut response: Response) -> Response {
    if let Some(member) = member {
        response.headers_mut().insert(SERVED_BY, member.into());
    }
    response
}

/// Checks, answers and counts a frequent request. Its body is `whole`, or else still in `request`.
async fn handle(
    app: &App,
    (frequent, name): (Frequent, String),
    request: &mut Request,
    whole: Option<Bytes>,
) -> Response {
    let (method, begun) = (request.method().clone(), Instant::now());
    let mut response = 'answer: {
        if let Err(problem) = app.gate.check(request, Some(frequent.route())) {
            break 'answer problem.into_response();
        }
        if let Some(refusal) = refused_key(app, request).await {
            break 'answer refusal;
        }
        let (state, path) = (State(Arc::clone(app)), Ok(Path(name)));
        let query = RawQuery(request.uri().query().map(str::to_owned));
        let headers = std::mem::take(request.headers_mut());
        // The body counts against the shared memory until the request is answered.
        let (body, _share) = match whole {
            None if !method.is_safe() => {
                let (request, share) = app.gate.bound(std::mem::take(request));
                (Bytes::from_request(request, &()).await, share)
            }
            whole => (Ok(whole.unwrap_or_default()), None),
        };
        match frequent {
            Frequent::ReadKey => keys::read(state, path, query, headers).await,
            Frequent::ReadCounter => counters::read(state, path, query).await,
            Frequent::PutKey => keys::put(state, path, query, headers, body).await,
            Frequent::AddToCounter => counters::add(state, path, query, headers, body).await,
        }
        .into_response()
    };
    app.count(frequent.route(), &method, &mut response, begun.elapsed());
    response
}
