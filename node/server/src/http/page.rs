//! The built-in web page: the handlers for its static files, and `PeerPages`, the URLs of the
//! other members' pages.
//!
//! `GET /v1/history` serves the data for the charts. `History` samples the member's state every
//! two seconds, and keeps the last ten minutes.

#[doc(hidden)]
pub mod assets;

use super::input::Query;
use super::{App, Context};
use crate::web::response::{Problem, json_response};
use axum::extract::{RawQuery, Request, State};
use axum::http::StatusCode;
use axum::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use holm_runtime::Distribution;
use holm_runtime::StateMachine;
use holm_runtime::handle::{Node, NodeInternals};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime};

/// The time for which a page load waits for the other members' URLs while none is known.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The URLs of the other members' web pages, as reported in their status responses.
#[derive(Default)]
pub(super) struct PeerPages(Mutex<BTreeMap<u64, String>>);

impl PeerPages {
    /// Records the URL of a member's web page, unless the URL contains unexpected characters.
    pub(super) fn record(&self, member: u64, page: &str) {
        // The URL is inserted into the `Content-Security-Policy` header, so restrict its
        // characters.
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b":/.-_[]".contains(&byte);
        if page.starts_with("http") && page.bytes().all(is_safe) {
            let mut pages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            pages.insert(member, page.to_owned());
        }
    }

    fn is_empty(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Returns the page's `Content-Security-Policy`. The page may load resources only from
    /// this member, and may also connect to the other members' pages, to find one that is
    /// reachable.
    fn content_security_policy(&self) -> String {
        let pages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let others: String = pages.values().map(|page| format!(" {page}")).collect();
        let inline = assets::inline_script_source();
        format!(
            "default-src 'none'; script-src 'self' {inline}; style-src 'self'; img-src 'self'; \
             connect-src 'self'{others}; base-uri 'none'; form-action 'none'; \
             frame-ancestors 'none'"
        )
    }
}

/// Handles `GET /`: serves the HTML page. First queries the other members if none of their URLs is
/// known, because the content security policy must list them.
pub(super) async fn index<S: StateMachine>(
    State(app): State<App<S>>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse_known(query.as_deref(), &["timeout_ms"])?.timeout()?;
    if app.pages.is_empty() {
        // The call is made for its side effect: it records the members' URLs in `app.pages`.
        super::cluster::monitoring::collect_member_views(&app, DISCOVERY_TIMEOUT).await;
    }
    let policy = app.pages.content_security_policy();
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_SECURITY_POLICY, policy.as_str()),
        (REFERRER_POLICY, "no-referrer"),
    ];
    Ok((headers, assets::html()).into_response())
}

/// Handles the routes of the page's static files.
pub(super) async fn asset(request: Request) -> Result<Response, Problem> {
    Query::parse_known(request.uri().query(), &["timeout_ms"])?.timeout()?;
    match assets::respond(request.uri().path()) {
        Some(response) => Ok(response),
        None => Err(super::unknown_route(request).await),
    }
}

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const SAMPLES_MAX: usize = 300;

/// The latest samples, oldest first.
#[derive(Default)]
pub(super) struct History(Mutex<VecDeque<Sample>>);

/// One sample of the member's state.
#[derive(Clone, Copy, Debug, Serialize)]
struct Sample {
    /// The Unix time of the sample in milliseconds, by this machine's clock.
    at_ms: u64,
    term: u64,
    commit: u64,
    log_bytes: u64,
    /// The number of proposals completed on this member since the previous sample.
    answered: u64,
    /// The median latency of those proposals, in microseconds.
    p50_us: Option<u64>,
    /// The 99th percentile latency of those proposals, in microseconds.
    p99_us: Option<u64>,
}

impl History {
    /// Records a sample at each interval, until the routes are dropped. The task holds no handle
    /// in between, which would keep the member running.
    async fn record<S: StateMachine>(app: Weak<Context<S>>, mut previous: Distribution) {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let Some(app) = app.upgrade() else { return };
            let current = app.node.proposal_latencies();
            let mut samples = app.history.0.lock().unwrap_or_else(PoisonError::into_inner);
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(Sample::capture(&app.node, &previous, &current));
            drop(samples);
            previous = current;
        }
    }
}

impl Sample {
    /// Takes a sample. The latency percentiles come from the difference between the `previous` and
    /// `current` cumulative histograms.
    fn capture<S: StateMachine>(
        node: &Node<S>,
        previous: &Distribution,
        current: &Distribution,
    ) -> Self {
        let counts: Vec<u64> = current
            .counts
            .iter()
            .zip(&previous.counts)
            .map(|(count, earlier)| count - earlier)
            .collect();
        // The number of proposals completed since the previous sample.
        let answered: u64 = counts.iter().sum();
        let status = node.status();
        let status = status.borrow();
        let unix_time =
            SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self {
            at_ms: u64::try_from(unix_time.as_millis()).unwrap_or(u64::MAX),
            term: status.term,
            commit: status.commit,
            log_bytes: status.log_bytes,
            answered,
            // The last argument is the rank of the percentile among those proposals.
            p50_us: quantile(current.bounds, &counts, answered.div_ceil(2)),
            p99_us: quantile(current.bounds, &counts, answered - answered / 100),
        }
    }
}

/// Returns the upper bound of the histogram bucket that contains the value with the 1-based `rank`.
/// Values in the overflow bucket get the highest bound. Returns `None` for rank 0.
fn quantile(bounds: &[u64], counts: &[u64], rank: u64) -> Option<u64> {
    let mut cumulative = 0;
    let bucket = counts.iter().position(|count| {
        cumulative += count;
        rank > 0 && cumulative >= rank
    })?;
    bounds.get(bucket).or(bounds.last()).copied()
}

/// Handles `GET /v1/history`: returns the recorded samples, oldest first.
pub(super) async fn history<S: StateMachine>(
    State(app): State<App<S>>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse(query.as_deref(), &["timeout_ms"])?.timeout()?;
    let samples = app.history.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let every_ms = u64::try_from(SAMPLE_INTERVAL.as_millis()).unwrap_or(u64::MAX);
    Ok(json_response(StatusCode::OK, &json!({ "every_ms": every_ms, "samples": samples })))
}

/// Spawns the task that records samples for the charts.
pub(super) fn start_recording<S: StateMachine>(app: &App<S>) {
    tokio::spawn(History::record(Arc::downgrade(app), app.node.proposal_latencies()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_returns_bucket_bound() {
        let bounds = [1, 2, 4];
        assert_eq!(quantile(&bounds, &[0, 0, 0, 0], 0), None);
        assert_eq!(quantile(&bounds, &[1, 0, 0, 0], 1), Some(1));
        assert_eq!(quantile(&bounds, &[50, 49, 1, 0], 50), Some(1));
        assert_eq!(quantile(&bounds, &[50, 49, 1, 0], 99), Some(2));
        assert_eq!(quantile(&bounds, &[0, 0, 0, 7], 4), Some(4));
    }
}
