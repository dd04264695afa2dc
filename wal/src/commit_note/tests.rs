//! Tests of the note's format and its commit index. `fuzzing/salvage.rs` tests the sync point.

use super::slots::{COMMIT_BYTES, NAME};
use super::*;
use crate::disk::sim::SimDisk;
use holm_raft_core::{HardState, Incarnation, Index, MemberId, NodeId, Term};

fn id(index: u64) -> EntryId {
    EntryId::new(Term(3), Index(index))
}

fn note(disk: &SimDisk, numbers: std::ops::RangeInclusive<u64>) {
    let note = CommitNote::open(disk.attach(), Identity::default());
    for number in numbers {
        note.job(id(number)).expect("none is under way")().expect("it always succeeds");
    }
}

fn found(disk: &SimDisk) -> Vec<u64> {
    let note = CommitNote::open(disk.attach(), Identity::default());
    note.found().iter().map(|last| last.index.0).collect()
}

#[test]
fn a_killed_process_leaves_the_last_note_and_a_restart_writes_over_the_older_one() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    assert_eq!(found(&disk), []);
    note(&disk, 5..=7);
    disk.kill();
    assert_eq!(found(&disk), [7, 6]);
    note(&disk, 8..=8);
    assert_eq!(found(&disk), [8, 7]);
}

#[test]
fn after_a_power_cut_a_note_is_an_earlier_one_or_none() {
    for seed in 0..200 {
        let disk = SimDisk::new(seed, SimDisk::at_once());
        note(&disk, 1..=9);
        disk.power_cut();
        let found = found(&disk);
        assert!(found.iter().all(|index| (1..=9).contains(index)), "{found:?}");
    }
}

#[test]
fn what_rots_or_is_of_another_member_says_nothing() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    note(&disk, 5..=6);
    let other = Identity { cluster: [1; 16], ..Identity::default() };
    assert_eq!(CommitNote::open(disk.attach(), other).found(), []);
    for byte in 0..COMMIT_BYTES {
        disk.flip(NAME, byte, 1);
        assert_eq!(found(&disk), [6], "byte {byte}");
        disk.flip(NAME, byte, 1);
    }
}

#[test]
fn one_job_is_under_way_at_a_time_and_one_that_is_dropped_ends() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    let note = CommitNote::open(disk.attach(), Identity::default());
    let job = note.job(id(1)).expect("none is under way");
    assert!(note.job(id(2)).is_none());
    drop(job);
    assert!(note.job(id(2)).is_some());
    disk.set_capacity(0);
    note.job(id(3)).expect("the last was dropped")().expect("it always succeeds");
    assert_eq!(found(&disk), []);
}

#[test]
fn slot_of_version_1_has_the_documented_bytes() {
    let golden = [
        "484f4c4d434f4d4d01000000fc7c11ff09000000000000000300000000000000484f4c4d53594e43",
        "010000000517afd70707070707070707070707070707070701000000000000000200000000000000",
        "00100000000000000300000000000000010000000000000001000000000000000200000000000000",
        "0a000000000000000300000000000000060000000000000002000000000000000500000000000000",
    ];
    let member = MemberId::new(NodeId(1), Incarnation(2));
    let hard_state = HardState { term: Term(3), vote: Some(member) };
    let lost = EntryId::new(Term(2), Index(6));
    let sync_point =
        Some(SyncPoint { position: 4096, hard_state, last: id(10), lost, configuration: Index(5) });
    let slot = Note { committed: id(9), sync_point }.encode(&Identity { cluster: [7; 16], member });
    assert_eq!(slot.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), golden.concat());
}
