//! Tests of both sides of a snapshot transfer.

use super::*;
use crate::testing::peers::{self, poll};
use crate::*;
use bytes::Bytes;

const LIMITS: ChunkLimits = ChunkLimits { bytes_max: 10, inflight_max: 30 };
const START: LogPosition = LogPosition { appended_bytes: 7, log_start: Index(2) };

fn snapshot_id(index: u64, length: u64) -> SnapshotId {
    SnapshotId { last: EntryId::new(Term(1), Index(index)), length, checksum: 7 }
}

fn whole_chunk(snapshot: Option<SnapshotId>, offset: u64) -> Option<ChunkRange> {
    Some(ChunkRange { snapshot, offset, bytes_max: LIMITS.bytes_max })
}

fn offsets(sender: &mut SnapshotSender) -> [Option<u64>; 4] {
    [(); 4].map(|()| sender.next_chunk(LIMITS).map(|chunk| chunk.offset))
}

#[test]
fn sender_opens_window_after_first_response() {
    let mut sender = SnapshotSender::new(START);
    assert_eq!(sender.next_chunk(LIMITS), whole_chunk(None, 0));
    assert_eq!(sender.next_chunk(LIMITS), None, "one offer at a time");
    let snapshot = snapshot_id(5, 100);
    assert!(sender.on_received(snapshot, 10));
    assert_eq!(offsets(&mut sender), [Some(10), Some(20), Some(30), None]);
    assert!(sender.on_received(snapshot, 25), "different chunk boundaries");
    assert_eq!(offsets(&mut sender), [Some(40), None, None, None]);
    assert!(sender.on_received(snapshot, 96));
    assert_eq!(offsets(&mut sender), [Some(96), None, None, None]);
}

#[test]
fn sender_skips_stored_bytes() {
    let mut sender = SnapshotSender::new(START);
    sender.next_chunk(LIMITS);
    sender.on_received(snapshot_id(5, 100), 95);
    assert_eq!(sender.next_chunk(LIMITS), whole_chunk(Some(snapshot_id(5, 100)), 95));
    assert_eq!(sender.next_chunk(LIMITS), None);
}

#[test]
fn sender_backs_off_for_silent_follower() {
    let mut sender = SnapshotSender::new(START);
    let mut sent = [0; 6];
    for ticks in &mut sent {
        while sender.next_chunk(LIMITS).is_none() {
            sender.tick(3, LIMITS);
            *ticks += 1;
        }
    }
    assert_eq!(sent, [0, 3, 6, 12, 24, 48]);
}

#[test]
fn sender_resets_backoff_on_response() {
    let mut sender = SnapshotSender::new(START);
    sender.on_received(snapshot_id(5, 100), 10);
    assert_eq!(offsets(&mut sender), [Some(10), Some(20), Some(30), None]);
    for _ in 0..9 {
        sender.on_any_response();
        (0..2).for_each(|_| sender.tick(3, LIMITS));
        assert_eq!(sender.next_chunk(LIMITS), None, "too early");
        sender.tick(3, LIMITS);
        assert_eq!(offsets(&mut sender), [Some(10), None, None, None], "one, and not all");
    }
    sender.on_received(snapshot_id(5, 100), 20);
    assert_eq!(offsets(&mut sender), [Some(20), Some(30), Some(40), None]);
}

#[test]
fn sender_adapts_to_slow_follower() {
    let mut sender = SnapshotSender::new(START);
    sender.next_chunk(LIMITS);
    let mut repeats = 0;
    for stored_bytes in (0..100).step_by(10) {
        sender.on_received(snapshot_id(5, 100), stored_bytes);
        let mut sent = offsets(&mut sender);
        // Each chunk takes more than two election timeouts, while heartbeats get responses.
        for _ in 0..7 {
            sender.on_any_response();
            sender.tick(3, LIMITS);
            sent = offsets(&mut sender);
            repeats += usize::from(sent[0].is_some());
        }
        assert_eq!(sent, [None; 4]);
    }
    assert_eq!(repeats, 2, "only until the latency is known");
}

#[test]
fn sender_retransmits_soon_after_partition() {
    let mut sender = SnapshotSender::new(START);
    sender.on_received(snapshot_id(5, 100), 10);
    (0..100).for_each(|_| sender.tick(3, LIMITS));
    sender.on_received(snapshot_id(5, 100), 20);
    assert_eq!(offsets(&mut sender)[0], Some(20));
    (0..8).for_each(|_| sender.tick(3, LIMITS));
    assert_eq!(offsets(&mut sender)[0], Some(20), "a partition does not count as slowness");
}

#[test]
fn sender_retransmits_soon_after_full_disk() {
    let mut sender = SnapshotSender::new(START);
    for _ in 0..100 {
        sender.on_any_response();
        sender.tick(3, LIMITS);
    }
    sender.on_received(snapshot_id(5, 100), 10);
    assert_eq!(offsets(&mut sender), [Some(10), Some(20), Some(30), None]);
    (0..12).for_each(|_| sender.tick(3, LIMITS));
    assert_eq!(offsets(&mut sender)[0], Some(10));
}

#[test]
fn lost_responses_do_not_raise_the_timeout() {
    let mut sender = SnapshotSender::new(START);
    for stored_bytes in [10, 20, 30] {
        sender.on_received(snapshot_id(5, 100), stored_bytes);
        offsets(&mut sender);
        (0..15).for_each(|_| sender.tick(15, LIMITS));
        assert_eq!(offsets(&mut sender)[0], Some(stored_bytes));
    }
}

#[test]
fn lost_chunks_on_long_link_do_not_raise_the_timeout() {
    const ELECTION_TICKS: u32 = 15;
    const ROUND_TRIP_TICKS: u32 = 6;
    let wait = |sender: &mut SnapshotSender, ticks: u32| {
        for _ in 0..ticks {
            sender.on_any_response();
            sender.tick(ELECTION_TICKS, LIMITS);
        }
    };

    let snapshot = snapshot_id(5, 100);
    let mut sender = SnapshotSender::new(START);
    sender.on_received(snapshot, 10);

    for _ in 0..3 {
        // The whole window is lost.
        offsets(&mut sender);
        wait(&mut sender, ELECTION_TICKS);

        let chunk = sender.next_chunk(LIMITS).expect("a retransmission");
        wait(&mut sender, ROUND_TRIP_TICKS);
        assert!(sender.on_received(snapshot, chunk.offset + chunk.bytes_max));
    }
}

#[test]
fn sender_does_not_retransmit_queued_chunk() {
    let mut sender = SnapshotSender::new(START);
    sender.on_received(snapshot_id(5, 100), 10);
    assert_eq!(offsets(&mut sender), [Some(10), Some(20), Some(30), None]);
    for _ in 0..50 {
        sender.on_backpressure();
        sender.tick(3, LIMITS);
        assert_eq!(sender.next_chunk(LIMITS), None);
    }
    (0..2).for_each(|_| sender.tick(3, LIMITS));
    let half_chunk = ChunkRange { snapshot: Some(snapshot_id(5, 100)), offset: 10, bytes_max: 5 };
    assert_eq!(sender.next_chunk(LIMITS), Some(half_chunk), "it may be lost");
}

#[test]
fn sender_resends_lost_chunks() {
    let mut sender = SnapshotSender::new(START);
    sender.on_received(snapshot_id(5, 100), 90);
    assert_eq!(offsets(&mut sender), [Some(90), None, None, None]);
    assert!(sender.on_received(snapshot_id(5, 100), 0));
    assert_eq!(offsets(&mut sender)[0], Some(0));
    assert!(!sender.on_received(snapshot_id(4, 80), 80), "of an older snapshot");
    assert!(sender.on_received(snapshot_id(6, 50), 0), "of a newer one, since the older is gone");
    assert_eq!(sender.next_chunk(LIMITS), whole_chunk(Some(snapshot_id(6, 50)), 0));
}

#[test]
fn sender_accepts_switch_of_snapshot() {
    let mut sender = SnapshotSender::new(START);
    sender.next_chunk(LIMITS);
    assert!(sender.on_received(snapshot_id(5, 100), 10), "the previous leader's snapshot");
    assert!(sender.on_received(snapshot_id(5, 90), 20), "restarted with this leader's snapshot");
    assert_eq!(sender.next_chunk(LIMITS), whole_chunk(Some(snapshot_id(5, 90)), 20));
}

#[test]
fn sender_repeats_last_chunk_when_complete() {
    let mut sender = SnapshotSender::new(START);
    sender.on_received(snapshot_id(5, 95), 95);
    assert_eq!(sender.next_chunk(LIMITS), None);
    (0..3).for_each(|_| sender.tick(3, LIMITS));
    assert_eq!(sender.next_chunk(LIMITS), whole_chunk(Some(snapshot_id(5, 95)), 85));
    assert_eq!(sender.next_chunk(LIMITS), None);
}

#[test]
fn sender_repeats_offer_of_empty_snapshot() {
    let mut sender = SnapshotSender::new(START);
    for _ in 0..3 {
        let offered = (0..50).any(|_| {
            sender.tick(3, LIMITS);
            sender.next_chunk(LIMITS) == whole_chunk(None, 0)
        });
        assert!(offered);
        assert!(!sender.on_received(snapshot_id(5, 0), 0), "there is no next chunk");
    }
}

#[test]
fn sender_retains_log_within_limits() {
    let mut sender = SnapshotSender::new(START);
    let needed_index = |sender: &SnapshotSender| sender.needs_log_after(3, 107, 100);
    assert_eq!(needed_index(&sender), Some(Index(2)), "enough for any snapshot");
    sender.on_received(snapshot_id(5, 95), 10);
    for _ in 0..3 {
        (0..48).for_each(|_| sender.tick(3, LIMITS));
        assert_eq!(needed_index(&sender), Some(Index(5)));
        sender.on_any_response();
    }
    assert_eq!(sender.needs_log_after(3, 108, 100), None, "too much was appended");
    (0..49).for_each(|_| sender.tick(3, LIMITS));
    assert_eq!(needed_index(&sender), None, "the follower is silent");
}

fn id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

fn configuration() -> Configuration {
    Configuration::new((1..=3).map(|node| Member { id: id(node), info: Bytes::new() }))
}

fn deliver(raft: &mut Raft, body: Body) {
    let (from, to, term) = (id(2), id(1), Term(5));
    peers::deliver(raft, Message { from, to, term, body });
}

/// Returns a follower of member 2 with entries 1 to 4, of which entry 1 is committed.
fn follower() -> Raft {
    let config = Config { snapshot_inflight_bytes_max: 4, ..Config::new(id(1), Boot(1), 1) };
    let mut raft = Raft::start(config, Stored::default()).unwrap();
    raft.step(Input::Form(configuration()));
    append(&mut raft, 1, 4, 1);
    _ = run_output(&mut raft);
    raft
}

/// Delivers an append from the leader of term 5 with the entries `prev + 1..=last` of term 3.
fn append(raft: &mut Raft, prev: u64, last: u64, commit: u64) {
    let entry_id = |index| EntryId::new(Term(if index == 1 { 1 } else { 3 }), Index(index));
    let data = Bytes::new();
    let entry = |index| Entry {
        id: entry_id(index),
        time: LogTime(0),
        kind: EntryKind::Command,
        data: data.clone(),
    };
    let entries = (prev + 1..=last).map(entry).collect();
    deliver(raft, Body::Append { prev: entry_id(prev), entries, commit: Index(commit) });
}

/// Returns the core's next `Output`, and acknowledges its write immediately.
fn run_output(raft: &mut Raft) -> Output {
    let output = poll(raft);
    if let Some(persist) = &output.persist {
        raft.step(Input::Persisted(persist.number));
    }
    output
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
    deliver(raft, Body::Snapshot(chunk.into()));
}

fn stored(raft: &mut Raft, chunk: &Chunk, stored: Option<u64>) {
    raft.step(Input::Stored { snapshot: chunk.id(), stored });
}

#[test]
fn receiver_accepts_new_bytes_within_window() {
    let mut receiver = SnapshotReceiver::begin(&chunk(9, 100, 0, 0), Term(5));
    let mut accept = |offset, bytes| {
        let accepted = receiver.accept(chunk(9, 100, offset, bytes), 10);
        accepted.map(|chunk| (chunk.offset, chunk.end()))
    };
    assert_eq!(accept(0, 20), Some((0, 20)), "the first may be larger");
    assert_eq!(accept(0, 20), None, "there is nothing new in it");
    assert_eq!(accept(20, 1), None, "20 bytes wait");
    receiver.stored = Some(16);
    let mut accept = |offset, bytes| {
        let accepted = receiver.accept(chunk(9, 100, offset, bytes), 10);
        accepted.map(|chunk| (chunk.offset, chunk.end()))
    };
    assert_eq!(accept(18, 9), None, "11 would wait");
    assert_eq!(accept(18, 8), Some((20, 26)));
    assert_eq!(accept(27, 1), None, "a gap");
}

#[test]
fn matching_log_skips_snapshot() {
    let mut raft = follower();
    receive(&mut raft, chunk(9, 8, 0, 4));
    assert_eq!(run_output(&mut raft).chunks.len(), 1);
    append(&mut raft, 4, 9, 1);
    receive(&mut raft, chunk(9, 8, 0, 4));
    let output = run_output(&mut raft);
    assert_eq!((output.chunks.len(), raft.status().committed), (0, Index(9)));
    let then = output.persist.map(|persist| persist.then).unwrap_or_default();
    assert_eq!(then.last().map(|m| m.body.clone()), Some(Body::Appended { matched: Index(9) }));
    assert_eq!(raft.core.snapshot_receiver, None);
}

#[test]
fn log_caught_up_during_transfer_is_kept() {
    // The log holds the snapshot's last entry, the second time as a committed one.
    for (commit, committed) in [(1, 9), (11, 11)] {
        let mut raft = follower();
        let only_chunk = chunk(9, 4, 0, 4);
        receive(&mut raft, only_chunk.clone());
        append(&mut raft, 4, 12, commit);
        _ = run_output(&mut raft);
        stored(&mut raft, &only_chunk, Some(4));
        let persist = run_output(&mut raft).persist.expect("an answer");
        assert_eq!((persist.snapshot, persist.compact), (None, None));
        let status = raft.status();
        assert_eq!((status.last.index, status.committed), (Index(12), Index(committed)));
    }
}

#[test]
fn complete_snapshot_is_installed_at_any_next_offer() {
    let only_chunk = chunk(9, 4, 0, 4);
    for offer in [only_chunk.clone(), chunk(9, 8, 0, 4), chunk(8, 8, 0, 4), chunk(12, 8, 0, 4)] {
        let mut raft = follower();
        receive(&mut raft, only_chunk.clone());
        _ = run_output(&mut raft);
        for now in 0..60 {
            raft.step(Input::Tick { now });
        }
        assert_eq!(raft.leader(), None);
        stored(&mut raft, &only_chunk, Some(4));
        assert_eq!(raft.status().start, EntryId::ZERO);
        receive(&mut raft, offer);
        assert_eq!(raft.status().start.index, Index(9));
    }
}

#[test]
fn invalid_stored_reports_are_ignored() {
    let mut raft = follower();
    let (first, other) = (chunk(9, 8, 0, 4), chunk(8, 8, 0, 4));
    receive(&mut raft, first.clone());
    _ = run_output(&mut raft);
    stored(&mut raft, &other, Some(4));
    stored(&mut raft, &first, Some(8));
    assert!(run_output(&mut raft).is_empty());
    assert_eq!(raft.status().start, EntryId::ZERO);
    stored(&mut raft, &other, None);
    stored(&mut raft, &first, Some(4));
    assert_eq!(run_output(&mut raft).send.len(), 1, "and this is answered");
}

#[test]
fn new_snapshot_waits_for_pending_chunks() {
    let mut raft = follower();
    let (first, other) = (chunk(9, 8, 0, 4), chunk(12, 8, 0, 4));
    receive(&mut raft, first.clone());
    assert_eq!(run_output(&mut raft).chunks, core::slice::from_ref(&first));
    receive(&mut raft, other.clone());
    assert!(run_output(&mut raft).is_empty(), "4 bytes of the first are not stored yet");
    stored(&mut raft, &first, Some(4));
    _ = run_output(&mut raft);
    receive(&mut raft, other.clone());
    assert_eq!(run_output(&mut raft).chunks, core::slice::from_ref(&other));
    // The log catches up, which ends this transfer. The transfer's chunk is still waiting for
    // the disk.
    append(&mut raft, 4, 12, 12);
    receive(&mut raft, other.clone());
    _ = run_output(&mut raft);
    assert_eq!(raft.core.snapshot_receiver, None);
    let later = chunk(20, 8, 0, 4);
    receive(&mut raft, later.clone());
    assert_eq!(run_output(&mut raft).chunks, []);
    stored(&mut raft, &other, None);
    receive(&mut raft, later.clone());
    assert_eq!(run_output(&mut raft).chunks, [later]);
}

#[test]
fn failed_store_drops_pending_chunks() {
    let mut raft = follower();
    raft.core.config.snapshot_inflight_bytes_max = 100;
    receive(&mut raft, chunk(9, 8, 0, 4));
    _ = run_output(&mut raft);
    receive(&mut raft, chunk(9, 8, 4, 2));
    stored(&mut raft, &chunk(9, 8, 0, 4), None);
    assert_eq!(run_output(&mut raft).chunks, []);
    receive(&mut raft, chunk(9, 8, 0, 4));
    assert_eq!(run_output(&mut raft).chunks.len(), 1, "the transfer restarts");
}
