//! Tests of conditional requests on keys, with `If-Match` and `If-None-Match`.

use super::*;

async fn conditional(
    router: &Dispatcher,
    method: &str,
    headers: &[(&str, &str)],
    body: &'static str,
) -> TestResponse {
    let mut request = Request::builder().method(method).uri("/v1/kv/k");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    send_request(router, request.body(body.into()).expect("sound")).await
}

/// Returns the statuses that only conditional requests on an existing key produce.
pub(super) async fn special_statuses(router: &Dispatcher, method: &str) -> Vec<u16> {
    let mut statuses =
        vec![conditional(router, method, &[("if-match", "\"99\"")], "").await.status];
    if method == "GET" {
        statuses.push(conditional(router, method, &[("if-none-match", "*")], "").await.status);
    }
    statuses
}

async fn value(router: &Dispatcher) -> String {
    let response = send(router, "GET", "/v1/kv/k", "").await;
    String::from_utf8(response.body).expect("text")
}

#[tokio::test(start_paused = true)]
async fn failed_condition_leaves_key_unchanged() {
    let router = leader_api().await;
    let only_new = [("if-none-match", "*")];
    let response = conditional(&router, "PUT", &only_new, "first").await;
    assert_eq!((response.status, response.header("etag")), (200, Some("\"1\"")));
    for headers in [
        &only_new[..],
        &[("if-match", "\"other\"")],
        &[("if-match", "W/\"1\"")],
        &[("if-match", "\"2\", \"3\"")],
        &[("if-none-match", "\"1\"")],
        &[("if-match", "*"), ("if-none-match", "\"1\"")],
    ] {
        for method in ["PUT", "DELETE"] {
            let response = conditional(&router, method, headers, "").await;
            assert_eq!(
                (response.status, response.json()["revision"].as_u64()),
                (412, Some(1)),
                "{headers:?}"
            );
            assert_eq!(response.header(REVISION_HEADER), Some("1"));
        }
        assert_eq!(value(&router).await, "first", "{headers:?}");
    }
    for (headers, text) in [
        (&[("if-match", "\"1\"")][..], "second"),
        (&[("if-match", "*")], "third"),
        (&[("if-match", "\"9\", \"3\"")], "fourth"),
        (&[("if-none-match", "\"3\"")], "fifth"),
    ] {
        assert_eq!(conditional(&router, "PUT", headers, text).await.status, 200, "{headers:?}");
        assert_eq!(value(&router).await, text);
    }
    assert_eq!(conditional(&router, "DELETE", &[("if-match", "*")], "").await.status, 200);
    assert_eq!(conditional(&router, "DELETE", &[("if-match", "*")], "").await.status, 404);
    assert_eq!(conditional(&router, "PUT", &[("if-match", "*")], "x").await.status, 412);
}

#[tokio::test(start_paused = true)]
async fn matching_etag_returns_304() {
    let router = leader_api().await;
    send(&router, "PUT", "/v1/kv/k", "v").await;
    let response = conditional(&router, "GET", &[("if-none-match", "\"1\"")], "").await;
    assert_eq!(
        (response.status, response.header("etag"), response.body.len()),
        (304, Some("\"1\""), 0)
    );
    let response = conditional(&router, "GET", &[("if-none-match", "\"2\"")], "").await;
    assert_eq!(
        (response.status, response.header("etag"), &response.body[..]),
        (200, Some("\"1\""), &b"v"[..])
    );
    assert_eq!(conditional(&router, "GET", &[("if-match", "\"2\"")], "").await.status, 412);
}

#[tokio::test(start_paused = true)]
async fn range_and_unsupported_conditions_are_400() {
    let router = leader_api().await;
    let response = conditional(&router, "PUT", &[("content-range", "bytes 0-0/9")], "x").await;
    assert_eq!(response.status, 400);
    assert_eq!(send(&router, "GET", "/v1/kv/k", "").await.status, 404);
    let request = Request::builder().method("POST").uri("/v1/counters/n").header("if-match", "*");
    assert_eq!(
        send_request(&router, request.body(Body::empty()).expect("sound")).await.status,
        400
    );
}

#[tokio::test(start_paused = true)]
async fn conditional_write_retry_applies_once() {
    let router = leader_api().await;
    send(&router, "PUT", "/v1/kv/k", "first").await;
    for (key, condition) in [("a", "*"), ("b", "\"8\", \"3\"")] {
        let headers = [("if-match", condition), (IDEMPOTENCY_HEADER, key)];
        let response = conditional(&router, "PUT", &headers, "mine").await;
        assert_eq!(response.status, 200, "{condition}");
        send(&router, "PUT", "/v1/kv/k", "theirs").await;
        let again = conditional(&router, "PUT", &headers, "mine").await;
        assert_eq!((again.status, again.json()), (200, response.json()), "{condition}");
        assert_eq!(value(&router).await, "theirs", "{condition}");
    }
}

/// Adds 1 to a counter under an idempotency key, and returns the new value and the log index.
async fn add_with_key(router: &Dispatcher, key: &str) -> (i64, u64) {
    let request = Request::builder().method("POST").uri("/v1/counters/n");
    let request = request.header(IDEMPOTENCY_HEADER, key).body(Body::empty());
    let body = send_request(router, request.expect("sound")).await.json();
    (body["value"].as_i64().expect("a value"), body["index"].as_u64().expect("an index"))
}

#[tokio::test(start_paused = true)]
async fn quoted_and_bare_key_deduplicate() {
    let router = leader_api().await;
    for key in ["a", "\"a\"", "a", "\"a\""] {
        assert_eq!(add_with_key(&router, key).await.0, 1, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn quoted_key_costs_one_entry() {
    let router = leader_api().await;
    let (_, first_index) = add_with_key(&router, "a").await;
    assert_eq!(add_with_key(&router, "\"b\"").await, (2, first_index + 1));
}

/// Holm 0.1.6 used up the quoted spelling with a no-op, and then proposed under the bare key.
#[tokio::test(start_paused = true)]
async fn retry_of_quoted_key_from_0_1_6_applies_once() {
    let node = open().await;
    let router = Dispatcher::new(Arc::default(), node.clone());
    use_key(&node, "\"a\"").await;
    add_with_key(&router, "a").await;

    assert_eq!(add_with_key(&router, "\"a\"").await.0, 1);
}
