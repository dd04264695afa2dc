//! The format of the file `committed`: two slots, each with a commit record and a sync point.
//! `docs/wal-format.md` has the diagram. Version 0.1.1 reads and writes only the commit record.

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::format::{Identity, salt};
use bytes::{Buf, BufMut, Bytes};
use crc32fast::Hasher;
use holm_raft_core::{EntryId, HardState, Incarnation, Index, MemberId, NodeId, Term};
use std::io::ErrorKind;
use std::sync::Arc;

pub(super) const NAME: &str = "committed";
/// Two slots in separate sectors, written in turn, so that a power cut corrupts one at most.
pub(super) const SLOT_BYTES: u64 = 512;
const COMMIT_MAGIC: [u8; 8] = *b"HOLMCOMM";
const SYNC_MAGIC: [u8; 8] = *b"HOLMSYNC";
/// The version of both records.
const VERSION: u32 = 1;
/// Magic, version and checksum.
const PREFIX_BYTES: usize = 16;
pub(super) const COMMIT_BYTES: usize = 32;
const SYNC_BYTES: usize = 128;
/// No segment has this number, so a slot is never taken for a record.
const SEQUENCE: u32 = 0;

/// The state of a log after a sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncPoint {
    /// The position up to which the log is durable. It never falls, unlike the last entry.
    pub(crate) position: u64,
    pub(crate) hard_state: HardState,
    pub(crate) last: EntryId,
    /// The last entry that the log had when it was last salvaged.
    pub(crate) lost: EntryId,
    /// The index of the last configuration entry in the log; 0 if there is none.
    pub(crate) configuration: Index,
}

/// The content of a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Note {
    pub(crate) committed: EntryId,
    pub(crate) sync_point: Option<SyncPoint>,
}

/// The file as it was read, before the log's identity is known.
#[derive(Default)]
pub(crate) struct Slots {
    pub(super) file: Option<Arc<dyn File>>,
    bytes: [Bytes; 2],
}

impl Slots {
    /// A missing file, or one of another size, counts as empty.
    pub(crate) fn read(disk: &dyn Disk) -> Result<Self, Error> {
        let file = match disk.open(NAME) {
            Ok(file) if file.len() == 2 * SLOT_BYTES => file,
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::io("opening", NAME)(error));
            }
            _ => return Ok(Self::default()),
        };
        let slot =
            |at| file.copy(at, COMMIT_BYTES + SYNC_BYTES).map_err(Error::io("reading", NAME));
        Ok(Self { bytes: [slot(0)?, slot(SLOT_BYTES)?], file: Some(file) })
    }

    /// The log that the sync point belongs to.
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.bytes.iter().find_map(|slot| decode_sync_point(slot)).map(|(identity, _)| identity)
    }

    fn notes(&self, identity: &Identity) -> [Note; 2] {
        self.bytes.each_ref().map(|slot| Note {
            committed: decode_commit(slot, identity).unwrap_or_default(),
            sync_point: decode_sync_point(slot)
                .filter(|(owner, _)| owner == identity)
                .map(|(_, point)| point),
        })
    }

    /// The newest facts of both slots.
    pub(crate) fn newest(&self, identity: &Identity) -> Note {
        let [first, second] = self.notes(identity);
        let newer = std::cmp::max_by_key(first, second, Note::age);
        Note { committed: first.committed.max(second.committed), ..newer }
    }

    /// The offset of the slot to write next.
    pub(super) fn older_offset(&self, identity: &Identity) -> u64 {
        let [first, second] = self.notes(identity);
        if first.age() > second.age() { SLOT_BYTES } else { 0 }
    }

    /// The committed entries of both slots, newest first.
    pub(super) fn committed(&self, identity: &Identity) -> Vec<EntryId> {
        let mut found = self.notes(identity).map(|note| note.committed).to_vec();
        found.retain(|last| *last != EntryId::ZERO);
        found.sort_unstable_by_key(|last| std::cmp::Reverse(*last));
        found
    }
}

impl Note {
    /// Orders notes from older to newer.
    fn age(&self) -> (Option<(u64, EntryId)>, EntryId) {
        (self.sync_point.map(|point| (point.position, point.lost)), self.committed)
    }

    pub(crate) fn lost(&self) -> EntryId {
        self.sync_point.unwrap_or_default().lost
    }

    pub(super) fn encode(&self, identity: &Identity) -> Vec<u8> {
        let mut slot = encode_commit(self.committed, identity);
        if let Some(point) = &self.sync_point {
            slot.extend(encode_sync_point(point, identity));
        }
        slot
    }
}

/// Magic, version, the checksum of the rest, and the rest: `head` and `words`.
fn record(magic: [u8; 8], seed: u32, head: &[u8], words: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(COMMIT_BYTES + SYNC_BYTES);
    bytes.put_slice(&magic);
    bytes.put_u32_le(VERSION);
    bytes.put_u32_le(0);
    bytes.put_slice(head);
    words.iter().for_each(|word| bytes.put_u64_le(*word));
    let mut hasher = Hasher::new_with_initial(seed);
    hasher.update(&bytes[PREFIX_BYTES..]);
    bytes[12..PREFIX_BYTES].copy_from_slice(&hasher.finalize().to_le_bytes());
    bytes
}

fn encode_commit(last: EntryId, identity: &Identity) -> Vec<u8> {
    record(COMMIT_MAGIC, salt(identity, SEQUENCE), &[], &[last.index.0, last.term.0])
}

fn decode_commit(slot: &[u8], identity: &Identity) -> Option<EntryId> {
    let bytes = slot.get(..COMMIT_BYTES)?;
    let last = take_id(&mut &bytes[PREFIX_BYTES..]);
    (encode_commit(last, identity) == bytes).then_some(last)
}

fn encode_sync_point(point: &SyncPoint, identity: &Identity) -> Vec<u8> {
    let SyncPoint { position, hard_state: HardState { term, vote }, last, lost, configuration } =
        *point;
    let (member, candidate) = (identity.member, vote.unwrap_or_default());
    let words: [&[u64]; 3] = [
        &[member.node.0, member.incarnation.0, position],
        &[term.0, u64::from(vote.is_some()), candidate.node.0, candidate.incarnation.0],
        &[last.index.0, last.term.0, lost.index.0, lost.term.0, configuration.0],
    ];
    record(SYNC_MAGIC, 0, &identity.cluster, &words.concat())
}

fn decode_sync_point(slot: &[u8]) -> Option<(Identity, SyncPoint)> {
    let bytes = slot.get(COMMIT_BYTES..COMMIT_BYTES + SYNC_BYTES)?;
    let (cluster, mut rest) = bytes[PREFIX_BYTES..].split_first_chunk()?;
    let identity = Identity { cluster: *cluster, member: take_member(&mut rest) };
    let (position, term) = (rest.get_u64_le(), Term(rest.get_u64_le()));
    let (has_vote, candidate) = (rest.get_u64_le() == 1, take_member(&mut rest));
    let hard_state = HardState { term, vote: has_vote.then_some(candidate) };
    let (last, lost) = (take_id(&mut rest), take_id(&mut rest));
    let configuration = Index(rest.get_u64_le());
    let point = SyncPoint { position, hard_state, last, lost, configuration };
    (encode_sync_point(&point, &identity) == bytes).then_some((identity, point))
}

fn take_member(bytes: &mut &[u8]) -> MemberId {
    MemberId::new(NodeId(bytes.get_u64_le()), Incarnation(bytes.get_u64_le()))
}

fn take_id(bytes: &mut &[u8]) -> EntryId {
    let index = Index(bytes.get_u64_le());
    EntryId::new(Term(bytes.get_u64_le()), index)
}
