//! Tests of the witness's configuration rules and timing. The scripts `witness_*.txt` cover the
//! protocol.

use crate::testing::timed::{Cluster, id};
use crate::*;
use bytes::Bytes;
use std::prelude::v1::*;

fn member(node: u64) -> Member {
    Member { id: id(node), info: Bytes::new() }
}

fn new_incarnation(node: u64) -> Member {
    Member { id: MemberId::new(NodeId(node), Incarnation(99)), info: Bytes::new() }
}

/// Returns `count` voters, of which the last is the witness.
fn voters(count: u64) -> Configuration {
    Configuration::new((1..=count).map(member)).with_witness(NodeId(count))
}

/// Returns a cluster of `count` voters, of which the first leads and the last is the witness.
fn cluster(count: u64, round_trip: u64) -> Cluster {
    Cluster::formed(&voters(count), round_trip, 0).led_by_first()
}

fn status(cluster: &Cluster) -> WitnessStatus {
    cluster.members[&1].raft.witness_status().unwrap()
}

#[test]
fn encoding_has_version_2_only_with_witness() {
    let plain = Configuration::new((1..=3).map(member)).encode();
    let expected = [&[2], &plain[1..], &3_u64.to_le_bytes()].concat();
    assert_eq!(voters(3).encode(), expected);
    assert_eq!(Configuration::decode(expected.into()), Ok(voters(3)));
    let removed = voters(3).change(&[Step::Remove(NodeId(3))], Leave::Automatic).unwrap();
    assert_eq!((plain[0], removed.encode()[0]), (1, 1));
}

#[test]
fn decode_rejects_invalid_witness() {
    let valid = voters(3).encode();
    let truncated = valid.slice(..valid.len() - 8);
    let non_member = [&truncated[..], &4_u64.to_le_bytes()].concat().into();
    for bytes in [truncated, non_member, voters(1).encode()] {
        assert_eq!(Configuration::decode(bytes), Err(ConfigurationError::Malformed));
    }
}

#[test]
fn flag_lasts_until_removal() {
    let change = |steps: &[Step]| voters(3).change(steps, Leave::Automatic).unwrap();
    assert_eq!(change(&[Step::Learner(member(3))]).witness(), Some(id(3)));
    let replaced = change(&[Step::Remove(NodeId(3)), Step::Joining(new_incarnation(3))]);
    assert!(replaced.is_witness(new_incarnation(3).id) && !replaced.is_witness(id(3)));
    let joint = change(&[Step::Remove(NodeId(3)), Step::Voter(member(4))]);
    assert_eq!(joint.witness(), Some(id(3)));
    assert_eq!(joint.after_leaving_joint().unwrap(), Configuration::new([1, 2, 4].map(member)));
}

#[test]
fn voting_witness_needs_two_data_voters() {
    use ChangeError::{NoVoters, TooFewDataVoters};
    use Step::{Joining, Learner, Remove};
    for (steps, expected) in [
        (&[Remove(NodeId(2))][..], Some(TooFewDataVoters)),
        (&[Learner(member(2))], Some(TooFewDataVoters)),
        (&[Learner(member(2)), Joining(member(3))], Some(TooFewDataVoters)),
        (&[Joining(member(1)), Joining(member(2))], Some(NoVoters)),
        (&[Joining(new_incarnation(2))], None),
        (&[Remove(NodeId(2)), Remove(NodeId(3))], None),
        (&[Remove(NodeId(2)), Learner(member(3))], None),
    ] {
        assert_eq!(voters(3).change(steps, Leave::Automatic).err(), expected, "{steps:?}");
    }
    let single = Configuration::new([member(1)]);
    assert_eq!(single.add_witness(member(2)), Err(TooFewDataVoters));
}

#[test]
fn add_witness_keeps_kinds_apart() {
    assert_eq!(voters(3).add_witness(member(4)), Err(ChangeError::SecondWitness(NodeId(3))));
    let plain = Configuration::new((1..=3).map(member));
    assert_eq!(plain.add_witness(new_incarnation(3)), Err(ChangeError::DataMember(NodeId(3))));
    let added = plain.add_witness(member(4)).unwrap();
    assert_eq!((added.witness(), added.role(id(4))), (Some(id(4)), Some(MemberRole::Joining)));
}

#[test]
fn writes_resume_within_six_timeouts() {
    for (count, lost_site) in [(3, &[1][..]), (3, &[2]), (5, &[1, 2]), (5, &[3, 4])] {
        for (round_trip, seed) in [0, 100, 600].into_iter().zip(1..) {
            let mut cluster = Cluster::formed(&voters(count), round_trip, seed).led_by_first();
            let timeout_millis = u64::from(cluster.raft(1).effective_election_ticks()) * 10;
            let committed = cluster.raft(1).status().committed;
            cluster.stopped.extend(lost_site);
            cluster.propose(1);
            let millis = cluster.run_until(|cluster| {
                let leader = cluster.leader().map(|leader| &cluster.members[&leader].raft);
                leader.is_some_and(|raft| {
                    let status = raft.status();
                    status.committed > committed && status.committed == status.last.index
                })
            });
            assert!(millis <= 6 * timeout_millis, "{millis} ms for {lost_site:?} at {round_trip}");
        }
    }
}

#[test]
fn one_of_four_data_voters_may_fail_on_standby() {
    let mut cluster = cluster(5, 20);
    cluster.stopped.insert(4);
    cluster.propose(1);
    cluster.run(5_000);
    assert!(status(&cluster).is_redundant);
}

#[test]
fn standby_sends_one_append_per_tick() {
    let mut cluster = cluster(3, 0);
    (0..20).for_each(|_| cluster.propose(1));
    cluster.run(100);
    let is_append = |message: &&Message| matches!(message.body, Body::Append { .. });
    let appends = |node| cluster.sent.iter().filter(is_append).filter(|m| m.to == id(node)).count();
    assert_eq!((appends(2), appends(3)), (20, 1));
}

#[test]
fn entry_in_transit_postpones_activation_by_its_transmission_time() {
    // A link that is busy for much longer than the entry needs is carrying something else.
    for (reported, activates) in [(10_000, false), (1_000_000, true)] {
        let mut cluster = cluster(3, 20);
        (cluster.bytes_per_second, cluster.reported_bytes_per_second) = (10_000, Some(reported));
        cluster.propose(700_000);
        let last = cluster.raft(1).status().last.index;
        let millis = cluster.run_until(|cluster| {
            status(cluster).is_active || cluster.members[&1].raft.status().committed == last
        });
        assert_eq!((status(&cluster).is_active, millis >= 10_000), (activates, true));
    }
}

/// Keeps `clients` writes of 10 kB in flight for a second, and returns the number of commits.
fn run_under_load(cluster: &mut Cluster, clients: u64) -> u64 {
    let first = cluster.raft(1).status_summary().committed.0;
    for _ in 0..100 {
        let StatusSummary { last, committed, .. } = cluster.raft(1).status_summary();
        (last.index.0 - committed.0..clients).for_each(|_| cluster.propose(10_000));
        cluster.run(10);
    }
    cluster.raft(1).status_summary().committed.0 - first
}

#[test]
fn stalled_site_catches_up_while_writes_continue() {
    // A rate that is reported too high stands for a disk that is slower than its link.
    for (clients, round_trip, reported) in
        [(2, 20, 250_000), (64, 20, 250_000), (8, 20, 9_000_000), (64, 200, 250_000)]
    {
        let mut cluster = cluster(3, round_trip);
        (cluster.bytes_per_second, cluster.reported_bytes_per_second) = (250_000, Some(reported));
        (0..5).for_each(|_| _ = run_under_load(&mut cluster, clients));
        cluster.stopped.insert(2);
        (0..3).for_each(|_| _ = run_under_load(&mut cluster, clients));
        assert!(status(&cluster).is_active);
        cluster.stopped.clear();

        // The backlog of 2 MiB and the writes in flight take up to 27 s at half of the link.
        let is_redundant = (0..35).any(|_| {
            let (was_active, commits) =
                (status(&cluster).is_active, run_under_load(&mut cluster, clients));
            assert!(commits > 0 || !was_active || !status(&cluster).is_active, "writes stop");
            status(&cluster).is_redundant
        });
        assert!(is_redundant, "{clients} clients at {round_trip} ms");
    }
}

/// Takes a snapshot of `bytes` on the leader, and returns its index.
fn take_snapshot(cluster: &mut Cluster, bytes: usize) -> Index {
    let leader = cluster.members.get_mut(&1).unwrap();
    let last = leader.entry(leader.raft.status_summary().committed).unwrap().clone();
    let compaction = leader.save_snapshot(&last, vec![0; bytes].into());
    leader.raft.step(compaction);
    last.id.index
}

#[test]
fn site_continues_from_log_after_snapshot_of_any_size() {
    let log_start = |cluster: &Cluster, node| cluster.members[&node].durable.start.id.index;
    for bytes in [10, 3_000_000] {
        let mut cluster = cluster(3, 200);
        cluster.bytes_per_second = 250_000;
        cluster.stopped.insert(2);
        (0..3).for_each(|_| _ = run_under_load(&mut cluster, 4));
        let first = take_snapshot(&mut cluster, bytes);
        (0..3).for_each(|_| _ = run_under_load(&mut cluster, 4));

        cluster.stopped.clear();
        cluster.run_until(|cluster| log_start(cluster, 2) == first);
        cluster.run(300);
        take_snapshot(&mut cluster, bytes);
        cluster.run(100);

        assert_eq!(log_start(&cluster, 1), first, "after a snapshot of {bytes} bytes");
    }
}

#[test]
fn lost_site_limits_commits_only_at_first() {
    for (count, site) in [(3, &[2][..]), (5, &[3, 4])] {
        let mut cluster = cluster(count, 20);
        cluster.stopped.extend(site);
        let commits: Vec<u64> = (0..11).map(|_| run_under_load(&mut cluster, 4)).collect();
        assert!(commits[0] >= 50, "there is no backlog yet: {commits:?}");
        assert!((12..=13).contains(&commits[4]) && commits[10] >= 100, "{commits:?}");
    }
}

#[test]
fn uncommitted_entry_of_earlier_term_does_not_postpone_activation() {
    let mut cluster = cluster(3, 0);
    cluster.is_lost =
        |message| matches!(message.body, Body::Appended { .. }) && message.from != id(3);
    cluster.propose(1);
    cluster.run(20);
    let (term, matched) = (cluster.term(), cluster.raft(1).status().last.index);
    let message = |term, body| Input::Message(Message { from: id(1), to: id(2), term, body });
    cluster.raft(2).step(message(term, Body::TimeoutNow));
    cluster.run_until(|cluster| cluster.members[&2].raft.witness_status().is_some());
    cluster.raft(2).step(message(term.next(), Body::Appended { matched }));
    let millis = cluster.run_until(|cluster| cluster.members[&2].raft.status().committed > matched);
    assert!((200..400).contains(&millis), "{millis} ms");
}

#[test]
fn transfer_to_far_voter_keeps_standby() {
    let mut cluster = cluster(5, 20);
    cluster.round_trips.extend([(3, 100), (4, 100)]);
    cluster.run(2_000);
    cluster.raft(1).step(Input::Transfer { to: NodeId(2) });
    cluster.run_until(|cluster| cluster.members[&2].raft.witness_status().is_some());
    assert!(!cluster.raft(2).witness_status().unwrap().is_active);
}

#[test]
fn priority_never_selects_witness() {
    let mut cluster = cluster(3, 20);
    cluster.raft(2).step(Input::SetPriority(60));
    cluster.raft(3).step(Input::SetPriority(100));
    assert!(!cluster.raft(3).announcement().can_lead);
    assert_eq!(cluster.run_until(|cluster| cluster.leader() == Some(2)) / 1_000, 10);
}
