//! The log's files grow and shrink with its use.

use crate::{append_durably, command};
use holm_raft_core::Index;
use holm_wal::{Batch, Disk, Error, Identity, MemoryDisk, Options, SimDisk, Wal};
use std::io::ErrorKind;
use std::sync::{Arc, Mutex};

const MIB: u64 = 1 << 20;
const SMALL: Options = Options { segment_bytes: 8 << 10 };

fn default_log() -> (Arc<MemoryDisk>, Wal) {
    let disk = Arc::new(MemoryDisk::new());
    let wal = Wal::create(disk.clone(), Options::default(), Identity::default()).unwrap();
    (disk, wal)
}

fn write(wal: &mut Wal, count: usize, length: usize) {
    for _ in 0..count {
        append_durably(wal, &[command(wal.last().index.0 + 1, length)]);
    }
}

fn compact_all(wal: &mut Wal) {
    wal.compact_to(wal.last().index).unwrap();
    wal.sync().unwrap();
}

fn release(wal: &mut Wal) -> Result<(), Error> {
    while !wal.release_space() {
        wal.sync()?;
    }
    Ok(())
}

/// The sizes of the segments and then of the spare files, in MiB.
fn sizes(disk: &dyn Disk) -> Vec<u64> {
    let names = disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal"));
    names.map(|name| disk.open(&name).unwrap().len() / MIB).collect()
}

#[test]
fn idle_log_has_one_small_file() {
    let (disk, mut wal) = default_log();
    write(&mut wal, 1, 100);
    assert_eq!(sizes(&*disk), [1]);

    write(&mut wal, 1, 900_000);
    assert_eq!(sizes(&*disk), [1, 1], "a spare file is made in time");

    drop(wal);
    let _wal = Wal::open(disk.clone(), Options::default()).unwrap();
    assert_eq!(sizes(&*disk), [1], "but not for a log that is only read");
}

#[test]
fn burst_grows_segments_and_release_shrinks_them() {
    let (disk, mut wal) = default_log();
    write(&mut wal, 100, 400_000);
    assert!(sizes(&*disk).contains(&16), "{:?}", sizes(&*disk));

    compact_all(&mut wal);
    release(&mut wal).unwrap();
    assert_eq!(sizes(&*disk), [1]);
}

#[test]
fn lower_rate_shrinks_segments_at_next_compaction() {
    let (disk, mut wal) = default_log();
    write(&mut wal, 100, 400_000);

    for _ in 0..3 {
        write(&mut wal, 10, 100);
        compact_all(&mut wal);
    }
    assert!(sizes(&*disk).iter().sum::<u64>() <= 3, "{:?}", sizes(&*disk));
}

#[test]
fn compaction_during_background_job_frees_segments_without_another_sync() {
    let jobs = Arc::new(Mutex::new(Vec::new()));
    let queue = Arc::clone(&jobs);
    let disk = SimDisk::new(1, Arc::new(move |job| queue.lock().unwrap().push(job)));
    let run_jobs = || {
        let queued = std::mem::take(&mut *jobs.lock().unwrap());
        queued.into_iter().for_each(|job| job());
    };
    let first_segment = "segment-00000001.wal".to_owned();
    let has_first_segment = || disk.attach().list().unwrap().contains(&first_segment);

    // The job that creates a spare file stays in flight.
    let mut wal = Wal::create(disk.attach(), SMALL, Identity::default()).unwrap();
    write(&mut wal, 10, 1_000);
    compact_all(&mut wal);
    assert!(!wal.remove_obsolete_segments());

    run_jobs();
    assert!(has_first_segment());

    assert!(wal.remove_obsolete_segments());
    run_jobs();
    assert!(!has_first_segment());
}

#[test]
fn largest_entry_is_accepted_by_small_log() {
    let (disk, mut wal) = default_log();
    let length = usize::try_from(Options::default().entry_bytes_max()).unwrap();
    write(&mut wal, 1, length);

    drop(wal);
    let (wal, _) = Wal::open(disk, Options::default()).unwrap();
    assert_eq!(wal.entry(Index(1)).unwrap().data.len(), length);
}

#[test]
fn reserved_batch_creates_no_file() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    disk.stall();
    let mut wal = Wal::create_small(disk.attach(), SMALL, Identity::default(), 0).unwrap();
    let entries: Vec<_> = (1..=9).map(|index| command(index, 3_000)).collect();
    let batch = Batch { entries: &entries, ..Batch::default() };

    disk.set_capacity(0);
    assert_eq!(wal.reserve_job(&batch)().unwrap_err().kind(), ErrorKind::StorageFull);
    assert!(!wal.has_capacity_for(&batch));

    disk.set_capacity(u64::MAX);
    wal.reserve_job(&batch)().unwrap();
    assert!(wal.has_capacity_for(&batch));

    disk.set_capacity(0);
    wal.append(&batch).unwrap();
}

#[test]
fn nearly_full_disk_gets_small_segment() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    disk.stall();
    let mut wal = Wal::create(disk.attach(), SMALL, Identity::default()).unwrap();
    disk.set_capacity(disk.attach().used_bytes().unwrap() + SMALL.segment_bytes / 4);

    write(&mut wal, 60, 100);
    assert_eq!(wal.segment_count(), 2);
}

#[test]
fn release_ends_on_full_disk() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), SMALL, Identity::default()).unwrap();

    disk.set_capacity(0);
    assert!(wal.release_space(), "no smaller segment can be made");
}

#[test]
fn shrinking_survives_power_cut_at_every_operation() {
    for seed in 0..20 {
        for operations in 0.. {
            let disk = SimDisk::new(seed, SimDisk::inline_runner());
            let mut wal = Wal::create(disk.attach(), SMALL, Identity::default()).unwrap();
            write(&mut wal, 20, 1_000);
            compact_all(&mut wal);
            write(&mut wal, 1, 10);

            disk.stop_after(disk.operations() + operations);
            let has_shrunk = release(&mut wal).is_ok() && wal.segment_count() == 2;
            disk.power_cut();

            let (wal, _) = Wal::open(disk.attach(), SMALL).unwrap();
            assert_eq!(wal.entry(Index(21)).unwrap(), command(21, 10));
            assert!(operations < 100, "the log never shrinks");
            if has_shrunk {
                break;
            }
        }
    }
}
