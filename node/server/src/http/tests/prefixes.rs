//! Tests of slashes in names, and of prefix deletion.

use super::*;

async fn api_with_keys(keys: &[&str]) -> Dispatcher {
    let router = leader_api().await;
    for key in keys {
        assert_eq!(send(&router, "PUT", &format!("/v1/kv/{key}"), "v").await.status, 200, "{key}");
    }
    router
}

async fn names(router: &Dispatcher) -> Vec<Value> {
    let page = send(router, "GET", "/v1/kv", "").await.json();
    page["keys"].as_array().expect("keys").iter().map(|key| key["key"].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn slashes_in_names_are_kept_verbatim() {
    let keys = ["/a", "a", "a/", "a//b", "a/b"];
    let router = api_with_keys(&keys).await;
    assert_eq!(names(&router).await, keys);
    for key in keys {
        let encoded = format!("/v1/kv/{}", key.replace('/', "%2F"));
        assert_eq!(send(&router, "GET", &encoded, "").await.status, 200, "{key}");
        assert_eq!(
            send(&router, "DELETE", &format!("/v1/kv/{key}"), "").await.status,
            200,
            "{key}"
        );
    }
    send(&router, "POST", "/v1/counters/a/b", "").await;
    assert_eq!(send(&router, "GET", "/v1/counters/a%2Fb", "").await.json()["value"], 1);
    let token = send(&router, "PUT", "/v1/claims/a/b", "").await.json()["token"].as_u64();
    let claim = send(&router, "GET", "/v1/claims/a%2Fb", "").await.json();
    assert_eq!(claim["token"], token.expect("a token"));
    assert_eq!(send(&router, "GET", "/v1/rendezvous/a/b", "").await.status, 200);
    let metrics = String::from_utf8(send(&router, "GET", "/metrics", "").await.body).expect("text");
    assert!(metrics.contains(r#"{route="/v1/kv/{key}",method="DELETE",status="200"} 5"#));
}

#[tokio::test(start_paused = true)]
async fn prefix_deletion_uses_one_revision() {
    let router = api_with_keys(&["a/1", "a/2", "b/1", "b/2", "c"]).await;
    let response = send(&router, "DELETE", "/v1/kv?prefix=a/", "").await;
    assert_eq!(response.split_index().0, json!({ "revision": 6, "deleted": 2 }));
    let body = r#"{"delete_prefixes":["b/"],"put":{"b/2":{"text":"new"}}}"#;
    let response = send(&router, "POST", "/v1/kv", body).await;
    assert_eq!(response.split_index().0, json!({ "revision": 7, "deleted": 1 }));
    assert_eq!(names(&router).await, ["b/2", "c"]);
}

#[tokio::test(start_paused = true)]
async fn empty_prefix_requires_confirmation() {
    let router = api_with_keys(&["a"]).await;
    for (method, uri, body) in [
        ("DELETE", "/v1/kv", ""),
        ("DELETE", "/v1/kv?prefix=&all=false", ""),
        ("DELETE", "/v1/kv?prefix=a&of=plant", ""),
        ("POST", "/v1/kv", r#"{"delete_prefixes":["b",""]}"#),
    ] {
        assert_eq!(send(&router, method, uri, body).await.status, 400, "{method} {uri}");
    }
    assert_eq!(send(&router, "DELETE", "/v1/kv?all=true", "").await.json()["deleted"], 1);
}

#[tokio::test(start_paused = true)]
async fn deleting_prefix_as_key_warns() {
    let router = api_with_keys(&["config/dns"]).await;
    for (name, warns) in [("config/", true), ("config/*", true), ("other/", false)] {
        let response =
            send(&router, "POST", "/v1/kv", json!({ "delete": [name] }).to_string()).await;
        assert_eq!(
            (response.status, response.json()["warning"].is_string()),
            (200, warns),
            "{name}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_error_hides_value() {
    let router = leader_api().await;
    let response = send(&router, "POST", "/v1/kv", "\u{feff}{\"put\":{\"db\":\"hunter2\"}}").await;
    let detail = response.json()["detail"].to_string();
    assert!(detail.contains("invalid type: string, expected an object"), "{detail}");
}
