//! Corruption of durable data is always reported and never truncated. A torn tail is truncated and
//! reported.

use crate::{OPTIONS, append_durably, command};
use holm_raft_core::{Entry, Incarnation, Index, MemberId, NodeId};
use holm_wal::{Batch, Disk, Error, Identity, MemoryDisk, SimDisk, Wal};
use std::sync::Arc;

const ENTRIES: u64 = 12;

fn entry(index: u64) -> Entry {
    command(index, 200)
}

/// Writes a log with twelve entries in four segments, and syncs after each entry.
fn write_log(disk: Arc<dyn Disk>) {
    let mut wal = Wal::create(disk, OPTIONS, Identity::default()).expect("created");
    for index in 1..=ENTRIES {
        append_durably(&mut wal, &[entry(index)]);
    }
}

#[test]
fn corrupt_durable_byte_is_reported() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    write_log(disk.attach());
    // Skip the last entry's record, because no later record proves that it was durable.
    let last = ("segment-00000004.wal".to_owned(), 136 + 2 * 240);
    let mut names = disk.attach().list().expect("listed");
    names.retain(|name| name.starts_with("segment-"));
    assert_eq!((names.len(), names.last()), (4, Some(&last.0)));
    for name in &names {
        // Nothing was written after the last record of each segment.
        for offset in 0..856 {
            if (name, offset) >= (&last.0, last.1) {
                continue;
            }
            disk.flip(name, offset, 0x10);
            let before = disk.operations();
            match Wal::open(disk.attach(), OPTIONS).map(|(_, recovered)| recovered) {
                Err(Error::Damaged { .. }) => {}
                other => panic!("{name} at {offset}: {other:?}"),
            }
            assert_eq!(disk.operations(), before, "nothing was changed");
            disk.flip(name, offset, 0x10);
        }
    }
    assert_eq!(Wal::open(disk.attach(), OPTIONS).expect("intact").1.last, entry(ENTRIES).id);
}

#[test]
fn corrupt_last_record_without_sync_point_is_torn_tail() {
    for offset in 136 + 2 * 240..1024 {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        write_log(disk.attach());
        disk.attach().remove("committed").expect("earlier releases wrote none");
        disk.flip("segment-00000004.wal", offset, 0x10);
        let (mut wal, recovered) = Wal::open(disk.attach(), OPTIONS).expect("recovered");
        let torn = recovered.torn.expect("the torn tail is reported");
        let (torn_offset, last) = match offset {
            ..856 => (616, ENTRIES - 1),
            _ => (856, ENTRIES),
        };
        assert_eq!((torn.segment.as_str(), torn.offset), ("segment-00000004.wal", torn_offset));
        assert_eq!(recovered.last, entry(last).id);
        append_durably(&mut wal, &[entry(last + 1)]);
        drop(wal);
        let (_, recovered) = Wal::open(disk.attach(), OPTIONS).expect("recovered");
        assert_eq!((recovered.last, recovered.torn), (entry(last + 1).id, None));
    }
}

#[test]
fn corruption_error_reports_location() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    write_log(disk.attach());
    disk.flip("segment-00000002.wal", 136 + 240 + 60, 1);
    let error = Wal::open(disk.attach(), OPTIONS).map(drop).expect_err("the log is corrupt");
    let Error::Damaged { segment, offset, after, .. } = &error else { panic!("{error}") };
    assert_eq!((segment.as_str(), *offset), ("segment-00000002.wal", 376));
    assert_eq!(*after, entry(4).id);
    assert!(error.to_string().contains("segment-00000002.wal is corrupt at byte 376"), "{error}");
}

#[test]
fn missing_durable_segment_is_reported() {
    for missing in 1..=4 {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        write_log(disk.clone());
        disk.remove(&format!("segment-{missing:08x}.wal")).expect("removed");
        let result = Wal::open(disk, OPTIONS).map(|(_, recovered)| recovered.last);
        match result {
            Err(Error::Missing { name }) => {
                assert!(name.contains("segment-0000000"), "segment {missing}: {name}");
            }
            Err(Error::Damaged { after, .. }) if missing == 4 => assert_eq!(after, entry(9).id),
            other => panic!("segment {missing}: {other:?}"),
        }
    }
}

#[test]
fn foreign_segment_is_reported() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    write_log(disk.clone());
    let other: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let member = MemberId::new(NodeId(2), Incarnation(7));
    let identity = Identity { member, ..Identity::default() };
    Wal::create(other.clone(), OPTIONS, identity).expect("created");
    let foreign = other.open("segment-00000001.wal").expect("created").copy(0, 1024).expect("read");
    let file = disk.create("segment-00000005.wal", 1024).expect("created");
    file.write(0, &[&foreign]).expect("written");
    let error = Wal::open(disk, OPTIONS).map(drop).expect_err("it is foreign");
    assert!(matches!(&error, Error::Foreign { name } if name == "segment-00000005.wal"), "{error}");
}

#[test]
fn create_and_open_check_existence() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    assert!(!Wal::exists(&*disk).expect("listed"));
    assert!(matches!(Wal::open(disk.clone(), OPTIONS).map(drop), Err(Error::Absent)));
    write_log(disk.clone());
    assert!(Wal::exists(&*disk).expect("listed"));
    let again = Wal::create(disk, OPTIONS, Identity::default()).map(drop);
    assert!(matches!(again, Err(Error::Exists)));
}

#[test]
fn next_record_proves_recovered_data_durable() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    wal.append(&Batch { entries: &[entry(1)], ..Batch::default() }).expect("written");
    drop(wal);
    let (mut wal, _) = Wal::open(disk.attach(), OPTIONS).expect("recovered");
    wal.append(&Batch { entries: &[entry(2)], ..Batch::default() }).expect("written");
    drop(wal);
    disk.flip("segment-00000001.wal", 200, 1);
    let result = Wal::open(disk.attach(), OPTIONS).map(drop);
    assert!(matches!(result, Err(Error::Damaged { offset: 136, .. })));
}

#[test]
fn open_fast_detects_corruption_on_read() {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).expect("created");
    wal.keep_footers();
    for index in 1..=ENTRIES {
        append_durably(&mut wal, &[entry(index)]);
    }
    drop(wal);
    disk.flip("segment-00000002.wal", 136 + 240 + 60, 1);
    assert!(matches!(Wal::open(disk.attach(), OPTIONS).map(drop), Err(Error::Damaged { .. })));
    let (wal, recovered) = Wal::open_fast(disk.attach(), OPTIONS).expect("by footers");
    assert_eq!((recovered.last, recovered.torn), (entry(ENTRIES).id, None));
    assert_eq!(wal.entry(Index(4)).expect("held"), entry(4));
    for error in [wal.entry(Index(5)).err(), wal.entries(Index(3)..=Index(6), u64::MAX).err()] {
        let Some(Error::Damaged { offset, after, .. }) = error else { panic!("{error:?}") };
        assert_eq!((offset, after), (376, entry(4).id));
    }
    drop(wal);
    // If a footer is missing or corrupt, its segment is read instead.
    disk.flip("footer-00000002.wal", 70, 1);
    assert!(matches!(Wal::open_fast(disk.attach(), OPTIONS).map(drop), Err(Error::Damaged { .. })));
    disk.attach().remove("footer-00000002.wal").expect("removed");
    assert!(matches!(Wal::open_fast(disk.attach(), OPTIONS).map(drop), Err(Error::Damaged { .. })));
}
