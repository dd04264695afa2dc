//! The log for many threads: what an append promises when it returns.

use crate::OPTIONS;
use holm_raft_core::Index;
use holm_wal::{Bytes, Disk, Error, Faults, Identity, Options, SharedWal, SimDisk, Wal};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

const WRITERS: usize = 4;
const RECORDS_PER_WRITER: usize = 6;

fn new_disk(seed: u64) -> SimDisk {
    SimDisk::new(seed, SimDisk::inline_runner())
}

fn create(disk: Arc<dyn Disk>) -> SharedWal {
    SharedWal::new(Wal::create(disk, OPTIONS, Identity::default()).unwrap()).unwrap()
}

/// Appends from several threads until the records run out or an append fails. Calls `acknowledged`
/// after each append that succeeds.
fn append_concurrently(log: &SharedWal, acknowledged: impl Fn(Index, Bytes) + Sync) {
    let write = |writer: usize| {
        for number in 0..RECORDS_PER_WRITER {
            // A segment holds only a few such records.
            let record = Bytes::from(format!("{writer}/{number:0200}"));
            let Ok(index) = log.append(record.clone()) else { break };
            acknowledged(index, record);
        }
    };

    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || write(writer));
        }
    });
}

#[test]
fn acknowledged_records_survive_power_cut_at_every_operation() {
    for operations in 0.. {
        let disk = new_disk(operations);
        // Yielding in a sync lets the other writers form a group.
        let log = create(disk.attach_with(|method, _| {
            if method == "sync" {
                thread::yield_now();
            }
            Ok(())
        }));
        disk.stop_after(disk.operations() + operations);

        let acknowledged = Mutex::new(Vec::new());
        append_concurrently(&log, |index, data| acknowledged.lock().unwrap().push((index, data)));
        let acknowledged = acknowledged.into_inner().unwrap();

        disk.power_cut();
        let (wal, _) = Wal::open(disk.attach(), OPTIONS).unwrap();
        for (index, data) in &acknowledged {
            assert_eq!(wal.entry(*index).unwrap().data, data, "after {operations} operations");
        }

        if acknowledged.len() == WRITERS * RECORDS_PER_WRITER {
            assert!(wal.segment_count() > 2);
            break;
        }
    }
}

#[test]
fn record_written_during_sync_waits_for_the_next() {
    let disk = new_disk(1);
    let (send_call, calls) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);

    // Each sync of the segment waits for `resume`, and every call on the segment is reported.
    Wal::create(disk.attach(), OPTIONS, Identity::default()).unwrap().close().unwrap();
    let gate = Arc::new(Mutex::new(None::<mpsc::Sender<&str>>));
    let hook_gate = Arc::clone(&gate);
    let hooked = disk.attach_with(move |method, name| {
        let calls = hook_gate.lock().unwrap().clone();
        if let Some(calls) = calls.filter(|_| name.starts_with("segment-")) {
            calls.send(method).unwrap();
            if method == "sync" {
                resumed.lock().unwrap().recv().map_err(std::io::Error::other)?;
            }
        }
        Ok(())
    });
    let log = &SharedWal::new(Wal::open(hooked, OPTIONS).unwrap().0).unwrap();
    *gate.lock().unwrap() = Some(send_call);
    let await_call = |method| assert!(calls.iter().any(|call| call == method));

    thread::scope(|scope| {
        let first = scope.spawn(|| log.append("first"));
        await_call("sync");
        let second = scope.spawn(|| log.append("second"));
        await_call("write");

        // The first sync succeeds, and the second one fails.
        resume.send(()).unwrap();
        drop(resume);
        assert_eq!(first.join().unwrap().unwrap(), Index(1));
        assert!(matches!(second.join().unwrap(), Err(Error::Sync { .. })));
    });

    assert_eq!(log.indexes(), Index(1)..=Index(1));
    assert!(matches!(log.entry(Index(2)), Err(Error::NotHeld { .. })));
    assert!(matches!(log.append("third"), Err(Error::Poisoned)));
}

#[test]
fn appends_resume_after_sync_on_full_disk() {
    let disk = new_disk(1);
    let log = create(disk.attach());

    disk.set_faults(Faults { full_syncs: 1_000_000, ..Faults::default() });
    assert!(matches!(log.append("written"), Err(Error::Full { .. })));
    assert!(matches!(log.append("refused"), Err(Error::Full { .. })));
    assert!(log.indexes().is_empty());

    disk.set_faults(Faults::default());
    assert_eq!(log.append("later").unwrap(), Index(2));
}

#[test]
fn compaction_on_full_disk_is_durable_after_next_sync() {
    let disk = new_disk(1);
    let log = create(disk.attach());
    log.append_all(["a", "b"]).unwrap();

    disk.set_faults(Faults { full_syncs: 1_000_000, ..Faults::default() });
    assert!(matches!(log.append("c"), Err(Error::Full { .. })));
    assert!(matches!(log.compact_to(Index(2)), Err(Error::Full { .. })));

    disk.set_faults(Faults::default());
    log.append("d").unwrap();
    disk.power_cut();
    let log = SharedWal::new(Wal::open(disk.attach(), OPTIONS).unwrap().0).unwrap();
    assert_eq!(log.indexes(), Index(3)..=Index(4));
}

#[test]
fn panic_in_disk_acknowledges_nothing_afterwards() {
    for panicking in ["write", "sync"] {
        let disk = new_disk(1);
        let log = create(disk.attach_with(move |method, _| {
            assert!(method != panicking || thread::current().name() != Some("unlucky"));
            Ok(())
        }));

        thread::scope(|scope| {
            let unlucky = thread::Builder::new().name("unlucky".into());
            let result = unlucky.spawn_scoped(scope, || log.append("lost")).unwrap().join();
            assert!(!matches!(result, Ok(Ok(_))), "{panicking}");
        });
        assert!(matches!(log.append("later"), Err(Error::Poisoned)), "{panicking}");
        assert!(matches!(log.into_inner().close(), Err(Error::Poisoned)), "{panicking}");
    }
}

#[test]
fn batches_and_compaction_are_durable_and_oversized_record_fails_alone() {
    let disk = new_disk(1);
    let log = create(disk.attach());

    assert_eq!(log.append_all(["a", "b", "c"]).unwrap(), Index(1)..=Index(3));
    assert!(log.append_all(Vec::<Bytes>::new()).unwrap().is_empty());
    assert!(matches!(log.append(vec![0; 2_000]), Err(Error::TooLarge { .. })));
    log.compact_to(Index(2)).unwrap();

    disk.power_cut();
    let log = SharedWal::new(Wal::open(disk.attach(), OPTIONS).unwrap().0).unwrap();
    assert_eq!(log.indexes(), Index(3)..=Index(3));
    assert_eq!(log.entry(Index(3)).unwrap().data, "c");
    assert_eq!(log.append("d").unwrap(), Index(4));
}

#[test]
fn space_is_released_after_burst() {
    const MIB: u64 = 1 << 20;

    let device = new_disk(1);
    let disk = device.attach();
    let wal = Wal::create(disk.clone(), Options::default(), Identity::default()).unwrap();
    let log = SharedWal::new(wal).unwrap();
    let indexes = log.append_all(vec![Bytes::from(vec![7; 400_000]); 20]).unwrap();
    log.compact_to(*indexes.end()).unwrap();

    // Spare files go even while syncs find the disk full.
    device.set_faults(Faults { full_syncs: 1_000_000, ..Faults::default() });
    log.append("unsynced").unwrap_err();
    let before = disk.used_bytes().unwrap();
    assert!(matches!(log.release_space(), Err(Error::Full { .. })));
    assert!(disk.used_bytes().unwrap() < before);

    device.set_faults(Faults::default());
    log.compact_to(log.append("last").unwrap()).unwrap();
    assert!((0..10).any(|_| log.release_space().unwrap()));
    assert_eq!(disk.used_bytes().unwrap() / MIB, 1);
}
