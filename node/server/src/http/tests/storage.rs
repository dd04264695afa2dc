//! Tests of the store's size limit, and of `POST /v1/snapshot`.

use super::*;
use holm_runtime::store::remote::Chunk;

const LIMIT: usize = 4_096;

/// Returns the API of a member whose store is exactly full, with the key `old`, the counter `old`
/// and the courier `plant`. The key was written with the idempotency key `first`.
async fn full_api() -> Dispatcher {
    let cluster = Cluster::new(1).with_options(|_, builder| builder.store_bytes_max(LIMIT as u64));
    let router = Dispatcher::new(Arc::default(), cluster.started().await.take(1));
    let courier = json!({ "key": holm_runtime::PublicKey([7; 32]) }).to_string();
    assert_eq!(send(&router, "PUT", "/v1/couriers/plant", courier).await.status, 200);
    assert_eq!(send(&router, "POST", "/v1/counters/old", "").await.status, 200);
    assert_eq!(put_first(&router).await.status, 200);
    router
}

/// Writes the key that fills the store. The counter takes 83 bytes, and the key's name 54.
async fn put_first(router: &Dispatcher) -> TestResponse {
    let request = Request::put("/v1/kv/old").header(IDEMPOTENCY_HEADER, "first");
    send_request(router, request.body(vec![1; LIMIT - 83 - 54].into()).expect("sound")).await
}

/// The requests that grow the store of [`full_api`], with their route patterns.
const GROWING: [(&str, &str, &str, &str); 8] = [
    ("PUT", "/v1/kv/{key}", "/v1/kv/new?keep_ttl=true", ""),
    ("PUT", "/v1/kv/{key}", "/v1/kv/new", ""),
    ("PUT", "/v1/kv/{key}", "/v1/kv/new?ttl_ms=9000", ""),
    ("PUT", "/v1/kv/{key}", "/v1/kv/old?of=plant", ""),
    ("DELETE", "/v1/kv/{key}", "/v1/kv/old?of=plant", ""),
    ("POST", "/v1/kv", "/v1/kv", r#"{"put":{"new":{"text":""}}}"#),
    ("POST", "/v1/kv", "/v1/kv?of=plant", r#"{"delete":["old"]}"#),
    ("POST", "/v1/counters/{name}", "/v1/counters/new", ""),
];

/// Returns the statuses of an operation that require a full store or an unknown member.
pub(super) async fn special_statuses(path: &str, method: &str) -> Vec<u16> {
    if path == "/v1/bundles/pieces" {
        return vec![import(&full_api().await, bundle().await).await];
    }
    let mut requests =
        GROWING.into_iter().chain([("POST", "/v1/snapshot", "/v1/snapshot?node=9", "")]);
    match requests.find(|request| (request.0, request.1) == (method, path)) {
        Some((.., uri, body)) => vec![send(&full_api().await, method, uri, body).await.status],
        None => Vec::new(),
    }
}

/// Returns the chunks of a bundle with one key.
async fn bundle() -> Vec<Chunk> {
    let remote = couriers::side().await;
    assert_eq!(send(&remote, "PUT", "/v1/kv/out", "value").await.status, 200);
    couriers::export_chunks(&remote).await
}

/// Imports a bundle, and returns the first status other than 200, if any.
async fn import(router: &Dispatcher, chunks: Vec<Chunk>) -> u16 {
    for (number, chunk) in (0..).zip(chunks) {
        match couriers::deliver(router, number, chunk).await.status {
            200 => {}
            status => return status,
        }
    }
    200
}

#[tokio::test(start_paused = true)]
async fn full_store_rejects_bundle_with_keys() {
    let (router, chunks) = (full_api().await, bundle().await);
    assert_eq!(import(&router, chunks.clone()).await, 507);
    assert_eq!(send(&router, "DELETE", "/v1/kv/old", "").await.status, 200);
    assert_eq!(import(&router, chunks).await, 200);
    // The key counts its name, its encoded value and revision, and 200 bytes.
    assert_eq!(router.app().store().report().store.unwrap().bytes, 83 + 3 + 7 + 200);
}

#[tokio::test(start_paused = true)]
async fn full_store_rejects_growth_with_507() {
    let router = full_api().await;
    for (method, _, uri, body) in GROWING {
        let response = send(&router, method, uri, body).await;
        let problem = response.json();
        assert_eq!((response.status, &problem["error"]), (507, &json!("store full")), "{uri}");
        assert_eq!(
            (&problem["limit"], response.header("retry-after")),
            (&json!("store_bytes_max"), None)
        );
    }
    let store = json!({ "keys": 1, "bytes": LIMIT, "limit_bytes": LIMIT, "limit_node": 1,
        "limit_cause": "store_bytes_max" });
    for path in ["/v1/status", "/v1/cluster"] {
        assert_eq!(send(&router, "GET", path, "").await.json()["store"], store);
    }
    let metrics = String::from_utf8(send(&router, "GET", "/metrics", "").await.body).unwrap();
    for line in ["holm_store_keys 1", "holm_store_bytes 4096", "holm_store_limit_bytes 4096"] {
        assert!(metrics.lines().any(|metric| metric == line), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_store_accepts_writes_without_growth() {
    let router = full_api().await;
    let same_size = "x".repeat(LIMIT - 83 - 54);
    let rename = json!({ "put": { "new": { "text": same_size } }, "delete": ["old"] }).to_string();
    for (method, uri, body, status) in [
        ("GET", "/v1/kv/old", "", 200),
        ("POST", "/v1/counters/old", "", 200),
        ("PUT", "/v1/kv/old?ttl_ms=90000", &same_size, 200),
        ("PATCH", "/v1/kv/old?ttl_ms=80000", "", 200),
        ("PUT", "/v1/kv/old?keep_ttl=true", &same_size, 200),
        ("PUT", "/v1/kv/new?expect=7", "", 409),
        ("POST", "/v1/kv", &rename, 200),
        ("PUT", "/v1/kv/old", "", 507),
        ("DELETE", "/v1/kv?prefix=n", "", 200),
        ("PUT", "/v1/kv/old", "", 200),
    ] {
        assert_eq!(
            send(&router, method, uri, body.to_owned()).await.status,
            status,
            "{method} {uri}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn full_store_replays_reply_to_retry() {
    let router = full_api().await;
    assert_eq!(send(&router, "DELETE", "/v1/kv/old", "").await.status, 200);
    assert_eq!(send(&router, "PUT", "/v1/kv/new", vec![1; LIMIT / 2]).await.status, 200);
    let retry = put_first(&router).await;
    assert_eq!((retry.status, &retry.json()["revision"]), (200, &json!(1)));
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_fill_store_exactly() {
    let router = full_api().await;
    assert_eq!(send(&router, "DELETE", "/v1/kv/old", "").await.status, 200);
    let mut writes = tokio::task::JoinSet::new();
    for number in 10..50 {
        let (router, uri) = (router.clone(), format!("/v1/kv/{number}"));
        // Each key counts 400 bytes.
        writes.spawn(async move { send(&router, "PUT", &uri, vec![1; 348]).await.status });
    }
    let statuses = writes.join_all().await;
    let count = |status| statuses.iter().filter(|found| **found == status).count();
    assert_eq!((count(200), count(507)), (10, 30));
}
