//! Three members under a real memory cap. The store fills up to its default limit, and survives a
//! restart, a snapshot installation and a backup while full. `holm snapshot` then frees the disk.
#![cfg(target_os = "linux")]

use axum::body::Bytes;
use holm::backup::Backup;
use holm::server::client::{ClientRequest, ClientResponse};
use holm::server::cluster::Cluster;
use holm::store::StoreUsage;
use holm_raft_core::split_mix;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::task::JoinSet;

/// The timeout for an event that must eventually happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const CAP_MIB: u64 = 256;
const BURST_CLIENTS: u64 = 200;
const SEGMENT_BYTES: u64 = 8 << 20;

/// Creates a program in `directory` that runs `holm` under `ulimit` with this option.
fn capped_program(directory: &Path, option: &str) -> PathBuf {
    let (path, holm) = (directory.join("holm"), env!("CARGO_BIN_EXE_holm"));
    let script = format!("#!/bin/sh\nulimit {option} {}\nexec '{holm}' \"$@\"", CAP_MIB << 10);
    // Another test's child process could inherit a descriptor for writing, and block the execution.
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"printf '%s\n' "$1" > "$0" && chmod +x "$0""#]).arg(&path).arg(script);
    assert!(shell.status().unwrap().success());
    path
}

async fn send(cluster: &Cluster, id: u64, request: &ClientRequest) -> ClientResponse {
    let endpoint = [cluster.endpoint(id).clone()];
    cluster.client().send_with_retries(&endpoint, request, WAIT_TIMEOUT).await.unwrap()
}

/// Writes `value` under the key `number` through the member `id`, and returns the status.
async fn put(cluster: &Cluster, id: u64, number: u64, value: &Bytes) -> u16 {
    let request = ClientRequest::put(&number.to_string(), value.clone(), None);
    send(cluster, id, &request).await.status.as_u16()
}

/// Returns the store's usage on the member `id`, once the member has caught up.
async fn usage(cluster: &Cluster, id: u64) -> StoreUsage {
    assert_eq!(send(cluster, id, &ClientRequest::get("/v1/counters/n")).await.status, 200);
    let status = send(cluster, id, &ClientRequest::get("/v1/status")).await;
    serde_json::from_value(status.json::<serde_json::Value>().unwrap()["store"].take()).unwrap()
}

/// Runs `holm` against member 1. Returns the exit code, and standard output followed by standard
/// error.
fn run(cluster: &Cluster, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm"));
    let output = command.args(arguments).args(["--endpoint", &cluster.endpoint(1).to_string()]);
    let output = output.output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Writes until the store is full, and returns the number of keys.
async fn fill(cluster: &Cluster, value: &Bytes) -> u64 {
    let mut count = 0;
    while put(cluster, count % 3 + 1, count, value).await == 200 {
        count += 1;
    }
    while put(cluster, 1, count, &value.slice(..1 << 16)).await == 200 {
        count += 1;
    }
    let full = usage(cluster, 1).await;
    assert_eq!((full.keys, put(cluster, 1, count, value).await), (count, 507));
    assert!(full.is_nearly_full() && full.limit_bytes < Some(CAP_MIB << 19), "{full:?}");
    count
}

/// Overwrites keys from many connections at once. The member may refuse any of these writes.
async fn overwrite_in_burst(cluster: &Cluster, value: &Bytes) {
    let mut writes = JoinSet::new();
    for number in 0..BURST_CLIENTS {
        let (client, endpoint) = (cluster.client().clone(), cluster.endpoint(1).clone());
        let request = ClientRequest::put(&(number % 4).to_string(), value.clone(), None);
        writes.spawn(async move { client.send(&endpoint, &request, WAIT_TIMEOUT).await });
    }
    writes.join_all().await;
}

#[tokio::test]
async fn full_store_survives_under_memory_cap() {
    let directory = tempfile::tempdir().unwrap();
    let program = capped_program(directory.path(), "-v");
    let settings = format!("segment_bytes = {SEGMENT_BYTES}\nthread_layout = \"shared\"");
    let mut cluster = Cluster::start(&program, 3, &settings, WAIT_TIMEOUT).await.unwrap();
    // The value is incompressible, and too long for the compressor to find its repetitions.
    let mut seed = 39;
    let value: Bytes = (0..1 << 17).flat_map(|_| split_mix(&mut seed).to_le_bytes()).collect();
    let count = fill(&cluster, &value).await;
    overwrite_in_burst(&cluster, &value).await;
    let (code, message) = run(&cluster, &["kv", "put", "new", &"x".repeat(1 << 16)]);
    assert!(code == Some(1) && message.contains("delete keys"), "{message}");

    // Member 3 misses a write that the others then compact, so it has to install a snapshot.
    cluster.kill(3).unwrap();
    assert_eq!(put(&cluster, 1, 0, &value).await, 200, "an overwrite does not grow the store");
    let (code, message) = run(&cluster, &["snapshot"]);
    assert!(code == Some(1) && message.contains("member 3: failed: "), "{message}");
    let (code, message) = run(&cluster, &["verify"]);
    assert!(code == Some(1) && message.contains("member 3: unavailable: "), "{message}");
    cluster.restart(3).unwrap();
    let full = usage(&cluster, 1).await;
    assert_eq!(usage(&cluster, 3).await.bytes, full.bytes);
    let metrics = send(&cluster, 3, &ClientRequest::get("/metrics")).await.body;
    assert!(String::from_utf8_lossy(&metrics).contains("\nholm_snapshots_installed_total 1\n"));

    (1..=3).for_each(|id| cluster.kill(id).unwrap());
    (1..=3).for_each(|id| cluster.restart(id).unwrap());
    for id in 1..=3 {
        assert_eq!(put(&cluster, id, count, &value).await, 507, "member {id}");
        assert_eq!(send(&cluster, id, &ClientRequest::get("/v1/kv/0")).await.body, value);
    }
    let backup = directory.path().join("backup");
    assert_eq!(run(&cluster, &["backup", backup.to_str().unwrap()]).0, Some(0));
    assert!(Backup::read(std::fs::read(backup).unwrap().into()).is_ok());
    let log = std::fs::read_to_string(cluster.directory().join("node1.log")).unwrap();
    assert!(log.contains("% full (") && log.contains("address space (ulimit -v)"), "{log}");

    for key in (0..count).map(|number| number.to_string()) {
        assert_eq!(send(&cluster, 2, &ClientRequest::delete(&key, None)).await.status, 200);
    }
    let (code, message) = run(&cluster, &["snapshot"]);
    assert_eq!((code, message.matches("disk usage").count()), (Some(0), 3), "{message}");
    let (code, message) = run(&cluster, &["verify"]);
    assert_eq!((code, message.matches(": matches (hash ").count()), (Some(0), 3), "{message}");
    for id in 1..=3 {
        let files = cluster.files_of(id).unwrap();
        let bytes: u64 = files.iter().map(|(_, bytes)| bytes).sum();
        assert!(bytes < 2 * SEGMENT_BYTES + (1 << 20), "one segment and one spare: {files:?}");
    }
    assert_eq!(put(&cluster, 3, count, &value).await, 200);
}
