//! Finds every intact record of a log, however corrupt the bytes between them are: `Survey`.

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::format::{
    Checkpoint, Found, HEADER_BYTES, Header, HeaderError, Identity, Keeps, Record, salt, seed,
};
use crate::given_up::given_up;
use crate::scan::Scanner;
use crate::segment::{segment_name, segment_sequence};
use crate::wal::Options;
use holm_raft_core::{Entry, EntryId, EntryKind, HardState, Index, LogTime};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// The segments of a log.
pub(super) struct Survey {
    pub(super) identity: Identity,
    /// The highest segment number in use; 0 if there is none.
    pub(super) last_sequence: u32,
    files: BTreeMap<u32, Arc<dyn File>>,
}

/// An intact record.
pub(super) struct IntactRecord {
    pub(super) content: Content,
    /// What is missing between the previous intact record and this one.
    pub(super) gap: Option<Gap>,
    /// The position after the record.
    pub(super) end: u64,
    /// The position up to which the record proves the log durable.
    pub(super) durable: u64,
}

/// What a record says about the log.
#[derive(Clone, Copy)]
pub(super) enum Content {
    State(Checkpoint),
    HardState(HardState),
    /// A snapshot up to this entry replaced the log.
    Reset(EntryId),
    Truncate(Index),
    Entry(StoredEntry),
    Other,
}

/// An entry without its data.
#[derive(Clone, Copy)]
pub(super) struct StoredEntry {
    pub(super) id: EntryId,
    pub(super) time: LogTime,
    pub(super) kind: EntryKind,
    /// The size of its record, in bytes.
    pub(super) span: u64,
    sequence: u32,
    offset: usize,
}

/// Corrupt or missing bytes.
pub(super) struct Gap {
    /// The positions; only the start is reliable if `bytes` is `u64::MAX`.
    pub(super) positions: Range<u64>,
    /// The size; `u64::MAX` if it is unknown.
    pub(super) bytes: u64,
    /// Whether intact record heads show that the gap held nothing but entries.
    pub(super) has_only_entries: bool,
    /// The segment and the offset at which the gap ends, for an error message.
    pub(super) place: (u32, usize),
}

impl Survey {
    /// Returns the records in the order of the log. `noted` is the identity to use if no segment
    /// has an intact header.
    pub(super) fn read(
        disk: &dyn Disk,
        noted: Option<Identity>,
    ) -> Result<(Self, Vec<IntactRecord>), Error> {
        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let dropped = names.iter().filter_map(|name| given_up(name)).max().unwrap_or(0);
        let sequences = names.iter().filter_map(|name| segment_sequence(name));
        let (mut files, mut bases, mut identity) = (BTreeMap::new(), BTreeMap::new(), None);
        for sequence in sequences.filter(|sequence| *sequence > dropped) {
            let name = segment_name(sequence);
            let file = disk.open(&name).map_err(Error::io("opening", &name))?;
            if let Some(header) = header(&*file, &name)?.filter(|it| it.sequence == sequence) {
                if *identity.get_or_insert(header.identity) != header.identity {
                    return Err(Error::Foreign { name });
                }
                bases.insert(sequence, header.base);
            }
            files.insert(sequence, file);
        }
        let identity = identity.or(noted).ok_or(Error::Absent)?;
        let last_sequence = files.keys().next_back().copied().unwrap_or(dropped);
        let (survey, mut records) = (Self { identity, last_sequence, files }, Vec::new());
        for sequence in survey.files.keys() {
            let scanned = survey.scan(*sequence, bases.get(sequence).copied(), &mut records);
            scanned.map_err(Error::io("reading", &segment_name(*sequence)))?;
        }
        Ok((survey, records))
    }

    /// Appends the intact records of a segment. `base` is `None` if its header is corrupt.
    fn scan(
        &self,
        sequence: u32,
        base: Option<u64>,
        records: &mut Vec<IntactRecord>,
    ) -> io::Result<()> {
        let (file, salt) = (&self.files[&sequence], salt(&self.identity, sequence));
        let mut scanner = scanner(&**file);
        let mut previous = records.last().map_or(0, |record| record.end);
        let position = |offset: usize, previous| base.unwrap_or(previous) + offset as u64;
        let (before, mut expected) = (previous, HEADER_BYTES);
        while let Some(offset) = scanner.next_record(expected, salt)? {
            let (start, is_first) = (position(offset, before), expected == HEADER_BYTES);
            let follows = !is_first || base == Some(before);
            let bytes = if follows { (offset - expected) as u64 } else { u64::MAX };
            let has_only_entries =
                !is_first && holds_entries(&mut scanner, expected..offset, salt)?;
            let (positions, place) = (previous..start, (sequence, offset));
            let gap = (bytes > 0).then_some(Gap { positions, bytes, has_only_entries, place });
            let Some(found) = scanner.find(offset, salt)? else { break };
            expected = offset + found.span;
            previous = position(expected, before);
            let (content, durable) = (content(&found, place), start.saturating_sub(found.unsynced));
            records.push(IntactRecord { content, gap, end: previous, durable });
        }
        Ok(())
    }

    /// Reads an entry, and checks it again.
    pub(super) fn entry(&self, stored: &StoredEntry) -> Result<Entry, Error> {
        let StoredEntry { id, time, kind, span, sequence, offset } = *stored;
        let (name, span) = (segment_name(sequence), usize::try_from(span).expect("in a segment"));
        let bytes = self.files[&sequence].copy(offset as u64, span);
        let bytes = bytes.map_err(Error::io("reading", &name))?;
        let seed = seed(salt(&self.identity, sequence), offset);
        let Some(record) = Record::find_at(&bytes, seed) else {
            let reason = "an entry changed between two reads";
            return Err(Error::Damaged { segment: name, offset: offset as u64, after: id, reason });
        };
        Ok(Entry { id, time, kind, data: bytes.slice_ref(record.data()) })
    }
}

fn scanner(file: &dyn File) -> Scanner<'_> {
    let len = usize::try_from(file.len().min(Options::SEGMENT_BYTES_MAX)).expect("bounded");
    Scanner::new(file, len, Vec::new())
}

/// The segment's header, if it is intact.
fn header(file: &dyn File, name: &str) -> Result<Option<Header>, Error> {
    let mut scanner = scanner(file);
    match Header::decode(scanner.bytes(0, HEADER_BYTES).map_err(Error::io("reading", name))?) {
        Ok(header) => Ok(Some(header)),
        Err(HeaderError::Version(found)) => Err(Error::Version { name: name.to_owned(), found }),
        Err(HeaderError::Malformed) => Ok(None),
    }
}

/// Whether these bytes are exactly a sequence of entry records with intact heads.
fn holds_entries(scanner: &mut Scanner<'_>, bytes: Range<usize>, salt: u32) -> io::Result<bool> {
    let mut offset = bytes.start;
    while offset < bytes.end {
        match scanner.guess(offset, salt)? {
            Some(Found { record: Record::Entry { .. }, span, .. }) => offset += span,
            _ => return Ok(false),
        }
    }
    Ok(offset == bytes.end)
}

fn content(found: &Found<'_>, (sequence, offset): (u32, usize)) -> Content {
    match found.record {
        Record::State(state) => Content::State(state),
        Record::HardState(hard_state) => Content::HardState(hard_state),
        Record::Compact { start, keeps: Keeps::Nothing } => Content::Reset(start.id),
        Record::Truncate(index) => Content::Truncate(index),
        Record::Entry { id, time, kind, .. } => {
            let span = found.span as u64;
            Content::Entry(StoredEntry { id, time, kind, span, sequence, offset })
        }
        Record::Compact { .. } | Record::Filler(_) => Content::Other,
    }
}
