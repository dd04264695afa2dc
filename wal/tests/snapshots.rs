//! Snapshots are saved atomically, wherever the power fails. The last two snapshots are retained,
//! and a corrupt snapshot is skipped and reported.

use bytes::Bytes;
use holm_raft_core::{EntryId, Index, LogTime, Term};
use holm_wal::{Disk, Error, LogStart, MemoryDisk, Options, SimDisk, Snapshot, Snapshots, Wal};
use std::sync::Arc;

fn snapshot(index: u64) -> Snapshot {
    crate::snapshot(index, 3000)
}

fn open_newest(disk: Arc<dyn Disk>) -> Result<Option<Snapshot>, Error> {
    Snapshots::open(disk).map(|(_, snapshot, _)| snapshot)
}

#[test]
fn newest_is_found_and_last_two_are_kept() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let (snapshots, none, _) = Snapshots::open(disk.clone()).expect("opened");
    assert_eq!(none, None);
    for index in [3, 5, 20] {
        snapshots.save_job(&snapshot(index))().expect("saved");
        snapshots.save_job(&snapshot(index))().expect("saved again");
    }
    assert_eq!(open_newest(disk.clone()).expect("intact"), Some(snapshot(20)));
    let kept = [
        "snapshot-0000000000000005-0000000000000002.holm",
        "snapshot-0000000000000014-0000000000000002.holm",
    ];
    assert_eq!(disk.list().expect("listed"), kept);
}

#[test]
fn save_releases_encoded_buffer() {
    struct Encoded {
        bytes: Vec<u8>,
        _held: Arc<()>,
    }
    impl AsRef<[u8]> for Encoded {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    let (snapshots, _, _) = Snapshots::open(Arc::new(MemoryDisk::new())).expect("opened");
    let (snapshot, held) = (snapshot(1), Arc::new(()));
    let encoded = Encoded { bytes: snapshot.data.to_vec(), _held: Arc::clone(&held) };
    let meta = snapshot.meta.clone();
    let build = || Ok(Snapshot::new(meta, Bytes::from_owner(encoded)));
    snapshots.save_job_with(build)().expect("saved");
    let saved = snapshots.take_saved().expect("just saved");
    assert_eq!(saved, snapshot);
    assert_eq!(Arc::strong_count(&held), 1, "the saved snapshot refers to the file");
}

/// Streams a snapshot through an encoder that announces `length` bytes and ignores write errors.
fn stream(snapshots: &Snapshots, snapshot: Snapshot, length: u64) -> std::io::Result<()> {
    let write = move |writer: &mut dyn std::io::Write| {
        snapshot.data.chunks(1000).for_each(|bytes| drop(writer.write_all(bytes)));
        Ok(())
    };
    snapshots.stream_job(snapshot.meta, move || Ok((length, write)))()
}

#[test]
fn streamed_save_is_atomic() {
    let mut saves = 0;
    for crash_point in 0..96 {
        let disk = SimDisk::new(crash_point, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
        stream(&snapshots, snapshot(1), 3000).expect("saved");
        assert_eq!(snapshots.take_saved(), Some(snapshot(1)));
        disk.stop_after(disk.operations() + crash_point % 12);
        let saved = stream(&snapshots, snapshot(2), 3000);
        disk.power_cut();
        let newest = open_newest(disk.attach()).expect("one is intact").expect("there was one");
        assert!(newest == snapshot(2) || saved.is_err() && newest == snapshot(1), "{crash_point}");
        saves += u32::from(saved.is_ok());
    }
    assert!((1..96).contains(&saves), "{saves}");
}

#[test]
fn stream_error_saves_nothing() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let files = disk.attach();
    let (snapshots, _, _) = Snapshots::open(files.clone()).expect("opened");
    for length in [2000, 3001] {
        let error = stream(&snapshots, snapshot(1), length).expect_err("it has 3000");
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
        assert!(files.list().expect("listed").is_empty());
    }
    let write = move |writer: &mut dyn std::io::Write| {
        disk.fail_syncs(1);
        writer.write_all(&vec![1; 8 << 20]).expect_err("it is synced on the way");
        Ok(())
    };
    snapshots.stream_job(snapshot(1).meta, || Ok((8 << 20, write)))().expect_err("not durable");
    assert_eq!(open_newest(files).expect("intact"), None);
}

#[test]
fn saves_without_space_leave_no_growing_remains() {
    for (failing_methods, remains) in [(&["rename"][..], 0), (&["rename", "remove"], 1)] {
        let device = SimDisk::new(1, SimDisk::inline_runner());
        let disk = device.attach_with(move |method, _| {
            let fails = failing_methods.contains(&method);
            if fails { Err(std::io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        });

        let (snapshots, ..) = Snapshots::open(disk.clone()).expect("opened");
        for index in [3, 5, 20] {
            snapshots.save_job(&snapshot(index))().expect_err("the disk is full");
        }
        assert_eq!(disk.list().expect("listed").len(), remains, "{failing_methods:?}");
    }
}

#[test]
fn save_is_atomic_under_power_cuts() {
    for crash_point in 0..64 {
        let disk = SimDisk::new(crash_point, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
        for index in [1, 2] {
            snapshots.save_job(&snapshot(index))().expect("saved");
        }
        disk.stop_after(disk.operations() + crash_point % 8);
        let saved = snapshots.save_job(&snapshot(3))();
        disk.power_cut();
        let newest = open_newest(disk.attach()).expect("one is intact").expect("there were some");
        assert!(
            newest == snapshot(3) || (saved.is_err() && newest == snapshot(2)),
            "cut {crash_point}"
        );
        let names = disk.attach().list().expect("listed");
        assert!(names.iter().all(|name| name.ends_with(".holm")), "{names:?}");
        let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
        snapshots.save_job(&snapshot(4))().expect("saved");
        assert_eq!(open_newest(disk.attach()).expect("intact"), Some(snapshot(4)));
    }
}

#[test]
fn corrupt_newest_falls_back_to_previous() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
    for index in [1, 2] {
        snapshots.save_job(&snapshot(index))().expect("saved");
    }
    let names = disk.attach().list().expect("listed");
    for offset in 0..3000 {
        disk.flip(&names[1], offset, 4);
        let (snapshots, newest, _) = Snapshots::open(disk.attach()).expect("one is intact");
        assert_eq!(
            (newest, snapshots.corrupt_files()),
            (Some(snapshot(1)), &names[1..]),
            "{offset}"
        );
        disk.flip(&names[1], offset, 4);
    }
    disk.flip(&names[0], 100, 4);
    disk.flip(&names[1], 100, 4);
    let error = open_newest(disk.attach()).expect_err("none is intact");
    assert!(matches!(&error, Error::SnapshotDamaged { name } if *name == names[1]), "{error}");
    disk.flip(&names[1], 8, 4);
    assert!(matches!(open_newest(disk.attach()), Err(Error::Version { found: 5, .. })));
}

#[test]
fn corrupt_snapshot_is_not_retained() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
    for index in [1, 2] {
        snapshots.save_job(&snapshot(index))().expect("saved");
    }
    let names = disk.attach().list().expect("listed");
    disk.flip(&names[1], 100, 4);
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("one is intact");
    snapshots.save_job(&snapshot(3))().expect("saved");
    let kept = disk.attach().list().expect("listed");
    assert_eq!((kept.len(), &kept[0]), (2, &names[0]));
    disk.flip(&kept[1], 100, 4);
    let (snapshots, newest, _) = Snapshots::open(disk.attach()).expect("one is intact");
    assert_eq!(newest, Some(snapshot(1)));
    // Saving the snapshot again replaces the corrupt file.
    for index in [3, 4] {
        snapshots.save_job(&snapshot(index))().expect("saved");
    }
    let last = disk.attach().list().expect("listed");
    assert_eq!((last.len(), &last[0]), (2, &kept[1]));
}

#[test]
fn open_makes_found_snapshot_durable() {
    for seed in 0..64 {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
        snapshots.save_job(&snapshot(1))().expect("saved");
        disk.stop_after(disk.operations() + seed % 8);
        let _ = snapshots.save_job(&snapshot(2))();
        disk.kill();
        let newest = open_newest(disk.attach()).expect("one is intact");
        disk.power_cut();
        assert_eq!(open_newest(disk.attach()).expect("one is intact"), newest, "seed {seed}");
    }
}

#[test]
fn gap_between_snapshot_and_log_is_reported() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let options = Options { segment_bytes: 1024 };
    let mut wal = Wal::create(disk.clone(), options.clone(), Default::default()).expect("created");
    let start = LogStart { id: EntryId::new(Term(2), Index(5)), time: LogTime(0) };
    wal.append(&holm_wal::Batch { compact: Some(start), ..Default::default() }).expect("written");
    let (_, recovered) = Wal::open(disk, options).expect("recovered");
    for (index, is_contiguous) in [(4, false), (5, true), (6, true)] {
        let result = recovered.check_snapshot(Some(&snapshot(index).meta));
        assert_eq!(result.is_ok(), is_contiguous);
    }
    assert!(matches!(recovered.check_snapshot(None), Err(Error::SnapshotMissing { .. })));
}
