//! Tests of the HTTP API against members in virtual time, mostly single-member clusters, including
//! invalid input, timeouts, and the responses to errors that a healthy member never returns.

mod budget;
mod claims;
mod commands;
mod conditions;
mod couriers;
mod cursors;
mod dispatch;
mod idempotency;
mod keys;
mod members;
mod metrics;
mod openapi;
mod permissions;
mod prefixes;
mod schemas;
mod session_keys;
mod storage;
mod tokens;
mod ttls;

use super::*;
use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::IntoResponse;
use holm_raft_core::Index;
use holm_runtime::cluster::error::Error;
use holm_runtime::config::Config;
use holm_runtime::handle::ProposeOptions;
use holm_runtime::health::status::Status;
use holm_runtime::session::SessionError;
use holm_runtime::store::Command;
use holm_runtime::testing::{Cluster, wait_for_status};
use serde_json::{Value, json};
use std::time::Duration;
use tower::ServiceExt;

async fn open() -> Node<Store> {
    Cluster::start(1).await.take(1)
}

/// Uses up an idempotency key, with a command that changes nothing and that no test sends.
async fn use_key(node: &Node<Store>, key: &'static str) {
    let options = ProposeOptions { key: Some(key.into()), timeout: None };
    let command = Command::Delete { key: "never written".into(), expect: None };
    let _ = node.propose_with(command, options).await.expect("the key is unused");
}

fn use_small_segments(config: &mut Config) {
    (config.segment_bytes, config.command_bytes_max) = (64 << 10, 8 << 10);
}

/// Returns the API of a single-member cluster, without authentication.
async fn leader_api() -> Dispatcher {
    Dispatcher::new(Arc::default(), open().await)
}

/// Returns the API of a member that has not been added to a cluster and has no leader.
async fn leaderless_api() -> Dispatcher {
    let mut cluster = Cluster::<Store>::new(1);
    cluster.wipe(1);
    Dispatcher::new(Arc::default(), cluster.open(1).await)
}

/// Returns the API of a stopped member, on which every request that reaches the node fails.
async fn stopped_api() -> Dispatcher {
    let node = open().await;
    let router = Dispatcher::new(Arc::default(), node.clone());
    node.shutdown().await;
    router
}

struct TestResponse {
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl TestResponse {
    async fn read(response: Response) -> Self {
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

    /// Splits the JSON body of a write response into the other fields and the `index`.
    fn split_index(&self) -> (Value, u64) {
        let mut body = self.json();
        let index = body.as_object_mut().and_then(|body| body.remove("index"));
        (body, index.and_then(|index| index.as_u64()).expect("an index"))
    }
}

/// Sends a request, and checks that the response is in the OpenAPI document and forbids caching.
async fn send_request(router: &Dispatcher, request: Request<Body>) -> TestResponse {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let raw_response = router.clone().dispatch(request).await;
    openapi::assert_documented(&method, &path, raw_response.status());
    let cache_control = raw_response.headers().get("cache-control").map(HeaderValue::as_bytes);
    assert_eq!(cache_control, Some(&b"no-store"[..]), "{method} {path}");

    let response = TestResponse::read(raw_response).await;
    schemas::assert_body_documented(&method, &path, &response);
    response
}

async fn send(router: &Dispatcher, method: &str, uri: &str, body: impl Into<Body>) -> TestResponse {
    let request = Request::builder().method(method).uri(uri).body(body.into()).expect("sound");
    send_request(router, request).await
}

#[tokio::test(start_paused = true)]
async fn counter_add_and_read() {
    let router = leader_api().await;
    let response = send(&router, "GET", "/v1/counters/visits", "").await;
    assert_eq!((response.status, response.json()), (200, json!({ "value": 0 })));
    let response = send(&router, "POST", "/v1/counters/visits", "").await;
    let (body, first) = response.split_index();
    assert_eq!((response.status, body), (200, json!({ "value": 1 })));
    let response = send(&router, "POST", "/v1/counters/visits?add=-8&timeout_ms=60000", "").await;
    let (body, second) = response.split_index();
    assert_eq!((response.status, body), (200, json!({ "value": -7 })));
    assert!(second > first);
    for read_mode in ["consistency=local", "consistency=lease", &format!("at_least={second}")] {
        let response = send(&router, "GET", &format!("/v1/counters/visits?{read_mode}"), "").await;
        assert_eq!(
            (response.status, response.json()),
            (200, json!({ "value": -7 })),
            "{read_mode}"
        );
        assert_eq!(response.header(INDEX_HEADER), Some(second.to_string().as_str()));
    }
}

#[tokio::test(start_paused = true)]
async fn counters_are_deleted_by_name_and_prefix() {
    let router = leader_api().await;
    for name in ["a", "a/1", "a/2", "b"] {
        send(&router, "POST", &format!("/v1/counters/{name}"), "").await;
    }
    assert_eq!(send(&router, "DELETE", "/v1/counters?prefix=", "").await.status, 400);
    for (target, deleted) in [("/a", 1), ("/a", 0), ("?prefix=a", 2), ("?all=true", 1)] {
        let response = send(&router, "DELETE", &format!("/v1/counters{target}"), "").await;
        assert_eq!(response.json()["deleted"], deleted, "{target}");
    }
    let store = router.app().store().read(|store| (store.bytes(), store.extension() as u8)).await;
    assert_eq!(store, Ok((0, 4)));
}

#[tokio::test(start_paused = true)]
async fn counter_overflow_returns_409_with_value() {
    let router = leader_api().await;
    send(&router, "POST", "/v1/counters/n?add=9223372036854775807", "").await;
    let response = send(&router, "POST", "/v1/counters/n", "").await;
    let body = response.json();
    assert_eq!((response.status, &body["error"]), (409, &json!("overflow")));
    assert_eq!(body["value"], json!(i64::MAX));
    let response = send(&router, "GET", "/v1/counters/n", "").await;
    assert_eq!(response.json(), json!({ "value": i64::MAX }));
}

#[tokio::test(start_paused = true)]
async fn key_put_get_delete_track_revision() {
    let router = leader_api().await;
    let value = vec![0, 255, 10];
    let response = send(&router, "PUT", "/v1/kv/a?expect=0", value.clone()).await;
    let (body, first) = response.split_index();
    assert_eq!((response.status, body), (200, json!({ "revision": 1 })));
    assert_eq!(response.header(REVISION_HEADER), Some("1"));
    let response = send(&router, "GET", "/v1/kv/a", "").await;
    assert_eq!(
        (response.status, &response.body, response.header(REVISION_HEADER)),
        (200, &value, Some("1"))
    );
    assert_eq!(response.header("content-type"), Some("application/octet-stream"));
    let response = send(&router, "PUT", "/v1/kv/a?expect=0", "other").await;
    assert_eq!((response.status, &response.json()["revision"]), (409, &json!(1)));
    assert_eq!(response.header(REVISION_HEADER), Some("1"));
    let response = send(&router, "DELETE", "/v1/kv/a?expect=7", "").await;
    assert_eq!((response.status, &response.json()["revision"]), (409, &json!(1)));
    let response = send(&router, "DELETE", "/v1/kv/a?expect=1", "").await;
    let (body, last) = response.split_index();
    assert_eq!((response.status, body), (200, json!({ "revision": 2 })));
    assert!(last > first);
    for method in ["GET", "DELETE"] {
        let response = send(&router, method, "/v1/kv/a", "").await;
        assert_eq!((response.status, &response.json()["error"]), (404, &json!("no such key")));
    }
}

#[tokio::test(start_paused = true)]
async fn key_accepts_encoded_characters() {
    let router = leader_api().await;
    let response = send(&router, "PUT", "/v1/kv/a%2Fb%20%D0%BA%3F", "x").await;
    assert_eq!(response.status, 200);
    let response = send(&router, "GET", "/v1/kv/a%2fb%20%d0%ba%3f", "").await;
    assert_eq!((response.status, response.body.as_slice()), (200, b"x".as_slice()));
    assert_eq!(send(&router, "GET", "/v1/kv/a", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn node_errors_map_to_statuses() {
    let waited = Duration::from_secs(5);
    let stopped_api = || Error::Stopped { why: "the disk failed".into() };
    let too_large = Error::TooLarge { what: "command", bytes: 9, limit: 8 };
    let cases = [
        (Error::Unavailable { waited }, 503, 503, "unavailable"),
        (Error::Busy { limit: "inbox_requests_max" }, 503, 503, "unavailable"),
        (Error::DiskFull, 503, 503, "unavailable"),
        (Error::KeysFull { limit: "idempotency_keys_max" }, 503, 503, "unavailable"),
        (Error::SessionsFull { limit: "sessions_max" }, 503, 503, "unavailable"),
        (Error::SessionExpired, 503, 503, "unavailable"),
        (Error::Unknown { waited }, 504, 503, "unknown outcome"),
        (stopped_api(), 504, 503, "unknown outcome"),
        (Error::KeyReused, 422, 422, "key reused"),
        (too_large, 413, 413, "too large"),
        (Error::Encode("odd".into()), 500, 500, "not encoded"),
        (Error::Write("no space".into()), 503, 503, "save failed"),
    ];
    for (error, write, read, kind) in cases {
        for (problem, status) in
            [(Problem::from_write_error(&error), write), (Problem::from_read_error(&error), read)]
        {
            let response = TestResponse::read(problem.into_response()).await;
            assert_eq!(response.status, status, "{error}");
            assert_eq!(response.header("retry-after").is_some(), status == 503, "{error}");
            let body = response.json();
            if status == write {
                assert_eq!(body["error"], json!(kind), "{error}");
            }
            let detail = body["detail"].as_str().unwrap_or_default();
            assert!(!detail.is_empty() && error.to_string().starts_with(detail), "{detail}");
        }
    }
}

#[test]
fn no_node_error_is_reported_as_bug() {
    for error in holm_runtime::testing::every_error() {
        // A witness gives the same response to all requests for data.
        let detail = match error {
            Error::Witness => json!(Problem::witness())["detail"].clone(),
            _ => json!(error.detail()),
        };

        for problem in [Problem::from_write_error(&error), Problem::from_read_error(&error)] {
            let body = json!(problem);
            assert_eq!(body["detail"], detail);
            assert!(!body.to_string().contains("bug in Holm"), "{body}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_member_write_504_read_503() {
    let router = stopped_api().await;
    for (method, uri, status) in [
        ("POST", "/v1/counters/n", 504),
        ("PUT", "/v1/kv/k", 504),
        ("DELETE", "/v1/kv/k", 504),
        ("GET", "/v1/counters/n", 503),
        ("GET", "/v1/kv/k", 503),
    ] {
        assert_eq!(send(&router, method, uri, "").await.status, status, "{method} {uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn unreached_index_is_named_in_503() {
    let router = leader_api().await;
    for path in
        ["/v1/kv/k", "/v1/kv", "/v1/counters/n", "/v1/counters", "/v1/couriers", "/v1/backup"]
    {
        let response =
            send(&router, "GET", &format!("{path}?at_least=999&timeout_ms=20"), "").await;
        let detail = response.json()["detail"].to_string();
        assert!(detail.contains("has not reached index 999"), "{path}: {detail}");
    }
}

#[tokio::test(start_paused = true)]
async fn page_ignores_unknown_parameters() {
    assert_eq!(send(&leader_api().await, "GET", "/?from=wiki&from=%ff", "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn readiness_requires_leader() {
    let response = send(&leader_api().await, "GET", "/health/ready", "").await;
    assert_eq!((response.status, &response.json()["leader"]), (200, &json!(1)));
    let router = leaderless_api().await;
    let response = send(&router, "GET", "/health/ready", "").await;
    assert_eq!((response.status, &response.json()["error"]), (503, &json!("unavailable")));
    assert_eq!(response.header("retry-after"), Some("1"));
    let response = send(&router, "GET", "/health/live", "").await;
    assert_eq!((response.status, response.json()), (200, json!({ "health": "live" })));
}

#[tokio::test(start_paused = true)]
async fn readiness_during_snapshot_transfer_fails() {
    let mut cluster = Cluster::<Store>::start_with(3, |config| {
        config.snapshot_bytes_per_second = Some(64 << 10);
    })
    .await;
    let [leader, _, behind] = cluster.leader_and_followers().await;
    cluster.stop([behind]).await;
    let router = Dispatcher::new(Arc::default(), cluster[leader].clone());
    let entropy = cluster.env(leader).entropy;
    let value: Vec<_> = (0..100_000).flat_map(|_| entropy.draw().to_le_bytes()).collect();
    assert_eq!(send(&router, "PUT", "/v1/kv/large", value).await.status, 200);
    assert_eq!(send(&router, "POST", "/v1/snapshot", "").await.status, 200);

    let router = Dispatcher::new(Arc::default(), cluster.open(behind).await);
    wait_for_status(&cluster[behind], |status| status.leader.is_some()).await;
    assert_eq!(send(&router, "GET", "/health/ready", "").await.status, 503);
    let probe = async |router| {
        let response = send(router, "GET", "/health/probe", "").await;
        (response.status, response.headers, response.body)
    };
    let leaderless = leaderless_api().await;
    assert_eq!(probe(&router).await, probe(&leaderless).await, "the cause is not revealed");
    wait_for_status(&cluster[behind], |status| status.snapshot > 0).await;
    let (status, _, body) = probe(&router).await;
    assert_eq!((status, body), (200, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn status_matches_node_status() {
    let node = open().await;
    let router = Dispatcher::new(Arc::default(), node.clone());
    let before = node.status_now();
    let response = send(&router, "GET", "/v1/status", "").await;
    let status: Status = serde_json::from_slice(&response.body).expect("a status");
    assert_eq!(response.status, 200);
    assert!(status == before || status == node.status_now(), "{status:?}");
}

/// Scripts on machines without a JSON parser search the text.
#[tokio::test(start_paused = true)]
async fn status_has_one_leader_key() {
    let router = leader_api().await;
    let is_described = async || {
        let status = send(&router, "GET", "/v1/status", "").await.json();
        status["clusters"][0].is_object()
    };
    holm_runtime::testing::wait_until(is_described).await;

    let response = send(&router, "GET", "/v1/status", "").await;
    let text = String::from_utf8(response.body).expect("text");
    assert_eq!(text.matches(r#""leader":"#).count(), 1, "{text}");
}

#[tokio::test(start_paused = true)]
async fn metrics_count_by_route_pattern() {
    let router = leader_api().await;
    for name in ["a", "b"] {
        send(&router, "POST", &format!("/v1/counters/{name}"), "").await;
    }
    send(&router, "GET", "/nowhere/1", "").await;
    send(&router, "OPTIONS", "/v1/kv/k", "").await;
    let response = send(&router, "GET", "/metrics", "").await;
    assert_eq!(response.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    let text = String::from_utf8(response.body).expect("text");
    metrics::parse_families(&text).unwrap_or_else(|error| panic!("{error} in:\n{text}"));
    for line in [
        "holm_is_leader 1",
        "holm_http_answers_total{route=\"/v1/counters/{name}\",method=\"POST\",status=\"200\"} 2",
        "holm_http_answers_total{route=\"unknown\",method=\"GET\",status=\"404\"} 1",
        "holm_http_answers_total{route=\"/v1/kv/{key}\",method=\"other\",status=\"405\"} 1",
    ] {
        assert!(text.lines().any(|actual| actual == line), "no `{line}` in:\n{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaderless_requests_honour_timeout() {
    let cluster = Cluster::<Store>::start(2).await;
    let router = Dispatcher::new(Arc::default(), cluster[1].clone());
    let response = send(&router, "PUT", "/v1/claims/k?time_ms=86400000&timeout_ms=60000", "").await;
    let token = response.json()["token"].as_u64().expect("a token");
    cluster[2].shutdown().await;
    wait_for_status(&cluster[1], |status| status.leader.is_none()).await;
    let mut failures = Vec::new();
    for (method, uri) in [
        ("POST", "/v1/transfer?to=2".to_owned()),
        ("POST", "/v1/members/invite?node=7".to_owned()),
        ("POST", "/v1/members/invite?ttl_s=60".to_owned()),
        ("PUT", "/v1/claims/other?time_ms=60000".to_owned()),
        ("PUT", format!("/v1/claims/k?token={token}")),
        ("DELETE", format!("/v1/claims/k?token={token}")),
    ] {
        let started_at = tokio::time::Instant::now();
        let response = send(&router, method, &format!("{uri}&timeout_ms=51"), "").await;
        let waited = started_at.elapsed();

        let detail = response.json()["detail"].to_string();
        if response.status != 503 || !detail.contains("no leader") || waited.as_millis() > 52 {
            failures.push(format!("{method} {uri}: {detail} after {waited:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Sends a request, and checks that the response is JSON with non-empty `error`, `detail` and
/// `hint` fields.
async fn send_rejected(
    router: &Dispatcher,
    method: &str,
    uri: &str,
    body: impl Into<Body>,
) -> (u16, Value) {
    let response = send(router, method, uri, body).await;
    assert_eq!(response.header("content-type"), Some("application/json"), "{method} {uri}");
    let body = response.json();
    for field in ["error", "detail", "hint"] {
        let is_present = body[field].as_str().is_some_and(|text| !text.is_empty());
        assert!(is_present, "{method} {uri} has no `{field}`: {body}");
    }
    assert_eq!(body["mend"], body["hint"], "the legacy field");
    (response.status, body)
}

#[tokio::test(start_paused = true)]
async fn invalid_input_never_reaches_node() {
    // The member is stopped, so a write that reached the node would return 504.
    let router = stopped_api().await;
    assert_eq!(send_rejected(&router, "POST", "/v1/counters/n", "").await.0, 504);
    let long_name = format!("/v1/counters/{}", "n".repeat(NAME_BYTES_MAX + 1));
    let long_key = format!("/v1/kv/{}", "k".repeat(KEY_BYTES_MAX + 1));
    let cases = [
        ("POST", "/v1/counters/n?add=x", 400),
        ("POST", "/v1/counters/n?add=", 400),
        ("POST", "/v1/counters/n?add=1.5", 400),
        ("POST", "/v1/counters/n?add=9223372036854775808", 400),
        ("POST", "/v1/counters/n?add=1&add=2", 400),
        ("POST", "/v1/counters/n?ad=1", 400),
        ("POST", "/v1/counters/n?expect=1", 400),
        ("POST", "/v1/counters/n?add=%ff", 400),
        ("POST", "/v1/counters/n?timeout_ms=0", 400),
        ("POST", "/v1/counters/n?timeout_ms=60001", 400),
        ("POST", "/v1/counters/n?timeout_ms=-1", 400),
        ("POST", "/v1/counters/%ff", 400),
        ("POST", long_name.as_str(), 400),
        ("GET", long_name.as_str(), 400),
        ("GET", "/v1/counters/n?consistency=eventual", 400),
        ("GET", "/v1/counters/n?at_least=soon", 400),
        ("GET", "/v1/counters/n?at_least=3&consistency=linearizable", 400),
        ("GET", "/v1/counters/n?add=1", 400),
        ("GET", "/v1/kv/%c3%28", 400),
        ("GET", long_key.as_str(), 400),
        ("PUT", long_key.as_str(), 400),
        ("PUT", "/v1/kv/k?expect=-1", 400),
        ("PUT", "/v1/kv/k?expect=one", 400),
        ("PUT", "/v1/kv/k?consistency=local", 400),
        ("DELETE", "/v1/kv/k?expect=", 400),
        ("DELETE", "/v1/kv/k?key=1", 400),
        ("GET", "/v1/status?verbose=1", 400),
        ("GET", "/health/live?timeout_ms=none", 400),
        ("GET", "/health/ready?timeout_ms=none", 400),
        ("GET", "/openapi.json?a", 400),
        ("GET", "/metrics?x", 400),
        ("GET", "/nowhere", 404),
        ("GET", "/v1/kv/", 404),
        ("GET", "/v1/session-keys/1/2", 404),
        ("GET", "/v2/kv/a", 404),
        ("PUT", "/v1/counters/n", 405),
        ("PATCH", "/v1/counters/n", 405),
        ("POST", "/v1/kv/k", 405),
        ("POST", "/v1/status", 405),
        ("GET", "/health", 404),
        ("DELETE", "/health/live", 405),
        ("PUT", "/metrics", 405),
    ];
    for (method, uri, expected) in cases {
        let (status, body) = send_rejected(&router, method, uri, "").await;
        assert_eq!(status, expected, "{method} {uri}: {body}");
    }
}

#[tokio::test(start_paused = true)]
async fn unexpected_body_is_rejected() {
    let router = leader_api().await;
    assert_eq!(send_rejected(&router, "POST", "/v1/counters/n", "add=5").await.0, 400);
    assert_eq!(send_rejected(&router, "DELETE", "/v1/kv/k", "x").await.0, 400);
    let response = send(&router, "GET", "/v1/counters/n", "").await;
    assert_eq!(response.json(), json!({ "value": 0 }));
}

#[tokio::test(start_paused = true)]
async fn value_over_limit_returns_413() {
    let router = leader_api().await;
    let value = vec![b'v'; VALUE_BYTES_MAX];
    assert_eq!(send(&router, "PUT", "/v1/kv/k", value.clone()).await.status, 200);
    assert_eq!(send(&router, "GET", "/v1/kv/k", "").await.body, value);
    let (status, body) =
        send_rejected(&router, "PUT", "/v1/kv/k", [value, vec![b'v']].concat()).await;
    assert_eq!((status, &body["error"]), (413, &json!("too large")));
    assert_eq!(body["limit"], json!("http_body_bytes_max"));
}

#[tokio::test(start_paused = true)]
async fn idempotency_key_format_is_validated() {
    let longest = "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX);
    let too_long = "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX + 1);
    let cases: [(&[u8], u16); 6] = [
        (b"a-1", 200),
        (longest.as_bytes(), 200),
        (too_long.as_bytes(), 400),
        (b"", 400),
        (b"a b", 400),
        (b"\xc3\xa4", 400),
    ];
    for (method, uri) in [("POST", "/v1/counters/n"), ("PUT", "/v1/kv/k")] {
        let router = leader_api().await;
        for (key, expected) in cases {
            let request = Request::builder().method(method).uri(uri);
            let request = request.header(IDEMPOTENCY_HEADER, key).body(Body::empty());
            let response = send_request(&router, request.expect("sound")).await;
            assert_eq!(response.status, expected, "{key:?} at {method}");
        }
    }
    let request = Request::builder().method("POST").uri("/v1/counters/n");
    let twice = request.header(IDEMPOTENCY_HEADER, "a").header(IDEMPOTENCY_HEADER, "b");
    let router = leader_api().await;
    assert_eq!(send_request(&router, twice.body(Body::empty()).expect("sound")).await.status, 400);
}
