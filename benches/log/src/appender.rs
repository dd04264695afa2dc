//! The subjects as concurrent writers use them. The log is a `SharedWal`, and the baselines share
//! their syncs through the same group commit.

use holm_benches::Result;
use holm_benches::records::Records;
use holm_log_benches::prewritten_file;
use holm_log_benches::subjects::{self, Subject, WriteMode};
use holm_wal::{Error, GroupCommit, RealDisk, SharedWal};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

const NO_PANIC: &str = "no writer panics";

/// Appends records durably, from any thread.
pub(crate) enum Appender<'a> {
    Wal(Box<SharedWal>, &'a Records),
    Baseline(Baseline<'a>),
}

impl<'a> Appender<'a> {
    /// Creates a file of `file_bytes` in `directory`, and prepares to append `records` to it.
    pub(crate) fn create(
        subject: Subject,
        directory: &Path,
        file_bytes: u64,
        records: &'a Records,
    ) -> Result<Self> {
        let mode = WriteMode::Synced;
        Ok(match subject {
            Subject::Wal => {
                let wal = subjects::empty_wal(Arc::new(RealDisk::open(directory)?), file_bytes)?;
                Self::Wal(Box::new(SharedWal::new(wal)?), records)
            }
            Subject::Pwrite => {
                let file = prewritten_file(directory, file_bytes)?;
                Self::Baseline(Baseline::new(subjects::pwrite(file, 0, records, mode)))
            }
            Subject::Mmap => {
                Self::Baseline(Baseline::new(subjects::mmap(directory, file_bytes, records, mode)?))
            }
        })
    }

    /// Appends the records with these numbers, and waits until they are durable.
    pub(crate) fn append(&self, numbers: Range<usize>) -> io::Result<()> {
        let result = match self {
            Self::Wal(log, records) => log.append_all(records[numbers].iter().cloned()).map(drop),
            Self::Baseline(baseline) => baseline.append(numbers.len()),
        };
        result.map_err(io::Error::other)
    }

    pub(crate) fn sync_count(&self) -> usize {
        match self {
            Self::Wal(log, _) => log.sync_count(),
            Self::Baseline(baseline) => baseline.file.lock().expect(NO_PANIC).sync_count,
        }
    }
}

/// Writes all queued records with one call. Records are stored in the order of their numbers, so a
/// writer only adds to their count.
pub(crate) struct Baseline<'a> {
    /// The number of records that have been queued, including the durable ones.
    queued: AtomicUsize,
    file: Mutex<BaselineFile<'a>>,
    commits: GroupCommit,
}

struct BaselineFile<'a> {
    /// Writes the records with these numbers, and syncs once.
    write: Box<dyn FnMut(Range<usize>) -> io::Result<()> + Send + 'a>,
    durable: usize,
    sync_count: usize,
}

impl<'a> Baseline<'a> {
    fn new(write: impl FnMut(Range<usize>) -> io::Result<()> + Send + 'a) -> Self {
        let file = BaselineFile { write: Box::new(write), durable: 0, sync_count: 0 };
        Self {
            queued: AtomicUsize::new(0),
            file: Mutex::new(file),
            commits: GroupCommit::default(),
        }
    }

    fn append(&self, count: usize) -> std::result::Result<(), Error> {
        self.queued.fetch_add(count, Ordering::SeqCst);
        self.commits.commit(|| {
            let file = &mut *self.file.lock().expect(NO_PANIC);
            let queued = self.queued.load(Ordering::SeqCst);
            if queued > file.durable {
                (file.write)(file.durable..queued).map_err(|source| Error::Sync { source })?;
                file.durable = queued;
                file.sync_count += 1;
            }
            Ok(())
        })
    }
}
