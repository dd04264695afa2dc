//! Tests of the deprecated calls.

use crate::testing::peers::{self, poll};
use crate::testing::timed::id;
use crate::*;
use bytes::Bytes;
use std::{format, vec};

const NUMBER: RequestNumber = RequestNumber(7);
const CONFIG: Config = Config::new(id(1), Boot(1), 1);
const FIRST: EntryId = EntryId::new(Term(1), Index(1));

fn member(node: u64) -> Member {
    Member { id: id(node), info: Bytes::new() }
}

/// The log of a new cluster of three.
fn log() -> Restored {
    Restored {
        hard_state: HardState { term: Term(1), vote: None },
        terms: vec![FIRST],
        last: FIRST.index,
        configurations: vec![(FIRST.index, Configuration::new([1, 2, 3].map(member)))],
        ..Restored::default()
    }
}

fn receive(raft: &mut Raft, from: u64, body: Body) {
    raft.handle(Event::Message(Message { from: id(from), to: id(1), term: Term(2), body }));
    while let Some(persist) = raft.ready().persist {
        raft.handle(Event::Persisted(persist.number));
    }
}

/// Campaigns with the support of member 2. Returns whether the member has committed as leader.
fn campaign(raft: &mut Raft) -> bool {
    raft.set_election_timeout(1);
    raft.handle(Event::Tick { now: 1 });
    receive(raft, 2, Body::PreVoted(Ballot::Granted));
    receive(raft, 2, Body::Voted(Ballot::Granted));
    receive(raft, 2, Body::Appended { matched: Index(2) });
    raft.status().committed == Index(2)
}

/// A leader that exchanges reports with member 2.
fn leader() -> Raft {
    let mut raft = Raft::new(CONFIG, log()).unwrap();
    raft.exchange_reports(&[]);
    peers::connect(&mut raft, id(2));
    assert!(campaign(&mut raft));
    raft
}

/// Asserts that `call` changes the core, in the same way as `input`.
#[track_caller]
fn assert_forwards(raft: &Raft, call: impl FnOnce(&mut Raft), input: Input) {
    let mut actual = raft.clone();
    call(&mut actual);
    let mut expected = raft.clone();
    expected.step(input);

    // Some inputs also schedule a search for work, which a poll completes.
    let mut unchanged = raft.clone();
    let actual = (poll(&mut actual), actual);
    assert_eq!(actual, (poll(&mut expected), expected));
    assert_ne!(actual, (poll(&mut unchanged), unchanged));
}

#[test]
fn only_released_constructor_elects_without_connections() {
    assert!(campaign(&mut Raft::new(CONFIG, log()).unwrap()));
    assert!(!campaign(&mut Raft::start(CONFIG, Stored::new(log(), Metadata::default())).unwrap()));
}

#[test]
fn released_constructor_promises_only_on_request() {
    for (recorded_millis, promised) in [(None, None), (Some(50), Some(50))] {
        let mut raft = Raft::new(CONFIG, log()).unwrap();
        if let Some(millis) = recorded_millis {
            raft.exchange_promises(millis);
        }
        assert_eq!(raft.keeps_earlier_promise(), promised.is_some());

        let body = Body::Heartbeat { round: 1 << 48 | 1, commit: Index(0) };
        raft.handle(Event::Message(Message { from: id(2), to: id(1), term: Term(1), body }));
        let [Outbound::Message(Message { body: Body::HeartbeatAck { round }, .. })] =
            raft.ready().send[..]
        else {
            panic!("one response")
        };
        assert_eq!(probe::stated_promise(round), promised);
    }
}

#[test]
fn ready_leaves_reports_and_history() {
    let mut raft = leader();
    assert!(raft.ready().is_empty() && !raft.has_ready());
    let output = poll(&mut raft.clone());

    let reports = raft.take_reports();
    assert_eq!(reports.len(), 2, "a request, and the notification of the leadership");
    assert!(reports.iter().map(|(to, report)| (id(to.0), report.encode())).eq(output.control));
    assert_eq!(raft.take_history(), Some(output.metadata.unwrap().history));
    assert_eq!((raft.take_reports(), raft.take_history()), (vec![], None));
}

#[test]
fn ready_has_the_work_of_output() {
    let mut raft = leader();
    raft.handle(Event::Propose { number: NUMBER, data: "x".into() });
    raft.handle(Event::LeaveJoint { number: RequestNumber(8) });
    assert!(raft.has_ready());
    let Output { persist, send, committed, chunks, proposals, changes, reads, .. } =
        poll(&mut raft.clone());

    let mut ready = raft.ready();
    assert!(!ready.is_empty());
    assert_eq!(ready, Ready { persist, send, committed, chunks, proposals, changes, reads });

    raft.ready_into(&mut ready);
    assert!(ready.is_empty());
}

#[test]
fn recalled_state_equals_stored_state() {
    let history = leader().take_history().unwrap();
    let lost = EntryId::new(Term(1), Index(5));
    let mut recalled = Raft::new(CONFIG, log()).unwrap();
    recalled.recall_commit(FIRST);
    recalled.recall_loss(lost);
    recalled.exchange_promises(50);
    recalled.exchange_reports(&history);
    recalled.recall_divergence();

    let metadata = Metadata { promise_millis: 50, history, has_diverged: true, rollback: None };
    let stored = Stored { log: log(), metadata, committed: vec![FIRST], lost };
    let mut started = Raft::start(CONFIG, stored).unwrap();
    assert_eq!(poll(&mut recalled), poll(&mut started));
    assert_eq!(recalled, started);
}

#[test]
fn setters_equal_their_inputs() {
    let raft = &leader();
    assert_forwards(raft, |raft| raft.set_priority(9), Input::SetPriority(9));
    assert_forwards(raft, |raft| raft.adapt_to_links(Switch::On), Input::AdaptToLinks(Switch::On));

    let input = Input::ForwardProposals(Switch::Off);
    assert_forwards(raft, |raft| raft.forward_proposals(Switch::Off), input);

    let input = Input::SetElectionTimeout { ticks: 99 };
    assert_forwards(raft, |raft| raft.set_election_timeout(99), input);

    let input = Input::SuspendPriorities { leader: NodeId(2) };
    assert_forwards(raft, |raft| raft.suspend_priorities(NodeId(2)), input);

    for expected in [None, Some(Index(9))] {
        let input = Input::AddWitness { number: NUMBER, expected, member: member(4) };
        assert_forwards(raft, |raft| raft.add_witness(NUMBER, expected, member(4)), input);
    }
}

#[test]
fn news_of_peers_equals_its_inputs() {
    let raft = &leader();
    assert_forwards(raft, |raft| raft.peer_connected(id(3)), Input::Connected(id(3)));
    assert_forwards(raft, |raft| raft.peer_disconnected(id(2)), Input::Disconnected(id(2)));

    let links = [(NodeId(2), PeerLink::default())];
    assert_forwards(raft, |raft| raft.set_links(links), Input::Links(links.into()));

    let announcement = Some(raft.announcement());
    let input = Input::Announcement { from: NodeId(2), announcement };
    assert_forwards(raft, |raft| raft.set_announcement(NodeId(2), announcement), input);

    let input = Input::MatchIndex { member: id(3), matched: Index(2) };
    assert_forwards(raft, |raft| raft.record_match_index(id(3), Index(2)), input);

    let mut peer = Raft::start(Config { me: id(2), ..CONFIG }, Stored::default()).unwrap();
    peer.peer_connected(id(1));
    let (_, request) = peer.take_reports().remove(0);
    let input = Input::Control { from: id(2), data: request.encode() };
    assert_forwards(raft, |raft| raft.on_report(id(2), &request), input);
}

#[test]
fn held_back_snapshot_equals_its_input() {
    let mut raft = leader();
    let start = LogStart { id: EntryId::new(Term(2), Index(2)), time: LogTime(0) };
    raft.handle(Event::Compact(start));
    receive(&mut raft, 3, Body::Rejected { prev: Index(1), hint: EntryId::ZERO });
    raft.handle(Event::Tick { now: 2 });

    let input = Input::SnapshotHeldBack { to: NodeId(3) };
    assert_forwards(&raft, |raft| raft.snapshot_held_back(NodeId(3)), input);
}

#[test]
fn events_become_inputs_with_same_name_and_fields() {
    let steps = vec![Step::Remove(NodeId(3))];
    for event in [
        Event::Tick { now: 1 },
        Event::Clock { now: 2 },
        Event::Message(Message { from: id(2), to: id(1), term: Term(3), body: Body::TimeoutNow }),
        Event::Persisted(WriteNumber(4)),
        Event::Full(Persist { number: WriteNumber(5), ..Persist::default() }),
        Event::Stored { snapshot: SnapshotId::default(), stored: Some(6) },
        Event::Propose { number: NUMBER, data: "x".into() },
        Event::Read { number: NUMBER },
        Event::ReadByLease { number: NUMBER, now: 8 },
        Event::Change { number: NUMBER, expected: Some(Index(9)), steps, leave: Leave::Asked },
        Event::LeaveJoint { number: NUMBER },
        Event::Transfer { to: NodeId(2) },
        Event::Unsent { number: NUMBER },
        Event::Forget { number: NUMBER },
        Event::Form(Configuration::new([member(1)])),
        Event::Compact(LogStart { id: FIRST, time: LogTime(10) }),
    ] {
        assert_eq!(format!("{event:?}"), format!("{:?}", Input::from(event)));
    }
}
