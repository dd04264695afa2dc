//! `GET /v1/couriers/{name}/requests`: lists the writes that were queued for a remote cluster, with
//! their keys and outcomes.

use super::to_http_result;
use crate::http::input::{PathInput, Query};
use crate::http::{App, NAME_BYTES_MAX, input};
use crate::web::response::{Problem, json_response};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::courier::{Courier, Outcome};
use holm_runtime::store::remote::{RemoteReply, Request};
use holm_runtime::store::{Store, Versioned};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A page ends once its requests name this many keys. A request counts as at least one key.
const PAGE_KEYS_MAX: usize = 1_000;

/// One page of requests, in the order of their numbers.
#[derive(Serialize, Deserialize)]
pub struct RequestPage {
    /// The requests on this page.
    pub requests: Vec<RequestEntry>,
    /// Whether further requests follow. Pass the last request's number as `after` to fetch them.
    pub more: bool,
}

/// A request to the remote cluster, and its response.
#[derive(Serialize, Deserialize)]
pub struct RequestEntry {
    /// The number that the request received when it was queued.
    pub request: u64,
    /// The state of the request.
    pub outcome: RequestOutcome,
    /// The keys that the request changes, or `None` if the request is no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<RequestKeys>,
    /// The status that a direct client of the remote cluster would have received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The JSON body that accompanies `status`, or null if there is no response.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub body: Value,
}

/// The state of a request to the remote cluster, as far as this cluster knows.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RequestOutcome {
    /// No response has been imported yet.
    Pending,
    /// The remote cluster has applied the request.
    Applied,
    /// The remote cluster has rejected the request, for example because of a revision conflict.
    Refused,
    /// The response was lost, or is no longer stored.
    Unknown,
}

/// The keys that a request changes.
#[derive(Serialize, Deserialize)]
pub struct RequestKeys {
    /// The keys that the request writes.
    pub put: Vec<String>,
    /// The keys that the request deletes.
    pub delete: Vec<String>,
}

impl RequestEntry {
    /// Describes the write that was queued under `number` for the remote cluster of `courier`.
    pub(super) fn new(courier: &Courier<Versioned, Request, RemoteReply>, number: u64) -> Self {
        let keys = courier.request(number).map(|request| {
            let (put, delete) = request.keys();
            RequestKeys {
                put: put.into_iter().map(Into::into).collect(),
                delete: delete.into_iter().map(Into::into).collect(),
            }
        });

        let (outcome, status, body) = match courier.outcome(number) {
            Outcome::Open => (RequestOutcome::Pending, None, Value::Null),
            Outcome::Answered(reply) => match to_http_result(reply) {
                Ok(body) => (RequestOutcome::Applied, Some(StatusCode::OK), body),
                Err(problem) => (RequestOutcome::Refused, Some(problem.status()), json!(problem)),
            },
            Outcome::NotMade | Outcome::Forgotten => (RequestOutcome::Unknown, None, Value::Null),
        };
        Self { request: number, outcome, keys, status: status.map(u16::from), body }
    }

    /// Returns the number of keys that the entry names. The minimum is 1, so that entries without
    /// keys also fill a page.
    fn key_count(&self) -> usize {
        let changed = self.keys.as_ref().map_or(0, |keys| keys.put.len() + keys.delete.len());
        let conflicting = self.body["keys"].as_object().map_or(0, serde_json::Map::len);
        (changed + conflicting).max(1)
    }
}

/// Handles `GET /v1/couriers/{name}/requests`: returns one page of the writes that were queued for
/// the remote cluster `name`, starting after the request number `after`.
pub(in crate::http) async fn list(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let params = [&["after"][..], &Query::READ_PARAMS].concat();
    let query = Query::parse(query.as_deref(), &params)?;
    let after: u64 = query.after().unwrap_or("0").parse().map_err(|_| {
        Problem::bad_request("after is not a number", "use the number of the last request received")
    })?;

    let read = move |store: &Store| store.couriers().get(&name).cloned();
    let courier = app.read(query.read_options()?, read).await?.value?;

    let (first, last) = courier.request_numbers().into_inner();
    let mut numbers = first.max(after.saturating_add(1))..=last;
    let mut key_count = 0;
    let mut requests = Vec::new();
    while key_count < PAGE_KEYS_MAX
        && let Some(number) = numbers.next()
    {
        let entry = RequestEntry::new(&courier, number);
        key_count += entry.key_count();
        requests.push(entry);
    }

    let page = RequestPage { requests, more: !numbers.is_empty() };
    app.gate.budget.admit(json_response(StatusCode::OK, &page))
}
