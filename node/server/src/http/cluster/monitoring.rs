//! The monitoring routes: `/v1/status`, `/v1/cluster`, `/health/…`, `/metrics` and `/openapi.json`.
//!
//! While a member loads its state or waits for a log repair, its `Node` handle does not exist
//! yet. [`StartupRoutes`] serves the health and status routes during that time.

use crate::http::gate::Operation;
use crate::http::headers::CommonHeaders;
use crate::http::input::Query;
use crate::http::metrics::MemberMetrics;
use crate::http::openapi::document;
use crate::http::store::couriers::read_summaries;
use crate::http::{App, Context, Gate, store};
use crate::web::access::Grant;
use crate::web::response::{Problem, json_response};
use axum::Extension;
use axum::extract::{RawQuery, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use holm_runtime::StateProblem;
use holm_runtime::StatusReceiver;
use holm_runtime::cluster::members::{Member, MemberRole};
use holm_runtime::courier::Summary;
use holm_runtime::handle::Handle;
use holm_runtime::handle::read::{Consistency, ReadOptions};
use holm_runtime::health::diagnosis::{Diagnosis, ProblemCode};
use holm_runtime::health::report::{ClusterReport, MemberReport};
use holm_runtime::health::status;
use holm_runtime::health::status::Status;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use std::time::SystemTime;

// All routes accept `timeout_ms`. Most routes here respond immediately and only validate it.
const PARAMS: &[&str] = &["timeout_ms"];
/// The wait for the read of a readiness check, or that many round trips to the farthest peer if
/// they take longer. The read takes two round trips on a follower.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
const READY_ROUND_TRIPS: u32 = 6;
/// The parts of its own report that a member repeats at the top level of `/v1/cluster`.
const COLLECTOR_FIELDS: [&str; 4] = ["store", "timeouts", "witness", "fault_tolerance"];
/// The maximum time that `/metrics` waits to read the state machine.
const STATE_READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Builds the 503 response of a member that is repairing its log.
pub(crate) fn repairing_error(node: u64) -> Problem {
    let hint = "try another member; start all members, since one of them may have the lost entries";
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

/// Handles `GET /v1/status`: returns this member's report.
pub(crate) async fn status(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), PARAMS)?.timeout()?;
    app.node.refresh_status().await;
    Ok(json_response(StatusCode::OK, &app.report()))
}

/// Handles `GET /v1/cluster`: returns the reports of all members, and their diagnosis.
pub(crate) async fn cluster(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let timeout = Query::parse(query.as_deref(), PARAMS)?.timeout()?;
    let report = app.cluster_report(timeout).await;
    let mut body = cluster_body(&report, &app.node.diagnose(&report), &grant);

    // Scripts and the web page read these parts of the collector's report at the top level.
    let own = json!(app.report());
    for name in COLLECTOR_FIELDS {
        if let Some(value) = own.get(name) {
            body[name] = value.clone();
        }
    }
    Ok(json_response(StatusCode::OK, &body))
}

/// Builds the body of `GET /v1/cluster`. The web page also needs the client's role and prefixes.
fn cluster_body(report: &ClusterReport, diagnosis: &Diagnosis, grant: &Grant) -> Value {
    let mut body = json!(report);
    body["verdict"] = json!(diagnosis.verdict);
    body["problems"] = json!(diagnosis.problems);
    body["role"] = json!(grant.role());
    body["prefixes"] = json!(grant.prefixes());
    if let Some(split) = describe_split(diagnosis) {
        body["split"] = json!(split);
    }

    for (position, member) in report.members.iter().enumerate() {
        if member.report.is_some() {
            body["members"][position]["page"] = json!(page_url(report, member.node));
        }
    }
    body
}

/// Returns the URL to which the web page may link. That of the witness is withheld, because the
/// user would be asked to enter an access token there.
fn page_url(report: &ClusterReport, node: u64) -> Option<&str> {
    let collector = report.member(report.collector?)?;
    let is_witness = collector.witness.is_some_and(|witness| witness.node == node);
    if is_witness && node != collector.status.node {
        return None;
    }
    Some(&report.member(node)?.page_url)
}

/// Describes the separate clusters that any member has found. `timeout` is the client's.
pub(super) async fn find_split(app: &App, timeout: Option<Duration>) -> Option<String> {
    describe_split(&app.node.diagnose(&app.cluster_report(timeout).await))
}

fn describe_split(diagnosis: &Diagnosis) -> Option<String> {
    let split = diagnosis.problems.iter().find(|problem| problem.code == ProblemCode::Split)?;
    Some(format!("{}; {}", split.description, split.hint))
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
            "add this member to its cluster; if no member has data, see `holm status`"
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
    let wait = READY_TIMEOUT.max(READY_ROUND_TRIPS * node.farthest_round_trip()).max(attempt);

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
    headers: HeaderMap,
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let timeout = Query::parse(query.as_deref(), PARAMS)?.timeout()?;
    let timeout = timeout.or_else(|| scrape_timeout(&headers));
    app.node.refresh_status().await;

    let (couriers, diagnosis) =
        tokio::join!(read_couriers(&app), diagnose_for_metrics(&app, timeout));
    let text = app.render_metrics(&couriers, diagnosis.as_ref());
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response())
}

/// Returns the time after which Prometheus would discard the scrape.
fn scrape_timeout(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get("x-prometheus-scrape-timeout-seconds")?.to_str().ok()?;
    Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
}

/// Reads the couriers (links to remote clusters) from the state machine. If that is busy or
/// stopped, there are none, so that the other metrics stay available.
async fn read_couriers(app: &App) -> Vec<Summary> {
    let Some(store) = &app.store else { return Vec::new() };
    let options =
        ReadOptions { consistency: Consistency::Local, timeout: Some(STATE_READ_TIMEOUT) };
    read_summaries(store, options).await.unwrap_or_default()
}

/// Diagnoses the cluster, except on a learner that has a leader. The voters report its problems,
/// and each scrape of many learners would make every member call every other.
async fn diagnose_for_metrics(app: &App, timeout: Option<Duration>) -> Option<Diagnosis> {
    let is_own_learner =
        |member: &Member| member.node == app.node.id() && member.standing == MemberRole::Learner;
    if let Ok(Ok(list)) = tokio::time::timeout(STATE_READ_TIMEOUT, app.node.members_local()).await
        && list.leader.is_some()
        && list.members.iter().any(is_own_learner)
    {
        return None;
    }
    Some(app.node.diagnose(&app.cluster_report(timeout).await))
}

impl Context {
    /// Returns this member's report. It has the store only if the store's routes are served.
    fn report(&self) -> MemberReport {
        let mut report = self.node.report();
        report.store = report.store.filter(|_| self.store.is_some());
        report
    }

    /// Collects the members' reports for at most half of the client's `timeout`, so that the
    /// response arrives in time even if a member is down.
    async fn cluster_report(&self, timeout: Option<Duration>) -> ClusterReport {
        self.node.cluster_report(timeout.map(|timeout| timeout / 2)).await
    }

    /// Renders all metrics in the Prometheus text format.
    pub(in crate::http) fn render_metrics(
        &self,
        couriers: &[Summary],
        diagnosis: Option<&Diagnosis>,
    ) -> String {
        self.metrics.render(&MemberMetrics {
            report: &self.report(),
            diagnosis,
            node_metrics: &self.node.metrics(),
            proposal_latency: &self.node.proposal_latencies(),
            rejections: &self.gate.rejections(),
            couriers,
        })
    }
}

/// Serves the health and status routes during startup, without a node.
#[derive(Clone)]
pub(crate) struct StartupRoutes {
    pub(crate) gate: Arc<Gate>,
    pub(crate) status: StatusReceiver,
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
        let grant = match self.gate.check(request, &headers, headers.hash_token(), operation) {
            Ok(grant) => grant,
            Err(problem) => return problem.into_response(),
        };

        let status = self.status.borrow();
        match route {
            Some("/health/live") => live_response(),
            Some("/health/probe" | "/") => not_ready_error().into_response(),
            Some("/v1/status") => json_response(StatusCode::OK, &status),
            Some("/v1/cluster") => {
                let report = ClusterReport::from(MemberReport::from(status.clone()));
                let diagnosis = report.diagnose(SystemTime::now());
                let mut body = cluster_body(&report, &diagnosis, &grant);
                body["members"][0]["page"] = Value::Null;
                json_response(StatusCode::OK, &body)
            }
            _ if status.role() == status::Role::Starting => {
                starting_error(status.node).into_response()
            }
            _ => repairing_error(status.node).into_response(),
        }
    }
}
