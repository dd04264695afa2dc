//! Logs whose files are shared through hard or symbolic links.

use super::{OPTIONS, disk};
use crate::{append_durably, command, directory};
use holm_raft_core::Index;
use holm_wal::{Error, Identity, RealDisk, Wal};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

const SEGMENT: &str = "segment-00000001.wal";

fn log_with_one_entry(path: &PathBuf) -> Wal {
    let mut wal = Wal::create(disk(path), OPTIONS, Identity::default()).expect("created");
    append_durably(&mut wal, &[command(1, 100)]);
    wal
}

fn open(path: &PathBuf) -> Wal {
    Wal::open(disk(path), OPTIONS).expect("recovered").0
}

/// Does what `cp -al` does.
fn linked_copy(original: &Path) -> PathBuf {
    let copy = directory("copy");
    fs::create_dir(&copy).expect("created");
    for entry in fs::read_dir(original).expect("listed") {
        let entry = entry.expect("listed");
        fs::hard_link(entry.path(), copy.join(entry.file_name())).expect("linked");
    }
    copy
}

#[test]
fn log_and_linked_copy_diverge_independently() {
    let original = directory("original");
    drop(log_with_one_entry(&original));
    let paths = [linked_copy(&original), original];
    let entries = [command(2, 200), command(2, 300)];

    let mut logs = paths.each_ref().map(open);
    for (wal, entry) in logs.iter_mut().zip(entries.clone()) {
        append_durably(wal, &[entry]);
    }
    for path in &paths {
        assert!(matches!(RealDisk::open(path), Err(Error::Locked { .. })));
    }
    drop(logs);

    for (path, entry) in paths.iter().zip(entries) {
        let found = open(path).entries(Index(1)..=Index(2), u64::MAX).expect("held");
        assert_eq!(found, [command(1, 100), entry]);
    }
}

#[test]
fn linked_copy_of_running_log_ends_with_its_last_segment() {
    let original = directory("original");
    let mut wal = log_with_one_entry(&original);
    let copy = linked_copy(&original);

    while wal.segment_count() < 2 {
        let index = wal.last().index.0 + 1;
        append_durably(&mut wal, &[command(index, 10_000)]);
    }
    let last = wal.last().index;
    drop(wal);

    assert_eq!(open(&copy).last().index, last.prev());
}

#[test]
fn file_linked_while_open_is_repairable_but_not_recycled() {
    let path = directory("original");
    let file = disk(&path).create("file", 3).expect("created");
    drop(file.read(0, 3).expect("read"));
    let copy = linked_copy(&path);
    assert!(matches!(RealDisk::open(&copy), Err(Error::Locked { .. })));
    assert!(!file.reclaim());

    file.write(1, &[&[7]]).expect("writable again");
    file.sync().expect("synced");
    assert_eq!(file.read(0, 3).expect("read"), [0, 7, 0][..]);
    assert_eq!(fs::read(path.join("file")).expect("read"), [0, 7, 0]);
    assert_eq!(fs::read(copy.join("file")).expect("read"), [0, 0, 0]);
    assert!(file.reclaim(), "no longer shared");

    fs::hard_link(path.join("file"), copy.join("second")).expect("linked");
    assert!(!file.reclaim());
    file.write(2, &[&[8]]).and_then(|()| file.sync()).expect("synced");
    assert_eq!(fs::read(path.join("file")).expect("read"), [0, 7, 8]);
    assert_eq!(fs::read(copy.join("second")).expect("read"), [0, 7, 0]);
}

#[test]
fn private_copy_follows_rename_and_removal() {
    let path = directory("original");
    let disk = disk(&path);
    fs::write(path.join("backup"), "old").expect("written");
    let files = ["renamed", "removed"].map(|name| {
        fs::hard_link(path.join("backup"), path.join(name)).expect("linked");
        disk.open(name).expect("opened")
    });

    disk.rename("renamed", "target").expect("renamed");
    disk.remove("removed").expect("removed");
    for file in &files {
        file.write(0, &[b"new"]).expect("written");
        file.sync().expect("synced");
    }

    assert_eq!(disk.list().expect("listed"), ["backup", "target"]);
    assert_eq!(fs::read(path.join("backup")).expect("read"), b"old");
    assert_eq!(fs::read(path.join("target")).expect("read"), b"new");
    assert!(std::sync::Arc::ptr_eq(&files[0], &disk.open("target").expect("opened")));
}

#[test]
fn symlinked_segment_is_read_but_not_written() {
    let path = directory("log");
    drop(log_with_one_entry(&path));
    let target = directory("target");
    let bytes = fs::read(path.join(SEGMENT)).expect("read");
    fs::remove_file(path.join(SEGMENT)).expect("removed");
    symlink(&target, path.join(SEGMENT)).expect("linked");

    let error = Wal::open(disk(&path), OPTIONS).map(drop).expect_err("the link dangles");
    assert!(error.to_string().contains(SEGMENT), "{error}");

    fs::write(&target, &bytes).expect("written");
    append_durably(&mut open(&path), &[command(2, 100)]);
    assert_eq!(open(&path).last().index, Index(2));
    assert!(fs::read(&target).expect("read") == bytes);
}
