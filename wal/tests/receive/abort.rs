//! A transfer that cannot succeed is aborted with a reason, and the disk stays usable. A transfer
//! that is restarted or replaced leaves no files behind.

use super::{PROGRESS, chunks, file_name, snapshot};
use crate::directory;
use holm_raft_core::{Chunk, Index};
use holm_wal::{Disk, MemoryDisk, RealDisk, SimDisk, Snapshot, Snapshots};
use std::sync::Arc;

fn open_in_memory() -> (Arc<dyn Disk>, Snapshots) {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
    (disk, snapshots)
}

/// Stores a chunk. Returns the number of stored bytes, or 0 if the transfer was aborted.
fn store(snapshots: &Snapshots, chunk: Chunk) -> u64 {
    let id = chunk.id();
    snapshots.store_job(vec![chunk])().expect("stored, or aborted");
    let (found, stored) = snapshots.transfer_progress().expect("just stored");
    assert_eq!(found, id);
    stored.unwrap_or(0)
}

fn names_of(snapshot: &Snapshot) -> [String; 2] {
    [file_name("receiving", snapshot), PROGRESS.to_owned()]
}

#[test]
fn checksum_mismatch_aborts_transfer() {
    let snapshot = snapshot(7, 3000);
    let (disk, snapshots) = open_in_memory();
    let mut wrong = snapshot.chunk(0, 1000);
    let mut bytes = wrong.data.to_vec();
    bytes[500] ^= 4;
    wrong.data = bytes.into();
    assert_eq!(store(&snapshots, wrong), 1000);
    assert_eq!(store(&snapshots, snapshot.chunk(1000, 1000)), 2000);
    assert_eq!(store(&snapshots, snapshot.chunk(2000, 1000)), 0);
    let reason = snapshots.take_abort_reason().expect("a reason");
    assert!(reason.contains("7@2") && reason.contains("do not match its checksum"), "{reason}");
    assert_eq!((snapshots.take_abort_reason(), disk.list().expect("listed")), (None, vec![]));
    // A late chunk of the old transfer is ignored; then a new transfer starts.
    assert_eq!(store(&snapshots, snapshot.chunk(2000, 1000)), 0);
    assert_eq!(disk.list().expect("listed"), [""; 0]);
    for chunk in chunks(&snapshot, 0, 1000) {
        let end = chunk.end();
        assert_eq!(store(&snapshots, chunk), end);
    }
    snapshots.finish_job(snapshot.meta.last)().expect("finished");
    assert_eq!(snapshots.take_received(), Some(snapshot));
}

#[test]
fn full_disk_aborts_transfer() {
    let snapshot = snapshot(7, 3000);
    // The first capacity is too small for the data file, and the second for the progress file.
    for capacity in [2000, 3200] {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
        disk.set_capacity(capacity);
        // Store all chunks in one job: the chunks after the rejected chunk are ignored.
        snapshots.store_job(chunks(&snapshot, 0, 1000))().expect("aborted");
        assert_eq!(snapshots.transfer_progress(), Some((snapshot.id(), None)));
        let reason = snapshots.take_abort_reason().expect("a reason");
        assert!(
            reason.contains("7@2") && reason.contains("3000") && reason.contains("free"),
            "{reason}"
        );
        assert_eq!(disk.attach().list().expect("listed"), [""; 0]);
        disk.set_capacity(u64::MAX);
        assert_eq!(store(&snapshots, snapshot.chunk(0, 3000)), 3000);
    }
}

#[test]
fn huge_length_aborts_on_every_disk() {
    let path = directory("beyond");
    let small = SimDisk::new(1, SimDisk::inline_runner());
    small.set_capacity(1 << 20);
    let disks: [Arc<dyn Disk>; 3] = [
        Arc::new(MemoryDisk::new()),
        Arc::new(RealDisk::open(&path).expect("opened")),
        small.attach(),
    ];
    for disk in disks {
        let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
        for length in [u64::MAX, u64::MAX / 2, 1 << 62] {
            let chunk = Chunk { length, ..snapshot(7, 3000).chunk(0, 1000) };
            assert_eq!(store(&snapshots, chunk), 0);
            assert!(
                snapshots
                    .take_abort_reason()
                    .is_some_and(|reason| reason.contains(&length.to_string()))
            );
            assert_eq!(disk.list().expect("listed"), [""; 0]);
        }
    }
}

#[test]
fn chunk_beyond_length_aborts_transfer() {
    let (disk, snapshots) = open_in_memory();
    let chunk = Chunk { length: 999, ..snapshot(7, 3000).chunk(0, 1000) };
    assert_eq!(store(&snapshots, chunk), 0);
    let reason = snapshots.take_abort_reason().expect("a reason");
    assert!(reason.contains("ends at byte 1000, but the snapshot's length is 999"), "{reason}");
    assert_eq!(disk.list().expect("listed"), [""; 0]);
}

#[test]
fn outdated_snapshot_aborts_transfer() {
    let (_, snapshots) = open_in_memory();
    snapshots.save_job(&snapshot(7, 10))().expect("saved");
    for (index, stored) in [(6, 0), (7, 0), (8, 1000)] {
        assert_eq!(store(&snapshots, snapshot(index, 3000).chunk(0, 1000)), stored, "{index}");
    }
}

#[test]
fn abort_survives_power_cut() {
    for seed in 0..32 {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        let (snapshots, _, _) = Snapshots::open(disk.attach()).expect("opened");
        let incoming = snapshot(7, 3000);
        assert_eq!(store(&snapshots, incoming.chunk(0, 1000)), 1000);
        if seed.is_multiple_of(2) {
            let beyond = Chunk { length: 3000, ..snapshot(7, 4000).chunk(1000, 3000) };
            let wrong = Chunk { checksum: incoming.id().checksum, ..beyond };
            assert_eq!(store(&snapshots, wrong), 0);
        } else {
            snapshots.save_job(&snapshot(8, 10))().expect("saved");
        }
        disk.power_cut();
        let names = disk.attach().list().expect("listed");
        assert!(names.iter().all(|name| name.starts_with("snapshot")), "{names:?}");
    }
}

#[test]
fn first_chunk_replaces_other_transfer() {
    let (disk, snapshots) = open_in_memory();
    let first = snapshot(7, 3000);
    let later = snapshot(9, 3000);
    let mut same_entry = snapshot(5, 3000);
    same_entry.meta.last.index = Index(9);
    // The last snapshot comes from another leader, which has encoded the same state differently.
    for incoming in [&first, &later, &same_entry] {
        snapshots.store_job(chunks(incoming, 0, 700)[..2].to_vec())().expect("stored");
        assert_eq!(snapshots.transfer_progress(), Some((incoming.id(), Some(1400))));
        assert_eq!(disk.list().expect("listed"), names_of(incoming));
    }
    // One job may contain the end of one transfer and the start of the next.
    let chunks = vec![same_entry.chunk(1400, 5000), first.chunk(0, 100), first.chunk(100, 100)];
    snapshots.store_job(chunks)().expect("stored");
    assert_eq!(snapshots.transfer_progress(), Some((first.id(), Some(200))));
    assert_eq!(disk.list().expect("listed"), names_of(&first));
}

#[test]
fn first_chunk_restarts_same_transfer() {
    let (disk, snapshots) = open_in_memory();
    let snapshot = snapshot(7, 3000);
    assert_eq!(store(&snapshots, snapshot.chunk(0, 2000)), 2000);
    assert_eq!(store(&snapshots, snapshot.chunk(0, 1000)), 1000);
    let (snapshots, _, found) = Snapshots::open(disk).expect("opened again");
    assert_eq!(found, Some(super::partial(&snapshot, 1000)));
    assert_eq!(store(&snapshots, snapshot.chunk(1000, 2000)), 3000);
}

#[test]
#[should_panic(expected = "a chunk of snapshot 7@2 does not follow the stored data")]
fn chunk_after_gap_panics() {
    let (_, snapshots) = open_in_memory();
    let snapshot = snapshot(7, 3000);
    assert_eq!(store(&snapshots, snapshot.chunk(0, 1000)), 1000);
    store(&snapshots, snapshot.chunk(1001, 1000));
}

#[test]
#[should_panic(expected = "all of snapshot 7@2 is stored")]
fn finishing_incomplete_transfer_panics() {
    let (_, snapshots) = open_in_memory();
    let snapshot = snapshot(7, 3000);
    assert_eq!(store(&snapshots, snapshot.chunk(0, 1000)), 1000);
    let _ = snapshots.finish_job(snapshot.meta.last)();
}

#[test]
#[should_panic(expected = "only the received snapshot can be finished")]
fn finishing_other_snapshot_panics() {
    let (_, snapshots) = open_in_memory();
    assert_eq!(store(&snapshots, snapshot(7, 3000).chunk(0, 3000)), 3000);
    let _ = snapshots.finish_job(snapshot(8, 3000).meta.last)();
}
