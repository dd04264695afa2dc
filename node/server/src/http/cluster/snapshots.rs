//! The handlers that work on the whole state: `/v1/snapshot`, which compacts the members' logs,
//! `/v1/verify` and `/v1/backup`.

use super::monitoring::find_split;
use crate::http::headers::CommonHeaders;
use crate::http::input::{BodyInput, Query};
use crate::http::{App, BACKUP_FORMAT_HEADER, conditions, input};
use crate::web::response::{Problem, index_header, json_response};
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{RawQuery, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use holm_runtime::Error;
use holm_runtime::StateComparison;
use holm_runtime::handle::BackupStream;
use holm_runtime::storage::backup::UNNAMED_VERSION;
use hyper::body::{Frame, SizeHint};
use serde_json::json;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Handles `POST /v1/snapshot`: takes a snapshot on all data members concurrently, or on the member
/// `node`. Returns each member's report or error, and 409 if no member has succeeded.
pub(crate) async fn take(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["node", "timeout_ms"])?;
    let timeout = query.timeout()?.map(|timeout| timeout.min(app.node.request_timeout()));
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;
    let ids = select_members(&app, &query)?;

    // The calls run in the request's task, which has the client's token.
    let node = app.node_with_timeout(timeout);
    let mut calls = Vec::new();
    for id in &ids {
        calls.push(node.snapshot_on(*id));
    }
    let outcomes = join_all(calls).await;
    let results: Vec<_> = ids.into_iter().zip(outcomes).collect();

    if let Some((id, Err(error))) = results.first()
        && results.iter().all(|(_, result)| result.is_err())
    {
        let hint = "no log was compacted: fix the cause, and try again";
        let detail = format!("member {id}: {error}");
        return Err(Problem::new(StatusCode::CONFLICT, "refused", detail, hint));
    }

    let members = results.into_iter().map(|(id, result)| match result {
        Ok(report) => json!({ "node": id, "snapshot": report }),
        Err(error) => json!({ "node": id, "error": error }),
    });
    Ok(json_response(StatusCode::OK, &json!({ "members": members.collect::<Vec<_>>() })))
}

/// Returns the ids of the members that are to take a snapshot: the one in the `node` parameter, or
/// else all members that hold data.
fn select_members(app: &App, query: &Query) -> Result<BTreeSet<u64>, Problem> {
    let members = app.node.status_now().members.into_iter().map(|member| member.node);
    let mut ids: BTreeSet<u64> = members.chain([app.node.id()]).collect();
    let witness = app.node.witness().map(|witness| witness.node);
    ids.retain(|id| Some(*id) != witness);

    match query.member("node")? {
        None => Ok(ids),
        Some(id) if ids.contains(&id) => Ok([id].into()),
        Some(id) if Some(id) == witness => {
            let detail = format!("member {id} is the witness, and holds no data");
            let hint = "name a data member; the witness compacts its log by itself";
            Err(Problem::new(StatusCode::CONFLICT, "refused", detail, hint))
        }
        Some(id) => {
            let detail = format!("there is no member {id}");
            let hint = "GET /v1/members lists them";
            Err(Problem::new(StatusCode::NOT_FOUND, "no such member", detail, hint))
        }
    }
}

/// Handles `POST /v1/verify`: compares the members' states at one log index.
pub(crate) async fn verify(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let timeout = input::parse_timeout(query.as_deref())?;
    conditions::reject_conditional_headers(&headers)?;
    input::require_empty_body(body)?;

    let timeout = timeout.map(|timeout| timeout.min(app.node.request_timeout()));
    let node = app.node_with_timeout(timeout);
    let (verification, split) = tokio::join!(node.verify(), find_split(&app, timeout));

    let mut body = match verification {
        Ok(verification) => json!(verification),
        // The missing quorum may be in the other cluster, so a client should not just retry.
        Err(error) if split.is_some() => {
            let own = json!({ "node": node.id(), "verdict": StateComparison::Unavailable, "hash": null,
                "reason": error.to_string() });
            json!({ "index": 0, "members": [own] })
        }
        // The log entry of a verification changes nothing, so its outcome does not matter.
        Err(Error::Unknown { waited }) => {
            return Err(Problem::from_read_error(&Error::Unavailable { waited }));
        }
        Err(error) => return Err(Problem::from_read_error(&error)),
    };

    if let Some(split) = split {
        body["split"] = json!(split);
    }
    Ok(json_response(StatusCode::OK, &body))
}

/// Handles `GET /v1/backup`: returns the whole replicated state as a backup file.
pub(crate) async fn backup(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let options = Query::parse(query.as_deref(), &Query::READ_PARAMS)?.read_options()?;
    let format_max = newest_accepted_format(&headers)?;

    let reservation = app.gate.budget.reserve_download().await?;
    let stream = app.node.stream_backup(options, format_max).await;
    let stream =
        stream.map_err(|error| Problem::from_read_error_at(&error, options.consistency))?;

    let content_type = (CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    let headers = [content_type, index_header(stream.index)];
    Ok(reservation.attach((headers, Body::new(BackupBody(stream))).into_response()))
}

/// Returns the newest backup format that the client reads. The header is optional.
fn newest_accepted_format(headers: &HeaderMap) -> Result<u32, Problem> {
    let Some(value) = headers.get(BACKUP_FORMAT_HEADER) else { return Ok(UNNAMED_VERSION) };

    let version = value.to_str().ok().and_then(|text| text.parse::<u32>().ok());
    version.filter(|version| *version >= UNNAMED_VERSION).ok_or_else(|| {
        let detail = "Holm-Backup-Format is not a positive integer";
        Problem::bad_request(detail, "send 3, or omit the header")
    })
}

/// The body of a backup. The stream's `length` counts the bytes that are still to come.
struct BackupBody(BackupStream);

impl HttpBody for BackupBody {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let stream = &mut self.0;
        Poll::Ready(match ready!(stream.chunks.poll_recv(cx)) {
            Some(chunk) => {
                stream.length = stream.length.saturating_sub(chunk.len() as u64);
                Some(Ok(Frame::data(chunk)))
            }
            // The chunks have ended before the announced length.
            None if stream.length > 0 => Some(Err("encoding the backup failed")),
            None => None,
        })
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.length)
    }
}
