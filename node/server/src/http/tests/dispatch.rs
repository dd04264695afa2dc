//! Tests that requests which bypass the router get the same responses as through the router.
//!
//! Tests of the `Host` and `Origin` checks, and of the client's role in forwarded requests.

use super::*;
use crate::http::dispatch::require_forwarded_client;
use crate::limits::Limits;
use crate::member_thread::MemberThread;
use crate::routing::FORWARDED_BY;
use crate::web::access::{ForwardedClient, KnownToken, Role, Token, Tokens};
use axum::http::Version;

#[tokio::test(start_paused = true)]
async fn direct_dispatch_matches_router() {
    let direct = leader_api().await;
    let app = Context::new(Arc::default(), open().await);
    let router = build_router(app.clone());
    let long = format!("/v1/kv/{}", "k".repeat(KEY_BYTES_MAX + 1));
    let large = "v".repeat(VALUE_BYTES_MAX + 1);
    let requests = [
        ("PUT", "/v1/kv/a", "value"),
        ("PUT", "/v1/kv/a?expect=7", "value"),
        ("PUT", "/v1/kv/a%2Fb", "value"),
        ("GET", "/v1/kv/%61%2fb", ""),
        ("GET", "/v1/kv/a%252Fb", ""),
        ("GET", "/v1/kv/%C3%A4+%zz%", ""),
        ("GET", "/v1/kv/%FF", ""),
        ("PUT", "/v1/kv/a/b", "value"),
        ("PUT", "/v1/kv//a//b/", "value"),
        ("GET", "/v1/kv/%2Fa%2F%2Fb%2F", ""),
        ("GET", "/v1/kv//", ""),
        ("POST", "/v1/counters/a/b", ""),
        ("PUT", "/v1/kv/", "value"),
        ("PUT", "/v1/kv/a", large.as_str()),
        ("PUT", long.as_str(), "value"),
        ("GET", "/v1/kv/a", ""),
        ("GET", "/v1/kv/a?consistency=local", ""),
        ("GET", "/v1/kv/a?unknown=1", ""),
        ("GET", "/v1/kv/b", ""),
        ("GET", "/v1/kv?since=malformed", ""),
        ("HEAD", "/v1/kv/a", ""),
        ("POST", "/v1/kv/a", ""),
        ("DELETE", "/v1/kv/a", ""),
        ("POST", "/v1/counters/n?add=3", ""),
        ("POST", "/v1/counters/n", "a body"),
        ("PUT", "/v1/counters/n", ""),
        ("GET", "/v1/counters/n", ""),
    ];
    for (method, uri, body) in requests {
        let request = |origin: Option<&str>| {
            let mut request = Request::builder().method(method).uri(uri);
            if let Some(origin) = origin {
                request = request.header("origin", origin);
            }
            request.body(Body::from(body.to_owned())).expect("sound")
        };
        for origin in [None, Some("http://elsewhere")] {
            let Ok(by_router) = router.clone().oneshot(request(origin)).await;
            let by_direct = direct.clone().dispatch(request(origin)).await;
            let (mut parts, body) = by_router.into_parts();
            let (mut own_parts, own_body) = by_direct.into_parts();
            // The router sets `Content-Length` itself, whereas hyper adds it later to direct
            // responses.
            for headers in [&mut parts.headers, &mut own_parts.headers] {
                headers.remove("content-length");
            }
            assert_eq!(own_parts.status, parts.status, "{method} {uri} {origin:?}");
            assert_eq!(own_parts.headers, parts.headers, "{method} {uri} {origin:?}");
            let [body, own_body] = [body, own_body].map(|body| to_bytes(body, 4 * VALUE_BYTES_MAX));
            assert_eq!(own_body.await.expect("a body"), body.await.expect("a body"), "{uri}");
        }
    }
    // The durations differ between the two paths, but the counts must match.
    let is_timing = |line: &str| line.contains("_seconds_bucket") || line.contains("_seconds_sum");
    let http_metrics = |app: &App| -> Vec<String> {
        let text = app.render_metrics(&[], None);
        let lines = text.lines().filter(|line| line.starts_with("holm_http_") && !is_timing(line));
        lines.map(str::to_owned).collect()
    };
    assert_eq!(http_metrics(direct.app()), http_metrics(&app));
}

/// Cursors name their cluster, so both paths serve the same one here.
#[tokio::test(start_paused = true)]
async fn small_and_large_pages_match_router() {
    let direct = leader_api().await;
    let router = build_router(direct.app().clone());
    let poll = || Request::get("/v1/kv?since=a0").body(Body::empty()).expect("sound");
    for key in 0..10 {
        let put = Request::put(format!("/v1/kv/{key}")).body(Body::empty()).expect("sound");
        assert_eq!(direct.dispatch(put).await.status(), StatusCode::OK);
        let Ok(by_router) = router.clone().oneshot(poll()).await;
        let [body, own_body] =
            [by_router, direct.dispatch(poll()).await].map(|it| to_bytes(it.into_body(), 4_096));
        assert_eq!(own_body.await.expect("a body"), body.await.expect("a body"));
    }
}

/// A request extension that reports the name of the thread on which it is dropped.
struct DropProbe(std::sync::mpsc::Sender<Option<String>>);

impl Drop for DropProbe {
    fn drop(&mut self) {
        let _ = self.0.send(std::thread::current().name().map(str::to_owned));
    }
}

#[tokio::test]
async fn routed_requests_use_slow_runtime() {
    let slow_thread = MemberThread::start().expect("a thread");
    let direct = leader_api().await.with_slow_runtime(slow_thread.runtime());
    let this_thread = std::thread::current().name().map(str::to_owned);
    let slow_thread_name = Some("holm-member".to_owned());
    for (method, uri, expected) in [
        ("PUT", "/v1/kv/a", &this_thread),
        ("GET", "/v1/kv/a", &this_thread),
        ("POST", "/v1/counters/n", &this_thread),
        ("GET", "/v1/counters/n", &this_thread),
        ("GET", "/v1/backup", &slow_thread_name),
        ("PUT", "/v1/kv/a%2Fb", &this_thread),
        ("GET", "/v1/kv?since=a0", &this_thread),
        ("DELETE", "/v1/kv/a", &slow_thread_name),
    ] {
        let (sender, dropped_on) = std::sync::mpsc::channel();
        let request = Request::builder().method(method).uri(uri);
        let request = request.extension(Arc::new(DropProbe(sender))).body(Body::empty());
        let response = direct.clone().dispatch(request.expect("sound")).await;
        assert_eq!(response.status(), StatusCode::OK, "{method} {uri}");
        assert_eq!(&dropped_on.recv().expect("it ended"), expected, "{method} {uri}");
    }
}

/// Returns the API of a member that has no configured host names.
async fn loopback_api(tokens: Tokens) -> Dispatcher {
    let gate = Gate::new(tokens, Guarded::No, Limits::default());
    Dispatcher::new(Arc::new(gate), open().await)
}

async fn status_for_hosts(router: &Dispatcher, uri: &str, hosts: &[&str], version: Version) -> u16 {
    let mut request = Request::builder().uri(uri).version(version);
    for host in hosts {
        request = request.header("host", *host);
    }
    let mut request = request.body(Body::empty()).expect("sound");
    let caller = ClientInfo { address: [127, 0, 0, 1].into() };
    request.extensions_mut().insert(caller);
    send_request(router, request).await.status
}

#[tokio::test(start_paused = true)]
async fn dns_rebinding_is_rejected() {
    let router = loopback_api(Tokens::default()).await;
    for uri in ["/v1/counters/n", "/v1/backup", "/v1/status", "/nowhere"] {
        for host in ["evil.example", "evil.example:7680", "127.0.0.1.evil.example"] {
            assert_eq!(
                status_for_hosts(&router, uri, &[host], Version::HTTP_11).await,
                403,
                "{uri} {host}"
            );
        }
    }
    for host in ["localhost:7680", "127.0.0.1:7680", "[::1]:7680", "a", ""] {
        let status = status_for_hosts(&router, "/v1/backup", &[host], Version::HTTP_11).await;
        assert_eq!(status, 200, "{host}");
    }
    assert_eq!(
        status_for_hosts(&router, "/health/live", &["evil.example"], Version::HTTP_11).await,
        200
    );
}

#[tokio::test(start_paused = true)]
async fn only_same_origin_page_may_write() {
    let add = async |gate: Gate, host: &str, origin: &str| {
        let router = Dispatcher::new(Arc::new(gate), open().await);
        let request = Request::builder().method("POST").uri("/v1/counters/n");
        let request = request.header("host", host).header("origin", origin).body(Body::empty());
        let mut request = request.expect("sound");
        let caller = ClientInfo { address: [127, 0, 0, 1].into() };
        request.extensions_mut().insert(caller);
        send_request(&router, request).await.status
    };
    let names = || KnownHosts { configured: vec!["north.example".into()], ..Default::default() };
    for (host, origin, expected) in [
        ("localhost:7680", "http://localhost:7680", 200),
        ("10.0.0.5:7680", "https://10.0.0.5:7680", 200),
        ("north.example", "http://north.example", 200),
        ("localhost:7680", "http://localhost:8000", 403),
        ("localhost:7680", "null", 403),
        ("localhost:7680", "http://evil.example", 403),
        // DNS rebinding: the attacker's domain resolves to this member.
        ("evil.example:7680", "http://evil.example:7680", 403),
    ] {
        let gate = Gate::default().with_known_hosts(names());
        assert_eq!(add(gate, host, origin).await, expected, "{host} {origin}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_needs_one_valid_host() {
    let router = loopback_api(Tokens::default()).await;
    for hosts in [&[][..], &["a", "a"], &["a b"], &["user@a"]] {
        let status = status_for_hosts(&router, "/health/live", hosts, Version::HTTP_11).await;
        assert_eq!(status, 400, "{hosts:?}");
    }
    assert_eq!(status_for_hosts(&router, "/health/live", &[], Version::HTTP_10).await, 200);
}

#[tokio::test(start_paused = true)]
async fn forwarded_role_applies_without_tokens() {
    let router = loopback_api(Tokens::default()).await.app().clone();
    let router = build_router(router).layer(middleware::from_fn(require_forwarded_client));
    let write = async |role: Option<Role>, tokens: &[&str]| {
        let mut request = Request::builder().method("PUT").uri("/v1/kv/k");
        for token in tokens {
            request = request.header("authorization", *token);
        }
        // The origin is not checked again for a forwarded request.
        let request = request.header("origin", "https://ours.example").header(FORWARDED_BY, "1");
        let mut request = request.body(Body::empty()).expect("sound");
        if let Some(role) = role {
            request.extensions_mut().insert(ForwardedClient { grant: role.into() });
        }
        let Ok(response) = router.clone().oneshot(request).await;
        response.status().as_u16()
    };
    assert_eq!(write(Some(Role::Read), &["Bearer x"]).await, 403);
    assert_eq!(write(Some(Role::Write), &["Bearer x"]).await, 200);
    // Without a role, the request is refused.
    assert_eq!(write(None, &["Bearer x"]).await, 403);
    assert_eq!(write(None, &[]).await, 403);
}

#[tokio::test(start_paused = true)]
async fn local_tokens_override_forwarded_role() {
    let token = Token::generate().expect("entropy");
    let entry = KnownToken { name: "a".into(), role: Role::Read, hash: token.hash() };
    let router = loopback_api(Tokens::new(vec![entry]).expect("sound")).await;
    let mut request = Request::builder().method("PUT").uri("/v1/kv/k").body(Body::empty()).unwrap();
    request.extensions_mut().insert(ForwardedClient { grant: Role::Admin.into() });
    assert_eq!(send_request(&router, request).await.status, 401);
}
