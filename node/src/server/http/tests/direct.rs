//! What is handed to its handler without the router is answered as the router answers it; all other
//! tests here go through both as well.

use super::*;
use crate::server::member_thread::MemberThread;

#[tokio::test]
async fn what_goes_past_the_router_is_answered_and_counted_as_the_router_does() {
    let direct = alone().await;
    let app = Context::new(Arc::default(), open().await);
    let router = routes(app.clone());
    let long = format!("/v1/kv/{}", "k".repeat(KEY_BYTES_MAX + 1));
    let large = "v".repeat(VALUE_BYTES_MAX + 1);
    let asked = [
        ("PUT", "/v1/kv/a", "value"),
        ("PUT", "/v1/kv/a?expect=7", "value"),
        ("PUT", "/v1/kv/a%2Fb", "value"),
        ("GET", "/v1/kv/%61%2fb", ""),
        ("GET", "/v1/kv/a%252Fb", ""),
        ("GET", "/v1/kv/%C3%A4+%zz%", ""),
        ("GET", "/v1/kv/%FF", ""),
        ("PUT", "/v1/kv/a/b", "value"),
        ("PUT", "/v1/kv/", "value"),
        ("PUT", "/v1/kv/a", large.as_str()),
        ("PUT", long.as_str(), "value"),
        ("GET", "/v1/kv/a", ""),
        ("GET", "/v1/kv/a?consistency=local", ""),
        ("GET", "/v1/kv/a?unknown=1", ""),
        ("GET", "/v1/kv/b", ""),
        ("HEAD", "/v1/kv/a", ""),
        ("POST", "/v1/kv/a", ""),
        ("DELETE", "/v1/kv/a", ""),
        ("POST", "/v1/counters/n?add=3", ""),
        ("POST", "/v1/counters/n", "a body"),
        ("PUT", "/v1/counters/n", ""),
        ("GET", "/v1/counters/n", ""),
    ];
    for (method, uri, body) in asked {
        let request = |origin: Option<&str>| {
            let mut request = Request::builder().method(method).uri(uri);
            if let Some(origin) = origin {
                request = request.header("origin", origin);
            }
            request.body(Body::from(body.to_owned())).expect("sound")
        };
        for origin in [None, Some("http://elsewhere")] {
            let Ok(by_router) = router.clone().oneshot(request(origin)).await;
            let by_direct = direct.clone().answer(request(origin)).await;
            let (mut parts, body) = by_router.into_parts();
            let (mut own_parts, own_body) = by_direct.into_parts();
            // The router says it itself, hyper says it of every whole body.
            for headers in [&mut parts.headers, &mut own_parts.headers] {
                headers.remove("content-length");
            }
            assert_eq!(own_parts.status, parts.status, "{method} {uri} {origin:?}");
            assert_eq!(own_parts.headers, parts.headers, "{method} {uri} {origin:?}");
            let [body, own_body] = [body, own_body].map(|body| to_bytes(body, 4 * VALUE_BYTES_MAX));
            assert_eq!(own_body.await.expect("a body"), body.await.expect("a body"), "{uri}");
        }
    }
    // How long each took differs; how many there were does not.
    let timed = |line: &str| line.contains("_seconds_bucket") || line.contains("_seconds_sum");
    let counted = |app: &App| -> Vec<String> {
        let status = app.node.status().borrow().clone();
        let text = app.metrics.text(
            &status,
            &app.node.measures(),
            &app.node.answer_times(),
            &app.gate.refused(),
            &[],
            &[],
        );
        let lines = text.lines().filter(|line| line.starts_with("holm_http_") && !timed(line));
        lines.map(str::to_owned).collect()
    };
    assert_eq!(counted(direct.app()), counted(&app));
}

/// Says on which thread the request that has it ended.
struct Ended(std::sync::mpsc::Sender<Option<String>>);

impl Drop for Ended {
    fn drop(&mut self) {
        let _ = self.0.send(std::thread::current().name().map(str::to_owned));
    }
}

#[tokio::test]
async fn all_but_frequent_requests_are_answered_on_the_runtime_for_slow_ones() {
    let elsewhere = MemberThread::start().expect("a thread");
    let direct = alone().await.with_slow_runtime(elsewhere.runtime());
    let here = std::thread::current().name().map(str::to_owned);
    let there = Some("holm-member".to_owned());
    for (method, uri, expected) in [
        ("PUT", "/v1/kv/a", &here),
        ("GET", "/v1/kv/a", &here),
        ("POST", "/v1/counters/n", &here),
        ("GET", "/v1/counters/n", &here),
        ("GET", "/v1/backup", &there),
        ("PUT", "/v1/kv/a%2Fb", &here),
        ("DELETE", "/v1/kv/a", &there),
    ] {
        let (sender, ended) = std::sync::mpsc::channel();
        let request = Request::builder().method(method).uri(uri);
        let request = request.extension(Arc::new(Ended(sender))).body(Body::empty());
        let answer = direct.clone().answer(request.expect("sound")).await;
        assert_eq!(answer.status(), StatusCode::OK, "{method} {uri}");
        assert_eq!(&ended.recv().expect("it ended"), expected, "{method} {uri}");
    }
}
