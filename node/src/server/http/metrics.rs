//! The text of `/metrics`. [`Metrics`] counts HTTP requests; everything else comes from the node.
//! Names follow etcd's metrics where etcd has the same one.

mod couriers;
mod member;
mod peers;
mod text;

use crate::server::log;
use axum::http::{Method, StatusCode};
use holm_runtime::cluster::status::Status;
use holm_runtime::config::measures::{Distribution, Measured};
use holm_runtime::courier::Summary;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use text::Text;

/// The histogram's upper bounds for the duration of requests, in microseconds: from 256 µs to 67 s,
/// by factors of four.
const MICROS: [u64; 10] =
    [256, 1024, 4096, 16_384, 65_536, 262_144, 1_048_576, 4_194_304, 16_777_216, 67_108_864];

/// Answers by route, method and status, and durations by route. Routes are the router's patterns
/// and methods come from a fixed list, so clients can't create new series.
#[derive(Default)]
pub(super) struct Metrics {
    routes: Mutex<BTreeMap<String, RouteMetrics>>,
}

struct RouteMetrics {
    /// By method and status.
    answers: BTreeMap<(&'static str, u16), u64>,
    durations: Distribution,
}

impl Metrics {
    pub(super) fn count(&self, route: &str, method: &Method, status: StatusCode, took: Duration) {
        let method = match *method {
            Method::GET => "GET",
            Method::HEAD => "HEAD",
            Method::POST => "POST",
            Method::PUT => "PUT",
            Method::DELETE => "DELETE",
            _ => "other",
        };
        let mut routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        if !routes.contains_key(route) {
            let counts = vec![0; MICROS.len() + 1];
            let durations = Distribution { bounds: &MICROS, counts, sum: 0 };
            routes.insert(route.to_owned(), RouteMetrics { answers: BTreeMap::new(), durations });
        }
        let RouteMetrics { answers, durations } = routes.get_mut(route).expect("added above");
        *answers.entry((method, status.as_u16())).or_default() += 1;
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        durations.counts[MICROS.partition_point(|bound| *bound < micros)] += 1;
        durations.sum += micros;
    }

    /// All metrics of a member with this status.
    pub(super) fn text(
        &self,
        status: &Status,
        measured: &Measured,
        answered: &Distribution,
        refused: &BTreeMap<&'static str, u64>,
        corruptions: &[(&str, u64)],
        couriers: &[Summary],
    ) -> String {
        let mut text = Text::default();
        member::states(&mut text, status);
        member::work(&mut text, status, measured);
        member::corruptions(&mut text, corruptions);
        member::durations(&mut text, measured, answered);
        peers::reached(&mut text, status, measured);
        peers::links(&mut text, status);
        couriers::all(&mut text, couriers);
        self.http(&mut text, refused);
        let help = "Log lines that standard error did not take in time.";
        text.single("holm_log_lines_dropped_total", "counter", help, log::dropped());
        text.finish()
    }

    fn http(&self, text: &mut Text, refused: &BTreeMap<&'static str, u64>) {
        text.family("holm_http_answers_total", "counter", "HTTP answers.");
        let routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        for (route, RouteMetrics { answers, .. }) in routes.iter() {
            for ((method, status), count) in answers {
                let status = status.to_string();
                text.sample(
                    &[("route", route.as_str()), ("method", method), ("status", &status)],
                    count,
                );
            }
        }
        let help = "How long HTTP requests took, from their head to their answer.";
        text.family("holm_http_request_duration_seconds", "histogram", help);
        for (route, RouteMetrics { durations, .. }) in routes.iter() {
            text.seconds(&[("route", route)], durations);
        }
        text.family("holm_http_refused_total", "counter", "HTTP refused for a limit.");
        for (limit, count) in refused {
            text.sample(&[("limit", limit)], count);
        }
    }
}
