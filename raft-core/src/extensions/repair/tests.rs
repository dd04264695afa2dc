//! Tests of the `repair` module.

use crate::testing::peers::{self, poll};
use crate::*;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

const WITHDRAWN: Index = Index(1 << 62);
const ME: MemberId = MemberId { node: NodeId(1), incarnation: Incarnation(1) };
const PEER: MemberId = MemberId { node: NodeId(2), incarnation: Incarnation(2) };

fn id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term(term), Index(index))
}

/// One of two voters in term 2, with five entries of that term, after a long time without a
/// leader.
fn member() -> Raft {
    member_after_loss(EntryId::ZERO)
}

/// Like `member`, with a log that once ended in `lost`.
fn member_after_loss(lost: EntryId) -> Raft {
    let members = [ME, PEER].map(|id| Member { id, info: Bytes::new() });
    let restored = Restored {
        hard_state: HardState { term: Term(2), vote: None },
        terms: vec![id(2, 1)],
        last: Index(5),
        configurations: vec![(Index(1), Configuration::new(members))],
        ..Restored::default()
    };
    let stored = Stored { log: restored, lost, ..Stored::default() };
    let mut raft = Raft::start(Config::new(ME, Boot(1), 1), stored).unwrap();
    raft.step(Input::SetElectionTimeout { ticks: u32::MAX });
    (0..100).for_each(|now| raft.step(Input::Tick { now }));
    raft
}

/// Completes all writes, and returns the messages that the member sends.
fn sent(raft: &mut Raft) -> Vec<Body> {
    let output = poll(raft);
    let mut bodies = Vec::new();
    for outbound in output.send {
        bodies.push(match outbound {
            Outbound::Message(message) => message.body,
            Outbound::Entries { prev, commit, .. } => {
                Body::Append { prev, entries: vec![], commit }
            }
            Outbound::Snapshot { .. } => panic!("the log is complete"),
        });
    }
    if let Some(persist) = output.persist {
        raft.step(Input::Persisted(persist.number));
        bodies.extend(persist.then.into_iter().map(|message| message.body));
    }
    bodies
}

fn receive(raft: &mut Raft, term: u64, body: Body) -> Vec<Body> {
    peers::deliver(raft, Message { from: PEER, to: ME, term: Term(term), body });
    sent(raft)
}

fn append(prev: EntryId, ids: &[EntryId], commit: u64) -> Body {
    let entry = |id: &EntryId| Entry {
        id: *id,
        time: LogTime(0),
        kind: EntryKind::Noop,
        data: Bytes::new(),
    };
    Body::Append { prev, entries: ids.iter().map(entry).collect(), commit: Index(commit) }
}

#[test]
fn vote_after_loss_requires_the_lost_entries() {
    for (last, ballot) in [(id(2, 7), Ballot::Refused), (id(2, 8), Ballot::Granted)] {
        let mut raft = member_after_loss(id(2, 8));
        assert_eq!(receive(&mut raft, 3, Body::PreVote { last }), [Body::PreVoted(ballot)]);
        let vote = Body::Vote { last, cause: Cause::Timeout };
        assert_eq!(receive(&mut raft, 3, vote), [Body::Voted(ballot)]);
    }
}

#[test]
fn vote_after_total_loss_needs_no_configuration() {
    for (lost, ballot) in [(EntryId::ZERO, Ballot::Refused), (id(2, 8), Ballot::Granted)] {
        let hard_state = HardState { term: Term(2), vote: None };
        let restored = Restored { hard_state, ..Restored::default() };
        let stored = Stored { log: restored, lost, ..Stored::default() };
        let mut raft = Raft::start(Config::new(ME, Boot(1), 1), stored).unwrap();
        let vote = Body::Vote { last: id(2, 8), cause: Cause::Transfer };
        assert_eq!(receive(&mut raft, 3, vote), [Body::Voted(ballot)]);
    }
}

#[test]
fn campaign_after_loss_requires_the_lost_entries() {
    for (lost, campaigns) in [(id(2, 6), false), (id(2, 5), true)] {
        let mut raft = member_after_loss(lost);
        raft.step(Input::SetElectionTimeout { ticks: 1 });
        raft.step(Input::Tick { now: 100 });
        assert_eq!(!sent(&mut raft).is_empty(), campaigns, "{lost}");
    }
}

#[test]
fn transfer_after_loss_requires_the_lost_entries() {
    for (lost, campaigns) in [(id(2, 6), false), (id(2, 5), true)] {
        let mut raft = member_after_loss(lost);
        receive(&mut raft, 2, Body::Heartbeat { round: 1, commit: Index(0) });
        assert_eq!(!receive(&mut raft, 2, Body::TimeoutNow).is_empty(), campaigns, "{lost}");
    }
}

#[test]
fn repair_commits_only_verified_entries() {
    let mut raft = member_after_loss(id(2, 6));
    let heartbeat = Body::Heartbeat { round: 1, commit: Index(7) };
    let withdrawal = |index| Body::Rejected { prev: WITHDRAWN, hint: id(0, index) };
    assert!(receive(&mut raft, 2, heartbeat.clone()).contains(&withdrawal(0)));
    assert_eq!(raft.status_summary().committed, Index(0));

    receive(&mut raft, 2, append(id(2, 5), &[id(2, 6)], 7));
    assert!(receive(&mut raft, 2, heartbeat.clone()).contains(&withdrawal(6)));
    assert!(raft.is_repairing(), "the leader has committed more than was known to be lost");

    receive(&mut raft, 2, append(id(2, 6), &[id(2, 7)], 7));
    assert!(!raft.is_repairing());
    assert!(!receive(&mut raft, 2, heartbeat).contains(&withdrawal(7)));
}

#[test]
fn withdrawal_restarts_probing() {
    let mut raft = member();
    raft.step(Input::SetElectionTimeout { ticks: 1 });
    raft.step(Input::Tick { now: 100 });
    receive(&mut raft, 3, Body::PreVoted(Ballot::Granted));
    receive(&mut raft, 3, Body::Voted(Ballot::Granted));
    receive(&mut raft, 3, Body::Appended { matched: Index(6) });
    let mut withdraw = |index| {
        let sent = receive(&mut raft, 3, Body::Rejected { prev: WITHDRAWN, hint: id(0, index) });
        let probes = sent.iter().any(|body| matches!(body, Body::Append { .. }));
        (raft.status().followers[&PEER.node].matched, probes)
    };
    assert_eq!(withdraw(6), (Index(6), false));
    assert_eq!(withdraw(5), (Index(0), true));
}

/// The read index that the member accepts from the leader of term 3.
fn read(raft: &mut Raft, index: u64) -> Option<Index> {
    let number = RequestNumber(index);
    receive(raft, 3, Body::Heartbeat { round: 1, commit: Index(0) });
    raft.step(Input::Read { number });
    let body = Body::ReadAt { boot: Boot(1), number, index: Some(Index(index)) };
    peers::deliver(raft, Message { from: PEER, to: ME, term: Term(3), body });
    poll(raft).reads[0].1
}

#[test]
fn diverged_member_refuses_reads() {
    let mut raft = member();
    raft.step(Input::Committed(id(2, 5)));
    assert_eq!(read(&mut raft, 6), Some(Index(6)));
    assert!(!raft.has_diverged());
    assert_eq!(read(&mut raft, 4), None, "the leader's first entry is at or before index 4");
    assert!(raft.has_diverged());
    assert_eq!(read(&mut raft, 7), None);
}

#[test]
fn contradicted_compacted_entry_is_divergence() {
    let mut raft = member();
    raft.step(Input::Committed(id(2, 5)));
    sent(&mut raft);
    raft.step(Input::Compact(LogStart { id: id(2, 5), time: LogTime(0) }));
    receive(&mut raft, 3, append(id(2, 2), &[id(2, 3)], 0));
    assert!(!raft.has_diverged());
    assert_eq!(receive(&mut raft, 3, append(id(2, 2), &[id(3, 3)], 0)), []);
    assert!(raft.has_diverged());
    assert_eq!(receive(&mut raft, 4, append(id(2, 5), &[id(4, 6)], 6)), []);
    assert_eq!((raft.has_diverged(), raft.status_summary().last), (true, id(2, 5)));
}
