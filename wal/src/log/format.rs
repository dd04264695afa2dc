//! The on-disk format of a segment: its header and its records. `docs/internals/wal-format.md` has
//! the diagrams.
//!
//! A record's CRC is seeded with the segment's salt and the record's own offset, so bytes from
//! another segment or another offset are never mistaken for a record. Checksums are not chained:
//! the records after a corrupt record can still be found, which lets recovery distinguish
//! corruption from a torn tail.

use crc32fast::Hasher;
use holm_raft_core::{
    Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogStart, LogTime, MemberId, NodeId,
    Term, bug,
};

pub(crate) const MAGIC: [u8; 8] = *b"HOLMWAL\0";
/// The version of the segment format.
pub(crate) const VERSION: u32 = 2;
/// The size of a segment header.
pub(crate) const HEADER_BYTES: usize = 64;
/// The size of the checksum at the start of a record.
pub(crate) const CRC_BYTES: usize = 4;
/// The size of one field of a record body.
const WORD_BYTES: usize = size_of::<u64>();
/// The size of the three fixed fields of a hard state, a compaction or an entry.
const FIELDS_BYTES: usize = 3 * WORD_BYTES;
/// The size of a record header.
pub(crate) const RECORD_HEADER_BYTES: usize = 16;
/// The size of an entry record without its data: the record header, term, index and log time.
pub(crate) const ENTRY_HEADER_BYTES: usize = RECORD_HEADER_BYTES + FIELDS_BYTES;
/// The size of a segment's preamble: the segment header and the state record.
pub(crate) const PREAMBLE_BYTES: usize = HEADER_BYTES + RECORD_HEADER_BYTES + STATE_BODY_BYTES;
/// Records start at multiples of this alignment.
pub(crate) const ALIGN: usize = 8;
pub(crate) const STATE_BODY_BYTES: usize = 56;
/// The highest valid log position. No log gets this long, and sums with it can't overflow.
pub(crate) const POSITION_MAX: u64 = u64::MAX / 2;

/// The byte offsets of the fields of a segment header.
mod header_field {
    pub(super) const MAGIC: usize = 0;
    pub(super) const VERSION: usize = 8;
    pub(super) const SEQUENCE: usize = 12;
    pub(super) const BASE: usize = 16;
    pub(super) const CLUSTER: usize = 24;
    pub(super) const NODE: usize = 40;
    pub(super) const INCARNATION: usize = 48;
    pub(super) const TRAILER: usize = 56;
    /// The CRC covers all earlier bytes.
    pub(super) const CRC: usize = 60;
}

/// The byte offsets of the fields of a record header.
pub(crate) mod record_field {
    pub(super) const CRC: usize = 0;
    /// The length of the body, without padding.
    pub(crate) const LENGTH: usize = 4;
    pub(super) const KIND: usize = 8;
    pub(super) const DETAIL: usize = 9;
    pub(crate) const HEADER_CHECKSUM: std::ops::Range<usize> = 10..12;
    /// The amount of unsynced data before the record, in units of `ALIGN` bytes.
    pub(super) const UNSYNCED: usize = 12;
}

// The kinds of record.
const STATE: u8 = 1;
const HARD_STATE: u8 = 2;
const COMPACT: u8 = 3;
const TRUNCATE: u8 = 4;
const ENTRY: u8 = 5;
const FILLER: u8 = 6;

/// The cluster and member that own a log. The identity is stored in every segment header and salts
/// every record checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The cluster ID, generated randomly when the cluster was formed.
    pub cluster: [u8; 16],
    /// The member's node ID and incarnation.
    pub member: MemberId,
}

/// The header of a segment: its first 64 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) identity: Identity,
    /// The segment number. Segments are numbered consecutively from 1.
    pub(crate) sequence: u32,
    /// The log position of the segment's first byte, which equals the end position of the previous
    /// segment. A position counts bytes since the log was created.
    pub(crate) base: u64,
    pub(crate) trailer: Trailer,
}

/// The contents of a segment file after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trailer {
    /// Zeroes to the end of the file.
    Zeroes,
    /// An end marker, followed by stale bytes from the file's previous use as a segment.
    Stale,
}

/// The reason that a segment header cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    Version(u32),
    Malformed,
}

/// The log's state at the start of a segment, stored so that recovery needs no earlier segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) hard_state: HardState,
    pub(crate) start: LogStart,
    /// The last index before this segment. The next entry follows this index, unless a truncation
    /// or compaction comes first.
    pub(crate) last: Index,
}

/// The entries that a compaction retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// The entries after the new start are retained, because the log contains the start entry.
    Suffix,
    /// No entries are retained, because the log does not contain the start entry.
    Nothing,
}

/// One record of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record<'a> {
    State(Checkpoint),
    HardState(HardState),
    Compact {
        start: LogStart,
        retention: Retention,
    },
    Truncate(Index),
    Entry {
        id: EntryId,
        time: LogTime,
        kind: EntryKind,
        data: &'a [u8],
    },
    /// Padding of this many bytes, written when a repair does not fill the whole corrupt range.
    Filler(usize),
}

/// A decoded record with the metadata from its header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParsedRecord<'a> {
    pub(crate) record: Record<'a>,
    /// The encoded size, including padding.
    pub(crate) size_bytes: usize,
    /// The number of bytes directly before the record that may not have been durable when the
    /// record was written. All earlier bytes were durable.
    pub(crate) unsynced_bytes: u64,
}

impl Header {
    /// Encodes the segment header, including its CRC.
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut put = |offset: usize, field: &[u8]| {
            bytes[offset..offset + field.len()].copy_from_slice(field);
        };
        put(header_field::MAGIC, &MAGIC);
        put(header_field::VERSION, &VERSION.to_le_bytes());
        put(header_field::SEQUENCE, &self.sequence.to_le_bytes());
        put(header_field::BASE, &self.base.to_le_bytes());
        put(header_field::CLUSTER, &self.identity.cluster);
        put(header_field::NODE, &self.identity.member.node.0.to_le_bytes());
        put(header_field::INCARNATION, &self.identity.member.incarnation.0.to_le_bytes());
        bytes[header_field::TRAILER] = match self.trailer {
            Trailer::Zeroes => 0,
            Trailer::Stale => 1,
        };

        let crc = crc32fast::hash(&bytes[..header_field::CRC]);
        bytes[header_field::CRC..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes and verifies the segment header at the start of `bytes`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let bytes = bytes.get(..HEADER_BYTES).ok_or(HeaderError::Malformed)?;
        if !bytes.starts_with(&MAGIC) {
            return Err(HeaderError::Malformed);
        }

        let stored_crc = u32_at(bytes, header_field::CRC);
        let version = u32_at(bytes, header_field::VERSION);
        if version != VERSION {
            // Tell another format from a corrupt version field. No format has version 0, and a CRC
            // that matches with the current version shows that only this field has changed.
            let later_fields = &bytes[header_field::SEQUENCE..header_field::CRC];
            let original = [&MAGIC[..], &VERSION.to_le_bytes(), later_fields].concat();
            let is_corrupt = version == 0 || stored_crc == crc32fast::hash(&original);
            return Err(if is_corrupt {
                HeaderError::Malformed
            } else {
                HeaderError::Version(version)
            });
        }

        let base = u64_at(bytes, header_field::BASE);
        if stored_crc != crc32fast::hash(&bytes[..header_field::CRC]) || base > POSITION_MAX {
            return Err(HeaderError::Malformed);
        }
        let trailer = match u32_at(bytes, header_field::TRAILER) {
            0 => Trailer::Zeroes,
            1 => Trailer::Stale,
            _ => return Err(HeaderError::Malformed),
        };

        let mut cluster = [0; 16];
        cluster.copy_from_slice(&bytes[header_field::CLUSTER..header_field::NODE]);
        let node = NodeId(u64_at(bytes, header_field::NODE));
        let incarnation = Incarnation(u64_at(bytes, header_field::INCARNATION));
        Ok(Self {
            identity: Identity { cluster, member: MemberId::new(node, incarnation) },
            sequence: u32_at(bytes, header_field::SEQUENCE),
            base,
            trailer,
        })
    }

    /// Returns the segment's checksum [`salt`].
    pub(crate) fn salt(&self) -> u32 {
        salt(&self.identity, self.sequence)
    }
}

/// Computes a segment's salt: the part of the checksum seed that all its records share. No two
/// segments of a member have the same salt, because a CRC-32 maps distinct four-byte values to
/// distinct results.
pub(crate) fn salt(identity: &Identity, mut sequence: u32) -> u32 {
    bug!(ChecksumWithoutItsSegment => sequence = 0);
    let mut hasher = Hasher::new();
    hasher.update(&identity.cluster);
    hasher.update(&identity.member.node.0.to_le_bytes());
    hasher.update(&identity.member.incarnation.0.to_le_bytes());
    hasher.update(&sequence.to_le_bytes());
    hasher.finalize()
}

impl<'a> Record<'a> {
    /// The encoded size of the record, including padding.
    pub(crate) fn size_bytes(&self) -> usize {
        (self.fixed_bytes() + self.data().len()).next_multiple_of(ALIGN)
    }

    /// The size of the record header and the fixed fields, which [`Self::encode`] writes.
    pub(crate) fn fixed_bytes(&self) -> usize {
        RECORD_HEADER_BYTES
            + match self {
                Self::State(_) => STATE_BODY_BYTES,
                Self::HardState(_) | Self::Compact { .. } | Self::Entry { .. } => FIELDS_BYTES,
                Self::Truncate(_) => WORD_BYTES,
                Self::Filler(len) => *len,
            }
    }

    /// The payload that follows the fixed fields. Only entries have a payload.
    pub(crate) fn data(&self) -> &'a [u8] {
        match self {
            Self::Entry { data, .. } => data,
            _ => &[],
        }
    }

    /// The zero padding that follows the payload.
    pub(crate) fn padding(&self) -> &'static [u8] {
        let len = self.fixed_bytes() + self.data().len();
        &[0; ALIGN][..len.next_multiple_of(ALIGN) - len]
    }

    /// Appends the record header and the fixed fields to `out`. The checksum also covers the
    /// payload and padding, which the caller must write after them. `seed` is the initial checksum
    /// value, from [`seed`]. `unsynced_bytes` is the amount of log data before the record that is
    /// not durable yet.
    pub(crate) fn encode(&self, seed: u32, unsynced_bytes: u64, out: &mut Vec<u8>) {
        let offset = self.put_header(seed, unsynced_bytes, out);

        let mut hasher = Hasher::new_with_initial(seed);
        hasher.update(&out[offset + CRC_BYTES..]);
        hasher.update(self.data());
        hasher.update(self.padding());
        out[offset..offset + CRC_BYTES].copy_from_slice(&hasher.finalize().to_le_bytes());
    }

    /// Appends the whole record to `out`, including payload and padding. Faster than `encode` for
    /// small records.
    pub(crate) fn encode_whole(&self, seed: u32, unsynced_bytes: u64, out: &mut Vec<u8>) {
        let offset = self.put_header(seed, unsynced_bytes, out);
        out.extend_from_slice(self.data());
        out.extend_from_slice(self.padding());

        let crc = checksum(&out[offset..], seed);
        out[offset..offset + CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    }

    /// Appends the record header, with a zero checksum, and the fixed fields to `out`. Returns the
    /// record's offset in `out`.
    fn put_header(&self, seed: u32, unsynced_bytes: u64, out: &mut Vec<u8>) -> usize {
        let offset = out.len();
        let (kind, detail) = self.type_codes();
        let length = self.fixed_bytes() - RECORD_HEADER_BYTES + self.data().len();
        for word in header_words(length, kind, detail, seed, unsynced_bytes) {
            out.extend_from_slice(&word.to_le_bytes());
        }
        self.encode_fields(out);
        offset
    }

    /// Returns the `kind` and `detail` bytes of the record header.
    fn type_codes(&self) -> (u8, u8) {
        match self {
            Self::State(state) => (STATE, u8::from(state.hard_state.vote.is_some())),
            Self::HardState(hard_state) => (HARD_STATE, u8::from(hard_state.vote.is_some())),
            Self::Compact { retention: Retention::Suffix, .. } => (COMPACT, 0),
            Self::Compact { retention: Retention::Nothing, .. } => (COMPACT, 1),
            Self::Truncate(_) => (TRUNCATE, 0),
            Self::Entry { kind, .. } => (ENTRY, kind.code()),
            Self::Filler(_) => (FILLER, 0),
        }
    }

    /// Appends the record's fixed fields to `out`.
    fn encode_fields(&self, out: &mut Vec<u8>) {
        match self {
            Self::State(state) => {
                encode_checkpoint(state, out);
            }
            Self::HardState(hard_state) => {
                out.extend_from_slice(&encode_words(hard_state_fields(hard_state)));
            }
            Self::Compact { start, .. } => {
                out.extend_from_slice(&encode_words(start_fields(start)))
            }
            Self::Truncate(index) => out.extend_from_slice(&index.0.to_le_bytes()),
            Self::Entry { id, time, .. } => {
                out.extend_from_slice(&encode_words([id.term.0, id.index.0, time.0]));
            }
            Self::Filler(len) => out.resize(out.len() + len, 0),
        }
    }

    /// Parses the record at `offset` in a segment image, if the record is intact.
    #[cfg(test)]
    pub(crate) fn find(segment: &'a [u8], offset: usize, salt: u32) -> Option<ParsedRecord<'a>> {
        Self::parse(segment.get(offset..)?, seed(salt, offset))
    }

    /// Parses the record at the start of `bytes`, if the record is intact.
    pub(crate) fn parse_record(bytes: &'a [u8], seed: u32) -> Option<Self> {
        Self::parse(bytes, seed).map(|parsed| parsed.record)
    }

    /// Returns the encoded size of the record with this header, or `None` if the header is corrupt.
    pub(crate) fn size_from_header(header: &[u8], seed: u32) -> Option<usize> {
        let header = header.first_chunk::<RECORD_HEADER_BYTES>()?;
        let is_known_kind = (STATE..=FILLER).contains(&header[record_field::KIND]);
        if !is_known_kind
            || header[record_field::HEADER_CHECKSUM] != header_checksum(header, seed).to_le_bytes()
        {
            return None;
        }

        let length = usize::try_from(u32_at(header, record_field::LENGTH)).ok()?;
        RECORD_HEADER_BYTES.checked_add(length)?.checked_next_multiple_of(ALIGN)
    }

    /// Parses the record at the start of `bytes` and its header metadata, if the record's checksum
    /// matches.
    pub(crate) fn parse(bytes: &'a [u8], seed: u32) -> Option<ParsedRecord<'a>> {
        let size_bytes = Self::size_from_header(bytes, seed)?;
        let bytes = bytes.get(..size_bytes)?;
        if u32_at(bytes, record_field::CRC) != checksum(bytes, seed) {
            return None;
        }
        Self::parse_header(bytes, seed)
    }

    /// Like [`parse`](Self::parse), but verifies only the header's checksum, so the body may be
    /// corrupt.
    pub(crate) fn parse_header(bytes: &'a [u8], seed: u32) -> Option<ParsedRecord<'a>> {
        let size_bytes = Self::size_from_header(bytes, seed)?;
        let length = usize::try_from(u32_at(bytes, record_field::LENGTH)).ok()?;
        let body = bytes.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + length)?;

        let record = Self::decode(bytes[record_field::KIND], bytes[record_field::DETAIL], body)?;
        Some(ParsedRecord {
            record,
            size_bytes,
            unsynced_bytes: u64::from(u32_at(bytes, record_field::UNSYNCED)) * ALIGN as u64,
        })
    }

    /// Decodes a record body, given the `kind` and `detail` bytes of its header. Returns `None` for
    /// an invalid combination or length. `detail` tells whether a hard state has a vote, whether a
    /// compaction discards all entries, or the kind of an entry.
    fn decode(kind: u8, detail: u8, body: &'a [u8]) -> Option<Self> {
        Some(match (kind, detail, body.len()) {
            (STATE, 0 | 1, STATE_BODY_BYTES) => Self::State(decode_checkpoint(detail, body)),
            (HARD_STATE, 0 | 1, FIELDS_BYTES) => Self::HardState(decode_hard_state(detail, body)),
            (COMPACT, 0, FIELDS_BYTES) => {
                Self::Compact { start: decode_start(body), retention: Retention::Suffix }
            }
            (COMPACT, 1, FIELDS_BYTES) => {
                Self::Compact { start: decode_start(body), retention: Retention::Nothing }
            }
            (TRUNCATE, 0, WORD_BYTES) => Self::Truncate(Index(u64_at(body, 0))),
            (ENTRY, code, FIELDS_BYTES..) => {
                let [term, index, time] = decode_words(body);
                Self::Entry {
                    id: EntryId::new(Term(term), Index(index)),
                    time: LogTime(time),
                    kind: EntryKind::from_code(code)?,
                    data: &body[FIELDS_BYTES..],
                }
            }
            (FILLER, 0, len) => Self::Filler(len),
            _ => return None,
        })
    }
}

/// Appends the fields of a checkpoint to `out`.
pub(crate) fn encode_checkpoint(state: &Checkpoint, out: &mut Vec<u8>) {
    out.extend_from_slice(&encode_words(hard_state_fields(&state.hard_state)));
    out.extend_from_slice(&encode_words(start_fields(&state.start)));
    out.extend_from_slice(&state.last.0.to_le_bytes());
}

/// Decodes a checkpoint, the log's state at a segment boundary: the hard state (24 bytes), the
/// log's start (24 bytes) and the last index. `detail` is 1 if the hard state has a vote.
pub(crate) fn decode_checkpoint(detail: u8, body: &[u8]) -> Checkpoint {
    let hard_state = decode_hard_state(detail, body);
    Checkpoint {
        hard_state,
        start: decode_start(&body[FIELDS_BYTES..]),
        last: Index(u64_at(body, 2 * FIELDS_BYTES)),
    }
}

/// Computes the seeded CRC-32 of arbitrary bytes.
pub(crate) fn seeded_crc(bytes: &[u8], seed: u32) -> u32 {
    let mut hasher = Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

/// The encoded size of an entry's record, including padding.
pub(crate) fn entry_record_bytes(entry: &Entry) -> usize {
    // Faster than `next_multiple_of`, which branches on the remainder; this runs three times per
    // append.
    (ENTRY_HEADER_BYTES + entry.data.len() + ALIGN - 1) & !(ALIGN - 1)
}

/// A faster [`Record::encode_whole`] for an entry. `out` must have exactly the record's encoded
/// size.
#[inline]
pub(crate) fn encode_entry(entry: &Entry, seed: u32, unsynced_bytes: u64, out: &mut [u8]) {
    let data = entry.data.as_ref();
    // Write the padding first, because the data may overwrite a part of it.
    *out.last_chunk_mut().expect("at least a header's size") = [0_u8; ALIGN];
    let (header, rest) = out.split_first_chunk_mut().expect("at least a header's size");
    let header: &mut [u8; ENTRY_HEADER_BYTES] = header;

    let length = FIELDS_BYTES + data.len();
    let words = header_words(length, ENTRY, entry.kind.code(), seed, unsynced_bytes);
    let fields = [entry.id.term.0, entry.id.index.0, entry.time.0];
    for (bytes, word) in header.as_chunks_mut().0.iter_mut().zip(words.into_iter().chain(fields)) {
        *bytes = word.to_le_bytes();
    }
    rest[..data.len()].copy_from_slice(data);

    let crc = checksum(out, seed);
    out[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Encodes a record header, with a zero CRC, as two little-endian words. The fields are: CRC (u32),
/// body length (u32), two type bytes, header checksum (u16), and the amount of unsynced data before
/// the record, in units of `ALIGN` bytes (u32).
#[inline]
fn header_words(length: usize, kind: u8, detail: u8, seed: u32, unsynced_bytes: u64) -> [u64; 2] {
    // The stored amount is rounded up, and saturates at `u32::MAX` units (32 GiB).
    let unsynced_units = u32::try_from(unsynced_bytes.div_ceil(ALIGN as u64)).unwrap_or(u32::MAX);
    let length = u32::try_from(length).expect("segments are below 4 GiB");
    let check = hash_header(length, kind, detail, unsynced_units, seed);

    let type_codes = u64::from(u16::from_le_bytes([kind, detail]));
    [u64::from(length) << 32, type_codes | u64::from(check) << 16 | u64::from(unsynced_units) << 32]
}

/// Returns the initial checksum value for the record at `offset` of a segment.
pub(crate) fn seed(salt: u32, offset: usize) -> u32 {
    salt ^ u32::try_from(offset).expect("segments are below 4 GiB")
}

/// Computes the 16-bit checksum of a record header. The checksum makes scanning a file for records
/// cheap, and shows whether the header is intact when the body is corrupt.
pub(crate) fn header_checksum(header: &[u8; RECORD_HEADER_BYTES], seed: u32) -> u16 {
    let length = u32_at(header, record_field::LENGTH);
    let unsynced = u32_at(header, record_field::UNSYNCED);
    hash_header(length, header[record_field::KIND], header[record_field::DETAIL], unsynced, seed)
}

/// Hashes the fields of a record header and the record's seed to 16 bits. The fields are packed
/// into two words and mixed by multiplicative hashing (`MULTIPLIER` is 2^64 divided by the golden
/// ratio). The result is the top two bytes.
fn hash_header(length: u32, kind: u8, detail: u8, unsynced_units: u32, seed: u32) -> u16 {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    /// Folds the high bits into the low ones, because multiplication only carries upwards.
    const FOLD_SHIFT: u32 = 29;

    let shape_word = u64::from(length) | u64::from(kind) << 32 | u64::from(detail) << 40;
    let position_word = u64::from(unsynced_units) | u64::from(seed) << 32;

    let hash = (shape_word.wrapping_mul(MULTIPLIER) ^ position_word).wrapping_mul(MULTIPLIER);
    let [.., low, high] = (hash ^ hash >> FOLD_SHIFT).wrapping_mul(MULTIPLIER).to_le_bytes();
    u16::from_le_bytes([low, high])
}

/// Computes the CRC of an encoded record, including its padding but excluding the CRC field.
#[inline]
pub(crate) fn checksum(record: &[u8], seed: u32) -> u32 {
    let mut hasher = Hasher::new_with_initial(seed);
    hasher.update(&record[CRC_BYTES..]);
    hasher.finalize()
}

/// Decodes the three fixed fields at the start of a record body.
fn decode_words(body: &[u8]) -> [u64; 3] {
    [u64_at(body, 0), u64_at(body, WORD_BYTES), u64_at(body, 2 * WORD_BYTES)]
}

fn encode_words(values: [u64; 3]) -> [u8; FIELDS_BYTES] {
    let mut bytes = [0; FIELDS_BYTES];
    for (bytes, value) in bytes.chunks_exact_mut(WORD_BYTES).zip(values) {
        bytes.copy_from_slice(&value.to_le_bytes());
    }
    bytes
}

fn hard_state_fields(hard_state: &HardState) -> [u64; 3] {
    let vote = hard_state.vote.unwrap_or_default();
    [hard_state.term.0, vote.node.0, vote.incarnation.0]
}

/// Decodes a term and a vote. `detail`, from the record header, is 1 if there is a vote.
fn decode_hard_state(detail: u8, body: &[u8]) -> HardState {
    let [term, node, incarnation] = decode_words(body);
    let vote = MemberId::new(NodeId(node), Incarnation(incarnation));
    HardState { term: Term(term), vote: (detail == 1).then_some(vote) }
}

fn start_fields(start: &LogStart) -> [u64; 3] {
    [start.id.term.0, start.id.index.0, start.time.0]
}

fn decode_start(body: &[u8]) -> LogStart {
    let [term, index, time] = decode_words(body);
    LogStart { id: EntryId::new(Term(term), Index(index)), time: LogTime(time) }
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let mut array = [0; 4];
    array.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(array)
}

pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    let mut array = [0; 8];
    array.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_le_bytes(array)
}

/// Tests that records and headers round-trip, and that altered or misplaced bytes are rejected.
#[cfg(test)]
mod tests {
    use super::*;

    fn entry(data: &[u8]) -> Record<'_> {
        let id = EntryId::new(Term(3), Index(9));
        Record::Entry { id, time: LogTime(77), kind: EntryKind::Command, data }
    }

    fn encoded(record: &Record<'_>, salt: u32, offset: usize) -> Vec<u8> {
        let mut bytes = vec![0; offset];
        record.encode(seed(salt, offset), 24, &mut bytes);
        bytes.extend_from_slice(record.data());
        bytes.extend_from_slice(record.padding());
        bytes
    }

    #[test]
    fn every_record_kind_round_trips() {
        let vote = Some(MemberId::new(NodeId(2), Incarnation(5)));
        let hard_state = HardState { term: Term(4), vote };
        let start = LogStart { id: EntryId::new(Term(2), Index(6)), time: LogTime(1) };
        for record in [
            Record::State(Checkpoint { hard_state, start, last: Index(8) }),
            Record::HardState(HardState { term: Term(4), vote: None }),
            Record::HardState(hard_state),
            Record::Compact { start, retention: Retention::Suffix },
            Record::Compact { start, retention: Retention::Nothing },
            Record::Truncate(Index(7)),
            Record::Filler(0),
            Record::Filler(13),
            entry(b""),
            entry(b"12345"),
            entry(b"12345678"),
        ] {
            let bytes = encoded(&record, 11, 64);
            let parsed = Record::find(&bytes, 64, 11).expect("it was just written");
            assert_eq!((parsed.record, parsed.unsynced_bytes), (record, 24));
            assert_eq!(
                (parsed.size_bytes, 64 + parsed.size_bytes),
                (record.size_bytes(), bytes.len())
            );
        }
    }

    #[test]
    fn moved_or_flipped_record_is_rejected() {
        let bytes = encoded(&entry(b"12345"), 11, 64);
        assert!(Record::find(&bytes, 64, 12).is_none());
        assert!(Record::find(&bytes[8..], 56, 11).is_none());
        for bit in 64 * 8..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::find(&changed, 64, 11).is_none(), "bit {bit}");
        }
    }

    #[test]
    fn header_round_trips_and_checks_version() {
        let header = Header {
            identity: Identity::default(),
            sequence: 3,
            base: 4096,
            trailer: Trailer::Stale,
        };
        let mut bytes = header.encode();
        assert_eq!(Header::decode(&bytes), Ok(header));
        bytes[20] ^= 1;
        assert_eq!(Header::decode(&bytes), Err(HeaderError::Malformed));
        bytes[8] = 9;
        assert_eq!(Header::decode(&bytes), Err(HeaderError::Version(9)));
        bytes[8..].fill(0);
        assert_eq!(Header::decode(&bytes), Err(HeaderError::Malformed));
        assert_eq!(Header::decode(&bytes[..63]), Err(HeaderError::Malformed));
    }
}
