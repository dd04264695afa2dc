//! Host names for members. A request for `app-ID.DOMAIN`, or with a routing key, is served by the
//! right member regardless of which member receives it, or the client is redirected there.

use crate::security::{entry, new_token};
use crate::support::{RUNTIME, TestCluster, plain_http, poll};
use axum::body::Body;
use axum::http::Request;
use holm::config::Start;
use serde_json::Value;

const DOMAIN: &str = "hosts_domain = 'connect.example'\n";
const STATUS: &str = "GET /v1/status";
const HOST_2: (&str, &str) = ("host", "app-2.connect.example:7680");
/// A routing key that member 1 owns.
const KEY: (&str, &str) = ("holm-key", "host-1");

/// The parts of an HTTP response that these tests check.
#[derive(Debug)]
struct Reply {
    status: u16,
    served_by: Option<u64>,
    location: Option<String>,
    body: Value,
}

type Headers<'a> = &'a [(&'a str, &'a str)];

fn send_once(cluster: &TestCluster, id: u64, line: &str, headers: Headers<'_>) -> Option<Reply> {
    let (method, path) = line.split_once(' ').unwrap();
    let url = format!("http://{}{path}", cluster.endpoint(id));
    let mut request = Request::builder().method(method).uri(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let response = RUNTIME.block_on(plain_http::send(request.body(Body::empty()).unwrap()))?;
    let header = |name| Some(response.headers().get(name)?.to_str().unwrap().to_owned());
    Some(Reply {
        status: response.status().as_u16(),
        served_by: header("holm-served-by").map(|id| id.parse().unwrap()),
        location: header("location"),
        body: serde_json::from_slice(response.body()).unwrap_or_default(),
    })
}

/// Retries a request until the members are running and connected.
fn send(cluster: &TestCluster, id: u64, line: &str, headers: Headers<'_>) -> Reply {
    let is_final = |reply: &Option<Reply>| reply.as_ref().is_some_and(|it| it.status != 503);
    poll(|| send_once(cluster, id, line, headers), is_final).unwrap()
}

#[track_caller]
fn assert_reply(reply: &Reply, status: u16, served_by: Option<u64>) {
    assert_eq!((reply.status, reply.served_by), (status, served_by), "{reply:?}");
}

#[test]
fn host_and_key_route_to_their_member() {
    let mut cluster = TestCluster::new(3, DOMAIN).bootstrap_with_stable_leader();
    for id in 1..=3 {
        for to in 1..=3 {
            let host = format!("app-{to}.connect.example:7680");
            let reply = send(&cluster, id, STATUS, &[("host", &host)]);
            assert_reply(&reply, 200, Some(to));
            assert_eq!(reply.body["node"], to, "at {id}");
        }
        let plain = send(&cluster, id, STATUS, &[]);
        assert_eq!((plain.body["node"].as_u64(), plain.served_by), (Some(id), None));
        assert_eq!(send(&cluster, id, STATUS, &[("host", "app-9.connect.example")]).status, 404);
        assert_reply(&send(&cluster, id, STATUS, &[KEY]), 200, Some(1));
    }
    // Claim a key on member 2 through member 1.
    for (id, line) in [(1, "PUT /v1/claims/a?time_ms=600000"), (3, "GET /v1/claims/a")] {
        let reply = send(&cluster, id, line, &[HOST_2]);
        assert_eq!((reply.status, reply.body["member"].as_u64()), (200, Some(2)), "{reply:?}");
    }

    cluster.kill(2);
    // A request that is forwarded before member 1 notices the failure times out.
    let forward = || send_once(&cluster, 1, STATUS, &[HOST_2]).unwrap();
    let reply = poll(forward, |reply| reply.status != 504);
    assert!(reply.status == 503 && reply.body["error"] == "unavailable", "{reply:?}");
}

#[test]
fn keyed_request_redirects_to_owner() {
    let settings = format!("{DOMAIN}hosts_redirect = 'https:8443'");
    let cluster = TestCluster::new(3, &settings).bootstrap_with_stable_leader();
    let owner = Some("https://app-1.connect.example:8443/v1/status?timeout_ms=9000");
    for (id, status, location) in [(1, 200, None), (2, 307, owner), (3, 307, owner)] {
        let reply = send(&cluster, id, "GET /v1/status?timeout_ms=9000", &[KEY]);
        assert_eq!((reply.status, reply.location.as_deref()), (status, location), "at {id}");
    }
}

/// Starts a cluster in which these members require a token with the role `read`. Also returns the
/// `Authorization` header for that token.
fn start_with_reader(members: &[u64]) -> (TestCluster, String) {
    let (mut cluster, token) = (TestCluster::start(2, DOMAIN), new_token());
    cluster.kill_all();
    for id in members {
        cluster.configure(*id, &(cluster.config(*id) + &entry("reader", "read", &token)));
    }
    cluster.launch_all(Start::Join);
    (cluster, format!("Bearer {}", token.reveal()))
}

#[test]
fn forwarded_request_is_authorized() {
    let (cluster, bearer) = start_with_reader(&[1, 2]);
    let headers = [HOST_2, ("authorization", &bearer)];
    assert_reply(&send(&cluster, 1, STATUS, &headers), 200, Some(2));
    assert_reply(&send(&cluster, 1, "PUT /v1/kv/k", &headers), 403, Some(2));
    for headers in [&[HOST_2][..], &[HOST_2, ("authorization", "Bearer none")]] {
        assert_reply(&send(&cluster, 1, STATUS, headers), 401, None);
    }
}

#[test]
fn forwarding_does_not_escalate_role() {
    let (cluster, bearer) = start_with_reader(&[1]);
    let headers = [HOST_2, ("authorization", &bearer)];
    assert_reply(&send(&cluster, 1, STATUS, &headers), 200, Some(2));
    for line in ["PUT /v1/kv/k", "POST /v1/members/invite"] {
        assert_reply(&send(&cluster, 1, line, &headers), 403, Some(2));
    }
    // Headers that only members may set are removed from client requests.
    let forged = [headers[0], headers[1], ("proxy-holm-vouched", "admin 1")];
    assert_reply(&send(&cluster, 1, "PUT /v1/kv/k", &forged), 403, Some(2));
}
