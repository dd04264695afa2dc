//! `/v1/counters` and `/v1/counters/{name}`.

use super::idempotency::{Key, resolved};
use super::input::{self, BodyInput, PathInput, Query};
use super::{App, NAME_BYTES_MAX, conditions};
use crate::web::answer::{Problem, index_header, json_answer};
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use holm_runtime::node::ProposeOptions;
use holm_runtime::state::store::{Command, Reply};
use serde::Serialize;
use serde_json::json;

/// The answer to an increment. The order of the fields is that of the JSON.
#[derive(Serialize)]
struct Added {
    value: i64,
    index: u64,
}

pub(super) async fn add(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["add", "timeout_ms"])?;
    let by = query.add()?;
    let timeout = query.timeout()?;
    let key = Key::of(&headers)?;
    conditions::refuse(&headers)?;
    input::no_body(body)?;
    let key = resolved(&app.waiting(timeout), key.as_ref()).await?;
    let command = Command::Add { name, by };
    let applied = app.node.propose_with(command, ProposeOptions { key, timeout }).await;
    let applied = applied.map_err(|error| Problem::of_write(&error))?;
    match applied.reply {
        Reply::Added { value } => {
            Ok(json_answer(StatusCode::OK, &Added { value, index: applied.index.0 }))
        }
        Reply::Overflow { value } => Err(Problem::new(
            StatusCode::CONFLICT,
            "overflow",
            format!("the counter is {value}; adding {by} is beyond 64 bits, so it stays as it is"),
            "add less, or count on under another name",
        )
        .with("value", value)),
        reply => Err(unexpected(&reply)),
    }
}

/// Lists counters by name.
pub(super) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let known = ["prefix", "after", "consistency", "at_least", "timeout_ms"];
    let query = Query::parse(query.as_deref(), &known)?;
    let (prefix, after) = (query.prefix()?.to_owned(), query.after().map(String::from));
    let seen = app
        .node
        .read_with(query.read_options()?, move |store| store.counters(&prefix, after.as_deref()));
    let seen = seen.await.map_err(|error| Problem::of_read(&error))?;
    let (counters, more) = seen.value;
    let counter = |(name, value): (String, i64)| json!({ "name": name, "value": value });
    let counters: Vec<_> = counters.into_iter().map(counter).collect();
    let mut response = json_answer(StatusCode::OK, &json!({ "counters": counters, "more": more }));
    response.headers_mut().extend([index_header(seen.index)]);
    Ok(response)
}

pub(super) async fn read(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let name = input::name(path, NAME_BYTES_MAX)?;
    let options = Query::parse(query.as_deref(), &Query::OF_READS)?.read_options()?;
    let seen = app.node.read_with(options, move |store| store.counter(&name)).await;
    let seen = seen.map_err(|error| Problem::of_read(&error))?;
    let mut response = json_answer(StatusCode::OK, &json!({ "value": seen.value }));
    response.headers_mut().extend([index_header(seen.index)]);
    Ok(response)
}

/// The store has replied as to another kind of command. That is a bug, but the client still gets an
/// answer.
pub(super) fn unexpected(reply: &impl std::fmt::Debug) -> Problem {
    Problem::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "unexpected reply",
        format!("the store answered {reply:?}"),
        "report this as a defect of holm",
    )
}
