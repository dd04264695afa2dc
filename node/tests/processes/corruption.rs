//! What an operator sees of a member whose files are corrupt: exit codes, `holm serve --check`,
//! health checks and metrics.

use crate::checking::CHECK;
use crate::support::{Run, TestCluster, assert_contains, poll, request};
use holm::status::Role;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

const LOST: &str = "were durable and are lost";

/// Returns the value written for key `number`, which the tests can locate in a segment file.
fn marker(number: u64) -> String {
    format!("value-{number:03}")
}

fn write(cluster: &TestCluster, id: u64, numbers: Range<u64>) {
    numbers.for_each(|number| cluster.put(id, &format!("k{number}"), marker(number)));
}

/// Asserts that member 1 has these keys.
fn assert_has(cluster: &TestCluster, numbers: Range<u64>) {
    for number in numbers {
        assert_eq!(cluster.get(1, &format!("k{number}")).body, marker(number));
    }
}

/// Returns the sorted paths of member 1's files whose names start with `prefix`.
fn files(cluster: &TestCluster, prefix: &str) -> Vec<PathBuf> {
    let names = cluster.files_of(1).unwrap().into_iter().map(|(name, _)| name);
    let names = names.filter(|name| name.starts_with(prefix) && !name.ends_with(".new"));
    let mut paths: Vec<_> = names.map(|name| cluster.data_of(1).join(name)).collect();
    paths.sort();
    paths
}

fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 4;
    fs::write(path, bytes).unwrap();
}

/// Corrupts the value of key `number` in member 1's only segment. Returns the segment's path and
/// the value's offset.
fn corrupt_entry(cluster: &TestCluster, number: u64) -> (PathBuf, usize) {
    let [path] = files(cluster, "segment-").try_into().expect("one segment");
    let (bytes, marker) = (fs::read(&path).unwrap(), marker(number));
    let offset = bytes.windows(marker.len()).position(|bytes| bytes == marker.as_bytes()).unwrap();
    flip_bit(&path, offset);
    (path, offset)
}

#[test]
fn corrupt_single_member_needs_recovery() {
    let mut cluster = TestCluster::start(1, "");
    write(&cluster, 1, 0..5);
    cluster.kill(1);
    let (segment, offset) = corrupt_entry(&cluster, 4);
    let flipped = fs::read(&segment).unwrap();
    let zeroed = [&flipped[..offset], &vec![0; flipped.len() - offset]].concat();
    fs::remove_file(&segment).unwrap();
    cluster.holm(1, CHECK).fails(3, LOST);
    for bytes in [&flipped[..offset], &zeroed, &flipped] {
        fs::write(&segment, bytes).unwrap();
        cluster.holm(1, CHECK).fails(3, LOST);
    }
    let mut serve = cluster.holm(1, "serve --config node1/holm.toml");
    let refused = serve.env("HOLM_LOG", "off").fails(3, LOST);
    assert_contains(&refused.stderr, "`holm recover --members 1`");
    let mut recover = cluster.holm(1, "recover --config node1/holm.toml --members 1 --wait 1ms");
    assert_contains(&recover.fails(1, "pass --yes").stdout, LOST);
    assert!(fs::read(&segment).unwrap() == flipped, "the log was changed without a confirmation");

    recover.arg("--yes").ok();
    cluster.restart(1);
    assert_has(&cluster, 0..4);
    assert_eq!(cluster.get(1, "k4").status, 404);
    assert_eq!(cluster.get(1, "k3?consistency=local").status, 200);
}

#[test]
fn repairing_member_serves_health() {
    let mut cluster = TestCluster::start(3, "snapshot_entries = 20");
    write(&cluster, 1, 0..6);
    cluster.kill(1);
    // The other members compact the corrupt entry away, so that only a snapshot can replace it.
    write(&cluster, 2, 6..70);
    for id in [2, 3] {
        cluster.wait_for_status(id, |status| status.snapshot >= 40);
    }
    cluster.kill_all();
    corrupt_entry(&cluster, 2);
    cluster.restart(1);
    cluster.wait_for_status(1, |status| status.role() == Role::Repairing);
    assert_eq!(cluster.send_once(1, &request("GET /health/live")).0, 200);
    for line in ["GET /health/ready", "GET /v1/kv/k1"] {
        let (status, problem) = cluster.send_once(1, &request(line));
        assert!(status == 503 && problem.contains("is repairing"), "{problem}");
    }
    for line in ["GET /health/probe", "OPTIONS /"] {
        let (status, problem) = cluster.send_once(1, &request(line));
        assert!(status == 503 && !problem.contains("repair"), "{problem}");
    }
    // Member 1 has to vote before a leader can send it the snapshot.
    cluster.restart(2);
    assert_has(&cluster, 0..70);
}

#[test]
fn lossless_corruption_is_repaired_locally() {
    let mut cluster = TestCluster::start(1, "snapshot_entries = 20");
    write(&cluster, 1, 0..25);
    cluster.wait_for_status(1, |status| status.snapshot >= 20);
    let mut check = cluster.holm(1, CHECK);
    // Corrupt the only snapshot, then an entry that the next snapshot covers, then the older of two
    // snapshots.
    for (round, file) in (1..).zip(["snapshot", "log", "snapshot"]) {
        cluster.kill(1);
        if file == "log" {
            corrupt_entry(&cluster, 2);
            check.fails(3, "No entry is lost");
        } else {
            flip_bit(&files(&cluster, "snapshot-")[0], 70);
            assert_contains(&check.ok(), "corrupt snapshot-");
        }
        cluster.restart(1);
        assert_has(&cluster, 0..25 * round);
        assert_eq!(cluster.metric(1, &format!("holm_corruptions_total{{file={file:?}}}")), Some(1));
        poll(|| check.run(), |outcome| outcome.stdout.contains("files are intact"));
        write(&cluster, 1, 25 * round..25 * round + 25);
        poll(|| files(&cluster, "snapshot-"), |snapshots| snapshots.len() == 2);
    }
}
