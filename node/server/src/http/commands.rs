//! The routes for an embedder's own commands and queries. `holm serve` does not offer them, and
//! they refuse restricted tokens, because Holm can't tell which keys a command touches.

mod caller;
mod errors;
pub(super) mod format;
mod served_types;
mod strict_json;

pub use caller::Caller;

use super::dispatch::ResponseFuture;
use super::guard::{Admitted, guarded};
use super::idempotency::IdempotencyKey;
use super::input::{BodyInput, Query, read_body};
use super::{App, Context, Gate, assemble_router, cluster, conditions, history};
use crate::http::headers::{CommonHeaders, Header};
use crate::web::commands::{COMMANDS_PATH, QUERIES_PATH, SESSIONS_PATH, query_checksum};
use crate::web::response::{Problem, json_response};
use axum::Router;
use axum::extract::{RawQuery, Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use format::Encoding;
use holm_runtime::handle::Handle;
use holm_runtime::handle::remote::{Served, SessionId, member};
use holm_runtime::{Node, ProposeOptions, StateMachine};
use holm_state::Queryable;
use holm_state::codec::Layout;
use holm_state::types::Types;
use serde_json::json;
use served_types::ServedTypes;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;
use tower::ServiceExt;

const COMMAND_PARAMS: &[&str] =
    &["session", "sequence", "acknowledged", "state", "encoding", "timeout_ms"];
const SESSION_PARAMS: &[&str] = &["cluster", "state", "encoding", "timeout_ms"];
const QUERY_PARAMS: &[&str] =
    &["cluster", "state", "encoding", "running", "max_staleness_ms", "timeout_ms"];
/// Takes the place of a checksum while no query runs.
const NO_QUERY: u64 = u64::MAX;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type Handler =
    Arc<dyn Fn(App, Input) -> BoxFuture<'static, Result<Response, Problem>> + Send + Sync>;

/// Returns whether a client may propose a command. `None` allows all.
pub(crate) type Filter<S> =
    Option<Arc<dyn Fn(&Caller, &mut <S as StateMachine>::Command) -> bool + Send + Sync>>;

/// A request that has passed the access checks.
struct Input {
    query: Option<String>,
    headers: CommonHeaders,
    body: Bytes,
}

/// A path and the handler of its `POST` requests.
pub(crate) struct Route {
    path: &'static str,
    handler: Handler,
}

/// Returns the routes for sessions and commands.
pub(crate) fn without_queries<S: StateMachine>(node: &Node<S>, filter: Filter<S>) -> Vec<Route> {
    let node = Arc::new(node.clone());
    let sessions: Handler = Arc::new(|app, input| Box::pin(open_session(app, input)));
    let types = Arc::new(ServedTypes::new(&Types::of_commands::<S>()));
    let commands: Handler = Arc::new(move |app, input| {
        Box::pin(propose(app, Arc::clone(&node), Arc::clone(&types), filter.clone(), input))
    });

    vec![
        Route { path: SESSIONS_PATH, handler: sessions },
        Route { path: COMMANDS_PATH, handler: commands },
    ]
}

/// Returns the routes for sessions, commands and queries.
pub(crate) fn with_queries<S: StateMachine + Queryable>(
    node: &Node<S>,
    filter: Filter<S>,
) -> Vec<Route> {
    let mut routes = without_queries(node, filter);

    let node = Arc::new(node.clone());
    let running = Arc::new(AtomicU64::new(NO_QUERY));
    let types = Arc::new(ServedTypes::new(&Types::of_queries::<S>()));
    let handler: Handler = Arc::new(move |app, input| {
        Box::pin(query(app, Arc::clone(&node), Arc::clone(&types), Arc::clone(&running), input))
    });
    routes.push(Route { path: QUERIES_PATH, handler });
    routes
}

/// The administrative routes and the command routes of one member.
pub(crate) struct CommandRoutes {
    app: App,
    routes: Vec<Route>,
}

impl CommandRoutes {
    /// Also starts sampling for the web page's charts.
    pub(crate) fn new(gate: Arc<Gate>, node: &Handle, routes: Vec<Route>) -> Self {
        let mut context = Context::without_store(gate, node.clone());
        context.command_paths = routes.iter().map(|route| route.path).collect();

        let app = Arc::new(context);
        history::start_recording(&app);
        Self { app, routes }
    }

    pub(crate) fn router(&self) -> Router {
        let mut table = cluster::routes();
        for route in &self.routes {
            let handler = Arc::clone(&route.handler);
            let extract = move |State(app): State<App>,
                                RawQuery(query): RawQuery,
                                headers: CommonHeaders,
                                body: BodyInput| async move {
                let body = read_body(body)?;
                handler(app, Input { query, headers, body }).await
            };
            table.push((route.path, post(extract)));
        }
        assemble_router(Arc::clone(&self.app), table)
    }
}

/// Serves the command routes without the router, which would cost more than their handlers.
#[derive(Clone)]
pub(crate) struct CommandDispatcher {
    routes: Arc<CommandRoutes>,
    router: Router,
}

impl CommandDispatcher {
    pub(crate) fn new(routes: CommandRoutes) -> Self {
        Self { router: routes.router(), routes: Arc::new(routes) }
    }

    pub(crate) fn dispatch(&self, mut request: Request) -> ResponseFuture {
        let is_match =
            |route: &Route| request.method() == Method::POST && route.path == request.uri().path();
        let Some(position) = self.routes.routes.iter().position(is_match) else {
            let response = self.router.clone().oneshot(request);
            return Box::pin(async { response.await.into_response() });
        };

        let all = Arc::clone(&self.routes);
        Box::pin(async move { all.routes[position].serve(&all.app, &mut request).await })
    }
}

impl Route {
    /// Does the work of the router: checks access, calls the handler and records the metrics.
    async fn serve(&self, app: &App, request: &mut Request) -> Response {
        let started = Instant::now();
        let handler = |admitted| self.call(app, admitted);
        let mut response = guarded(app, request, Some(self.path), handler).await.into_response();

        app.record_response(self.path, &Method::POST, &mut response, started.elapsed());
        response
    }

    async fn call(&self, app: &App, admitted: Admitted<'_>) -> Result<Response, Problem> {
        let query = admitted.request.uri().query().map(str::to_owned);
        let headers = admitted.headers;
        (self.handler)(Arc::clone(app), Input { query, headers, body: admitted.body }).await
    }
}

/// Parses the parameters, and checks the name of the client's state machine if they have one.
fn parse_params(app: &App, input: &Input, allowed: &[&str]) -> Result<Query, Problem> {
    let params = Query::parse(input.query.as_deref(), allowed)?;
    if let Some(name) = params.get("state") {
        member::check_state_name(&app.node, name).map_err(errors::from_read)?;
    }
    Ok(params)
}

/// Returns the layout of the client's types. JSON names its fields, so it always has all of them.
fn client_layout(app: &App, input: &Input, encoding: Encoding) -> Result<Layout, Problem> {
    let supported = app.node.supported_state_version();
    let header = input.headers.get(Header::StateVersion).filter(|_| encoding == Encoding::Postcard);
    let Some(header) = header else { return Ok(Layout::new(supported, supported)) };

    match header.to_str().ok().and_then(|text| text.parse().ok()) {
        Some(version) if version <= supported => Ok(Layout::new(version, supported)),
        Some(version) => Err(errors::newer_client(&app.node, version)),
        None => Err(Problem::bad_request("Holm-State-Version is invalid", "use a whole number")),
    }
}

/// Handles `POST /v1/client-sessions`.
async fn open_session(app: App, input: Input) -> Result<Response, Problem> {
    let params = parse_params(&app, &input, SESSION_PARAMS)?;
    let encoding = Encoding::parse(&params)?;
    let history = format::history(&params)?;
    let timeout = params.timeout()?;
    if !input.body.is_empty() {
        return Err(Problem::bad_request("this request takes no body", "omit the body"));
    }

    // An unused session is harmless, so the client can retry as it would a read.
    let opened = member::open_session(&app.node, history, timeout).await;
    let opened = opened.map_err(errors::from_read)?;
    if encoding == Encoding::Postcard {
        return Ok(encoding.respond("session", &opened).expect("numbers are always encodable"));
    }

    let session = SessionId { history: opened.history, index: opened.index };
    let body = json!({
        "session": session.to_string(),
        "cluster": opened.history.to_string(),
        "retention_ms": opened.value,
    });
    Ok(json_response(StatusCode::OK, &body))
}

/// Handles `POST /v1/commands`.
async fn propose<S: StateMachine>(
    app: App,
    node: Arc<Node<S>>,
    types: Arc<ServedTypes>,
    filter: Filter<S>,
    input: Input,
) -> Result<Response, Problem> {
    let params = parse_params(&app, &input, COMMAND_PARAMS)?;
    let encoding = Encoding::parse(&params)?;
    let timeout = params.timeout()?;
    conditions::reject_conditional_headers(&input.headers)?;
    let position = format::session_position(&params)?;
    let key = IdempotencyKey::from_headers(&input.headers)?.map(IdempotencyKey::into_bare);
    if position.is_some() && key.is_some() {
        let detail = "the request has both a session and an Idempotency-Key";
        return Err(Problem::bad_request(detail, "use only one of them"));
    }

    types.check(&input.headers)?;
    let layout = client_layout(&app, &input, encoding)?;
    let mut command: S::Command = layout.run(|| encoding.decode("command", &input.body))?;
    if let Some(is_allowed) = filter
        && !is_allowed(&Caller::identify(&app.gate)?, &mut command)
    {
        return Err(errors::command_forbidden());
    }

    let result = match position {
        Some(position) => member::propose(&node, position, command, timeout).await,
        None => node.propose_with(command, ProposeOptions { key, timeout }).await.map(|applied| {
            Served {
                history: member::own_history(&app.node),
                index: applied.index,
                value: applied.reply,
            }
        }),
    };

    let served = result.map_err(errors::from_write)?;
    layout.run(|| encoding.respond("reply", &served)).map_err(|cause| errors::reply_lost(&cause))
}

/// Handles `POST /v1/queries`. `running` has the checksum of the query that the applier runs.
async fn query<S: StateMachine + Queryable>(
    app: App,
    node: Arc<Node<S>>,
    types: Arc<ServedTypes>,
    running: Arc<AtomicU64>,
    input: Input,
) -> Result<Response, Problem> {
    let params = parse_params(&app, &input, QUERY_PARAMS)?;
    if let Some(checksum) = format::parse_number(&params, "running")? {
        let is_running = checksum != NO_QUERY && checksum == running.load(Relaxed);
        let status = if is_running { StatusCode::ACCEPTED } else { StatusCode::NO_CONTENT };
        return Ok(status.into_response());
    }

    let encoding = Encoding::parse(&params)?;
    let history = format::history(&params)?;
    let max_staleness = params.max_staleness()?;
    let timeout = params.timeout()?;
    types.check(&input.headers)?;
    let layout = client_layout(&app, &input, encoding)?;
    let query: S::Query = layout.run(|| encoding.decode("query", &input.body))?;

    // A panic would close the connection, and the client would retry until its timeout.
    let checksum = query_checksum(&input.body);
    let read = move |state: &S| {
        running.store(checksum, Relaxed);
        let answer = catch_unwind(AssertUnwindSafe(|| state.query(query))).ok();
        running.store(NO_QUERY, Relaxed);
        answer
    };
    let served = member::query(&node, history, max_staleness, timeout, read).await;
    let served = served.map_err(errors::from_read)?;
    let answer = served.value.ok_or_else(|| errors::query_failed("`Queryable::query` panicked"))?;

    let served = Served { history: served.history, index: served.index, value: answer };
    let response = layout.run(|| encoding.respond("answer", &served));
    app.gate.budget.admit(response.map_err(|cause| errors::query_failed(&cause))?)
}
