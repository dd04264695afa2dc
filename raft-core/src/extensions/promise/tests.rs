//! Tests of the `promise` module.

use super::*;
use crate::testing::peers::{self, poll};
use crate::*;
use bytes::Bytes;
use std::vec::Vec;

const LONG: u32 = 500;
const SHORT: u32 = 15;

const fn id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

const fn config(election_ticks: u32) -> Config {
    Config { election_ticks, stalled_write_ticks: 2_000, ..Config::new(id(1), Boot(1), 1) }
}

/// Member 1 of three voters, with the recorded promise of an election timeout of `recorded`
/// ticks.
fn member(election_ticks: u32, recorded: u32) -> Raft {
    let mut stored = Stored::default();
    stored.metadata.promise_millis = config(recorded).promise_millis();
    let mut raft = Raft::start(config(election_ticks), stored).unwrap();

    let members = [1, 2, 3].map(|node| Member { id: id(node), info: Bytes::new() });
    step(&mut raft, Input::Form(Configuration::new(members)));
    raft
}

/// Handles an input, completes the writes, and returns the messages.
fn step(raft: &mut Raft, input: Input) -> Vec<Body> {
    raft.step(input);
    let output = poll(raft);
    let body = |outbound| match outbound {
        Outbound::Message(message) => Some(message.body),
        _ => None,
    };
    let mut sent: Vec<Body> = output.send.into_iter().filter_map(body).collect();
    if let Some(persist) = output.persist {
        sent.extend(persist.then.into_iter().map(|message| message.body));
        sent.extend(step(raft, Input::Persisted(persist.number)));
    }
    sent
}

fn receive(raft: &mut Raft, term: u64, body: Body) -> Vec<Body> {
    let message = Message { from: id(2), to: id(1), term: Term(term), body };
    peers::introduce_sender(raft, &message);
    step(raft, Input::Message(message))
}

/// A leader of term 2 with a long election timeout. It sent round 1 at 1,000 ms.
fn leader() -> Raft {
    let mut raft = member(LONG, LONG);
    while step(&mut raft, Input::Tick { now: 1_000 }).is_empty() {}
    receive(&mut raft, 2, Body::PreVoted(Ballot::Granted));
    let sent = receive(&mut raft, 2, Body::Voted(Ballot::Granted));
    assert!(sent.contains(&heartbeat(1 << 48 | 1)), "{sent:?}");
    receive(&mut raft, 2, Body::Appended { matched: Index(2) });
    raft
}

const fn heartbeat(round: u64) -> Body {
    Body::Heartbeat { round, commit: Index(0) }
}

fn has_lease(leader: &Raft, now: u64) -> bool {
    let mut leader = leader.clone();
    leader.step(Input::ReadByLease { number: RequestNumber(1), now });
    !poll(&mut leader).reads.is_empty()
}

#[test]
fn lease_ends_with_shorter_promise() {
    let mut leader = leader();
    let [ack] = &receive(&mut member(SHORT, SHORT), 2, heartbeat(1 << 48 | 1))[..] else {
        panic!("one response")
    };
    assert_eq!(*ack, Body::HeartbeatAck { round: 118 << 48 | 1 });
    receive(&mut leader, 2, ack.clone());
    assert!(has_lease(&leader, 1_105) && !has_lease(&leader, 1_106));
}

#[test]
fn echoed_promise_request_grants_no_lease() {
    let mut leader = leader();
    receive(&mut leader, 2, Body::HeartbeatAck { round: 1 << 48 | 1 });
    assert!(!has_lease(&leader, 1_000));
    step(&mut leader, Input::ReadByLease { number: RequestNumber(1), now: 1_000 });
    let body = Body::HeartbeatAck { round: 1 << 48 | 2 };
    peers::deliver(&mut leader, Message { from: id(2), to: id(1), term: Term(2), body });
    assert_eq!(poll(&mut leader).reads, [(RequestNumber(1), Some(Index(2)))]);
}

#[test]
fn response_without_request_has_no_promise() {
    let sent = receive(&mut member(SHORT, SHORT), 2, heartbeat(7));
    assert_eq!(sent, [Body::HeartbeatAck { round: 7 }]);
}

#[test]
fn stale_heartbeat_confirms_no_round() {
    let mut voter = member(SHORT, SHORT);
    receive(&mut voter, 3, heartbeat(1));
    assert_eq!(receive(&mut voter, 2, heartbeat(7)), [Body::HeartbeatAck { round: 0 }]);
}

#[test]
fn promise_is_capped_at_recorded_value() {
    let sent = receive(&mut member(LONG, SHORT), 2, heartbeat(1 << 48 | 1));
    assert_eq!(sent, [Body::HeartbeatAck { round: 118 << 48 | 1 }]);
}

#[test]
fn restart_keeps_longer_earlier_promise() {
    let mut voter = member(SHORT, LONG);
    let last = EntryId::new(Term(1), Index(1));
    let vote = Body::Vote { last, cause: Cause::Timeout };
    for tick in 1..u64::from(LONG) {
        assert_eq!(step(&mut voter, Input::Tick { now: tick * 10 }), [], "no campaign");
        let pre_vote = receive(&mut voter, 2, Body::PreVote { last });
        assert_eq!(pre_vote, [Body::PreVoted(Ballot::Refused)]);
        assert_eq!(receive(&mut voter, 2, vote.clone()), []);
    }
    step(&mut voter, Input::Tick { now: 5_000 });
    assert!(!voter.keeps_earlier_promise());
    assert_eq!(receive(&mut voter, 2, vote), [Body::Voted(Ballot::Granted)]);
}

#[test]
fn new_member_promises_nothing_until_metadata_is_saved() {
    let mut voter = Raft::start(config(SHORT), Stored::default()).unwrap();
    assert_eq!(receive(&mut voter, 2, heartbeat(1 << 48 | 1)), [Body::HeartbeatAck { round: 1 }]);

    voter.step(Input::MetadataSaved);
    let sent = receive(&mut voter, 2, heartbeat(1 << 48 | 2));
    assert_eq!(sent, [Body::HeartbeatAck { round: 118 << 48 | 2 }]);
}

/// Starts a member from the record of another election timeout. Returns each new record, with the
/// number of ticks before it.
fn records(election_ticks: u32, recorded: u32) -> Vec<(u32, u64)> {
    let mut stored = Stored::default();
    stored.metadata.promise_millis = config(recorded).promise_millis();
    let mut raft = Raft::start(config(election_ticks), stored).unwrap();

    let mut records = Vec::new();
    for ticks in 0..2 * LONG {
        let has_output = raft.has_output();
        if let Some(metadata) = poll(&mut raft).metadata {
            assert!(has_output);
            records.push((ticks, metadata.promise_millis));
            raft.step(Input::MetadataSaved);
        }
        raft.step(Input::Tick { now: 0 });
    }
    records
}

#[test]
fn record_is_raised_at_start() {
    assert_eq!(records(LONG, SHORT), [(0, 4_527)]);
    assert_eq!(records(LONG, LONG), []);
}

#[test]
fn record_is_lowered_after_earlier_promise_expires() {
    assert_eq!(records(SHORT, LONG), [(LONG, 118)]);
}
