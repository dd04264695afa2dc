//! Tests of HTTP request routing with `Points` on three members: which member serves a request, and
//! the response if no member can.

use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, Request, Response, StatusCode};
use axum::{Extension, Router};
use holm::rendezvous::Affinity;
use holm::rendezvous::http::{FORWARDED_BY, Hosts, KeyFrom, Options, Point, Points, Redirect};
use holm::store::Store;
use holm_runtime::testing::{Cluster, VirtualClock, is_connected, wait_for_status};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tower::ServiceExt;

const CLAIM_DURATION: Duration = Duration::from_secs(60);

/// A cluster with an HTTP service on each member.
struct Service {
    cluster: Cluster<Store>,
    points: Vec<Points<Store>>,
}

/// The relevant parts of an HTTP response.
#[derive(Debug, PartialEq, Eq)]
struct TestResponse {
    status: u16,
    served_by: String,
    retry_after: Option<u64>,
    text: String,
}

impl Service {
    async fn start(options: Options) -> Self {
        let (cluster, mut points) = (Cluster::start(3).await, Vec::new());
        for node in cluster.nodes() {
            let app = Router::new().fallback(echo).with_state(cluster.clock(node.id()).clone());
            points.push(Points::new(node.clone(), options.clone(), app).await);
        }
        Self { cluster, points }
    }

    async fn post(
        &self,
        member: u64,
        uri: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> TestResponse {
        self.send("POST", member, uri, headers, body).await
    }

    async fn send(
        &self,
        method: &str,
        member: u64,
        uri: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> TestResponse {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::from(body.to_owned())).unwrap();
        let Ok(response) = self.points[index_of(member)].clone().oneshot(request).await;
        read_response(response).await
    }

    async fn post_with_key(&self, member: u64, key: &str) -> TestResponse {
        self.post(member, "/", &[("holm-key", key)], "").await
    }

    fn owner(&self, key: &str) -> u64 {
        self.cluster[1].placement().owner(key.as_bytes()).unwrap()
    }

    fn order(&self, key: &str) -> Vec<u64> {
        self.cluster[1].placement().order(key.as_bytes(), Affinity::None).order
    }

    /// Stops a member and waits until the others notice.
    async fn stop(&self, stopped: u64) {
        self.cluster[stopped].shutdown().await;
        for node in self.cluster.nodes().filter(|node| node.id() != stopped) {
            wait_for_status(node, |status| !is_connected(status, stopped)).await;
            wait_for_status(node, |status| status.leader.is_some_and(|id| id != stopped)).await;
        }
    }
}

fn index_of(member: u64) -> usize {
    usize::try_from(member).unwrap() - 1
}

async fn read_response(response: Response<Body>) -> TestResponse {
    let header = |name: &str| {
        let value = response.headers().get(name);
        value.map(|value| value.to_str().unwrap().to_owned())
    };
    let (served_by, retry_after) =
        (header("holm-served-by").unwrap_or_default(), header("retry-after"));
    let location = header("location").unwrap_or_default();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    let text = String::from_utf8(body.to_vec()).unwrap() + &location;
    TestResponse {
        status,
        served_by,
        retry_after: retry_after.map(|text| text.parse().unwrap()),
        text,
    }
}

/// Notified when a request starts to hang in its handler.
static HANDLER_STARTED: Notify = Notify::const_new();
/// Notified when the hanging handler is dropped.
static HANDLER_DROPPED: Notify = Notify::const_new();

struct DropSignal;

impl Drop for DropSignal {
    fn drop(&mut self) {
        HANDLER_DROPPED.notify_one();
    }
}

/// A handler that responds with the forwarding member, the routing key and the request body.
async fn echo(
    State(clock): State<Arc<VirtualClock>>,
    point: Option<Extension<Point<Store>>>,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    if body == "hang" {
        let _signal = DropSignal;
        HANDLER_STARTED.notify_one();
        std::future::pending::<()>().await;
    }
    if body == "stand still" {
        clock.advance(CLAIM_DURATION);
    }
    let forwarder =
        headers.get(FORWARDED_BY).map_or("client", |forwarder| forwarder.to_str().unwrap());
    let key = point.map_or("nothing".into(), |Extension(point)| {
        let claimed = if point.claim.is_some() { "claimed" } else { "placed" };
        format!("{} {claimed}", String::from_utf8_lossy(&point.key))
    });
    (StatusCode::OK, format!("from {forwarder}, {key}, {body}"))
}

fn options_with_claims() -> Options {
    Options { claim: Some(CLAIM_DURATION), ..Options::default() }
}

#[tokio::test(start_paused = true)]
async fn abandoned_read_is_cancelled_on_owner() {
    let service = Service::start(options_with_claims()).await;
    let other = service.owner("host-1") % 3 + 1;
    tokio::select! {
        response = service.send("GET", other, "/", &[("holm-key", "host-1")], "hang") => panic!("{response:?}"),
        () = HANDLER_STARTED.notified() => {}
    }
    HANDLER_DROPPED.notified().await;
}

#[tokio::test(start_paused = true)]
async fn request_is_forwarded_once_to_owner() {
    let service = Service::start(options_with_claims()).await;
    for key in ["host-1", "host-2", "host-3", "host-4"] {
        let owner = service.owner(key);
        for member in 1..=3 {
            // A forged `holm-forwarded-by` header from a client is ignored.
            let headers = [("holm-key", key), ("holm-forwarded-by", "9")];
            let response = service.post(member, "/a?b=c", &headers, "body").await;
            let forwarder = if member == owner { "client".into() } else { member.to_string() };
            assert_eq!(response.text, format!("from {forwarder}, {key} claimed, body"));
            assert_eq!((response.status, response.served_by), (200, owner.to_string()));
        }
        assert_eq!(service.cluster[1].holder(key.as_bytes()).map(|held| held.member), Some(owner));
    }
}

#[tokio::test(start_paused = true)]
async fn without_claims_placement_decides() {
    let service = Service::start(Options { claim: None, ..Options::default() }).await;
    let order = service.order("host-1");
    let response = service.post_with_key(order[1], "host-1").await;
    assert_eq!((response.status, &response.served_by), (200, &order[0].to_string()));
    assert_eq!(response.text, format!("from {}, host-1 placed, ", order[1]));
    service.stop(order[0]).await;
    for member in [order[1], order[2]] {
        assert_eq!(service.post_with_key(member, "host-1").await.served_by, order[1].to_string());
        let own = service.post(member, "/", &[], "").await;
        assert_eq!(
            (own.served_by, own.text),
            (member.to_string(), "from client, nothing, ".into())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_owner_yields_503_until_claim_expires() {
    let service = Service::start(options_with_claims()).await;
    let order = service.order("host-1");
    assert_eq!(service.post_with_key(order[2], "host-1").await.served_by, order[0].to_string());
    service.stop(order[0]).await;
    for member in [order[1], order[2]] {
        let response = service.post_with_key(member, "host-1").await;
        assert_eq!(response.status, 503, "{response:?}");
        assert!((1..=60).contains(&response.retry_after.unwrap()), "{response:?}");
        assert!(
            response.text.contains(&format!("member {} is responsible", order[0])),
            "{response:?}"
        );
    }
    service.cluster.advance_clocks(CLAIM_DURATION);
    for member in [order[2], order[1]] {
        let response = service.post_with_key(member, "host-1").await;
        assert_eq!(
            (response.status, response.served_by),
            (200, order[1].to_string()),
            "{}",
            response.text
        );
    }
}

#[tokio::test(start_paused = true)]
async fn foreign_claim_blocks_owner() {
    let service = Service::start(options_with_claims()).await;
    let order = service.order("host-1");
    service.post_with_key(order[0], "host-1").await;
    // The owner's claim expires, and another member claims the key.
    service.cluster.advance_clocks(CLAIM_DURATION);
    let taken = service.cluster[order[2]].claim("host-1", CLAIM_DURATION).await.unwrap();
    // `Points` did not make that claim, so the holder cannot serve requests under it.
    for member in &order {
        let response = service.post_with_key(*member, "host-1").await;
        assert_eq!((response.status, response.served_by.as_str()), (503, ""), "{response:?}");
    }
    taken.release().await.unwrap();
    assert_eq!(service.post_with_key(order[2], "host-1").await.served_by, order[0].to_string());
}

#[tokio::test(start_paused = true)]
async fn response_after_claim_expiry_is_discarded() {
    let service = Service::start(options_with_claims()).await;
    let owner = service.owner("host-1");
    for member in 1..=3 {
        let response = service.post(member, "/", &[("holm-key", "host-1")], "stand still").await;
        assert_eq!((response.status, response.retry_after), (504, None), "{response:?}");
        assert!(response.text.contains("ended while the request was served"), "{response:?}");
        service.cluster.advance_clocks(CLAIM_DURATION);
        assert_eq!(service.post_with_key(member, "host-1").await.served_by, owner.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn host_routing_and_redirects_work() {
    let hosts = Some(Hosts::new("connect.example").unwrap());
    let redirect = Some(Redirect { scheme: "https".into(), port: Some(8443) });
    let keys = vec![KeyFrom::Path("/approvals/".into())];
    let service = Service::start(Options { hosts, redirect, keys, ..options_with_claims() }).await;
    for member in 1..=3 {
        let to_two = [("host", "app-2.connect.example")];
        let response = service.post(member, "/approvals/host-1", &to_two, "").await;
        let forwarder = if member == 2 { "client" } else { &member.to_string() };
        assert_eq!((response.status, response.served_by.as_str()), (200, "2"));
        assert_eq!(
            response.text,
            format!("from {forwarder}, nothing, "),
            "the host counts, not the key"
        );
        let other = service.post(member, "/", &[("host", "connect.example")], "").await;
        assert_eq!(other.served_by, member.to_string());
        let unknown_member =
            service.post(member, "/", &[("host", "app-9.connect.example")], "").await;
        assert_eq!(unknown_member.status, 404);
    }
    let order = service.order("host-1");
    let redirected =
        service.post(order[1], "/approvals/host-1?x=1", &[("host", "connect.example")], "").await;
    let location = format!("https://app-{}.connect.example:8443/approvals/host-1?x=1", order[0]);
    assert_eq!((redirected.status, redirected.text), (307, location));
    let own = service.post(order[0], "/approvals/host-1", &[], "").await;
    assert_eq!((own.status, own.served_by), (200, order[0].to_string()));
}

#[tokio::test(start_paused = true)]
async fn unforwardable_requests_are_rejected() {
    let service = Service::start(Options { body_bytes_max: 10, ..options_with_claims() }).await;
    let owner = service.owner("host-1");
    let other = owner % 3 + 1;
    let key = ("holm-key", "host-1");
    for (member, headers, body, status) in [
        (other, &[key][..], "0123456789+", 413),
        (owner, &[key], "0123456789+", 200),
        (other, &[key, ("upgrade", "websocket")], "", 501),
        (other, &[key, key], "", 400),
        (other, &[("holm-key", "")], "", 400),
        // The response exceeds the body limit.
        (other, &[key], "", 502),
    ] {
        let response = service.post(member, "/", headers, body).await;
        assert_eq!(response.status, status, "{headers:?} {body}: {response:?}");
        assert!(status == 200 || response.text.contains("\"mend\""), "{response:?}");
    }
}
