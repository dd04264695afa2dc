//! Tests of membership changes over HTTP: parsing of the body, and the responses to rejected
//! changes.

use super::*;
use holm_runtime::cluster::members::{MemberRole, Members, StorageKind};
use holm_runtime::handle::join::JoinTicket;
use holm_runtime::testing::wait_until;

/// A change that adds member 4 as a learner. The member is not running.
const ADD: &str = r#"{"change":"add","incarnation":"00000000000000ff",
    "member":{"id":4,"island":"local"},"votes":"when_promoted"}"#;

/// Returns the statuses that only the membership routes produce. `reused` is an idempotency key
/// that a different request has used.
pub(super) async fn special_statuses(
    router: &Dispatcher,
    path: &str,
    method: &str,
    reused: &str,
) -> Vec<u16> {
    let mut statuses = Vec::new();
    let mut record = async |router: &Dispatcher, uri: &str, body: &'static str| {
        statuses.push(send(router, method, uri, body).await.status);
    };
    match (method, path) {
        ("POST", "/v1/members") => {
            record(router, path, ADD).await;
            record(router, path, r#"{"change":"remove","node":9}"#).await;
            record(router, "/v1/members?expect=9999999", ADD).await;
            record(&stopped_api().await, path, ADD).await;
            let request =
                Request::builder().method(method).uri(path).header(IDEMPOTENCY_HEADER, reused);
            statuses
                .push(send_request(router, request.body(ADD.into()).expect("sound")).await.status);
        }
        ("POST", "/v1/transfer") => {
            record(router, "/v1/transfer?to=1", "").await;
            record(router, "/v1/transfer?to=9", "").await;
        }
        _ => {}
    }
    statuses
}

#[tokio::test(start_paused = true)]
async fn membership_changes_apply_from_json() {
    let router = leader_api().await;
    let address = "new.test:7600".to_owned();
    let mut new = json!({ "change": "add", "incarnation": "00000000000000ff",
        "member": { "id": 4, "island": "local", "address": address }, "votes": "when_promoted" });
    let add = new.to_string();
    new["change"] = json!("replace");
    new["incarnation"] = json!("00000000000000fe");
    new["storage"] = json!("memory");
    new.as_object_mut().expect("an object").remove("votes");
    let mut index = 1;
    for (body, incarnation, storage) in
        [(add, 0xff, StorageKind::Disk), (new.to_string(), 0xfe, StorageKind::Memory)]
    {
        let uri = format!("/v1/members?expect={index}&allow=no_quorum,memory_majority");
        let response = send(&router, "POST", &uri, body.clone()).await;
        assert_eq!(response.status, 200, "{body}: {}", response.json());
        let (rest, new_index) = response.split_index();
        assert!(new_index > index && rest == json!({}), "{body}");
        index = new_index;
        let response = send(&router, "GET", "/v1/members?consistency=local", "").await;
        let members: Members = serde_json::from_slice(&response.body).expect("members");
        assert_eq!((members.index, members.leader), (index, Some(1)));
        let [_, new] = &members.members[..] else { panic!("{members:?}") };
        assert_eq!((new.node, new.incarnation.0, new.storage), (4, incarnation, storage));
        assert_eq!((new.standing, new.address.as_ref()), (MemberRole::Learner, Some(&address)));
    }
    let response = send(&router, "POST", "/v1/transfer?to=4", "").await;
    assert_eq!((response.status, &response.json()["error"]), (409, &json!("refused")), "a learner");
    let response = send(&router, "POST", "/v1/members", r#"{"change":"remove","node":4}"#).await;
    assert!(response.status == 200 && response.split_index().1 > index);
    let response = send(&router, "POST", "/v1/transfer?to=1", "").await;
    assert_eq!((response.status, response.json()), (200, json!({ "leader": 1 })));
}

#[tokio::test(start_paused = true)]
async fn invalid_change_never_reaches_node() {
    let router = stopped_api().await;
    for body in [
        "",
        "{}",
        r#"{"change":"promote"}"#,
        r#"{"change":"promote","node":1,"also":2}"#,
        r#"{"change":"expel","node":1}"#,
        r#"{"change":"replace","incarnation":"ff","member":{"id":1,"island":"n"}}"#,
        r#"{"change":"add","incarnation":"00000000000000ff","member":{"id":1}}"#,
    ] {
        let response = send(&router, "POST", "/v1/members", body).await;
        assert_eq!(
            (response.status, &response.json()["error"]),
            (400, &json!("bad request")),
            "{body}"
        );
    }
    let promote = r#"{"change":"promote","node":1}"#;
    assert_eq!(
        send(&router, "POST", "/v1/members", promote).await.status,
        504,
        "a valid change reaches the node"
    );
    for query in ["expect=now", "allow=all", "to=1"] {
        let response = send(&router, "POST", &format!("/v1/members?{query}"), promote).await;
        assert_eq!(response.status, 400, "{query}");
    }
    for (query, body) in [("to=you", ""), ("expect=1", ""), ("to=1", "1")] {
        let response = send(&router, "POST", &format!("/v1/transfer?{query}"), body).await;
        assert_eq!(response.status, 400, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn invite_returns_ticket_for_one_member() {
    let router = leader_api().await;
    for (query, node) in [("node=7&ttl_s=60", 7), ("ttl_s=60", 2), ("ttl_s=60&learner=true", 3)] {
        let response = send(&router, "POST", &format!("/v1/members/invite?{query}"), "").await;
        let body = response.json();
        let ticket = body["ticket"].as_str().expect("a ticket");
        assert_eq!(body, json!({ "ticket": ticket, "node": node, "ttl_s": 60 }));
        let ticket: JoinTicket = ticket.parse().expect("whole");
        assert_eq!((ticket.cluster.as_str(), ticket.node), ("local", node));
    }
    for query in ["node=0", "node=x", "ttl_s=0", "ttl_s=34560001", "ttl=5", "learner=1"] {
        let response = send(&router, "POST", &format!("/v1/members/invite?{query}"), "").await;
        assert_eq!(response.status, 400, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_change_has_hint_and_index() {
    let router = leader_api().await;
    let response =
        send(&router, "POST", "/v1/members?expect=4", r#"{"change":"promote","node":1}"#);
    let body = response.await.json();
    assert_eq!((&body["error"], &body["index"]), (&json!("conflict"), &json!(1)));
    let response = send(&router, "POST", "/v1/members", r#"{"change":"demote","node":1}"#).await;
    let expected = json!({ "error": "refused", "detail": "member 1 is the last voter",
        "hint": "promote another one first", "mend": "promote another one first" });
    assert_eq!((response.status, response.json()), (409, expected));
    let response = send(&router, "POST", "/v1/members", r#"{"change":"readmit","node":3}"#).await;
    assert_eq!((response.status, &response.json()["error"]), (404, &json!("no such member")));
}

#[tokio::test(start_paused = true)]
async fn separate_clusters_are_reported() {
    // Member 1 forms a cluster by itself, and leaves member 2 without a quorum.
    let mut cluster = Cluster::<Store>::start(2).await;
    cluster.stop([1]).await;
    cluster.wipe(1);
    cluster.isolate(1);
    cluster.topology.members.truncate(1);
    let founder = cluster.builder(1).form_at_once_if_new().open(Store::default()).await.unwrap();
    founder.read(|_| ()).await.unwrap();
    cluster.heal();

    for node in [founder.clone(), cluster[2].clone()] {
        let is_described = || node.report().clusters.get(1).is_some_and(|other| other.id.is_some());
        wait_until(async || is_described()).await;

        let router = Dispatcher::new(Arc::default(), node);
        for (method, path) in [("GET", "/v1/cluster"), ("POST", "/v1/verify")] {
            let body = send(&router, method, path, "").await.json();
            let split = body["split"].as_str().unwrap_or_default();
            assert!(
                split.contains("with member 1 (") && split.contains("with members 1, 2 ("),
                "{body}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wiped_member_serves_no_data_and_is_a_problem() {
    let mut cluster = Cluster::<Store>::start(3).await;
    cluster.stop([3]).await;
    cluster.wipe(3);
    let wiped = cluster.builder(3).form_if_new(false).open(Store::default()).await.unwrap();

    let router = Dispatcher::new(Arc::default(), wiped);
    for path in ["/v1/kv/a?consistency=local", "/v1/claims?consistency=local", "/v1/kv/a"] {
        let response = send(&router, "GET", path, "").await;
        assert_eq!(response.status, 503, "{path}");
        assert_eq!(response.json()["detail"], "member 3 has none of the cluster's data yet");
    }

    // An embedder, the API and the metrics show the same diagnosis.
    let router = Dispatcher::new(Arc::default(), cluster[1].clone());
    wait_until(async || {
        json!(cluster[1].diagnose().await.problems.first())["code"] == "empty_storage"
    })
    .await;
    let body = send(&router, "GET", "/v1/cluster", "").await.json();
    assert_eq!(body["verdict"], "degraded");
    assert_eq!(body["problems"][0], json!(cluster[1].diagnose().await.problems[0]));

    let metrics = send(&router, "GET", "/metrics", "").await;
    let series = r#"holm_problems{code="empty_storage",node="3",severity="transient"} 1"#;
    assert!(String::from_utf8_lossy(&metrics.body).contains(series));
}
