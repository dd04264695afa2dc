//! The handlers of `/v1/counters` and `/v1/counters/{name}`.

use super::keys::propose_command;
use crate::http::headers::CommonHeaders;
use crate::http::idempotency::IdempotencyKey;
use crate::http::input::{BodyInput, PathInput, Query};
use crate::http::{App, NAME_BYTES_MAX, conditions, input};
use crate::web::access::Grant;
use crate::web::response::{Problem, index_header, json_response};
use axum::extract::{Extension, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::handle::ProposeOptions;
use holm_runtime::store::page::PAGE_KEYS_MAX;
use holm_runtime::store::{Command, Reply, Store};
use holm_runtime::{Applied, Error};
use serde::Serialize;
use serde_json::json;

/// The JSON response to an increment. The fields are serialized in this order.
#[derive(Serialize)]
struct AddResponse {
    value: i64,
    index: u64,
}

/// Handles `POST /v1/counters/{name}`: adds to the counter and returns the new value, or 409 on
/// overflow.
pub(crate) async fn add(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["add", "claim", "token", "timeout_ms"])?;
    let by = query.add()?;
    let options = write_options(&query, &headers, body)?;

    let command = Command::Add { name, by };
    let applied = propose_command(app.store(), command, query.fence()?, options).await;
    let applied = applied.map_err(|error| Problem::from_write_error(&error))?;
    match applied.reply {
        Reply::Added { value } => {
            Ok(json_response(StatusCode::OK, &AddResponse { value, index: applied.index.0 }))
        }
        Reply::Overflow { value } => Err(Problem::new(
            StatusCode::CONFLICT,
            "overflow",
            format!(
                "the counter is {value}; adding {by} would overflow 64 bits, so the counter is \
             unchanged"
            ),
            "add a smaller amount, or use another counter",
        )
        .with_field("value", value)),
        reply => Err(unexpected_reply(&reply)),
    }
}

/// Handles `DELETE /v1/counters/{name}`. A counter that does not exist is no error, as for a read.
pub(crate) async fn delete(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["claim", "token", "timeout_ms"])?;
    let options = write_options(&query, &headers, body)?;
    deletion_response(app.store().delete_counter(&name, query.fence()?, options).await)
}

/// Handles `DELETE /v1/counters`: atomically deletes all counters that start with `prefix`.
pub(crate) async fn delete_prefix(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["prefix", "all", "claim", "token", "timeout_ms"])?;
    let prefix = query.prefix()?;
    if prefix.is_empty() && !query.flag("all")? {
        let hint = "specify a prefix, or add all=true to delete all counters";
        return Err(Problem::bad_request("the prefix to delete is empty", hint));
    }
    grant.check_name(prefix)?;

    let options = write_options(&query, &headers, body)?;
    deletion_response(app.store().delete_counters(prefix, query.fence()?, options).await)
}

/// Returns the options of a write, which may have neither a body nor conditional headers.
fn write_options(
    query: &Query,
    headers: &CommonHeaders,
    body: BodyInput,
) -> Result<ProposeOptions, Problem> {
    let timeout = query.timeout()?;
    let key = IdempotencyKey::from_headers(headers)?;
    conditions::reject_conditional_headers(headers)?;
    input::require_empty_body(body)?;

    Ok(ProposeOptions { key: key.map(IdempotencyKey::into_bare), timeout })
}

fn deletion_response(result: Result<Applied<impl Into<u64>>, Error>) -> Result<Response, Problem> {
    let Applied { reply, index } = result.map_err(|error| Problem::from_write_error(&error))?;
    Ok(json_response(StatusCode::OK, &json!({ "deleted": reply.into(), "index": index.0 })))
}

/// Handles `GET /v1/counters`: returns one page of counters, ordered by name.
pub(crate) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let allowed_params = [&["prefix", "after"][..], &Query::READ_PARAMS].concat();
    let query = Query::parse(query.as_deref(), &allowed_params)?;
    let prefixes = grant.narrow(query.prefix()?)?;
    let after = query.after().map(String::from);
    let options = query.read_options()?;

    let read = app.read_within_budget(options, move |store, demand| {
        let (counters, more) = page(store, &prefixes, after.as_deref());
        for (name, _) in &counters {
            demand.add_name(name);
        }
        (counters, more)
    });
    let (read_result, allocation) = read.await?;
    let (counters, more) = read_result.value;

    let counter = |(name, value): (String, i64)| json!({ "name": name, "value": value });
    let counters: Vec<_> = counters.into_iter().map(counter).collect();
    let mut response =
        json_response(StatusCode::OK, &json!({ "counters": counters, "more": more }));
    response.headers_mut().extend([index_header(read_result.index)]);
    Ok(allocation.reservation.attach(response))
}

/// Returns the page of counters after `after` under the sorted, disjoint `prefixes`, and whether
/// more counters follow.
fn page(store: &Store, prefixes: &[String], after: Option<&str>) -> (Vec<(String, i64)>, bool) {
    let mut page = Vec::new();
    for prefix in prefixes {
        let (counters, more) = store.counters(prefix, after);
        page.extend(counters);
        if more || page.len() > PAGE_KEYS_MAX {
            page.truncate(PAGE_KEYS_MAX);
            return (page, true);
        }
    }
    (page, false)
}

/// Handles `GET /v1/counters/{name}`: returns the counter's value.
pub(crate) async fn read(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let options = Query::parse(query.as_deref(), &Query::READ_PARAMS)?.read_options()?;

    let read_result = app.read(options, move |store| store.counter(&name)).await?;
    let mut response = json_response(StatusCode::OK, &json!({ "value": read_result.value }));
    response.headers_mut().extend([index_header(read_result.index)]);
    Ok(response)
}

/// Builds the 500 response for a state machine reply that does not match the command, which
/// indicates a bug.
pub(crate) fn unexpected_reply(reply: &impl std::fmt::Debug) -> Problem {
    Problem::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "unexpected reply",
        format!("the store replied {reply:?}"),
        "please report this as a bug in Holm",
    )
}
