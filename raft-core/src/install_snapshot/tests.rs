//! Tests of sending and receiving snapshots.

use super::*;
use crate::config::{Config, Restored};
use crate::configuration::{Configuration, Member};
use crate::interface::{Event, Ready};
use crate::message::Message;
use crate::types::{Boot, Entry, EntryId, EntryKind, Incarnation, Index, LogTime, NodeId, Term};
use bytes::Bytes;

const LIMITS: ChunkLimits = ChunkLimits { bytes_max: 10, inflight_max: 30 };
const START: Baseline = Baseline { appended_bytes: 7, log_start: Index(2) };

fn snapshot_id(index: u64, length: u64) -> SnapshotId {
    SnapshotId { last: EntryId::new(Term(1), Index(index)), length, checksum: 7 }
}

fn offsets(sending: &mut Sending) -> [Option<u64>; 4] {
    [(); 4].map(|()| sending.next_chunk(LIMITS).map(|(_, offset)| offset))
}

#[test]
fn the_first_chunk_goes_alone_and_a_window_follows_its_answer() {
    let mut sending = Sending::new(START);
    assert_eq!(sending.next_chunk(LIMITS), Some((None, 0)));
    assert_eq!(sending.next_chunk(LIMITS), None, "one question");
    let snapshot = snapshot_id(5, 100);
    assert!(sending.received(snapshot, 10));
    assert_eq!(offsets(&mut sending), [Some(10), Some(20), Some(30), None]);
    assert!(sending.received(snapshot, 25), "its chunks were cut otherwise");
    assert_eq!(offsets(&mut sending), [Some(40), None, None, None]);
    assert!(sending.received(snapshot, 96));
    assert_eq!(offsets(&mut sending), [Some(96), None, None, None]);
}

#[test]
fn a_follower_gets_only_the_part_it_lacks() {
    let mut sending = Sending::new(START);
    sending.next_chunk(LIMITS);
    sending.received(snapshot_id(5, 100), 95);
    assert_eq!(sending.next_chunk(LIMITS), Some((Some(snapshot_id(5, 100)), 95)));
    assert_eq!(sending.next_chunk(LIMITS), None);
}

#[test]
fn repeats_to_a_silent_follower_become_rarer() {
    let mut sending = Sending::new(START);
    let mut sent = [0; 6];
    for place in &mut sent {
        while sending.next_chunk(LIMITS).is_none() {
            sending.tick(3, LIMITS);
            *place += 1;
        }
    }
    assert_eq!(sent, [0, 3, 6, 12, 24, 48]);
}

#[test]
fn the_wait_between_repeats_does_not_grow_while_the_follower_answers() {
    let mut sending = Sending::new(START);
    sending.received(snapshot_id(5, 100), 10);
    assert_eq!(offsets(&mut sending), [Some(10), Some(20), Some(30), None]);
    for _ in 0..9 {
        sending.answered();
        (0..2).for_each(|_| sending.tick(3, LIMITS));
        assert_eq!(sending.next_chunk(LIMITS), None, "too early");
        sending.tick(3, LIMITS);
        assert_eq!(offsets(&mut sending), [Some(10), None, None, None], "one, and not all");
    }
    sending.received(snapshot_id(5, 100), 20);
    assert_eq!(offsets(&mut sending), [Some(20), Some(30), Some(40), None]);
}

#[test]
fn a_follower_that_is_slow_gets_few_chunks_twice() {
    let mut sending = Sending::new(START);
    sending.next_chunk(LIMITS);
    let mut repeats = 0;
    for has in (0..100).step_by(10) {
        sending.received(snapshot_id(5, 100), has);
        let mut sent = offsets(&mut sending);
        // Each chunk takes more than two election time-outs, and heartbeats are answered.
        for _ in 0..7 {
            sending.answered();
            sending.tick(3, LIMITS);
            sent = offsets(&mut sending);
            repeats += usize::from(sent[0].is_some());
        }
        assert_eq!(sent, [None; 4]);
    }
    assert_eq!(repeats, 2, "only until its time is known");
}

#[test]
fn after_a_cut_a_lost_chunk_is_soon_repeated() {
    let mut sending = Sending::new(START);
    sending.received(snapshot_id(5, 100), 10);
    (0..100).for_each(|_| sending.tick(3, LIMITS));
    sending.received(snapshot_id(5, 100), 20);
    assert_eq!(offsets(&mut sending)[0], Some(20));
    (0..8).for_each(|_| sending.tick(3, LIMITS));
    assert_eq!(offsets(&mut sending)[0], Some(20), "a cut does not count as slowness");
}

#[test]
fn a_chunk_held_back_here_is_not_repeated() {
    let mut sending = Sending::new(START);
    sending.received(snapshot_id(5, 100), 10);
    assert_eq!(offsets(&mut sending), [Some(10), Some(20), Some(30), None]);
    for _ in 0..50 {
        sending.held_back();
        sending.tick(3, LIMITS);
        assert_eq!(sending.next_chunk(LIMITS), None);
    }
    (0..2).for_each(|_| sending.tick(3, LIMITS));
    assert_eq!(sending.next_chunk(LIMITS), Some((Some(snapshot_id(5, 100)), 10)), "it may be lost");
}

#[test]
fn a_follower_that_lost_chunks_gets_them_again() {
    let mut sending = Sending::new(START);
    sending.received(snapshot_id(5, 100), 90);
    assert_eq!(offsets(&mut sending), [Some(90), None, None, None]);
    assert!(sending.received(snapshot_id(5, 100), 0));
    assert_eq!(offsets(&mut sending)[0], Some(0));
    assert!(!sending.received(snapshot_id(4, 80), 80), "of an older snapshot");
    assert!(sending.received(snapshot_id(6, 50), 0), "of a newer one, since the older is gone");
    assert_eq!(sending.next_chunk(LIMITS), Some((Some(snapshot_id(6, 50)), 0)));
}

#[test]
fn a_follower_may_change_from_another_leaders_bytes_to_ours() {
    let mut sending = Sending::new(START);
    sending.next_chunk(LIMITS);
    assert!(sending.received(snapshot_id(5, 100), 10), "what it had of the last leader's");
    assert!(sending.received(snapshot_id(5, 90), 20), "it has begun anew, with ours");
    assert_eq!(sending.next_chunk(LIMITS), Some((Some(snapshot_id(5, 90)), 20)));
}

#[test]
fn a_follower_that_has_everything_gets_the_last_chunk_again() {
    let mut sending = Sending::new(START);
    sending.received(snapshot_id(5, 95), 95);
    assert_eq!(sending.next_chunk(LIMITS), None);
    (0..3).for_each(|_| sending.tick(3, LIMITS));
    assert_eq!(sending.next_chunk(LIMITS), Some((Some(snapshot_id(5, 95)), 85)));
    assert_eq!(sending.next_chunk(LIMITS), None);
}

#[test]
fn an_empty_snapshot_is_offered_until_it_is_installed() {
    let mut sending = Sending::new(START);
    for _ in 0..3 {
        let offered = (0..50).any(|_| {
            sending.tick(3, LIMITS);
            sending.next_chunk(LIMITS) == Some((None, 0))
        });
        assert!(offered);
        assert!(!sending.received(snapshot_id(5, 0), 0), "there is nothing to go on with");
    }
}

#[test]
fn the_log_is_kept_while_the_follower_answers_within_a_bound() {
    let mut sending = Sending::new(START);
    let needs = |sending: &Sending| sending.needs_log_after(3, 107, 100);
    assert_eq!(needs(&sending), Some(Index(2)), "whichever snapshot it will take");
    sending.received(snapshot_id(5, 95), 10);
    for _ in 0..3 {
        (0..48).for_each(|_| sending.tick(3, LIMITS));
        assert_eq!(needs(&sending), Some(Index(5)));
        sending.answered();
    }
    assert_eq!(sending.needs_log_after(3, 108, 100), None, "too much was appended");
    (0..49).for_each(|_| sending.tick(3, LIMITS));
    assert_eq!(needs(&sending), None, "it is silent");
}

fn id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

fn configuration() -> Configuration {
    Configuration::new((1..=3).map(|node| Member { id: id(node), info: Bytes::new() }))
}

fn say(raft: &mut Raft, body: Body) {
    let (from, to, term) = (id(2), id(1), Term(5));
    raft.handle(Event::Message(Message { from, to, term, body }));
}

/// A follower of member 2 with entries 1 to 4. It knows that the first is committed.
fn follower() -> Raft {
    let config = Config { snapshot_inflight_bytes_max: 4, ..Config::new(id(1), Boot(1), 1) };
    let mut raft = Raft::new(config, Restored::default()).unwrap();
    raft.handle(Event::Form(configuration()));
    append(&mut raft, 1, 4, 1);
    _ = done(&mut raft);
    raft
}

/// Entries of term 3 after `prev` up to `last` arrive from the leader of term 5.
fn append(raft: &mut Raft, prev: u64, last: u64, commit: u64) {
    let at = |index| EntryId::new(Term(if index == 1 { 1 } else { 3 }), Index(index));
    let data = Bytes::new();
    let entry = |index| Entry {
        id: at(index),
        time: LogTime(0),
        kind: EntryKind::Command,
        data: data.clone(),
    };
    let entries = (prev + 1..=last).map(entry).collect();
    say(raft, Body::Append { prev: at(prev), entries, commit: Index(commit) });
}

/// What the core asks for. Writes are durable at once.
fn done(raft: &mut Raft) -> Ready {
    let ready = raft.ready();
    if let Some(persist) = &ready.persist {
        raft.handle(Event::Persisted(persist.number));
    }
    ready
}

fn chunk(last: u64, length: u64, offset: u64, bytes: usize) -> Chunk {
    let meta = SnapshotMeta {
        last: EntryId::new(Term(3), Index(last)),
        configuration: configuration(),
        configuration_index: Index(1),
        ..SnapshotMeta::default()
    };
    let data = alloc::vec![7; bytes].into();
    Chunk { meta, length, checksum: 1, offset, data }
}

fn receive(raft: &mut Raft, chunk: Chunk) {
    say(raft, Body::Snapshot(chunk.into()));
}

fn stored(raft: &mut Raft, of: &Chunk, stored: Option<u64>) {
    raft.handle(Event::Stored { snapshot: of.id(), stored });
}

#[test]
fn only_the_new_part_of_a_chunk_is_taken_and_only_while_the_disk_keeps_up() {
    let mut receiving = Receiving::begin(&chunk(9, 100, 0, 0), Term(5));
    let mut take = |offset, bytes| {
        let taken = receiving.take(chunk(9, 100, offset, bytes), 10);
        taken.map(|chunk| (chunk.offset, chunk.end()))
    };
    assert_eq!(take(0, 20), Some((0, 20)), "the first may be larger");
    assert_eq!(take(0, 20), None, "there is nothing new in it");
    assert_eq!(take(20, 1), None, "20 bytes wait");
    receiving.stored = Some(16);
    let mut take = |offset, bytes| {
        let taken = receiving.take(chunk(9, 100, offset, bytes), 10);
        taken.map(|chunk| (chunk.offset, chunk.end()))
    };
    assert_eq!(take(18, 9), None, "11 would wait");
    assert_eq!(take(18, 8), Some((20, 26)));
    assert_eq!(take(27, 1), None, "a gap");
}

#[test]
fn a_log_that_matches_needs_no_snapshot() {
    let mut raft = follower();
    receive(&mut raft, chunk(9, 8, 0, 4));
    assert_eq!(done(&mut raft).chunks.len(), 1);
    append(&mut raft, 4, 9, 1);
    receive(&mut raft, chunk(9, 8, 0, 4));
    let ready = done(&mut raft);
    assert_eq!((ready.chunks.len(), raft.status().committed), (0, Index(9)));
    let then = ready.persist.map(|persist| persist.then).unwrap_or_default();
    assert_eq!(then.last().map(|m| m.body.clone()), Some(Body::Appended { matched: Index(9) }));
    assert_eq!(raft.core.receiving, None);
}

#[test]
fn a_log_that_catches_up_during_a_transfer_is_kept() {
    // The log holds the snapshot's last entry, the second time as a committed one.
    for (commit, committed) in [(1, 9), (11, 11)] {
        let mut raft = follower();
        let whole = chunk(9, 4, 0, 4);
        receive(&mut raft, whole.clone());
        append(&mut raft, 4, 12, commit);
        _ = done(&mut raft);
        stored(&mut raft, &whole, Some(4));
        let persist = done(&mut raft).persist.expect("an answer");
        assert_eq!((persist.snapshot, persist.compact), (None, None));
        let status = raft.status();
        assert_eq!((status.last.index, status.committed), (Index(12), Index(committed)));
    }
}

#[test]
fn a_snapshot_completed_without_a_leader_is_installed_under_the_next_one() {
    let mut raft = follower();
    let whole = chunk(9, 4, 0, 4);
    receive(&mut raft, whole.clone());
    _ = done(&mut raft);
    for now in 0..60 {
        raft.handle(Event::Tick { now });
    }
    assert_eq!(raft.leader(), None);
    stored(&mut raft, &whole, Some(4));
    assert_eq!(raft.status().start, EntryId::ZERO);
    receive(&mut raft, whole);
    assert_eq!(raft.status().start.index, Index(9));
}

#[test]
fn impossible_reports_from_the_driver_are_ignored() {
    let mut raft = follower();
    let (first, other) = (chunk(9, 8, 0, 4), chunk(8, 8, 0, 4));
    receive(&mut raft, first.clone());
    _ = done(&mut raft);
    stored(&mut raft, &other, Some(4));
    stored(&mut raft, &first, Some(8));
    assert!(done(&mut raft).is_empty());
    assert_eq!(raft.status().start, EntryId::ZERO);
    stored(&mut raft, &other, None);
    stored(&mut raft, &first, Some(4));
    assert_eq!(done(&mut raft).send.len(), 1, "and this is answered");
}

#[test]
fn another_snapshot_begins_only_when_the_disk_is_done_with_the_chunks_before() {
    let mut raft = follower();
    let (first, other) = (chunk(9, 8, 0, 4), chunk(12, 8, 0, 4));
    receive(&mut raft, first.clone());
    assert_eq!(done(&mut raft).chunks, core::slice::from_ref(&first));
    receive(&mut raft, other.clone());
    assert!(done(&mut raft).is_empty(), "4 bytes of the first are not stored yet");
    stored(&mut raft, &first, Some(4));
    _ = done(&mut raft);
    receive(&mut raft, other.clone());
    assert_eq!(done(&mut raft).chunks, core::slice::from_ref(&other));
    // The log catches up, so this transfer is over. Its chunk is still on its way to the disk.
    append(&mut raft, 4, 12, 12);
    receive(&mut raft, other.clone());
    _ = done(&mut raft);
    assert_eq!(raft.core.receiving, None);
    let later = chunk(20, 8, 0, 4);
    receive(&mut raft, later.clone());
    assert_eq!(done(&mut raft).chunks, []);
    stored(&mut raft, &other, None);
    receive(&mut raft, later.clone());
    assert_eq!(done(&mut raft).chunks, [later]);
}

#[test]
fn pending_chunks_of_a_snapshot_that_could_not_be_stored_are_dropped() {
    let mut raft = follower();
    raft.core.config.snapshot_inflight_bytes_max = 100;
    receive(&mut raft, chunk(9, 8, 0, 4));
    _ = done(&mut raft);
    receive(&mut raft, chunk(9, 8, 4, 2));
    stored(&mut raft, &chunk(9, 8, 0, 4), None);
    assert_eq!(done(&mut raft).chunks, []);
    receive(&mut raft, chunk(9, 8, 0, 4));
    assert_eq!(done(&mut raft).chunks.len(), 1, "it comes anew");
}
