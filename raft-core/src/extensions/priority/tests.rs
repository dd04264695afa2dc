//! Tests of the preferred leader.

use crate::testing::timed::{Cluster, id};
use crate::{Body, Input, MemberRole, NodeId};

/// Returns three voters and a learner with these priorities. Member 1 leads.
fn cluster(priorities: [u8; 4]) -> Cluster {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 20);
    (1..)
        .zip(priorities)
        .for_each(|(node, priority)| cluster.raft(node).step(Input::SetPriority(priority)));
    cluster
}

/// Returns the whole seconds until `node` leads.
fn seconds_until_leader(cluster: &mut Cluster, node: u64) -> u64 {
    cluster.run_until(|cluster| cluster.leader() == Some(node)) / 1_000
}

#[test]
fn highest_voter_leads_after_hold_time() {
    let mut cluster = cluster([50, 60, 70, 100]);
    let term = cluster.term();
    assert_eq!(seconds_until_leader(&mut cluster, 3), 10);
    cluster.run(60_000);
    assert_eq!((cluster.leader(), cluster.term()), (Some(3), term.next()));
}

#[test]
fn voters_wait_for_distant_candidate() {
    let mut cluster = Cluster::led(5, &[], 20);
    let term = cluster.term();
    cluster.round_trips.insert(5, 600);
    cluster.raft(5).step(Input::SetPriority(100));
    cluster.run(20_000);
    assert_eq!((cluster.leader(), cluster.term()), (Some(5), term.next()));
}

#[test]
fn equal_priorities_cause_no_transfer() {
    let mut cluster = cluster([70, 70, 50, 50]);
    let term = cluster.term();
    cluster.run(60_000);
    assert_eq!(cluster.term(), term);
}

#[test]
fn lost_leadership_doubles_hold_time() {
    let mut cluster = cluster([50, 50, 90, 50]);
    let restart = |cluster: &mut Cluster| {
        cluster.run(1_000);
        cluster.stopped.insert(3);
        cluster.run(2_000);
        cluster.stopped.clear();
        cluster.run(500);
        seconds_until_leader(cluster, 3) + 1
    };
    seconds_until_leader(&mut cluster, 3);
    assert_eq!([(); 3].map(|()| restart(&mut cluster)), [20, 40, 80]);
    cluster.run(1_200_000);
    assert_eq!(restart(&mut cluster), 40, "halved twice, and doubled again");
}

#[test]
fn failed_transfer_doubles_hold_time() {
    let mut cluster = cluster([50, 50, 90, 50]);
    cluster.is_lost = |message| message.body == Body::TimeoutNow;
    cluster.run(11_000);
    cluster.is_lost = |_| false;
    assert_eq!(seconds_until_leader(&mut cluster, 3), 19);
}

#[test]
fn unresponsive_voter_is_not_preferred() {
    let mut cluster = cluster([50, 60, 90, 50]);
    cluster.is_lost = |message| message.from == id(3);
    assert_eq!(seconds_until_leader(&mut cluster, 2), 10);
}

#[test]
fn voter_without_quorum_cannot_lead() {
    let mut cluster = cluster([50; 4]);
    assert!(cluster.raft(3).announcement().can_lead);
    cluster.stopped.extend([1, 2]);
    cluster.run(10);
    assert!(!cluster.raft(3).announcement().can_lead);
}

#[test]
fn manual_transfer_suspends_priorities() {
    let mut cluster = cluster([90, 50, 50, 50]);
    cluster.raft(1).step(Input::SuspendPriorities { leader: NodeId(2) });
    cluster.raft(1).step(Input::Transfer { to: NodeId(2) });
    assert_eq!(seconds_until_leader(&mut cluster, 2), 0);
    assert!((600..=610).contains(&seconds_until_leader(&mut cluster, 1)));
}

#[test]
fn successor_is_preferred_unless_unfit() {
    let successor = |fault: fn(&mut Cluster)| {
        let mut cluster = cluster([90, 0, 90, 100]);
        cluster.run(1_000);
        fault(&mut cluster);
        cluster.raft(1).best_successor(|_| true).unwrap().0
    };
    let stop = |cluster: &mut Cluster| {
        cluster.stopped.insert(3);
        cluster.run(10);
    };
    let lag = |cluster: &mut Cluster| {
        cluster.is_lost = |it| it.to == id(3) && matches!(it.body, Body::Append { .. });
        cluster.propose(1);
        cluster.run(1_000);
    };
    let fail = |cluster: &mut Cluster| {
        let mut announcement = cluster.raft(3).announcement();
        announcement.can_lead = false;
        cluster
            .raft(1)
            .step(Input::Announcement { from: NodeId(3), announcement: Some(announcement) });
    };
    assert_eq!([successor(|_| ()), successor(stop), successor(lag), successor(fail)], [3, 2, 2, 2]);
}
