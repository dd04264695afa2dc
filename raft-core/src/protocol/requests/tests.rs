//! Tests of the `requests` module.

use super::*;
use crate::protocol::reads::{Lease, ReadQueue, Reader};
use crate::testing::peers::{self, poll};
use crate::*;
use std::vec::Vec;

#[test]
fn forwarding_off_still_forwards_reads() {
    let id = |node| MemberId::new(NodeId(node), Incarnation(node));
    let mut raft = Raft::start(Config::new(id(1), Boot(1), 1), Stored::default()).unwrap();
    let body = Body::Heartbeat { round: 1, commit: Index(0) };
    let message = Message { from: id(2), to: id(1), term: Term(1), body };
    peers::deliver(&mut raft, message);
    assert_eq!(raft.leader(), Some(id(2)));
    _ = poll(&mut raft);

    let mut propose = |number, switch| {
        raft.step(Input::ForwardProposals(switch));
        raft.step(Input::Propose { number: RequestNumber(number), data: Bytes::new() });
        let output = poll(&mut raft);
        (output.send.len(), output.proposals)
    };
    assert_eq!(propose(1, Switch::On), (1, Vec::new()));
    assert_eq!(
        propose(2, Switch::Off),
        (0, Vec::from([(RequestNumber(2), ProposalOutcome::Refused)]))
    );
    raft.step(Input::Read { number: RequestNumber(3) });
    assert_eq!(poll(&mut raft).send.len(), 1);
}

#[test]
fn dedup_detects_reordered_duplicates() {
    let mut dedup = Dedup::default();
    let results: Vec<_> = [3, 1, 3, 2, 1, 200, 199, 200, 70, 72, 73, 73]
        .map(|number| dedup.insert(Boot(1), RequestNumber(number)))
        .into_iter()
        .collect();
    let expected = [true, true, false, true, false, true, true, false, false, false, true, false];
    assert_eq!(results, expected);
    assert!(dedup.insert(Boot(2), RequestNumber(1)), "another boot has its own numbers");
}

#[test]
fn round_serves_only_earlier_reads() {
    let mut reads = ReadQueue::default();
    reads.push(Reader::Local(RequestNumber(1)));
    assert!(reads.needs_round());
    reads.begin(4, Index(7));
    reads.push(Reader::Local(RequestNumber(2)));
    assert!(!reads.needs_round(), "one round at a time");
    assert_eq!(reads.take_confirmed(3), []);
    assert_eq!(reads.take_confirmed(4), [(Reader::Local(RequestNumber(1)), Index(7))]);
    assert!(reads.needs_round());
}

#[test]
fn lease_expires_before_stickiness_despite_drift() {
    for election_ticks in 2..200 {
        let defaults = Config::new(MemberId::default(), Boot(1), 1);
        let config = Config { election_ticks, ..defaults };
        // In hundredths of a millisecond of real time. The voter's clock is fast, and the first
        // two ticks come at once; the leader's clock is slow.
        let stickiness_end = u64::from(election_ticks - 2) * config.tick_millis * 10_000 / 110;
        let lease_end = |lease_millis: u64| lease_millis * 10_000 / 90;
        assert!(lease_end(config.lease_millis()) <= stickiness_end, "{election_ticks}");
        assert!(lease_end(config.lease_millis() + 1) > stickiness_end, "it need not be shorter");
    }
}

#[test]
fn lease_starts_when_confirmed_round_was_sent() {
    let mut lease = Lease::default();
    assert!(!lease.is_valid_at(0, 100));
    lease.round_sent(1, 1000);
    lease.round_sent(2, 1050);
    assert!(!lease.is_valid_at(1051, 100), "no round is confirmed");
    lease.round_confirmed(1);
    assert!(lease.is_valid_at(1099, 100) && !lease.is_valid_at(1100, 100));
    lease.round_confirmed(2);
    assert!(lease.is_valid_at(1149, 100) && !lease.is_valid_at(1150, 100));
    lease.revoke();
    lease.round_sent(3, 1150);
    lease.round_confirmed(3);
    assert!(!lease.is_valid_at(1151, 100), "a revoked lease is never renewed");
}
