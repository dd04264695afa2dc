//! `Segment`: one file of the log, with its initialization, entry reads and file name.

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::log::format::{
    ALIGN, Checkpoint, ENTRY_HEADER_BYTES, HEADER_BYTES, Header, PREAMBLE_BYTES,
    RECORD_HEADER_BYTES, Record, Trailer, seed,
};
use crate::log::table::Location;
use bytes::Bytes;
use holm_raft_core::{Entry, EntryId, Index};
use std::io;
use std::sync::Arc;

/// One file of the log.
pub(crate) struct Segment {
    pub(crate) file: Arc<dyn File>,
    pub(crate) sequence: u32,
    pub(crate) salt: u32,
    /// The log position of the segment's first byte.
    pub(crate) base: u64,
    /// The file's size, in bytes.
    pub(crate) len: usize,
    /// The size of the header and all records, in bytes.
    pub(crate) used: usize,
    pub(crate) trailer: Trailer,
    /// The highest entry index that was ever written to the segment.
    pub(crate) highest_index: Index,
}

impl Segment {
    /// Creates the in-memory state of a segment with this header and no records.
    pub(crate) fn new(file: Arc<dyn File>, header: &Header) -> Self {
        let len = usize::try_from(file.len()).expect("bounded by the options");
        Self {
            file,
            sequence: header.sequence,
            salt: header.salt(),
            base: header.base,
            trailer: header.trailer,
            len,
            used: HEADER_BYTES,
            highest_index: Index(0),
        }
    }

    /// Initializes an empty file as a segment, by writing the header, the state record and an end
    /// marker. `unsynced_bytes` is the amount of unsynced log data before the state record.
    pub(crate) fn initialize(
        file: Arc<dyn File>,
        header: &Header,
        state: Checkpoint,
        unsynced_bytes: u64,
    ) -> Result<Self, Error> {
        let mut bytes = Vec::with_capacity(PREAMBLE_BYTES + RECORD_HEADER_BYTES);
        bytes.extend_from_slice(&header.encode());

        let mut segment = Self::new(file, header);
        let seed = seed(segment.salt, HEADER_BYTES);
        Record::State(state).encode_whole(seed, unsynced_bytes, &mut bytes);
        debug_assert_eq!(bytes.len(), PREAMBLE_BYTES);
        segment.used = PREAMBLE_BYTES;

        bytes.extend_from_slice(segment.end_marker(segment.used));
        segment.file.write(0, &[&bytes]).map_err(Error::io("initializing", &segment.name()))?;
        Ok(segment)
    }

    pub(crate) fn name(&self) -> String {
        segment_name(self.sequence)
    }

    pub(crate) fn end(&self) -> u64 {
        self.base + self.used as u64
    }

    pub(crate) fn free_bytes(&self) -> usize {
        self.len - self.used
    }

    /// Returns the end marker: the zeroes to write after the segment's last record, which ends at
    /// `offset`. The marker has the size of a record header, or of the rest of the file if that is
    /// less. Without the marker, stale bytes in a recycled file would look like a torn write.
    pub(crate) fn end_marker(&self, offset: usize) -> &'static [u8] {
        &[0; RECORD_HEADER_BYTES][..RECORD_HEADER_BYTES.min(self.len - offset)]
    }

    /// Returns the location that `record` will have if it is written next.
    pub(crate) fn location(&self, record: &Record<'_>) -> Location {
        Location {
            segment: self.sequence,
            offset: u32::try_from(self.used).expect("segments are below 4 GiB"),
            length: u32::try_from(record.data().len()).expect("segments are below 4 GiB"),
        }
    }

    /// Accounts for a written entry whose record has `size_bytes`, and returns the entry's
    /// location.
    #[inline]
    pub(crate) fn advance_past_entry(&mut self, entry: &Entry, size_bytes: usize) -> Location {
        let location = Location {
            segment: self.sequence,
            offset: u32::try_from(self.used).expect("segments are below 4 GiB"),
            length: u32::try_from(entry.data.len()).expect("segments are below 4 GiB"),
        };

        self.used += size_bytes;
        self.highest_index = self.highest_index.max(entry.id.index);
        location
    }

    /// Accounts for a written or replayed record.
    pub(crate) fn advance_past(&mut self, record: &Record<'_>) {
        self.used += record.size_bytes();
        if let Record::Entry { id, .. } = record {
            self.highest_index = self.highest_index.max(id.index);
        }
    }

    /// Reads `bytes` bytes, starting with the record at `location`.
    pub(crate) fn read(&self, location: Location, bytes: usize) -> Result<Bytes, Error> {
        let result = self.file.read(u64::from(location.offset), bytes);
        result.map_err(|source| Error::io("reading from", &self.name())(source))
    }

    /// Verifies and decodes `record`, which was read from `location` and must hold the entry at
    /// `index`. `previous` returns the id of the preceding entry, for the error.
    pub(crate) fn entry(
        &self,
        index: Index,
        location: Location,
        record: Bytes,
        previous: impl FnOnce() -> EntryId,
    ) -> Result<Entry, Error> {
        let offset = usize::try_from(location.offset).expect("usize has 32 bits or more");
        match Record::parse_record(&record, seed(self.salt, offset)) {
            Some(Record::Entry { id, time, kind, data }) if id.index == index => {
                let data = record.slice_ref(data);
                Ok(Entry { id, time, kind, data })
            }
            _ => Err(Error::Damaged {
                segment: self.name(),
                offset: u64::from(location.offset),
                after: previous(),
                reason: "an entry's checksum does not match",
            }),
        }
    }
}

/// Returns the encoded size of an entry record with `length` bytes of data.
pub(crate) fn entry_record_bytes(length: u32) -> usize {
    let length = usize::try_from(length).expect("usize has 32 bits or more");
    (ENTRY_HEADER_BYTES + length).next_multiple_of(ALIGN)
}

/// Creates the file for a segment.
pub(crate) fn create_segment_file(
    disk: &dyn Disk,
    name: &str,
    bytes: u64,
) -> Result<Arc<dyn File>, Error> {
    disk.create(name, bytes).map_err(|source| creation_error(name, bytes, source))
}

/// Overwrites a file with zeroes from the offset `start` on, without syncing it.
pub(super) fn write_zeroes(file: &dyn File, start: usize) -> io::Result<()> {
    const ZEROES: &[u8] = &[0; 64 << 10];

    let len = usize::try_from(file.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    for offset in (start..len).step_by(ZEROES.len()) {
        // Flushing first bounds the write buffer, also across retries on a full disk.
        file.hand_over()?;
        file.write(offset as u64, &[&ZEROES[..ZEROES.len().min(len - offset)]])?;
    }
    Ok(())
}

/// Converts the I/O error of a failed file creation, distinguishing a full disk from other
/// failures.
pub(crate) fn creation_error(name: &str, bytes: u64, source: io::Error) -> Error {
    if is_disk_full(&source) {
        Error::Full { bytes, source }
    } else {
        Error::io("creating", name)(source)
    }
}

/// Returns whether the operation failed only because the disk is full, and may therefore be
/// retried.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns a segment's file name. Names sort by segment number.
pub(crate) fn segment_name(sequence: u32) -> String {
    format!("segment-{sequence:08x}.wal")
}

/// Parses the segment number from a segment's file name; `None` for other names.
pub(crate) fn segment_sequence(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("segment-")?.strip_suffix(".wal")?;
    let sequence = u32::from_str_radix(digits, 16).ok()?;
    (segment_name(sequence) == name).then_some(sequence)
}
