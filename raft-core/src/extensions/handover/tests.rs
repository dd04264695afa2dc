//! Tests of the handover, and of elections on slow disks.

use crate::testing::node::FreeSpace;
use crate::testing::timed::{Cluster, data_bytes, id};
use crate::{
    Body, Cause, Configuration, Input, Member, MemberRole, Message, NodeId, RequestNumber,
};
use bytes::Bytes;

const STALLED: u64 = u64::MAX;

/// Returns `voters` voters on a local network, of which the first leads.
fn local(voters: usize) -> Cluster {
    Cluster::led(voters, &[], 0)
}

/// The same, with the last voter as the witness.
fn with_witness(voters: u64) -> Cluster {
    let members = (1..=voters).map(|node| Member { id: id(node), info: Bytes::new() });
    Cluster::formed(&Configuration::new(members).with_witness(NodeId(voters)), 0, 0).led_by_first()
}

/// Proposes ten commands per second at the current leader.
fn write_for_seconds(cluster: &mut Cluster, seconds: u64) {
    for _ in 0..seconds * 10 {
        if let Some(leader) = cluster.leader() {
            let number = RequestNumber(cluster.now);
            cluster.raft(leader).step(Input::Propose { number, data: Bytes::from_static(b"x") });
        }
        cluster.run(100);
    }
}

#[track_caller]
fn assert_leader_stays(cluster: &mut Cluster) {
    let leader = cluster.leader().expect("a leader");
    let term = cluster.term();
    write_for_seconds(cluster, 60);
    assert_eq!((cluster.leader(), cluster.term()), (Some(leader), term));
}

#[test]
fn leader_stays_without_faster_quorum() {
    let disks: [&[u64]; 6] = [
        &[STALLED],
        &[STALLED, 0],
        &[1_500, 1_500, 1_500],
        &[1_500, 1_000, 1_000],
        &[1_500, 1_500, 0],
        &[0, STALLED, STALLED],
    ];
    for sync_times in disks {
        let mut cluster = local(sync_times.len());
        cluster.sync_millis.extend((1..).zip(sync_times.iter().copied()));
        assert_leader_stays(&mut cluster);
    }
}

#[test]
fn last_site_beside_witness_stays() {
    let mut cluster = with_witness(3);
    cluster.stopped.insert(2);
    cluster.sync_millis.insert(1, STALLED);
    assert_leader_stays(&mut cluster);
}

#[test]
fn slow_leader_yields_to_fast_voter() {
    let mut cluster = local(5);
    cluster.sync_millis.extend([(1, 100), (2, 100)]);
    write_for_seconds(&mut cluster, 2);
    assert_eq!(cluster.leader(), Some(1), "a short slowdown is tolerated");

    write_for_seconds(&mut cluster, 2);
    assert_eq!(cluster.leader(), Some(3));
    assert_leader_stays(&mut cluster);
}

#[test]
fn preferred_leader_yields_only_while_much_slower() {
    let mut cluster = local(3);
    cluster.raft(1).step(Input::SetPriority(100));
    cluster.sync_millis.insert(1, 100);
    assert_leader_stays(&mut cluster);

    cluster.sync_millis.insert(1, 500);
    write_for_seconds(&mut cluster, 5);
    assert_eq!(cluster.leader(), Some(2));
    assert_leader_stays(&mut cluster);

    cluster.sync_millis.insert(1, 0);
    write_for_seconds(&mut cluster, 25);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn leader_whose_entries_are_lost_steps_down() {
    let mut cluster = local(3);
    cluster.is_lost = |message| message.from == id(1) && data_bytes(message) > 0;
    write_for_seconds(&mut cluster, 2);
    assert!(matches!(cluster.leader(), Some(2 | 3)));
    assert_leader_stays(&mut cluster);
}

#[test]
fn former_leader_refuses_transfer_until_successor_commits() {
    let mut cluster = local(3);
    cluster.is_lost = |message| match message.body {
        Body::Append { .. } => message.from == id(1) || message.to == id(1),
        _ => false,
    };
    cluster.propose(1);
    let followed = |cluster: &Cluster| cluster.members[&1].raft.leader();
    cluster.run_until(|cluster| followed(cluster).is_some_and(|leader| leader != id(1)));

    let from = followed(&cluster).unwrap();
    let request = Message { from, to: id(1), term: cluster.term(), body: Body::TimeoutNow };
    cluster.raft(1).step(Input::Message(request.clone()));
    assert_eq!(cluster.raft(1).status_summary().role, "follower");

    cluster.is_lost = |_| false;
    cluster.run_until(|cluster| cluster.members[&1].raft.core.has_committed_in_term());
    cluster.raft(1).step(Input::Message(request));
    assert_eq!(cluster.raft(1).status_summary().role, "candidate");
}

#[test]
fn partial_partition_with_stalled_voter_heals() {
    for mut cluster in [local(5), with_witness(5)] {
        cluster.cut.extend([(1, 3), (1, 4)]);
        cluster.sync_millis.insert(2, STALLED);
        write_for_seconds(&mut cluster, 3);
        assert!(matches!(cluster.leader(), Some(3..=5)));
        assert_leader_stays(&mut cluster);
    }
}

#[test]
fn entry_in_transit_is_progress() {
    let mut cluster = local(3);
    cluster.bytes_per_second = 20_000;
    cluster.propose(800_000);
    assert_leader_stays(&mut cluster);
}

#[test]
fn slow_disks_elect_without_aborted_terms() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, &[], 0, seed).led_by_first();
        let term = cluster.term();
        cluster.sync_millis.extend([(2, 1_000), (3, 1_000)]);
        cluster.stopped.insert(1);

        let millis = cluster.run_until(|cluster| cluster.leader().is_some());
        let terms = cluster.term().0 - term.0;
        assert!(terms <= 2 && millis <= 5_000 * terms, "seed {seed}: {terms} terms, {millis} ms");
    }
}

#[test]
fn transfer_waits_for_slow_target() {
    let mut cluster = local(3);
    cluster.sync_millis.extend([(1, 1_000), (2, 1_000), (3, 1_000)]);
    write_for_seconds(&mut cluster, 5);

    cluster.raft(1).step(Input::Transfer { to: NodeId(3) });
    write_for_seconds(&mut cluster, 8);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn election_waits_for_slow_candidate() {
    for others_millis in [1_000, 300, 0] {
        let mut cluster = local(3);
        cluster.sync_millis.extend([(1, others_millis), (2, others_millis), (3, 1_000)]);
        write_for_seconds(&mut cluster, 5);
        let term = cluster.term();

        cluster.raft(1).step(Input::Transfer { to: NodeId(3) });
        cluster.run_until(|cluster| cluster.leader().is_none());
        cluster.run_until(|cluster| cluster.leader().is_some());

        let elected = (cluster.leader(), cluster.term());
        assert_eq!(elected, (Some(3), term.next()), "the others sync in {others_millis} ms");
    }
}

#[test]
fn slow_candidate_repeats_lost_vote_requests() {
    let mut cluster = local(3);
    cluster.sync_millis.insert(3, 1_000);
    write_for_seconds(&mut cluster, 5);
    let term = cluster.term();

    cluster.is_lost = |message| matches!(message.body, Body::Vote { cause: Cause::Transfer, .. });
    cluster.raft(1).step(Input::Transfer { to: NodeId(3) });
    cluster.run_until(|cluster| cluster.leader().is_none());
    cluster.run_until(|cluster| cluster.leader().is_some());

    assert_eq!((cluster.leader(), cluster.term()), (Some(3), term.next()));
}

#[test]
fn starved_voter_offers_its_actual_sync_time() {
    let mut cluster = local(3);
    cluster.sync_millis.insert(2, STALLED);
    cluster.propose(1);
    cluster.run(10);

    // For two seconds, member 2 gets one tick in four.
    let began_at = cluster.now;
    for tick in 1..=50 {
        cluster.raft(2).step(Input::Tick { now: began_at + 40 * tick });
    }
    assert_eq!(cluster.raft(2).announcement().quorum_sync_millis, Some(2_000));
}

#[test]
fn learner_reports_stall_as_soon_as_voter() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 0);
    cluster.sync_millis.insert(4, STALLED);
    write_for_seconds(&mut cluster, 2);
    assert!(!cluster.raft(1).can_store(NodeId(4)));
}

#[test]
fn stalled_voter_starts_no_futile_elections() {
    let mut cluster = local(3);
    cluster.sync_millis.insert(2, STALLED);
    write_for_seconds(&mut cluster, 3);
    let term = cluster.raft(3).status_summary().term;

    cluster.stopped.insert(1);
    cluster.run(10_000);
    assert_eq!(cluster.raft(3).status_summary().term, term);
}

#[test]
fn voter_without_any_space_starts_few_futile_elections() {
    let mut cluster = local(3);
    cluster.members.get_mut(&2).unwrap().free_space = FreeSpace::Exhausted;
    write_for_seconds(&mut cluster, 3);
    let term = cluster.raft(3).status_summary().term;

    // The first refused vote shows that even the reserve is used up.
    cluster.stopped.insert(1);
    cluster.run(20_000);
    let elections = cluster.raft(3).status_summary().term.0 - term.0;
    assert!(elections <= 2, "{elections}");
}

#[test]
fn idle_member_forgets_its_sync_time() {
    let mut cluster = local(3);
    cluster.sync_millis.insert(2, 500);
    write_for_seconds(&mut cluster, 5);

    cluster.run(25_000);
    assert!(cluster.raft(2).sync_millis() >= 500);
    cluster.run(10_000);
    assert_eq!(cluster.raft(2).sync_millis(), 0);

    // A single write confirms the old time, or replaces it.
    for (sync_millis, is_slow) in [(500, true), (0, false)] {
        cluster.sync_millis.insert(2, sync_millis);
        cluster.propose(1);
        cluster.run(1_000);
        assert_eq!(cluster.raft(2).sync_millis() > 100, is_slow);
        cluster.run(35_000);
    }
}
