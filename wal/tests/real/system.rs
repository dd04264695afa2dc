//! The real disk's use of the operating system: directories, maps, allocation and threads.

use super::{disk, is_mapped};
use crate::{CHILD, assert_passes, child, directory};
use holm_wal::{Disk, Job};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, RwLock, mpsc};
use std::time::{Duration, SystemTime};

const FILE_BYTES: u64 = 64 << 10;

/// Runs a test that depends on process-wide state in a child process.
fn in_child(wrapper: &[&str], test: impl FnOnce(PathBuf)) {
    match std::env::var_os(CHILD) {
        Some(path) => test(path.into()),
        None => assert_passes(child(wrapper, &directory("child"))),
    }
}

fn assert_usable(disk: &dyn Disk) {
    for name in ["first", "second"] {
        disk.create(name, FILE_BYTES).expect("created");
    }
    disk.rename("first", "third").expect("renamed");
    disk.remove("second").expect("removed");
    disk.sync_directory().expect("synced");

    disk.open("third").expect("opened");
    assert_eq!(disk.list().expect("listed"), ["third"]);
    assert_eq!(disk.used_bytes().expect("listed"), FILE_BYTES);
}

#[test]
fn disk_survives_chdir() {
    in_child(&[], |path| {
        fs::create_dir_all(path.join("elsewhere")).expect("created");
        std::env::set_current_dir(path).expect("changed");
        let disk = disk(&"log".into());
        std::env::set_current_dir("elsewhere").expect("changed");
        assert_usable(&*disk);
    });
}

#[test]
fn replacement_directory_is_never_used() {
    let path = directory("log");
    let disk = disk(&path);
    fs::rename(&path, directory("moved")).expect("renamed");
    fs::create_dir(&path).expect("created");
    assert_usable(&*disk);

    fs::remove_dir_all(directory("moved")).expect("removed");
    assert!(disk.create("file", FILE_BYTES).is_err());
    assert_eq!(fs::read_dir(&path).expect("listed").count(), 0);
}

#[test]
fn errors_keep_their_kind_and_code() {
    let disk = disk(&directory("log"));
    let results = [
        ("openat", disk.open("missing").map(drop)),
        ("renameat", disk.rename("missing", "other")),
        ("unlinkat", disk.remove("missing")),
    ];
    for (call, result) in results {
        let error = result.expect_err("missing");
        assert_eq!(error.kind(), ErrorKind::NotFound);
        assert_eq!(error.raw_os_error(), Some(libc::ENOENT), "{call}");
    }
}

#[test]
fn maps_are_read_only() {
    let _file = disk(&directory("log")).create("read-only-map", FILE_BYTES).expect("created");
    let maps = fs::read_to_string("/proc/self/maps").expect("read");
    let map = maps.lines().find(|line| line.ends_with("read-only-map"));
    assert_eq!(map.is_some_and(|line| line.contains(" r--s ")), is_mapped(), "{map:?}");
}

#[test]
fn file_is_read_although_mmap_fails() {
    in_child(&[], |path| {
        // The limit leaves room for small allocations, but not for a map of the file.
        const LARGE_BYTES: u64 = 16 << 20;
        let disk = disk(&path);
        let status = fs::read_to_string("/proc/self/status").expect("read");
        let size = status.split_whitespace().skip_while(|word| *word != "VmSize:").nth(1);
        let used_kib: u64 = size.expect("listed").parse().expect("a number");
        let current = Some((used_kib << 10) + LARGE_BYTES / 2);
        setrlimit(Resource::As, Rlimit { current, ..getrlimit(Resource::As) }).expect("set");

        let file = disk.create_to_fill("snapshot", LARGE_BYTES).expect("created");
        file.write(0, &[b"data"]).expect("written");
        assert_eq!(file.read(0, 4).expect("read"), "data");
    });
}

#[test]
fn open_allocates_only_files_with_holes() {
    let path = directory("log");
    let disk = disk(&path);
    disk.create("full", FILE_BYTES).expect("created");
    let full = fs::File::open(path.join("full")).expect("opened");
    full.set_modified(SystemTime::UNIX_EPOCH).expect("set");
    disk.open("full").expect("opened");
    assert_eq!(full.metadata().expect("open").mtime(), 0);

    let sparse = fs::File::create(path.join("sparse")).expect("created");
    sparse.set_len(FILE_BYTES).expect("extended");
    disk.open("sparse").expect("opened");
    assert_eq!(sparse.metadata().expect("open").blocks() > 0, is_mapped());
}

#[test]
fn workers_start_on_demand_for_six_jobs() {
    in_child(&[], |path| {
        let thread_count = || fs::read_dir("/proc/self/task").expect("listed").count();
        let threads_before = thread_count();
        let disk = disk(&path);
        let gate = Arc::new(RwLock::new(()));
        let _closed = gate.write().expect("locked");

        for busy_workers in 0..6 {
            assert_eq!(thread_count(), threads_before + busy_workers);
            let (sender, started) = mpsc::channel();
            let gate = Arc::clone(&gate);
            let job: Job = Box::new(move || {
                sender.send(()).expect("awaited");
                drop(gate.read());
                Ok(())
            });
            disk.run(job, Box::new(drop));
            started.recv_timeout(Duration::from_secs(120)).expect("waits for no other job");
        }
    });
}

#[cfg(target_pointer_width = "64")]
#[test]
fn job_runs_although_no_thread_can_start() {
    let impossible_stack = format!("RUST_MIN_STACK={}", 1_u64 << 60);
    in_child(&["env", &impossible_stack], |path| {
        assert!(std::thread::Builder::new().spawn(|| ()).is_err());
        let (sender, finished) = mpsc::channel();
        let done = move |result| sender.send(result).expect("awaited");
        disk(&path).run(Box::new(|| Ok(())), Box::new(done));
        finished.try_recv().expect("has run").expect("succeeded");
    });
}

#[test]
fn only_another_program_loses_a_file() {
    let path = directory("lost");
    let disk = disk(&path);
    let names = ["deleted", "replaced", "truncated", "kept", "linked", "renamed", "removed"];
    for name in names {
        disk.create(name, FILE_BYTES).expect("created");
    }

    fs::remove_file(path.join("deleted")).expect("removed");
    fs::copy(path.join("replaced"), path.join("copy")).expect("copied");
    fs::rename(path.join("copy"), path.join("replaced")).expect("renamed");
    fs::write(path.join("truncated"), "").expect("truncated");

    // The first write to a file with a second link replaces it with a copy.
    fs::hard_link(path.join("linked"), path.join("link")).expect("linked");
    let linked = disk.open("linked").expect("opened");
    linked.write(0, &[b"new"]).and_then(|()| linked.sync()).expect("written");
    disk.rename("renamed", "kept").expect("renamed");
    disk.remove("removed").expect("removed");

    let results = names.map(|name| disk.check_file(name).map_err(|error| error.kind()));
    assert_eq!(results[..3], [Err(ErrorKind::NotFound); 3]);
    assert_eq!(results[3..], [Ok(()); 4]);
}
