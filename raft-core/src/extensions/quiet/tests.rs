//! Tests of idle clusters. A stopped member's links end, whereas a silent one only loses messages.

use crate::testing::timed::{Cluster, id};
use crate::*;
use bytes::Bytes;
use std::prelude::v1::*;

const IDLE_TICKS: u32 = 100;
/// The longest election timer with the default settings.
const TIMER_MILLIS_MAX: u64 = 300;

fn set_idle_ticks(cluster: &mut Cluster, node: u64, ticks: u32) {
    cluster.raft(node).step(Input::SetIdleHeartbeat { ticks });
}

/// Lets a cluster whose leader is member 1 become quiet.
fn quiet(mut cluster: Cluster) -> Cluster {
    for node in 1..=cluster.members.len() as u64 {
        set_idle_ticks(&mut cluster, node, IDLE_TICKS);
    }

    cluster.run(1_500);
    cluster.sent.clear();
    cluster
}

fn with_witness() -> Cluster {
    let member = |node| (Member { id: id(node), info: Bytes::new() }, MemberRole::Voter);
    let configuration = Configuration::with_roles([1, 2, 3].map(member)).with_witness(NodeId(3));
    quiet(Cluster::formed(&configuration, 0, 0).led_by_first())
}

fn silence_leader(cluster: &mut Cluster) {
    cluster.is_lost = |message| message.from == id(1) || message.to == id(1);
}

fn has_later_leader(cluster: &Cluster) -> bool {
    cluster.members.values().skip(1).any(|member| member.raft.status_summary().role == "leader")
}

fn read(cluster: &mut Cluster, node: u64) {
    let number = RequestNumber(cluster.now);
    cluster.raft(node).step(Input::Read { number });
}

#[test]
fn each_link_gets_the_shorter_idle_interval() {
    let mut cluster = quiet(Cluster::led(5, &[MemberRole::Learner], 0));
    set_idle_ticks(&mut cluster, 3, 50);
    set_idle_ticks(&mut cluster, 4, 2_500);
    set_idle_ticks(&mut cluster, 5, 0);
    cluster.run(1_000);

    cluster.sent.clear();
    cluster.run(9_900);
    assert_eq!([2, 3, 4, 5, 6].map(|node| cluster.heartbeats_to(node)), [10, 21, 10, 330, 10]);
}

#[test]
fn quiet_members_sleep_until_the_next_heartbeat() {
    let mut cluster = quiet(Cluster::led(3, &[], 0));
    cluster.run_until(|cluster| cluster.heartbeats_to(2) > 0);
    cluster.run(20);

    let deadlines = [1, 2].map(|node| cluster.raft(node).ticks_until_deadline());
    assert!(deadlines.iter().all(|ticks| *ticks > 90), "{deadlines:?}");
}

#[test]
fn dead_follower_keeps_no_other_awake() {
    let mut cluster = quiet(Cluster::led(3, &[], 0));
    cluster.stopped.insert(3);
    cluster.propose(1);
    cluster.run(1_000);

    cluster.sent.clear();
    cluster.run(9_900);
    assert_eq!((cluster.heartbeats_to(2), cluster.leader()), (10, Some(1)));
}

#[test]
fn request_at_any_moment_keeps_the_leader() {
    for delay in (0..200).step_by(10) {
        let mut cluster = quiet(Cluster::led(3, &[], 30));
        let term = cluster.term();
        cluster.run(delay);

        cluster.propose(1);
        cluster.run(1_000);
        assert_eq!((cluster.leader(), cluster.term()), (Some(1), term), "after {delay} ms");
    }
}

#[test]
fn request_shortens_the_wait_for_a_silent_leader() {
    let with_learner = || quiet(Cluster::led(3, &[MemberRole::Learner], 0));
    for (mut cluster, client) in [(with_learner(), 2), (with_learner(), 4), (with_witness(), 2)] {
        silence_leader(&mut cluster);
        read(&mut cluster, client);

        let millis = cluster.run_until(has_later_leader);
        assert!(millis <= 2 * TIMER_MILLIS_MAX, "{millis} ms through member {client}");
    }
}

#[test]
fn silent_leader_is_replaced_and_steps_down_after_three_intervals() {
    let mut cluster = quiet(Cluster::led(3, &[], 0));

    // The leader's shorter interval counts.
    for node in [2, 3] {
        set_idle_ticks(&mut cluster, node, 25 * IDLE_TICKS);
    }
    cluster.run_until(|cluster| cluster.heartbeats_to(2) > 0);
    cluster.run(20);
    silence_leader(&mut cluster);

    cluster.run(2_900);
    assert!(cluster.raft(1).is_leader() && !has_later_leader(&cluster));

    cluster.run(100 + 2 * TIMER_MILLIS_MAX);
    assert!(!cluster.raft(1).is_leader() && has_later_leader(&cluster));
}

#[test]
fn closed_connection_starts_the_timer_at_once() {
    let mut cluster = quiet(Cluster::led(3, &[], 0));
    cluster.stopped.insert(1);
    cluster.raft(2).step(Input::Disconnected(id(1)));

    let is_campaigning = |cluster: &Cluster| cluster.members[&2].raft.leader().is_none();
    assert!(cluster.run_until(is_campaigning) <= TIMER_MILLIS_MAX);
}

#[test]
fn follower_with_a_bad_link_deposes_no_leader() {
    let mut cluster = quiet(Cluster::led(3, &[], 0));
    let term = cluster.term();

    // Its wake-ups are lost too, so only its pre-votes reach the other follower.
    cluster.is_lost = |message| {
        message.to == id(3) && message.from == id(1)
            || message.from == id(3) && (message.to == id(1) || message.body.round().is_some())
    };
    cluster.run(20_000);
    assert_eq!((cluster.leader(), cluster.term()), (Some(1), term));
}

#[test]
fn late_heartbeats_of_a_busy_leader_cause_no_wake_up() {
    let mut cluster = quiet(Cluster::led(3, &[], 0));
    cluster.propose(1);
    cluster.run(50);

    cluster.is_lost = |message| message.from == id(1);
    cluster.sent.clear();
    cluster.run(100);
    assert!(!cluster.sent.iter().any(|message| message.body == super::WAKE_UP));
}

#[test]
fn witness_counts_only_unanswered_heartbeats() {
    let is_active =
        |cluster: &Cluster| cluster.members[&1].raft.witness_status().unwrap().is_active;
    let mut cluster = with_witness();
    for _ in 0..500 {
        cluster.run(10);
        assert!(!is_active(&cluster));
    }

    cluster.is_lost = |message| message.from == id(2);
    cluster.propose(1);
    assert!(cluster.run_until(is_active) <= TIMER_MILLIS_MAX);
}

#[test]
fn quiet_follower_is_responsive_until_it_misses_a_heartbeat() {
    let mut cluster = quiet(Cluster::led(3, &[], 0));
    let is_responsive = |cluster: &mut Cluster| {
        let link = PeerLink { silence_millis: 900, ..PeerLink::default() };
        let mut leader = cluster.raft(1).clone();
        leader.step(Input::Links([(NodeId(2), link)].into()));

        let progress = leader.progress_mut(id(2)).unwrap().clone();
        leader.core.responsive_link(&progress).is_some()
    };

    cluster.is_lost = |message| message.from == id(2);
    cluster.run_until(|cluster| cluster.heartbeats_to(2) > 0);
    assert!(is_responsive(&mut cluster));

    cluster.run(TIMER_MILLIS_MAX);
    assert!(!is_responsive(&mut cluster));
}

#[test]
fn learner_stays_quiet_under_load() {
    let mut cluster = quiet(Cluster::led(3, &[MemberRole::Learner], 0));
    for _ in 0..600 {
        read(&mut cluster, 4);
        cluster.run(10);
    }

    assert!(cluster.heartbeats_to(2) >= 200);
    assert_eq!((cluster.heartbeats_to(4), cluster.raft(4).leader()), (6, Some(id(1))));
}
