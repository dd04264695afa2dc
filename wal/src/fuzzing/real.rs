//! The fuzz target `wal_real_files`: runs operations on a [`RealDisk`], and compares the log with a
//! model. Only this target reaches the memory map, the write buffer and the padding of writes.

use super::model::Model;
use super::random_bytes;
use crate::{Batch, Identity, Options, RealDisk, SyncJob, Wal};
use holm_raft_core::{Entry, EntryId, EntryKind, LogStart, LogTime};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

/// Segment sizes below one file system block, with a partial last block, and of many blocks.
const SEGMENT_BYTES: [u64; 4] = [2 << 10, 9 << 10, 32 << 10, 256 << 10];
/// Limits the time and the space that one input takes.
const STEPS_MAX: usize = 256;
/// The usual mount point of a tmpfs on Linux, where syncs take no time.
const TMPFS: &str = "/dev/shm";

/// The body of the fuzz target `wal_real_files`. The first byte chooses the segment size, and each
/// following pair of bytes is an operation and its argument. Returns the number of entries that
/// were compared with the model.
///
/// # Panics
/// If the log differs from the model, an entry changes while a reader holds it, or I/O fails.
pub fn fuzz_real_files(data: &[u8]) -> usize {
    let Some((size_choice, steps)) = data.split_first() else { return 0 };
    let segment_bytes = SEGMENT_BYTES[usize::from(*size_choice) % SEGMENT_BYTES.len()];

    let mut builder = tempfile::Builder::new();
    builder.prefix("holm-fuzz-");
    let directory = builder.tempdir_in(TMPFS).or_else(|_| builder.tempdir());
    let directory = directory.expect("there is a temporary directory");

    let mut log = CheckedLog::create(directory.path(), Options { segment_bytes });
    for &[operation, argument] in steps.as_chunks().0.iter().take(STEPS_MAX) {
        match operation % 16 {
            0..=2 => log.append_small(argument),
            3 | 4 => log.append_large(argument),
            5 => log.truncate(argument),
            6 => log.compact(argument),
            7 => log.begin_sync(),
            8 => log.finish_sync(),
            9 => log.sync(),
            10 | 11 => log.read_and_hold(argument),
            12 => log.release_oldest_entry(),
            13 => log.check_contents(),
            14 => {
                log.wal.release_space();
            }
            _ if argument % 2 == 0 => log = log.reopen(Recovery::FullScan),
            _ => log = log.reopen(Recovery::Footers),
        }
        log.check_held();
    }

    let log = log.reopen(Recovery::FullScan);
    log.check_held();
    close(log.wal, log.disk);
    log.compared_count
}

/// The way in which a log is opened.
#[derive(Clone, Copy)]
enum Recovery {
    FullScan,
    Footers,
}

/// An entry that a reader holds. Its data may point into a memory map, and must never change.
struct HeldEntry {
    read: Entry,
    expected: Entry,
}

/// A log on real files, and its expected contents.
struct CheckedLog<'a> {
    directory: &'a Path,
    options: Options,
    disk: Arc<RealDisk>,
    wal: Wal,
    model: Model,
    pending_sync: Option<SyncJob>,
    held: VecDeque<HeldEntry>,
    appended_count: u64,
    compared_count: usize,
}

impl<'a> CheckedLog<'a> {
    /// Creates a log with the smallest first segment, so that the segments grow.
    fn create(directory: &'a Path, options: Options) -> Self {
        let disk = Arc::new(RealDisk::open(directory).expect("the directory is new"));
        let first_bytes = Options::SEGMENT_BYTES_MIN;
        let wal =
            Wal::create_small(disk.clone(), options.clone(), Identity::default(), first_bytes);

        Self {
            directory,
            options,
            disk,
            wal: wal.expect("the directory is empty"),
            model: Model::default(),
            pending_sync: None,
            held: VecDeque::new(),
            appended_count: 0,
            compared_count: 0,
        }
    }

    /// Appends a batch of a few entries with `length` bytes each.
    fn append_small(&mut self, length: u8) {
        const ENTRIES_MAX: usize = 3;

        let length = usize::from(length);
        self.append(1 + length % ENTRIES_MAX, length);
    }

    /// Appends one entry. The highest `size` gives the largest entry that the log accepts, or one
    /// of several blocks if that is smaller.
    fn append_large(&mut self, size: u8) {
        const ENTRY_BYTES_MAX: u64 = 32 << 10;

        let bytes_max = self.options.entry_bytes_max().min(ENTRY_BYTES_MAX);
        let length = bytes_max * u64::from(size) / u64::from(u8::MAX);
        self.append(1, usize::try_from(length).expect("the length is limited"));
    }

    fn append(&mut self, count: usize, length: usize) {
        let first = self.model.entries.len();
        let term = self.model.last().term.next();
        for _ in 0..count {
            // Each entry has different data, so that stale bytes cannot pass for the right ones.
            self.appended_count += 1;
            let data = random_bytes(self.appended_count, length).into();

            let id = EntryId::new(term, self.model.last().index.next());
            let time = LogTime(self.appended_count);
            self.model.entries.push(Entry { id, time, kind: EntryKind::Command, data });
        }

        let batch = Batch { entries: &self.model.entries[first..], ..Batch::default() };
        self.wal.append(&batch).expect("the entries are valid");
    }

    /// Returns one of the model's entries, unless there are none.
    fn choose_entry(&self, choice: u8) -> Option<Entry> {
        let position = usize::from(choice).checked_rem(self.model.entries.len())?;
        Some(self.model.entries[position].clone())
    }

    /// Truncates the log in a new term, as a follower of a new leader does.
    fn truncate(&mut self, choice: u8) {
        let Some(first_removed) = self.choose_entry(choice) else { return };
        self.model.entries.retain(|entry| entry.id.index < first_removed.id.index);
        self.model.hard_state.term = self.model.hard_state.term.next();

        let hard_state = Some(self.model.hard_state);
        let truncate = Some(first_removed.id.index);
        let batch = Batch { hard_state, truncate, ..Batch::default() };
        self.wal.append(&batch).expect("the truncation is valid");
    }

    fn compact(&mut self, choice: u8) {
        let Some(last_removed) = self.choose_entry(choice) else { return };
        self.model.entries.retain(|entry| entry.id.index > last_removed.id.index);
        self.model.start = LogStart { id: last_removed.id, time: last_removed.time };

        let batch = Batch { compact: Some(self.model.start), ..Batch::default() };
        self.wal.append(&batch).expect("the compaction is valid");
    }

    fn begin_sync(&mut self) {
        if self.pending_sync.is_none() {
            self.pending_sync = self.wal.begin_sync();
        }
    }

    fn finish_sync(&mut self) {
        if let Some(job) = self.pending_sync.take() {
            self.wal.finish_sync(job.into_job()()).expect("the disk does not fail");
        }
    }

    fn sync(&mut self) {
        self.finish_sync();
        self.wal.sync().expect("the disk does not fail");
    }

    fn read_and_hold(&mut self, choice: u8) {
        let Some(expected) = self.choose_entry(choice) else { return };
        let read = self.wal.entry(expected.id.index).expect("the entry is readable");
        self.held.push_back(HeldEntry { read, expected });
        self.compared_count += 1;
    }

    fn release_oldest_entry(&mut self) {
        self.held.pop_front();
    }

    /// Syncs the log, and opens it on a new disk. Readers keep their entries meanwhile.
    fn reopen(mut self, recovery: Recovery) -> Self {
        self.sync();
        close(self.wal, self.disk);

        self.disk = Arc::new(RealDisk::open(self.directory).expect("the directory is unlocked"));
        let opened = match recovery {
            Recovery::FullScan => Wal::open(self.disk.clone(), self.options.clone()),
            Recovery::Footers => Wal::open_fast(self.disk.clone(), self.options.clone()),
        };
        let (wal, recovered) = opened.expect("the log is intact");
        self.wal = wal;

        assert_eq!(recovered.torn, None, "a synced log has no torn tail");
        self.check_contents();
        self
    }

    fn check_contents(&mut self) {
        let contents = Model::from_wal(&self.wal).expect("the log is readable");
        assert_eq!(contents, self.model, "the log matches the model");
        self.compared_count += contents.entries.len();
    }

    fn check_held(&self) {
        for HeldEntry { read, expected } in &self.held {
            assert_eq!(read, expected, "a held entry keeps the data that was written");
        }
    }
}

/// Drops the log and its disk, and returns once the directory is unlocked.
fn close(wal: Wal, mut disk: Arc<RealDisk>) {
    drop(wal);

    // A background job may still share the disk, and only the last owner waits for the workers.
    while let Err(shared) = Arc::try_unwrap(disk) {
        disk = shared;
        std::thread::yield_now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_files_match_the_model() {
        const SEED_COUNT: u64 = 16;
        const INPUT_BYTES: usize = 1 + 2 * STEPS_MAX;

        for seed in 0..SEED_COUNT {
            let compared_count = fuzz_real_files(&random_bytes(seed, INPUT_BYTES));
            assert!(compared_count > 0, "seed {seed} compared no entries");
        }
    }
}
