//! One client's idempotency keys leave room for others', on a node that stands alone.

use super::*;
use axum::http::header::RETRY_AFTER;
use holm_runtime::state::retries::IDEMPOTENCY_KEYS_MAX;

#[tokio::test]
async fn who_has_used_many_keys_leaves_the_last_ones_to_others_and_may_repeat_itself() {
    let node = open().await;
    let app = Context::new(Arc::default(), node.clone());
    let router = routes(app);
    let ask = async |host: u8, key: &str| {
        let caller = Caller { address: [10, 0, 0, host].into(), connection: host.into() };
        let request = Request::post("/v1/counters/hits").header("host", "localhost");
        let request =
            request.header(IDEMPOTENCY_HEADER, key).extension(caller).body(Body::empty()).unwrap();
        router.clone().oneshot(request).await.unwrap()
    };
    for number in 0..1_000 {
        assert_eq!(ask(1, &format!("a{number}")).await.status(), 200);
    }
    let now = node.system.now();
    let fill = |range: std::ops::Range<usize>| {
        for number in range {
            let key = node.key(format!("b{number}").into(), b"").unwrap();
            node.system.retries().remember(&key, now, Vec::new(), Index(1));
        }
    };
    fill(0..IDEMPOTENCY_KEYS_MAX / 20 * 19 - 1_000);
    let refused = ask(1, "new").await;
    assert_eq!(refused.status(), 503);
    let wait: u64 = refused.headers()[RETRY_AFTER].to_str().unwrap().parse().unwrap();
    assert!(wait > 1, "a key is remembered for ten minutes");
    assert_eq!(ask(1, "a7").await.status(), 200, "a retry");
    assert_eq!(ask(2, "other").await.status(), 200);
}
