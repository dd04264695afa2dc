//! The log without a Raft core: its own sync point, its calls by index, and misuse.

use crate::{OPTIONS, append_durably, command, directory};
use holm_raft_core::{HardState, Index, Term};
use holm_wal::{Batch, CommitHint, Error, Identity, Options, SimDisk, Wal};

const SEGMENT: &str = "segment-00000001.wal";

fn log_of_three(seed: u64) -> (SimDisk, Wal) {
    let disk = SimDisk::new(seed, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).unwrap();
    append_durably(&mut wal, &[1, 2, 3].map(|index| command(index, 8)));
    (disk, wal)
}

fn last_byte(wal: &Wal) -> usize {
    usize::try_from(wal.bytes() - 1).unwrap()
}

#[test]
fn close_protects_every_record_across_power_cut() {
    for seed in 0..20 {
        let (disk, mut wal) = log_of_three(seed);
        wal.append(&Batch { entries: &[command(4, 8)], ..Batch::default() }).unwrap();
        let offset = last_byte(&wal);
        wal.close().unwrap();

        disk.power_cut();
        disk.flip(SEGMENT, offset, 1);
        assert!(matches!(Wal::open(disk.attach(), OPTIONS), Err(Error::Damaged { .. })));
    }
}

#[test]
fn commit_hint_and_sync_point_keep_each_other() {
    let (disk, mut wal) = log_of_three(1);
    let hint = CommitHint::open(disk.attach(), Identity::default());
    let commit = |index| hint.job(command(index, 0).id).unwrap()().unwrap();

    commit(1);
    append_durably(&mut wal, &[command(4, 8)]);
    append_durably(&mut wal, &[command(5, 8)]);
    assert_eq!(CommitHint::for_wal(&wal).unwrap().committed_entries(), [command(1, 0).id]);

    commit(2);
    commit(3);
    disk.flip(SEGMENT, last_byte(&wal), 1);
    assert!(matches!(Wal::open(disk.attach(), OPTIONS), Err(Error::Damaged { .. })));
}

#[test]
fn loss_of_every_segment_is_reported() {
    let (disk, wal) = log_of_three(1);
    wal.close().unwrap();
    disk.attach().remove(SEGMENT).unwrap();

    assert!(Wal::exists(&*disk.attach()).unwrap());
    assert!(matches!(Wal::open(disk.attach(), OPTIONS), Err(Error::Missing { .. })));
    assert!(matches!(Wal::create(disk.attach(), OPTIONS, Identity::default()), Err(Error::Exists)));
}

#[test]
fn log_starts_and_is_compacted_at_chosen_index() {
    let path = directory("log");
    let mut wal = Wal::open_or_create(&path, Options::default()).unwrap();
    wal.start_at(Index(1_000)).unwrap();
    append_durably(&mut wal, &[1_000, 1_001].map(|index| command(index, 8)));

    assert!(matches!(wal.compact_to(Index(1_002)), Err(Error::NotHeld { .. })));
    wal.compact_to(Index(1_000)).unwrap();
    wal.compact_to(Index(7)).unwrap();
    wal.close().unwrap();

    let wal = Wal::open_or_create(&path, Options::default()).unwrap();
    assert_eq!(wal.start().id.index, Index(1_000));
    assert_eq!(wal.entry(Index(1_001)).unwrap(), command(1_001, 8));
}

#[test]
fn misuse_names_indexes_and_writes_nothing() {
    let (_, mut wal) = log_of_three(1);
    let none = Batch::default();
    let in_term =
        |term| Batch { hard_state: Some(HardState { term: Term(term), vote: None }), ..none };
    wal.compact_to(Index(1)).unwrap();
    wal.append(&in_term(5)).unwrap();
    let bytes = wal.bytes();

    for (batch, expected) in [
        (Batch { entries: &[command(0, 8)], ..none }, "entry 0 can't follow index 3: indexes run"),
        (Batch { entries: &[command(3, 8)], ..none }, "entry 3 can't follow index 3: to replace"),
        (
            Batch { entries: &[command(4, 8), command(6, 8)], ..none },
            "entry 6 can't follow index 4",
        ),
        (Batch { entries: &[command(9, 8)], ..in_term(6) }, "entry 9 can't follow index 3"),
        (Batch { truncate: Some(Index(1)), ..none }, "at index 1: the log begins at 2"),
        (in_term(4), "from 5 to 4"),
    ] {
        let message = wal.append(&batch).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
    assert!(wal.start_at(Index(9)).unwrap_err().to_string().contains("entries 2 to 3"));

    assert_eq!(wal.bytes(), bytes);
    append_durably(&mut wal, &[command(4, 8)]);
}
