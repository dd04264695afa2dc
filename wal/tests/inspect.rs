//! Tests of `inspect` on intact, torn and corrupt logs. Inspection must not modify the log.

use crate::{OPTIONS, directory, write_durably};
use holm_raft_core::{Entry, EntryId, EntryKind, HardState, Index, LogTime, Term};
use holm_wal::{Batch, Depth, Disk, Identity, RealDisk, Verdict, Wal, inspect};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn write_log(name: &str) -> PathBuf {
    let path = directory(name);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(&path).expect("opened"));
    let mut wal = Wal::create(disk, OPTIONS, Identity::default()).expect("created");
    for index in 1..=8 {
        let id = EntryId::new(Term(2), Index(index));
        let data = format!("command {index} {:>190}", "").into();
        let entry = Entry { id, time: LogTime(index), kind: EntryKind::Command, data };
        let hard_state = (index == 1).then_some(HardState { term: Term(2), vote: None });
        write_durably(&mut wal, &Batch { hard_state, entries: &[entry], ..Batch::default() });
    }
    path
}

fn run_inspect(path: &Path, depth: Depth) -> (Verdict, String) {
    let mut out = Vec::new();
    let verdict = inspect(path, depth, &mut out).expect("inspected");
    (verdict, String::from_utf8(out).expect("text"))
}

fn flip_bit(path: &Path, segment: u32, offset: usize) {
    let name = path.join(format!("segment-{segment:08x}.wal"));
    let mut bytes = fs::read(&name).expect("read");
    bytes[offset] ^= 1;
    fs::write(name, bytes).expect("written");
}

#[test]
fn inspect_prints_records_without_writing() {
    let path = write_log("inspect-sound");
    let files = || -> Vec<(PathBuf, Vec<u8>)> {
        let mut files: Vec<_> = fs::read_dir(&path)
            .expect("listed")
            .map(|entry| entry.expect("read").path())
            .map(|path| (path.clone(), fs::read(path).expect("read")))
            .collect();
        files.sort();
        files
    };
    let before = files();
    // The log may be in use.
    let disk = RealDisk::open(&path).expect("opened");
    let (verdict, text) = run_inspect(&path, Depth::Records);
    drop(disk);
    assert!(matches!(verdict, Verdict::Sound), "{text}");
    for line in ["hard state: term 2, no vote", "entry 5@2: Command, 200 bytes", "entries 1 to 3"] {
        assert!(text.contains(line), "{text}");
    }
    let (_, text) = run_inspect(&path, Depth::Entry(Index(5)));
    assert!(text.contains("command 5") && !text.contains("entry 4@2"), "{text}");
    assert!(files() == before);
}

#[test]
fn inspect_locates_corruption_and_torn_tail() {
    let path = write_log("inspect-corrupt");
    flip_bit(&path, 1, 136 + 40 + 240 + 100);
    let (verdict, text) = run_inspect(&path, Depth::Segments);
    assert!(matches!(verdict, Verdict::Refused(_)), "{text}");
    assert!(text.contains("416  no intact record up to byte 656"), "{text}");
    assert!(text.contains("segment-00000001.wal is corrupt at byte 416"), "{text}");
    let path = write_log("inspect-torn");
    std::fs::remove_file(path.join("committed")).expect("the sync point is lost");
    flip_bit(&path, 3, 136 + 240 + 100);
    let (verdict, text) = run_inspect(&path, Depth::Segments);
    assert!(matches!(verdict, Verdict::Torn(_)), "{text}");
    assert!(text.contains("truncates segment-00000003.wal at byte 376"), "{text}");
}
