//! `GET /v1/history` serves the data for the web page's charts. [`History`] samples the member's
//! state every two seconds, and keeps the last ten minutes.

use super::{App, Context, input};
use crate::web::response::{Problem, json_response};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::Distribution;
use holm_runtime::handle::Handle;
use serde::Serialize;
use serde_json::json;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime};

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
    /// Records a sample at each interval, until the routes are dropped. `previous` is the histogram
    /// of proposal latencies at the start. `app` is weak, because it would otherwise keep the
    /// member running.
    async fn record(app: Weak<Context>, mut previous: Distribution) {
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
    fn capture(node: &Handle, previous: &Distribution, current: &Distribution) -> Self {
        let counts: Vec<u64> = current
            .counts
            .iter()
            .zip(&previous.counts)
            .map(|(count, earlier)| count - earlier)
            .collect();

        // The number of proposals completed since the previous sample.
        let answered: u64 = counts.iter().sum();
        let p50_rank = answered.div_ceil(2);
        let p99_rank = answered - answered / 100;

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
            p50_us: quantile(current.bounds, &counts, p50_rank),
            p99_us: quantile(current.bounds, &counts, p99_rank),
        }
    }
}

/// Returns the upper bound of the histogram bucket that contains the value with the 1-based `rank`.
/// Values in the overflow bucket get the highest bound. Returns `None` for rank 0.
fn quantile(bounds: &[u64], counts: &[u64], rank: u64) -> Option<u64> {
    if rank == 0 {
        return None;
    }

    let mut cumulative = 0;
    for (bucket, count) in counts.iter().enumerate() {
        cumulative += count;
        if cumulative >= rank {
            return bounds.get(bucket).or(bounds.last()).copied();
        }
    }
    None
}

/// Handles `GET /v1/history`: returns the recorded samples, oldest first.
pub(super) async fn samples(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    input::parse_timeout(query.as_deref())?;

    let samples = app.history.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let every_ms = u64::try_from(SAMPLE_INTERVAL.as_millis()).unwrap_or(u64::MAX);
    Ok(json_response(StatusCode::OK, &json!({ "every_ms": every_ms, "samples": samples })))
}

/// Spawns the task that records samples for the charts.
pub(super) fn start_recording(app: &App) {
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
