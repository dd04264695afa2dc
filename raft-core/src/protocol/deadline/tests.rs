//! Tests that an idle member's deadline is far away. The simulators check that none is too late.

use crate::testing::timed::Cluster;
use crate::{Config, MemberRole};

/// Returns the longest deadline of a member within the next second.
fn longest_deadline(cluster: &mut Cluster, node: u64) -> u32 {
    let mut longest = 0;
    for _ in 0..100 {
        cluster.run(10);
        longest = longest.max(cluster.raft(node).ticks_until_deadline());
    }
    longest
}

fn config(cluster: &mut Cluster) -> Config {
    cluster.raft(1).core.config.clone()
}

#[test]
fn idle_members_wait_for_heartbeats() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 0);
    let heartbeat_ticks = config(&mut cluster).heartbeat_ticks;

    assert_eq!(longest_deadline(&mut cluster, 1), heartbeat_ticks);
    assert_eq!(longest_deadline(&mut cluster, 2), 2 * heartbeat_ticks);
    assert_eq!(longest_deadline(&mut cluster, 4), 120);
}

#[test]
fn member_without_peers_waits_for_its_election_timer() {
    let mut cluster = Cluster::led(3, &[], 0);
    cluster.stopped.extend([1, 3]);
    cluster.run(1_000);

    let election_ticks = config(&mut cluster).election_ticks;
    assert!(longest_deadline(&mut cluster, 2) >= election_ticks);
}

#[test]
fn uncommitted_entry_needs_every_tick() {
    let mut cluster = Cluster::led(3, &[], 0);
    cluster.sync_millis.extend([(2, u64::MAX), (3, u64::MAX)]);
    cluster.propose(1);

    assert_eq!(longest_deadline(&mut cluster, 1), 1);
    assert_eq!(longest_deadline(&mut cluster, 2), 1);
}
