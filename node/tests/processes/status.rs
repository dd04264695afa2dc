//! What an operator sees of a real cluster: the output of `holm status`, and the log at the default
//! level.

use crate::support::{Run, TestCluster, poll};
use std::collections::BTreeSet;

/// The lines of a healthy `holm status`, in the form that [`shapes`] returns.
const HEALTHY_STATUS: &str = "\
cluster local is healthy: member N leads, N of N members up
MEMBER ISLAND ROLE TERM COMMIT APPLIED LAG ADDRESS
N here leader N N N N N:N
N here follower N N N N N:N
an undo reaches back at least N, to index N on member N";

/// The lines that the members log when they form a cluster.
const HEALTHY_LOG: &str = "\
INFO waiting for all members to start, to form the cluster node=N
INFO member N is listening for members on N:N
INFO member N is listening for HTTP on http://N:N
INFO connected to member N node=N
INFO forming the cluster node=N members=N
INFO member N leads node=N term=N";

/// The lines that a slow machine may add.
const SLOW_MACHINE: [&str; 4] = ["waiting for the election", "stalled", "slow", " via "];

/// Returns the distinct lines, with `N` for each number, duration or IP address, and without
/// padding.
fn shapes<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    let shape = |line: &str| {
        let mut shape = String::new();
        for character in line.trim().chars() {
            let is_number = character.is_ascii_digit() || character == '.';
            let character = if is_number { 'N' } else { character };
            if !((is_number || character == ' ') && shape.ends_with(character)) {
                shape.push(character);
            }
        }
        shape.replace("Nm Ns", "N").replace("Nms", "N").replace("Ns", "N")
    };
    lines.filter(|line| !line.is_empty()).map(shape).collect()
}

#[test]
fn healthy_start_matches_golden_shape() {
    // The default size limit, and the lines about it, depend on the machine's memory and disk.
    let mut cluster = TestCluster::start(3, "election_timeout_ms = 500\nstore_bytes_max = '1MiB'");
    let logs: String = (1..=3).map(|id| cluster.wait_for_log(id, " leads")).collect();
    let lines = logs.lines().filter(|line| !SLOW_MACHINE.iter().any(|text| line.contains(text)));
    // Only Linux knows its memory, and confirms that the limit is safe.
    let lines = lines.filter(|line| !line.contains("INFO the store may grow to "));
    let without_time = lines.map(|line| line.split_once(' ').unwrap().1);
    assert_eq!(shapes(without_time), shapes(HEALTHY_LOG.lines()), "{logs}");
    let mut status = cluster.holm(1, "status");
    let is_healthy = |text: &String| shapes(text.lines()) == shapes(HEALTHY_STATUS.lines());
    // A busy machine may add warnings about slow disks.
    let report = || status.ok().split("\nwarning: member ").next().unwrap().to_owned();
    let healthy = poll(report, is_healthy);
    assert_eq!(healthy.lines().count(), 8, "{healthy}");
    poll(|| cluster.holm(1, "status --healthy").run().code, |code| *code == 0);
    poll(|| cluster.holm(1, "status --output json").ok(), |json| json.contains("\"healthy\""));

    cluster.kill(3);
    let is_degraded = |text: &String| {
        text.starts_with("cluster local is degraded") && text.contains("member 3 is unreachable")
    };
    poll(|| status.ok(), is_degraded);

    let outcome = cluster.holm(1, "status --healthy --output json").run();
    assert_eq!(outcome.code, 1);
    assert!(outcome.stdout.contains("\"unreachable\""), "{}", outcome.stdout);
}

#[test]
fn verbose_status_shows_timeout_settings() {
    let settings = "election_timeout_ms = 200\npriority = 80\nadaptive_timeouts = false";
    let cluster = TestCluster::start(1, settings);
    let text = cluster.holm(1, "status --verbose").ok();
    let expected = "member 1: priority 80, election timeout 200 ms (configured: 200 ms), heartbeat \
                    30 ms, request timeout 5000 ms, fixed despite a round trip of 0 ms";
    assert!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected), "{text}");
}
