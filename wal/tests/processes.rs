//! Tests the log in real processes: a process that is repeatedly killed while appending, a process
//! on a full file system, and a process that reads an unreadable page. The page cache survives a
//! killed process, so power cuts are tested on the simulated disk, in `crash.rs`.

use crate::{CHILD, assert_passes, child, directory, sync};
use holm_raft_core::{Entry, EntryId, EntryKind, HardState, Index, LogStart, LogTime, Term};
use holm_wal::{Batch, Disk, Error, Identity, Options, RealDisk, Wal, random_bytes};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

const OPTIONS: Options = Options { segment_bytes: 16 << 10 };
const KILLS: u64 = 300;
/// A child compacts its log when it has more entries than this.
const ENTRIES_MAX: u64 = 400;

fn entry(index: u64) -> Entry {
    let id = EntryId::new(Term(1), Index(index));
    let length = usize::try_from(index * 7919 % 1500).expect("small");
    let data = random_bytes(index, length).into();
    Entry { id, time: LogTime(index), kind: EntryKind::Command, data }
}

fn open_or_create(disk: &Arc<dyn Disk>) -> Wal {
    if Wal::exists(&**disk).expect("listed") {
        return Wal::open(Arc::clone(disk), OPTIONS).expect("recovered").0;
    }
    Wal::create(Arc::clone(disk), OPTIONS, Identity::default()).expect("created")
}

/// Appends entries forever. Prints the last recovered index, and the last acknowledged index after
/// each sync. `cargo xtask flakey` also parses this output.
fn append_forever(path: &Path) -> ! {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path).expect("opened"));
    let mut wal = open_or_create(&disk);
    let mut out = std::io::stdout().lock();
    writeln!(out, "recovered {}", wal.last().index.0).expect("stdout is open");
    loop {
        let last = wal.last().index.0;
        let count = last % 5 + 1;
        let entries: Vec<Entry> = (last + 1..=last + count).map(entry).collect();
        let compact = (last - wal.start().id.index.0 > ENTRIES_MAX).then(|| {
            let kept = entry(last - ENTRIES_MAX / 2);
            LogStart { id: kept.id, time: kept.time }
        });
        wal.append(&Batch { compact, entries: &entries, ..Batch::default() }).expect("written");
        sync(&*disk, &mut wal).expect("synced");
        writeln!(out, "acknowledged {}", last + count).expect("stdout is open");
        out.flush().expect("stdout is open");
    }
}

fn kill(mut child: Child) {
    child.kill().expect("it runs");
    child.wait().expect("it ended");
}

#[test]
fn acknowledged_entries_survive_kills() {
    if let Some(path) = std::env::var_os(CHILD) {
        append_forever(Path::new(&path));
    }
    let path = directory("kills");
    let mut acknowledged = 0;
    for round in 0..KILLS {
        let mut process = child(&[], &path).stdout(Stdio::piped()).spawn().expect("started");
        let lines = BufReader::new(process.stdout.take().expect("piped")).lines();
        let number = |line: String| -> Option<u64> {
            line.strip_prefix("acknowledged ").and_then(|number| number.parse().ok())
        };
        // Kill the child after a few acknowledgements, during its next write.
        let wait = usize::from(random_bytes(round, 1)[0] % 4);
        let mut numbers = lines.map_while(Result::ok).filter_map(number);
        if let Some(last) = numbers.by_ref().take(wait).last() {
            acknowledged = last;
        }
        kill(process);
        // The child may have printed more acknowledgements before it was killed.
        acknowledged = numbers.last().unwrap_or(acknowledged);
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(&path).expect("the lock is free again"));
        if !Wal::exists(&*disk).expect("listed") {
            assert_eq!(acknowledged, 0, "round {round}: the log is gone");
            continue;
        }
        let (wal, recovered) = Wal::open(disk, OPTIONS).expect("recovered");
        let last = recovered.last.index.0;
        assert!(last >= acknowledged, "round {round}: {last} of {acknowledged}");
        for index in recovered.start.id.index.0 + 1..=last {
            assert_eq!(wal.entry(Index(index)).expect("held"), entry(index), "round {round}");
        }
    }
    assert!(acknowledged > KILLS, "{acknowledged} were acknowledged");
}

/// Fills the file system, then continues as a member would: hard states, truncations and
/// compactions must still be accepted, and entries only after space has been freed.
fn fill(path: &Path) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path).expect("opened"));
    let mut wal = open_or_create(&disk);
    let mut full = 0;
    let mut index = 0;
    // The file system has space for 16 segments.
    while full < 3 {
        let entries = [entry(index + 1)];
        match wal.append(&Batch { entries: &entries, ..Batch::default() }) {
            Ok(_) => index += 1,
            Err(Error::Full { .. }) => full += 1,
            Err(error) => panic!("{error}"),
        }
        assert!(index < 5_000, "it never fills up");
    }
    sync(&*disk, &mut wal).expect("synced");
    // No further file fits, but these records use the segment's reserve.
    for term in 1..=20 {
        let hard_state = Some(HardState { term: Term(term), vote: None });
        wal.append(&Batch { hard_state, ..Batch::default() }).expect("a hard state is accepted");
    }
    let truncate = Some(Index(index - 5));
    wal.append(&Batch { truncate, ..Batch::default() }).expect("a truncation is accepted");
    let kept = entry(index - 20);
    let compact = Some(LogStart { id: kept.id, time: kept.time });
    wal.append(&Batch { compact, ..Batch::default() }).expect("a compaction is accepted");
    sync(&*disk, &mut wal).expect("synced");
    // The compaction frees space as soon as the background job has run.
    let entries: Vec<Entry> = (index - 5..index + 50).map(entry).collect();
    while let Err(error) = wal.append(&Batch { entries: &entries, ..Batch::default() }) {
        assert!(matches!(error, Error::Full { .. }), "{error}");
        std::thread::yield_now();
    }
    sync(&*disk, &mut wal).expect("synced");
    drop(wal);
    let (wal, recovered) = Wal::open(disk, OPTIONS).expect("recovered");
    assert_eq!((recovered.last, recovered.hard_state.term), (entry(index + 49).id, Term(20)));
    assert_eq!(wal.entry(Index(index + 49)).expect("held"), entry(index + 49));
}

/// Mounts a tmpfs in a new user namespace, which most kernels allow without privileges.
#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn full_disk_still_accepts_hard_states() {
    if let Some(path) = std::env::var_os(CHILD) {
        return fill(Path::new(&path));
    }
    let path = directory("full");
    let unshare = ["unshare", "--user", "--map-root-user", "--mount"];
    run_mounted(&unshare, "true", "mount -t tmpfs -o size=256k holm", &path);
}

/// Runs the current test in a child process, in a namespace in which the shell command `mount` has
/// mounted a file system at `path`. The command `prepare` runs first. Both see `path` as `$0`.
fn run_mounted(unshare: &[&str], prepare: &str, mount: &str, path: &Path) {
    fs::create_dir_all(path).expect("created");
    let script = format!("{prepare} && {mount} \"$0\"");
    let probe =
        Command::new(unshare[0]).args(&unshare[1..]).args(["sh", "-c", &script]).arg(path).output();
    assert!(probe.as_ref().is_ok_and(|it| it.status.success()), "NOT RUN: {script}: {probe:?}");
    let script = format!("{mount} \"$0\" && exec \"$@\"");
    let shell = ["sh", "-c", &script, path.to_str().expect("UTF-8")];
    assert_passes(child(&[unshare, &shell].concat(), path));
}

/// Reading a mapped page after the end of its file has the same effect as a bad sector. Only Linux
/// maps files.
#[cfg(target_os = "linux")]
#[test]
fn unreadable_page_exits_with_code() {
    if let Some(path) = std::env::var_os(CHILD) {
        let path = Path::new(&path);
        holm_wal::exit_on_unreadable_page(3).expect("set up");
        let disk = RealDisk::open(path).expect("opened");
        let file = disk.create("file", 64 << 10).expect("created");
        let bytes = file.read(0, 64 << 10).expect("exists");
        fs::File::create(path.join("file")).expect("truncated");
        println!("survived and read {}", bytes[5000]);
        return;
    }
    let mut child = child(&[], &directory("unreadable"));
    let output = child.env_remove("TEST_PORTABLE_DISK").output().expect("it runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{errors}");
    assert!(errors.contains("check the disk"), "{errors}");
    assert!(!String::from_utf8_lossy(&output.stdout).contains("survived"));
}

/// The size of a file system image: the minimum for XFS.
const IMAGE_BYTES: u64 = 300 << 20;

/// Appends an entry durably.
fn append_durably(disk: &dyn Disk, wal: &mut Wal) -> Result<(), Error> {
    let entries = [entry(wal.last().index.0 + 1)];
    wal.append(&Batch { entries: &entries, ..Batch::default() })?;
    sync(disk, wal)
}

/// Fills the file system by writing to `path`. A sync may release reserved space, so writing is
/// repeated until nothing more fits.
fn fill_file_system(path: &Path) {
    let mut ballast = File::create(path).expect("created");
    let (large, small) = (vec![7; 1 << 20], [7; 4096]);
    loop {
        let mut written = 0;
        for chunk in [&large[..], &small] {
            loop {
                match ballast.write(chunk) {
                    Ok(bytes) => written += bytes,
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => panic!("{error}"),
                }
            }
        }
        ballast.sync_all().expect("accepted writes have space");
        if written == 0 {
            return;
        }
    }
}

/// The body of the child process: fills the mounted file system, checks that the log reports a full
/// disk, then frees space and checks that the log resumes without loss.
fn fill_and_resume(mounted: &Path) {
    let path = mounted.join("log");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(&path).expect("opened"));
    let mut wal = open_or_create(&disk);
    for _ in 0..50 {
        append_durably(&*disk, &mut wal).expect("the disk has free space");
    }
    // On XFS the log then shares its blocks with the copy, so writes need new blocks.
    let mut copy = Command::new("cp");
    copy.args(["--reflink=auto", "-r"]).arg(&path).arg(mounted.join("copy"));
    assert!(copy.status().expect("it runs").success());
    let ballast = mounted.join("ballast");
    fill_file_system(&ballast);
    let mut durable = wal.last().index.0;
    let full = loop {
        match append_durably(&*disk, &mut wal) {
            Ok(()) => durable = wal.last().index.0,
            Err(error) => break error,
        }
        assert!(durable < 5_000, "it never fills up");
    };
    assert!(matches!(full, Error::Full { .. }), "{full}");
    // A snapshot's file gets its space before its first byte is written.
    let large = disk.create_to_fill("large", IMAGE_BYTES).map(drop).map_err(|error| error.kind());
    assert_eq!(large, Err(ErrorKind::StorageFull));
    assert_eq!(wal.entry(Index(durable)).expect("held"), entry(durable));
    fs::remove_file(ballast).expect("removed");
    // Some file systems free the space with a delay. The writes whose sync failed are retried
    // first.
    while let Err(error) = sync(&*disk, &mut wal).and_then(|()| append_durably(&*disk, &mut wal)) {
        assert!(matches!(error, Error::Full { .. }), "{error}");
        std::thread::yield_now();
    }
    let last = wal.last().index.0;
    assert!(last > durable && !wal.is_disk_full());
    drop(wal);
    let (wal, recovered) = Wal::open(disk, OPTIONS).expect("recovered");
    assert_eq!((recovered.last, recovered.torn), (entry(last).id, None));
    for index in 1..=last {
        assert_eq!(wal.entry(Index(index)).expect("held"), entry(index));
    }
}

/// Runs the calling test again in a child process, on a file system of this kind that cannot
/// preallocate space or is copy-on-write. The file system is created in an image file, which
/// requires root, its `mkfs` tool and loop devices.
fn run_on(kind: &str) {
    if let Some(path) = std::env::var_os(CHILD) {
        return fill_and_resume(Path::new(&path));
    }
    let path = directory(&format!("full-{kind}"));
    let image = path.with_extension("image");
    File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES)).expect("created");
    let mkfs = format!("mkfs.{kind} -q \"$0.image\"");
    run_mounted(&["unshare", "--mount"], &mkfs, "mount -o loop \"$0.image\"", &path);
    fs::remove_file(&image).expect("removed");
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext2; run `cargo xtask ignored`"]
fn full_disk_on_ext2_is_a_recoverable_error() {
    run_on("ext2");
}

#[test]
#[ignore = "needs root, loop devices and mkfs.btrfs; run `cargo xtask ignored`"]
fn full_disk_on_btrfs_is_a_recoverable_error() {
    run_on("btrfs");
}

#[test]
#[ignore = "needs root, loop devices and mkfs.xfs; run `cargo xtask ignored`"]
fn full_disk_on_xfs_is_a_recoverable_error() {
    run_on("xfs");
}
