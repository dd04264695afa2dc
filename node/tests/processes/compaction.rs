//! Real processes write many times the size of a log segment, while members are killed. Each write
//! applies once, and disk usage stays bounded.

use crate::support::{TestCluster, poll};

const SEGMENT_BYTES: u64 = 8 << 20;
const VALUE_BYTES: usize = 256 << 10;
const SNAPSHOT_ENTRIES: u64 = 8;
/// Each round fills one segment.
const WRITES_PER_ROUND: u64 = SEGMENT_BYTES / VALUE_BYTES as u64;
const ROUNDS: u64 = 4;

/// Waits until a member's files are within their bounds. The log starts after the older of two
/// snapshots, which are a quarter of a segment apart, so it fits into two full segments.
fn wait_for_bounds(cluster: &TestCluster, id: u64) {
    let is_bounded = |files: &Vec<(String, u64)>| {
        let named = |prefix| files.iter().filter(move |(name, _)| name.starts_with(prefix));
        let bytes = |prefix| named(prefix).map(|(_, bytes)| bytes).sum::<u64>();
        bytes("segment-") <= 2 * SEGMENT_BYTES
            && bytes("spare-") <= 2 * SEGMENT_BYTES
            && named("snapshot-").count() <= 2
    };
    poll(|| cluster.files_of(id).unwrap(), is_bounded);
    cluster.wait_for_status(id, |status| status.log_bytes <= 2 * SEGMENT_BYTES);
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn long_run_with_kills_keeps_disk_bounded() {
    let mut cluster = TestCluster::start(3, &format!("snapshot_entries = {SNAPSHOT_ENTRIES}"));
    for round in 1..=ROUNDS {
        // Alternate between killing the leader and a follower.
        let leader = cluster.leader();
        let victim = if round % 2 == 0 { leader } else { leader % 3 + 1 };
        for write in 0..WRITES_PER_ROUND {
            if write == SNAPSHOT_ENTRIES {
                cluster.kill(victim);
            } else if write == SNAPSHOT_ENTRIES * 3 / 2 {
                cluster.restart(victim);
            }
            cluster.put(victim % 3 + 1, "key", vec![7; VALUE_BYTES]);
        }
        for id in 1..=3 {
            assert_eq!(cluster.get(id, "key").revision, Some(round * WRITES_PER_ROUND));
            wait_for_bounds(&cluster, id);
        }
    }
}
