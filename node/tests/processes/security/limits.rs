//! Requests that are too large, too slow, too many, or not HTTP.

use super::member::{
    Member, connect, exceed_connection_limit, first_response, get, read_until_closed,
};
use super::{entry, new_token};
use crate::support::{assert_contains, poll, request};
use holm::server::client::ClientRequest;
use std::io::Write;
use std::time::Duration;

/// Asserts the status of a rejection and the name of its limit.
fn assert_refused(response: &str, status: &str, limit: &str) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    for part in ["\"error\":", "\"detail\":", "\"mend\":", &format!("\"limit\":\"{limit}\"")] {
        assert!(response.contains(part), "no {part} in {response}");
    }
}

#[test]
fn oversized_request_names_limit() {
    let member = Member::start("");
    let path = format!("GET /v1/kv/{} HTTP/1.1\r\n\r\n", "a".repeat(70_000));
    assert_refused(&member.exchange(path.as_bytes()), "431", "http_head_bytes_max");
    let header = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "a".repeat(17_000));
    assert_refused(&member.exchange(header.as_bytes()), "431", "http_head_bytes_max");
    let most = "x: y\r\n".repeat(98);
    let most = format!("GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{most}\r\n");
    assert!(member.exchange(most.as_bytes()).starts_with("HTTP/1.1 200"));
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "x: y\r\n".repeat(101));
    assert_refused(&member.exchange(many.as_bytes()), "431", "http_head_bytes_max");
    let head =
        "PUT /v1/kv/k HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 1048577\r\n\r\n";
    let body = [head.as_bytes(), &vec![b'v'; 1_048_577]].concat();
    assert_refused(&member.exchange(&body), "413", "http_body_bytes_max");
    for (limit, count) in [("http_head_bytes_max", 3), ("http_body_bytes_max", 1)] {
        let refused = member.metric(1, &format!("holm_http_refused_total{{limit={limit:?}}}"));
        assert_eq!(refused, Some(count), "{limit}");
    }
}

#[test]
fn limits_apply_to_second_request() {
    let member = Member::start("");
    let mut stream = connect(&member);
    assert_contains(&get(&stream, "/health/live", ""), "HTTP/1.1 200");
    let large = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "a".repeat(17_000));
    stream.write_all(large.as_bytes()).expect("sent");
    assert_refused(&read_until_closed(&stream), "431", "http_head_bytes_max");
}

#[test]
fn slow_request_names_limit() {
    // Send one byte at a time, which a per-read timeout would never stop.
    let trickle = |member: &Member, prefix: &'static str| {
        let stream = connect(member);
        let mut writer = stream.try_clone().unwrap();
        std::thread::spawn(move || {
            let _ = writer.write_all(prefix.as_bytes());
            while writer.write_all(b"a").is_ok() {
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        read_until_closed(&stream)
    };
    let member = Member::start("http_header_timeout_ms = 100");
    assert_refused(&trickle(&member, "GET /v1/kv/"), "408", "http_header_timeout_ms");
    assert_refused(&member.exchange(b""), "408", "http_header_timeout_ms");
    let member = Member::start("http_body_timeout_ms = 100");
    let put = "PUT /v1/kv/k HTTP/1.1\r\nhost: a\r\ncontent-length: 100000\r\n\r\n";
    assert_refused(&trickle(&member, put), "408", "http_body_timeout_ms");
    assert_eq!(member.get(1, "k").status, 404, "nothing was written");
}

#[test]
fn idle_connection_outlasts_header_timeout() {
    // On a busy machine, the first request can miss the short timeout.
    let open_idle = |member: &Member| {
        let attempt = || {
            let stream = connect(member);
            (get(&stream, "/health/live", ""), stream)
        };
        poll(attempt, |(response, _)| response.starts_with("HTTP/1.1 200")).1
    };
    let member = Member::start("http_header_timeout_ms = 100\n");
    let mut idle = open_idle(&member);
    // Once a later connection has timed out, the idle connection has been idle for longer than
    // that.
    for _ in 0..2 {
        assert_refused(&member.exchange(b""), "408", "http_header_timeout_ms");
        assert_contains(&get(&idle, "/health/live", ""), "HTTP/1.1 200");
    }
    idle.write_all(b"GET /health").expect("sent");
    assert_refused(&read_until_closed(&idle), "408", "http_header_timeout_ms");
    let member = Member::start("http_idle_timeout_ms = 100\n");
    assert_eq!(read_until_closed(&open_idle(&member)), "", "no response precedes the close");
}

#[test]
fn malformed_request_is_rejected() {
    let member = Member::start("");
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
        let response = member.exchange(bytes);
        assert!(response.starts_with("HTTP/1.1 400"), "{bytes:?}: {response}");
        assert!(response.contains("\"error\":\"bad request\"") && response.contains("\"mend\":"));
    }
    let smuggled = b"POST /v1/counters/n HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\
        transfer-encoding: chunked\r\nconnection: close\r\n\r\n0\r\n\r\n";
    member.exchange(smuggled);
    assert_eq!(member.send(1, &request("GET /health/ready")).status, 200);
}

#[test]
fn connection_and_rate_limits_are_named() {
    let member = Member::start("http_connections_per_address_max = 4\n");
    let (refused, _) = exceed_connection_limit(&member, 4);
    for header in ["\r\nretry-after: 1\r\n", "\r\ndate: ", "\r\ncache-control: no-store\r\n"] {
        assert_contains(&refused, header);
    }
    assert_refused(&refused, "503", "http_connections_per_address_max");
    let member = Member::start("http_requests_per_second = 5\n");
    let one = "GET /health/live HTTP/1.1\r\nhost: a\r\n\r\n";
    let last = "GET /health/live HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let responses = member.exchange(format!("{}{last}", one.repeat(19)).as_bytes());
    let refused = responses.find("HTTP/1.1 429").expect("a refusal");
    assert_refused(&responses[refused..], "429", "http_requests_per_second");
    assert!(responses.matches("HTTP/1.1 200").count() >= 5, "{responses}");
}

#[test]
fn last_connection_refuses_watcher() {
    let member = Member::start("http_connections_per_address_max = 4\n");
    let streams = [(); 4].map(|()| connect(&member));
    let list = get(&streams[0], "/v1/kv", "");
    let since = list.split("\"since\":\"").nth(1).and_then(|rest| rest.split('"').next());
    let since = since.expect(&list);
    let poll = format!("GET /v1/kv?since={since}&timeout_ms=60000 HTTP/1.1\r\nhost: a\r\n\r\n");
    // A response on the last connection shows that the member has accepted all four.
    get(&streams[3], "/health/live", "");
    streams.iter().for_each(|mut stream| stream.write_all(poll.as_bytes()).unwrap());
    let refused = first_response(&streams);
    assert_refused(&refused, "503", "http_waiting_requests_max");
    assert!(refused.contains("\r\nconnection: close\r\n"), "{refused}");
}

#[test]
fn watchers_have_separate_rate_limit() {
    let member = Member::start("http_requests_per_second = 1\n");
    let poll = "GET /v1/kv?since=invalid HTTP/1.1\r\nhost: a\r\n\r\n".repeat(20);
    let live = "GET /health/live HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let responses = member.exchange(format!("{poll}{live}").as_bytes());
    assert!(responses.contains("HTTP/1.1 429"), "{responses}");
    assert!(responses.contains("HTTP/1.1 200"), "{responses}");
}

#[test]
fn unauthenticated_load_has_bounded_memory() {
    const CONNECTIONS: usize = 200;
    let token = new_token();
    let member = Member::start(&entry("operator", "write", &token));
    let before = member.peak_memory();
    let head = "PUT /v1/kv/k HTTP/1.1\r\nhost: a\r\ncontent-length: 1048576\r\n\r\n";
    let body = [head.as_bytes(), &vec![b'v'; 1_000_000]].concat();
    let endless = format!("GET / HTTP/1.1\r\nx: {}", "a".repeat(15_000));
    let mut held = Vec::new();
    for at in 0..CONNECTIONS {
        let mut stream = connect(&member);
        let bytes = if at % 2 == 0 { &body } else { endless.as_bytes() };
        stream.set_write_timeout(Some(Duration::from_millis(20))).unwrap();
        // The member rejects the request or stops reading.
        let _ = stream.write_all(bytes);
        held.push(stream);
    }
    let grown = member.peak_memory().saturating_sub(before);
    let bound = 24 * 1024 * 1024;
    assert!(grown < bound, "{CONNECTIONS} connections without a token made it grow by {grown}");
    drop(held);
    assert_eq!(member.send_as(&token, &ClientRequest::add("n", 1, None)).0, 200);
}
