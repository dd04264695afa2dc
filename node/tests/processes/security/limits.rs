//! Requests that are too large, too slow, too many, or not HTTP.

use super::member::{Member, WAIT_TIMEOUT, read_until_closed, with_timeout};
use super::{client_with, entry, new_token};
use holm::server::client::{Client, ClientRequest};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Asserts the status of a rejection and the name of its limit.
fn assert_refused(response: &str, status: &str, limit: &str) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    for part in ["\"error\":", "\"detail\":", "\"mend\":", &format!("\"limit\":\"{limit}\"")] {
        assert!(response.contains(part), "no {part} in {response}");
    }
}

/// Opens more connections than a member with a limit of four accepts, and returns the response on
/// an excess connection.
///
/// The connection that waited for the member's start may close at any moment, so one of the last
/// two connections may be served. The other is rejected immediately.
async fn exceed_connection_limit(member: &Member) -> String {
    let mut held = Vec::new();
    for _ in 0..8 {
        held.push(TcpStream::connect(&member.address).await.expect("connected"));
    }
    let (one, other) = (held.pop().expect("eight"), held.pop().expect("eight"));
    tokio::select! {
        response = read_until_closed(one) => response,
        response = read_until_closed(other) => response,
    }
}

#[tokio::test]
async fn oversized_request_names_limit() {
    let member = Member::start("").await;
    let path = format!("GET /v1/kv/{} HTTP/1.1\r\n\r\n", "a".repeat(70_000));
    assert_refused(&member.exchange(path.as_bytes()).await, "431", "http_head_bytes_max");
    let header = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "a".repeat(17_000));
    assert_refused(&member.exchange(header.as_bytes()).await, "431", "http_head_bytes_max");
    let most = "x: y\r\n".repeat(98);
    let most = format!("GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{most}\r\n");
    assert!(member.exchange(most.as_bytes()).await.starts_with("HTTP/1.1 200"));
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "x: y\r\n".repeat(101));
    assert_refused(&member.exchange(many.as_bytes()).await, "431", "http_head_bytes_max");
    let head =
        "PUT /v1/kv/k HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 1048577\r\n\r\n";
    let body = [head.as_bytes(), &vec![b'v'; 1_048_577]].concat();
    assert_refused(&member.exchange(&body).await, "413", "http_body_bytes_max");
    let client = Client::new();
    for (limit, count) in [("http_head_bytes_max", 3), ("http_body_bytes_max", 1)] {
        let refused = member.metric(&client, "holm_http_refused_total", limit).await;
        assert_eq!(refused, count, "{limit}");
    }
}

#[tokio::test]
async fn limits_apply_to_second_request() {
    let member = Member::start("").await;
    let mut stream = TcpStream::connect(&member.address).await.expect("connected");
    stream.write_all(b"GET /health/live HTTP/1.1\r\nhost: a\r\n\r\n").await.expect("sent");
    let mut first = vec![0; 15];
    with_timeout(tokio::io::AsyncReadExt::read_exact(&mut stream, &mut first))
        .await
        .expect("an answer");
    // The rest of the first response arrives before the second response.
    let large = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "a".repeat(17_000));
    stream.write_all(large.as_bytes()).await.expect("sent");
    let rest = read_until_closed(stream).await;
    let (_, second) = rest.split_once("HTTP/1.1 ").expect("a second answer");
    assert_refused(&format!("HTTP/1.1 {second}"), "431", "http_head_bytes_max");
}

#[tokio::test]
async fn slow_request_names_limit() {
    let settings = "http_header_timeout_ms = 200\nhttp_body_timeout_ms = 200\n";
    let member = Member::start(settings).await;
    // Send one byte at a time, which a per-read timeout would never stop.
    let trickle = async |prefix: &str| {
        let stream = TcpStream::connect(&member.address).await.expect("connected");
        let (reads, mut writes) = stream.into_split();
        let prefix = prefix.to_owned();
        let sending = tokio::task::spawn(async move {
            let _ = writes.write_all(prefix.as_bytes()).await;
            while writes.write_all(b"a").await.is_ok() {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        });
        let mut bytes = Vec::new();
        let mut reads = reads;
        // A reset also ends the connection.
        let _ = with_timeout(tokio::io::AsyncReadExt::read_to_end(&mut reads, &mut bytes)).await;
        sending.abort();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let head = trickle("GET /v1/kv/").await;
    assert_refused(&head, "408", "http_header_timeout_ms");
    let put = "PUT /v1/kv/k HTTP/1.1\r\nhost: a\r\ncontent-length: 100000\r\n\r\n";
    assert_refused(&trickle(put).await, "408", "http_body_timeout_ms");
    assert_refused(&member.exchange(b"").await, "408", "http_header_timeout_ms");
    let response =
        Client::new().send(&member.endpoint, &ClientRequest::get("/v1/kv/k"), WAIT_TIMEOUT).await;
    assert_eq!(response.expect("an answer").status, 404, "nothing was written");
}

/// Requests `/health/live` and reads the response.
async fn check_live(stream: &mut TcpStream) {
    stream.write_all(b"GET /health/live HTTP/1.1\r\nhost: a\r\n\r\n").await.expect("sent");
    let mut response = Vec::new();
    while !response.ends_with(b"\"}\n") {
        let read = with_timeout(tokio::io::AsyncReadExt::read_buf(stream, &mut response)).await;
        assert!(read.expect("open") > 0, "{}", String::from_utf8_lossy(&response));
    }
}

#[tokio::test]
async fn idle_connection_outlasts_header_timeout() {
    let member = Member::start("http_header_timeout_ms = 100\n").await;
    let mut idle = TcpStream::connect(&member.address).await.expect("connected");
    check_live(&mut idle).await;
    // Once a later connection has timed out, the idle connection has been idle for longer than
    // that.
    for _ in 0..2 {
        assert_refused(&member.exchange(b"").await, "408", "http_header_timeout_ms");
        check_live(&mut idle).await;
    }
    idle.write_all(b"GET /health").await.expect("sent");
    assert_refused(&read_until_closed(idle).await, "408", "http_header_timeout_ms");
    let member = Member::start("http_idle_timeout_ms = 100\n").await;
    let mut idle = TcpStream::connect(&member.address).await.expect("connected");
    check_live(&mut idle).await;
    assert_eq!(read_until_closed(idle).await, "", "it ends without a word");
}

#[tokio::test]
async fn rejected_connection_gets_retry_after() {
    let member = Member::start("http_connections_per_address_max = 4\n").await;
    let refused = exceed_connection_limit(&member).await;
    for header in ["\r\nretry-after: 1\r\n", "\r\ndate: ", "\r\ncache-control: no-store\r\n"] {
        assert!(refused.contains(header), "no {header} in {refused}");
    }
}

#[tokio::test]
async fn malformed_request_is_rejected() {
    let member = Member::start("").await;
    let tls_hello = [0x16, 3, 1, 0, 5, 1, 0, 0, 1, 0];
    let cases: [&[u8]; 6] = [
        b"\0\0\0\0\r\n\r\n",
        b"GET\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET / HTTP/1.1\r\nno colon\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        &tls_hello,
    ];
    for bytes in cases {
        let response = member.exchange(bytes).await;
        assert!(response.starts_with("HTTP/1.1 400"), "{bytes:?}: {response}");
        assert!(response.contains("\"error\":\"bad request\"") && response.contains("\"mend\":"));
    }
    let smuggled = b"POST /v1/counters/n HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\
        transfer-encoding: chunked\r\nconnection: close\r\n\r\n0\r\n\r\n";
    member.exchange(smuggled).await;
    let response = Client::new()
        .send(&member.endpoint, &ClientRequest::get("/health/ready"), WAIT_TIMEOUT)
        .await;
    assert_eq!(response.expect("an answer").status, 200);
}

#[tokio::test]
async fn connection_and_rate_limits_are_named() {
    let member = Member::start("http_connections_per_address_max = 4\n").await;
    let refused = exceed_connection_limit(&member).await;
    assert_refused(&refused, "503", "http_connections_per_address_max");
    let member = Member::start("http_requests_per_second = 5\n").await;
    let one = "GET /health/live HTTP/1.1\r\nhost: a\r\n\r\n";
    let last = "GET /health/live HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let responses = member.exchange(format!("{}{last}", one.repeat(19)).as_bytes()).await;
    let refused = responses.find("HTTP/1.1 429").expect("a refusal");
    assert_refused(&responses[refused..], "429", "http_requests_per_second");
    assert!(responses.matches("HTTP/1.1 200").count() >= 5, "{responses}");
}

#[tokio::test]
async fn last_connection_refuses_watcher() {
    let member = Member::start("http_connections_per_address_max = 4\n").await;
    let list = "GET /v1/kv HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let list = member.exchange(list.as_bytes()).await;
    let since = list.split("\"since\":\"").nth(1).and_then(|rest| rest.split('"').next());
    let since = since.expect(&list);
    let poll = format!("GET /v1/kv?since={since}&timeout_ms=60000 HTTP/1.1\r\nhost: a\r\n\r\n");
    // The member may still count the closed connection, so wait until it accepts all four.
    let watch = async || loop {
        let response = member.exchange(poll.as_bytes()).await;
        if !response.is_empty() && !response.contains("the connection limit") {
            return response;
        }
    };
    let refused = tokio::select! {
        response = watch() => response,
        response = watch() => response,
        response = watch() => response,
        response = watch() => response,
    };
    assert_refused(&refused, "503", "http_waiting_requests_max");
    assert!(refused.contains("\r\nconnection: close\r\n"), "{refused}");
}

#[tokio::test]
async fn watchers_have_separate_rate_limit() {
    let member = Member::start("http_requests_per_second = 1\n").await;
    let poll = "GET /v1/kv?since=invalid HTTP/1.1\r\nhost: a\r\n\r\n".repeat(20);
    let live = "GET /health/live HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let responses = member.exchange(format!("{poll}{live}").as_bytes()).await;
    assert!(responses.contains("HTTP/1.1 429"), "{responses}");
    assert!(responses.contains("HTTP/1.1 200"), "{responses}");
}

#[tokio::test]
async fn unauthenticated_load_has_bounded_memory() {
    const CONNECTIONS: usize = 200;
    let token = new_token();
    let member = Member::start(&entry("operator", "write", &token)).await;
    let before = member.memory();
    let head = "PUT /v1/kv/k HTTP/1.1\r\nhost: a\r\ncontent-length: 1048576\r\n\r\n";
    let body = [head.as_bytes(), &vec![b'v'; 1_000_000]].concat();
    let endless = format!("GET / HTTP/1.1\r\nx: {}", "a".repeat(15_000));
    let mut held = Vec::new();
    for at in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(&member.address).await.expect("connected");
        let bytes = if at % 2 == 0 { &body } else { endless.as_bytes() };
        let sent =
            tokio::time::timeout(std::time::Duration::from_millis(20), stream.write_all(bytes));
        // The member rejects the request or stops reading.
        let _ = sent.await;
        held.push(stream);
    }
    let grown = member.memory().saturating_sub(before);
    let bound = 24 * 1024 * 1024;
    assert!(grown < bound, "{CONNECTIONS} connections without a token made it grow by {grown}");
    drop(held);
    let response = client_with(&token)
        .send(&member.endpoint, &ClientRequest::add("n", 1, None), WAIT_TIMEOUT)
        .await;
    assert_eq!(response.expect("an answer").status, 200);
}
