//! Golden files: stored files of each format version remain readable, and the same operations still
//! write the same bytes.

use crate::{OPTIONS, contents, write_durably};
use holm_raft_core::{
    Configuration, Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogTime, Member,
    MemberId, NodeId, SnapshotMeta, Term,
};
use holm_wal::{Batch, Disk, Error, Identity, LogStart, MemoryDisk, Snapshot, Snapshots, Wal};
use std::sync::Arc;

const SEGMENT: &[u8] = include_bytes!("golden/segment-v2.bin");
const SEGMENT_NAME: &str = "segment-00000001.wal";
const SNAPSHOT: &[u8] = include_bytes!("golden/snapshot-v1.bin");
const SNAPSHOT_NAME: &str = "snapshot-0000000000000002-0000000000000001.holm";
/// A transfer of the same snapshot, after 8 of its 16 bytes have arrived in two chunks.
const RECEIVING: &[u8] = include_bytes!("golden/receiving-v1.bin");
const RECEIVING_NAME: &str = "receiving-0000000000000002-0000000000000001.holm";
const PROGRESS: &[u8] = include_bytes!("golden/progress-v1.bin");
const PROGRESS_NAME: &str = "receiving.progress";

fn identity() -> Identity {
    Identity { cluster: *b"a golden cluster", member: member() }
}

fn member() -> MemberId {
    MemberId::new(NodeId(3), Incarnation(0x1122_3344_5566_7788))
}

fn configuration() -> Configuration {
    Configuration::new([Member { id: member(), info: "an island".into() }])
}

fn entry(index: u64, term: u64, kind: EntryKind, data: &'static [u8]) -> Entry {
    let id = EntryId::new(Term(term), Index(index));
    Entry { id, time: LogTime(index * 100), kind, data: data.into() }
}

fn snapshot() -> Snapshot {
    let meta = SnapshotMeta {
        last: EntryId::new(Term(1), Index(2)),
        time: LogTime(200),
        configuration: configuration(),
        configuration_index: Index(1),
    };
    Snapshot::new(meta, "the state at 2@1".into())
}

/// Writes a log with every kind of entry, and hard state, compaction and truncation records.
fn write(disk: Arc<dyn Disk>) {
    let mut wal = Wal::create(disk, OPTIONS, identity()).expect("created");
    let mut first = entry(1, 1, EntryKind::Configuration, b"");
    first.data = configuration().encode();
    let entries = [
        first,
        entry(2, 1, EntryKind::Command, b"one command"),
        entry(3, 1, EntryKind::Command, b"lost"),
    ];
    let hard_state = Some(HardState { term: Term(1), vote: Some(member()) });
    write_durably(&mut wal, &Batch { hard_state, entries: &entries, ..Batch::default() });
    let entries = [entry(3, 2, EntryKind::Noop, b""), entry(4, 2, EntryKind::Command, b"won")];
    wal.append(&Batch {
        hard_state: Some(HardState { term: Term(2), vote: None }),
        compact: Some(LogStart { id: EntryId::new(Term(1), Index(2)), time: LogTime(200) }),
        truncate: Some(Index(3)),
        entries: &entries,
    })
    .expect("written");
}

fn put(disk: &dyn Disk, name: &str, bytes: &[u8]) {
    let file = disk.create(name, bytes.len() as u64).expect("created");
    file.write(0, &[bytes]).expect("written");
}

#[test]
fn segment_v2_is_readable() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    put(&*disk, SEGMENT_NAME, SEGMENT);
    let (wal, recovered) = Wal::open(disk, OPTIONS).expect("recovered");
    assert_eq!(recovered.identity, identity());
    assert_eq!(recovered.hard_state, HardState { term: Term(2), vote: None });
    let start = LogStart { id: EntryId::new(Term(1), Index(2)), time: LogTime(200) };
    assert_eq!((recovered.start, recovered.torn), (start, None));
    let entries = wal.entries(Index(3)..=Index(4), u64::MAX).expect("held");
    let expected = [entry(3, 2, EntryKind::Noop, b""), entry(4, 2, EntryKind::Command, b"won")];
    assert_eq!(entries, expected);
}

#[test]
fn segment_v2_bytes_are_stable() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    write(disk.clone());
    assert!(
        contents(&*disk, SEGMENT_NAME) == SEGMENT,
        "the bytes changed, which needs a new format version"
    );
}

#[test]
fn snapshot_v1_bytes_are_stable() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    put(&*disk, SNAPSHOT_NAME, SNAPSHOT);
    let (snapshots, found, _) = Snapshots::open(disk.clone()).expect("opened");
    assert_eq!(found, Some(snapshot()));
    snapshots.save_job(&snapshot())().expect("saved");
    assert!(
        contents(&*disk, SNAPSHOT_NAME) == SNAPSHOT,
        "the bytes changed, which needs a new format version"
    );
}

#[test]
fn transfer_v1_resumes_and_is_stable() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    put(&*disk, RECEIVING_NAME, RECEIVING);
    put(&*disk, PROGRESS_NAME, PROGRESS);
    let (snapshots, _, partial) = Snapshots::open(disk.clone()).expect("opened");
    assert_eq!(partial.map(|partial| (partial.id(), partial.stored)), Some((snapshot().id(), 8)));
    snapshots.store_job(vec![snapshot().chunk(8, u64::MAX)])().expect("stored");
    snapshots.finish_job(snapshot().meta.last)().expect("finished");
    assert!(
        contents(&*disk, SNAPSHOT_NAME) == SNAPSHOT,
        "the bytes changed, which needs a new format version"
    );

    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
    for offset in [0, 4] {
        snapshots.store_job(vec![snapshot().chunk(offset, 4)])().expect("stored");
    }
    assert!(
        contents(&*disk, RECEIVING_NAME) == RECEIVING,
        "the bytes changed, which needs a new format version"
    );
    assert!(
        contents(&*disk, PROGRESS_NAME) == PROGRESS,
        "the bytes changed, which needs a new format version"
    );
}

/// Version 1 was never released.
#[test]
fn segment_v1_reports_its_version() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    put(&*disk, SEGMENT_NAME, include_bytes!("golden/segment-v1.bin"));
    let error = Wal::open(disk, OPTIONS).map(drop).expect_err("it is older");
    assert!(matches!(&error, Error::Version { found: 1, .. }), "{error}");
}
