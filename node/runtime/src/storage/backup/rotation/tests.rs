use super::*;
use crate::health::disk_space::DiskSpace;
use crate::storage::backup::Backup;
use crate::storage::backup::tests::backup;
use bytes::Bytes;
use holm_raft_core::{Incarnation, NodeId};
use holm_wal::SimDisk;
use std::collections::BTreeSet;

const MEMBER: MemberId = MemberId::new(NodeId(2), Incarnation(7));
const DATA_BYTES: usize = 10_000;

fn new_disk() -> SimDisk {
    SimDisk::new(1, SimDisk::inline_runner())
}

fn rotate_as(member: MemberId, disk: &dyn Disk, changed: u64) -> Result<Rotated, Error> {
    rotate_data(member, disk, changed, DATA_BYTES)
}

fn rotate_data(
    member: MemberId,
    disk: &dyn Disk,
    changed: u64,
    bytes: usize,
) -> Result<Rotated, Error> {
    rotate(disk, member, Index(changed), RESERVED_BYTES_MIN, || {
        let meta = backup().header().meta().clone();
        let file = BackupWriter::new("harbour", None, member, &meta, bytes as u64);
        Ok((file, Encoded::InMemory(Bytes::from(vec![1; bytes]))))
    })
}

fn rotate_at(disk: &SimDisk, changed: u64) -> Result<Rotated, Error> {
    rotate_as(MEMBER, &*disk.attach(), changed)
}

/// Returns a disk with the backups of the changes 1 to `count`.
fn filled_disk(count: u64) -> SimDisk {
    let disk = new_disk();
    (1..=count).for_each(|changed| assert!(rotate_at(&disk, changed).unwrap().is_new));
    disk
}

/// Returns the last change in each backup, oldest first. Panics if one is not intact.
fn changes(disk: &SimDisk) -> Vec<u64> {
    let disk = disk.attach();
    let read = |text: &String| {
        let name = Name::parse(text)?;
        let file = disk.open(text).unwrap();
        Backup::read(file.copy(0, file.len().try_into().unwrap()).unwrap()).expect(text);
        Some(name.changed.0)
    };
    disk.list().unwrap().iter().filter_map(read).collect()
}

#[test]
fn last_seven_that_differ_are_kept() {
    let disk = filled_disk(9);
    assert_eq!(changes(&disk), [3, 4, 5, 6, 7, 8, 9]);

    let unchanged = rotate_at(&disk, 9).unwrap();
    let file_name = "000009-member-2-index-9-4ca6450d.backup".to_owned();
    assert_eq!(unchanged, Rotated { file_name, is_new: false, kept: 7, removed: 0 });

    // All directories were reverted to a copy.
    assert_eq!(rotate_at(&disk, 1).unwrap().removed, 1);
    assert_eq!(changes(&disk), [4, 5, 6, 7, 8, 9, 1]);
}

#[test]
fn corrupt_newest_backup_is_replaced() {
    let disk = filled_disk(6);
    disk.flip(&rotate_at(&disk, 7).unwrap().file_name, 500, 1);
    assert!(rotate_at(&disk, 7).unwrap().is_new);
    assert_eq!(changes(&disk), Vec::from_iter(1..=7));
}

#[test]
fn no_other_file_is_removed() {
    let disk = new_disk();
    let predecessor = MemberId::new(MEMBER.node, Incarnation(6));
    let foreign = rotate_as(predecessor, &*disk.attach(), 1).unwrap().file_name;
    let own = Name { number: 2, changed: Index(1) }.format(MEMBER);
    let lookalikes = [
        format!("{own}.keep"),
        format!("0{own}"),
        "000001-member-2-index-1-00000000.backup".to_owned(),
        format!("{}-member-2-index-1-00000000.backup", u64::MAX),
        name::unfinished(predecessor),
    ];
    lookalikes.iter().for_each(|name| drop(disk.attach().create(name, 1).unwrap()));

    (1..=20).for_each(|changed| assert!(rotate_at(&disk, changed).unwrap().is_new));
    let files = BTreeSet::from_iter(disk.attach().list().unwrap());
    assert!(lookalikes.iter().chain([&foreign]).all(|name| files.contains(name)), "{files:?}");
    assert_eq!(files.len(), lookalikes.len() + 1 + KEPT_MAX);
}

#[test]
fn data_directory_is_refused() {
    let disk = new_disk();
    disk.attach().create("segment-00000001.wal", 1).unwrap();
    assert!(rotate_at(&disk, 1).unwrap_err().to_string().contains("is a member's data_dir"));
}

#[test]
fn reserve_stays_free_and_fewer_backups_are_kept() {
    let bytes = filled_disk(1).attach().used_bytes().unwrap();
    let disk = new_disk();
    disk.set_size(RESERVED_BYTES_MIN + 4 * bytes);
    (1..=9).for_each(|changed| assert!(rotate_at(&disk, changed).unwrap().is_new));
    assert_eq!(changes(&disk), [7, 8, 9]);

    // Another program takes space, which must cost no backup.
    disk.attach().create("other", 1).unwrap();
    assert!(rotate_at(&disk, 10).unwrap_err().to_string().contains("delete older backups"));
    assert!(!rotate_at(&disk, 9).unwrap().is_new);
    assert_eq!(changes(&disk), [7, 8, 9]);
}

#[test]
fn reserve_lets_the_state_grow_without_a_warning() {
    for state_bytes in [1 << 10, 3 << 20, 43 << 20, 2 << 30] {
        for used_bytes in [0, state_bytes, 20 * state_bytes] {
            let free_bytes = reserve_for(state_bytes, used_bytes);
            let space = DiskSpace { free_bytes, used_bytes, state_bytes, state_bytes_max: 0 };
            let space = space.with_limit(1 << 30, 1 << 30);
            assert!(!space.is_low() && space.state_bytes_max / 4 >= state_bytes / 3, "{space:?}");
        }
    }
}

#[test]
fn large_backup_does_not_displace_small_ones() {
    let disk = filled_disk(3);
    let bytes = 20 * DATA_BYTES;
    disk.set_size(RESERVED_BYTES_MIN + (bytes + 4 * DATA_BYTES) as u64);
    assert_eq!(rotate_data(MEMBER, &*disk.attach(), 4, bytes).unwrap().removed, 0);
}

#[test]
fn corrupt_write_costs_no_backup() {
    let disk = filled_disk(7);
    let other = disk.clone();
    let corrupting = disk.attach_with(move |method, file| {
        if method == "open" && file.ends_with(".unfinished") {
            other.flip(file, 500, 1);
        }
        Ok(())
    });

    assert!(rotate_as(MEMBER, &*corrupting, 8).is_err());
    assert_eq!((changes(&disk), disk.attach().list().unwrap().len()), (Vec::from_iter(1..=7), 7));
}

#[test]
fn power_cut_at_any_operation_leaves_seven_backups() {
    let filled = filled_disk(7);
    for operations in 0.. {
        let disk = filled.duplicate();
        disk.stop_after(disk.operations() + operations);
        let is_complete = rotate_at(&disk, 8).is_ok();

        for seed in 0..20 {
            let disk = disk.after_power_cut(seed);
            let left = changes(&disk);
            assert!(left.len() >= KEPT_MAX, "{left:?} after {operations} operations");
            assert!(!is_complete || left.contains(&8), "{left:?}");

            rotate_at(&disk, 8).unwrap();
            assert_eq!(changes(&disk), Vec::from_iter(2..=8));
            assert_eq!(disk.attach().list().unwrap().len(), KEPT_MAX);
        }
        if is_complete {
            break;
        }
    }
}
