//! The interface over real members in memory, mostly clusters of one, and the answers to errors
//! that a healthy member doesn't give.

mod claims;
mod conditions;
mod couriers;
mod direct;
mod documents;
mod hosts;
mod keys;
mod members;
mod metrics;
mod once;
mod refused;
mod session_keys;
mod shares;
mod since;
mod timeouts;

use super::*;
use crate::session::SessionError;
use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::IntoResponse;
use holm_raft_core::Index;
use holm_runtime::cluster::error::Error;
use holm_runtime::cluster::status::Status;
use holm_runtime::config::{Config, Start};
use holm_runtime::node::ProposeOptions;
use holm_runtime::state::store::Command;
use serde_json::{Value, json};
use std::time::Duration;
use tower::ServiceExt;

/// The leader of a cluster of one.
async fn open_with(settings: impl FnOnce(&mut Config)) -> Node<Store> {
    let mut config = Config::local_cluster(1).await.expect("a port").remove(0);
    settings(&mut config);
    let node = Node::open(config, Store::default()).await.expect("it opens");
    let mut status = node.status();
    while status.borrow().leader.is_none() || node.placement().places().is_empty() {
        status.changed().await.expect("it runs");
    }
    node
}

async fn open() -> Node<Store> {
    open_with(|_| ()).await
}

/// The interface of a leader, for everybody.
async fn alone() -> Direct {
    Direct::new(Arc::default(), open().await)
}

/// The interface of a member that no cluster has added yet: it knows no leader.
async fn waiting() -> Direct {
    let mut config = Config::local_cluster(1).await.expect("a port").remove(0);
    config.start = Start::Join;
    let node = Node::open(config, Store::default()).await.expect("it opens");
    Direct::new(Arc::default(), node)
}

/// The interface of a member that has stopped, so that all that gets through to it fails. It holds
/// a claim on `key`.
async fn stopped() -> Direct {
    let node = open().await;
    let router = Direct::new(Arc::default(), node.clone());
    assert_eq!(ask(&router, "PUT", "/v1/claims/key?time_ms=60000", "").await.status, 200);
    node.shutdown().await;
    router
}

struct Got {
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Got {
    async fn of(response: Response) -> Self {
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, 4 * VALUE_BYTES_MAX).await.expect("a body");
        Self { status: parts.status.as_u16(), headers: parts.headers, body: body.to_vec() }
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("a JSON body")
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The body of a write's answer without its `index`, and that.
    fn written(&self) -> (Value, u64) {
        let mut body = self.json();
        let index = body.as_object_mut().and_then(|body| body.remove("index"));
        (body, index.and_then(|index| index.as_u64()).expect("an index"))
    }
}

async fn ask_with(router: &Direct, request: Request<Body>) -> Got {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let response = router.clone().answer(request).await;
    documents::check(&method, &path, response.status());
    let kept = response.headers().get("cache-control").map(HeaderValue::as_bytes);
    assert_eq!(kept, Some(&b"no-store"[..]), "{method} {path}");
    Got::of(response).await
}

async fn ask(router: &Direct, method: &str, uri: &str, body: impl Into<Body>) -> Got {
    let request = Request::builder().method(method).uri(uri).body(body.into()).expect("sound");
    ask_with(router, request).await
}

#[tokio::test]
async fn a_counter_is_added_to_and_read() {
    let router = alone().await;
    let got = ask(&router, "GET", "/v1/counters/visits", "").await;
    assert_eq!((got.status, got.json()), (200, json!({ "value": 0 })));
    let got = ask(&router, "POST", "/v1/counters/visits", "").await;
    let (body, first) = got.written();
    assert_eq!((got.status, body), (200, json!({ "value": 1 })));
    let got = ask(&router, "POST", "/v1/counters/visits?add=-8&timeout_ms=60000", "").await;
    let (body, second) = got.written();
    assert_eq!((got.status, body), (200, json!({ "value": -7 })));
    assert!(second > first);
    for how in ["consistency=local", "consistency=lease", &format!("at_least={second}")] {
        let got = ask(&router, "GET", &format!("/v1/counters/visits?{how}"), "").await;
        assert_eq!((got.status, got.json()), (200, json!({ "value": -7 })), "{how}");
        assert_eq!(got.header(INDEX_HEADER), Some(second.to_string().as_str()));
    }
}

#[tokio::test]
async fn an_overflow_is_a_409_with_the_value_that_stays() {
    let router = alone().await;
    ask(&router, "POST", "/v1/counters/n?add=9223372036854775807", "").await;
    let got = ask(&router, "POST", "/v1/counters/n", "").await;
    let body = got.json();
    assert_eq!((got.status, &body["error"]), (409, &json!("overflow")));
    assert_eq!(body["value"], json!(i64::MAX));
    let got = ask(&router, "GET", "/v1/counters/n", "").await;
    assert_eq!(got.json(), json!({ "value": i64::MAX }));
}

#[tokio::test]
async fn a_key_is_written_read_and_removed_with_its_revision() {
    let router = alone().await;
    let value = vec![0, 255, 10];
    let got = ask(&router, "PUT", "/v1/kv/a?expect=0", value.clone()).await;
    let (body, first) = got.written();
    assert_eq!((got.status, body), (200, json!({ "revision": 1 })));
    assert_eq!(got.header(REVISION_HEADER), Some("1"));
    let got = ask(&router, "GET", "/v1/kv/a", "").await;
    assert_eq!((got.status, &got.body, got.header(REVISION_HEADER)), (200, &value, Some("1")));
    assert_eq!(got.header("content-type"), Some("application/octet-stream"));
    let got = ask(&router, "PUT", "/v1/kv/a?expect=0", "other").await;
    assert_eq!((got.status, &got.json()["revision"]), (409, &json!(1)));
    assert_eq!(got.header(REVISION_HEADER), Some("1"));
    let got = ask(&router, "DELETE", "/v1/kv/a?expect=7", "").await;
    assert_eq!((got.status, &got.json()["revision"]), (409, &json!(1)));
    let got = ask(&router, "DELETE", "/v1/kv/a?expect=1", "").await;
    let (body, last) = got.written();
    assert_eq!((got.status, body), (200, json!({ "revision": 2 })));
    assert!(last > first);
    for method in ["GET", "DELETE"] {
        let got = ask(&router, method, "/v1/kv/a", "").await;
        assert_eq!((got.status, &got.json()["error"]), (404, &json!("no such key")));
    }
}

#[tokio::test]
async fn a_key_may_hold_an_encoded_slash_and_other_characters() {
    let router = alone().await;
    let got = ask(&router, "PUT", "/v1/kv/a%2Fb%20%D0%BA%3F", "x").await;
    assert_eq!(got.status, 200);
    let got = ask(&router, "GET", "/v1/kv/a%2fb%20%d0%ba%3f", "").await;
    assert_eq!((got.status, got.body.as_slice()), (200, b"x".as_slice()));
    assert_eq!(ask(&router, "GET", "/v1/kv/a", "").await.status, 404);
}

#[tokio::test]
async fn each_error_of_the_node_has_its_status() {
    let waited = Duration::from_secs(5);
    let stopped = || Error::Stopped { why: "the disk failed".into() };
    let too_large = Error::TooLarge { what: "command", bytes: 9, limit: 8 };
    let cases = [
        (Error::Unavailable { waited }, 503, 503, "unavailable"),
        (Error::Busy { limit: "inbox_requests_max" }, 503, 503, "unavailable"),
        (Error::DiskFull, 503, 503, "unavailable"),
        (Error::KeysFull { limit: "idempotency_keys_max" }, 503, 503, "unavailable"),
        (Error::SessionsFull { limit: "sessions_max" }, 503, 503, "unavailable"),
        (Error::SessionExpired, 503, 503, "unavailable"),
        (Error::Unknown { waited }, 504, 503, "unknown outcome"),
        (stopped(), 504, 503, "unknown outcome"),
        (Error::KeyReused, 422, 422, "key reused"),
        (too_large, 413, 413, "too large"),
        (Error::Encode("odd".into()), 500, 500, "not encoded"),
    ];
    for (error, write, read, word) in cases {
        for (problem, status) in
            [(Problem::of_write(&error), write), (Problem::of_read(&error), read)]
        {
            let got = Got::of(problem.into_response()).await;
            assert_eq!(got.status, status, "{error}");
            assert_eq!(got.header("retry-after").is_some(), status == 503, "{error}");
            let body = got.json();
            if status == write {
                assert_eq!(body["error"], json!(word), "{error}");
            }
            let detail = body["detail"].as_str().unwrap_or_default();
            assert!(!detail.is_empty() && error.to_string().starts_with(detail), "{detail}");
        }
    }
}

#[tokio::test]
async fn a_write_to_a_stopped_member_has_an_unknown_outcome_and_a_read_has_none() {
    let router = stopped().await;
    for (method, uri, status) in [
        ("POST", "/v1/counters/n", 504),
        ("PUT", "/v1/kv/k", 504),
        ("DELETE", "/v1/kv/k", 504),
        ("GET", "/v1/counters/n", 503),
        ("GET", "/v1/kv/k", 503),
    ] {
        assert_eq!(ask(&router, method, uri, "").await.status, status, "{method} {uri}");
    }
}

#[tokio::test]
async fn ready_is_200_with_a_leader_and_503_without_and_live_is_200() {
    let got = ask(&alone().await, "GET", "/health/ready", "").await;
    assert_eq!((got.status, &got.json()["leader"]), (200, &json!(1)));
    let router = waiting().await;
    let got = ask(&router, "GET", "/health/ready", "").await;
    assert_eq!((got.status, &got.json()["error"]), (503, &json!("unavailable")));
    assert_eq!(got.header("retry-after"), Some("1"));
    let got = ask(&router, "GET", "/health/live", "").await;
    assert_eq!((got.status, got.json()), (200, json!({ "health": "live" })));
}

#[tokio::test]
async fn status_is_the_nodes_own_as_json() {
    let node = open().await;
    let router = Direct::new(Arc::default(), node.clone());
    let before = node.status().borrow().clone();
    let got = ask(&router, "GET", "/v1/status", "").await;
    let status: Status = serde_json::from_slice(&got.body).expect("a status");
    assert_eq!(got.status, 200);
    assert!(status == before || status == *node.status().borrow(), "{status:?}");
}

#[tokio::test]
async fn metrics_count_answers_by_route_and_never_by_name() {
    let router = alone().await;
    for name in ["a", "b"] {
        ask(&router, "POST", &format!("/v1/counters/{name}"), "").await;
    }
    ask(&router, "GET", "/nowhere/1", "").await;
    ask(&router, "PATCH", "/v1/kv/k", "").await;
    let got = ask(&router, "GET", "/metrics", "").await;
    assert_eq!(got.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    let text = String::from_utf8(got.body).expect("text");
    metrics::families(&text).unwrap_or_else(|error| panic!("{error} in:\n{text}"));
    for line in [
        "holm_is_leader 1",
        "holm_http_answers_total{route=\"/v1/counters/{name}\",method=\"POST\",status=\"200\"} 2",
        "holm_http_answers_total{route=\"unknown\",method=\"GET\",status=\"404\"} 1",
        "holm_http_answers_total{route=\"/v1/kv/{key}\",method=\"other\",status=\"405\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "no `{line}` in:\n{text}");
    }
}
