//! Tests that a waiting member's deadline is far away. The simulators check that none is too late.

use crate::protocol::raft::Role;
use crate::testing::timed::Cluster;
use crate::{Config, Input, MemberRole, NodeId};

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
    let mut cluster = Cluster::led(3, &[], 0);
    let heartbeat_ticks = config(&mut cluster).heartbeat_ticks;

    assert_eq!(longest_deadline(&mut cluster, 1), heartbeat_ticks);
    assert_eq!(longest_deadline(&mut cluster, 2), 2 * heartbeat_ticks);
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
fn members_sleep_while_entry_waits_for_disks() {
    let mut cluster = Cluster::led(3, &[], 0);
    let heartbeat_ticks = config(&mut cluster).heartbeat_ticks;
    cluster.sync_millis.extend([(2, u64::MAX), (3, u64::MAX)]);
    cluster.propose(1);

    // The disks count as slow at first, and then as stalled.
    for _ in 0..5 {
        assert_eq!(longest_deadline(&mut cluster, 1), heartbeat_ticks);
        assert_eq!(longest_deadline(&mut cluster, 2), 2 * heartbeat_ticks);
    }
}

#[test]
fn leader_sleeps_while_joining_member_is_down() {
    let mut cluster = Cluster::new(3, &[MemberRole::Joining], 0, 0);
    cluster.stopped.insert(4);
    let mut cluster = cluster.led_by_first();
    let joining = cluster.members[&4].me;
    cluster.raft(1).step(Input::Disconnected(joining));

    assert_eq!(longest_deadline(&mut cluster, 1), config(&mut cluster).heartbeat_ticks);
}

#[test]
fn leader_sleeps_while_snapshot_waits_for_stopped_follower() {
    let mut cluster = Cluster::led(3, &[], 0);
    cluster.stopped.insert(3);
    cluster.run(1_000);

    let member = cluster.members.get_mut(&1).unwrap();
    let last = member.entry(member.raft.status_summary().committed).unwrap().clone();
    let compaction = member.save_snapshot(&last, "state".into());
    member.raft.step(compaction);

    let raft = &mut member.raft;
    let Role::Leader(leader) = &mut raft.role else { panic!("member 1 leads") };
    leader.followers.get_mut(&NodeId(3)).unwrap().start_snapshot(raft.core.log_position());

    assert_eq!(longest_deadline(&mut cluster, 1), config(&mut cluster).heartbeat_ticks);
}
