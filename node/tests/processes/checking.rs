//! `holm serve --check` reports whether a member could start, without starting it or changing any
//! file, even while the member runs.
//!
//! `holm inspect wal` prints a log, and its exit code shows whether a member could start from that
//! log.

use crate::support::{Outcome, Run, TestCluster, assert_contains, holm};
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Wal};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

pub(crate) const CHECK: &str = "serve --check --config node1/holm.toml";

/// Reads all files of a directory.
fn read_files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let file = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.expect("readable");
        let bytes = fs::read(entry.path()).expect("a file");
        (entry.file_name().into_string().expect("text"), bytes)
    };
    fs::read_dir(dir).expect("a folder").map(file).collect()
}

#[test]
fn check_reports_status_without_changes() {
    let mut cluster = TestCluster::start(1, "snapshot_entries = 5");
    (0..20).for_each(|_| cluster.put(1, "key", "value"));
    assert_contains(&cluster.holm(1, CHECK).ok(), "can start");

    cluster.kill(1);
    let data = cluster.data_of(1);
    let before = read_files(&data);
    assert_contains(&cluster.holm(1, CHECK).ok(), "up to entry");
    for (extra_args, code, expected) in [
        (&["--bootstrap"][..], 1, "node1/data: this storage holds member 1 of"),
        (&["--cluster", "other"], 2, "belongs to a cluster other than other; correct cluster"),
        (&["--data-dir", "/dev/null/data"], 3, "data_dir /dev/null/data: not a directory; "),
        (&["--key", "/none"], 2, "key: /none cannot be read: No such file"),
    ] {
        cluster.holm(1, CHECK).args(extra_args).fails(code, expected);
    }
    assert_eq!(read_files(&data).keys().collect::<Vec<_>>(), before.keys().collect::<Vec<_>>());
    assert!(read_files(&data) == before, "a file was changed");

    fs::write(data.join("history"), "x").expect("written");
    // A save may have been interrupted by the kill.
    let _ = fs::remove_file(data.join("history.new"));
    assert_contains(&cluster.holm(1, CHECK).ok(), "the file `history` is corrupt");

    let segment = before.keys().find(|name| name.starts_with("segment-")).expect("a log");
    let segment = fs::File::options().write(true).open(data.join(segment)).expect("there");
    segment.write_all_at(&[1; 512], 0).expect("written");
    cluster.holm(1, CHECK).fails(3, "segment-");
}

#[test]
fn check_creates_no_directory() {
    let cluster = TestCluster::new(1, "");
    assert_contains(&cluster.holm(1, CHECK).arg("--bootstrap").ok(), "no log yet");
    assert!(!cluster.data_of(1).exists());
}

fn inspect(path: &Path, extra_args: &[&str]) -> (i32, String) {
    let Outcome { code, stdout, stderr } = holm("inspect wal").arg(path).args(extra_args).run();
    (code, stdout + &stderr)
}

#[test]
fn inspect_prints_log_and_finds_corruption() {
    let directory = tempfile::tempdir().expect("made");
    let path = directory.path();
    {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path).expect("opened"));
        let options = Options { segment_bytes: 4096 };
        let mut wal = Wal::create(disk, options, Identity::default()).expect("created");
        for index in 1..=3 {
            let id = EntryId::new(Term(1), Index(index));
            let data = format!("command {index}").into();
            let entry = Entry { id, time: LogTime(0), kind: EntryKind::Command, data };
            wal.append(&Batch { entries: &[entry], ..Batch::default() }).expect("written");
            wal.sync().expect("synced");
        }
    }
    let (code, text) = inspect(path, &[]);
    assert!(code == 0 && text.contains("entry 2@1") && text.contains("sound"), "{text}");
    let (code, text) = inspect(path, &["--index", "2"]);
    assert!(code == 0 && text.contains("command 2") && !text.contains("3@1"), "{text}");
    let segment = fs::File::options().write(true).open(path.join("segment-00000001.wal"));
    segment.expect("there").write_all_at(b"!", 136 + 56 + 45).expect("written");
    let (code, text) = inspect(path, &["--verify"]);
    assert!(code == 1 && text.contains("segment-00000001.wal is corrupt"), "{text}");
    let (code, text) = inspect(&path.join("absent"), &[]);
    assert!(code == 1 && text.contains("failed"), "{text}");
}
