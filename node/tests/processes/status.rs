//! What an operator sees of a real cluster: the output of `holm status`, and the log at the default
//! level.

use crate::polling::{WAIT_TIMEOUT, wait_until};
use holm::server::cluster::Cluster;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");

/// The lines of a healthy `holm status`, in the form that [`shapes`] returns.
const HEALTHY_STATUS: &str = "\
cluster local is healthy: member N leads, N of N members up
MEMBER ISLAND ROLE TERM COMMIT APPLIED LAG ADDRESS
N island-N leader N N N N N:N
N island-N follower N N N N N:N";

/// The lines that the members log when they form a cluster.
const HEALTHY_LOG: &str = "\
INFO waiting for all members to start, to form the cluster node=N
INFO member N is listening for members on N:N
INFO member N is listening for HTTP on http://N:N
INFO connected to member N node=N
INFO forming the cluster node=N members=N
INFO member N leads node=N term=N";

/// The lines that a slow machine may add.
const SLOW_MACHINE: [&str; 3] = ["waiting for the election", "stalled", " via "];

/// Returns the distinct lines, with `N` for each number or IP address, and without padding.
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
        shape
    };
    lines.filter(|line| !line.is_empty()).map(shape).collect()
}

fn status(cluster: &Cluster, id: u64) -> String {
    let endpoint = cluster.endpoint(id).to_string();
    let output = Command::new(PROGRAM).args(["status", "--endpoint", &endpoint]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn healthy_start_matches_golden_shape() {
    let settings = "election_timeout_ms = 500";
    let mut cluster = Cluster::start(Path::new(PROGRAM), 3, settings, WAIT_TIMEOUT).await.unwrap();
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let (follower, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let mut logs = String::new();
    for id in 1..=3 {
        wait_until(&cluster, id, |status| (status.applied > 1).then_some(())).await;
        logs +=
            &std::fs::read_to_string(cluster.directory().join(format!("node{id}.log"))).unwrap();
    }
    let lines = logs.lines().filter(|line| !SLOW_MACHINE.iter().any(|text| line.contains(text)));
    // The line about the size limit depends on the machine's memory.
    let lines = lines.filter(|line| !line.contains("INFO the store may grow to "));
    let without_time = lines.map(|line| line.split_once(' ').unwrap().1);
    assert_eq!(shapes(without_time), shapes(HEALTHY_LOG.lines()), "{logs}");
    let healthy = status(&cluster, follower);
    assert_eq!(shapes(healthy.lines()), shapes(HEALTHY_STATUS.lines()), "{healthy}");
    assert_eq!(healthy.lines().count(), 6, "{healthy}");

    cluster.kill(other).unwrap();
    let degraded = status(&cluster, follower);
    assert!(degraded.starts_with("cluster local is degraded"), "{degraded}");
    assert!(degraded.contains(&format!("member {other} is unreachable")), "{degraded}");
}

#[tokio::test]
async fn verbose_status_shows_timeout_settings() {
    let settings = "election_timeout_ms = 200\npriority = 80\nadaptive_timeouts = false";
    let cluster = Cluster::start(Path::new(PROGRAM), 1, settings, WAIT_TIMEOUT).await.unwrap();
    let arguments = ["status", "--verbose", "--endpoint", &cluster.endpoint(1).to_string()];
    let output = Command::new(PROGRAM).args(arguments).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let expected = "member 1: priority 80, election timeout 200 ms (configured: 200 ms), heartbeat \
                    30 ms, request timeout 5000 ms, fixed despite a round trip of 0 ms";
    assert!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected), "{text}");
}
