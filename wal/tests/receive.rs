//! Tests of receiving a snapshot in chunks. However the snapshot is split, and wherever the power
//! fails, the resulting file must equal a locally saved snapshot. The modules cover crashes,
//! corruption, aborted transfers, and concurrent saves.

mod abort;
mod concurrent;
mod corruption;
mod crash;

use crate::{contents, directory, snapshot};
use bytes::Bytes;
use holm_raft_core::{Chunk, Partial};
use holm_wal::{Disk, File, Job, JobCallback, MemoryDisk, RealDisk, Snapshot, Snapshots};
use proptest::prelude::*;
use std::io;
use std::sync::Arc;

const PROGRESS: &str = "receiving.progress";

struct Random(u64);

impl Random {
    fn below(&mut self, below: u64) -> u64 {
        holm_raft_core::split_mix(&mut self.0) % below
    }
}

/// Splits the snapshot from `offset` on into chunks of at most `bytes_max` bytes.
fn chunks(snapshot: &Snapshot, mut offset: u64, bytes_max: u64) -> Vec<Chunk> {
    let mut chunks = Vec::new();
    while offset < snapshot.data.len() as u64 {
        let chunk = snapshot.chunk(offset, bytes_max);
        offset = chunk.end();
        chunks.push(chunk);
    }
    chunks
}

fn partial(snapshot: &Snapshot, stored: u64) -> Partial {
    let (meta, id) = (snapshot.meta.clone(), snapshot.id());
    Partial { meta, length: id.length, checksum: id.checksum, stored }
}

fn file_name(kind: &str, snapshot: &Snapshot) -> String {
    let last = snapshot.meta.last;
    format!("{kind}-{:016x}-{:016x}.holm", last.index.0, last.term.0)
}

/// Returns the file contents that a local save of the snapshot produces.
fn saved_file(snapshot: &Snapshot) -> Vec<u8> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
    snapshots.save_job(snapshot)().expect("saved");
    contents(&*disk, &file_name("snapshot", snapshot))
}

proptest! {
    #[test]
    fn any_split_yields_identical_file(
        length in 0_usize..4000,
        sizes in proptest::collection::vec((0_u64..900, 0_u8..3), 1..8),
    ) {
        let snapshot = snapshot(7, length);
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let (mut snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
        let (mut offset, mut pending) = (0, Vec::new());
        for (bytes, action) in sizes.into_iter().chain([(u64::MAX, 1)]) {
            let chunk = snapshot.chunk(offset, bytes);
            offset = chunk.end();
            pending.push(chunk);
            if action > 0 {
                snapshots.store_job(std::mem::take(&mut pending))().expect("stored");
                prop_assert_eq!(snapshots.transfer_progress(), Some((snapshot.id(), Some(offset))));
            }
            if action > 1 {
                let (reopened, none, found) = Snapshots::open(disk.clone()).expect("opened again");
                prop_assert_eq!((none, found), (None, Some(partial(&snapshot, offset))));
                snapshots = reopened;
            }
        }
        snapshots.finish_job(snapshot.meta.last)().expect("finished");
        prop_assert_eq!(snapshots.take_received(), Some(snapshot.clone()));
        prop_assert_eq!((snapshots.take_received(), snapshots.transfer_progress()), (None, None));
        let name = file_name("snapshot", &snapshot);
        prop_assert!(contents(&*disk, &name) == saved_file(&snapshot));
        prop_assert_eq!(disk.list().expect("listed"), [name]);
    }
}

#[test]
fn chunk_is_clamped_to_snapshot_end() {
    let snapshot = snapshot(7, 1000);
    let cases = [(0, 400, 0, 400), (800, 400, 800, 200), (1000, 400, 1000, 0), (0, 0, 0, 0)];
    let beyond = [(1001, 1, 1000, 0), (u64::MAX, u64::MAX, 1000, 0), (1, u64::MAX, 1, 999)];
    for (offset, bytes_max, start, bytes) in cases.into_iter().chain(beyond) {
        let chunk = snapshot.chunk(offset, bytes_max);
        assert_eq!(chunk.id(), snapshot.id());
        assert_eq!((chunk.offset, chunk.data.len()), (start, bytes), "{offset}");
        let start = usize::try_from(start).expect("small");
        assert_eq!(chunk.data, snapshot.data[start..start + bytes]);
    }
}

#[test]
fn last_two_saved_or_received_are_kept() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
    // The last save ends after the transfer of a newer snapshot.
    for index in [1, 2, 3, 4, 6, 5] {
        let snapshot = snapshot(index, 900);
        if index % 2 == 0 {
            snapshots.store_job(chunks(&snapshot, 0, 500))().expect("stored");
            snapshots.finish_job(snapshot.meta.last)().expect("finished");
        } else {
            snapshots.save_job(&snapshot)().expect("saved");
        }
    }
    let kept = [5, 6].map(|index| file_name("snapshot", &snapshot(index, 900)));
    assert_eq!(disk.list().expect("listed"), kept);
}

#[test]
fn transfer_resumes_on_real_disk() {
    let path = directory("receive");
    let snapshot = snapshot(7, 3 << 20);
    let first = chunks(&snapshot, 0, 1 << 20).swap_remove(0);
    {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(&path).expect("opened"));
        let (snapshots, _, _) = Snapshots::open(disk).expect("opened");
        snapshots.store_job(vec![first])().expect("stored");
    }
    let received = {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(&path).expect("opened again"));
        let (snapshots, _, found) = Snapshots::open(disk).expect("opened");
        assert_eq!(found, Some(partial(&snapshot, 1 << 20)));
        snapshots.store_job(chunks(&snapshot, 1 << 20, 300_000))().expect("stored");
        snapshots.finish_job(snapshot.meta.last)().expect("finished");
        snapshots.take_received().expect("just finished")
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(&path).expect("opened once more"));
    let (snapshots, found, none) = Snapshots::open(disk.clone()).expect("opened");
    assert_eq!((found.as_ref(), none), (Some(&snapshot), None));
    for index in [8, 9] {
        snapshots.save_job(&self::snapshot(index, 10))().expect("saved");
    }
    assert!(!disk.list().expect("listed").contains(&file_name("snapshot", &snapshot)));
    assert_eq!((received, found), (snapshot.clone(), Some(snapshot)));
}

/// The disk operation that is about to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Create,
    Rename,
    Remove,
    Write,
    Sync,
    SyncDirectory,
}

type Hook = Arc<dyn Fn(Operation) + Send + Sync>;

struct HookedDisk {
    inner: Arc<dyn Disk>,
    hook: Hook,
}

struct HookedFile {
    inner: Arc<dyn File>,
    hook: Hook,
}

/// Wraps a disk, so that `hook` is called before each modifying operation.
fn with_hook(
    inner: Arc<dyn Disk>,
    hook: impl Fn(Operation) + Send + Sync + 'static,
) -> Arc<dyn Disk> {
    Arc::new(HookedDisk { inner, hook: Arc::new(hook) })
}

impl HookedDisk {
    fn file(&self, inner: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(HookedFile { inner, hook: Arc::clone(&self.hook) })
    }
}

impl Disk for HookedDisk {
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        (self.hook)(Operation::Create);
        Ok(self.file(self.inner.create(name, bytes)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.file(self.inner.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        (self.hook)(Operation::Rename);
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        (self.hook)(Operation::Remove);
        self.inner.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn sync_directory(&self) -> io::Result<()> {
        (self.hook)(Operation::SyncDirectory);
        self.inner.sync_directory()
    }

    fn run(&self, job: Job, done: JobCallback) {
        self.inner.run(job, done);
    }
}

impl File for HookedFile {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        (self.hook)(Operation::Write);
        self.inner.write(offset, slices)
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.inner.read(offset, len)
    }

    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.copy_to(offset, buffer)
    }

    fn reclaim(&self) -> bool {
        self.inner.reclaim()
    }

    fn sync(&self) -> io::Result<()> {
        (self.hook)(Operation::Sync);
        self.inner.sync()
    }
}
