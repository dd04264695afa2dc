//! [`CommitHint`]: a small file next to the log that stores two facts the log cannot record about
//! itself.
//!
//! - The last entry known to be committed. Without this hint, a restarted member would serve the
//!   state of its last snapshot until a leader is elected.
//! - The *sync point*: the position up to which the log was durable after its last sync. Without
//!   the sync point, a log whose end was lost to corruption would look intact, or like a log with a
//!   torn tail.
//!
//! The file is written without fsync, so it survives a process crash. After a power failure the
//! file may hold older values, which are still true.
//!
//! The hint file is named `committed`. It has two slots that are written alternately, each with the
//! committed entry and the sync point; see `docs/internals/wal-format.md`. The sync point is
//! optional for [compatibility](crate::compat).

use crate::disk::{Disk, File, Job};
use crate::error::Error;
use crate::log::Wal;
use crate::log::format::{Identity, POSITION_MAX, salt};
use bytes::{Buf, BufMut, Bytes};
use crc32fast::Hasher;
use holm_raft_core::{EntryId, HardState, Incarnation, Index, MemberId, NodeId, Stored, Term};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// A file next to the log that records the last entry known to be committed and locally durable,
/// and the *sync point*: the position up to which the log is durable.
///
/// If a program syncs its log through [`begin_sync`](Self::begin_sync), [`Wal::open`] detects the
/// loss of any synced record, and [`Salvage`](crate::Salvage) can rebuild such a log.
///
/// The file is written without fsync. After a power failure it may be missing or outdated, but it
/// is never wrong.
pub struct CommitHint {
    committed_entries: Vec<EntryId>,
    /// The last entry of the log before its latest salvage; zero if the log was never salvaged.
    lost: EntryId,
    shared: Arc<HintFile>,
}

struct HintFile {
    disk: Arc<dyn Disk>,
    identity: Identity,
    writer: Mutex<Writer>,
    /// Whether a job that writes the commit index is in flight. At most one such job exists at a
    /// time.
    busy: AtomicBool,
}

struct Writer {
    file: Option<Arc<dyn File>>,
    /// The offset of the older slot, which is overwritten next.
    next_offset: u64,
    hint: Hint,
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
    /// Reads the commit hint of the log with this identity. A missing or unreadable file is treated
    /// as empty.
    #[must_use]
    pub fn open(disk: Arc<dyn Disk>, identity: Identity) -> Self {
        let slots = Slots::read(&*disk).unwrap_or_default();
        Self::from_slots(disk, identity, slots)
    }

    /// Reads the commit hint file of a log that was just opened or created, and records in it that
    /// the log is durable up to its current end.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read. The error is not ignored, because the file may
    /// hold the only record that a salvage has lost entries.
    pub fn for_wal(wal: &Wal) -> Result<Self, Error> {
        let hint = Self::from_slots(Arc::clone(&wal.disk), wal.identity, Slots::read(&*wal.disk)?);
        let point = hint.sync_point(wal);
        // A failed write is harmless, because the previous hint remains true.
        let _ = hint.shared.update(|hint| hint.sync_point = Some(point));
        Ok(hint)
    }

    /// Builds the commit hint for the log with this identity from the slots that were read from
    /// disk.
    pub(crate) fn from_slots(disk: Arc<dyn Disk>, identity: Identity, slots: Slots) -> Self {
        let hint = slots.newest(&identity);
        let next_offset = slots.older_offset(&identity);
        let committed_entries = slots.committed(&identity);

        let writer = Mutex::new(Writer { file: slots.file, next_offset, hint });
        let shared = Arc::new(HintFile { disk, identity, writer, busy: AtomicBool::new(false) });
        Self { committed_entries, lost: hint.lost(), shared }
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

    /// Adds the committed entries and the last lost entry to the initial state of a Raft core.
    pub fn restore(&self, stored: &mut Stored) {
        stored.committed.extend(&self.committed_entries);
        stored.lost = self.lost;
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
            let _ = busy_guard.file.update(|hint| hint.committed = hint.committed.max(last));
            Ok(())
        }))
    }

    /// Like [`Wal::begin_sync`], but after a successful sync the job also writes the sync point to
    /// the hint file. The sync point is therefore written before any of the synced entries is
    /// acknowledged.
    #[must_use = "nothing is durable until finish_sync receives the job's result"]
    pub fn begin_sync(&self, wal: &mut Wal) -> Option<Job> {
        let sync = wal.begin_sync()?.into_job();
        let point = self.sync_point(wal);
        let shared = Arc::clone(&self.shared);

        Some(Box::new(move || {
            sync()?;
            // A failed write is harmless, because the previous hint remains true.
            let _ = shared.update(|hint| hint.sync_point = Some(point));
            Ok(())
        }))
    }

    /// Returns the sync point to record once everything written to `wal` so far is durable: the
    /// log's end position and its state at that position.
    fn sync_point(&self, wal: &Wal) -> SyncPoint {
        SyncPoint {
            position: wal.end(),
            hard_state: wal.hard_state(),
            last: wal.last(),
            lost: self.lost,
            configuration: wal.table.configurations().last().unwrap_or_default(),
        }
    }

    /// Durably records `point`, the log's synced position and state: writes it into both slots of
    /// the hint file, and syncs the file and the directory.
    pub(crate) fn persist(&self, point: SyncPoint) -> Result<(), Error> {
        let write = || {
            self.shared.update(|hint| hint.sync_point = Some(point))?;
            // Each `update` writes one slot, so an update without a change copies the value to the
            // other slot.
            self.shared.update(|_| ())?.sync()?;
            self.shared.disk.sync_directory()
        };
        write().map_err(Error::io("writing", FILE_NAME))
    }
}

impl HintFile {
    /// Applies `change` to the hint and writes the result over the older slot, creating the file if
    /// necessary. Returns the file, so that the caller can sync it.
    fn update(&self, change: impl FnOnce(&mut Hint)) -> io::Result<Arc<dyn File>> {
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut writer.hint);

        let file = match &writer.file {
            Some(file) => Arc::clone(file),
            None => {
                // If a file exists, it has the wrong size or could not be opened.
                let _ = self.disk.remove(FILE_NAME);
                Arc::clone(writer.file.insert(self.disk.create(FILE_NAME, FILE_BYTES)?))
            }
        };

        file.write(writer.next_offset, &[&writer.hint.encode(&self.identity)])?;
        // Flush to the kernel without fsync, then switch to the other slot.
        file.hand_over()?;
        writer.next_offset = SLOT_BYTES - writer.next_offset;
        Ok(file)
    }
}

const FILE_NAME: &str = "committed";
/// The distance between the two slots. The slots are in separate sectors and are written
/// alternately, so a power failure corrupts at most one.
const SLOT_BYTES: u64 = 512;
const FILE_BYTES: u64 = 2 * SLOT_BYTES;
const COMMIT_MAGIC: [u8; 8] = *b"HOLMCOMM";
const SYNC_MAGIC: [u8; 8] = *b"HOLMSYNC";
/// The format version of the commit record and the sync point record.
const VERSION: u32 = 1;
/// The size of a record's magic, version and checksum.
const PREFIX_BYTES: usize = 16;
const CHECKSUM_OFFSET: usize = 12;
const COMMIT_BYTES: usize = 32;
const SYNC_BYTES: usize = 128;
/// The value that replaces the segment number in the checksum salt of the commit record. Segment
/// numbers start at 1, so a commit record is never mistaken for a log record.
const SEQUENCE: u32 = 0;

/// The state of a log after a sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncPoint {
    /// The position up to which the log is durable. Unlike the last index, the position never
    /// decreases.
    pub(crate) position: u64,
    pub(crate) hard_state: HardState,
    pub(crate) last: EntryId,
    /// The last entry of the log before its latest salvage.
    pub(crate) lost: EntryId,
    /// The index of the last configuration entry in the log; 0 if there is none.
    pub(crate) configuration: Index,
}

/// The content of a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hint {
    pub(crate) committed: EntryId,
    pub(crate) sync_point: Option<SyncPoint>,
}

/// The raw contents of the commit hint file, read before the log's identity is known.
#[derive(Default)]
pub(crate) struct Slots {
    file: Option<Arc<dyn File>>,
    bytes: [Bytes; 2],
}

impl Slots {
    /// Reads both slots. A missing file, or a file of the wrong size, is treated as empty.
    pub(crate) fn read(disk: &dyn Disk) -> Result<Self, Error> {
        let file = match disk.open(FILE_NAME) {
            Ok(file) if file.len() == FILE_BYTES => file,
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::io("opening", FILE_NAME)(error));
            }
            _ => return Ok(Self::default()),
        };

        let slot = |offset| {
            file.copy(offset, COMMIT_BYTES + SYNC_BYTES).map_err(Error::io("reading", FILE_NAME))
        };
        Ok(Self { bytes: [slot(0)?, slot(SLOT_BYTES)?], file: Some(file) })
    }

    /// Returns the identity of the log, taken from the first intact sync point.
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.bytes.iter().find_map(|slot| decode_sync_point(slot)).map(|(identity, _)| identity)
    }

    /// Decodes both slots. A record that is corrupt or belongs to another log is treated as absent.
    fn hints(&self, identity: &Identity) -> [Hint; 2] {
        self.bytes.each_ref().map(|slot| Hint {
            committed: decode_commit(slot, identity).unwrap_or_default(),
            sync_point: decode_sync_point(slot)
                .filter(|(owner, _)| owner == identity)
                .map(|(_, point)| point),
        })
    }

    /// Merges the two slots of the hint file into the newest committed entry and the newest sync
    /// point.
    pub(crate) fn newest(&self, identity: &Identity) -> Hint {
        let [first, second] = self.hints(identity);
        let newer = std::cmp::max_by_key(first, second, Hint::recency);
        Hint { committed: first.committed.max(second.committed), ..newer }
    }

    /// The offset of the slot to write next.
    fn older_offset(&self, identity: &Identity) -> u64 {
        let [first, second] = self.hints(identity);
        if first.recency() > second.recency() { SLOT_BYTES } else { 0 }
    }

    /// Returns the committed entry of each slot that has one, newest first.
    fn committed(&self, identity: &Identity) -> Vec<EntryId> {
        let mut entries = self.hints(identity).map(|hint| hint.committed).to_vec();
        entries.retain(|last| *last != EntryId::ZERO);
        entries.sort_unstable_by_key(|last| std::cmp::Reverse(*last));
        entries
    }
}

impl Hint {
    /// A sort key that orders hints from older to newer. A salvage may update `lost` without
    /// advancing the synced position, so `lost` breaks ties.
    fn recency(&self) -> (Option<(u64, EntryId)>, EntryId) {
        (self.sync_point.map(|point| (point.position, point.lost)), self.committed)
    }

    /// The last entry of the log before its latest salvage; zero if the log was never salvaged.
    pub(crate) fn lost(&self) -> EntryId {
        self.sync_point.unwrap_or_default().lost
    }

    /// Encodes a slot: the commit record, followed by the sync point record if there is one.
    fn encode(&self, identity: &Identity) -> Vec<u8> {
        let mut slot = encode_commit(self.committed, identity);
        if let Some(point) = &self.sync_point {
            slot.extend(encode_sync_point(point, identity));
        }
        slot
    }
}

/// Encodes a record: magic, version, the checksum of the body, and the body, which consists of
/// `prefix` and `words`. `seed` is the initial value of the checksum.
fn encode_record(magic: [u8; 8], seed: u32, prefix: &[u8], words: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(COMMIT_BYTES + SYNC_BYTES);
    bytes.put_slice(&magic);
    bytes.put_u32_le(VERSION);
    // A placeholder for the checksum.
    bytes.put_u32_le(0);
    bytes.put_slice(prefix);
    for word in words {
        bytes.extend_from_slice(&word.to_le_bytes());
    }

    let mut hasher = Hasher::new_with_initial(seed);
    hasher.update(&bytes[PREFIX_BYTES..]);
    bytes[CHECKSUM_OFFSET..PREFIX_BYTES].copy_from_slice(&hasher.finalize().to_le_bytes());
    bytes
}

fn encode_commit(last: EntryId, identity: &Identity) -> Vec<u8> {
    encode_record(COMMIT_MAGIC, salt(identity, SEQUENCE), &[], &[last.index.0, last.term.0])
}

fn decode_commit(slot: &[u8], identity: &Identity) -> Option<EntryId> {
    let bytes = slot.get(..COMMIT_BYTES)?;
    let last = read_entry_id(&mut &bytes[PREFIX_BYTES..]);
    // Re-encoding verifies the magic, the version and the checksum.
    (encode_commit(last, identity) == bytes).then_some(last)
}

/// Encodes the sync point record of the commit hint file: the log's identity, the position up to
/// which the log is durable, and the log's state there. `lost` is the last entry before the log's
/// latest salvage.
fn encode_sync_point(point: &SyncPoint, identity: &Identity) -> Vec<u8> {
    let SyncPoint { position, hard_state: HardState { term, vote }, last, lost, configuration } =
        *point;
    let member = identity.member;
    let candidate = vote.unwrap_or_default();
    let words: [&[u64]; 3] = [
        &[member.node.0, member.incarnation.0, position],
        &[term.0, u64::from(vote.is_some()), candidate.node.0, candidate.incarnation.0],
        &[last.index.0, last.term.0, lost.index.0, lost.term.0, configuration.0],
    ];

    // The checksum seed is 0: unlike the commit record, this record contains the identity itself.
    encode_record(SYNC_MAGIC, 0, &identity.cluster, &words.concat())
}

/// Decodes the sync point of a slot and the identity of its log. Returns `None` if the record is
/// absent or corrupt.
fn decode_sync_point(slot: &[u8]) -> Option<(Identity, SyncPoint)> {
    let bytes = slot.get(COMMIT_BYTES..COMMIT_BYTES + SYNC_BYTES)?;
    let (cluster, mut rest) = bytes[PREFIX_BYTES..].split_first_chunk()?;
    let identity = Identity { cluster: *cluster, member: read_member(&mut rest) };
    let position = rest.get_u64_le();

    let term = Term(rest.get_u64_le());
    let has_vote = rest.get_u64_le() == 1;
    let candidate = read_member(&mut rest);
    let hard_state = HardState { term, vote: has_vote.then_some(candidate) };

    let last = read_entry_id(&mut rest);
    let lost = read_entry_id(&mut rest);
    let configuration = Index(rest.get_u64_le());
    let point = SyncPoint { position, hard_state, last, lost, configuration };

    // Re-encoding verifies the magic, the version and the checksum.
    (position <= POSITION_MAX && encode_sync_point(&point, &identity) == bytes)
        .then_some((identity, point))
}

fn read_member(bytes: &mut &[u8]) -> MemberId {
    MemberId::new(NodeId(bytes.get_u64_le()), Incarnation(bytes.get_u64_le()))
}

fn read_entry_id(bytes: &mut &[u8]) -> EntryId {
    let index = Index(bytes.get_u64_le());
    EntryId::new(Term(bytes.get_u64_le()), index)
}

/// Tests of the commit hint's format and commit index. `fuzzing/corruption.rs` tests the sync
/// point.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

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

    #[test]
    fn slot_v1_matches_golden_bytes() {
        let golden = [
            "484f4c4d434f4d4d01000000fc7c11ff09000000000000000300000000000000484f4c4d53594e43",
            "010000000517afd70707070707070707070707070707070701000000000000000200000000000000",
            "00100000000000000300000000000000010000000000000001000000000000000200000000000000",
            "0a000000000000000300000000000000060000000000000002000000000000000500000000000000",
        ];
        let member = MemberId::new(NodeId(1), Incarnation(2));
        let hard_state = HardState { term: Term(3), vote: Some(member) };
        let lost = EntryId::new(Term(2), Index(6));
        let sync_point = Some(SyncPoint {
            position: 4096,
            hard_state,
            last: id(10),
            lost,
            configuration: Index(5),
        });
        let slot =
            Hint { committed: id(9), sync_point }.encode(&Identity { cluster: [7; 16], member });
        assert_eq!(
            slot.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
            golden.concat()
        );
    }
}
