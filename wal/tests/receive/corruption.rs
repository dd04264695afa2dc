//! Whichever byte of a transfer's files is corrupt, a restart resumes correctly: from the newest
//! progress slot, from the older slot, or from the beginning.

use super::{PROGRESS, chunks, contents, file_name, partial, snapshot};
use holm_raft_core::{Chunk, Partial, Term};
use holm_wal::{Faults, SimDisk, Snapshot, Snapshots};

const HEADER_BYTES: usize = 64;
const SECTOR: usize = 512;
const ENCODED_SLOT_BYTES: usize = 64;

/// Creates an interrupted transfer, whose first progress slot records 1000 bytes and whose second
/// slot records 2000.
fn interrupted_transfer() -> (SimDisk, Snapshot) {
    let snapshot = snapshot(7, 3000);
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
    for chunk in chunks(&snapshot, 0, 1000).into_iter().take(2) {
        snapshots.store_job(vec![chunk])().expect("stored");
    }
    disk.power_cut();
    (disk, snapshot)
}

fn recovered_partial(disk: &SimDisk) -> Option<Partial> {
    Snapshots::open(disk.attach()).expect("opened").2
}

/// Corrupts one byte of an interrupted transfer's file, and returns the number of bytes from which
/// the transfer resumes. If the transfer cannot resume, checks that its files are removed.
fn resume_offset_after_flip(name: impl Fn(&Snapshot) -> String, offset: usize) -> Option<u64> {
    let (disk, snapshot) = interrupted_transfer();
    disk.flip(&name(&snapshot), offset, 4);
    let found = recovered_partial(&disk);
    if found.is_none() {
        assert_eq!(disk.attach().list().expect("listed"), [""; 0]);
    }
    let stored = found.as_ref().map(|found| found.stored);
    assert_eq!(found, stored.map(|stored| partial(&snapshot, stored)));
    stored
}

#[test]
fn corrupt_slot_falls_back_to_other_slot() {
    for offset in 0..ENCODED_SLOT_BYTES {
        assert_eq!(
            resume_offset_after_flip(|_| PROGRESS.into(), SECTOR + offset),
            Some(1000),
            "{offset}"
        );
        assert_eq!(resume_offset_after_flip(|_| PROGRESS.into(), offset), Some(2000), "{offset}");
    }
}

#[test]
fn two_corrupt_slots_restart_transfer() {
    let (disk, snapshot) = interrupted_transfer();
    disk.flip(PROGRESS, 40, 4);
    disk.flip(PROGRESS, SECTOR + 40, 4);
    let (snapshots, _, none) = Snapshots::open(disk.attach()).expect("opened");
    assert_eq!((none, snapshots.transfer_progress()), (None, None));
    assert_eq!(disk.attach().list().expect("listed"), [""; 0]);
    snapshots.store_job(chunks(&snapshot, 0, 1000))().expect("stored");
    assert_eq!(snapshots.transfer_progress(), Some((snapshot.id(), Some(3000))));
}

#[test]
fn resume_rejects_corrupt_data() {
    let (disk, snapshot) = interrupted_transfer();
    let file = file_name("receiving", &snapshot);
    let start = contents(&*disk.attach(), &file).len() - 3000;
    assert!(start > HEADER_BYTES, "there is a configuration");
    for offset in (0..start).chain((start..start + 1000).step_by(37)) {
        assert_eq!(resume_offset_after_flip(|_| file.clone(), offset), None, "{offset}");
    }
    for offset in (start + 1000..start + 2000).step_by(37) {
        assert_eq!(resume_offset_after_flip(|_| file.clone(), offset), Some(1000), "{offset}");
    }
    for offset in (start + 2000..start + 3000).step_by(37) {
        assert_eq!(resume_offset_after_flip(|_| file.clone(), offset), Some(2000), "{offset}");
    }
}

#[test]
fn invalid_slot_is_overwritten_on_resume() {
    let (disk, snapshot) = interrupted_transfer();
    let file = file_name("receiving", &snapshot);
    let end = contents(&*disk.attach(), &file).len();
    disk.flip(&file, end - 1500, 4);
    let (snapshots, _, partial) = Snapshots::open(disk.attach()).expect("opened");
    assert_eq!(partial.map(|partial| partial.stored), Some(1000));
    // The page cache gets the correct bytes, but their sync fails, and only the process restarts.
    disk.fail_syncs(1);
    assert!(snapshots.store_job(vec![snapshot.chunk(1000, 1000)])().is_err());
    disk.kill();
    assert_eq!(recovered_partial(&disk).map(|partial| partial.stored), Some(1000));
}

/// Replaces a file's contents.
fn put(disk: &SimDisk, name: &str, bytes: &[u8]) {
    let attached = disk.attach();
    attached.remove(name).expect("there was one");
    let file = attached.create(name, bytes.len() as u64).expect("created");
    file.write(0, &[bytes]).expect("written");
}

#[test]
fn slot_of_other_snapshot_is_rejected() {
    let (disk, snapshot) = interrupted_transfer();
    let file = file_name("receiving", &snapshot);
    let bytes = contents(&*disk.attach(), &file);
    put(&disk, &file, &bytes);
    assert!(recovered_partial(&disk).is_some(), "the slot matches its own snapshot");
    // The stored bytes are the same, but the snapshot is shorter, has another checksum, or ends at
    // another entry.
    let chunk = snapshot.chunk(0, 2000);
    let shorter = Chunk { length: 2999, ..chunk.clone() };
    let other_checksum = Chunk { checksum: chunk.checksum ^ 4, ..chunk.clone() };
    let mut other_term = chunk;
    other_term.meta.last.term = Term(3);
    for chunk in [shorter, other_checksum, other_term] {
        let (disk, _) = interrupted_transfer();
        let other = SimDisk::new(1, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(other.attach()).expect("opened");
        let name = format!("receiving-0000000000000007-{:016x}.holm", chunk.meta.last.term.0);
        snapshots.store_job(vec![chunk])().expect("stored");
        put(&disk, &file, &contents(&*other.attach(), &name));
        assert_eq!(recovered_partial(&disk), None, "{name}");
    }
}

#[test]
fn complete_slot_needs_snapshot_checksum() {
    let snapshot = snapshot(7, 2000);
    for checksum in [snapshot.id().checksum, 1] {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
        let chunk = Chunk { checksum, ..snapshot.chunk(0, 1000) };
        snapshots.store_job(vec![chunk])().expect("stored");
        // Writes the rest and a matching slot directly, without the usual check.
        let file = disk.attach().open(&file_name("receiving", &snapshot)).expect("exists");
        file.write(file.len() - 1000, &[&snapshot.data[1000..]]).expect("written");
        let mut slots = contents(&*disk.attach(), PROGRESS);
        slots.copy_within(..ENCODED_SLOT_BYTES, SECTOR);
        let slot = &mut slots[SECTOR..SECTOR + ENCODED_SLOT_BYTES];
        slot[40..48].copy_from_slice(&2000_u64.to_le_bytes());
        slot[52..56].copy_from_slice(&snapshot.id().checksum.to_le_bytes());
        let crc = crc32fast::hash(&slot[16..]);
        slot[12..16].copy_from_slice(&crc.to_le_bytes());
        put(&disk, PROGRESS, &slots);
        let stored = recovered_partial(&disk).map(|found| found.stored);
        assert_eq!(stored, Some(if checksum == 1 { 1000 } else { 2000 }));
    }
}

#[test]
fn orphan_transfer_files_are_removed() {
    let (disk, snapshot) = interrupted_transfer();
    let attached = disk.attach();
    let orphan = "receiving-00000000000000ff-0000000000000001.holm";
    attached.create(orphan, 100).expect("created");
    attached.create("receiving-letters.txt", 100).expect("an unrelated file");
    assert_eq!(recovered_partial(&disk), Some(partial(&snapshot, 2000)));
    let kept = [&file_name("receiving", &snapshot), "receiving-letters.txt", PROGRESS];
    assert_eq!(attached.list().expect("listed"), kept);
    attached.remove(&file_name("receiving", &snapshot)).expect("removed");
    assert_eq!(recovered_partial(&disk), None);
    assert_eq!(attached.list().expect("listed"), ["receiving-letters.txt"]);
}

#[test]
fn outdated_transfer_is_removed_on_open() {
    for (index, resumes) in [(6, true), (7, false), (8, false)] {
        let (disk, incoming) = interrupted_transfer();
        let other = SimDisk::new(1, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(other.attach()).expect("opened");
        snapshots.save_job(&snapshot(index, 10))().expect("saved");
        let name = file_name("snapshot", &snapshot(index, 10));
        let bytes = contents(&*other.attach(), &name);
        let file = disk.attach().create(&name, bytes.len() as u64).expect("created");
        file.write(0, &[&bytes]).expect("copied");
        assert_eq!(recovered_partial(&disk), resumes.then(|| partial(&incoming, 2000)), "{index}");
        let names = disk.attach().list().expect("listed");
        assert_eq!(names.len(), if resumes { 3 } else { 1 }, "{names:?}");
    }
}

#[test]
fn corrupt_last_chunk_resumes_from_previous() {
    let snapshot = snapshot(7, 3000);
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
    for chunk in chunks(&snapshot, 0, 1500) {
        snapshots.store_job(vec![chunk])().expect("stored");
    }
    disk.power_cut();
    let file = file_name("receiving", &snapshot);
    let end = contents(&*disk.attach(), &file).len();
    disk.flip(&file, end - 1, 4);
    assert_eq!(recovered_partial(&disk), Some(partial(&snapshot, 1500)));
}

#[test]
fn resume_on_full_disk_restarts_transfer() {
    let (disk, _) = interrupted_transfer();
    disk.set_faults(Faults { full_syncs: 1_000_000, ..Faults::default() });
    assert_eq!(recovered_partial(&disk), None);
    assert_eq!(disk.attach().list().expect("listed"), Vec::<String>::new());
}

#[test]
fn corrupt_stored_chunk_aborts_transfer() {
    let snapshot = snapshot(7, 3000);
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
    let mut chunks = chunks(&snapshot, 0, 1000);
    let last = chunks.split_off(2);
    snapshots.store_job(chunks)().expect("stored");
    let file = file_name("receiving", &snapshot);
    disk.flip(&file, contents(&*disk.attach(), &file).len() - 1100, 4);
    snapshots.store_job(last)().expect("aborted");
    assert_eq!(snapshots.transfer_progress(), Some((snapshot.id(), None)));
    let reason = snapshots.take_abort_reason().expect("a reason");
    assert!(reason.contains("do not match its checksum"), "{reason}");
    // After a restart the transfer starts again.
    disk.kill();
    let (_, newest, partial) = Snapshots::open(disk.attach()).expect("opened");
    assert!(newest.is_none() && partial.is_none());
}

#[test]
fn misdirected_chunk_aborts_transfer() {
    let (disk, snapshot) = interrupted_transfer();
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
    disk.misdirect(1);
    snapshots.store_job(vec![snapshot.chunk(2000, 1000)])().expect("aborted");
    assert_eq!(snapshots.transfer_progress(), Some((snapshot.id(), None)));
    let reason = snapshots.take_abort_reason().expect("a reason");
    assert!(reason.contains("do not match its checksum"), "{reason}");
    snapshots.store_job(chunks(&snapshot, 0, 1000))().expect("stored");
    snapshots.finish_job(snapshot.meta.last)().expect("finished");
    assert_eq!(snapshots.take_received(), Some(snapshot));
}

#[test]
fn finish_rejects_corrupt_snapshot() {
    let (disk, snapshot) = interrupted_transfer();
    let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
    snapshots.store_job(vec![snapshot.chunk(2000, 1000)])().expect("stored");
    let file = file_name("receiving", &snapshot);
    disk.flip(&file, contents(&*disk.attach(), &file).len() - 1500, 4);
    let error = snapshots.finish_job(snapshot.meta.last)().expect_err("corrupt");
    assert!(error.to_string().contains("corrupted snapshot"), "{error}");
    assert_eq!(snapshots.take_received(), None);
}
