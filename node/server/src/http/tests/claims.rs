//! Tests of claims made by several clients.

use super::*;

/// Sends a request to claim the key `k`, on the connection with the given id.
async fn claim(
    router: &Dispatcher,
    connection: u64,
    query: &str,
    headers: &[(&str, &str)],
) -> TestResponse {
    let uri = format!("/v1/claims/k?time_ms=60000{query}");
    let mut request = Request::builder().method("PUT").uri(uri).header("host", "localhost");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let mut request = request.body(Body::empty()).expect("sound");
    request.extensions_mut().insert(ClientInfo { address: [127, 0, 0, 1].into(), connection });
    send_request(router, request).await
}

#[tokio::test(start_paused = true)]
async fn concurrent_claims_have_one_winner() {
    let router = leader_api().await;
    let both = tokio::join!(claim(&router, 1, "", &[]), claim(&router, 2, "", &[]));
    let mut statuses = [both.0.status, both.1.status];
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409]);
    let (holder, response) = if both.0.status == 200 { (1, both.0) } else { (2, both.1) };
    let token = response.json()["token"].as_u64().expect("a token");
    let other = claim(&router, 3, "", &[]).await;
    let body = other.json();
    assert_eq!((other.status, &body["member"], &body["token"]), (409, &json!(1), &json!(token)));
    // The holder renews its own claim.
    let retry = claim(&router, holder, "", &[]).await;
    assert_eq!((retry.status, retry.json()["token"].as_u64()), (200, Some(token)));
    assert_eq!([&response.json()["renewed"], &retry.json()["renewed"]], [false, true]);
    let proxied = claim(&router, holder, "", &[("x-forwarded-for", "10.0.0.1")]).await;
    assert_eq!(proxied.status, 409, "a proxied connection identifies no client");
    let with_token = claim(&router, 4, &format!("&token={token}"), &[]).await;
    assert_eq!((with_token.status, with_token.json()["token"].as_u64()), (200, Some(token)));
    assert_eq!(claim(&router, holder, "&token=1", &[]).await.status, 412);
    assert_eq!(send(&router, "DELETE", "/v1/claims/k?token=1", "").await.status, 412);
    assert_eq!(send(&router, "DELETE", "/v1/claims/k", "").await.status, 200);
    assert_eq!(claim(&router, 5, "", &[]).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn claim_retry_returns_same_token() {
    let router = leader_api().await;
    let first = claim(&router, 1, "", &[(IDEMPOTENCY_HEADER, "a")]).await;
    assert_eq!(first.status, 200);
    let retry = claim(&router, 2, "", &[(IDEMPOTENCY_HEADER, "\"a\"")]).await;
    assert_eq!((retry.status, &retry.json()["token"]), (200, &first.json()["token"]));
    for connection in [1, 3] {
        let other = claim(&router, connection, "", &[(IDEMPOTENCY_HEADER, "b")]).await;
        assert_eq!(other.status, 409, "a connection may be shared");
    }
}

#[tokio::test(start_paused = true)]
async fn release_retry_keeps_newer_claim() {
    let router = leader_api().await;
    let release = || async {
        let request = Request::builder().method("DELETE").uri("/v1/claims/k");
        let request = request.header("host", "localhost").header(IDEMPOTENCY_HEADER, "r");
        send_request(&router, request.body(Body::empty()).expect("sound")).await
    };
    let first = claim(&router, 1, "", &[]).await.json()["token"].clone();
    let released = release().await;
    assert_eq!((released.status, &released.json()["token"]), (200, &first));
    let second = claim(&router, 2, "", &[]).await.json()["token"].clone();
    let retry = release().await;
    assert_eq!((retry.status, &retry.json()["token"]), (200, &first));
    let held = send(&router, "GET", "/v1/claims/k", "").await;
    assert_eq!((held.status, &held.json()["token"]), (200, &second));
}

#[tokio::test(start_paused = true)]
async fn claim_responses_include_token_and_holder() {
    let node = open().await;
    let router = Dispatcher::new(Arc::default(), node.clone());
    let response = claim(&router, 1, "", &[]).await;
    let body = response.json();
    let [token, left_ms] =
        ["token", "left_ms"].map(|field| body[field].as_u64().expect("a number"));
    let expected =
        json!({ "key": "k", "member": 1, "token": token, "left_ms": left_ms, "renewed": false });
    assert_eq!((response.status, &body), (200, &expected));
    assert!((1..60_000).contains(&left_ms), "{left_ms}");
    let others = node.claim("taken", Duration::from_secs(60)).await.expect("it is free");
    let taken = send(&router, "PUT", "/v1/claims/taken", "").await;
    let body = taken.json();
    assert_eq!(
        (taken.status, &body["member"], &body["token"]),
        (409, &json!(1), &json!(others.token()))
    );
    assert!(body["left_ms"].as_u64().is_some_and(|left_ms| left_ms <= 60_000), "{body}");
    assert_eq!(body["hint"], "contact that member, or retry after the claim expires");
    let fenced_uri = format!("/v1/kv/k?claim=k&token={token}");
    for (method, uri, status) in [
        ("GET", "/v1/claims/k", 200),
        ("PUT", fenced_uri.as_str(), 200),
        ("DELETE", "/v1/claims/k", 200),
        ("GET", "/v1/claims/k", 412),
        ("DELETE", "/v1/claims/k", 412),
        ("PUT", "/v1/claims/k?time_ms=x", 400),
        ("PUT", fenced_uri.as_str(), 412),
        ("DELETE", fenced_uri.as_str(), 412),
        ("PUT", "/v1/kv/k?claim=k", 400),
        ("PUT", "/v1/kv/k?token=5", 400),
        ("PUT", "/v1/kv/k?claim=k&token=x", 400),
    ] {
        assert_eq!(send(&router, method, uri, "").await.status, status, "{method} {uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn rendezvous_returns_owner_and_holder() {
    let found = send(&leaderless_api().await, "GET", "/v1/rendezvous/k?island=north", "").await;
    assert_eq!(found.status, 503, "the member has no state");
    let router = leader_api().await;
    let token = claim(&router, 1, "", &[]).await.json()["token"].clone();
    let found = send(&router, "GET", "/v1/rendezvous/k?island=north", "").await;
    let holder = json!({ "member": 1, "token": token });
    let expected =
        json!({ "key": "k", "owner": 1, "order": [1], "configuration": 1, "holder": holder });
    assert_eq!((found.status, found.json()), (200, expected));
}

#[tokio::test(start_paused = true)]
async fn token_renews_and_releases_through_any_member() {
    let mut cluster = Cluster::<Store>::start(3).await;
    let [a, b, c] = [1, 2, 3].map(|id| Dispatcher::new(Arc::default(), cluster.take(id)));
    let token = claim(&a, 1, "", &[]).await.json()["token"].clone();
    let renewed = claim(&b, 1, &format!("&token={token}"), &[]).await.json();
    assert_eq!((&renewed["member"], &renewed["token"]), (&json!(1), &token));
    assert_eq!(claim(&b, 1, "&token=1", &[]).await.status, 412);
    // A stale token releases nothing, even if the request is retried.
    for router in [&a, &a, &b] {
        let request = Request::delete("/v1/claims/k?token=1").header("host", "localhost");
        let request = request.header(IDEMPOTENCY_HEADER, "r").body(Body::empty()).expect("valid");
        assert_eq!(send_request(router, request).await.status, 412);
    }
    for status in [200, 412] {
        assert_eq!(
            send(&c, "DELETE", &format!("/v1/claims/k?token={token}"), "").await.status,
            status
        );
    }
    // The linearizable read makes member 1 apply the release.
    send(&a, "GET", "/v1/kv/k", "").await;
    assert_eq!(send(&a, "GET", "/v1/claims/k", "").await.status, 412);
}

#[tokio::test(start_paused = true)]
async fn listing_pages_claims_and_names_clients() {
    let router = leader_api().await;
    claim(&router, 1, "", &[]).await;
    for number in 0..=100 {
        send(&router, "PUT", &format!("/v1/claims/j{number:03}?time_ms=600000"), "").await;
    }
    let list = async |query| send(&router, "GET", &format!("/v1/claims?{query}"), "").await.json();

    let first = list("prefix=j").await;
    assert_eq!((&first["claims"][99]["key"], &first["more"]), (&json!("j099"), &json!(true)));
    let last = list("prefix=j&after=j099").await;
    assert_eq!((&last["claims"][0]["key"], &last["more"]), (&json!("j100"), &json!(false)));
    assert!(last["claims"][1].is_null());
    assert_eq!(list("prefix=k&after=a").await["claims"][0]["client"], "127.0.0.1");
}

#[tokio::test(start_paused = true)]
async fn claim_retry_finds_itself_on_any_member() {
    let cluster = Cluster::<Store>::start(3).await;
    let api = |id| Dispatcher::new(Arc::default(), cluster[id].clone());
    let first = claim(&api(1), 1, "", &[(IDEMPOTENCY_HEADER, "a")]).await.json();

    for id in 1..=3 {
        let retry = claim(&api(id), 1, "", &[(IDEMPOTENCY_HEADER, "a")]).await.json();
        assert_eq!((&retry["token"], &retry["renewed"]), (&first["token"], &json!(true)));
        assert_eq!(claim(&api(id), 1, "", &[(IDEMPOTENCY_HEADER, "b")]).await.status, 409);
        assert_eq!(claim(&api(id), 1, "", &[]).await.status, 409);
    }
}
