//! Tests of forwarded proposals and of leases.

use super::*;
use crate::config::{Config, Restored, Switch};
use crate::interface::Event;
use crate::message::Message;
use crate::types::{Incarnation, Index, NodeId, Term};
use std::vec::Vec;

#[test]
fn a_follower_that_does_not_forward_refuses_proposals_and_still_forwards_reads() {
    let id = |node| MemberId::new(NodeId(node), Incarnation(node));
    let mut raft = Raft::new(Config::new(id(1), Boot(1), 1), Restored::default()).unwrap();
    let body = Body::Heartbeat { round: 1, commit: Index(0) };
    let message = Message { from: id(2), to: id(1), term: Term(1), body };
    raft.handle(Event::Message(message));
    assert_eq!(raft.leader(), Some(id(2)));
    _ = raft.ready();

    let mut propose = |number, switch| {
        raft.forward_proposals(switch);
        raft.handle(Event::Propose { number: RequestNumber(number), data: Bytes::new() });
        let ready = raft.ready();
        (ready.send.len(), ready.proposals)
    };
    assert_eq!(propose(1, Switch::On), (1, Vec::new()));
    assert_eq!(propose(2, Switch::Off), (0, Vec::from([(RequestNumber(2), Fate::Refused)])));
    raft.handle(Event::Read { number: RequestNumber(3) });
    assert_eq!(raft.ready().send.len(), 1);
}

#[test]
fn a_repeated_proposal_is_noticed_in_any_order() {
    let mut dedup = Dedup::default();
    let new: Vec<_> = [3, 1, 3, 2, 1, 200, 199, 200, 70, 72, 73, 73]
        .map(|number| dedup.insert(Boot(1), RequestNumber(number)))
        .into_iter()
        .collect();
    let expected = [true, true, false, true, false, true, true, false, false, false, true, false];
    assert_eq!(new, expected);
    assert!(dedup.insert(Boot(2), RequestNumber(1)), "another boot has its own numbers");
}

#[test]
fn a_round_serves_only_reads_that_arrived_before_it_began() {
    let mut reads = ReadQueue::default();
    reads.push(Reader::Own(RequestNumber(1)));
    assert!(reads.wants_round());
    reads.begin(4, Index(7));
    reads.push(Reader::Own(RequestNumber(2)));
    assert!(!reads.wants_round(), "one round at a time");
    assert_eq!(reads.confirmed(3), []);
    assert_eq!(reads.confirmed(4), [(Reader::Own(RequestNumber(1)), Index(7))]);
    assert!(reads.wants_round());
}

#[test]
fn a_lease_ends_before_its_voters_are_free_even_if_clocks_drift_by_a_tenth() {
    for election_ticks in 2..200 {
        let shared = Config::new(MemberId::default(), Boot(1), 1);
        let config = Config { election_ticks, ..shared };
        // In hundredths of a millisecond of real time. The voter's clock is fast, and the first
        // two ticks come at once; the leader's clock is slow.
        let free = u64::from(election_ticks - 2) * config.tick_millis * 10_000 / 110;
        let ends = |lease_millis: u64| lease_millis * 10_000 / 90;
        assert!(ends(config.lease_millis()) <= free, "{election_ticks}");
        assert!(ends(config.lease_millis() + 1) > free, "it need not be shorter");
    }
}

#[test]
fn a_lease_runs_from_the_sending_of_a_confirmed_round() {
    let mut lease = Lease::default();
    assert!(!lease.holds(0, 100));
    lease.round_sent(1, 1000);
    lease.round_sent(2, 1050);
    assert!(!lease.holds(1051, 100), "nobody answered");
    lease.round_confirmed(1);
    assert!(lease.holds(1099, 100) && !lease.holds(1100, 100));
    lease.round_confirmed(2);
    assert!(lease.holds(1149, 100) && !lease.holds(1150, 100));
    lease.end();
    lease.round_sent(3, 1150);
    lease.round_confirmed(3);
    assert!(!lease.holds(1151, 100), "once offered away, it never comes back");
}
