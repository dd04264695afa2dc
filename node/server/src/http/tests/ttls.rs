//! Tests of reading, renewing and keeping a key's TTL.

use super::*;

/// Returns the statuses of a renewal or a prefix deletion, which need the query in `uri`.
pub(super) async fn special_statuses(
    [leader, stopped]: [&Dispatcher; 2],
    method: &str,
    uri: &str,
    reused: &str,
) -> Vec<u16> {
    // The first request precedes the key, so a renewal gets 404.
    let mut statuses = vec![send(leader, method, uri, "").await.status];
    for query in ["", "&claim=k&token=1", "&expect=0"] {
        send(leader, "PUT", "/v1/kv/expiring?ttl_ms=60000", "").await;
        statuses.push(send(leader, method, &format!("{uri}{query}"), "").await.status);
    }
    send(leader, "DELETE", "/v1/kv/expiring", "").await;
    statuses.push(send(stopped, method, uri, "").await.status);
    let node = open().await;
    let stopped_after_use = Dispatcher::new(Arc::default(), node.clone());
    send(&stopped_after_use, method, uri, "").await;
    node.shutdown().await;
    statuses.push(send(&stopped_after_use, method, uri, "").await.status);
    let request = Request::builder().method(method).uri(uri).header(IDEMPOTENCY_HEADER, reused);
    statuses.push(send_request(leader, request.body(Body::empty()).expect("sound")).await.status);
    statuses
}

fn ttl_ms(response: &TestResponse) -> Option<u64> {
    response.header("holm-ttl-ms").map(|text| text.parse().expect("a number"))
}

#[tokio::test(start_paused = true)]
async fn ttl_counts_down_without_entries() {
    let router = leader_api().await;
    send(&router, "PUT", "/v1/kv/permanent", "v").await;
    send(&router, "PUT", "/v1/kv/lock?ttl_ms=3600000", "v").await;
    assert_eq!(ttl_ms(&send(&router, "GET", "/v1/kv/permanent", "").await), None);
    let earlier = send(&router, "GET", "/v1/kv/lock", "").await;
    tokio::time::sleep(Duration::from_millis(2)).await;
    let later = send(&router, "GET", "/v1/kv/lock", "").await;
    assert_eq!(later.header(INDEX_HEADER), earlier.header(INDEX_HEADER));
    assert_eq!((ttl_ms(&earlier), ttl_ms(&later)), (Some(3_600_000), Some(3_599_998)));
    let keys = &send(&router, "GET", "/v1/kv", "").await.json()["keys"];
    assert!((1..3_600_000).contains(&keys[0]["ttl_ms"].as_u64().expect("a TTL")), "{keys}");
    assert_eq!(keys[1].get("ttl_ms"), None);
}

#[tokio::test(start_paused = true)]
async fn renewal_keeps_etag_and_shows_in_304() {
    let router = leader_api().await;
    send(&router, "PUT", "/v1/kv/lock?ttl_ms=600000", "hello").await;
    let response = send(&router, "PATCH", "/v1/kv/lock?ttl_ms=3600000&expect=1", "").await;
    assert_eq!(response.split_index().0, json!({ "revision": 1 }));
    for (method, length) in [("GET", None), ("HEAD", Some("5"))] {
        let request = Request::builder().method(method).uri("/v1/kv/lock");
        let request = request.header("if-none-match", "\"1\"").body(Body::empty());
        let response = send_request(&router, request.expect("sound")).await;
        assert_eq!((response.status, response.header("content-length")), (304, length));
        assert!(ttl_ms(&response) > Some(600_000), "{method}");
    }
    send(&router, "PUT", "/v1/kv/lock", "permanent").await;
    let response = send(&router, "PATCH", "/v1/kv/lock?ttl_ms=1", "").await;
    assert_eq!((response.status, &response.json()["error"]), (409, &json!("no ttl")));
}

#[tokio::test(start_paused = true)]
async fn keep_ttl_write_stays_expiring() {
    let router = leader_api().await;
    send(&router, "PUT", "/v1/kv/k?ttl_ms=600000", "one").await;
    for (method, uri, body, status) in [
        ("PUT", "/v1/kv/k?keep_ttl=true&expect=1", "two", 200),
        ("PUT", "/v1/kv/k?keep_ttl=true&expect=1", "late", 409),
        ("PUT", "/v1/kv/k?keep_ttl=true&ttl_ms=5", "both", 400),
        ("POST", "/v1/kv", r#"{"put":{"k":{"text":"two","keep_ttl":true}}}"#, 200),
    ] {
        assert_eq!(send(&router, method, uri, body).await.status, status, "{uri}");
        let response = send(&router, "GET", "/v1/kv/k", "").await;
        assert!(response.body == b"two" && ttl_ms(&response).is_some(), "{uri}");
    }
}
