//! A client can't tell whether its requests are served as simple ones or by hyper.

use super::stream::{TimedStream, Timeouts};
use super::*;
use crate::server::http::Guarded;
use crate::server::limits::Limits;
use holm_runtime::config::{Config, Start};
use holm_runtime::node::Node;
use holm_runtime::state::store::Store;
use std::net::{IpAddr, Ipv4Addr};
use tokio::io::{DuplexStream, duplex};

const CALLER: Caller = Caller { address: IpAddr::V4(Ipv4Addr::LOCALHOST), connection: 1 };
const PUT: &str = "PUT /v1/kv/a?expect=0 HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nvalue";
/// Not simple, so that hyper serves everything after it.
const LIVE: &str = "GET /health/live HTTP/1.1\r\nhost: h\r\n\r\n";
const LAST: &str = "GET /health/live HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n";

struct Member {
    server: HttpServer,
    node: Node<Store>,
    stop: watch::Sender<bool>,
}

impl Member {
    /// With `Start::Join` it never has a leader, so that writes wait.
    async fn open(start: Start, gate: Gate) -> Self {
        let mut config = Config::local_cluster(1).await.expect("a port").remove(0);
        config.start = start;
        let node = Node::open(config, Store::default()).await.expect("it opens");
        let (gate, stop) = (Arc::new(gate), watch::Sender::new(false));
        let http = Direct::new(Arc::clone(&gate), node.clone());
        let http = super::Routes::Member(http);
        Self { server: HttpServer { http, gate, tls: None, stop: stop.subscribe() }, node, stop }
    }

    async fn leading() -> Self {
        Self::open(Start::Bootstrap, Gate::default()).await
    }

    /// Sends bytes on a new connection.
    async fn send(&self, bytes: &[u8]) -> DuplexStream {
        let (mut client, io) = duplex(1 << 20);
        client.write_all(bytes).await.expect("there is room");
        tokio::spawn(self.server.clone().serve_one(io, CALLER));
        client
    }

    async fn has_proposal(&self) {
        self.node.status().wait_for(|status| status.proposals > 0).await.expect("it runs");
    }
}

/// All answers until the connection closes, with an empty `Date`.
async fn answers(mut client: DuplexStream) -> String {
    let mut bytes = Vec::new();
    client.read_to_end(&mut bytes).await.expect("in memory");
    let text = String::from_utf8_lossy(&bytes);
    let undated = |line| match str::strip_prefix(line, "date: ") {
        Some(date) => httpdate::parse_http_date(date).map(|_| "date:").expect("a date"),
        None => line,
    };
    text.split("\r\n").map(undated).collect::<Vec<_>>().join("\r\n")
}

/// Usual and unusual requests, and `PUT` with each of its bytes missing or replaced.
fn requests() -> Vec<Vec<u8>> {
    let put = |headers: &str, body: &str| format!("PUT /v1/kv/b HTTP/1.1\r\n{headers}\r\n{body}");
    let get = |headers: &str| format!("GET /v1/kv/b HTTP/1.1\r\nhost: h\r\n{headers}\r\n");
    let sized = |len| put(&format!("host: h\r\ncontent-length: {len}\r\n"), &"v".repeat(len));
    let mut all = vec![get(""), sized(0), get("if-none-match: *\r\n"), sized(8_000), get("")];
    all.extend([sized(20_000), get(""), get("content-length: 2\r\n") + "ab", sized(1).repeat(200)]);
    all.extend([put("", ""), format!("\r\n{PUT}"), PUT.replace("1.1", "1.0")]);
    all.extend(
        ["POST", "GET"]
            .map(|method| LIVE.replace("GET /health/live", &format!("{method} /v1/counters/n"))),
    );
    for header in [
        "content-length: 5\r\ncontent-length: 5",
        "content-length: 5\r\ncontent-length: 10",
        "content-length: 5, 5",
        "content-length: +5",
        "content-length:",
        "content-length: 99999999999999999999",
        "content-length: 5\r\ntransfer-encoding: chunked",
        "content-length: 5\r\nexpect: 100-continue",
        "content-length: 5\r\nconnection: Keep-Alive",
        "content-length: 5\r\nconnection: keep-alive, close",
        "content-length: 5\r\nconnection: upgrade\r\nupgrade: h2c",
        "content-length: 5\r\nidempotency-key: k",
        "content-length: 5\r\norigin: http://elsewhere",
        "x: folded\r\n content-length: 5",
        &format!("{}content-length: 5", "x: y\r\n".repeat(40)),
    ] {
        all.push(put(&format!("host: h\r\n{header}\r\n"), "0\r\n\r\n"));
    }
    let mut all: Vec<_> = all.into_iter().map(String::into_bytes).collect();
    for at in 0..PUT.len() {
        for with in [&b""[..], b" ", b"\t", b"\r", b"\n", b":", b"0", b"+", b"\0", b"\xff"] {
            all.push([&PUT.as_bytes()[..at], with, &PUT.as_bytes()[at + 1..]].concat());
        }
    }
    all
}

#[tokio::test]
async fn every_request_gets_the_answer_that_hyper_gives() {
    let (simple, by_hyper) = (Member::leading().await, Member::leading().await);
    let live = answers(by_hyper.send(format!("{LIVE}{LAST}").as_bytes()).await).await;
    let live = &live[..live.rfind("HTTP/1.1").expect("two answers")];
    for request in requests() {
        // Two, in case the request takes a part of the first for its body.
        let request = [&request, LAST.as_bytes(), LAST.as_bytes()].concat();
        let got = answers(simple.send(&request).await).await;
        let expected = answers(by_hyper.send(&[LIVE.as_bytes(), &request].concat()).await).await;
        assert_eq!(format!("{live}{got}"), expected, "{}", request.escape_ascii());
    }
}

#[tokio::test]
async fn simple_requests_are_answered_and_the_others_are_left() {
    let member = Member::leading().await;
    for other in [LIVE, &PUT[..20], &PUT[..PUT.len() - 1]] {
        let (mut client, io) = duplex(1 << 20);
        client.write_all(format!("{PUT}{PUT}{other}").as_bytes()).await.expect("there is room");
        let long = Duration::from_secs(3600);
        let timeouts = Timeouts { head: long, idle: long, write: long };
        let mut stream = TimedStream::new(io, Arc::default(), timeouts);
        assert_eq!(member.server.serve_simple(&mut stream, CALLER).await, Some(other.into()));
        drop(stream);
        assert_eq!(answers(client).await.matches("HTTP/1.1 ").count(), 2);
    }
}

#[tokio::test]
async fn a_request_is_dropped_when_its_client_has_gone() {
    let member = Member::open(Start::Join, Gate::default()).await;
    let mut client = member.send(PUT.as_bytes()).await;
    member.has_proposal().await;
    client.shutdown().await.expect("in memory");
    assert_eq!(answers(client).await, "");
}

#[tokio::test]
async fn a_member_that_stops_closes_idle_connections_and_answers_open_requests() {
    let member = Member::open(Start::Join, Gate::default()).await;
    let (idle, open) = (member.send(b"").await, member.send(PUT.repeat(2).as_bytes()).await);
    member.has_proposal().await;
    member.stop.send_replace(true);
    assert_eq!(answers(idle).await, "");
    member.node.shutdown().await;
    let answer = answers(open).await;
    assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{answer}");
    assert!(answer.contains("\r\nconnection: close\r\n"), "{answer}");
}

#[tokio::test]
async fn time_outs_hold_after_a_simple_request() {
    let short = Duration::from_millis(50);
    let member = Member::open(Start::Bootstrap, Gate::default().idling_for(short)).await;
    let idle = answers(member.send(PUT.as_bytes()).await).await;
    assert_eq!(idle.matches("HTTP/1.1 ").count(), 1, "{idle}");
    let limits = Limits { header_timeout: short, ..Limits::default() };
    let member =
        Member::open(Start::Bootstrap, Gate::new(<_>::default(), Guarded::No, limits)).await;
    let mut client = member.send(PUT.as_bytes()).await;
    client.read_u8().await.expect("an answer");
    client.write_all(&PUT.as_bytes()[..20]).await.expect("there is room");
    assert!(answers(client).await.contains("http_header_timeout_ms"));
}
