//! A corrupt log is repaired with entries from its peers, if these entries are verified to be the
//! originals.
//!
//! Corrupt segments are discarded if a snapshot covers them. No other entry is lost, even if the
//! power fails at any point.

use crate::{OPTIONS, append_durably, command, write_durably};
use holm_raft_core::{Entry, EntryId, HardState, Index, LogStart, LogTime, Term};
use holm_wal::{Batch, Disk, Error, Identity, Proof, SimDisk, Wal};
use std::sync::Arc;

const ENTRIES: u64 = 12;

fn entry(index: u64) -> Entry {
    // Terms begin at entries 4 and 8.
    Entry { id: EntryId::new(Term(1 + index / 4), Index(index)), ..command(index, 200) }
}

fn disk_with_log() -> SimDisk {
    write_log(1, Term(2))
}

fn entries(range: std::ops::RangeInclusive<Index>) -> Vec<Entry> {
    (range.start().0..=range.end().0).map(entry).collect()
}

#[test]
fn corrupt_entry_is_repaired_from_peer() {
    let (mut repaired, mut irreparable) = (0, 0);
    for segment in 1..=3 {
        let name = format!("segment-{segment:08x}.wal");
        for offset in (0..856).step_by(3) {
            let disk = disk_with_log();
            disk.flip(&name, offset, 0x10);
            let attached = disk.attach();
            let repair = match Wal::plan_repair(&*attached) {
                Ok(Some(repair)) => repair,
                Ok(None) => panic!("{name} at {offset}: the corruption was not detected"),
                Err(Error::Irreparable { .. } | Error::Damaged { .. }) => {
                    irreparable += 1;
                    continue;
                }
                Err(error) => panic!("{name} at {offset}: {error}"),
            };
            let missing = repair.missing();
            let likely_id = repair.likely_id(*missing.start());
            let proof = match likely_id {
                Some(_) => Proof::Same,
                None => Proof::Committed { before: repair.prev_entry() },
            };
            assert!(likely_id.is_none_or(|id| id == entry(id.index.0).id), "{name} at {offset}");
            repair.fill(&entries(missing), proof).expect("the entries are the originals");
            let (wal, recovered) = Wal::open(disk.attach(), OPTIONS).expect("the log is repaired");
            let all = wal.entries(Index(1)..=Index(ENTRIES), u64::MAX).expect("held");
            assert_eq!(all, entries(Index(1)..=Index(ENTRIES)), "{name} at {offset}");
            assert_eq!(recovered.hard_state.term, Term(2));
            repaired += 1;
        }
    }
    // Segment preambles, the hard state, and some record headers cannot be repaired.
    assert!(repaired > 2 * irreparable, "{repaired} repaired, {irreparable} not");
}

#[test]
fn unverified_entry_changes_nothing() {
    let disk = disk_with_log();
    disk.flip("segment-00000001.wal", 136 + 240 + 60, 1);
    let attached = disk.attach();
    let repair = || Wal::plan_repair(&*attached).expect("read").expect("corrupt");
    assert_eq!(
        (repair().missing(), repair().likely_id(Index(2))),
        (Index(2)..=Index(2), Some(entry(2).id))
    );
    let before = disk.operations();
    let mut other = entry(2);
    other.data = vec![9; 200].into();
    let mut later = entry(2);
    later.id.term = Term(2);
    let wrong_predecessor = Proof::Committed { before: EntryId::new(Term(7), Index(1)) };
    for (entries, proof) in [
        (vec![], Proof::Same),
        (vec![entry(3)], Proof::Same),
        (vec![entry(2), entry(3)], Proof::Same),
        (vec![later.clone()], Proof::Same),
        (vec![later], Proof::Committed { before: entry(1).id }),
        // The id is right, but the checksum of the data is not.
        (vec![other], Proof::Same),
        (vec![entry(2)], wrong_predecessor),
    ] {
        let error = repair().fill(&entries, proof).expect_err("the entry is unverified");
        assert!(matches!(error, Error::Unproven { .. }), "{error}");
    }
    assert_eq!(disk.operations(), before);
    repair().fill(&[entry(2)], Proof::Same).expect("the entry is the original");
    assert!(Wal::plan_repair(&*attached).expect("read").is_none());
}

#[test]
fn corrupt_hard_state_is_irreparable() {
    let disk = disk_with_log();
    // The hard state's record, after entry 4 in the second segment.
    disk.flip("segment-00000002.wal", 136 + 240 + 20, 1);
    let result = Wal::plan_repair(&*disk.attach()).map(|repair| repair.map(|r| r.missing()));
    assert!(matches!(&result, Err(Error::Irreparable { .. })), "{result:?}");
    let disk = disk_with_log();
    disk.flip("segment-00000002.wal", 80, 1);
    let result = Wal::plan_repair(&*disk.attach()).map(|repair| repair.map(|r| r.missing()));
    assert!(matches!(&result, Err(Error::Irreparable { .. })), "{result:?}");
}

/// The number of segments, with three entries each. The tests discard only segments before the
/// last.
const SEGMENTS: u64 = 4;

/// The last entry of a snapshot.
fn snapshot(index: u64) -> LogStart {
    LogStart { id: entry(index).id, time: LogTime(index) }
}

/// Writes a log with three entries per segment, syncing each entry. A hard state lies between
/// entries 4 and 5.
fn write_log(seed: u64, term: Term) -> SimDisk {
    let disk = SimDisk::new(seed, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    for index in 1..=ENTRIES {
        let hard_state = (index == 5).then_some(HardState { term, vote: None });
        write_durably(
            &mut wal,
            &Batch { hard_state, entries: &[entry(index)], ..Batch::default() },
        );
    }
    disk
}

/// Flips a bit in this segment's file.
fn flip_bit(disk: &SimDisk, sequence: u64, offset: u64) {
    disk.flip(&segment(sequence), usize::try_from(offset).expect("small"), 0x10);
}

fn segment(sequence: u64) -> String {
    format!("segment-{sequence:08x}.wal")
}

/// The last entry in this segment.
fn last_index_in(sequence: u64) -> u64 {
    3 * sequence
}

fn discard_corrupt(disk: &SimDisk, start: LogStart) -> Result<bool, Error> {
    let disk: Arc<dyn Disk> = disk.attach();
    Wal::discard_corrupt_segments(&disk, OPTIONS, start, |identity| identity == Identity::default())
}

/// Checks that the log opens, starts after the snapshot, contains all later entries, and accepts
/// writes.
fn check(disk: &SimDisk, start: LogStart, case: &str) {
    let (mut wal, recovered) = Wal::open(disk.attach(), OPTIONS).expect(case);
    assert_eq!((wal.start(), recovered.hard_state.term), (start, Term(9)), "{case}");
    let kept = start.id.index.next()..=Index(ENTRIES);
    let expected: Vec<Entry> = (kept.start().0..=ENTRIES).map(entry).collect();
    assert_eq!(wal.entries(kept, u64::MAX).expect(case), expected, "{case}");
    let more: Vec<Entry> = (ENTRIES + 1..=ENTRIES + 7).map(entry).collect();
    for entry in &more {
        append_durably(&mut wal, std::slice::from_ref(entry));
    }
    drop(wal);
    disk.power_cut();
    let (wal, recovered) = Wal::open(disk.attach(), OPTIONS).expect(case);
    assert_eq!((recovered.last, recovered.torn), (entry(ENTRIES + 7).id, None), "{case}");
    let range = Index(ENTRIES + 1)..=Index(ENTRIES + 7);
    assert_eq!(wal.entries(range, u64::MAX).expect(case), more, "{case}");
    let names = disk.attach().list().expect("listed");
    assert!(!names.iter().any(|name| name.starts_with("given-up")), "{case}: {names:?}");
}

#[test]
fn covered_corrupt_segment_is_discarded() {
    for sequence in 1..SEGMENTS {
        // Start after the version field, whose corruption causes a different error.
        for offset in (12..856).step_by(5) {
            let case = format!("segment {sequence}, byte {offset}");
            let disk = write_log(offset, Term(9));
            flip_bit(&disk, sequence, offset);
            if Wal::open(disk.attach(), OPTIONS).is_ok() {
                panic!("{case}: the corruption was not detected");
            }
            let before = disk.operations();
            for index in 1..=last_index_in(sequence) {
                assert!(!discard_corrupt(&disk, snapshot(index)).expect(&case), "{case}: {index}");
            }
            assert_eq!(disk.operations(), before, "{case}: nothing is changed");
            let start = snapshot(
                last_index_in(sequence) + 1 + offset % (ENTRIES - last_index_in(sequence)),
            );
            assert!(discard_corrupt(&disk, start).expect(&case), "{case}");
            // The result is durable on return.
            disk.power_cut();
            check(&disk, start, &case);
        }
    }
}

/// Discards the corrupt segments and opens the log, on a disk that stops after `operations`
/// operations. Returns whether both steps completed.
fn discard_until_crash(disk: &SimDisk, start: LogStart, operations: u64) -> bool {
    disk.stop_after(disk.operations() + operations);
    let result = discard_corrupt(disk, start).and_then(|_| Wal::open(disk.attach(), OPTIONS));
    result.is_ok()
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn discard_is_atomic_under_power_cuts() {
    let (mut cases, mut done_before) = (0, 0);
    for sequence in 1..SEGMENTS {
        for seed in 0..24 {
            let start = snapshot(last_index_in(sequence) + 1 + seed % 3);
            let crash_points = (0..).flat_map(|first| (0..16).map(move |second| (first, second)));
            for (crash_point, second_crash_point) in crash_points {
                let case = format!(
                    "segment {sequence}, seed {seed}, cuts {crash_point} and {second_crash_point}"
                );
                let disk = write_log(seed, Term(9));
                flip_bit(&disk, sequence, 136 + 240 * (seed % 3) + 100);
                let is_complete = discard_until_crash(&disk, start, crash_point);
                // For odd seeds only the process crashes, so its unsynced writes survive.
                if seed % 2 == 1 {
                    disk.kill()
                } else {
                    disk.power_cut()
                }
                discard_until_crash(&disk, start, second_crash_point);
                disk.power_cut();
                disk.stop_after(u64::MAX);
                done_before += u64::from(!discard_corrupt(&disk, start).expect(&case));
                check(&disk, start, &case);
                cases += 1;
                if is_complete {
                    break;
                }
            }
        }
    }
    assert!(cases > 8_000 && done_before > 2_000, "{cases} cases, {done_before} done before");
}

#[test]
fn corrupt_last_segment_is_not_discarded() {
    let disk = write_log(1, Term(9));
    flip_bit(&disk, SEGMENTS, 136 + 100);
    assert!(Wal::open(disk.attach(), OPTIONS).is_err());
    assert!(!discard_corrupt(&disk, snapshot(ENTRIES)).expect("read"));
}

#[test]
fn discard_drops_conflicting_suffix() {
    let disk = write_log(1, Term(9));
    flip_bit(&disk, 1, 136 + 100);
    let mut other = snapshot(8);
    other.id.term = Term(7);
    assert!(discard_corrupt(&disk, other).expect("read"));
    let (wal, _) = Wal::open(disk.attach(), OPTIONS).expect("recovered");
    assert_eq!((wal.start(), wal.last()), (other, other.id));
}

#[test]
fn intact_or_foreign_log_is_untouched() {
    let disk = write_log(1, Term(9));
    let before = disk.operations();
    assert!(!discard_corrupt(&disk, snapshot(ENTRIES)).expect("read"));
    flip_bit(&disk, 1, 136 + 100);
    let attached: Arc<dyn Disk> = disk.attach();
    let result = Wal::discard_corrupt_segments(&attached, OPTIONS, snapshot(ENTRIES), |_| false);
    assert!(!result.expect("read"));
    assert_eq!(disk.operations(), before);
}

/// A segment without entries looks obsolete. But until the corrupt segment before it is discarded,
/// the segment is needed to show where the log continues.
#[test]
fn discard_does_not_recycle_later_segments() {
    let votes = |wal: &mut Wal, count: u64| {
        for _ in 0..count {
            let hard_state = Some(HardState { term: Term(9), vote: None });
            write_durably(wal, &Batch { hard_state, ..Batch::default() });
        }
    };
    for crash_point in 0.. {
        let disk = SimDisk::new(crash_point, SimDisk::inline_runner());
        let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
        let write = |wal: &mut Wal, indexes: std::ops::RangeInclusive<u64>| {
            for index in indexes {
                append_durably(wal, &[entry(index)]);
            }
        };
        write(&mut wal, 1..=3);
        // Fills the rest of the first segment, and the second.
        votes(&mut wal, 4 + 22);
        write(&mut wal, 4..=6);
        // The third segment then has no space for the compaction record that precedes discarding
        // the first segment.
        votes(&mut wal, 4);
        drop(wal);
        flip_bit(&disk, 1, 136 + 240 + 100);
        disk.stop_after(disk.operations() + crash_point);
        let is_complete = discard_corrupt(&disk, snapshot(4)).is_ok();
        disk.power_cut();
        disk.stop_after(u64::MAX);
        discard_corrupt(&disk, snapshot(4)).expect("read");
        let (wal, _) = Wal::open(disk.attach(), OPTIONS).expect("recovered");
        assert_eq!(wal.start(), snapshot(4), "cut {crash_point}");
        assert_eq!(wal.entries(Index(5)..=Index(6), u64::MAX).expect("held"), [entry(5), entry(6)]);
        if is_complete {
            assert!(crash_point > 5, "it takes some steps: {crash_point}");
            break;
        }
    }
}
