//! Crashes the disk after each operation of random histories, and compares the recovered log with a
//! model (see `fuzzing::crash`). The comparison must fail if any kind of sync is a no-op. Also
//! covers individual cases, such as a failed sync and a full disk.

use crate::{OPTIONS, append_durably, command};
use holm_raft_core::{Entry, EntryId, HardState, LogStart, Term};
use holm_wal::{
    Batch, Disk, Error, Identity, Lie, RunEnd, SimDisk, Wal, random_bytes, run_crash_history,
};
use std::sync::Arc;

/// Runs one history with a crash at every possible point. Returns the numbers of crash points,
/// recoveries and acknowledged entries.
fn crash_at_every_point(seed: u64, lie: Lie) -> Result<[u64; 3], String> {
    let data = random_bytes(seed, 500);
    let mut sums = [0; 3];
    for crash_point in 0.. {
        let outcome = run_crash_history(&data, crash_point, lie)
            .map_err(|e| format!("seed {seed}, cut {crash_point}: {e}"))?;
        sums = [crash_point, sums[1] + outcome.recovered, sums[2] + outcome.acknowledged];
        if outcome.first_run == RunEnd::Completed {
            break;
        }
    }
    Ok(sums)
}

#[test]
fn power_cut_loses_no_acknowledged_entry() {
    let mut sums = [0; 3];
    for seed in 0..100 {
        let counts =
            crash_at_every_point(seed, Lie::None).unwrap_or_else(|error| panic!("{error}"));
        sums.iter_mut().zip(counts).for_each(|(sum, counts)| *sum += counts);
    }
    let [crash_points, recovered, acknowledged] = sums;
    assert!(crash_points > 100 * 15, "too few crash points: {crash_points}");
    assert!(
        recovered > crash_points * 2 && acknowledged > crash_points * 2,
        "{recovered}, {acknowledged}"
    );
}

#[test]
fn noop_syncs_are_detected() {
    for lie in [Lie::All, Lie::Files, Lie::Directory] {
        let caught = (0..20).filter(|seed| crash_at_every_point(*seed, lie).is_err()).count();
        assert!(caught > 10, "{lie:?} was caught in {caught} of 20 histories");
    }
}

/// A log's contents: its hard state, start and entries.
type Contents = (HardState, LogStart, Vec<Entry>);

fn open(disk: &SimDisk) -> Result<Contents, Error> {
    let (wal, _) = Wal::open(disk.attach(), OPTIONS)?;
    let (start, last) = (wal.start(), wal.last());
    let range = start.id.index.next()..=last.index;
    let entries = if range.is_empty() { Vec::new() } else { wal.entries(range, u64::MAX)? };
    Ok((wal.hard_state(), start, entries))
}

#[test]
fn failed_sync_poisons_and_recovery_rewrites() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    let entries: Vec<Entry> = (1..=5).map(|index| command(index, 300)).collect();
    let hard_state = Some(HardState { term: Term(1), vote: None });
    wal.append(&Batch { hard_state, entries: &entries, ..Batch::default() }).expect("written");
    disk.fail_syncs(1);
    let job = wal.begin_sync().expect("something is unsynced").into_job();
    assert!(matches!(wal.finish_sync(job()), Err(Error::Sync { .. })));
    assert!(wal.begin_sync().is_none());
    assert!(matches!(wal.append(&Batch::default()), Err(Error::Poisoned)));
    drop(wal);
    // Only the process restarts, so all data is still readable. Recovery must rewrite the data to
    // make it durable.
    let found = open(&disk).expect("recovered");
    assert_eq!((Some(found.0), &found.2), (hard_state, &entries));
    disk.power_cut();
    assert_eq!(open(&disk).expect("recovered"), found);
}

#[test]
fn full_disk_rejects_whole_batch() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    disk.set_capacity(disk.attach().used_bytes().expect("listed") + 2 * OPTIONS.segment_bytes);
    let entries: Vec<Entry> = (1..=4).map(|index| command(index, 600)).collect();
    let all = Batch { entries: &entries, ..Batch::default() };
    assert!(matches!(wal.append(&all), Err(Error::Full { bytes: 1024, .. })));
    assert_eq!(wal.last(), EntryId::ZERO);
    wal.append(&Batch { entries: &entries[..3], ..Batch::default() }).expect("these fit");
    disk.set_capacity(u64::MAX);
    append_durably(&mut wal, &entries[3..]);
    drop(wal);
    assert_eq!(open(&disk).expect("recovered").2, entries);
}

#[test]
fn stale_handle_cannot_write_after_power_cut() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    let old: Arc<dyn Disk> = disk.attach();
    wal.append(&Batch::default()).expect("written");
    let job = wal.begin_sync().expect("a write is unsynced").into_job();
    disk.power_cut();
    assert!(old.create("ghost", 512).is_err() && old.list().is_err());
    old.run(job, Box::new(|_| panic!("the callback of a killed node ran")));
    let hard_state = Some(HardState { term: Term(9), vote: None });
    assert!(wal.append(&Batch { hard_state, ..Batch::default() }).is_err());
    assert_eq!(open(&disk).expect("recovered"), Contents::default());
}

#[test]
fn interrupted_create_leaves_no_or_empty_log() {
    let mut found = [0; 2];
    for seed in 0..100 {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        disk.stop_after(seed % 8);
        let created = Wal::create(disk.attach(), OPTIONS, Identity::default()).is_ok();
        if seed % 7 == 0 {
            disk.kill()
        } else {
            disk.power_cut()
        }
        if Wal::exists(&*disk.attach()).expect("listed") {
            assert_eq!(open(&disk).expect("whole"), Contents::default());
            found[0] += 1;
        } else {
            assert!(!created, "create succeeded, but the log is missing");
            Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("as if new");
            found[1] += 1;
        }
    }
    assert!(found.iter().all(|count| *count > 10), "{found:?}");
}
