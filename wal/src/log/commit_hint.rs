//! [`CommitHint`]: the last entry known to be committed, stored next to the log. Without this hint,
//! a restarted member would serve the state of its last snapshot until a leader is elected.

use crate::disk::{Disk, Job};
use crate::error::Error;
use crate::log::Wal;
use crate::log::format::Identity;
use crate::log::hint_file::{FILE_NAME, STAMP_BYTES, SlotWriter, Slots, Stamp};
use holm_raft_core::{EntryId, Stored};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// A record next to the log of the last entry known to be committed and locally durable.
///
/// After a power failure, the record may be as old as the last [`durable_job`](Self::durable_job),
/// but it is never wrong.
pub struct CommitHint {
    committed_entries: Vec<EntryId>,
    /// The last entry of the log before its latest salvage; zero if the log was never salvaged.
    lost: EntryId,
    stamp: Option<Stamp>,
    /// The number of the newest stamp for which there is a job.
    stamp_number: AtomicU64,
    shared: Arc<HintFile>,
}

struct HintFile {
    disk: Arc<dyn Disk>,
    writer: Mutex<Writer>,
    /// Whether a job is in flight. At most one exists at a time.
    busy: AtomicBool,
}

struct Writer {
    slots: SlotWriter,
    committed: EntryId,
    stamps: SlotWriter,
    /// The number of the newest stamp on record.
    stamp_number: u64,
}

/// Clears the `busy` flag on drop, so that the next job can start even if this job never ran.
struct BusyGuard {
    file: Arc<HintFile>,
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.file.busy.store(false, Ordering::Release);
    }
}

impl CommitHint {
    /// The size of the data for [`stamp_job`](Self::stamp_job).
    pub const STAMP_BYTES: usize = STAMP_BYTES;

    /// Reads the commit hint of the log with this identity. A missing or unreadable file is treated
    /// as empty.
    #[must_use]
    pub fn open(disk: Arc<dyn Disk>, identity: Identity) -> Self {
        let slots = Slots::read(&*disk).unwrap_or_default();
        Self::from_slots(disk, identity, &slots)
    }

    /// Reads the commit hint of a log that was just opened or created.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read. The error is not ignored, because the file may
    /// hold the only record that a salvage has lost entries.
    pub fn for_wal(wal: &Wal) -> Result<Self, Error> {
        Ok(Self::from_slots(Arc::clone(&wal.disk), wal.identity, &Slots::read(&*wal.disk)?))
    }

    /// Builds the commit hint for the log with this identity from the slots that were read from
    /// disk.
    fn from_slots(disk: Arc<dyn Disk>, identity: Identity, slots: &Slots) -> Self {
        let hint = slots.newest(&identity);
        let committed_entries = slots.committed(&identity);

        let (stamp, stamps) = slots.stamp(identity);
        let stamp_number = stamp.map_or(0, |stamp| stamp.number);

        let slots = slots.commit_writer(identity);
        let writer = Mutex::new(Writer { slots, committed: hint.committed, stamps, stamp_number });
        let shared = Arc::new(HintFile { disk, writer, busy: AtomicBool::new(false) });
        let stamp_number = stamp_number.into();
        Self { committed_entries, lost: hint.lost(), stamp, stamp_number, shared }
    }

    /// The committed entries that the file recorded when it was opened, newest first. Callers must
    /// ignore an entry that the log does not contain.
    #[must_use]
    pub fn committed_entries(&self) -> &[EntryId] {
        &self.committed_entries
    }

    /// The last entry that the log had before it was last rebuilt by a [salvage](crate::Salvage),
    /// which may have dropped entries; zero if the log was never salvaged.
    #[must_use]
    pub const fn lost(&self) -> EntryId {
        self.lost
    }

    /// The entry and the data of the last [`stamp_job`](Self::stamp_job) before the file was
    /// opened. Callers must ignore an entry that the log does not contain.
    #[must_use]
    pub fn stamp(&self) -> Option<(EntryId, [u8; STAMP_BYTES])> {
        self.stamp.map(|stamp| (stamp.entry, stamp.data))
    }

    /// Returns a job that records `entry` as committed, together with `data` that describes the
    /// caller's state there. The entry must be durable on this disk. The job does not sync, and may
    /// run beside other jobs.
    #[must_use]
    pub fn stamp_job(&self, entry: EntryId, data: [u8; STAMP_BYTES]) -> Job {
        let number = self.stamp_number.fetch_add(1, Ordering::Relaxed) + 1;
        let file = Arc::clone(&self.shared);
        Box::new(move || file.write_stamp(&Stamp { number, entry, data }))
    }

    /// Adds the committed entries and the last lost entry to the initial state of a Raft core.
    pub fn restore(&self, stored: &mut Stored) {
        stored.committed.extend(&self.committed_entries);
        stored.lost = self.lost;
    }

    /// Returns a job that syncs the file with the hint and the log's sync point, for a program that
    /// can't wait for [`Wal::close`].
    #[must_use]
    pub fn sync_job(&self) -> Job {
        let disk = Arc::clone(&self.shared.disk);
        Box::new(move || disk.open(FILE_NAME)?.sync())
    }

    /// Like [`job`](Self::job), but the job also syncs the record, and reports any error. It may
    /// run beside other jobs, and does not hold them up.
    #[must_use]
    pub fn durable_job(&self, last: EntryId) -> Job {
        let file = Arc::clone(&self.shared);
        let sync = self.sync_job();
        Box::new(move || file.raise_to(last).and_then(|()| sync()))
    }

    /// Returns a job for [`Disk::run`] that records `last` as committed. The entry must be durable
    /// on this disk. Returns `None` while another such job is in flight; retry later.
    ///
    /// The job always succeeds: if the write fails, the previous hint remains.
    #[must_use]
    pub fn job(&self, last: EntryId) -> Option<Job> {
        if self.shared.busy.swap(true, Ordering::Acquire) {
            return None;
        }

        let busy_guard = BusyGuard { file: Arc::clone(&self.shared) };
        Some(Box::new(move || {
            // A failed write is harmless, because the previous hint remains true.
            let _ = busy_guard.file.raise_to(last);
            Ok(())
        }))
    }
}

impl HintFile {
    /// Records `last`, unless a later entry is on record.
    fn raise_to(&self, last: EntryId) -> io::Result<()> {
        let writer = &mut *self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        writer.committed = writer.committed.max(last);
        writer.slots.write_commit(&*self.disk, writer.committed)
    }

    /// Records `stamp`, unless a later one is on record.
    fn write_stamp(&self, stamp: &Stamp) -> io::Result<()> {
        let writer = &mut *self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        if writer.committed < stamp.entry {
            writer.committed = stamp.entry;
            writer.slots.write_commit(&*self.disk, stamp.entry)?;
        }

        if writer.stamp_number < stamp.number {
            writer.stamp_number = stamp.number;
            writer.stamps.write_stamp(&*self.disk, stamp)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::log::hint_file::COMMIT_BYTES;
    use holm_raft_core::{Index, Term};

    fn id(index: u64) -> EntryId {
        EntryId::new(Term(3), Index(index))
    }

    fn write_hints(disk: &SimDisk, numbers: std::ops::RangeInclusive<u64>) {
        let hint = CommitHint::open(disk.attach(), Identity::default());
        for number in numbers {
            hint.job(id(number)).expect("no job in flight")().expect("it always succeeds");
        }
    }

    fn committed_indexes(disk: &SimDisk) -> Vec<u64> {
        let hint = CommitHint::open(disk.attach(), Identity::default());
        hint.committed_entries().iter().map(|last| last.index.0).collect()
    }

    #[test]
    fn hint_survives_kill_and_alternates_slots() {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        assert_eq!(committed_indexes(&disk), []);
        write_hints(&disk, 5..=7);
        disk.kill();
        assert_eq!(committed_indexes(&disk), [7, 6]);
        write_hints(&disk, 8..=8);
        assert_eq!(committed_indexes(&disk), [8, 7]);
    }

    #[test]
    fn newest_stamp_survives_in_any_order_of_jobs() {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        let open = || CommitHint::open(disk.attach(), Identity::default());

        for run in [1, 2, 3] {
            let hint = open();
            let [older, newer] = [0, run].map(|byte| hint.stamp_job(id(7), [byte; STAMP_BYTES]));
            newer().and_then(|()| older()).unwrap();
            disk.kill();
            assert_eq!(open().stamp(), Some((id(7), [run; STAMP_BYTES])));
        }
        assert_eq!(committed_indexes(&disk), [7]);
    }

    #[test]
    fn hint_after_power_cut_is_older_or_absent() {
        for seed in 0..200 {
            let disk = SimDisk::new(seed, SimDisk::inline_runner());
            write_hints(&disk, 1..=9);
            disk.power_cut();
            let committed_indexes = committed_indexes(&disk);
            assert!(
                committed_indexes.iter().all(|index| (1..=9).contains(index)),
                "{committed_indexes:?}"
            );
        }
    }

    #[test]
    fn corrupt_or_foreign_slot_is_ignored() {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        write_hints(&disk, 5..=6);
        let other = Identity { cluster: [1; 16], ..Identity::default() };
        assert_eq!(CommitHint::open(disk.attach(), other).committed_entries(), []);
        for byte in 0..COMMIT_BYTES {
            disk.flip(FILE_NAME, byte, 1);
            assert_eq!(committed_indexes(&disk), [6], "byte {byte}");
            disk.flip(FILE_NAME, byte, 1);
        }
    }

    #[test]
    fn only_one_hint_job_is_in_flight() {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        let hint = CommitHint::open(disk.attach(), Identity::default());
        let job = hint.job(id(1)).expect("no job in flight");
        assert!(hint.job(id(2)).is_none());
        drop(job);
        assert!(hint.job(id(2)).is_some());
        disk.set_capacity(0);
        hint.job(id(3)).expect("the last was dropped")().expect("it always succeeds");
        assert_eq!(committed_indexes(&disk), []);
    }
}
