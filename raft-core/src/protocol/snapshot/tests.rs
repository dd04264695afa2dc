//! Tests of the `snapshot` module.

use crate::testing::peers::{self, poll};
use crate::*;
use bytes::Bytes;

fn id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

/// Acknowledges all pending writes.
fn complete_writes(raft: &mut Raft) {
    while let Some(persist) = poll(raft).persist {
        raft.step(Input::Persisted(persist.number));
    }
}

fn deliver(raft: &mut Raft, from: u64, body: Body) {
    let term = raft.status().term;
    peers::deliver(raft, Message { from: id(from), to: id(1), term, body });
    complete_writes(raft);
}

fn propose(raft: &mut Raft, count: u64) {
    for number in (1..=count).map(RequestNumber) {
        raft.step(Input::Propose { number, data: Bytes::from_static(b"12345678") });
    }
    complete_writes(raft);
}

/// Returns the leader of three members. The leader's log is compacted up to index 5 and ends at
/// 12, and member 2 holds all entries.
fn leader() -> Raft {
    let config = Config {
        pre_vote: Switch::Off,
        install_log_bytes_max: 300,
        ..Config::new(id(1), Boot(1), 1)
    };
    let mut raft = Raft::start(config, Stored::default()).unwrap();
    let member = |node| Member { id: id(node), info: Bytes::new() };
    raft.step(Input::Form(Configuration::new((1..=3).map(member))));
    raft.step(Input::SetElectionTimeout { ticks: 1 });
    raft.step(Input::Tick { now: 1 });
    complete_writes(&mut raft);
    deliver(&mut raft, 2, Body::Voted(Ballot::Granted));
    propose(&mut raft, 10);
    deliver(&mut raft, 2, Body::Appended { matched: Index(12) });
    compact(&mut raft, 5);
    assert_eq!(log_start(&raft), 5);
    raft
}

/// Returns the leader from `leader()`, while member 3 receives a snapshot up to `index`.
fn leader_sending_snapshot(index: u64) -> Raft {
    let mut raft = leader();
    let (prev, hint) = (raft.status().start.index, EntryId::ZERO);
    // The first probe was for the entry after 1.
    for prev in [prev, Index(1)] {
        deliver(&mut raft, 3, Body::Rejected { prev, hint });
    }
    report_progress(&mut raft, index);
    raft
}

/// The third member reports part of a snapshot up to `index`.
fn report_progress(raft: &mut Raft, index: u64) {
    let last = EntryId::new(raft.status().term, Index(index));
    let snapshot = SnapshotId { last, length: 100, checksum: 1 };
    deliver(raft, 3, Body::Received { snapshot, stored: 10 });
}

fn compact(raft: &mut Raft, index: u64) {
    let id = EntryId::new(raft.status().term, Index(index));
    raft.step(Input::Compact(LogStart { id, time: LogTime(0) }));
}

fn log_start(raft: &Raft) -> u64 {
    raft.status().start.index.0
}

#[test]
fn compaction_ignores_invalid_starts() {
    let mut raft = leader();
    complete_writes(&mut raft);
    compact(&mut raft, 5);
    assert_eq!(poll(&mut raft).persist, None, "it begins there already");
    propose(&mut raft, 1);
    compact(&mut raft, 13);
    let id = EntryId::new(Term(1), Index(7));
    raft.step(Input::Compact(LogStart { id, time: LogTime(0) }));
    assert_eq!(log_start(&raft), 5, "13 is not committed, and 7 is of another term");
    assert_eq!(poll(&mut raft).persist, None);
}

#[test]
fn compaction_waits_for_snapshot_transfer() {
    let mut raft = leader_sending_snapshot(5);
    for target in [8, 7, 10, 9] {
        compact(&mut raft, target);
        assert_eq!(log_start(&raft), 5, "a follower needs the entries after 5");
    }
    raft.step(Input::Tick { now: 2 });
    assert_eq!(log_start(&raft), 5, "it still does");
    deliver(&mut raft, 3, Body::Appended { matched: Index(12) });
    raft.step(Input::Tick { now: 3 });
    assert_eq!(log_start(&raft), 10);
}

#[test]
fn restored_snapshot_discards_sizes_of_replaced_log() {
    let snapshot = SnapshotMeta {
        last: EntryId::new(Term(2), Index(3)),
        configuration: Configuration::new([Member { id: id(1), info: Bytes::new() }]),
        configuration_index: Index(1),
        ..SnapshotMeta::default()
    };
    let restored = Restored {
        hard_state: crate::HardState { term: Term(2), vote: None },
        terms: alloc::vec![EntryId::new(Term(1), Index(1))],
        last: Index(5),
        weights: (1..=5).map(|index| (Index(index), 100 * index)).collect(),
        snapshot: Some(snapshot),
        ..Restored::default()
    };
    let mut raft =
        Raft::start(Config::new(id(1), Boot(1), 1), Stored::new(restored, Metadata::default()))
            .unwrap();
    assert_eq!(raft.core.log.last().index, Index(3));
    raft.core.weights.append(Index(4), 40);
    assert_eq!(raft.core.weights.between(Index(3), Index(4)), 40);
}

#[test]
fn compaction_up_to_sent_snapshot_proceeds() {
    let mut raft = leader_sending_snapshot(8);
    compact(&mut raft, 8);
    assert_eq!(log_start(&raft), 8);
    compact(&mut raft, 9);
    assert_eq!(log_start(&raft), 8);
}

#[test]
fn compaction_deferral_is_bounded_in_bytes() {
    let mut raft = leader_sending_snapshot(5);
    compact(&mut raft, 8);
    propose(&mut raft, 7);
    raft.step(Input::Tick { now: 2 });
    assert_eq!(log_start(&raft), 5, "280 bytes were appended");
    propose(&mut raft, 1);
    raft.step(Input::Tick { now: 3 });
    assert_eq!(log_start(&raft), 8);
}

#[test]
fn second_transfer_gets_full_deferral() {
    let mut raft = leader_sending_snapshot(5);
    compact(&mut raft, 8);
    propose(&mut raft, 8);
    raft.step(Input::Tick { now: 2 });
    assert_eq!(log_start(&raft), 8, "too much was appended during the first transfer");
    deliver(&mut raft, 3, Body::Appended { matched: Index(5) });
    report_progress(&mut raft, 8);
    compact(&mut raft, 12);
    assert_eq!(log_start(&raft), 8, "the follower needs the entries after 8");
}

#[test]
fn log_that_starts_at_snapshot_of_later_term_raises_term() {
    let me = MemberId::new(NodeId(1), Incarnation(1));
    let last = EntryId::new(Term(7), Index(9));
    let snapshot = Some(SnapshotMeta { last, ..SnapshotMeta::default() });
    let log = Restored { start: last, last: last.index, snapshot, ..Restored::default() };

    let stored = Stored::new(log, Metadata::default());
    let mut raft = Raft::start(Config::new(me, Boot(1), 1), stored).unwrap();
    assert_eq!(poll(&mut raft).persist.unwrap().hard_state.unwrap().term, Term(7));
}
