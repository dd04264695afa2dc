//! Members that run short of a resource: file descriptors, a reader for their log output, or time
//! to shut down.
//!
//! An overloaded member rejects the requests that it cannot buffer, names the limit, and keeps its
//! memory bounded.

use crate::security::member::{connect, exceed_connection_limit, exchange, get};
use crate::support::{POLL_INTERVAL, RUNTIME, TestCluster, admit_alone, assert_contains, poll};
use axum::body::Bytes;
use holm::server::client::{Client, ClientRequest, ClientResponse, Endpoint};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::sync::mpsc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Starts a single member from a shell that first runs `prelude`.
fn start(prelude: &str, settings: &str) -> TestCluster {
    let mut cluster = TestCluster::new(1, settings);
    cluster.prelude = prelude.into();
    cluster.bootstrap()
}

#[test]
fn http_clients_cannot_exhaust_descriptors() {
    admit_alone();
    let cluster = start("ulimit -n 128", "snapshot_entries = 10\nhttp_header_timeout_ms = 600000");

    // A connection pool may replace a connection at any time, and the new one would be refused.
    let client = connect(&cluster);
    assert_contains(&get(&client, "/v1/status", ""), r#""snapshot":0"#);

    let (refused, _idle) = exceed_connection_limit(&cluster, 128);
    assert!(refused.starts_with("HTTP/1.1 503 ") && refused.contains("descriptor"), "{refused}");
    assert_contains(&refused, "\r\nretry-after: ");

    // These requests need new segments and snapshots.
    let value = "v".repeat(500_000);
    let head = format!("PUT /v1/kv/key HTTP/1.1\r\nhost: a\r\ncontent-length: {}", value.len());
    let put = format!("{head}\r\n\r\n{value}");
    let is_ok = |response: &String| response.starts_with("HTTP/1.1 200 ");
    for _ in 0..40 {
        poll(|| exchange(&client, &put), is_ok);
    }

    let has_snapshot = |status: &String| is_ok(status) && !status.contains(r#""snapshot":0"#);
    poll(|| get(&client, "/v1/status", ""), has_snapshot);
}

#[cfg(target_os = "linux")]
#[test]
fn member_raises_open_file_limit() {
    let cluster = start("ulimit -S -n 100", "");
    let path = format!("/proc/{}/limits", cluster.child(1).id());
    let limits = std::fs::read_to_string(path).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let files: Vec<_> = files.expect("a limit").split_whitespace().collect();
    assert_eq!(files[0], files[1], "the soft and the hard one");
}

#[test]
fn unread_log_drops_lines_without_blocking() {
    let cluster = start("mkfifo pipe; exec 2<>pipe", "");
    // At each SIGHUP the member logs the unknown name again.
    cluster.set(1, &"x".repeat(100_000), 1);
    let dropped_after_signal = || {
        cluster.reread_secrets(1).unwrap();
        cluster.metric(1, "holm_log_lines_dropped_total").unwrap()
    };
    poll(dropped_after_signal, |dropped| *dropped > 0);
    let mut log = BufReader::new(File::open(cluster.path("pipe")).unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("log lines were dropped")));
}

#[test]
fn second_signal_exits_immediately() {
    let mut cluster = start("", "request_timeout_ms = 60000\nhttp_body_timeout_ms = 600000");
    // The interim response shows that the request is in flight. Its body never follows.
    let head = "PUT /v1/kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\nexpect: 100-continue";
    let (mut pending, mut response) = (connect(&cluster), [0; 12]);
    write!(pending, "{head}\r\n\r\n").and_then(|()| pending.read_exact(&mut response)).unwrap();
    assert_eq!(&response, b"HTTP/1.1 100");
    // Pending signals are merged, so two may not suffice.
    let interrupt =
        || (kill_process(Pid::from_child(cluster.child(1)), Signal::INT), cluster.log(1));
    let _ = poll(interrupt, |(_, log)| log.contains("received a second stop signal"));
    assert_eq!(cluster.wait_for_exit(1), Some(0));
}

#[test]
fn leader_stops_without_successor() {
    let cluster = TestCluster::new(3, "");
    cluster.set(1, "election_timeout_ms", 600_000);
    let mut cluster = cluster.bootstrap();
    cluster.transfer_to(1);
    cluster.pause(2).and_then(|()| cluster.pause(3)).unwrap();
    cluster.stop(1).unwrap();
    assert_eq!(cluster.wait_for_exit(1), Some(0), "long before two election timeouts");
}

/// The largest `http_bodies_bytes_max` holds 67 of these values, and a machine with little memory
/// fewer. The writes of the remaining clients are rejected.
const VALUE_BYTES: usize = 1_000_000;
const CLIENTS: u64 = 96;
/// The number of writes that must be rejected. Together they are larger than the allowed growth.
const REJECTIONS: usize = 512;
/// The allowed growth of the member's memory. Waiting commands take up to 64 MiB
/// (`waiting_bytes_max`). The log's tail takes up to 64 MiB too, and up to 96 MB are in flight
/// from the clients. The rest is allocator overhead.
const GROWTH_BYTES_MAX: u64 = 320 << 20;

/// Sends writes that cannot be committed, and reports each response. A write that the member
/// accepts waits for a minute, so the outcome does not depend on the machine's speed.
async fn write(endpoint: Endpoint, value: Bytes, responses: mpsc::Sender<ClientResponse>) {
    let (client, request) = (Client::new(), ClientRequest::put("key", value, None));
    loop {
        if let Ok(response) = client.send(&endpoint, &request, Duration::from_secs(90)).await {
            responses.send(response).expect("the test outlives its clients");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn overload_is_rejected_with_limit_name() {
    admit_alone();
    let mut cluster = TestCluster::start(2, "");
    let leader = cluster.leader();
    cluster.add(leader, 1);
    let before = cluster.own_memory_of(leader).unwrap();

    // Pause the other member, so that nothing can be committed.
    cluster.pause(3 - leader).unwrap();
    let (sender, responses) = mpsc::channel();
    let mut clients = JoinSet::new();
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    for _ in 0..CLIENTS {
        let client = write(cluster.endpoint(leader).clone(), value.clone(), sender.clone());
        clients.spawn_on(client, RUNTIME.handle());
    }

    let mut count = 0;
    let count_rejections = || {
        for response in responses.try_iter() {
            assert!(response.is_retryable(), "the write can't be committed: {response:?}");
            if String::from_utf8_lossy(&response.body).contains("http_bodies_bytes_max") {
                count += 1;
            }
        }
        let grown = cluster.own_memory_of(leader).unwrap().saturating_sub(before);
        assert!(grown <= GROWTH_BYTES_MAX, "{grown} bytes more after {count} rejections");
        count
    };
    poll(count_rejections, |count| *count >= REJECTIONS);
    RUNTIME.block_on(clients.shutdown());

    cluster.resume(3 - leader).unwrap();
    assert_eq!(cluster.add(leader, 1), 2, "the cluster recovers");
}
