//! `Footer`: an index of a sealed segment, stored in a separate file, which lets the log open
//! without reading the segment. A footer is written once its segment is durable. If the footer is
//! missing or corrupt, the segment is read instead.

use crate::disk::Disk;
use crate::log::format::{
    CRC_BYTES, Checkpoint, Header, PREAMBLE_BYTES, STATE_BODY_BYTES, VERSION, decode_checkpoint,
    encode_checkpoint, seeded_crc, u32_at, u64_at,
};
use crate::log::segment::Segment;
use crate::log::table::{EntryTable, Location};
use holm_raft_core::{EntryId, Index, Term};
use std::io;

const MAGIC: [u8; 8] = *b"HOLMFOO\0";
/// The size of the fixed part of a footer, which precedes the lists.
const FIXED_BYTES: usize = field::CHECKPOINT + STATE_BODY_BYTES;
/// The size of an entry's location: its offset and its length.
const LOCATION_BYTES: usize = 8;
/// The size of the ID of a term's first entry.
const TERM_START_BYTES: usize = 16;
/// The size of a configuration entry's index.
const INDEX_BYTES: usize = 8;

/// The byte offsets of the fields in the fixed part, which starts with `MAGIC`.
mod field {
    /// The CRC covers all later bytes of the footer.
    pub(super) const CRC: usize = 8;
    pub(super) const VERSION: usize = 12;
    pub(super) const SEQUENCE: usize = 16;
    pub(super) const USED: usize = 20;
    pub(super) const LOCATION_COUNT: usize = 24;
    pub(super) const TERM_COUNT: usize = 28;
    pub(super) const CONFIGURATION_COUNT: usize = 32;
    pub(super) const HAS_VOTE: usize = 36;
    pub(super) const BASE: usize = 40;
    pub(super) const HIGHEST_INDEX: usize = 48;
    pub(super) const FIRST: usize = 56;
    pub(super) const CHECKPOINT: usize = 64;
}

/// An index of a sealed segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) sequence: u32,
    pub(crate) base: u64,
    pub(crate) used: usize,
    /// The highest entry index that was ever written to the segment.
    pub(crate) highest_index: Index,
    /// The log's state at the end of the segment.
    pub(crate) state: Checkpoint,
    /// The first index whose entry is not in an earlier segment.
    pub(crate) first: Index,
    /// The locations of the entries from `first` on.
    pub(crate) locations: Vec<Location>,
    /// The first entry of each term, among the entries from `first` on.
    pub(crate) terms: Vec<EntryId>,
    /// The indexes of the configuration entries from `first` on.
    pub(crate) configurations: Vec<Index>,
}

impl Footer {
    /// Builds the footer of `segment`: an index of its entries, which lets the log open without
    /// reading the segment. `segment` must be the last segment in `table`.
    pub(crate) fn build(segment: &Segment, table: &EntryTable) -> Self {
        let (first, locations) = table.locations_in(segment.sequence);

        // Find the first entry of each term within this segment. A term that began in an earlier
        // segment counts as beginning at `first`.
        let clamp_to_first = |id: EntryId| EntryId::new(id.term, id.index.max(first));
        let mut terms: Vec<EntryId> = Vec::new();
        for id in table.terms().map(clamp_to_first) {
            // Both terms were clamped to `first`, so the previous term has no entry in this
            // segment.
            if terms.last().is_some_and(|last| last.index == id.index) {
                terms.pop();
            }
            terms.push(id);
        }
        if locations.is_empty() {
            terms.clear();
        }

        Self {
            sequence: segment.sequence,
            base: segment.base,
            used: segment.used,
            highest_index: segment.highest_index,
            state: table.state(),
            first,
            locations,
            terms,
            configurations: table.configurations().filter(|index| *index >= first).collect(),
        }
    }

    /// Encodes a footer, the index file of a full segment. `salt` is the segment's checksum salt. A
    /// fixed part is followed by three lists: entry locations (8 bytes each), the first entry of
    /// each term (16 bytes each), and configuration indexes (8 bytes each).
    pub(crate) fn encode(&self, salt: u32) -> Vec<u8> {
        let list_bytes = LOCATION_BYTES * self.locations.len()
            + TERM_START_BYTES * self.terms.len()
            + INDEX_BYTES * self.configurations.len();
        let mut out = Vec::with_capacity(FIXED_BYTES + list_bytes);

        out.extend_from_slice(&MAGIC);
        // A placeholder for the CRC, which covers all later bytes.
        out.extend_from_slice(&[0; CRC_BYTES]);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        let to_u32 = |len: usize| u32::try_from(len).expect("bounded by the segment");
        for number in [
            to_u32(self.used),
            to_u32(self.locations.len()),
            to_u32(self.terms.len()),
            to_u32(self.configurations.len()),
            u32::from(self.state.hard_state.vote.is_some()),
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.base, self.highest_index.0, self.first.0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        encode_checkpoint(&self.state, &mut out);
        debug_assert_eq!(out.len(), FIXED_BYTES);

        for location in &self.locations {
            out.extend_from_slice(&location.offset.to_le_bytes());
            out.extend_from_slice(&location.length.to_le_bytes());
        }
        for term_start in &self.terms {
            out.extend_from_slice(&term_start.term.0.to_le_bytes());
            out.extend_from_slice(&term_start.index.0.to_le_bytes());
        }
        for index in &self.configurations {
            out.extend_from_slice(&index.0.to_le_bytes());
        }

        let crc = seeded_crc(&out[field::CRC + CRC_BYTES..], salt);
        out[field::CRC..][..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Returns whether the footer can describe a segment of `segment_bytes`. A highest index that
    /// is too low would let the log remove a segment whose entries are still in use.
    pub(crate) fn is_plausible(&self, segment_bytes: usize) -> bool {
        (PREAMBLE_BYTES..=segment_bytes).contains(&self.used)
            && (self.locations.is_empty() || self.highest_index >= self.state.last)
    }

    /// Decodes a footer, the index file of a full segment. Returns `None` unless the footer is
    /// intact and belongs to the segment with this header.
    pub(crate) fn decode(bytes: &[u8], header: &Header) -> Option<Self> {
        let (fixed, lists) = bytes.split_at_checked(FIXED_BYTES)?;
        let is_intact = fixed.starts_with(&MAGIC)
            && u32_at(fixed, field::CRC)
                == seeded_crc(&bytes[field::CRC + CRC_BYTES..], header.salt())
            && u32_at(fixed, field::VERSION) == VERSION;
        let sequence = u32_at(fixed, field::SEQUENCE);
        let base = u64_at(fixed, field::BASE);
        if !is_intact || sequence != header.sequence || base != header.base {
            return None;
        }

        // The three lists must fill the rest of the file exactly.
        let usize_at = |offset| usize::try_from(u32_at(fixed, offset)).ok();
        let location_bytes = usize_at(field::LOCATION_COUNT)?.checked_mul(LOCATION_BYTES)?;
        let term_bytes = usize_at(field::TERM_COUNT)?.checked_mul(TERM_START_BYTES)?;
        let configuration_bytes = usize_at(field::CONFIGURATION_COUNT)?.checked_mul(INDEX_BYTES)?;
        let (locations, lists) = lists.split_at_checked(location_bytes)?;
        let (terms, configurations) = lists.split_at_checked(term_bytes)?;
        if configurations.len() != configuration_bytes {
            return None;
        }

        let decode_location = |field_bytes: &[u8]| Location {
            segment: sequence,
            offset: u32_at(field_bytes, 0),
            length: u32_at(field_bytes, size_of::<u32>()),
        };
        let decode_term_start = |field_bytes: &[u8]| {
            EntryId::new(Term(u64_at(field_bytes, 0)), Index(u64_at(field_bytes, size_of::<u64>())))
        };
        Some(Self {
            sequence,
            base,
            used: usize_at(field::USED)?,
            highest_index: Index(u64_at(fixed, field::HIGHEST_INDEX)),
            state: decode_checkpoint(fixed[field::HAS_VOTE], &fixed[field::CHECKPOINT..]),
            first: Index(u64_at(fixed, field::FIRST)),
            locations: locations.chunks_exact(LOCATION_BYTES).map(decode_location).collect(),
            terms: terms.chunks_exact(TERM_START_BYTES).map(decode_term_start).collect(),
            configurations: configurations
                .chunks_exact(INDEX_BYTES)
                .map(|field_bytes| Index(u64_at(field_bytes, 0)))
                .collect(),
        })
    }

    /// Reads the footer of the segment with this header, if an intact footer exists. `buffer` is
    /// scratch space that is reused across footers.
    pub(crate) fn read(disk: &dyn Disk, header: &Header, buffer: &mut Vec<u8>) -> Option<Self> {
        let file = disk.open(&footer_name(header.sequence)).ok()?;
        let len = usize::try_from(file.len()).ok()?;
        if buffer.len() < len {
            buffer.resize(len, 0);
        }

        let bytes = &mut buffer[..len];
        file.copy_to(0, bytes).ok()?;
        Self::decode(bytes, header)
    }
}

/// Whether the log writes footers, and if so, the encoded footers whose segments are not durable
/// yet, by segment number.
#[derive(Default)]
pub(crate) enum Footers {
    #[default]
    Disabled,
    Enabled(Vec<(u32, Vec<u8>)>),
}

impl Footers {
    /// Builds and queues the footer of a full segment, if footers are enabled.
    pub(crate) fn queue_for(&mut self, segment: &Segment, table: &EntryTable) {
        if let Self::Enabled(pending) = self {
            let bytes = Footer::build(segment, table).encode(segment.salt);
            pending.push((segment.sequence, bytes));
        }
    }

    /// Removes and returns the queued footers whose segments are durable. `is_durable` returns
    /// `None` for a segment that no longer exists, whose footer is discarded.
    pub(crate) fn take_ready(
        &mut self,
        is_durable: impl Fn(u32) -> Option<bool>,
    ) -> Vec<(u32, Vec<u8>)> {
        let Self::Enabled(pending) = self else { return Vec::new() };
        pending.retain(|(sequence, _)| is_durable(*sequence).is_some());

        let ready = |(sequence, _): &mut (u32, Vec<u8>)| is_durable(*sequence) == Some(true);
        pending.extract_if(.., ready).collect()
    }
}

/// Writes and syncs the footer file of a segment, replacing any existing footer.
pub(crate) fn write(disk: &dyn Disk, sequence: u32, bytes: &[u8]) -> io::Result<()> {
    let name = footer_name(sequence);
    remove(disk, sequence)?;
    let file = disk.create(&name, u64::try_from(bytes.len()).unwrap_or(u64::MAX))?;
    file.write(0, &[bytes])?;
    file.sync()
}

/// Removes a segment's footer, if there is one.
pub(crate) fn remove(disk: &dyn Disk, sequence: u32) -> io::Result<()> {
    match disk.remove(&footer_name(sequence)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn footer_name(sequence: u32) -> String {
    format!("footer-{sequence:08x}.wal")
}

/// Parses the segment number from a footer's file name; `None` for other names.
pub(crate) fn footer_sequence(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("footer-")?.strip_suffix(".wal")?;
    let sequence = u32::from_str_radix(digits, 16).ok()?;
    (footer_name(sequence) == name).then_some(sequence)
}
