//! Tests of `/v1/kv` and `/v1/counters`: listing, watching, atomic changes and expiry.

use super::*;
use crate::limits::Limits;
use crate::web::access::Tokens;
use holm_runtime::store::page::KeyFilter;

async fn put(router: &Dispatcher, key: &str, value: &'static str) {
    assert_eq!(send(router, "PUT", &format!("/v1/kv/{key}"), value).await.status, 200);
}

async fn changes(router: &Dispatcher, query: &str) -> Value {
    let response = send(router, "GET", &format!("/v1/kv?{query}"), "").await;
    assert_eq!(response.status, 200, "{query}: {:?}", response.json());
    assert!(response.header(INDEX_HEADER).is_some());
    response.json()
}

/// Returns the `since` cursor for a revision in the member's current epoch.
fn since(router: &Dispatcher, revision: u64) -> String {
    format!("a{revision}-{:x}", router.app().node.system().history().expect("a formed cluster"))
}

/// Returns the statuses that only `POST /v1/kv` with a non-empty change produces.
pub(super) async fn special_statuses(
    nodes: [&Dispatcher; 2],
    method: &str,
    reused: &str,
) -> Vec<u16> {
    let [leader, stopped] = nodes;
    let mut statuses = Vec::new();
    if method == "POST" {
        let valid = r#"{"put":{"together":{"text":"x"}}}"#;
        let conflicting = r#"{"expect":{"never":7}}"#;
        for (router, uri, body) in [
            (leader, "/v1/kv", valid),
            (leader, "/v1/kv", conflicting),
            (leader, "/v1/kv?claim=k&token=1", valid),
            (stopped, "/v1/kv", valid),
        ] {
            statuses.push(send(router, method, uri, body).await.status);
        }
        let request = Request::builder().method(method).uri("/v1/kv");
        let request = request.header(IDEMPOTENCY_HEADER, reused).body(valid.into());
        statuses.push(send_request(leader, request.expect("sound")).await.status);
    }
    statuses
}

#[tokio::test(start_paused = true)]
async fn list_filters_by_prefix_or_key() {
    let router = leader_api().await;
    for key in ["b", "a%2F1", "a%2F2"] {
        put(&router, key, "10.0.0.2").await;
    }
    send(&router, "DELETE", "/v1/kv/b", "").await;
    let one = |key: &str, revision: u64| json!({ "key": key, "revision": revision, "value": "MTAuMC4wLjI=" });
    let since = since(&router, 4);
    let expected_page = |keys: &[Value]| {
        json!({
            "revision": 4, "since": since, "reset": true, "more": false, "keys": keys,
        })
    };
    let all = expected_page(&[one("a/1", 2), one("a/2", 3)]);
    assert_eq!(changes(&router, "").await, all);
    assert_eq!(changes(&router, "prefix=a/&consistency=local").await, all);
    assert_eq!(changes(&router, "key=a%2F1").await, expected_page(&[one("a/1", 2)]));
    assert_eq!(changes(&router, "key=a").await, expected_page(&[]));
}

#[tokio::test(start_paused = true)]
async fn long_poll_wakes_only_for_its_keys() {
    let router = leader_api().await;
    put(&router, "a", "1").await;
    for filter in ["prefix=a", "key=a"] {
        let since = changes(&router, filter).await["since"].clone();
        let query = format!("{filter}&since={}&timeout_ms=60000", since.as_str().unwrap());
        let writing = async {
            put(&router, "b", "other").await;
            send(&router, "DELETE", "/v1/kv/a", "").await;
        };
        let (changed, ()) = tokio::join!(changes(&router, &query), writing);
        let keys = changed["keys"].as_array().expect("keys");
        assert_eq!((keys.len(), &keys[0]["removed"]), (1, &json!(true)), "{changed}");
        assert_eq!(changed["reset"], json!(false));
        put(&router, "a", "2").await;
    }
}

#[tokio::test(start_paused = true)]
async fn idle_long_poll_requires_leader() {
    let router = leader_api().await;
    put(&router, "b", "other").await;
    let quiet =
        changes(&router, &format!("prefix=a&since={}&timeout_ms=100", since(&router, 0))).await;
    assert_eq!((&quiet["keys"], &quiet["since"]), (&json!([]), &json!(since(&router, 1))));

    let cluster = Cluster::<Store>::start(2).await;
    let router = Dispatcher::new(Arc::default(), cluster[1].clone());
    put(&router, "b", "other").await;
    cluster[2].shutdown().await;
    wait_for_status(&cluster[1], |status| status.leader.is_none()).await;

    let cursor = since(&router, 1);
    let response = send(&router, "GET", &format!("/v1/kv?since={cursor}&timeout_ms=100"), "").await;
    assert_eq!(response.status, 503);
    let local = changes(&router, &format!("since={cursor}&timeout_ms=100&consistency=local")).await;
    assert_eq!(local["since"], json!(cursor));
    let ahead = format!("/v1/kv?since={}&consistency=local", since(&router, 9));
    let behind = send(&router, "GET", &ahead, "").await;
    assert_eq!(behind.status, 503, "the member is behind the cursor");
}

#[tokio::test(start_paused = true)]
async fn foreign_cursor_resets_bad_query_is_400() {
    let router = leader_api().await;
    put(&router, "a", "1").await;
    let restarted = changes(&router, &format!("since={}", since(&router, 9))).await;
    assert_eq!(
        (&restarted["reset"], &restarted["since"]),
        (&json!(true), &json!(since(&router, 1)))
    );
    for query in ["since=1", "key=a&prefix=a", "key=", "prefix=a&prefix=b", "limit=5"] {
        assert_eq!(send(&router, "GET", &format!("/v1/kv?{query}"), "").await.status, 400);
    }
}

#[tokio::test(start_paused = true)]
async fn ttl_key_expires_without_writes() {
    let router = leader_api().await;
    for body in [None, Some(r#"{"put":{"lock":{"text":"node 7","ttl_ms":20}}}"#)] {
        let revision = changes(&router, "").await["revision"].as_u64().unwrap();
        let response = match body {
            None => send(&router, "PUT", "/v1/kv/lock?ttl_ms=20&expect=0", "node 7").await,
            Some(body) => send(&router, "POST", "/v1/kv", body).await,
        };
        assert_eq!(response.status, 200);
        let mut since = since(&router, revision);
        loop {
            let changed = changes(&router, &format!("key=lock&since={since}")).await;
            if changed["keys"][0]["removed"] == json!(true) {
                break;
            }
            since = changed["since"].as_str().unwrap().to_owned();
        }
        assert_eq!(send(&router, "GET", "/v1/kv/lock", "").await.status, 404);
    }
    assert_eq!(send(&router, "PUT", "/v1/kv/lock?ttl_ms=0", "x").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn multi_key_change_is_atomic() {
    let router = leader_api().await;
    put(&router, "old", "1").await;
    let change =
        r#"{"expect":{"lock":0,"old":1},"put":{"lock":{"value":"AP8="}},"delete":["old"]}"#;
    let response = send(&router, "POST", "/v1/kv", change).await;
    assert_eq!((response.status, response.split_index().0), (200, json!({ "revision": 2 })));
    assert_eq!(send(&router, "GET", "/v1/kv/lock", "").await.body, [0, 255]);
    assert_eq!(send(&router, "GET", "/v1/kv/old", "").await.status, 404);
    let response = send(&router, "POST", "/v1/kv", change).await;
    let body = response.json();
    assert_eq!((response.status, &body["keys"]), (409, &json!({ "lock": 2, "old": 0 })));
}

#[tokio::test(start_paused = true)]
async fn invalid_multi_key_change_is_rejected() {
    let router = leader_api().await;
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    for body in [
        "",
        "[]",
        r#"{"puts":{}}"#,
        r#"{"put":{"a":"x"}}"#,
        r#"{"put":{"a":{}}}"#,
        r#"{"put":{"a":["x",null,null]}}"#,
        r#"{"put":{"a":{"text":"x","value":"eA=="}}}"#,
        r#"{"put":{"a":{"value":"eA"}}}"#,
        r#"{"put":{"a":{"text":"x","ttl_ms":0}}}"#,
        r#"{"put":{"a":{"text":"x"},"a":{"text":"y"}}}"#,
        r#"{"put":{"a":{"text":"x"}},"delete":["a"]}"#,
        r#"{"delete":["a","a"]}"#,
        r#"{"delete":[""]}"#,
        r#"{"expect":{"a":-1}}"#,
        &format!("{{\"delete\":[\"{long}\"]}}"),
    ] {
        let response = send(&router, "POST", "/v1/kv", body.to_owned()).await;
        assert_eq!(
            (response.status, &response.json()["error"]),
            (400, &json!("bad request")),
            "{body}"
        );
    }
    let keys: Vec<_> = (0..129).map(|key| key.to_string()).collect();
    let response = send(&router, "POST", "/v1/kv", json!({ "delete": keys }).to_string()).await;
    assert_eq!(
        (response.status, &response.json()["limit"]),
        (413, &json!("http_changed_keys_max"))
    );
}

#[tokio::test(start_paused = true)]
async fn long_polls_are_limited_and_end_on_stop() {
    let node = open().await;
    let limits = Limits { connections_max: 8_000, ..Limits::default() };
    let gate = Gate::new(Tokens::default(), Guarded::No, limits);
    let router = Dispatcher::new(Arc::new(gate), node.clone());
    let waits = &router.app().long_polls;
    let wait = || waits.register(&node, [KeyFilter::Prefix(String::new())].into(), None);
    let waiting: Vec<_> = (0..6_000).map(|_| wait().expect("below the limit")).collect();
    let uri = &format!("/v1/kv?since={}&timeout_ms=60000", since(&router, 0));
    let response = send(&router, "GET", uri, "").await;
    assert_eq!(
        (response.status, &response.json()["limit"]),
        (503, &json!("http_waiting_requests_max"))
    );
    assert!(response.json()["hint"].as_str().unwrap().ends_with("raise http_connections_max"));

    drop(waiting);
    let ending = async { router.end_long_polls() };
    let (response, ()) = tokio::join!(send(&router, "GET", uri, ""), ending);
    assert_eq!(response.status, 503);
    assert_eq!(send(&router, "GET", uri, "").await.status, 503);
}

#[tokio::test(start_paused = true)]
async fn simultaneous_long_polls_are_all_served() {
    let configure = |config: &mut Config| {
        config.inbox_requests_max = 16;
        config.waiting_requests_max = 16;
        Limits::default().allow_for_long_polls(config);
    };
    let node = Cluster::<Store>::start_with(1, configure).await.take(1);
    let router = Dispatcher::new(Arc::default(), node);
    put(&router, "a", "old").await;

    let uri = format!("/v1/kv?since={}", since(&router, 1));
    let watch = |_| tokio::spawn(router.dispatch(Request::get(&uri).body(Body::empty()).unwrap()));
    let watchers: Vec<_> = (0..Limits::default().long_polls_max()).map(watch).collect();
    put(&router, "a", "new").await;

    for watcher in watchers {
        let page = TestResponse::read(watcher.await.unwrap()).await.json();
        assert_eq!(page["keys"][0]["revision"], 2, "{page}");
    }
}

#[tokio::test(start_paused = true)]
async fn counters_are_listed_by_name() {
    let router = leader_api().await;
    for name in ["b", "a%2F2", "a%2F1"] {
        send(&router, "POST", &format!("/v1/counters/{name}?add=3"), "").await;
    }
    let response = send(&router, "GET", "/v1/counters?prefix=a/&after=a/1", "").await;
    let listed = json!({ "counters": [{ "name": "a/2", "value": 3 }], "more": false });
    assert_eq!((response.status, response.json()), (200, listed));
    let all = send(&router, "GET", "/v1/counters", "").await.json();
    assert_eq!(all["counters"].as_array().map(Vec::len), Some(3));
}
