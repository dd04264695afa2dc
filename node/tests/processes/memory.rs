//! Three members under a real memory cap. The store fills up to its default limit, and survives a
//! restart, a snapshot installation and a backup while full. `holm compact` then frees the disk.
#![cfg(target_os = "linux")]

use crate::support::{
    Outcome, RUNTIME, Run, TestCluster, WAIT_TIMEOUT, admit_alone, poll, request,
};
use axum::body::Bytes;
use holm::backup::Backup;
use holm::config::Start;
use holm::server::client::{Client, ClientRequest, random_key};
use holm::store::StoreUsage;
use holm_raft_core::split_mix;
use tokio::task::JoinSet;

const CAP_MIB: u64 = 256;
const BURST_CLIENTS: u64 = 200;
const SEGMENT_BYTES: u64 = 8 << 20;

/// Writes `value` under the key `number` through the member `id`, and returns the status.
fn put(cluster: &TestCluster, id: u64, number: u64, value: &Bytes) -> u16 {
    let request = ClientRequest::put(&number.to_string(), value.clone(), None);
    cluster.send(id, &request).status.as_u16()
}

/// Returns the store's usage on the member `id`, once the member has caught up.
pub(crate) fn usage(cluster: &TestCluster, id: u64) -> StoreUsage {
    cluster.hits(id);
    serde_json::from_value(cluster.json(id, &request("GET /v1/status"))["store"].take()).unwrap()
}

/// Runs `holm` against member 1. Returns the exit code, and standard output followed by standard
/// error.
fn run(cluster: &TestCluster, line: &str) -> (i32, String) {
    let Outcome { code, stdout, stderr } = cluster.holm(1, line).run();
    (code, stdout + &stderr)
}

/// Writes until the store is full, and returns the number of keys.
fn fill(cluster: &TestCluster, value: &Bytes) -> u64 {
    let mut count = 0;
    while put(cluster, count % 3 + 1, count, value) == 200 {
        count += 1;
    }
    while put(cluster, 1, count, &value.slice(..1 << 16)) == 200 {
        count += 1;
    }
    let full = usage(cluster, 1);
    assert_eq!((full.keys, put(cluster, 1, count, value)), (count, 507));
    assert!(full.is_nearly_full() && full.limit_bytes < Some(CAP_MIB << 19), "{full:?}");
    count
}

/// Overwrites keys from many connections at once. The member may refuse any of these writes.
fn overwrite_in_burst(cluster: &TestCluster, value: &Bytes) {
    let mut writes = JoinSet::new();
    for number in 0..BURST_CLIENTS {
        // The cluster's own client would keep all these connections open.
        let client = Client::new();
        let endpoint = cluster.endpoint(1).clone();
        let request = ClientRequest::put(&(number % 4).to_string(), value.clone(), None);
        let write = async move { client.send(&endpoint, &request, WAIT_TIMEOUT).await };
        writes.spawn_on(write, RUNTIME.handle());
    }
    RUNTIME.block_on(writes.join_all());
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn full_store_survives_under_memory_cap() {
    admit_alone();
    let mut cluster = TestCluster::new(3, "thread_layout = 'shared'");
    cluster.prelude = format!("ulimit -v {}", CAP_MIB << 10);
    let mut cluster = cluster.bootstrap();
    // The value is incompressible, and too long for the compressor to find its repetitions.
    let mut seed = 39;
    let value: Bytes = (0..1 << 17).flat_map(|_| split_mix(&mut seed).to_le_bytes()).collect();
    let count = fill(&cluster, &value);
    overwrite_in_burst(&cluster, &value);
    cluster.holm(1, "kv put").args(["new", &"x".repeat(1 << 16)]).fails(1, "delete keys");

    // Member 3 misses a write that the others then compact, so it has to install a snapshot.
    cluster.kill(3);
    assert_eq!(put(&cluster, 1, 0, &value), 200, "an overwrite does not grow the store");
    let (code, message) = run(&cluster, "compact");
    assert!(code == 6 && message.contains("member 3: failed: "), "{message}");
    let (code, message) = run(&cluster, "verify");
    assert!(code == 1 && message.contains("member 3: unavailable: "), "{message}");
    cluster.restart(3);
    let full = usage(&cluster, 1);
    assert_eq!(usage(&cluster, 3).bytes, full.bytes);
    assert_eq!(cluster.metric(3, "holm_snapshots_installed_total"), Some(1));

    cluster.kill_all();
    cluster.launch_all(Start::Join);
    for id in 1..=3 {
        assert_eq!(put(&cluster, id, count, &value), 507, "member {id}");
        assert_eq!(cluster.get(id, "0").body, value);
    }
    cluster.holm(1, "backup file").ok();
    assert!(Backup::read(std::fs::read(cluster.path("file")).unwrap().into()).is_ok());
    cluster.wait_for_log(1, "% full (");
    cluster.wait_for_log(1, "address space (ulimit -v)");

    for key in (0..count).map(|number| number.to_string()) {
        cluster.json(2, &ClientRequest::delete(&key, Some(random_key())));
    }
    let (code, message) = run(&cluster, "compact");
    assert_eq!((code, message.matches("disk usage").count()), (0, 3), "{message}");
    let (code, message) = run(&cluster, "verify");
    assert_eq!((code, message.matches(": matches (hash ").count()), (0, 3), "{message}");
    for id in 1..=3 {
        // One segment and one spare remain.
        let bytes = || cluster.files_of(id).unwrap().iter().map(|(_, bytes)| bytes).sum::<u64>();
        poll(bytes, |bytes| *bytes < 2 * SEGMENT_BYTES + (1 << 20));
    }
    assert_eq!(put(&cluster, 3, count, &value), 200);
}
