//! Routes for operators: `/v1/status`, `/v1/cluster`, `/health/…`, `/metrics` and
//! `/openapi.json`.

use super::input::Query;
use super::openapi::document;
use super::{App, couriers};
use crate::web::access::Role;
use crate::web::answer::{Problem, json_answer};
use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use holm_runtime::cluster::status;
use holm_runtime::node::Node;
use holm_runtime::node::reading::{Consistency, ReadOptions};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

// All routes accept `timeout_ms`. Most of these answer at once and only check it.
const KNOWN: &[&str] = &["timeout_ms"];
/// The longest wait for other members.
const CLUSTER_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the metrics wait for the state.
const STATE_WAIT_MAX: Duration = Duration::from_millis(500);

/// Why a member that is repairing its log serves no request.
pub(super) fn repairing(node: u64) -> Problem {
    let hint = "ask another member; start all members, since one of them has the lost entries";
    Problem::unavailable(format!("member {node} is repairing its corrupt log"), hint)
}

/// Why a member that has diverged serves no request.
pub(super) fn diverged(node: u64) -> Problem {
    let detail = format!("member {node} has diverged: its log contradicts the leader's");
    Problem::unavailable(detail, "ask another member; empty this one's data_dir and replace it")
}

pub(super) async fn status(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), KNOWN)?.timeout()?;
    Ok(json_answer(StatusCode::OK, &*app.node.status().borrow()))
}

/// The status of every member that answers, and an error for the others. Also what the page needs:
/// the role of who asks, and where the members have their pages.
pub(super) async fn cluster(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(role): Extension<Role>,
) -> Result<Response, Problem> {
    let timeout = Query::parse(query.as_deref(), KNOWN)?.timeout()?;
    let within = timeout.map_or(CLUSTER_WAIT_MAX, |timeout| (timeout / 2).min(CLUSTER_WAIT_MAX));
    let (asked, members) = (app.node.number(), views(&app, within).await);
    let answer = json!({ "asked": asked, "role": role.to_string(), "members": members });
    Ok(json_answer(StatusCode::OK, &answer))
}

/// Each member's status and page, or an error, by number.
pub(super) async fn views(app: &App, within: Duration) -> Vec<Value> {
    let own = app.node.status().borrow().clone();
    let mut ids: BTreeSet<u64> = own.members.iter().map(|member| member.node).collect();
    ids.insert(own.node);
    let ask = |id: u64| {
        let node = Node::clone(&app.node);
        (id, tokio::spawn(async move { node.status_and_page_of(id, within).await }))
    };
    let others = ids.into_iter().filter(|id| *id != own.node);
    let asked: Vec<_> = others.map(ask).collect();
    let page = app.node.system.page();
    let here = json!({ "node": own.node, "status": own, "page": page });
    let mut views = BTreeMap::from([(own.node, here)]);
    for (id, asked) in asked {
        let view = match asked.await.unwrap_or_else(|_| Err("asking it failed".into())) {
            Ok((status, page)) => {
                app.pages.learn(id, &page);
                json!({ "node": id, "status": status, "page": page })
            }
            Err(error) => json!({ "node": id, "error": error }),
        };
        views.insert(id, view);
    }
    views.into_values().collect()
}

pub(super) async fn live(RawQuery(query): RawQuery) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), KNOWN)?.timeout()?;
    Ok(live_answer())
}

pub(super) fn live_answer() -> Response {
    json_answer(StatusCode::OK, &json!({ "health": "live" }))
}

pub(super) async fn openapi(RawQuery(query): RawQuery) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), KNOWN)?.timeout()?;
    Ok(([(CONTENT_TYPE, "application/json")], document().text()).into_response())
}

pub(super) async fn ready(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), KNOWN)?.timeout()?;
    let status = app.node.status().borrow().clone();
    match status.leader {
        _ if status.role() == status::Role::Repairing => Err(repairing(status.node)),
        _ if status.role() == status::Role::Diverged => Err(diverged(status.node)),
        Some(leader) => {
            let body = json!({ "health": "ready", "node": status.node, "role": status.role,
                "leader": leader });
            Ok(json_answer(StatusCode::OK, &body))
        }
        None => Err(Problem::unavailable(
            format!("member {} is {} and knows no leader", status.node, status.role),
            match status.role.as_str() {
                "waiting" => {
                    "form the cluster with --bootstrap; if it is formed already, have this member added"
                }
                "stopped" => "read this member's log, mend the cause and start it again",
                _ => "wait for an election, or start the members that are down",
            },
        )),
    }
}

pub(super) async fn metrics(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), KNOWN)?.timeout()?;
    let status = app.node.status().borrow().clone();
    let (measured, answered) = (app.node.measures(), app.node.answer_times());
    // The other metrics matter most when the state is busy or has stopped.
    let options = ReadOptions { consistency: Consistency::Local, timeout: Some(STATE_WAIT_MAX) };
    let couriers = couriers::summaries(&app, options).await.unwrap_or_default();
    let (refused, corruptions) = (app.gate.refused(), app.node.corruptions());
    let text = app.metrics.text(&status, &measured, &answered, &refused, &corruptions, &couriers);
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response())
}
