//! In-place repair of a corrupt log with entries from peers. `Repair` identifies the corrupt
//! entries, and accepts only replacements that are verified to be the original entries. If the
//! corruption may cover a hard state, repair is impossible, and the member is treated as if its
//! disk were lost.

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::log::Wal;
use crate::log::append::entry_record;
use crate::log::format::{
    ALIGN, CRC_BYTES, Checkpoint, HEADER_BYTES, Header, Identity, ParsedRecord,
    RECORD_HEADER_BYTES, Record, seed,
};
use crate::log::segment::{Segment, segment_name, segment_sequence};
use crate::log::table::EntryTable;
use crate::recovery::replay::{Replay, ReplayMode};
use crate::recovery::scan::Scanner;
use holm_raft_core::{Entry, EntryId, HardState, Index, Term};
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// A plan to repair one corrupt range of a log in place, returned by [`Wal::plan_repair`].
///
/// Fetch the [`missing`](Self::missing) entries from a peer, and pass them to [`fill`](Self::fill).
pub struct Repair {
    identity: Identity,
    file: Arc<dyn File>,
    segment: String,
    salt: u32,
    bytes: Range<usize>,
    /// The last intact entry before the corruption.
    prev_entry: EntryId,
    missing: RangeInclusive<Index>,
    /// The highest term that an entry in the corrupt range can have.
    term_max: Term,
    evidence: Evidence,
    /// The hard state to rewrite, if the corrupt range may have held a hard state record.
    hard_state: Option<HardState>,
}

/// The surviving evidence about the corrupt entries.
enum Evidence {
    /// The record headers are intact. The number and lengths of the entries are therefore known,
    /// and a replacement can be checked against the surviving checksum or body of its record.
    Headers(Vec<SurvivingHeader>),
    /// The entries before and after the range have this term. Within one term, an index identifies
    /// a unique entry.
    Term(Term),
    Nothing,
}

/// The intact header of a corrupt record.
struct SurvivingHeader {
    /// The term may be corrupt. The index is derived from the record's position in the log.
    id: EntryId,
    offset: usize,
    size_bytes: usize,
    unsynced_bytes: u64,
}

/// The evidence that replacement entries are the originals, for [`Repair::fill`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The entries must match the remains of the corrupt records, or the term that the range is
    /// known to have. Any member may provide such entries.
    Same,
    /// The current leader reports the entries as committed, and names the entry that precedes them.
    Committed {
        /// The entry that directly precedes the replacements in the leader's log.
        before: EntryId,
    },
}

impl Wal {
    /// Plans the repair of the first corruption that makes [`open`](Self::open) fail. Returns
    /// `None` if the log is not corrupt. Call this again after each repair, because there may be
    /// more corruption.
    ///
    /// # Errors
    /// [`Error::Irreparable`] if the corruption may cover a hard state or other records that are
    /// not entries. Otherwise as for [`open`](Self::open).
    pub fn plan_repair(disk: &dyn Disk) -> Result<Option<Repair>, Error> {
        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let mut replay = Replay::run(disk, &names, ReplayMode::All)?;
        let Err(error) = replay.validate() else { return Ok(None) };
        let Error::Damaged { segment, offset, .. } = &error else { return Err(error) };
        let irreparable =
            |reason| Error::Irreparable { segment: segment.clone(), offset: *offset, reason };

        // Replay stops at the corruption. If that is in a segment's header or state record, the
        // segment was not replayed at all.
        let last_segment = replay.segments.back().ok_or(Error::Absent)?;
        if last_segment.name() != *segment {
            return Err(irreparable(
                "the corruption covers the start of a segment, which holds the hard state",
            ));
        }

        let repair =
            Repair::analyze(disk, &replay, &names).map_err(Error::io("reading", segment))?;
        repair.map(Some).map_err(irreparable)
    }
}

/// The first intact record after the corruption.
enum NextRecord {
    Entry(EntryId),
    /// The state record at the start of the next segment.
    State(Checkpoint),
}

/// The result of analyzing corruption. The inner error is the reason that the corruption is
/// irreparable.
type Diagnosis<T> = io::Result<Result<T, &'static str>>;

impl Repair {
    /// Analyzes the corruption at which `replay` stopped: determines the corrupt byte range, the
    /// missing entries, and the evidence (intact record headers or a known term) against which
    /// replacement entries from a peer can be verified.
    fn analyze(disk: &dyn Disk, replay: &Replay, names: &[String]) -> Diagnosis<Self> {
        let Some((last_segment, table)) = replay.segments.back().zip(replay.table.as_ref()) else {
            return Ok(Err("no segment is intact"));
        };

        let mut scanner = Scanner::new(&*last_segment.file, last_segment.len, Vec::new());
        let next_preamble = read_preamble(disk, names, last_segment.sequence.saturating_add(1))?;
        let (bytes, next) =
            match find_corrupt_range(&mut scanner, last_segment, next_preamble.as_ref())? {
                Ok(range_and_next) => range_and_next,
                Err(reason) => return Ok(Err(reason)),
            };

        // The intact records on both sides bound the indexes and terms of the missing entries.
        // Terms never decrease along the log, so the bound is at least that of `prev_entry`.
        let prev_entry = table.last();
        let (last_missing, term_max) = match &next {
            NextRecord::Entry(id) => (id.index.prev(), id.term),
            NextRecord::State(state) => (state.last, state.hard_state.term.max(prev_entry.term)),
        };
        let missing = prev_entry.index.next()..=last_missing;
        if missing.is_empty() {
            return Ok(Err("the corruption covers a truncation"));
        }

        // If intact entry headers account for every byte, the range held no hard state record.
        let headers = read_surviving_headers(&mut scanner, &bytes, last_segment.salt, prev_entry)?;
        let headers_cover_range =
            headers.last().is_some_and(|header| header.id.index == last_missing)
                && headers.iter().map(|header| header.size_bytes).sum::<usize>() == bytes.len();
        let (evidence, hard_state) = if headers_cover_range {
            (Evidence::Headers(headers), None)
        } else {
            match infer_evidence(&next, table, next_preamble.map(|(_, state)| state)) {
                Ok((evidence, hard_state)) => (evidence, Some(hard_state)),
                Err(reason) => return Ok(Err(reason)),
            }
        };

        // Rewrite the hard state only if it differs from the one before the corruption.
        let hard_state = hard_state.filter(|hard_state| *hard_state != table.hard_state());

        Ok(Ok(Self {
            identity: replay.identity.unwrap_or_default(),
            file: Arc::clone(&last_segment.file),
            segment: last_segment.name(),
            salt: last_segment.salt,
            bytes,
            prev_entry,
            missing,
            term_max,
            evidence,
            hard_state,
        }))
    }

    /// The cluster and member that the log belongs to.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// The indexes of the corrupt entries.
    #[must_use]
    pub fn missing(&self) -> RangeInclusive<Index> {
        self.missing.clone()
    }

    /// The last intact entry before the corrupt entries.
    #[must_use]
    pub fn prev_entry(&self) -> EntryId {
        self.prev_entry
    }

    /// The probable ID of the corrupt entry at `index`, if the remains of the log suggest one. The
    /// ID is unverified.
    #[must_use]
    pub fn likely_id(&self, index: Index) -> Option<EntryId> {
        if !self.missing.contains(&index) {
            return None;
        }

        match &self.evidence {
            Evidence::Headers(headers) => {
                let id = headers.iter().map(|header| header.id).find(|id| id.index == index)?;
                (id.term >= self.prev_entry.term && id.term <= self.term_max).then_some(id)
            }
            Evidence::Term(term) => Some(EntryId::new(*term, index)),
            Evidence::Nothing => None,
        }
    }

    /// Overwrites all corrupt entries with `entries`, their replacements from a peer. `proof`
    /// selects how they are verified to be the originals. The repair is durable on return; after a
    /// crash during the call, the log is still corrupt and can be repaired again.
    ///
    /// # Errors
    /// [`Error::Unproven`] if an entry cannot be verified to be the original, in which case nothing
    /// is changed. Any I/O error.
    pub fn fill(self, entries: &[Entry], proof: Proof) -> Result<(), Error> {
        let unproven = |index| Error::Unproven { index, segment: self.segment.clone() };
        self.check_replacement_ids(entries, proof).map_err(unproven)?;

        let read_error = || Error::io("reading", &self.segment);
        let encoding_result = match &self.evidence {
            Evidence::Headers(headers) => {
                self.reconstruct_records(headers, entries).map_err(read_error())?
            }
            _ => self.encode_new_records(entries),
        };
        let bytes = encoding_result.map_err(unproven)?;

        // Lift the write protection of bytes that were read earlier.
        self.file.reclaim();
        let result = self.file.write(self.bytes.start as u64, &[&bytes]);
        let result = result.and_then(|()| self.file.sync());
        result.map_err(Error::io("repairing", &self.segment))
    }

    /// Checks that `entries` have exactly the missing indexes, and terms that the surrounding log
    /// and `proof` allow. The error is the index to report as unverified.
    fn check_replacement_ids(&self, entries: &[Entry], proof: Proof) -> Result<(), Index> {
        let indexes = entries.iter().map(|entry| entry.id.index.0);
        if !indexes.eq(self.missing.start().0..=self.missing.end().0) {
            return Err(*self.missing.start());
        }

        let mut last = self.prev_entry;
        for entry in entries {
            let is_term_valid = entry.id.term >= last.term && entry.id.term <= self.term_max;
            let is_verified = match proof {
                // `Same`: the entry must match the remains of the corrupt records.
                Proof::Same => match self.evidence {
                    // `reconstruct_records` compares the entries with the bytes on disk later.
                    Evidence::Headers(_) => true,
                    // An index and a term identify one entry (Raft §5.3).
                    Evidence::Term(term) => entry.id.term == term,
                    Evidence::Nothing => false,
                },
                // The leader reports the entries as committed, and as following the entry `before`.
                Proof::Committed { before } => before == self.prev_entry,
            };
            if !is_term_valid || !is_verified {
                return Err(entry.id.index);
            }
            last = entry.id;
        }
        Ok(())
    }

    /// Re-encodes corrupt records from their intact headers and the replacement entries. A
    /// replacement is accepted as the original if its record has the checksum found on disk (the
    /// body was corrupt), or matches in all other bytes (the checksum was corrupt). The inner error
    /// is the index of the first entry that does neither.
    fn reconstruct_records(
        &self,
        headers: &[SurvivingHeader],
        entries: &[Entry],
    ) -> io::Result<Result<Vec<u8>, Index>> {
        let mut out = Vec::with_capacity(self.bytes.len());
        for (header, entry) in headers.iter().zip(entries) {
            let offset = out.len();
            entry_record(entry).encode_whole(
                seed(self.salt, header.offset),
                header.unsynced_bytes,
                &mut out,
            );

            let original = self.file.copy(header.offset as u64, header.size_bytes)?;
            let encoded = &out[offset..];
            let is_same = encoded.get(..CRC_BYTES) == original.get(..CRC_BYTES)
                || encoded[CRC_BYTES..] == original[CRC_BYTES..];
            if encoded.len() != header.size_bytes || !is_same {
                return Ok(Err(entry.id.index));
            }
        }
        Ok(Ok(out))
    }

    /// Encodes new records for the corrupt range when the original headers are lost, and pads the
    /// range with a filler record. Fails with the first missing index if the records cannot fill
    /// the range exactly.
    fn encode_new_records(&self, entries: &[Entry]) -> Result<Vec<u8>, Index> {
        let mut out = Vec::with_capacity(self.bytes.len());
        let mut put = |record: Record<'_>| {
            let seed = seed(self.salt, self.bytes.start + out.len());
            // `u64::MAX` is the number of unsynced bytes before the record. The original number is
            // lost, and the maximum claims the least about the durability of earlier data.
            record.encode_whole(seed, u64::MAX, &mut out);
            out.len()
        };

        if let Some(hard_state) = self.hard_state {
            put(Record::HardState(hard_state));
        }
        let mut length = 0;
        for entry in entries {
            length = put(entry_record(entry));
        }

        if let Some(rest) = self.bytes.len().checked_sub(length).filter(|rest| *rest > 0) {
            let Some(filler_body_bytes) = rest.checked_sub(RECORD_HEADER_BYTES) else {
                return Err(*self.missing.start());
            };
            length = put(Record::Filler(filler_body_bytes));
        }
        if length == self.bytes.len() { Ok(out) } else { Err(*self.missing.start()) }
    }
}

/// Finds the byte range of the corruption that starts at the end of the segment's intact records,
/// and the first intact record after that range. `next_preamble` is the header and state of the
/// next segment, if intact.
fn find_corrupt_range(
    scanner: &mut Scanner<'_>,
    segment: &Segment,
    next_preamble: Option<&(Header, Checkpoint)>,
) -> Diagnosis<(Range<usize>, NextRecord)> {
    // The record at `used` is corrupt, so the search starts at the next possible offset.
    let search_start = segment.used + ALIGN;
    let (end, next) = if let Some(end) = scanner.next_record(search_start, segment.salt)? {
        let parsed = scanner.record_at(end, segment.salt)?;
        let Some(Record::Entry { id, .. }) = parsed.map(|parsed| parsed.record) else {
            return Ok(Err("the corruption ends at a record that is not an entry"));
        };
        (end, NextRecord::Entry(id))
    } else if let Some((header, state)) = next_preamble {
        // A segment's `base` is the log position at which its predecessor's records end.
        let end = usize::try_from(header.base.saturating_sub(segment.base));
        (end.unwrap_or(usize::MAX), NextRecord::State(*state))
    } else {
        return Ok(Err("no intact record follows the corruption"));
    };

    let is_valid = end > segment.used && end <= segment.len;
    Ok(if is_valid {
        Ok((segment.used..end, next))
    } else {
        Err("no intact record follows the corruption")
    })
}

/// Determines what is known about a corrupt byte range whose record headers are also corrupt. If
/// the entries before and after the range have the same term, the evidence is that term. `next` is
/// the first intact record after the range.
///
/// The range may also have held a hard state record, so this function returns the hard state to
/// rewrite, taken from `next_state`, the state at the start of the next segment. The error is the
/// reason that a repair is impossible.
fn infer_evidence(
    next: &NextRecord,
    table: &EntryTable,
    next_state: Option<Checkpoint>,
) -> Result<(Evidence, HardState), &'static str> {
    let Some(next_state) = next_state else { return Err("the corruption may cover a hard state") };
    if next_state.start != table.start() {
        return Err("the corruption may cover a compaction");
    }

    match next {
        NextRecord::State(state) => Ok((Evidence::Nothing, state.hard_state)),
        // The next segment's hard state would be written before the entry `id`. If its term is
        // higher than the entry's, it may date from after the range, so the hard state within the
        // range is unknown.
        NextRecord::Entry(id) if next_state.hard_state.term > id.term => {
            Err("the corruption may cover a hard state")
        }
        NextRecord::Entry(id) => {
            let prev_entry = table.last();
            let is_same_term =
                id.term == prev_entry.term && prev_entry.index > table.start().id.index;
            let evidence = if is_same_term { Evidence::Term(id.term) } else { Evidence::Nothing };
            Ok((evidence, next_state.hard_state))
        }
    }
}

/// Reads the intact headers of consecutive entry records from the start of the corrupt range
/// `bytes`. `prev_entry` is the last intact entry before the range.
fn read_surviving_headers(
    scanner: &mut Scanner<'_>,
    bytes: &Range<usize>,
    salt: u32,
    prev_entry: EntryId,
) -> io::Result<Vec<SurvivingHeader>> {
    let mut headers = Vec::new();
    let mut offset = bytes.start;
    let mut last = prev_entry;

    while offset < bytes.end {
        let Some(ParsedRecord { record: Record::Entry { id, .. }, size_bytes, unsynced_bytes }) =
            scanner.record_with_intact_header(offset, salt)?
        else {
            break;
        };
        if offset + size_bytes > bytes.end {
            break;
        }

        // The stored index is in the record's body, which may be corrupt, so count instead.
        last = EntryId::new(id.term, last.index.next());
        headers.push(SurvivingHeader { id: last, offset, size_bytes, unsynced_bytes });
        offset += size_bytes;
    }
    Ok(headers)
}

/// Reads the header and the state record of segment number `sequence`. Returns `None` if the
/// segment is not among `names`, or if either part is corrupt.
pub(crate) fn read_preamble(
    disk: &dyn Disk,
    names: &[String],
    sequence: u32,
) -> io::Result<Option<(Header, Checkpoint)>> {
    let exists = names.iter().any(|name| segment_sequence(name) == Some(sequence));
    if !exists {
        return Ok(None);
    }

    let file = disk.open(&segment_name(sequence))?;
    let len = usize::try_from(file.len()).unwrap_or(0);
    let mut scanner = Scanner::new(&*file, len, Vec::new());
    let Ok(header) = Header::decode(scanner.bytes(0, HEADER_BYTES)?) else { return Ok(None) };

    let parsed = scanner.record_at(HEADER_BYTES, header.salt())?;
    Ok(match parsed.map(|parsed| parsed.record) {
        Some(Record::State(state)) => Some((header, state)),
        _ => None,
    })
}
