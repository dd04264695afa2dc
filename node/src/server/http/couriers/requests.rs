//! Writes with `of=NAME`, which wait for a courier, and `/v1/couriers/{name}/requests/{number}`,
//! which has their answers.

use super::{epoch, propose};
use crate::server::http::counters::unexpected;
use crate::server::http::idempotency::Key;
use crate::server::http::input::Query;
use crate::server::http::{App, conditions};
use crate::web::answer::{Problem, json_answer};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use holm_runtime::courier::{Done, Outcome, Step};
use holm_runtime::store::remote::{Answer, Request};
use holm_runtime::store::{Changed, Reply, Store};
use serde_json::{Value, json};

/// Lets a write wait for the courier with this name.
pub(in crate::server::http) async fn make(
    app: &App,
    name: String,
    request: Request,
    (query, headers): (&Query, &HeaderMap),
) -> Result<Response, Problem> {
    if query.fence()?.is_some() || conditions::refuse(headers).is_err() {
        let detail = "a courier carries no claim, If-Match or If-None-Match";
        return Err(Problem::bad_request(detail, "use expect, with the other side's revision"));
    }
    let (node, key) = (app.waiting(query.timeout()?), Key::of(headers)?);
    let step = Step::Request { name, epoch: epoch(&node).await?, request };
    match propose(&node, &step, key).await?.reply {
        Done::Requested(number) => Ok(waits(number)),
        other => Err(unexpected(&other)),
    }
}

pub(in crate::server::http) async fn answer(
    State(app): State<App>,
    path: Result<Path<(String, u64)>, PathRejection>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let mend = "give the number that the write was answered with";
    let Path((name, number)) = path.map_err(|why| Problem::bad_request(why.body_text(), mend))?;
    let options = Query::parse(query.as_deref(), &Query::OF_READS)?.read_options()?;
    let look = move |store: &Store| store.couriers().get(&name).map(|it| it.outcome(number));
    let seen = app.node.read_with(options, look).await;
    match seen.map_err(|error| Problem::of_read(&error))?.value? {
        Outcome::Open => Ok(waits(number)),
        Outcome::Answered(answer) => {
            let (status, body) = match as_to_a_client(answer) {
                Ok(body) => (StatusCode::OK, body),
                Err(problem) => (problem.status(), json!(problem)),
            };
            let body = json!({ "request": number, "status": status.as_u16(), "body": body });
            Ok(json_answer(StatusCode::OK, &body))
        }
        Outcome::NotMade => {
            let detail = format!("request {number} has not been made");
            Err(Problem::new(StatusCode::NOT_FOUND, "no such request", detail, mend))
        }
        Outcome::Forgotten => Err(Problem::new(
            StatusCode::GONE,
            "answer forgotten",
            format!("request {number} may have been served, but its answer is too old or lost"),
            "read its keys on the other side before you repeat it",
        )),
    }
}

fn waits(number: u64) -> Response {
    json_answer(StatusCode::ACCEPTED, &json!({ "request": number }))
}

/// What a client of the other side would have got.
fn as_to_a_client(answer: Answer) -> Result<Value, Problem> {
    let changed = |index: u64, revision: u64| Ok(json!({ "index": index, "revision": revision }));
    match answer {
        Answer::Written { key, reply, index } => match reply {
            Reply::Put { revision } | Reply::Deleted { revision } => changed(index, revision),
            Reply::Conflict { revision } => Err(Problem::conflict(revision)),
            Reply::Missing => Err(Problem::no_such_key(&key)),
            other => Err(unexpected(&other)),
        },
        Answer::Changed { changed: Changed::Applied { revision }, index } => {
            changed(index, revision)
        }
        Answer::Changed { changed: Changed::Conflict { revisions }, .. } => {
            Err(Problem::conflicts(&revisions))
        }
        Answer::Forbidden { key } => Err(Problem::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            format!("the other side does not accept `{key}` from this courier"),
            "nothing was changed: have its prefix added to --accepts there",
        )),
    }
}
