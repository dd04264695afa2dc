//! Tests of a core's memory use, measured as live heap bytes plus the size of the struct. A log of
//! ten million entries in a hundred terms must cost memory only for the terms, whether the entries
//! were restored or appended.

#[path = "../src/support/testing/peers.rs"]
mod peers;

use allocation_counter::measure;
use bytes::Bytes;
use holm_raft_core::{
    Ballot, Body, Boot, Config, Configuration, Entry, EntryId, EntryKind, HardState, Incarnation,
    Index, Input, LogTime, Member, MemberId, Message, Metadata, NodeId, Raft, RequestNumber,
    Restored, SnapshotMeta, Stored, Switch, Term,
};
use peers::poll;

const BYTES_MAX: i64 = 64 << 10;
const TERMS: u64 = 100;
const ENTRIES_PER_TERM: u64 = 100_000;
const ENTRIES: u64 = TERMS * ENTRIES_PER_TERM;
/// The number of entries in one append.
const ENTRIES_PER_APPEND: u64 = 1_000;

fn member(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node * 11))
}

fn configuration() -> Configuration {
    Configuration::new((1..=3).map(|node| Member { id: member(node), info: Bytes::new() }))
}

fn config() -> Config {
    Config { pre_vote: Switch::Off, ..Config::new(member(1), Boot(1), 7) }
}

/// Calls `run`, and returns the number of bytes that remain allocated, together with the result.
fn retained_bytes<T>(run: impl FnOnce() -> T) -> (i64, T) {
    let mut value = None;
    let information = measure(|| value = Some(run()));
    (information.bytes_current, value.expect("it ran"))
}

fn own_size() -> i64 {
    i64::try_from(size_of::<Raft>()).expect("small")
}

#[test]
fn restored_large_log_fits_in_64_kib() {
    let (bytes, raft) = retained_bytes(|| {
        let first = |term| EntryId::new(Term(term), Index((term - 1) * ENTRIES_PER_TERM + 1));
        let restored = Restored {
            hard_state: HardState { term: Term(TERMS), vote: None },
            terms: (1..=TERMS).map(first).collect(),
            last: Index(ENTRIES),
            last_time: LogTime(ENTRIES),
            configurations: vec![(Index(1), configuration())],
            snapshot: Some(SnapshotMeta::default()),
            ..Restored::default()
        };
        Raft::start(config(), Stored::new(restored, Metadata::default()))
            .expect("a good configuration")
    });
    assert_eq!(raft.status().last, EntryId::new(Term(TERMS), Index(ENTRIES)));
    println!("{bytes} bytes beside {} of its own", own_size());
    assert!(bytes + own_size() < BYTES_MAX, "{bytes} bytes");
}

#[test]
fn appended_large_log_fits_in_64_kib() {
    let (follower_bytes, mut raft) = retained_bytes(|| {
        let mut raft = Raft::start(config(), Stored::default()).expect("a good configuration");
        raft.step(Input::Form(configuration()));
        for peer in [2, 3].map(member) {
            peers::connect(&mut raft, peer);
        }
        complete_writes(&mut raft);
        follow(&mut raft);
        raft
    });
    let status = raft.status();
    assert_eq!(status.last, EntryId::new(Term(TERMS), Index(ENTRIES + 1)));
    assert_eq!((status.handed, status.start), (Index(ENTRIES + 1), EntryId::ZERO));
    let (leader_bytes, ()) = retained_bytes(|| lead(&mut raft));
    assert_eq!(raft.status().role, "leader");
    println!(
        "{follower_bytes} bytes, and {leader_bytes} more to lead, beside {} of its own",
        own_size()
    );
    assert!(follower_bytes + own_size() < BYTES_MAX, "{follower_bytes} bytes");
    assert!(
        follower_bytes + leader_bytes + own_size() < BYTES_MAX,
        "{follower_bytes} and {leader_bytes} bytes"
    );
}

/// Replicates all entries from a leader, in appends of 1,000 entries that each become durable
/// before the next.
fn follow(raft: &mut Raft) {
    let mut prev = EntryId::new(Term(1), Index(1));
    for term in (1..=TERMS).map(Term) {
        // The leader's report adds its leadership to the history, which takes memory too.
        raft.step(Input::Control { from: member(2), data: leader_report(term, prev) });

        for _ in 0..ENTRIES_PER_TERM / ENTRIES_PER_APPEND {
            let entry = |index| Entry {
                id: EntryId::new(term, Index(index)),
                time: LogTime(index),
                kind: EntryKind::Command,
                data: Bytes::from_static(b"what a client wants to have done"),
            };
            let entries = (prev.index.0 + 1..=prev.index.0 + ENTRIES_PER_APPEND).map(entry);
            let last = EntryId::new(term, Index(prev.index.0 + ENTRIES_PER_APPEND));
            let body = Body::Append { prev, entries: entries.collect(), commit: last.index };
            raft.step(Input::Message(Message { from: member(2), to: member(1), term, body }));
            complete_writes(raft);
            prev = last;
        }
    }
}

/// Returns the report of member 2 as the new leader of `term`, whose first entry follows `prev`.
fn leader_report(term: Term, prev: EntryId) -> Bytes {
    let header = [peers::REPORT_VERSION, 0, member(2).incarnation.0, 0, 0, 1];
    let first = prev.index.next();
    let position = [term.0, first.0, term.0, 2, term.0, first.0];
    let no_commit_or_bounds = [0; 3];

    // The first term has no election.
    let history =
        if term == prev.term { &[0][..] } else { &[1, term.0, 7, prev.term.0, prev.index.0] };
    peers::encode(&[&header[..], &position, &no_commit_or_bounds, history].concat())
}

/// Makes the member leader, and fills its in-flight windows with proposals.
fn lead(raft: &mut Raft) {
    for now in 0..60 {
        raft.step(Input::Tick { now });
    }
    complete_writes(raft);
    let (from, to, term) = (member(2), member(1), raft.status().term);
    peers::deliver(raft, Message { from, to, term, body: Body::Voted(Ballot::Granted) });
    complete_writes(raft);
    let body = Body::Appended { matched: Index(ENTRIES + 1) };
    for from in [2, 3].map(member) {
        peers::deliver(raft, Message { from, to, term, body: body.clone() });
    }
    for number in (1..=200).map(RequestNumber) {
        raft.step(Input::Propose { number, data: Bytes::from_static(b"one more") });
        complete_writes(raft);
    }
}

/// Executes the core's work with a disk that completes writes immediately and stores nothing.
fn complete_writes(raft: &mut Raft) {
    loop {
        let output = poll(raft);
        if output.is_empty() {
            break;
        }
        if output.metadata.is_some() {
            raft.step(Input::MetadataSaved);
        }
        if let Some(persist) = output.persist {
            raft.step(Input::Persisted(persist.number));
        }
    }
}
