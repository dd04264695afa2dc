//! Tests of idempotency keys on operations that consist of more than one command.
//!
//! Tests that one client can't fill the idempotency key table, on a single-member cluster.

use super::*;
use axum::http::header::RETRY_AFTER;
use holm_runtime::cluster::members::{
    Change, ChangeOptions, IncarnationNumber, NewMember, Promotion, StorageKind,
};
use holm_runtime::cluster::topology::Member;
use holm_runtime::handle::NodeInternals;
use holm_runtime::health::status::DiskState;
use holm_runtime::state::retries::IDEMPOTENCY_KEYS_MAX;

async fn post(router: &Dispatcher, uri: &str, key: &str, body: &str) -> (u16, Value) {
    let request = Request::builder().method("POST").uri(uri).header(IDEMPOTENCY_HEADER, key);
    let response = send_request(router, request.body(body.to_owned().into()).expect("sound")).await;
    (response.status, response.json())
}

#[tokio::test(start_paused = true)]
async fn keyed_operation_applies_once_via_any() {
    let cluster = Cluster::<Store>::start(3).await;
    let [one, other] = &[1, 2].map(|id| Dispatcher::new(Arc::default(), cluster[id].clone()));
    let leader = send(one, "POST", "/v1/transfer?to=3", "").await;
    assert_eq!(leader.json(), json!({ "leader": 3 }));
    let [demote, promote] =
        ["demote", "promote"].map(|change| json!({ "change": change, "node": 1 }).to_string());
    for (uri, body) in [
        ("/v1/members/invite?ttl_s=60", ""),
        ("/v1/members?allow=memory_majority", &demote),
        ("/v1/transfer", ""),
    ] {
        let first = post(one, uri, uri, body).await;
        assert_eq!(first.0, 200, "{uri}: {}", first.1);
        let retry =
            post(other, &format!("{uri}{}timeout_ms=9000", separator(uri)), uri, body).await;
        assert_eq!(retry, first, "{uri}");
        let reused = post(one, "/v1/members/invite?ttl_s=61", uri, "").await;
        assert_eq!(reused.0, 422, "{uri}");
    }
    // A retry must not repeat a change that has since been reverted.
    let uri = "/v1/members?allow=memory_majority";
    assert_eq!(post(one, uri, "back", &promote).await.0, 200);
    let members = send(one, "GET", "/v1/members", "").await.json();
    assert_eq!(post(other, uri, uri, &demote).await.0, 200);
    assert_eq!(send(one, "GET", "/v1/members", "").await.json()["index"], members["index"]);
}

fn separator(uri: &str) -> char {
    if uri.contains('?') { '&' } else { '?' }
}

#[tokio::test(start_paused = true)]
async fn change_retry_detects_earlier_success() {
    let node = open().await;
    let since = node.members().await.expect("a leader").index;
    let new = NewMember {
        incarnation: IncarnationNumber(7),
        member: Member::new(4, "local", None),
        storage: StorageKind::Disk,
    };
    let change = || Change::Add { new: new.clone(), votes: Promotion::WhenPromoted };
    let options = ChangeOptions::default;
    let index = node.change_members_with(change(), options()).await.expect("changed");
    let retry = node.handle().retry_change_members(change(), options(), Index(since)).await;
    assert_eq!(retry, Ok(index));
}

#[tokio::test(start_paused = true)]
async fn full_disk_allows_transfer_and_demotion() {
    let cluster = Cluster::<Store>::start_with(3, use_small_segments).await;
    let [leader, full, _] = cluster.leader_and_followers().await;
    cluster.disk(full).set_capacity(0);
    let put = Command::Put { key: "k".into(), value: vec![7; 4 << 10].into(), expect: None };
    let status = cluster[full].status();
    while status.borrow().disk.state != DiskState::Full {
        let _ = cluster[leader].propose(put.clone()).await.expect("the others have free space");
    }
    let router = Dispatcher::new(Arc::default(), cluster[full].clone());
    let record = cluster[full].handle().put_record_if_absent(&[b"name"], b"note").await;
    assert_eq!(record, Err(Error::DiskFull));
    let demote = json!({ "change": "demote", "node": full }).to_string();
    let to_leader = format!("/v1/transfer?to={leader}");
    for (uri, body) in [(to_leader.as_str(), ""), ("/v1/members?allow=memory_majority", &demote)] {
        let (status, response) = post(&router, uri, "k", body).await;
        assert_eq!(status, 200, "{uri}: {response}");
    }
}

#[tokio::test(start_paused = true)]
async fn heavy_client_cannot_use_reserved_keys() {
    let node = open().await;
    let app = Context::new(Arc::default(), node.clone());
    let router = build_router(app);
    let increment = async |host: u8, key: &str| {
        let caller = ClientInfo { address: [10, 0, 0, host].into() };
        let request = Request::post("/v1/counters/hits").header("host", "localhost");
        let request =
            request.header(IDEMPOTENCY_HEADER, key).extension(caller).body(Body::empty()).unwrap();
        router.clone().oneshot(request).await.unwrap()
    };
    for number in 0..1_000 {
        assert_eq!(increment(1, &format!("a{number}")).await.status(), 200);
    }
    let now = node.handle().system().now();
    let fill = |range: std::ops::Range<usize>| {
        for number in range {
            let key = node.handle().idempotency_key(format!("b{number}").into(), b"").unwrap();
            node.handle().system().retries().insert(&key, now, Vec::new(), Index(1));
        }
    };
    fill(0..IDEMPOTENCY_KEYS_MAX / 20 * 19 - 1_000);
    let rejected = increment(1, "new").await;
    assert_eq!(rejected.status(), 503);
    let wait: u64 = rejected.headers()[RETRY_AFTER].to_str().unwrap().parse().unwrap();
    assert!(wait > 1, "a key is remembered for ten minutes");
    assert_eq!(increment(1, "a7").await.status(), 200, "a retry");
    assert_eq!(increment(2, "other").await.status(), 200);
}

#[tokio::test(start_paused = true)]
async fn large_conflicts_leave_space_for_others() {
    let node = open().await;
    let router = build_router(Context::new(Arc::default(), node.clone()));
    let change = async |host: u8, key: String, revision: u64| {
        let expect: serde_json::Map<_, _> =
            (0..128).map(|name| (format!("{name:01024}"), json!(revision))).collect();
        let caller = ClientInfo { address: [10, 0, 0, host].into() };
        let request = Request::post("/v1/kv").header("host", "localhost").extension(caller);
        let body = Body::from(json!({ "expect": expect }).to_string());
        let request = request.header(IDEMPOTENCY_HEADER, key).body(body).unwrap();
        router.clone().oneshot(request).await.unwrap().status().as_u16()
    };
    // Leave space for about 8 such replies below the reserved part of the table. The reserved part
    // holds 25.
    let earlier = node.handle().idempotency_key("earlier".into(), b"").unwrap();
    let bytes = usize::try_from(node.handle().system().retries().bytes_until_nearly_full())
        .unwrap()
        - (1 << 20);
    node.handle().system().retries().insert(
        &earlier,
        node.handle().system().now(),
        vec![0; bytes],
        Index(1),
    );
    for number in 0..10 {
        assert_eq!(change(1, format!("applied-{number}"), 0).await, 200, "its reply is short");
    }
    for number in 0..20 {
        let statuses =
            tokio::join!(change(1, format!("a{number}"), 7), change(1, format!("b{number}"), 7));
        assert!(number < 19 || statuses == (503, 503), "{statuses:?}");
    }
    assert!(!node.handle().system().retries().is_nearly_full());
    assert_eq!(change(1, "a0".into(), 7).await, 409, "a retry");
    assert_eq!(change(2, "other".into(), 7).await, 409);
}
