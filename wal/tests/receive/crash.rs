//! Crashes the disk after each operation of a transfer, of its recovery, and of the resumed
//! transfer.
//!
//! Chunks that were reported as stored must survive, the recovered state must be correct and
//! durable, and the final file must equal a locally saved snapshot. The same checks must fail if
//! any kind of sync is a no-op.

use super::{
    Operation, Random, chunks, contents, file_name, partial, saved_file, snapshot, with_hook,
};
use holm_raft_core::Partial;
use holm_wal::{Lie, SimDisk, Snapshot, Snapshots};
use std::sync::atomic::{AtomicU32, Ordering};

/// The progress that the transfer has reported as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reported {
    Stored(u64),
    Finished,
}

/// Stores the missing chunks, one or two per job, and finishes the transfer. Stops at the first
/// disk error.
fn transfer(
    snapshots: &Snapshots,
    snapshot: &Snapshot,
    random: &mut Random,
    reported: &mut Reported,
) -> Result<(), std::io::Error> {
    let stored = snapshots.transfer_progress().filter(|(id, _)| *id == snapshot.id());
    let chunks = chunks(snapshot, stored.and_then(|(_, stored)| stored).unwrap_or(0), 700);
    let mut chunks = chunks.into_iter().peekable();
    while chunks.peek().is_some() {
        let count = usize::try_from(1 + random.below(2)).expect("small");
        snapshots.store_job(chunks.by_ref().take(count).collect())()?;
        let (id, stored) = snapshots.transfer_progress().expect("just stored");
        assert_eq!((id, snapshots.take_abort_reason()), (snapshot.id(), None));
        *reported = Reported::Stored(stored.expect("the transfer was not aborted"));
    }
    snapshots.finish_job(snapshot.meta.last)()?;
    *reported = Reported::Finished;
    Ok(())
}

/// The newest snapshot and the partial transfer that `Snapshots::open` found.
type RecoveredState = (Option<Snapshot>, Option<Partial>);

fn open(disk: &SimDisk) -> Result<(Snapshots, RecoveredState), String> {
    let opened = Snapshots::open(disk.attach()).map_err(|error| error.to_string());
    opened.map(|(snapshots, snapshot, partial)| (snapshots, (snapshot, partial)))
}

/// Checks the state recovered after a crash. `candidates` are the snapshot `old` that was saved
/// earlier, a snapshot `other` whose transfer was replaced, and the snapshot `new` that was being
/// received.
fn check_recovered(
    disk: &SimDisk,
    found: &RecoveredState,
    reported: Reported,
    candidates: [&Snapshot; 3],
) -> Result<(), String> {
    let [old, other, new] = candidates;
    let (snapshot, recovered_partial) = found;
    let names = disk.attach().list().map_err(|error| error.to_string())?;
    if snapshot.as_ref() == Some(new) {
        let has_leftovers = names.iter().any(|name| name.starts_with("receiving"));
        return if has_leftovers { Err(format!("{names:?}")) } else { Ok(()) };
    }
    if reported == Reported::Finished || snapshot.as_ref() != Some(old) {
        return Err(format!("found {:?} after {reported:?}", snapshot.as_ref().map(Snapshot::id)));
    }
    let Some(recovered_partial) = recovered_partial else {
        return if reported == Reported::Stored(0) {
            Ok(())
        } else {
            Err(format!("{reported:?} is gone"))
        };
    };
    let source = if recovered_partial.id() == new.id() { new } else { other };
    if *recovered_partial != partial(source, recovered_partial.stored) {
        return Err(format!("found {recovered_partial:?}"));
    }
    match reported {
        Reported::Stored(0) => {}
        Reported::Stored(stored) if source == new && recovered_partial.stored >= stored => {}
        _ => {
            return Err(format!(
                "found {} of {} after {reported:?}",
                recovered_partial.stored, source.meta.last
            ));
        }
    }
    let bytes = contents(&*disk.attach(), &file_name("receiving", source));
    let stored = usize::try_from(recovered_partial.stored).expect("small");
    let start = bytes.len() - source.data.len();
    if bytes[start..start + stored] != source.data[..stored] {
        return Err(format!("{stored} bytes are reported as stored, but differ"));
    }
    Ok(())
}

/// Runs a transfer across several crashes of one disk. The first crash occurs after `crash_point`
/// operations.
fn run_with_crashes(seed: u64, crash_point: u64, lie: Lie) -> Result<Outcome, String> {
    let disk = SimDisk::new(seed ^ crash_point << 32, SimDisk::inline_runner());
    let mut random = Random(seed.wrapping_mul(31) ^ crash_point);
    let candidates = [snapshot(2, 100), snapshot(5, 3000), snapshot(7, 3500)];
    let [old, other, new] = &candidates;
    let (mut snapshots, _) = open(&disk)?;
    snapshots.save_job(old)().expect("saved");
    if seed.is_multiple_of(2) {
        snapshots.store_job(chunks(other, 0, 1700))().expect("stored");
    }
    disk.set_lie(lie);
    disk.stop_after(disk.operations() + crash_point);
    let mut reported = Reported::Stored(0);
    let is_complete = transfer(&snapshots, new, &mut random, &mut reported).is_ok();
    for _ in 0..3 {
        // Either the machine crashes or only the process.
        if random.below(3) > 0 {
            disk.power_cut()
        } else {
            disk.kill()
        }
        // An interrupted recovery, then a complete one.
        disk.stop_after(random.below(6));
        let first = open(&disk).map(|(_, found)| found);
        disk.power_cut();
        let found = open(&disk)?;
        check_recovered(&disk, &found.1, reported, candidates.each_ref())?;
        if first.is_ok_and(|first| first != found.1) {
            return Err("the recovered state was not durable".to_owned());
        }
        if found.1.0.as_ref() == Some(new) {
            reported = Reported::Finished;
            break;
        }
        snapshots = found.0;
        disk.stop_after(disk.operations() + random.below(16));
        let _ = transfer(&snapshots, new, &mut random, &mut reported);
    }
    disk.power_cut();
    let (snapshots, found) = open(&disk)?;
    check_recovered(&disk, &found, reported, candidates.each_ref())?;
    if found.0.as_ref() != Some(new) {
        transfer(&snapshots, new, &mut random, &mut reported).map_err(|error| error.to_string())?;
        assert_eq!(snapshots.take_received().as_ref(), Some(new));
    }
    assert!(contents(&*disk.attach(), &file_name("snapshot", new)) == saved_file(new));
    Ok(if is_complete { Outcome::Completed } else { Outcome::Crashed })
}

#[derive(PartialEq, Eq)]
enum Outcome {
    /// The first run was interrupted.
    Crashed,
    /// The first run ended before the crash.
    Completed,
}

/// Runs a transfer with a crash at every possible point. Returns the number of crash points, or the
/// first failure.
fn crash_at_every_point(seed: u64, lie: Lie) -> Result<u64, String> {
    let mut crash_point = 0;
    while run_with_crashes(seed, crash_point, lie)
        .map_err(|error| format!("seed {seed}, cut {crash_point}: {error}"))?
        == Outcome::Crashed
    {
        crash_point += 1;
    }
    Ok(crash_point)
}

#[test]
fn stored_chunks_survive_power_cuts() {
    let mut crash_points = 0;
    for seed in 0..200 {
        crash_points +=
            crash_at_every_point(seed, Lie::None).unwrap_or_else(|error| panic!("{error}"));
    }
    assert!(crash_points > 200 * 20, "too few crash points: {crash_points}");
}

#[test]
fn noop_syncs_are_detected() {
    for lie in [Lie::All, Lie::Files, Lie::Directory] {
        let caught = (0..20).filter(|seed| crash_at_every_point(*seed, lie).is_err()).count();
        assert!(caught > 10, "{lie:?} was caught in {caught} of 20 transfers");
    }
}

#[test]
fn failed_sync_is_not_trusted_on_restart() {
    let new = snapshot(7, 3500);
    let mut failures = 0;
    for seed in 0..2000_u32 {
        // Each sync of the transfer fails once, with a power cut later.
        let (failing, crash_point) = (seed % 16, seed / 16);
        let disk = SimDisk::new(u64::from(crash_point), SimDisk::inline_runner());
        let (syncs, device) = (AtomicU32::new(0), disk.clone());
        let disk_watched = with_hook(disk.attach(), move |operation| {
            let sync = matches!(operation, Operation::Sync | Operation::SyncDirectory);
            if sync && syncs.fetch_add(1, Ordering::Relaxed) == failing {
                device.fail_syncs(1);
            }
        });
        let (snapshots, _, _) = Snapshots::open(disk_watched).expect("opened");
        let mut reported = Reported::Stored(0);
        let mut random = Random(seed.into());
        if transfer(&snapshots, &new, &mut random, &mut reported).is_ok() {
            continue;
        }
        failures += 1;
        let again = snapshots.store_job(chunks(&new, 0, 700))().expect_err("never retried");
        assert!(again.to_string().contains("one has failed; check the disk"), "{again}");
        // Only the process restarts.
        disk.kill();
        let (snapshots, found) = open(&disk).expect("found");
        if seed.is_multiple_of(2) {
            disk.power_cut();
            let (_, again) = open(&disk).expect("found");
            assert_eq!(again, found, "the recovered state is durable: seed {seed}");
            continue;
        }
        if found.0.is_none() {
            transfer(&snapshots, &new, &mut random, &mut reported).expect("the disk does not fail");
        }
        disk.power_cut();
        let (_, (snapshot, _)) = open(&disk).expect("found");
        assert_eq!(snapshot.as_ref(), Some(&new), "seed {seed}");
    }
    assert!(failures > 500, "{failures}");
}
