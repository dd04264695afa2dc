//! Keys listed, watched, changed together and expiring: `/v1/kv`, and `/v1/counters`.

use super::*;
use holm_runtime::state::store::page::Wanted;

async fn put(router: &Direct, key: &str, value: &'static str) {
    assert_eq!(ask(router, "PUT", &format!("/v1/kv/{key}"), value).await.status, 200);
}

async fn changes(router: &Direct, query: &str) -> Value {
    let got = ask(router, "GET", &format!("/v1/kv?{query}"), "").await;
    assert_eq!(got.status, 200, "{query}: {:?}", got.json());
    assert!(got.header(INDEX_HEADER).is_some());
    got.json()
}

/// The token for this revision of the member's history.
fn since(router: &Direct, revision: u64) -> String {
    format!("a{revision}-{:x}", router.app().node.system.history().expect("a formed cluster"))
}

/// What only these answer, with something to change.
pub(super) async fn answers(nodes: [&Direct; 2], method: &str, reused: &str) -> Vec<u16> {
    let [leader, stopped] = nodes;
    let mut given = Vec::new();
    if method == "POST" {
        let sound = r#"{"put":{"together":{"text":"x"}}}"#;
        let refused = r#"{"expect":{"never":7}}"#;
        for (router, uri, body) in [
            (leader, "/v1/kv", sound),
            (leader, "/v1/kv", refused),
            (leader, "/v1/kv?claim=k&token=1", sound),
            (stopped, "/v1/kv", sound),
        ] {
            given.push(ask(router, method, uri, body).await.status);
        }
        let request = Request::builder().method(method).uri("/v1/kv");
        let request = request.header(IDEMPOTENCY_HEADER, reused).body(sound.into());
        given.push(ask_with(leader, request.expect("sound")).await.status);
    }
    given
}

#[tokio::test]
async fn keys_are_listed_by_prefix_or_alone_with_their_values_in_base64() {
    let router = alone().await;
    for key in ["b", "a%2F1", "a%2F2"] {
        put(&router, key, "10.0.0.2").await;
    }
    ask(&router, "DELETE", "/v1/kv/b", "").await;
    let one = |key: &str, revision: u64| json!({ "key": key, "revision": revision, "value": "MTAuMC4wLjI=" });
    let since = since(&router, 4);
    let answer = |keys: &[Value]| {
        json!({
            "revision": 4, "since": since, "reset": true, "more": false, "keys": keys,
        })
    };
    let all = answer(&[one("a/1", 2), one("a/2", 3)]);
    assert_eq!(changes(&router, "").await, all);
    assert_eq!(changes(&router, "prefix=a/&consistency=local").await, all);
    assert_eq!(changes(&router, "key=a%2F1").await, answer(&[one("a/1", 2)]));
    assert_eq!(changes(&router, "key=a").await, answer(&[]));
}

#[tokio::test]
async fn a_request_waits_for_a_change_of_its_keys_and_of_no_others() {
    let router = alone().await;
    put(&router, "a", "1").await;
    for wanted in ["prefix=a", "key=a"] {
        let since = changes(&router, wanted).await["since"].clone();
        let query = format!("{wanted}&since={}&timeout_ms=60000", since.as_str().unwrap());
        let writing = async {
            put(&router, "b", "other").await;
            ask(&router, "DELETE", "/v1/kv/a", "").await;
        };
        let (changed, ()) = tokio::join!(changes(&router, &query), writing);
        let keys = changed["keys"].as_array().expect("keys");
        assert_eq!((keys.len(), &keys[0]["removed"]), (1, &json!(true)), "{changed}");
        assert_eq!(changed["reset"], json!(false));
        put(&router, "a", "2").await;
    }
}

#[tokio::test]
async fn with_nothing_new_a_leader_confirms_that_and_without_one_it_is_a_503() {
    let router = alone().await;
    put(&router, "b", "other").await;
    let quiet =
        changes(&router, &format!("prefix=a&since={}&timeout_ms=100", since(&router, 0))).await;
    assert_eq!((&quiet["keys"], &quiet["since"]), (&json!([]), &json!(since(&router, 1))));
    let router = waiting().await;
    let got = ask(&router, "GET", "/v1/kv?since=a0&timeout_ms=100", "").await;
    assert_eq!(got.status, 503);
    let local = changes(&router, "since=a0&timeout_ms=100&consistency=local").await;
    assert_eq!(local["since"], json!("a0"));
    let behind = ask(&router, "GET", "/v1/kv?since=a9&consistency=local", "").await;
    assert_eq!(behind.status, 503, "it has not come that far");
}

#[tokio::test]
async fn what_no_member_of_this_cluster_has_answered_starts_anew_or_is_refused() {
    let router = alone().await;
    put(&router, "a", "1").await;
    let anew = changes(&router, &format!("since={}", since(&router, 9))).await;
    assert_eq!((&anew["reset"], &anew["since"]), (&json!(true), &json!(since(&router, 1))));
    for query in ["since=1", "key=a&prefix=a", "key=", "prefix=a&prefix=b", "limit=5"] {
        assert_eq!(ask(&router, "GET", &format!("/v1/kv?{query}"), "").await.status, 400);
    }
}

#[tokio::test]
async fn a_key_with_a_ttl_is_removed_without_another_write() {
    let router = alone().await;
    for body in [None, Some(r#"{"put":{"lock":{"text":"node 7","ttl_ms":20}}}"#)] {
        let revision = changes(&router, "").await["revision"].as_u64().unwrap();
        let got = match body {
            None => ask(&router, "PUT", "/v1/kv/lock?ttl_ms=20&expect=0", "node 7").await,
            Some(body) => ask(&router, "POST", "/v1/kv", body).await,
        };
        assert_eq!(got.status, 200);
        let mut since = since(&router, revision);
        loop {
            let changed = changes(&router, &format!("key=lock&since={since}")).await;
            if changed["keys"][0]["removed"] == json!(true) {
                break;
            }
            since = changed["since"].as_str().unwrap().to_owned();
        }
        assert_eq!(ask(&router, "GET", "/v1/kv/lock", "").await.status, 404);
    }
    assert_eq!(ask(&router, "PUT", "/v1/kv/lock?ttl_ms=0", "x").await.status, 400);
}

#[tokio::test]
async fn several_keys_change_in_one_revision_or_the_answer_names_those_that_differ() {
    let router = alone().await;
    put(&router, "old", "1").await;
    let change =
        r#"{"expect":{"lock":0,"old":1},"put":{"lock":{"value":"AP8="}},"delete":["old"]}"#;
    let got = ask(&router, "POST", "/v1/kv", change).await;
    assert_eq!((got.status, got.written().0), (200, json!({ "revision": 2 })));
    assert_eq!(ask(&router, "GET", "/v1/kv/lock", "").await.body, [0, 255]);
    assert_eq!(ask(&router, "GET", "/v1/kv/old", "").await.status, 404);
    let got = ask(&router, "POST", "/v1/kv", change).await;
    let body = got.json();
    assert_eq!((got.status, &body["keys"]), (409, &json!({ "lock": 2, "old": 0 })));
}

#[tokio::test]
async fn a_change_that_is_not_clear_is_refused() {
    let router = alone().await;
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
        let got = ask(&router, "POST", "/v1/kv", body.to_owned()).await;
        assert_eq!((got.status, &got.json()["error"]), (400, &json!("bad request")), "{body}");
    }
    let keys: Vec<_> = (0..129).map(|key| key.to_string()).collect();
    let got = ask(&router, "POST", "/v1/kv", json!({ "delete": keys }).to_string()).await;
    assert_eq!((got.status, &got.json()["limit"]), (413, &json!("http_changed_keys_max")));
}

#[tokio::test]
async fn so_many_requests_may_wait_and_none_once_the_member_stops() {
    let node = open().await;
    let router = Direct::new(Arc::default(), node.clone());
    let waits = &router.app().waits;
    let wait = || waits.register(&node, Wanted::Prefix(String::new()));
    let waiting: Vec<_> = (0..512).map(|_| wait().expect("room")).collect();
    let uri = &format!("/v1/kv?since={}&timeout_ms=60000", since(&router, 0));
    let got = ask(&router, "GET", uri, "").await;
    assert_eq!((got.status, &got.json()["limit"]), (503, &json!("http_waiting_requests_max")));
    drop(waiting);
    let ending = async { router.end_waits() };
    let (got, ()) = tokio::join!(ask(&router, "GET", uri, ""), ending);
    assert_eq!(got.status, 503);
    assert_eq!(ask(&router, "GET", uri, "").await.status, 503);
}

#[tokio::test]
async fn counters_are_listed_by_name() {
    let router = alone().await;
    for name in ["b", "a%2F2", "a%2F1"] {
        ask(&router, "POST", &format!("/v1/counters/{name}?add=3"), "").await;
    }
    let got = ask(&router, "GET", "/v1/counters?prefix=a/&after=a/1", "").await;
    let listed = json!({ "counters": [{ "name": "a/2", "value": 3 }], "more": false });
    assert_eq!((got.status, got.json()), (200, listed));
    let all = ask(&router, "GET", "/v1/counters", "").await.json();
    assert_eq!(all["counters"].as_array().map(Vec::len), Some(3));
}
