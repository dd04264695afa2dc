//! `/v1/couriers`: adds, lists and removes couriers, and the answers to their refusals.

pub(in crate::server) mod bundles;
pub(super) mod requests;

use super::idempotency::{Key, resolved};
use super::input::{self, BodyInput, PathInput, Query};
use super::{App, NAME_BYTES_MAX, conditions};
use crate::web::answer::{Problem, json_answer};
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use holm_runtime::courier::{Done, Refusal, Step, Summary};
use holm_runtime::store::{Store, remote};
use holm_runtime::{Applied, Node, ProposeOptions, ReadOptions};
use serde_json::json;
use std::time::{Duration, SystemTime};

/// The kinds of errors that `holm courier take` treats specially.
pub(in crate::server) const OTHER_ORIGIN: &str = "other origin";
pub(in crate::server) const OLD_BUNDLE: &str = "old bundle";
pub(in crate::server) const FORK: &str = "fork";
pub(in crate::server) const MAYBE_OLDER: &str = "maybe older";

pub(super) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let options = Query::parse(query.as_deref(), &Query::OF_READS)?.read_options()?;
    Ok(json_answer(StatusCode::OK, &json!({ "couriers": summaries(&app, options).await? })))
}

pub(super) async fn summaries(app: &App, options: ReadOptions) -> Result<Vec<Summary>, Problem> {
    let epoch = app.node.system.epoch();
    let seen = app.node.read_with(options, move |store| store.couriers().list(epoch)).await;
    seen.map(|seen| seen.value).map_err(|error| Problem::of_read(&error))
}

/// How long ago a bundle was packed; zero if its sender's clock is ahead.
pub(in crate::server) fn age(packed_at_ms: u64) -> Duration {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    now.saturating_sub(Duration::from_millis(packed_at_ms))
}

pub(super) async fn add(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["replace", "timeout_ms"])?;
    let (node, replace) = (app.waiting(query.timeout()?), query.flag("replace")?);
    // The same terms again change nothing, so a retry needs no key.
    Key::of(&headers)?;
    conditions::refuse(&headers)?;
    let terms = serde_json::from_slice(&input::value(body)?).map_err(|error| {
        let form = r#"send {"key":KEY,"gives":[PREFIX],"accepts":[PREFIX],"one_way":false}"#;
        Problem::bad_request(format!("the body: {error}"), form)
    })?;
    change(&node, &Step::Add { name, terms, drawn: node.random(), replace }, None).await
}

pub(super) async fn remove(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["force", "timeout_ms"])?;
    let (node, force) = (app.waiting(query.timeout()?), query.flag("force")?);
    conditions::refuse(&headers)?;
    input::no_body(body)?;
    change(&node, &Step::Remove { name, force }, Key::of(&headers)?).await
}

/// Proposes a step, and answers with its index.
async fn change(
    node: &Node<Store>,
    step: &remote::Step,
    key: Option<Key>,
) -> Result<Response, Problem> {
    let index = propose(node, step, key).await?.index;
    Ok(json_answer(StatusCode::OK, &json!({ "index": index.0 })))
}

async fn propose(
    node: &Node<Store>,
    step: &remote::Step,
    key: Option<Key>,
) -> Result<Applied<Done>, Problem> {
    let key = resolved(node, key.as_ref()).await?;
    let applied = node.courier(step, ProposeOptions { key, timeout: None }).await;
    let Applied { reply, index } = applied.map_err(|error| Problem::of_write(&error))?;
    Ok(Applied { reply: reply?, index })
}

async fn epoch(node: &Node<Store>) -> Result<u64, Problem> {
    node.epoch().await.map_err(|error| Problem::of_read(&error))
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let text = refusal.to_string();
        let (detail, mend) = text.rsplit_once("; ").unwrap_or((&text, ""));
        let conflict = |error, mend| Self::new(StatusCode::CONFLICT, error, detail, mend);
        let missing = |mend| Self::new(StatusCode::NOT_FOUND, "no such courier", detail, mend);
        match refusal {
            Refusal::NoSuchCourier { .. } => missing("`holm courier list` shows the names"),
            Refusal::UnknownSender { .. } => missing(mend),
            Refusal::Invalid { .. } => Self::bad_request(detail, mend),
            Refusal::OtherTerms { .. } => {
                conflict("conflict", "change them with `holm courier add --replace`")
            }
            Refusal::OpenRequests { .. } => conflict(
                "conflict",
                "exchange bundles first, or give them up with `holm courier remove --force`",
            ),
            Refusal::OneWay | Refusal::OtherWay { .. } => conflict("one way", mend),
            Refusal::OtherOrigin { .. } => {
                conflict(OTHER_ORIGIN, "if that is right, run `holm courier take --reset`")
            }
            Refusal::OldOrigin { .. } => conflict(OLD_BUNDLE, mend),
            Refusal::Forked { .. } => conflict(
                FORK,
                "run `holm courier pack --whole` there, and `holm courier take --reset` here",
            ),
            Refusal::MaybeOlder { .. } => conflict(
                MAYBE_OLDER,
                "delete it, and pack a new one there with --whole. Only if the new one is refused \
                 like this too, take its file with --reset --force",
            ),
            Refusal::Gap { .. } => conflict("gap", "run `holm courier pack --whole` there"),
            Refusal::Limit { limit, .. } => {
                Self::too_large(detail, mend).with("limit", limit.name())
            }
            _ => conflict("conflict", mend),
        }
    }
}
