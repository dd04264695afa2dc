//! Tests of `ReadOnlyWal` and of inspection, with a writer that runs between their disk operations.

use super::interleaved_disk::interleave;
use crate::log::segment::segment_name;
use crate::recovery::inspect::inspect_disk;
use crate::{
    Batch, Depth, Disk, Entry, EntryId, EntryKind, Error, Identity, Index, LogStart, LogTime,
    MemoryDisk, Options, ReadOnlyWal, RealDisk, Term, Verdict, Wal,
};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// Larger than a scanner's first read, so that the writer can run in the middle of a segment.
const OPTIONS: Options = Options { segment_bytes: 8 << 10 };
const DATA_BYTES: usize = 1000;
const SEGMENT_ENTRIES: u64 = 7;
/// An offset within the data of a segment's first entry.
const FIRST_DATA_OFFSET: u64 = 500;
/// More disk operations than it takes to read a log of one segment.
const OPERATIONS_MAX: usize = 16;

type Action = fn(&mut Wal);
const ACTIONS: [Action; 5] = [append_two, roll, truncate, compact, recycle];

fn entry(id: EntryId) -> Entry {
    let data = format!("{:DATA_BYTES$}", id.to_string()).into();
    Entry { id, time: LogTime(0), kind: EntryKind::Command, data }
}

fn write(wal: &mut Wal, batch: &Batch<'_>) {
    wal.append(batch).expect("appended");
    wal.sync().expect("synced");
}

fn append(wal: &mut Wal, count: u64) {
    for _ in 0..count {
        let id = EntryId::new(wal.last().term.max(Term(1)), wal.last().index.next());
        write(wal, &Batch { entries: &[entry(id)], ..Batch::default() });
    }
}

/// The second record proves the first one durable.
fn append_two(wal: &mut Wal) {
    append(wal, 2);
}

fn roll(wal: &mut Wal) {
    append(wal, SEGMENT_ENTRIES);
}

/// Replaces the last entry with one of a higher term.
fn truncate(wal: &mut Wal) {
    let id = EntryId::new(Term(wal.last().term.0 + 1), wal.last().index);
    write(wal, &Batch { truncate: Some(id.index), entries: &[entry(id)], ..Batch::default() });
}

fn compact(wal: &mut Wal) {
    let start = LogStart { id: wal.last(), time: LogTime(0) };
    write(wal, &Batch { compact: Some(start), ..Batch::default() });
}

/// Frees every current segment, and overwrites the recycled files.
fn recycle(wal: &mut Wal) {
    roll(wal);
    compact(wal);
    append(wal, 3 * SEGMENT_ENTRIES);
}

fn memory_log(entry_count: u64) -> Wal {
    let disk = Arc::new(MemoryDisk::new());
    let mut wal = Wal::create(disk, OPTIONS, Identity::default()).expect("created");
    append(&mut wal, entry_count);
    wal
}

/// Returns an empty log whose segments are larger than a scanner's window.
fn log_with_large_segments() -> Wal {
    let options = Options { segment_bytes: 1 << 20 };
    Wal::create(Arc::new(MemoryDisk::new()), options, Identity::default()).expect("created")
}

/// Returns the disk of `wal` for a reader. `writer` runs before each operation, with its number.
fn race(wal: Wal, writer: impl Fn(&mut Wal, usize) + Send + Sync + 'static) -> Arc<dyn Disk> {
    let disk = Arc::clone(&wal.disk);
    let wal = Mutex::new(wal);
    let operations = AtomicUsize::new(0);
    interleave(disk, move || {
        writer(&mut wal.lock().expect("locked"), operations.fetch_add(1, Ordering::Relaxed));
    })
}

/// Runs `reader` once for each log, each action, and each disk operation that the action can
/// precede. `reader` also gets the last entry that was synced beforehand.
fn for_each_race(reader: impl Fn(Arc<dyn Disk>, EntryId)) {
    for entry_count in [1, SEGMENT_ENTRIES - 1, 2 * SEGMENT_ENTRIES + 1] {
        let operations = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&operations);
        let wal = memory_log(entry_count);
        let synced = wal.last();
        reader(race(wal, move |_, number| counter.store(number, Ordering::Relaxed)), synced);

        for target in 0..=operations.load(Ordering::Relaxed) {
            for action in ACTIONS {
                let disk = race(memory_log(entry_count), move |wal, number| {
                    if number == target {
                        action(wal);
                    }
                });
                reader(disk, synced);
            }
        }
    }
}

/// Asserts that each entry of the view is either correct, or reported as compacted.
fn check_entries(view: &ReadOnlyWal) {
    for index in (view.start().id.index.0 + 1..=view.last().index.0).map(Index) {
        let id = EntryId::new(view.wal.term(index).expect("in the view"), index);
        match view.entry(index) {
            Ok(found) => assert_eq!(found, entry(id)),
            Err(Error::NotHeld { start, .. }) => assert!(index <= start.index),
            Err(error) => panic!("{error}"),
        }
    }
}

fn check_inspection(disk: &dyn Disk) {
    let mut out = Vec::new();
    let verdict = inspect_disk(disk, "log", Depth::Segments, &mut out).expect("inspected");
    let text = String::from_utf8(out).expect("text");
    assert!(!matches!(verdict, Verdict::Refused(_)), "{text}");
    assert!(!text.contains("no intact record up to"), "{text}");
}

#[test]
fn view_with_a_write_at_any_point_has_the_synced_entries() {
    for_each_race(|disk, synced| {
        let view = ReadOnlyWal::from_disk(disk).expect("opened");
        assert!(view.last() >= synced, "{} is before {synced}", view.last());
        check_entries(&view);
    });
}

#[test]
fn inspect_with_a_write_at_any_point_reports_no_corruption() {
    for_each_race(|disk, _| check_inspection(&*disk));
}

#[test]
fn inspect_with_appends_beyond_its_window_reports_no_gap() {
    const BURST_ENTRIES: u64 = 300;

    for target in 0..OPERATIONS_MAX {
        let disk = race(log_with_large_segments(), move |wal, number| {
            if number == target {
                append(wal, BURST_ENTRIES);
            }
        });
        check_inspection(&*disk);
    }
}

#[test]
fn view_without_a_sync_point_detects_a_segment_recycled_during_the_replay() {
    for target in 0..OPERATIONS_MAX {
        let wal = memory_log(SEGMENT_ENTRIES - 1);
        let synced = wal.last();
        let disk = race(wal, move |wal, number| {
            if number == target {
                recycle(wal);
            }

            // Logs of earlier releases may lack this file, which would reveal the early end.
            let _ = wal.disk.remove("committed");
        });
        assert!(ReadOnlyWal::from_disk(disk).expect("opened").last() >= synced);
    }
}

#[test]
fn view_with_appends_before_every_operation_opens() {
    // Small records never fill the segment, so every replay races with the writer at its tail.
    let disk = race(log_with_large_segments(), |wal, _| {
        let batch = Batch { hard_state: Some(wal.hard_state()), ..Batch::default() };
        write(wal, &batch);
        write(wal, &batch);
    });
    ReadOnlyWal::from_disk(disk).expect("opened");
}

#[test]
fn view_with_recycling_before_every_operation_reports_a_busy_log() {
    let disk = race(memory_log(1), |wal, _| recycle(wal));
    let error = ReadOnlyWal::from_disk(disk).err().expect("refused");
    let Error::Io { source, .. } = error else { panic!("{error}") };
    assert_eq!(source.kind(), ErrorKind::ResourceBusy);
}

#[test]
fn entry_in_a_recycled_segment_is_reported_as_compacted() {
    let mut wal = memory_log(2);
    let view = ReadOnlyWal::from_disk(Arc::clone(&wal.disk)).expect("opened");
    recycle(&mut wal);

    for error in [view.entry(Index(1)).err(), view.entries(Index(1)..=Index(2), u64::MAX).err()] {
        let Some(Error::NotHeld { start, .. }) = error else { panic!("{error:?}") };
        assert_eq!(start, wal.start().id);
    }
}

#[test]
fn corruption_in_a_running_log_is_reported() {
    for sequence in [1, 2] {
        let wal = memory_log(SEGMENT_ENTRIES + 2);
        let view = ReadOnlyWal::from_disk(Arc::clone(&wal.disk)).expect("opened");
        let file = wal.disk.open(&segment_name(sequence)).expect("opened");
        file.write(FIRST_DATA_OFFSET, &[b"!"]).expect("written");

        let read_error = view.entries(Index(1)..=view.last().index, u64::MAX).err();
        let open_error = ReadOnlyWal::from_disk(race(wal, |wal, _| append(wal, 1))).err();
        for error in [read_error, open_error] {
            let Some(Error::Damaged { segment, .. }) = error else { panic!("{error:?}") };
            assert_eq!(segment, segment_name(sequence));
        }
    }
}

#[test]
fn missing_segment_in_a_running_log_is_reported() {
    for sequence in [1, 2] {
        let wal = memory_log(3 * SEGMENT_ENTRIES);
        wal.disk.remove(&segment_name(sequence)).expect("removed");

        let error = ReadOnlyWal::from_disk(race(wal, |wal, _| append(wal, 1))).err();
        assert!(matches!(error, Some(Error::Missing { .. })), "{error:?}");
    }
}

#[test]
fn view_between_the_writers_operations_opens_and_changes_no_file() {
    let directory = tempfile::tempdir().expect("created");
    let path = directory.path().to_owned();
    assert!(matches!(ReadOnlyWal::open(&path), Err(Error::Absent)));

    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(&path).expect("opened"));
    let inline_disk = interleave(Arc::clone(&disk), || {});
    Wal::create(inline_disk, OPTIONS, Identity::default()).expect("created");

    let observed_disk = interleave(disk, move || {
        let before = read_files(&path);
        check_entries(&ReadOnlyWal::open(&path).expect("opened"));
        assert!(read_files(&path) == before);
    });
    let (mut wal, _) = Wal::open(observed_disk, OPTIONS).expect("opened");
    for action in ACTIONS {
        action(&mut wal);
        let view = ReadOnlyWal::open(directory.path()).expect("opened");
        assert_eq!(view.start(), wal.start());
        assert_eq!(view.last(), wal.last());
    }
}

/// Returns the contents of each file, or `None` for a locked file on Windows.
fn read_files(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let paths = fs::read_dir(directory).expect("listed").map(|file| file.expect("listed").path());
    paths.map(|path| (path.clone(), fs::read(path).ok())).collect()
}
