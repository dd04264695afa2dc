//! Tests of the `replication` module.

use super::*;
use crate::testing::peers::{self, poll};
use crate::*;
use std::vec;

fn single_leader() -> Raft {
    let me = MemberId::new(NodeId(1), Incarnation(1));
    let mut raft = Raft::start(Config::new(me, Boot(1), 1), Stored::default()).unwrap();
    raft.step(Input::Form(Configuration::new([Member { id: me, info: Bytes::new() }])));
    raft.step(Input::SetElectionTimeout { ticks: 1 });
    raft.step(Input::Tick { now: 1_000 });
    drain_log_times(&mut raft);
    raft
}

/// Completes all writes, and returns the log times of the written entries.
fn drain_log_times(raft: &mut Raft) -> Vec<u64> {
    let mut log_times = Vec::new();
    while let Some(persist) = poll(raft).persist {
        log_times.extend(persist.entries.iter().map(|entry| entry.time.0));
        raft.step(Input::Persisted(persist.number));
    }
    log_times
}

#[test]
fn entry_uses_fresh_clock_reading() {
    let mut raft = single_leader();
    let propose = |raft: &mut Raft, number, now| {
        raft.step(Input::Clock { now });
        let data = Bytes::new();
        raft.step(Input::Propose { number: RequestNumber(number), data });
        drain_log_times(raft)
    };
    // The member was paused for a minute after its last tick.
    assert_eq!(propose(&mut raft, 1, 61_000), [60_000]);
    assert_eq!(propose(&mut raft, 2, 60_000), [60_000], "a backward clock jump is ignored");
    raft.step(Input::Tick { now: 61_010 });
    assert_eq!(propose(&mut raft, 3, 61_012), [60_012]);
}

#[test]
fn deferred_write_grows_and_ages_until_log_is_writable() {
    let mut raft = single_leader();
    let proposal = |number| Input::Propose { number: RequestNumber(number), data: Bytes::new() };
    raft.step(proposal(1));
    let first = poll(&mut raft).persist.unwrap();

    raft.step(Input::Deferred(first.clone()));
    raft.step(proposal(2));
    raft.step(Input::Tick { now: 1_010 });
    assert_eq!(poll(&mut raft).persist, None);
    assert!(!raft.is_full() && !raft.has_output());

    raft.step(Input::Writable);
    let again = poll(&mut raft).persist.unwrap();
    assert_eq!((again.number, again.entries.len()), (first.number, 2));
    assert_eq!(raft.core.writes.oldest_write_age_ticks(), 1);
}

#[test]
fn reused_output_has_no_stale_contents() {
    let (mut raft, mut reused) = (single_leader(), Output::default());
    for number in (0..12).map(RequestNumber) {
        match (number.0 % 4, &reused.persist) {
            (0 | 1, _) => raft.step(Input::Propose { number, data: Bytes::new() }),
            (_, Some(persist)) => raft.step(Input::Persisted(persist.number)),
            (_, None) => raft.step(Input::Read { number }),
        }
        let mut twin = raft.clone();
        raft.poll(&mut reused);
        assert_eq!((&reused, &raft), (&poll(&mut twin), &twin));
        assert!(!reused.is_empty());
    }
}

#[test]
fn log_time_excludes_time_before_first_tick() {
    let id = |node| MemberId::new(NodeId(node), Incarnation(node));
    let mut raft = Raft::start(Config::new(id(1), Boot(1), 1), Stored::default()).unwrap();
    let member = |node| Member { id: id(node), info: Bytes::new() };
    raft.step(Input::Form(Configuration::new([member(1), member(2)])));
    drain_log_times(&mut raft);
    let mut deliver = |term, body| {
        peers::deliver(&mut raft, Message { from: id(2), to: id(1), term: Term(term), body });
        drain_log_times(&mut raft)
    };
    deliver(2, Body::Heartbeat { round: 1, commit: Index(0) });
    deliver(2, Body::TimeoutNow);
    assert_eq!(deliver(3, Body::Voted(Ballot::Granted)), [0], "it leads");
    raft.step(Input::Tick { now: 90_000 });
    raft.step(Input::Clock { now: 90_007 });
    raft.step(Input::Propose { number: RequestNumber(1), data: Bytes::new() });
    assert_eq!(drain_log_times(&mut raft), [7]);
}

#[test]
fn recalled_commit_applies_without_leader() {
    let id = |index, term| EntryId::new(Term(term), Index(index));
    let me = MemberId::new(NodeId(1), Incarnation(1));
    for (last, committed) in [(id(5, 2), 5), (id(5, 1), 2), (id(7, 2), 2)] {
        let restored = Restored {
            hard_state: HardState { term: Term(2), vote: None },
            terms: vec![id(1, 1), id(4, 2)],
            last: Index(6),
            ..Restored::default()
        };
        let stored = Stored { log: restored, committed: vec![last, id(2, 1)], ..Stored::default() };
        let mut raft = Raft::start(Config::new(me, Boot(1), 1), stored).unwrap();
        assert_eq!(poll(&mut raft).committed, Some(Index(1)..=Index(committed)), "{last}");
    }
}

#[test]
fn probes_are_empty_and_rare_for_a_follower_with_a_failed_disk() {
    let id = |node| MemberId::new(NodeId(node), Incarnation(node));
    let member = |node| Member { id: id(node), info: Bytes::new() };
    let mut raft = Raft::start(Config::new(id(1), Boot(1), 1), Stored::default()).unwrap();
    raft.step(Input::Form(Configuration::new([1, 2, 3].map(member))));
    drain_log_times(&mut raft);

    peers::connect(&mut raft, id(3));
    let failed = Announcement { can_lead: false, can_follow: false, ..raft.announcement() };
    raft.step(Input::Announcement { from: NodeId(3), announcement: Some(failed) });

    let heartbeat = Body::Heartbeat { round: 1, commit: Index(0) };
    for (term, body) in [(2, heartbeat), (2, Body::TimeoutNow), (3, Body::Voted(Ballot::Granted))] {
        drain_log_times(&mut raft);
        peers::deliver(&mut raft, Message { from: id(2), to: id(1), term: Term(term), body });
    }

    let entry_count = |outbound| match outbound {
        Outbound::Entries { to, prev, last, .. } => Some((to.node.0, last.index.0 - prev.index.0)),
        _ => None,
    };
    let probes: Vec<_> = poll(&mut raft).send.into_iter().filter_map(entry_count).collect();
    assert_eq!(probes, [(2, 1), (3, 0)]);

    let (mut heartbeats, mut probes) = (0, 0);
    for tick in 1.. {
        raft.step(Input::Tick { now: 10 * tick });
        for outbound in poll(&mut raft).send {
            match outbound {
                Outbound::Message(Message {
                    to,
                    term,
                    body: Body::Heartbeat { round, .. },
                    ..
                }) => {
                    heartbeats += u64::from(to == id(3));
                    let body = Body::HeartbeatAck { round };
                    peers::deliver(&mut raft, Message { from: to, to: id(1), term, body });
                }
                Outbound::Entries { to, .. } if to == id(3) => probes += 1,
                _ => {}
            }
        }
        if heartbeats > 12 || tick > 1_000 {
            break;
        }
    }
    assert_eq!(probes, 3);
}
