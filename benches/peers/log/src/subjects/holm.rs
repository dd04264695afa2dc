//! Benchmarks holm-wal with its default options. The thread that appends also runs the sync. The
//! first segment has the full size, like the files of the baselines.

use super::{ConcurrentSubject, Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Recovered, SharedWal, Wal};
use std::io;
use std::path::Path;
use std::sync::{Arc, Barrier, mpsc};

pub(super) const SUBJECT: Subject = Subject {
    name: "holm-wal",
    syncs: Syncs::OnRequest,
    create: |path, _| {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path)?);
        let wal = create(&disk)?;
        Ok(Box::new(Holm { wal, disk, entries: Vec::new(), appended: 0 }))
    },
    open: &[
        ("holm-wal", |path| open(path, Wal::open)),
        ("holm-wal, footers", |path| open(path, Wal::open_fast)),
    ],
};

pub(super) const CONCURRENT: ConcurrentSubject = ConcurrentSubject {
    name: SUBJECT.name,
    create: |path, _| {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path)?);
        let log = SharedWal::new(create(&disk)?)?;
        Ok(Box::new(move |_, record| {
            log.append(record.clone()).map(drop).map_err(io::Error::other)
        }))
    },
};

fn create(disk: &Arc<dyn Disk>) -> Result<Wal> {
    let mut wal =
        Wal::create_small(disk.clone(), Options::default(), Identity::default(), u64::MAX)?;
    wal.keep_footers();
    settle(&**disk)?;
    Ok(wal)
}

struct Holm {
    wal: Wal,
    disk: Arc<dyn Disk>,
    entries: Vec<Entry>,
    /// The number of `entries` that are in the log.
    appended: usize,
}

type Open = fn(Arc<dyn Disk>, Options) -> std::result::Result<(Wal, Recovered), holm_wal::Error>;

fn open(path: &Path, open: Open) -> Result<Box<dyn Log>> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path)?);
    let (wal, _) = open(disk.clone(), Options::default())?;
    Ok(Box::new(Holm { wal, disk, entries: Vec::new(), appended: 0 }))
}

/// The number of threads on which a `RealDisk` runs its jobs.
const DISK_THREADS: usize = 6;

/// Waits until all earlier jobs of the disk have finished. It queues one barrier job per disk
/// thread: once all threads reach the barrier, no earlier job can still be running.
fn settle(disk: &dyn Disk) -> Result<()> {
    let (done, finished) = mpsc::channel();
    let barrier = Arc::new(Barrier::new(DISK_THREADS));
    for _ in 0..DISK_THREADS {
        let barrier = Arc::clone(&barrier);
        let wait_at_barrier = move || {
            barrier.wait();
            Ok(())
        };

        let done = done.clone();
        let report = move |result| {
            // The receiver is gone only if another job has already failed.
            let _ = done.send(result);
        };
        disk.run(Box::new(wait_at_barrier), Box::new(report));
    }

    for _ in 0..DISK_THREADS {
        finished.recv()??;
    }
    Ok(())
}

impl Log for Holm {
    /// Wraps the records in Raft entries, whose term and time are arbitrary.
    fn prepare(&mut self, records: &[Bytes]) {
        let mut index = self.wal.last().index;
        self.entries.clear();
        self.appended = 0;
        for record in records {
            index = index.next();
            self.entries.push(Entry {
                id: EntryId::new(Term(1), index),
                time: LogTime(0),
                kind: EntryKind::Command,
                data: record.clone(),
            });
        }
    }

    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        let entries = &self.entries[self.appended..][..records.len()];
        self.appended += records.len();

        self.wal.append(&Batch { entries, ..Batch::default() })?;
        match durability {
            Durability::Buffered => self.wal.flush()?,
            Durability::Durable => {
                self.wal.sync()?;
            }
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<()> {
        settle(&*self.disk)
    }

    /// Reads `count` entries from the index `first` on, and returns the total length of their data.
    fn read(&self, first: u64, count: u64) -> Result<usize> {
        if count == 1 {
            return Ok(self.wal.entry(Index(first))?.data.len());
        }

        let range = Index(first)..=Index(first + count - 1);
        // `u64::MAX` puts no limit on the number of bytes.
        let entries = self.wal.entries(range, u64::MAX)?;
        Ok(entries.iter().map(|entry| entry.data.len()).sum())
    }
}

/// Waits for the disk's jobs, which write the footers of sealed segments.
impl Drop for Holm {
    fn drop(&mut self) {
        if let Err(error) = settle(&*self.disk) {
            eprintln!("holm-wal: a job of the disk failed: {error}");
        }
    }
}
