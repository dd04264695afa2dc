//! The log's behaviour for each fault of the simulated disk.

use crate::command;
use holm_raft_core::{Entry, HardState, Index, LogTime, Term};
use holm_wal::{Batch, Error, Faults, Identity, LogStart, Options, SimDisk, Wal};
use std::sync::{Arc, Mutex};

const OPTIONS: Options = Options { segment_bytes: 4096 };

fn entry(index: u64) -> Entry {
    command(index, 300)
}

fn append(wal: &mut Wal, index: u64) {
    wal.append(&Batch { entries: &[entry(index)], ..Batch::default() }).expect("written");
}

fn sync(wal: &mut Wal) {
    wal.sync().expect("synced");
}

fn log_with_entries(disk: &SimDisk, count: u64) -> Wal {
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    for index in 1..=count {
        append(&mut wal, index);
        sync(&mut wal);
    }
    wal
}

#[test]
fn failed_read_is_retryable() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let wal = log_with_entries(&disk, 20);
    disk.fail_reads(1);
    assert!(matches!(wal.entry(Index(3)), Err(Error::Io { .. })));
    assert_eq!(wal.entry(Index(3)).expect("held"), entry(3));
    drop(wal);
    for read in 0..6 {
        let before = disk.operations();
        disk.fail_reads(read);
        let result = Wal::open(disk.attach(), OPTIONS);
        assert_eq!(result.is_err(), read > 0, "{read}");
        if let Err(error) = result {
            assert!(matches!(error, Error::Io { .. }), "{error}");
            assert_eq!(disk.operations(), before, "nothing was changed");
        }
        disk.fail_reads(0);
    }
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("intact").1.last, entry(20).id);
}

#[test]
fn stalled_for_detects_hung_sync() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let attached = disk.attach();
    let mut wal = log_with_entries(&disk, 1);
    assert_eq!(wal.stalled_for(100), 0);
    append(&mut wal, 2);
    assert_eq!(wal.stalled_for(110), 0, "only just seen");
    disk.stall();
    let result = Arc::new(Mutex::new(None));
    let result_slot = Arc::clone(&result);
    let job = wal.begin_sync().expect("a write is unsynced").into_job();
    attached.run(
        job,
        Box::new(move |result| *result_slot.lock().expect("not poisoned") = Some(result)),
    );
    append(&mut wal, 3);
    assert_eq!((wal.stalled_for(150), wal.stalled_for(190)), (40, 80));
    assert!(result.lock().expect("not poisoned").is_none());
    disk.resume();
    let result = result.lock().expect("not poisoned").take().expect("it ran");
    wal.finish_sync(result).expect("synced");
    assert_eq!(wal.stalled_for(200), 50, "the third entry has waited since 150");
    sync(&mut wal);
    assert_eq!(wal.stalled_for(300), 0);
}

#[test]
fn append_creates_segments_during_stall() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    disk.stall();
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    let entries: Vec<Entry> = (1..=40).map(entry).collect();
    wal.append(&Batch { entries: &entries, ..Batch::default() }).expect("it outran the disk");
    sync(&mut wal);
    disk.resume();
    drop(wal);
    disk.power_cut();
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("intact").1.last, entry(40).id);
}

#[test]
fn new_segment_is_renamed_by_next_sync() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = log_with_entries(&disk, 10);
    disk.stall();
    let names = disk.attach().list().expect("listed");
    let entries: Vec<Entry> = (11..=14).map(entry).collect();
    let batch = Batch { entries: &entries, ..Batch::default() };
    assert!(wal.has_capacity_for(&batch), "a spare file exists");
    wal.append(&batch).expect("written");
    assert_eq!(disk.attach().list().expect("listed"), names, "the append did not touch the disk");
    let more_entries: Vec<Entry> = (15..=28).map(entry).collect();
    assert!(!wal.has_capacity_for(&Batch { entries: &more_entries, ..Batch::default() }));
    sync(&mut wal);
    let names = disk.attach().list().expect("listed");
    assert_eq!(names, ["committed", "segment-00000001.wal", "segment-00000002.wal"]);
    drop(wal);
    disk.power_cut();
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("intact").1.last, entry(14).id);
}

#[test]
fn stalled_disk_gets_one_maintenance_job() {
    let queued_jobs = Arc::new(Mutex::new(Vec::new()));
    let jobs = Arc::clone(&queued_jobs);
    let disk = SimDisk::new(1, Arc::new(move |job| jobs.lock().expect("not poisoned").push(job)));
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    wal.keep_footers();
    for index in 1..=100 {
        append(&mut wal, index);
        sync(&mut wal);
    }
    assert_eq!(queued_jobs.lock().expect("not poisoned").len(), 1);
    queued_jobs.lock().expect("not poisoned").clear();
}

#[test]
fn recovery_on_full_disk_removes_spares() {
    let mut spares_removed_count = 0;
    for seed in 0..40 {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        // Recovery has to rewrite the unsynced entry.
        append(&mut log_with_entries(&disk, 19), 20);
        let spares = || {
            let names = disk.attach().list().expect("listed");
            names.iter().filter(|name| name.starts_with("spare-")).count()
        };
        assert_eq!(spares(), 1);
        // Stall the disk, so that no new spare file is created.
        disk.stall();
        disk.set_faults(Faults { full_syncs: 500_000, ..Faults::default() });
        let opened = Wal::open(disk.attach(), OPTIONS);
        match opened {
            Ok((_, recovered)) => {
                assert_eq!(recovered.last, entry(20).id);
                spares_removed_count += u32::from(spares() == 0);
            }
            Err(_) => assert_eq!(spares(), 0, "seed {seed}"),
        }
    }
    assert!(spares_removed_count > 5, "{spares_removed_count}");
}

#[test]
fn closed_log_renames_no_segments() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = log_with_entries(&disk, 1);
    (2..=14).for_each(|index| append(&mut wal, index));
    let stale_job = wal.begin_sync().expect("a write is unsynced").into_job();
    drop(wal);
    let mut wal = Wal::open(disk.attach(), OPTIONS).expect("intact").0;
    (wal.last().index.0 + 1..=30).for_each(|index| append(&mut wal, index));
    sync(&mut wal);
    stale_job().expect_err("another log is open");
    drop(wal);
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("intact").1.last, entry(30).id);
}

#[test]
fn full_sync_rejects_entries_until_retried() {
    let mut refused = 0;
    for seed in 0..50 {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        let mut wal = log_with_entries(&disk, 1);
        disk.set_faults(Faults { full_syncs: 300_000, ..Faults::default() });
        for index in 2..=40 {
            append(&mut wal, index);
            while let Some(job) = wal.begin_sync() {
                let synced = wal.finish_sync(job.into_job()());
                assert_eq!(synced.is_err(), wal.is_disk_full());
                let Err(error) = synced else { break };
                assert!(matches!(error, Error::Full { .. }), "{error}");
                let next = wal.append(&Batch { entries: &[entry(index + 1)], ..Batch::default() });
                assert!(matches!(next, Err(Error::Full { .. })), "{next:?}");
                refused += 1;
            }
        }
        drop(wal);
        disk.set_faults(Faults::default());
        disk.power_cut();
        let recovered = Wal::open(disk.attach(), OPTIONS).expect("intact").1;
        assert_eq!(recovered.last, entry(40).id, "seed {seed}");
    }
    assert!(refused > 200, "{refused}");
}

#[test]
fn compacted_segments_are_recycled_up_to_size_of_log() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = log_with_entries(&disk, 300);
    let compact = Some(LogStart { id: entry(200).id, time: LogTime(200) });
    wal.append(&Batch { compact, ..Batch::default() }).expect("written");
    sync(&mut wal);
    let names = disk.attach().list().expect("listed");
    let count = |kind| names.iter().filter(|name| name.starts_with(kind)).count();
    assert!(count("segment-") > 5, "{names:?}");

    let spares = names.iter().filter(|name| name.starts_with("spare-"));
    let spare_bytes: u64 = spares.map(|name| disk.attach().open(name).expect("listed").len()).sum();
    assert_eq!(spare_bytes / OPTIONS.segment_bytes, count("segment-") as u64 + 1);
}

#[test]
fn recycling_on_full_disk_removes_segment() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let full = Faults { full_syncs: 1_000_000, ..Faults::default() };
    let spares = || {
        let names = disk.attach().list().expect("listed");
        names.iter().filter(|name| name.starts_with("spare-")).count()
    };
    let mut wal = log_with_entries(&disk, 44);
    for (index, faults, spare_count) in [(20, full, 1), (43, Faults::default(), 2)] {
        let id = entry(index).id;
        let compact = Some(LogStart { id, time: LogTime(index) });
        wal.append(&Batch { compact, ..Batch::default() }).expect("written");
        let result = wal.begin_sync().expect("a write is unsynced").into_job()();
        disk.set_faults(faults);
        wal.finish_sync(result).expect("synced");
        wal.check().expect("the log is healthy");
        assert_eq!(spares(), spare_count);
        disk.set_faults(Faults::default());
    }
    drop(wal);
    // The spare files of an earlier run are removed after the log has been opened.
    disk.stall();
    let mut wal = Wal::open(disk.attach(), OPTIONS).expect("intact").0;
    disk.set_faults(full);
    disk.resume();
    wal.check().expect("the log is healthy");
    disk.set_faults(Faults::default());
    append(&mut wal, 45);
    sync(&mut wal);
}

#[test]
fn misdirected_write_is_detected() {
    let mut reported = 0;
    for seed in 0..300 {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        let mut wal = log_with_entries(&disk, 12);
        disk.misdirect(1);
        append(&mut wal, 13);
        sync(&mut wal);
        append(&mut wal, 14);
        sync(&mut wal);
        drop(wal);
        match Wal::open(disk.attach(), OPTIONS) {
            Ok((wal, recovered)) => {
                assert!(recovered.last.index >= Index(13), "seed {seed}: {:?}", recovered.last);
                for index in 1..=recovered.last.index.0 {
                    assert_eq!(wal.entry(Index(index)).expect("held"), entry(index));
                }
            }
            Err(Error::Damaged { .. } | Error::Unexpected { .. } | Error::Missing { .. }) => {
                reported += 1;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    assert!(reported > 100, "{reported}");
}

#[test]
fn fault_rates_are_seed_deterministic() {
    let run = |seed| {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        let mut wal = log_with_entries(&disk, 3);
        disk.set_faults(Faults { failing_syncs: 200_000, ..Faults::default() });
        let mut synced = 0;
        for index in 4..200 {
            if wal.append(&Batch { entries: &[entry(index)], ..Batch::default() }).is_err() {
                break;
            }
            let Some(job) = wal.begin_sync() else { break };
            if wal.finish_sync(job.into_job()()).is_err() {
                assert!(matches!(wal.append(&Batch::default()), Err(Error::Poisoned)));
                break;
            }
            synced += 1;
        }
        synced
    };
    let all: Vec<u32> = (0..50).map(run).collect();
    assert_eq!(all, (0..50).map(run).collect::<Vec<_>>());
    let sum: u32 = all.iter().sum();
    assert!((50..50 * 20).contains(&sum), "one sync in five fails: {sum}");
}

#[test]
fn in_order_tear_keeps_unsynced_prefix() {
    let mut kept = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        let file = disk.attach().create("file", 4_096).expect("created");
        file.sync().expect("synced");
        disk.attach().sync_directory().expect("synced");
        for sector in 0..8 {
            file.write(sector * 512, &[&[1; 512]]).expect("written");
        }
        disk.tear_in_order();
        disk.power_cut();
        let bytes = disk.attach().open("file").and_then(|file| file.read(0, 4_096)).expect("read");
        let ones = bytes.iter().take_while(|byte| **byte == 1).count();
        assert!(ones % 512 == 0 && bytes[ones..].iter().all(|byte| *byte == 0), "seed {seed}");
        kept.insert(ones / 512);
    }
    assert_eq!(kept.len(), 9, "from nothing to all");
}

#[test]
fn adversarial_kill_loses_only_buffered_writes() {
    let contents_after_kill = |seed| {
        let device = SimDisk::new(seed, SimDisk::inline_runner());
        device.make_adversarial();
        let file = device.attach().create("file", 3).unwrap();
        file.write(0, &[b"a"]).and_then(|()| file.hand_over()).unwrap();
        file.write(1, &[b"b"]).and_then(|()| file.write(2, &[b"c"])).unwrap();
        device.kill();
        device.attach().open("file").unwrap().copy(0, 3).unwrap().to_vec()
    };
    let found: std::collections::BTreeSet<_> = (0..50).map(contents_after_kill).collect();
    assert_eq!(Vec::from_iter(found), [b"a\0\0", b"ab\0", b"abc"]);
}

fn new_term(term: u64) -> Batch<'static> {
    Batch { hard_state: Some(HardState { term: Term(term), vote: None }), ..Batch::default() }
}

#[test]
fn log_reopened_on_full_disk_has_space_for_votes() {
    for count in 1..30 {
        let disk = SimDisk::new(count, SimDisk::inline_runner());
        drop(log_with_entries(&disk, count));
        disk.set_capacity(0);

        let (mut wal, _) = Wal::open(disk.attach(), OPTIONS).expect("intact");
        for term in 10..22 {
            wal.append(&new_term(term)).expect("the reserve holds twelve votes");
            sync(&mut wal);
        }
    }
}

#[test]
fn torn_log_opens_without_space_and_is_zeroed_before_a_write() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    drop(log_with_entries(&disk, 2));
    disk.flip("segment-00000001.wal", 3_000, 1);
    disk.make_adversarial();
    disk.set_faults(Faults { full_syncs: 1_000_000, ..Faults::default() });
    assert!(Wal::open(disk.attach(), OPTIONS).is_err());

    let (mut wal, recovered) = Wal::open_without_space(disk.attach(), OPTIONS).expect("intact");
    assert_eq!(recovered.last, entry(2).id);
    assert!(matches!(wal.sync(), Err(Error::Full { .. })));
    assert!(matches!(wal.append(&new_term(9)), Err(Error::Full { .. })));

    disk.set_faults(Faults::default());
    sync(&mut wal);
    append(&mut wal, 3);
    sync(&mut wal);

    disk.power_cut();
    let (_, recovered) = Wal::open(disk.attach(), OPTIONS).expect("intact");
    assert_eq!(recovered.last, entry(3).id);
    assert_eq!(recovered.torn, None);
}
