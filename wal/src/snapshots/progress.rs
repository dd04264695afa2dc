//! How much of an arriving snapshot is stored: `ProgressFile`, a small file with two slots. They
//! are in separate sectors and written in turn, so that a crash damages one at most.
//! `docs/wal-format.md` has the diagram.

use crate::disk::{Disk, File};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{EntryId, Index, SnapshotId, Term};
use std::io;
use std::sync::Arc;

/// There is one transfer at a time, so there is one such file.
pub(super) const NAME: &str = "receiving.progress";

const MAGIC: [u8; 8] = *b"HOLMRECV";
const VERSION: u32 = 1;
/// The distance between the slots: a sector, which is written completely or not at all.
const SLOT_BYTES: u64 = 512;
const FILE_BYTES: u64 = 2 * SLOT_BYTES;
/// The used part of a slot.
const USED_BYTES: usize = 64;

/// The file with its two slots.
pub(super) struct ProgressFile {
    file: Arc<dyn File>,
    /// The offset for the next write: that of the older slot.
    next: u64,
}

/// A slot: how much of a snapshot is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) id: SnapshotId,
    /// How many bytes, from the first on.
    pub(super) stored: u64,
    /// Their checksum.
    pub(super) sum: u32,
}

impl ProgressFile {
    /// Makes the file, with two empty slots. Its name is durable when the directory is synced.
    pub(super) fn create(disk: &dyn Disk) -> io::Result<Self> {
        Ok(Self { file: disk.create(NAME, FILE_BYTES)?, next: 0 })
    }

    /// The file and its intact slots, each with its offset.
    pub(super) fn open(disk: &dyn Disk) -> io::Result<(Self, Vec<(u64, Slot)>)> {
        let file = disk.open(NAME)?;
        if file.len() != FILE_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut slots = Vec::new();
        for at in [0, SLOT_BYTES] {
            slots.extend(decode(file.copy(at, USED_BYTES)?).map(|slot| (at, slot)));
        }
        Ok((Self { file, next: 0 }, slots))
    }

    /// Writes a slot durably.
    pub(super) fn write(&mut self, slot: &Slot) -> io::Result<()> {
        self.file.write(self.next, &[&encode(slot)])?;
        self.file.sync()?;
        self.next = SLOT_BYTES - self.next;
        Ok(())
    }

    /// Continues from the slot that was found at `at`, and writes it over the other one too. It may
    /// be in the page cache only, after a failed sync or a killed process. And the other slot may
    /// claim more, which was found to be wrong: it must not seem right later, when more bytes are
    /// written but not durable yet.
    pub(super) fn go_on_from(&mut self, at: u64, slot: &Slot) -> io::Result<()> {
        self.next = SLOT_BYTES - at;
        self.write(slot)
    }
}

fn encode(slot: &Slot) -> Bytes {
    let mut body = BytesMut::with_capacity(USED_BYTES - 16);
    body.put_u64_le(slot.id.last.index.0);
    body.put_u64_le(slot.id.last.term.0);
    body.put_u64_le(slot.id.length);
    body.put_u64_le(slot.stored);
    body.put_u32_le(slot.id.checksum);
    body.put_u32_le(slot.sum);
    body.put_u64_le(0);
    let mut bytes = BytesMut::with_capacity(USED_BYTES);
    bytes.put_slice(&MAGIC);
    bytes.put_u32_le(VERSION);
    bytes.put_u32_le(crc32fast::hash(&body));
    bytes.put_slice(&body);
    bytes.freeze()
}

fn decode(mut bytes: Bytes) -> Option<Slot> {
    if bytes.split_to(MAGIC.len())[..] != MAGIC || bytes.get_u32_le() != VERSION {
        return None;
    }
    if bytes.get_u32_le() != crc32fast::hash(&bytes) {
        return None;
    }
    let index = Index(bytes.get_u64_le());
    let term = Term(bytes.get_u64_le());
    let length = bytes.get_u64_le();
    let stored = bytes.get_u64_le();
    let checksum = bytes.get_u32_le();
    let sum = bytes.get_u32_le();
    let id = SnapshotId { last: EntryId::new(term, index), length, checksum };
    (bytes.get_u64_le() == 0).then_some(Slot { id, stored, sum })
}
