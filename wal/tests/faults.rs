//! The log's behaviour for each fault of the simulated disk.

use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_wal::{Batch, Error, Faults, Identity, LogStart, Options, SimDisk, Wal};
use std::sync::{Arc, Mutex};

const OPTIONS: Options = Options { segment_bytes: 4096 };

fn entry(index: u64) -> Entry {
    let id = EntryId::new(Term(1), Index(index));
    let data = vec![u8::try_from(index % 251).expect("small"); 300].into();
    Entry { id, time: LogTime(index), kind: EntryKind::Command, data }
}

fn append(wal: &mut Wal, index: u64) {
    wal.append(&Batch { entries: &[entry(index)], ..Batch::default() }).expect("written");
}

fn sync(wal: &mut Wal) {
    wal.sync().expect("synced");
}

fn written(disk: &SimDisk, count: u64) -> Wal {
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    for index in 1..=count {
        append(&mut wal, index);
        sync(&mut wal);
    }
    wal
}

#[test]
fn a_read_that_fails_is_an_error_and_changes_nothing_and_the_next_one_may_succeed() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    let wal = written(&disk, 20);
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
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("sound").1.last, entry(20).id);
}

#[test]
fn a_disk_that_stalls_shows_before_it_reports_anything() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    let attached = disk.attach();
    let mut wal = written(&disk, 1);
    assert_eq!(wal.stalled_for(100), 0);
    append(&mut wal, 2);
    assert_eq!(wal.stalled_for(110), 0, "only just seen");
    disk.stall();
    let result = Arc::new(Mutex::new(None));
    let told = Arc::clone(&result);
    let job = wal.begin_sync().expect("a write waits").into_job();
    attached.run(job, Box::new(move |result| *told.lock().expect("sound") = Some(result)));
    append(&mut wal, 3);
    assert_eq!((wal.stalled_for(150), wal.stalled_for(190)), (40, 80));
    assert!(result.lock().expect("sound").is_none());
    disk.resume();
    let result = result.lock().expect("sound").take().expect("it ran");
    wal.finish_sync(result).expect("synced");
    assert_eq!(wal.stalled_for(200), 50, "the third entry waits since 150");
    sync(&mut wal);
    assert_eq!(wal.stalled_for(300), 0);
}

#[test]
fn a_stalled_disk_makes_no_segments_ahead_and_the_log_makes_its_own() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    disk.stall();
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    let entries: Vec<Entry> = (1..=40).map(entry).collect();
    wal.append(&Batch { entries: &entries, ..Batch::default() }).expect("it outran the disk");
    sync(&mut wal);
    disk.resume();
    drop(wal);
    disk.power_cut();
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("sound").1.last, entry(40).id);
}

#[test]
fn a_segment_that_ends_while_the_disk_hangs_gets_its_name_from_the_next_sync() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    let mut wal = written(&disk, 1);
    disk.stall();
    let names = disk.attach().list().expect("listed");
    let some: Vec<Entry> = (2..=14).map(entry).collect();
    let batch = Batch { entries: &some, ..Batch::default() };
    assert!(wal.has_place_for(&batch), "a file was made ahead");
    wal.append(&batch).expect("written");
    assert_eq!(disk.attach().list().expect("listed"), names, "nothing was asked of the disk");
    let more: Vec<Entry> = (15..=28).map(entry).collect();
    assert!(!wal.has_place_for(&Batch { entries: &more, ..Batch::default() }));
    sync(&mut wal);
    let names = disk.attach().list().expect("listed");
    assert_eq!(names, ["segment-00000001.wal", "segment-00000002.wal"]);
    drop(wal);
    disk.power_cut();
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("sound").1.last, entry(14).id);
}

#[test]
fn a_disk_that_hangs_is_given_one_job_for_spares_and_footers_however_many_segments_fill() {
    let given = Arc::new(Mutex::new(Vec::new()));
    let jobs = Arc::clone(&given);
    let disk = SimDisk::new(1, Arc::new(move |job| jobs.lock().expect("sound").push(job)));
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    wal.keep_footers();
    for index in 1..=100 {
        append(&mut wal, index);
        sync(&mut wal);
    }
    assert_eq!(given.lock().expect("sound").len(), 1);
    given.lock().expect("sound").clear();
}

#[test]
fn recovery_on_a_full_disk_takes_the_room_of_spare_files() {
    let mut needed = 0;
    for seed in 0..40 {
        let disk = SimDisk::new(seed, SimDisk::at_once());
        drop(written(&disk, 20));
        let spares = || {
            let names = disk.attach().list().expect("listed");
            names.iter().filter(|name| name.starts_with("spare-")).count()
        };
        assert_eq!(spares(), 1);
        // So that no new spare is made.
        disk.stall();
        disk.set_faults(Faults { full_syncs: 500_000, ..Faults::default() });
        let opened = Wal::open(disk.attach(), OPTIONS);
        match opened {
            Ok((_, recovered)) => {
                assert_eq!(recovered.last, entry(20).id);
                needed += u32::from(spares() == 0);
            }
            Err(_) => assert_eq!(spares(), 0, "seed {seed}"),
        }
    }
    assert!(needed > 5, "{needed}");
}

#[test]
fn a_log_that_is_closed_names_no_segments_any_more() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    let mut wal = written(&disk, 1);
    (2..=14).for_each(|index| append(&mut wal, index));
    let late = wal.begin_sync().expect("a write waits").into_job();
    drop(wal);
    let mut wal = Wal::open(disk.attach(), OPTIONS).expect("sound").0;
    (wal.last().index.0 + 1..=30).for_each(|index| append(&mut wal, index));
    sync(&mut wal);
    late().expect_err("another log is open");
    drop(wal);
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("sound").1.last, entry(30).id);
}

#[test]
fn what_a_sync_found_no_room_for_is_refused_no_more_once_another_has_written_it() {
    let mut refused = 0;
    for seed in 0..50 {
        let disk = SimDisk::new(seed, SimDisk::at_once());
        let mut wal = written(&disk, 1);
        disk.set_faults(Faults { full_syncs: 300_000, ..Faults::default() });
        for index in 2..=40 {
            append(&mut wal, index);
            while let Some(job) = wal.begin_sync() {
                let synced = wal.finish_sync(job.into_job()());
                assert_eq!(synced.is_err(), wal.waits_for_room());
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
        let recovered = Wal::open(disk.attach(), OPTIONS).expect("sound").1;
        assert_eq!(recovered.last, entry(40).id, "seed {seed}");
    }
    assert!(refused > 200, "{refused}");
}

#[test]
fn a_log_keeps_one_spare_more_than_it_has_segments() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    let mut wal = written(&disk, 300);
    let compact = Some(LogStart { id: entry(200).id, time: LogTime(200) });
    wal.append(&Batch { compact, ..Batch::default() }).expect("written");
    sync(&mut wal);
    let names = disk.attach().list().expect("listed");
    let count = |kind| names.iter().filter(|name| name.starts_with(kind)).count();
    assert!(count("segment-") > 5, "{names:?}");
    assert_eq!(count("spare-"), count("segment-") + 1);
}

#[test]
fn a_used_up_segment_that_there_is_no_room_to_clear_is_removed_and_the_log_goes_on() {
    let disk = SimDisk::new(1, SimDisk::at_once());
    let full = Faults { full_syncs: 1_000_000, ..Faults::default() };
    let spares = || {
        let names = disk.attach().list().expect("listed");
        names.iter().filter(|name| name.starts_with("spare-")).count()
    };
    let mut wal = written(&disk, 40);
    for (index, faults, left) in [(20, full, 1), (39, Faults::default(), 2)] {
        let id = entry(index).id;
        let compact = Some(LogStart { id, time: LogTime(index) });
        wal.append(&Batch { compact, ..Batch::default() }).expect("written");
        let result = wal.begin_sync().expect("a write waits").into_job()();
        disk.set_faults(faults);
        wal.finish_sync(result).expect("synced");
        wal.check().expect("the log goes on");
        assert_eq!(spares(), left);
        disk.set_faults(Faults::default());
    }
    drop(wal);
    // An earlier run's spares are cleared after the log was opened.
    disk.stall();
    let mut wal = Wal::open(disk.attach(), OPTIONS).expect("sound").0;
    disk.set_faults(full);
    disk.resume();
    wal.check().expect("the log goes on");
    disk.set_faults(Faults::default());
    append(&mut wal, 41);
    sync(&mut wal);
}

#[test]
fn a_sector_that_went_astray_is_told_or_was_behind_all_that_has_a_witness() {
    let mut told = 0;
    for seed in 0..300 {
        let disk = SimDisk::new(seed, SimDisk::at_once());
        let mut wal = written(&disk, 12);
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
                told += 1;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    assert!(told > 100, "{told}");
}

#[test]
fn faults_come_as_often_as_they_are_set_and_the_same_for_the_same_seed() {
    let run = |seed| {
        let disk = SimDisk::new(seed, SimDisk::at_once());
        let mut wal = written(&disk, 3);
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
fn a_disk_that_tears_behind_keeps_a_beginning_of_what_was_not_synced_and_nothing_else() {
    let mut kept = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let disk = SimDisk::new(seed, SimDisk::at_once());
        let file = disk.attach().create("file", 4_096).expect("made");
        file.sync().expect("synced");
        disk.attach().sync_directory().expect("synced");
        for sector in 0..8 {
            file.write(sector * 512, &[&[1; 512]]).expect("written");
        }
        disk.tear_behind();
        disk.power_cut();
        let bytes = disk.attach().open("file").and_then(|file| file.read(0, 4_096)).expect("read");
        let ones = bytes.iter().take_while(|byte| **byte == 1).count();
        assert!(ones % 512 == 0 && bytes[ones..].iter().all(|byte| *byte == 0), "seed {seed}");
        kept.insert(ones / 512);
    }
    assert_eq!(kept.len(), 9, "from nothing to all");
}
