//! The last entry known to be committed, in a small file beside the log: [`CommitNote`]. The log
//! does not record this. Without the file, a restarted member would show the state of its last
//! snapshot until there is a leader. `docs/wal-format.md` has the diagram.
//!
//! The file is written without a sync. It survives the process, and after a power cut it may name
//! an earlier entry, which is committed as well.

use crate::disk::{Disk, File, Job};
use crate::format::{Identity, salt};
use crc32fast::Hasher;
use holm_raft_core::{EntryId, Index, Term};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

const NAME: &str = "committed";
const MAGIC: [u8; 8] = *b"HOLMCOMM";
const VERSION: u32 = 1;
/// Two slots in separate sectors, written in turn, so that a power cut damages one at most.
const SLOT_BYTES: u64 = 512;
const USED_BYTES: usize = 32;
/// No segment has this number, so a slot is never taken for a record.
const SEQUENCE: u32 = 0;

/// The last entry that is known to be committed and durable on this disk.
pub struct CommitNote {
    disk: Arc<dyn Disk>,
    found: Vec<EntryId>,
    shared: Arc<NoteFile>,
}

struct NoteFile {
    salt: u32,
    slots: Mutex<NoteSlots>,
    /// Whether a job exists: one at a time.
    busy: AtomicBool,
}

struct NoteSlots {
    file: Option<Arc<dyn File>>,
    next: u64,
}

/// Allows the next job when it is dropped, even if its own job never ran.
struct Turn(Arc<NoteFile>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.busy.store(false, Ordering::Release);
    }
}

impl CommitNote {
    /// Reads the notes for the log with this identity. A missing or unreadable file counts as
    /// empty.
    #[must_use]
    pub fn open(disk: Arc<dyn Disk>, identity: Identity) -> Self {
        let salt = salt(&identity, SEQUENCE);
        let file = disk.open(NAME).ok().filter(|file| file.len() == 2 * SLOT_BYTES);
        let mut found = Vec::new();
        for at in [0, SLOT_BYTES] {
            let bytes = file.as_ref().and_then(|file| file.copy(at, USED_BYTES).ok());
            found.extend(bytes.and_then(|bytes| decode(&bytes, salt)).map(|last| (last, at)));
        }
        found.sort_unstable_by_key(|(last, _)| std::cmp::Reverse(last.index));
        let next = found.first().map_or(0, |(_, at)| SLOT_BYTES - at);
        let slots = Mutex::new(NoteSlots { file, next });
        let shared = Arc::new(NoteFile { salt, slots, busy: AtomicBool::new(false) });
        Self { disk, found: found.into_iter().map(|(last, _)| last).collect(), shared }
    }

    /// The notes from before this start, newest first. Ignore an entry that the log does not hold.
    #[must_use]
    pub fn found(&self) -> &[EntryId] {
        &self.found
    }

    /// A job for [`Disk::run`] that notes this entry as committed. It must be durable here. `None`
    /// while there is another such job: try again later. The job always succeeds: if it can't write
    /// the note, the one before it stays.
    #[must_use]
    pub fn job(&self, last: EntryId) -> Option<Job> {
        if self.shared.busy.swap(true, Ordering::Acquire) {
            return None;
        }
        let (disk, turn) = (Arc::clone(&self.disk), Turn(Arc::clone(&self.shared)));
        Some(Box::new(move || {
            let _ = turn.0.write(&*disk, last);
            Ok(())
        }))
    }
}

impl NoteFile {
    fn write(&self, disk: &dyn Disk, last: EntryId) -> io::Result<()> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let file = match slots.file.take() {
            Some(file) => file,
            None => {
                // An existing file has the wrong size or could not be opened.
                let _ = disk.remove(NAME);
                disk.create(NAME, 2 * SLOT_BYTES)?
            }
        };
        let written = file.write(slots.next, &[&encode(last, self.salt)]);
        let written = written.and_then(|()| file.hand_over());
        slots.file = Some(file);
        written?;
        slots.next = SLOT_BYTES - slots.next;
        Ok(())
    }
}

fn encode(last: EntryId, salt: u32) -> [u8; USED_BYTES] {
    let mut bytes = [0; USED_BYTES];
    bytes[0..8].copy_from_slice(&MAGIC);
    bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    bytes[16..24].copy_from_slice(&last.index.0.to_le_bytes());
    bytes[24..32].copy_from_slice(&last.term.0.to_le_bytes());
    let sum = checksum(&bytes, salt);
    bytes[12..16].copy_from_slice(&sum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8], salt: u32) -> Option<EntryId> {
    let number = |at: usize| bytes.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
    let last = EntryId::new(Term(number(24)?), Index(number(16)?));
    (encode(last, salt) == bytes).then_some(last)
}

/// The checksum of index and term.
fn checksum(bytes: &[u8; USED_BYTES], salt: u32) -> u32 {
    let mut hasher = Hasher::new_with_initial(salt);
    hasher.update(&bytes[16..]);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    fn id(index: u64) -> EntryId {
        EntryId::new(Term(3), Index(index))
    }

    fn note(disk: &SimDisk, numbers: std::ops::RangeInclusive<u64>) {
        let note = CommitNote::open(disk.attach(), Identity::default());
        for number in numbers {
            note.job(id(number)).expect("none is under way")().expect("it always succeeds");
        }
    }

    fn found(disk: &SimDisk) -> Vec<u64> {
        let note = CommitNote::open(disk.attach(), Identity::default());
        note.found().iter().map(|last| last.index.0).collect()
    }

    #[test]
    fn a_killed_process_leaves_the_last_note_and_a_restart_writes_over_the_older_one() {
        let disk = SimDisk::new(1, SimDisk::at_once());
        assert_eq!(found(&disk), []);
        note(&disk, 5..=7);
        disk.kill();
        assert_eq!(found(&disk), [7, 6]);
        note(&disk, 8..=8);
        assert_eq!(found(&disk), [8, 7]);
    }

    #[test]
    fn after_a_power_cut_a_note_is_an_earlier_one_or_none() {
        for seed in 0..200 {
            let disk = SimDisk::new(seed, SimDisk::at_once());
            note(&disk, 1..=9);
            disk.power_cut();
            let found = found(&disk);
            assert!(found.iter().all(|index| (1..=9).contains(index)), "{found:?}");
        }
    }

    #[test]
    fn what_rots_or_is_of_another_member_says_nothing() {
        let disk = SimDisk::new(1, SimDisk::at_once());
        note(&disk, 5..=6);
        let other = Identity { cluster: [1; 16], ..Identity::default() };
        assert_eq!(CommitNote::open(disk.attach(), other).found(), []);
        for byte in 0..USED_BYTES {
            disk.flip(NAME, byte, 1);
            assert_eq!(found(&disk), [6], "byte {byte}");
            disk.flip(NAME, byte, 1);
        }
    }

    #[test]
    fn one_job_is_under_way_at_a_time_and_one_that_is_dropped_ends() {
        let disk = SimDisk::new(1, SimDisk::at_once());
        let note = CommitNote::open(disk.attach(), Identity::default());
        let job = note.job(id(1)).expect("none is under way");
        assert!(note.job(id(2)).is_none());
        drop(job);
        assert!(note.job(id(2)).is_some());
        disk.set_capacity(0);
        note.job(id(3)).expect("the last was dropped")().expect("it always succeeds");
        assert_eq!(found(&disk), []);
    }
}
