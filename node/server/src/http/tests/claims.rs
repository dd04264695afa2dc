//! Tests of claims made by several clients.

use super::*;
use holm_runtime::testing::wait_until;

/// Sends a request as one local client does, with this idempotency key.
async fn send_as_client(
    router: &Dispatcher,
    method: &str,
    uri: &str,
    idempotency_key: Option<&str>,
) -> TestResponse {
    let mut request = Request::builder().method(method).uri(uri).header("host", "localhost");
    if let Some(key) = idempotency_key {
        request = request.header(IDEMPOTENCY_HEADER, key);
    }
    let request = request.extension(ClientInfo { address: [127, 0, 0, 1].into() });
    send_request(router, request.body(Body::empty()).expect("sound")).await
}

/// Requests the claim on the key `k` for a minute.
async fn claim(router: &Dispatcher, idempotency_key: Option<&str>) -> TestResponse {
    send_as_client(router, "PUT", "/v1/claims/k?time_ms=60000", idempotency_key).await
}

/// Returns the URI of the claim that a response has granted.
fn uri_of(granted: &TestResponse) -> String {
    let body = granted.json();
    format!("/v1/claims/{}?token={}", body["key"].as_str().expect("a key"), body["token"])
}

async fn three_members() -> (Cluster<Store>, [Dispatcher; 3]) {
    let cluster = Cluster::<Store>::start(3).await;
    let leader_first: [u64; 3] = cluster.leader_and_followers().await;
    let routers = leader_first.map(|id| Dispatcher::new(Arc::default(), cluster[id].clone()));
    (cluster, routers)
}

/// Returns the statuses of a release that need a token.
pub(super) async fn release_statuses(router: &Dispatcher, reused_key: &str) -> [u16; 4] {
    let uri = uri_of(&send(router, "PUT", "/v1/claims/released", "").await);
    let reused = send_as_client(router, "DELETE", &uri, Some(reused_key)).await;
    let released = send(router, "DELETE", &uri, "").await;
    let ended = send(router, "DELETE", &uri, "").await;

    // With a stalled disk, the claim can be read, but not released.
    let cluster = Cluster::<Store>::start(1).await;
    let stalled = Dispatcher::new(Arc::default(), cluster[1].clone());
    let uri = uri_of(&claim(&stalled, None).await);
    cluster.disk(1).stall();
    let unknown = send(&stalled, "DELETE", &format!("{uri}&timeout_ms=50"), "").await;
    cluster.disk(1).resume();

    [reused, released, ended, unknown].map(|response| response.status)
}

#[tokio::test(start_paused = true)]
async fn concurrent_claims_have_one_winner() {
    let router = leader_api().await;
    let both = tokio::join!(claim(&router, None), claim(&router, None));
    let mut statuses = [both.0.status, both.1.status];
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409]);
}

#[tokio::test(start_paused = true)]
async fn request_without_token_or_key_is_a_new_client() {
    let router = leader_api().await;
    let granted = claim(&router, None).await;
    assert_eq!(claim(&router, None).await.status, 409);

    let renewed = send(&router, "PUT", &uri_of(&granted), "").await.json();
    assert_eq!((&renewed["token"], &renewed["renewed"]), (&granted.json()["token"], &json!(true)));
}

#[tokio::test(start_paused = true)]
async fn release_without_token_is_refused() {
    let router = leader_api().await;
    claim(&router, Some("holder")).await;

    for key in [None, Some("holder"), Some("other")] {
        assert_eq!(send_as_client(&router, "DELETE", "/v1/claims/k", key).await.status, 400);
    }
    assert_eq!(claim(&router, None).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn release_of_lost_claim_fails_on_every_member() {
    let (_cluster, routers) = three_members().await;
    let [first, second, _] = &routers;
    let lost = uri_of(&send(first, "PUT", "/v1/claims/k?time_ms=100", "").await);
    wait_until(async || claim(second, None).await.status == 200).await;

    // The repeated key makes all but the first of its requests retries.
    for router in &routers {
        for key in [None, Some("r")] {
            assert_eq!(send_as_client(router, "DELETE", &lost, key).await.status, 412);
        }
    }
    assert_eq!(claim(first, None).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn release_retry_keeps_newer_claim() {
    let router = leader_api().await;
    let first = claim(&router, None).await;
    let released = send_as_client(&router, "DELETE", &uri_of(&first), Some("r")).await;
    assert_eq!((released.status, &released.json()["token"]), (200, &first.json()["token"]));

    let second = claim(&router, None).await.json()["token"].clone();
    let retry = send_as_client(&router, "DELETE", &uri_of(&first), Some("r")).await;
    assert_eq!((retry.status, retry.json()), (200, released.json()));
    let held = send(&router, "GET", "/v1/claims/k", "").await;
    assert_eq!((held.status, &held.json()["token"]), (200, &second));
}

#[tokio::test(start_paused = true)]
async fn embedded_member_releases_only_claims_of_http_clients() {
    let node = open().await;
    let router = admin_router(Arc::default(), node.handle());
    let send = async |method: &str, uri: &str| {
        let request = Request::builder().method(method).uri(uri).body(Body::empty());
        let Ok(response) = router.clone().oneshot(request.expect("sound")).await;
        TestResponse::read(response).await
    };

    // A renewal does not make the program's claim that of an HTTP client.
    let own = node.claim("own", Duration::from_secs(60)).await.expect("it is free");
    let uri = format!("/v1/claims/own?token={}", own.token());
    assert_eq!(send("PUT", &uri).await.status, 200);
    assert_eq!(send("DELETE", &uri).await.status, 403);
    assert_eq!(own.renew().await, Ok(()));

    let uri = uri_of(&send("PUT", "/v1/claims/k").await);
    assert_eq!(send("DELETE", &uri).await.status, 200);
    assert_eq!(send("DELETE", &uri).await.status, 412);
}

#[tokio::test(start_paused = true)]
async fn cut_off_member_reads_claims_only_on_request() {
    let (cluster, [leader, cut_off, _]) = three_members().await;
    let [_, cut_off_id, _] = cluster.leader_and_followers().await;
    assert_eq!(send(&cut_off, "GET", "/v1/claims/k", "").await.status, 412);
    cluster.isolate(cut_off_id);
    assert_eq!(claim(&leader, None).await.status, 200);

    for (path, stale_status) in
        [("/v1/claims", 200), ("/v1/claims/k", 412), ("/v1/rendezvous/k", 200)]
    {
        let refused = send(&cut_off, "GET", path, "").await;
        assert_eq!(refused.status, 503, "{path}");
        assert!(refused.json()["hint"].to_string().contains("consistency=local"), "{path}");
        let local = send(&cut_off, "GET", &format!("{path}?consistency=local"), "").await;
        assert_eq!(local.status, stale_status, "{path}");
    }

    // A release has no such parameter.
    let release = send(&cut_off, "DELETE", "/v1/claims/k?token=1", "").await;
    assert_eq!(release.status, 503);
    assert!(!release.json()["hint"].to_string().contains("consistency"));
}

#[tokio::test(start_paused = true)]
async fn every_member_shows_the_same_claim() {
    let (_cluster, routers) = three_members().await;
    let granted = claim(&routers[0], None).await.json();

    for router in &routers {
        let shown = send(router, "GET", "/v1/claims/k", "").await.json();
        let listed = send(router, "GET", "/v1/claims", "").await.json();
        let located = send(router, "GET", "/v1/rendezvous/k", "").await.json();
        for claim in [&shown, &listed["claims"][0], &located["holder"]] {
            assert_eq!(
                [&claim["member"], &claim["token"]],
                [&granted["member"], &granted["token"]]
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn claim_responses_include_token_and_holder() {
    let node = open().await;
    let router = Dispatcher::new(Arc::default(), node.clone());
    let response = claim(&router, None).await;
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
        (taken.status, &body["member"], &body["holder_token"]),
        (409, &json!(1), &json!(others.token()))
    );
    assert_eq!(body.get("token"), None, "a refused client has no token");
    assert!(body["left_ms"].as_u64().is_some_and(|left_ms| left_ms <= 60_000), "{body}");
    assert_eq!(
        body["hint"],
        "contact that member, or retry after the claim expires; a renewal needs ?token= or the \
         claim's Idempotency-Key"
    );
    let claim_uri = uri_of(&response);
    let fenced_uri = format!("/v1/kv/k?claim=k&token={token}");
    for (method, uri, status) in [
        ("GET", "/v1/claims/k", 200),
        ("PUT", fenced_uri.as_str(), 200),
        ("DELETE", claim_uri.as_str(), 200),
        ("GET", "/v1/claims/k", 412),
        ("DELETE", claim_uri.as_str(), 412),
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
    let token = claim(&router, None).await.json()["token"].clone();
    let found = send(&router, "GET", "/v1/rendezvous/k?island=north", "").await;
    let holder = json!({ "member": 1, "token": token });
    let expected =
        json!({ "key": "k", "owner": 1, "order": [1], "configuration": 1, "holder": holder });
    assert_eq!((found.status, found.json()), (200, expected));
}

#[tokio::test(start_paused = true)]
async fn token_renews_and_releases_through_any_member() {
    let (_cluster, [first, second, third]) = three_members().await;
    let granted = claim(&first, None).await;
    let uri = uri_of(&granted);

    let renewed = send(&second, "PUT", &uri, "").await.json();
    let granted = granted.json();
    assert_eq!([&renewed["member"], &renewed["token"]], [&granted["member"], &granted["token"]]);
    assert_eq!(send(&second, "PUT", "/v1/claims/k?token=1", "").await.status, 412);

    assert_eq!(send(&third, "DELETE", &uri, "").await.status, 200);
    for method in ["DELETE", "PUT"] {
        assert_eq!(send(&first, method, &uri, "").await.status, 412);
    }
}

#[tokio::test(start_paused = true)]
async fn listing_pages_claims_and_names_clients() {
    let router = leader_api().await;
    claim(&router, None).await;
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
    let first = claim(&api(1), Some("a")).await.json();

    for id in 1..=3 {
        let retry = claim(&api(id), Some("a")).await.json();
        assert_eq!((&retry["token"], &retry["renewed"]), (&first["token"], &json!(true)));
        assert_eq!(claim(&api(id), Some("b")).await.status, 409);
        assert_eq!(claim(&api(id), None).await.status, 409);
    }
}

#[tokio::test(start_paused = true)]
async fn counters_and_remote_writes_apply_only_under_a_valid_claim() {
    let router = super::couriers::side().await;
    let claim = send(&router, "PUT", "/v1/claims/k?time_ms=60000", "").await;
    let fence = format!("claim=k&token={}", claim.json()["token"]);
    let writes = [
        ("DELETE", "/v1/counters/n?", "", 200),
        ("DELETE", "/v1/counters?prefix=n&", "", 200),
        ("POST", "/v1/counters/n?", "", 200),
        ("PUT", "/v1/kv/in?of=other&", "", 202),
        ("DELETE", "/v1/kv/in?of=other&", "", 202),
        ("POST", "/v1/kv?of=other&", r#"{"delete":["in"]}"#, 202),
    ];
    for (method, uri, body, status) in writes {
        let response = send(&router, method, &format!("{uri}{fence}"), body).await;
        assert_eq!(response.status, status, "{method} {uri}");
    }

    send(&router, "DELETE", &uri_of(&claim), "").await;
    for (method, uri, body, _) in writes {
        let response = send(&router, method, &format!("{uri}{fence}"), body).await;
        assert_eq!(response.status, 412, "{method} {uri}");
    }

    assert_eq!(send(&router, "GET", "/v1/counters/n", "").await.json()["value"], 1);
    assert_eq!(send(&router, "PUT", "/v1/kv/in?of=other", "").await.json()["request"], 4);
}

#[tokio::test(start_paused = true)]
async fn rendezvous_waits_while_the_claim_is_held() {
    let (_cluster, [leader, follower, _]) = three_members().await;
    let granted = claim(&leader, None).await;
    let token = granted.json()["token"].clone();
    let wait = async |timeout_ms: u64| {
        let uri = format!("/v1/rendezvous/k?while_token={token}&timeout_ms={timeout_ms}");
        let started_at = tokio::time::Instant::now();
        let holder = send(&follower, "GET", &uri, "").await.json()["holder"]["token"].clone();
        (holder, started_at.elapsed().as_secs())
    };
    assert_eq!(wait(10_000).await, (token.clone(), 8));

    let release = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        send(&leader, "DELETE", &uri_of(&granted), "").await.status
    };
    assert_eq!(tokio::join!(wait(10_000), release), ((Value::Null, 3), 200));
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_the_wait_for_a_claim() {
    let router = leader_api().await;
    let uri =
        format!("/v1/rendezvous/k?while_token={}", claim(&router, None).await.json()["token"]);

    let shutdown = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        router.end_long_polls();
    };
    let (response, ()) = tokio::join!(send(&router, "GET", &uri, ""), shutdown);
    assert_eq!(response.status, 503);

    // A request that can't become a long poll gets the holder at once.
    assert_eq!(send(&router, "GET", &uri, "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn bounded_read_needs_a_recent_quorum() {
    let (cluster, [_, follower, _]) = three_members().await;
    let status =
        async |query: &str| send(&follower, "GET", &format!("/v1/claims?{query}"), "").await.status;
    assert_eq!(status("max_staleness_ms=60000&consistency=local").await, 400);
    assert_eq!(status("max_staleness_ms=60000").await, 200);

    (1..=3).for_each(|id| cluster.isolate(id));
    assert_eq!(status("max_staleness_ms=60000").await, 200);
    assert_eq!(status("max_staleness_ms=0").await, 503);
}
