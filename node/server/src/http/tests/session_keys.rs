//! Tests of `/v1/session-keys`: listing, rotating and revoking keys, and the error without a
//! secret.

use super::*;
use holm_runtime::testing::key_ring;

/// Opens a leader that has a secret with which to encrypt session keys.
pub(super) async fn with_secret() -> Node<Store> {
    Cluster::start_with(1, |config| config.session_secrets = Some(key_ring())).await.take(1)
}

/// Returns the statuses of revoking an existing key, and of a member without a secret.
pub(super) async fn special_statuses(router: &Dispatcher, path: &str, method: &str) -> Vec<u16> {
    if path != "/v1/session-keys/{key}" {
        return Vec::new();
    }
    let key = send(router, "POST", "/v1/session-keys", "").await.json()["key"].clone();
    let revoked = send(router, method, &format!("/v1/session-keys/{key}"), "").await;
    let refused = Problem::from_session_error(&SessionError::NoSecret, Problem::from_write_error);
    vec![revoked.status, refused.into_response().status().as_u16()]
}

#[tokio::test(start_paused = true)]
async fn session_keys_list_rotate_revoke() {
    let router = Dispatcher::new(Arc::default(), with_secret().await);
    let response = send(&router, "POST", "/v1/session-keys?timeout_ms=5000", "").await;
    assert_eq!((response.status, response.json()), (200, json!({ "key": 1 })));
    let response = send(&router, "GET", "/v1/session-keys", "").await;
    let listed = response.json();
    let [index, created, secret] =
        ["index", "created_ms", "secret"].map(|field| &listed["keys"][0][field]);
    let key = json!({ "key": 1, "state": "active", "index": index, "created_ms": created,
        "until_ms": null, "secret": secret });
    assert_eq!((response.status, &listed), (200, &json!({ "keys": [key] })));
    assert!(index.is_u64() && created.is_u64() && secret.as_str().is_some_and(|id| id.len() == 16));
    let response = send(&router, "POST", "/v1/session-keys", "").await;
    assert_eq!((response.status, response.json()), (200, json!({ "key": 2 })));
    let response = send(&router, "DELETE", "/v1/session-keys/1", "").await;
    assert_eq!((response.status, response.json()), (200, json!({ "revoked": 1 })));
    for (uri, status, detail) in [
        ("/v1/session-keys/9", 404, "there is no session key 9"),
        ("/v1/session-keys/x", 400, "`x` is not the number of a key"),
        ("/v1/session-keys/4294967296", 400, "`4294967296` is not the number of a key"),
    ] {
        let response = send(&router, "DELETE", uri, "").await;
        assert_eq!(
            (response.status, response.json()["detail"].as_str()),
            (status, Some(detail)),
            "{uri}"
        );
    }
    let response = send(&leader_api().await, "POST", "/v1/session-keys", "").await;
    assert_eq!((response.status, response.json()["error"].as_str()), (409, Some("no secret")));
}
