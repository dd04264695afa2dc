//! The file `committed`, which stores three facts that the log cannot record about itself.
//!
//! - The *sync point*: the position up to which the log was durable after its last sync. Without
//!   it, a log whose end was lost to corruption would look intact, or like a log with a torn tail.
//!   A file of Holm 0.1.1 lacks it.
//! - The last entry known to be committed, for a [`CommitHint`](crate::CommitHint).
//! - A *stamp*: the caller's description of its state at a committed entry.
//!
//! The file is written without fsync, so it survives a process crash. After a power failure the
//! file may hold older values, which are still true.
//!
//! Each of the file's two slots holds all records; see `docs/internals/wal-format.md`. The
//! records have separate writers, each of which alternates between the slots.

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::log::format::{Identity, POSITION_MAX, salt};
use crate::log::segment::creation_error;
use bytes::{Buf, BufMut, Bytes};
use crc32fast::Hasher;
use holm_raft_core::{EntryId, HardState, Incarnation, Index, MemberId, NodeId, Term};
use std::io::{self, ErrorKind};
use std::sync::Arc;

pub(super) const FILE_NAME: &str = "committed";
/// The distance between the two slots. The slots are in separate sectors and are written
/// alternately, so a power failure corrupts at most one.
const SLOT_BYTES: u64 = 512;
const FILE_BYTES: u64 = 2 * SLOT_BYTES;
const COMMIT_MAGIC: [u8; 8] = *b"HOLMCOMM";
const SYNC_MAGIC: [u8; 8] = *b"HOLMSYNC";
const STAMP_MAGIC: [u8; 8] = *b"HOLMSTMP";
/// The format version of all records.
const VERSION: u32 = 1;
/// The size of a record's magic, version and checksum.
const PREFIX_BYTES: usize = 16;
const CHECKSUM_OFFSET: usize = 12;
pub(super) const COMMIT_BYTES: usize = 32;
const SYNC_BYTES: usize = 128;
const STAMP_OFFSET: usize = COMMIT_BYTES + SYNC_BYTES;
const STAMP_RECORD_BYTES: usize = 104;
/// The size of the caller's part of a stamp.
pub(crate) const STAMP_BYTES: usize = 64;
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

#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    /// Rises with each write, because an entry may be stamped again.
    pub(crate) number: u64,
    pub(crate) entry: EntryId,
    pub(crate) data: [u8; STAMP_BYTES],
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

        let used_bytes = STAMP_OFFSET + STAMP_RECORD_BYTES;
        let slot = |offset| file.copy(offset, used_bytes).map_err(Error::io("reading", FILE_NAME));
        Ok(Self { bytes: [slot(0)?, slot(SLOT_BYTES)?] })
    }

    /// Returns the identity of the log, taken from the first intact sync point.
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.bytes.iter().find_map(|slot| decode_sync_point(slot)).map(|(identity, _)| identity)
    }

    /// Whether a sync point shows that a log has held an entry or a term.
    pub(crate) fn proves_data(&self) -> bool {
        let mut points = self.bytes.iter().filter_map(|slot| decode_sync_point(slot));
        points.any(|(_, point)| point.last != EntryId::ZERO || point.hard_state.term > Term(0))
    }

    /// Returns a writer that first replaces the older sync point.
    pub(crate) fn sync_point_writer(&self, identity: Identity) -> SlotWriter {
        let [first, second] = self.hints(&identity);
        let next_offset = if first.recency() > second.recency() { SLOT_BYTES } else { 0 };
        SlotWriter { identity, file: None, next_offset }
    }

    /// Returns a writer that first replaces the older committed entry.
    pub(super) fn commit_writer(&self, identity: Identity) -> SlotWriter {
        let [first, second] = self.hints(&identity);
        let next_offset = if first.committed > second.committed { SLOT_BYTES } else { 0 };
        SlotWriter { identity, file: None, next_offset }
    }

    /// Returns the newest stamp, and a writer that first replaces the other one.
    pub(super) fn stamp(&self, identity: Identity) -> (Option<Stamp>, SlotWriter) {
        let [first, second] = self.bytes.each_ref().map(|slot| decode_stamp(slot, &identity));
        let is_first_newer = first.map(|it| it.number) > second.map(|it| it.number);
        let (newest, next_offset) = if is_first_newer { (first, SLOT_BYTES) } else { (second, 0) };
        (newest, SlotWriter { identity, file: None, next_offset })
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

    /// Returns the committed entry of each slot that has one, newest first.
    pub(super) fn committed(&self, identity: &Identity) -> Vec<EntryId> {
        let mut entries = self.hints(identity).map(|hint| hint.committed).to_vec();
        entries.retain(|last| *last != EntryId::ZERO);
        entries.sort_unstable_by_key(|last| std::cmp::Reverse(*last));
        entries
    }
}

impl Hint {
    /// A sort key that orders sync points from older to newer. A salvage may update `lost` without
    /// advancing the synced position, so `lost` breaks ties.
    fn recency(&self) -> Option<(u64, EntryId)> {
        self.sync_point.map(|point| (point.position, point.lost))
    }

    /// The last entry of the log before its latest salvage; zero if the log was never salvaged.
    pub(crate) fn lost(&self) -> EntryId {
        self.sync_point.unwrap_or_default().lost
    }
}

/// Writes one of the records, into each slot in turn.
pub(crate) struct SlotWriter {
    identity: Identity,
    /// Opened by the first write.
    file: Option<Arc<dyn File>>,
    /// The offset of the slot with the older record.
    next_offset: u64,
}

impl SlotWriter {
    /// Records the last committed entry, without fsync.
    pub(super) fn write_commit(&mut self, disk: &dyn Disk, last: EntryId) -> io::Result<()> {
        self.write(disk, 0, &encode_commit(last, &self.identity))
    }

    /// Records a stamp, without fsync.
    pub(super) fn write_stamp(&mut self, disk: &dyn Disk, stamp: &Stamp) -> io::Result<()> {
        self.write(disk, STAMP_OFFSET as u64, &encode_stamp(stamp, &self.identity))
    }

    /// Records the sync point, without fsync.
    pub(super) fn write_sync_point(
        &mut self,
        disk: &dyn Disk,
        point: &SyncPoint,
    ) -> io::Result<()> {
        self.write(disk, COMMIT_BYTES as u64, &encode_sync_point(point, &self.identity))
    }

    /// Durably records the sync point in both slots.
    pub(crate) fn persist(&mut self, disk: &dyn Disk, point: &SyncPoint) -> Result<(), Error> {
        let mut write = || {
            self.write_sync_point(disk, point)?;
            self.write_sync_point(disk, point)?;

            self.file.as_ref().expect("just written").sync()?;
            disk.sync_directory()
        };
        let result = write();

        // A failed sync may drop the cached page, and with it the only copy of a vote.
        if result.is_err() {
            let _ = self.write_sync_point(disk, point);
        }
        result.map_err(Error::io("writing", FILE_NAME))
    }

    /// Makes the next write open the file again, and so notice a new hard link.
    pub(super) fn reopen(&mut self) {
        self.file = None;
    }

    /// Passes a record to the kernel, for `offset` within the next slot.
    fn write(&mut self, disk: &dyn Disk, offset: u64, record: &[u8]) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(open_or_create(disk)?),
        };

        file.write(self.next_offset + offset, &[record])?;
        file.hand_over()?;
        self.next_offset = SLOT_BYTES - self.next_offset;
        Ok(())
    }
}

/// Opens the file, or creates it if it is missing or has the wrong size.
fn open_or_create(disk: &dyn Disk) -> io::Result<Arc<dyn File>> {
    match disk.open(FILE_NAME) {
        Ok(file) if file.len() == FILE_BYTES => return Ok(file),
        Ok(_) => disk.remove(FILE_NAME)?,
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    disk.create(FILE_NAME, FILE_BYTES)
}

/// Creates the file for a new log. The caller must sync the directory.
pub(super) fn create_empty(disk: &dyn Disk) -> Result<(), Error> {
    // The records of an earlier log must not be taken for those of the new one.
    match disk.remove(FILE_NAME) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        result => {
            result
                .and_then(|()| disk.sync_directory())
                .map_err(Error::io("removing", FILE_NAME))?;
        }
    }

    let result = disk.create(FILE_NAME, FILE_BYTES);
    result.map(drop).map_err(|source| creation_error(FILE_NAME, FILE_BYTES, source))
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

fn encode_stamp(Stamp { number, entry, data }: &Stamp, identity: &Identity) -> Vec<u8> {
    let words = [entry.index.0, entry.term.0, *number];
    encode_record(STAMP_MAGIC, salt(identity, SEQUENCE), data, &words)
}

fn decode_stamp(slot: &[u8], identity: &Identity) -> Option<Stamp> {
    let bytes = slot.get(STAMP_OFFSET..STAMP_OFFSET + STAMP_RECORD_BYTES)?;
    let (data, mut rest) = bytes[PREFIX_BYTES..].split_first_chunk()?;
    let stamp = Stamp { data: *data, entry: read_entry_id(&mut rest), number: rest.get_u64_le() };
    // Re-encoding verifies the magic, the version and the checksum.
    (encode_stamp(&stamp, identity) == bytes).then_some(stamp)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64) -> EntryId {
        EntryId::new(Term(3), Index(index))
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
        let point =
            SyncPoint { position: 4096, hard_state, last: id(10), lost, configuration: Index(5) };
        let identity = Identity { cluster: [7; 16], member };
        let slot = [encode_commit(id(9), &identity), encode_sync_point(&point, &identity)].concat();
        assert_eq!(
            slot.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
            golden.concat()
        );
    }
}
