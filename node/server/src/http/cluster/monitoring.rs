//! The monitoring routes: `/v1/status`, `/v1/cluster`, `/health/…`, `/metrics` and `/openapi.json`.
//!
//! While a member loads its state or waits for a log repair, its `Node` handle does not exist
//! yet. [`StartupRoutes`] serves the health and status routes during that time.

use crate::http::gate::Operation;
use crate::http::headers::CommonHeaders;
use crate::http::input::Query;
use crate::http::metrics::{MemberMetrics, StateHealth};
use crate::http::openapi::document;
use crate::http::store::couriers::read_summaries;
use crate::http::{App, Context, Gate, store};
use crate::web::access::Grant;
use crate::web::response::{Problem, json_response};
use axum::Extension;
use axum::extract::{RawQuery, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use holm_runtime::StateProblem;
use holm_runtime::cluster::description::{
    ClusterDescription, SPLIT_HINT, describe_split, distinct_clusters,
};
use holm_runtime::cluster::error_cause::StatusWithCauses;
use holm_runtime::cluster::status;
use holm_runtime::cluster::status::Status;
use holm_runtime::cluster::timeouts::Timeouts;
use holm_runtime::courier::Summary;
use holm_runtime::handle::read::{Consistency, ReadOptions};
use holm_runtime::handle::{Handle, Node};
use holm_runtime::store::StoreUsage;
use holm_runtime::{FaultTolerance, WitnessStatus};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

// All routes accept `timeout_ms`. Most routes here respond immediately and only validate it.
const PARAMS: &[&str] = &["timeout_ms"];
/// The time for which `/v1/cluster` waits for the other members, or that many round trips to the
/// farthest one if they take longer.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);
const CLUSTER_ROUND_TRIPS: u64 = 3;
/// The same for the read of a readiness check, which takes two round trips on a follower.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
const READY_ROUND_TRIPS: u64 = 6;
/// The maximum time that `/metrics` waits to read the state machine.
const STATE_READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Builds the 503 response of a member that is repairing its log.
pub(crate) fn repairing_error(node: u64) -> Problem {
    let hint = "try another member; start all members, since one of them has the lost entries";
    Problem::unavailable(format!("member {node} is repairing its corrupt log"), hint)
}

/// Builds the 503 response of a member that is not open yet.
fn starting_error(node: u64) -> Problem {
    let detail = format!("member {node} is starting, and loads its log and its state");
    Problem::unavailable(detail, "wait, or try another member")
}

/// Builds the 503 response of a member whose log has diverged from the leader's.
pub(crate) fn diverged_error(node: u64) -> Problem {
    let detail = format!("member {node} has diverged: its log contradicts the leader's");
    Problem::unavailable(
        detail,
        "try another member; `holm status` says how to keep either history",
    )
}

#[derive(serde::Serialize)]
struct StatusJson {
    #[serde(flatten)]
    status: StatusWithCauses,
    build: String,
    #[serde(flatten)]
    state: Option<StateHealth>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<StoreUsage>,
    timeouts: Timeouts,
    #[serde(skip_serializing_if = "Option::is_none")]
    witness: Option<WitnessStatus>,
    fault_tolerance: Option<FaultTolerance>,
}

/// Handles `GET /v1/status`: returns this member's status, the size of its store, the timeouts
/// in effect, the state of the witness, and the fault tolerance.
pub(crate) async fn status(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), PARAMS)?.timeout()?;

    let node = &app.node;
    node.refresh_status().await;

    let body = StatusJson {
        store: app.store_usage().filter(|_| !node.is_witness()),
        build: node.system().build(),
        state: StateHealth::from_node(node),
        timeouts: node.timeouts(),
        witness: node.witness(),
        status: node.status_with_causes(),
        fault_tolerance: node.fault_tolerance(),
    };
    Ok(json_response(StatusCode::OK, &body))
}

/// Handles `GET /v1/cluster`: returns each member's status and web page URL, or an error for
/// members that do not respond. Also returns the client's role and prefixes, for the web page.
pub(crate) async fn cluster(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let timeout = Query::parse(query.as_deref(), PARAMS)?.timeout()?;
    let timeouts = app.node.timeouts();

    let wait = status_wait(&timeouts, timeout);
    let node = app.node.with_request_timeout(wait);
    let (views, versions) = tokio::join!(collect_member_views(&app, wait), node.versions());

    let mut body = cluster_body(app.node.id(), &grant, &views);
    if let Ok(versions) = versions {
        body["versions"] = json!(versions);
    }
    if let Some(store) = app.store_usage().filter(|_| !app.node.is_witness()) {
        body["store"] = json!(store);
    }
    if let Some(witness) = app.node.witness() {
        body["witness"] = json!(witness);
    }
    if let Some(split) = reported_split(&views) {
        body["split"] = json!(split);
    }
    body["timeouts"] = json!(timeouts);
    body["fault_tolerance"] = json!(app.node.fault_tolerance());
    Ok(json_response(StatusCode::OK, &body))
}

/// Returns how long to wait for the members' statuses: at most half of the client's `timeout`, so
/// that the response arrives in time even if a member is down.
fn status_wait(timeouts: &Timeouts, timeout: Option<Duration>) -> Duration {
    let wait_max = CLUSTER_TIMEOUT.max(round_trips(timeouts, CLUSTER_ROUND_TRIPS));
    timeout.map_or(wait_max, |timeout| (timeout / 2).min(wait_max))
}

/// Describes the separate clusters that any member has found. `timeout` is the client's.
pub(super) async fn find_split(app: &App, timeout: Option<Duration>) -> Option<String> {
    let wait = status_wait(&app.node.timeouts(), timeout);
    reported_split(&collect_member_views(app, wait).await)
}

/// Describes the separate clusters in the members' statuses, with a hint.
fn reported_split(views: &[Value]) -> Option<String> {
    let parse = |view: &Value| serde_json::from_value(view["status"]["clusters"].clone()).ok();
    let lists: Vec<Vec<ClusterDescription>> = views.iter().filter_map(parse).collect();
    let problem = describe_split(&distinct_clusters(lists.iter().flatten()))?;
    Some(format!("{problem}; {SPLIT_HINT}"))
}

/// Returns the duration of `count` round trips to the farthest peer.
fn round_trips(timeouts: &Timeouts, count: u64) -> Duration {
    let farthest_ms = timeouts.peers.iter().map(|peer| peer.round_trip_ms).max().unwrap_or(0);
    Duration::from_millis(farthest_ms * count)
}

/// Builds the body of `GET /v1/cluster`, as served by the member `own_id`.
fn cluster_body(own_id: u64, grant: &Grant, members: &[Value]) -> Value {
    json!({ "asked": own_id, "role": grant.role(), "prefixes": grant.prefixes(),
        "members": members })
}

/// Requests the status and web page URL of all members concurrently. Returns one JSON object per
/// member in id order, with an `error` field if the member did not respond within `wait`.
pub(crate) async fn collect_member_views(app: &App, wait: Duration) -> Vec<Value> {
    let own_id = app.node.id();
    app.node.refresh_status().await;
    let own_status = app.node.status_with_causes();
    let mut ids: BTreeSet<u64> =
        own_status.status.members.iter().map(|member| member.node).collect();
    ids.insert(own_id);

    // Dropping the set of tasks cancels the requests.
    let request = |id: u64| {
        let node = app.node.clone();
        async move { (id, node.remote_status(id, wait).await) }
    };
    let others = ids.into_iter().filter(|id| *id != own_id);
    let tasks: JoinSet<_> = others.map(request).collect();

    let page = app.node.system().page_url();
    let own_view = json!({ "node": own_id, "status": own_status, "page": page });
    let mut views = BTreeMap::from([(own_id, own_view)]);

    let witness = app.node.witness().map(|witness| witness.node);
    for (id, response) in tasks.join_all().await {
        let view = match response {
            // The web page fails over to the listed URLs. The witness's URL is withheld, because
            // the user would be asked to enter an access token on the witness.
            Ok((status, _)) if Some(id) == witness => {
                json!({ "node": id, "status": status, "page": null })
            }
            Ok((status, page)) => {
                // Remember the URL for the content security policy of this member's own web page.
                app.pages.record(id, &page);
                json!({ "node": id, "status": status, "page": page })
            }
            Err(error) => json!({ "node": id, "error": error }),
        };
        views.insert(id, view);
    }
    views.into_values().collect()
}

/// Handles `GET /health/live`: returns 200 as long as the process serves HTTP.
pub(crate) async fn live(RawQuery(query): RawQuery) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), PARAMS)?.timeout()?;
    Ok(live_response())
}

pub(crate) fn live_response() -> Response {
    json_response(StatusCode::OK, &json!({ "health": "live" }))
}

/// Handles `GET /openapi.json`. A member without the key-value store omits the store's routes.
pub(crate) async fn openapi(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), PARAMS)?.timeout()?;

    if app.store.is_none() {
        let mut body: Value = serde_json::from_str(document().text()).expect("it is JSON");
        let paths = body["paths"].as_object_mut().expect("the document has paths");
        paths.retain(|path, _| !store::owns_path(path));
        for &path in &app.command_paths {
            paths.insert(path.to_owned(), document().command_paths[path].clone());
        }
        return Ok(json_response(StatusCode::OK, &body));
    }

    Ok(([(CONTENT_TYPE, "application/json")], document().text()).into_response())
}

/// Handles `GET /health/ready`: returns 200 if the member can serve a linearizable read, or is a
/// witness that knows a leader. Returns 503 otherwise.
pub(crate) async fn ready(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let timeout = Query::parse(query.as_deref(), PARAMS)?.timeout()?;

    let status = app.node.status().borrow().clone();
    if let Some(problem) = app.node.state_problem().filter(StateProblem::blocks_requests) {
        return Err(Problem::from_state_problem(&problem));
    }

    let leader = match status.role() {
        status::Role::Repairing => return Err(repairing_error(status.node)),
        status::Role::Diverged => return Err(diverged_error(status.node)),
        _ => status.leader.ok_or_else(|| no_leader_error(&status))?,
    };

    // A witness holds no data to read.
    if !app.node.is_witness() {
        check_read(&app.node, timeout).await?;
    }

    let body =
        json!({ "health": "ready", "node": status.node, "role": status.role, "leader": leader });
    Ok(json_response(StatusCode::OK, &body))
}

/// Builds the 503 response of a member that knows no leader.
fn no_leader_error(status: &Status) -> Problem {
    let detail = format!("member {} is {} and knows no leader", status.node, status.role);
    let hint = match status.role() {
        status::Role::Waiting => {
            "add this member to its cluster; if there is none, restart it with --bootstrap-if-empty"
        }
        status::Role::Stopped => "check this member's log output, fix the cause and restart it",
        _ => "wait for an election, or start the members that are down",
    };
    Problem::unavailable(detail, hint)
}

/// Performs a linearizable read, because a follower's own indexes don't show how far it is behind.
/// `timeout` can only shorten the wait, since the client may have no token.
async fn check_read(node: &Handle, timeout: Option<Duration>) -> Result<(), Problem> {
    // The time for one attempt allows for slow disks, which would make all members unready at once.
    let timeouts = node.timeouts();
    let attempt = Duration::from_millis(timeouts.attempt_timeout_ms);
    let wait = READY_TIMEOUT.max(round_trips(&timeouts, READY_ROUND_TRIPS)).max(attempt);

    let options = ReadOptions::default().with_timeout(wait.min(timeout.unwrap_or(wait)));
    node.read_barrier(options).await.map_err(|_| {
        let causes = "it is catching up or overloaded, or its leader has no quorum";
        let detail = format!("member {} can't serve a read: {causes}", node.id());
        Problem::unavailable(detail, "try another member; `holm status` shows each member's lag")
    })
}

/// Handles `GET /health/probe`, which has the status of [`ready`]. The request needs no token, so
/// the response has no details.
pub(crate) async fn probe(app: State<App>, query: RawQuery) -> Result<(), Problem> {
    match ready(app, query).await {
        Ok(_) => Ok(()),
        Err(problem) if problem.status() == StatusCode::BAD_REQUEST => Err(problem),
        Err(_) => Err(not_ready_error()),
    }
}

fn not_ready_error() -> Problem {
    Problem::unavailable("the member is not ready", "see GET /health/ready")
}

/// Handles `OPTIONS /`, which is HAProxy's default health check, like [`probe`].
pub(crate) async fn ready_without_details(
    app: State<App>,
    query: RawQuery,
) -> Result<Response, Problem> {
    probe(app, query).await.map(|()| [("allow", "GET, HEAD, OPTIONS")].into_response())
}

/// Handles `GET /metrics`: renders all metrics in the Prometheus text format.
pub(crate) async fn metrics(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), PARAMS)?.timeout()?;
    app.node.refresh_status().await;

    // Only the metrics of couriers (links to remote clusters) require a read of the state machine.
    // If it is busy or stopped, omit them rather than fail, so that the others stay available.
    let options =
        ReadOptions { consistency: Consistency::Local, timeout: Some(STATE_READ_TIMEOUT) };
    let text = match &app.store {
        Some(store) => {
            app.render_metrics(&read_summaries(store, options).await.unwrap_or_default())
        }
        None => app.render_metrics(&[]),
    };
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response())
}

impl Context {
    fn store_usage(&self) -> Option<StoreUsage> {
        self.store.as_ref().map(Node::store_usage)
    }

    /// Renders all metrics in the Prometheus text format. `couriers` describes the links to remote
    /// clusters, which the caller has read from the store.
    pub(in crate::http) fn render_metrics(&self, couriers: &[Summary]) -> String {
        let node = &self.node;
        let losses = node.fault_tolerance().unwrap_or_default().losses;
        let own = node.status_with_causes();
        self.metrics.render(&MemberMetrics {
            status: &own.status,
            writes: own.writes.unwrap_or_default(),
            timeouts: &node.timeouts(),
            witness: node.witness().as_ref(),
            losses: &losses,
            other_clusters: own.clusters.len().saturating_sub(1),
            node_metrics: &node.metrics(),
            proposal_latency: &node.proposal_latencies(),
            rejections: &self.gate.rejections(),
            corruptions: &node.corruptions(),
            state: StateHealth::from_node(node),
            store: self.store_usage(),
            couriers,
            certificates: &own.certificates,
        })
    }
}

/// Serves the health and status routes during startup, without a node.
#[derive(Clone)]
pub(crate) struct StartupRoutes {
    pub(crate) gate: Arc<Gate>,
    pub(crate) status: watch::Receiver<Status>,
}

impl StartupRoutes {
    /// Serves the liveness and status routes, and responds with 503 to every other authorized
    /// request.
    pub(crate) fn respond(&self, request: &Request) -> Response {
        const GET_ROUTES: [&str; 5] =
            ["/health/live", "/health/ready", "/health/probe", "/v1/status", "/v1/cluster"];

        let path = request.uri().path();
        let route = match *request.method() {
            Method::GET | Method::HEAD => GET_ROUTES.into_iter().find(|route| *route == path),
            Method::OPTIONS if path == "/" => Some("/"),
            _ => None,
        };

        let headers = CommonHeaders::from(request.headers());
        let operation = Operation::new(route, request.method());
        let grant = match self.gate.check(request, &headers, operation) {
            Ok(grant) => grant,
            Err(problem) => return problem.into_response(),
        };

        let status = self.status.borrow();
        match route {
            Some("/health/live") => live_response(),
            Some("/health/probe" | "/") => not_ready_error().into_response(),
            Some("/v1/status") => json_response(StatusCode::OK, &*status),
            Some("/v1/cluster") => {
                let members = [json!({ "node": status.node, "status": *status, "page": null })];
                json_response(StatusCode::OK, &cluster_body(status.node, &grant, &members))
            }
            _ if status.role() == status::Role::Starting => {
                starting_error(status.node).into_response()
            }
            _ => repairing_error(status.node).into_response(),
        }
    }
}
