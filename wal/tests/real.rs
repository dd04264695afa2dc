//! The log on real files: locking, mapping, allocation and recovery.

#[cfg(unix)]
mod links;
#[cfg(target_os = "linux")]
mod system;

use crate::inline_jobs::with_inline_jobs;
use crate::{CHILD, assert_passes, child, command, directory, sync};
use holm_raft_core::{Configuration, Entry, EntryKind, Index};
use holm_raft_core::{Member, MemberId};
use holm_wal::random_bytes;
use holm_wal::{Batch, Disk, Error, Identity, Job, LogStart, Options, RealDisk, Wal};
use std::fs::{self, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
#[cfg(unix)]
use std::process::Command;
use std::sync::{Arc, mpsc};

const OPTIONS: Options = Options { segment_bytes: 64 << 10 };

fn disk(path: &PathBuf) -> Arc<dyn Disk> {
    Arc::new(RealDisk::open(path).expect("opened"))
}

/// Returns whether reads return slices of a memory map. Otherwise reads return copies, which do not
/// pin the file.
#[cfg(unix)]
fn is_mapped() -> bool {
    cfg!(target_os = "linux") && std::env::var_os("TEST_PORTABLE_DISK").is_none()
}

/// Returns whether segments are mapped too. With a limited address space, only other files are.
#[cfg(unix)]
fn are_segments_mapped() -> bool {
    #[cfg(target_os = "linux")]
    if rustix::process::getrlimit(rustix::process::Resource::As).current.is_some() {
        return false;
    }
    is_mapped() && usize::BITS == 64
}

/// The names of the log's segments, without the spare files.
fn segments(disk: &dyn Disk) -> Vec<String> {
    let mut names = disk.list().expect("listed");
    names.retain(|name| name.starts_with("segment-"));
    names
}

#[test]
fn reopen_finds_entries_across_segments() {
    let path = directory("roll");
    let entries: Vec<Entry> = (1..=300).map(|index| command(index, 1000)).collect();
    {
        let disk = disk(&path);
        let mut wal = Wal::create(disk.clone(), OPTIONS, Identity::default()).expect("created");
        for entries in entries.chunks(7) {
            wal.append(&Batch { entries, ..Batch::default() }).expect("written");
            sync(&*disk, &mut wal).expect("synced");
        }
    }
    let disk = disk(&path);
    let (wal, recovered) = Wal::open(disk.clone(), OPTIONS).expect("recovered");
    assert_eq!((recovered.last, recovered.torn), (command(300, 0).id, None));
    assert_eq!(wal.entries(Index(1)..=Index(300), u64::MAX).expect("held"), entries);
    assert!(segments(&*disk).len() >= 5, "the sizes depend on when each spare file was made");
    #[cfg(unix)]
    for name in disk.list().expect("listed") {
        let metadata = fs::metadata(path.join(name)).expect("exists");
        assert!(metadata.blocks() * 512 >= metadata.len(), "no holes: a store must never fault");
    }
}

#[test]
fn read_entry_outlives_segment_and_log() {
    let path = directory("lent");
    let disk = with_inline_jobs(RealDisk::open(&path).expect("opened"));
    let mut wal = Wal::create(disk.clone(), OPTIONS, Identity::default()).expect("created");
    let entries: Vec<Entry> = (1..=200).map(|index| command(index, 1000)).collect();
    wal.append(&Batch { entries: &entries, ..Batch::default() }).expect("written");
    let held = wal.entry(Index(1)).expect("held");
    let start = LogStart { id: entries[199].id, time: entries[199].time };
    wal.append(&Batch { compact: Some(start), ..Batch::default() }).expect("written");
    sync(&*disk, &mut wal).expect("synced");
    assert_eq!(segments(&*disk).len(), 1);
    drop(wal);
    drop(disk);
    assert_eq!(held, entries[0]);
}

#[cfg(unix)]
#[test]
fn reclaim_fails_while_old_bytes_are_held() {
    let path = directory("reopened");
    let held = disk(&path).create("file", 8192).expect("created").read(0, 100).expect("read");
    let file = disk(&path).open("file").expect("opened");
    assert_eq!(file.reclaim(), !is_mapped());
    drop(held);
    assert!(file.reclaim());
}

#[test]
fn restored_configuration_pins_no_segment() {
    let disk = disk(&directory("configuration"));
    let mut wal = Wal::create(disk.clone(), OPTIONS, Identity::default()).expect("created");
    let members = Configuration::new([Member { id: MemberId::default(), info: "info".into() }]);
    let entry = Entry { kind: EntryKind::Configuration, data: members.encode(), ..command(1, 0) };
    wal.append(&Batch { entries: &[entry], ..Batch::default() }).expect("written");
    sync(&*disk, &mut wal).expect("synced");
    drop(wal);
    let (wal, recovered) = Wal::open(disk.clone(), OPTIONS).expect("recovered");
    let restored = recovered.restored(&wal).expect("decoded");
    drop((wal, recovered));
    assert!(disk.open("segment-00000001.wal").expect("opened").reclaim());
    assert_eq!(restored.configurations, [(Index(1), members)]);
}

#[test]
fn read_bytes_are_write_protected() {
    let disk = disk(&directory("never"));
    let file = disk.create("file", 4096).expect("created");
    file.write(0, &[b"abc", b"def"]).expect("nothing was read");
    let second_handle = disk.open("file").expect("exists");
    let read = second_handle.read(0, 4).expect("exists");
    let refused = file.write(3, &[b"x"]).map_err(|error| error.kind());
    assert_eq!(refused, Err(io::ErrorKind::InvalidInput), "through any handle");
    file.write(4, &[b"xy"]).expect("these were not read");
    assert_eq!((&read[..], &file.copy(0, 6).expect("exists")[..]), (&b"abcd"[..], &b"abcdxy"[..]));
    for (offset, length) in [(4095, 2), (4096, 1), (u64::MAX, 1)] {
        assert!(file.write(offset, &[&[0; 2][..length]]).is_err());
        assert!(file.read(offset, length).is_err() && file.copy(offset, length).is_err());
    }
    assert!(disk.create("../outside", 512).is_err() && disk.create("file", 512).is_err());
}

#[test]
fn second_open_fails_with_locked() {
    if let Some(path) = std::env::var_os(CHILD) {
        let error = RealDisk::open(PathBuf::from(path)).map(drop).expect_err("it is in use");
        assert!(matches!(error, Error::Locked { .. }), "{error}");
        return;
    }
    let path = directory("locked");
    let first = RealDisk::open(&path).expect("opened");
    let error = RealDisk::open(&path).map(drop).expect_err("it is in use");
    assert!(error.to_string().contains(&path.display().to_string()), "{error}");
    assert_passes(child(&[], &path));
    drop(first);
    RealDisk::open(&path).expect("it is free again");
}

#[test]
fn torn_tail_is_zeroed_before_append() {
    let path = directory("torn");
    {
        let disk = disk(&path);
        let mut wal = Wal::create(disk.clone(), OPTIONS, Identity::default()).expect("created");
        let entries = [command(1, 100), command(2, 100)];
        wal.append(&Batch { entries: &entries, ..Batch::default() }).expect("written");
        sync(&*disk, &mut wal).expect("synced");
    }
    let name = path.join("segment-00000001.wal");
    let mut file = OpenOptions::new().write(true).open(&name).expect("exists");
    file.seek(SeekFrom::Start(136 + 2 * 144 + 40)).expect("moved");
    file.write_all(&[0xff; 9000]).expect("written");
    drop(file);
    // Simulate the remains of new segments after a crash.
    fs::write(path.join("segment-00000002.wal"), []).expect("written");
    fs::write(path.join("segment-00000003.wal"), [0; 100]).expect("written");
    let disk = disk(&path);
    let (mut wal, recovered) = Wal::open(disk.clone(), OPTIONS).expect("recovered");
    assert_eq!(recovered.torn.map(|torn| torn.offset), Some(136 + 2 * 144));
    let image = fs::read(&name).expect("exists");
    assert!(image[136 + 2 * 144..].iter().all(|byte| *byte == 0), "wiped");
    assert_eq!(segments(&*disk), ["segment-00000001.wal"]);
    wal.append(&Batch { entries: &[command(3, 100)], ..Batch::default() }).expect("written");
    drop(wal);
    let (_, recovered) = Wal::open(disk, OPTIONS).expect("recovered");
    assert_eq!((recovered.last, recovered.torn), (command(3, 0).id, None));
}

/// Between `fork` and `exec`, a child has all descriptors of its parent.
#[cfg(unix)]
#[test]
fn lock_is_released_despite_child_processes() {
    let path = directory("children");
    let spawner = std::thread::spawn(|| {
        (0..200).for_each(|_| assert!(Command::new("true").status().expect("run").success()));
    });
    while !spawner.is_finished() {
        drop(disk(&path));
    }
    spawner.join().expect("all have run");
}

#[test]
fn disk_survives_panicking_job() {
    let disk = disk(&directory("panics"));
    let panics: Job = Box::new(|| -> io::Result<()> { panic!("on purpose") });
    for (job, should_succeed) in [(panics, false), (Box::new(|| Ok(())), true)] {
        let (done, finished) = mpsc::channel();
        disk.run(job, Box::new(move |result| done.send(result).expect("awaited")));
        assert_eq!(finished.recv().expect("the job completes").is_ok(), should_succeed);
    }
}

#[cfg(unix)]
#[test]
fn segment_is_recycled_unless_held() {
    for held in [0, 1] {
        let path = directory(&format!("recycled-{held}"));
        let disk = with_inline_jobs(RealDisk::open(&path).expect("opened"));
        let mut wal = Wal::create(disk.clone(), OPTIONS, Identity::default()).expect("created");
        let inodes = || -> Vec<u64> {
            let names = disk.list().expect("listed");
            let inode = |name: &String| fs::metadata(path.join(name)).expect("exists").ino();
            names.iter().map(inode).collect()
        };
        let entries: Vec<Entry> = (1..=100).map(|index| command(index, 1000)).collect();
        wal.append(&Batch { entries: &entries, ..Batch::default() }).expect("written");
        sync(&*disk, &mut wal).expect("synced");
        let first = fs::metadata(path.join("segment-00000001.wal")).expect("exists").ino();
        let borrowed: Vec<Entry> = (0..held).map(|_| wal.entry(Index(1)).expect("held")).collect();
        let start = LogStart { id: entries[69].id, time: entries[69].time };
        wal.append(&Batch { compact: Some(start), ..Batch::default() }).expect("written");
        sync(&*disk, &mut wal).expect("synced");
        assert_eq!(segments(&*disk), ["segment-00000002.wal"]);
        assert_eq!(inodes().contains(&first), held == 0 || !are_segments_mapped());
        for name in disk.list().expect("listed").iter().filter(|name| name.starts_with("spare-")) {
            let block = &fs::read(path.join(name)).expect("exists")[..4096];
            assert!(!is_mapped() || block == [0; 4096], "its first block is written whole");
        }
        let entries: Vec<Entry> = (101..=250).map(|index| command(index, 1000)).collect();
        wal.append(&Batch { entries: &entries, ..Batch::default() }).expect("written");
        assert!(
            borrowed.iter().all(|borrowed| *borrowed == command(1, 1000)),
            "what was read never changes"
        );
        sync(&*disk, &mut wal).expect("synced");
        drop(wal);
        let (wal, recovered) = Wal::open(disk, OPTIONS).expect("recovered");
        assert_eq!((recovered.last, recovered.torn), (command(250, 0).id, None));
        assert_eq!(wal.entry(Index(71)).expect("held"), command(71, 1000));
    }
}

#[cfg(unix)]
#[test]
fn write_pads_only_unused_blocks() {
    let path = directory("padded");
    let disk = disk(&path);
    drop(disk.create("file", 10_000).expect("created"));
    let mut expected = vec![9; 10_000];
    fs::write(path.join("file"), &expected).expect("written");
    let file = disk.open("file").expect("opened");
    let mut write = |offset: usize, zeroes_to: usize| {
        file.write(offset as u64, &[&[1; 10]]).expect("written");
        file.sync().expect("synced");
        expected[offset..if is_mapped() { zeroes_to } else { offset }].fill(0);
        expected[offset..offset + 10].fill(1);
        assert!(fs::read(path.join("file")).expect("exists") == expected, "after {offset}");
    };
    write(100, 110);
    file.will_overwrite();
    for (offset, zeroes_to) in [(50, 4096), (0, 10), (4090, 8192), (60, 70), (9000, 10_000)] {
        write(offset, zeroes_to);
    }
}

#[test]
fn buffered_writes_are_readable() {
    let path = directory("behind");
    let disk = disk(&path);
    let file = disk.create("file", 64 << 20).expect("created");
    let chunk = |number: u64| random_bytes(number, 700);
    for number in 0..40_000 {
        // Each write overlaps the end of the previous write, as a record overwrites an end marker.
        file.write(number * 600, &[&chunk(number)]).expect("written");
        if number % 7919 == 0 {
            file.sync().expect("synced");
        }
        let before = number.saturating_sub(number % 50);
        let read = file.copy(before * 600, 600).expect("exists");
        assert_eq!(read, chunk(before)[..600], "{before} after {number}");
    }
    assert_eq!(file.read(39_999 * 600, 700).expect("exists"), chunk(39_999));
    drop((file, disk));
    let found = fs::read(path.join("file")).expect("read");
    for number in 0..40_000 {
        let offset = usize::try_from(number * 600).expect("small");
        assert_eq!(found[offset..offset + 600], chunk(number)[..600], "{number}");
    }
}

/// Runs in a child process, because the test exhausts all file descriptors.
#[cfg(unix)]
#[test]
fn log_survives_descriptor_exhaustion() {
    let Some(path) = std::env::var_os(CHILD).map(PathBuf::from) else {
        let wrapper = ["sh", "-c", "ulimit -n 100 && exec \"$@\"", "sh"];
        return assert_passes(child(&wrapper, &directory("descriptors")));
    };
    let disk = disk(&path);
    let mut wal = Wal::create(disk.clone(), OPTIONS, Identity::default()).expect("created");
    let mut hoarded_files = Vec::new();
    while let Ok(file) = fs::File::open(&path) {
        hoarded_files.push(file);
    }
    let mut index = 0;
    let full = loop {
        match wal.append(&Batch { entries: &[command(index + 1, 1000)], ..Batch::default() }) {
            Ok(_) => index += 1,
            Err(error) => break error,
        }
        sync(&*disk, &mut wal).expect("synced");
    };
    assert!(matches!(full, Error::Full { .. }), "{full}");
    assert!(index > 600, "the reserve covers at least ten segments: {index}");
    drop(hoarded_files);
    wal.append(&Batch { entries: &[command(index + 1, 1000)], ..Batch::default() })
        .expect("written");
    sync(&*disk, &mut wal).expect("synced");
}

#[cfg(unix)]
#[test]
fn only_new_directories_and_files_are_private() {
    let existing = directory("private");
    fs::create_dir(&existing).expect("created");
    let shared = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(&existing, shared).expect("changed");
    for path in [&existing, &existing.join("a/b")] {
        disk(path).create("file", 4096).expect("created");
    }
    let mode = |name| fs::metadata(existing.join(name)).expect("exists").mode() & 0o777;
    assert_eq!(["", "a", "a/b"].map(mode), [0o755, 0o700, 0o700]);
    assert_eq!(["file", "lock", "a/b/file"].map(mode), [0o600; 3]);
}
