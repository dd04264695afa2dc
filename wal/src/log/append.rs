//! The write path of the log: `Batch` and `Wal::append`.
//!
//! Disk space for a whole batch is reserved before the first byte is written, so a full disk never
//! leaves a partial batch. Written records stay in memory until the next sync, so an append does
//! not block on the disk.

use crate::disk::Slice;
use crate::error::Error;
use crate::log::capacity::NewSegment;
use crate::log::format::{
    HEADER_BYTES, Header, RECORD_HEADER_BYTES, Record, Retention, encode_entry, entry_record_bytes,
    seed,
};
use crate::log::segment::Segment;
use crate::log::sync::DirectoryState;
use crate::log::table::check_follows;
use crate::log::{DiskSpace, Health, Wal};
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Entry, EntryId, HardState, Index, LogStart, Persist, WriteNumber, bug};
use std::io::ErrorKind;
use std::ops::Range;

/// One write to the log. The parts of a batch are written in the order of the fields.
///
/// A batch is not atomic: a crash may preserve only a prefix of its parts. Entries therefore never
/// survive without the preceding truncation, and a truncation never survives without the hard
/// state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// The new term and vote.
    pub hard_state: Option<HardState>,
    /// Discards the entries up to and including this entry. If the log does not contain the entry,
    /// all entries are discarded and the log restarts after it. Ignored if the index is at or
    /// before the current start of the log.
    pub compact: Option<LogStart>,
    /// Discards the entries at and after this index.
    pub truncate: Option<Index>,
    /// The entries to append, after any compaction and truncation.
    pub entries: &'a [Entry],
}

/// Converts a write request of the Raft core into a batch. The caller must still install
/// `persist.snapshot` before appending the batch. Once the batch is durable, the caller must send
/// `persist.then`, the messages that depend on this write.
impl<'a> From<&'a Persist> for Batch<'a> {
    fn from(persist: &'a Persist) -> Self {
        Self {
            hard_state: persist.hard_state,
            compact: persist.compact,
            truncate: persist.truncate,
            entries: &persist.entries,
        }
    }
}

impl Wal {
    /// Writes the batch and returns its write number, without waiting for the batch to become
    /// durable. Write numbers start at 1 whenever the log is created or opened. An empty batch also
    /// gets a number.
    ///
    /// # Errors
    /// [`Error::Misuse`], [`Error::TooLarge`] or [`Error::Full`]: nothing was written, and the log
    /// remains usable. [`Error::Io`] if a write fails, which poisons the log. [`Error::Poisoned`]
    /// after an earlier I/O error.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<WriteNumber, Error> {
        self.check_health()?;

        // After a sync has found the disk full, only entries are refused. A member must still be
        // able to vote, and to compact its log.
        let is_refused = match self.space {
            DiskSpace::Available => false,
            DiskSpace::Exhausted => !batch.entries.is_empty(),
            DiskSpace::ExhaustedWithTornTail => true,
        };
        if is_refused {
            return Err(self.disk_full_error(ErrorKind::StorageFull.into()));
        }

        // Try the two fast paths first. Each validates and writes the entries itself.
        if batch.has_only_entries() {
            if let [entry] = batch.entries
                && let Some(number) = self.write_entry(entry)?
            {
                return Ok(number);
            }
            if let Some(size_bytes) = self.fast_path_size(batch.entries) {
                return self.write_entries(batch.entries, size_bytes);
            }
        }

        self.check_batch(batch)?;
        self.append_records(batch)
    }

    /// Discards the entries up to and including `index`, if they are still there. Like any write,
    /// this is durable after the next sync.
    ///
    /// # Errors
    /// [`Error::NotHeld`] if the log ends before `index`. Otherwise as for [`entry`](Self::entry)
    /// and [`append`](Self::append).
    pub fn compact_to(&mut self, index: Index) -> Result<WriteNumber, Error> {
        let mut batch = Batch::default();
        if index > self.start().id.index {
            let Entry { id, time, .. } = self.entry(index)?;
            batch.compact = Some(LogStart { id, time });
        }

        self.append(&batch)
    }

    /// Makes `first` the index of the next entry of an empty log. Like any write, this is durable
    /// after the next sync.
    ///
    /// # Errors
    /// [`Error::Misuse`] if the log has entries, or if `first` is 0 or was compacted. Otherwise as
    /// for [`append`](Self::append).
    pub fn start_at(&mut self, first: Index) -> Result<WriteNumber, Error> {
        let mut start = self.start();
        let last = self.last().index;
        let refuse = |reason: &str| Err(misuse(format!("can't start at index {first}: {reason}")));

        if !INDEXES.contains(&first.0) {
            return refuse(INDEXES_RULE);
        }
        if last > start.id.index {
            return refuse(&format!("the log holds entries {} to {last}", start.id.index.next()));
        }
        if first <= last {
            return refuse(&format!("the log is compacted up to {last}"));
        }

        start.id.index = first.prev();
        self.append(&Batch { compact: Some(start), ..Batch::default() })
    }

    /// Returns the total encoded size of `entries` if they qualify for the fast path: they are
    /// small enough to be copied into one buffer, and they fit into the active segment.
    #[inline]
    fn fast_path_size(&self, entries: &[Entry]) -> Option<usize> {
        let size_bytes = entries.iter().map(entry_record_bytes).sum();
        let fits = size_bytes + self.reserved_bytes <= self.active().free_bytes();
        (fits && should_coalesce(size_bytes, entries.len())).then_some(size_bytes)
    }

    /// The general write path: appends a validated batch of any size, and rolls over to new
    /// segments as needed. An I/O error during the write poisons the log.
    #[inline(never)]
    fn append_records(&mut self, batch: &Batch<'_>) -> Result<WriteNumber, Error> {
        let start = self.start_after(batch);
        let compact = (start != self.table.start()).then(|| {
            let retention = if self.discards_all_entries(&start) {
                Retention::Nothing
            } else {
                Retention::Suffix
            };
            Record::Compact { start, retention }
        });
        let records = batch.records(compact);
        let size_bytes = records.clone().map(|record| record.size_bytes()).sum();

        let reserved = self.reserved_bytes_for(batch);
        let result = if size_bytes + reserved <= self.active().free_bytes() {
            self.write_records(records, size_bytes, batch)
        } else {
            let records: Vec<_> = records.collect();
            let new_segments = self.reserve_segments(&records, reserved)?;
            self.write_across_segments(&records, new_segments, batch)
        };
        if result.is_err() {
            self.health = Health::Poisoned;
        }
        result?;

        self.written.0 += 1;
        Ok(self.written)
    }

    /// Validates a batch against the log.
    fn check_batch(&self, batch: &Batch<'_>) -> Result<(), Error> {
        // Compute the last index that the compaction and the truncation will leave. They are not
        // applied yet, because the entry table must not change until the whole batch is validated
        // and its space is reserved.
        let start = self.start_after(batch);
        let mut last = self.last().index;
        if self.discards_all_entries(&start) {
            last = start.id.index;
        }

        if start.id.index.0 == INDEXES.end {
            return Err(misuse(format!(
                "can't compact to index {}: {INDEXES_RULE}",
                start.id.index
            )));
        }

        let current_term = self.table.hard_state().term;
        if let Some(HardState { term, .. }) = batch.hard_state
            && term < current_term
        {
            return Err(misuse(format!("the term can't decrease from {current_term} to {term}")));
        }

        if let Some(index) = batch.truncate {
            if index <= start.id.index {
                let first = start.id.index.next();
                return Err(misuse(format!(
                    "can't truncate at index {index}: the log begins at {first}"
                )));
            }
            last = last.min(index.prev());
        }

        let term = if last == start.id.index { Some(start.id.term) } else { self.term(last) };
        self.check_entries(batch.entries, EntryId::new(term.unwrap_or_default(), last))
    }

    /// Validates the sizes of `entries`, and checks that they directly follow the entry `last`.
    fn check_entries(&self, entries: &[Entry], mut last: EntryId) -> Result<(), Error> {
        let bytes_max = self.options.entry_bytes_max();
        for entry in entries {
            let bytes = entry.data.len() as u64;
            if bytes > bytes_max {
                return Err(Error::TooLarge { bytes, bytes_max });
            }
            check_order(entry.id, last)?;
            last = entry.id;
        }
        Ok(())
    }

    /// Returns the start of the log after the batch's compaction, if any.
    fn start_after(&self, batch: &Batch<'_>) -> LogStart {
        let current_start = self.table.start();
        batch
            .compact
            .filter(|start| start.id.index > current_start.id.index)
            .unwrap_or(current_start)
    }

    /// Returns whether compacting to `start` discards every entry, which is the case if the log
    /// does not contain that entry.
    fn discards_all_entries(&self, start: &LogStart) -> bool {
        self.term(start.id.index) != Some(start.id.term)
    }

    /// Writes `records` into the active segment and the new ones, whose spare files must exist.
    fn write_across_segments(
        &mut self,
        records: &[Record<'_>],
        new_segments: Vec<NewSegment>,
        batch: &Batch<'_>,
    ) -> Result<(), Error> {
        let write = |wal: &mut Self, records: &[Record<'_>]| {
            let size_bytes = records.iter().map(Record::size_bytes).sum();
            wal.write_records(records.iter().copied(), size_bytes, batch)
        };

        let mut next_record = 0;
        for NewSegment { first_record, file_bytes } in new_segments {
            write(self, &records[next_record..first_record])?;
            self.roll_segment(file_bytes)?;
            next_record = first_record;
        }
        write(self, &records[next_record..])?;

        self.start_maintenance();
        Ok(())
    }

    /// Seals the active segment, and starts the next segment in a spare file of `file_bytes`. The
    /// next sync gives that file its segment name.
    pub(super) fn roll_segment(&mut self, file_bytes: u64) -> Result<(), Error> {
        let spare = self.spares.take(file_bytes).expect("a spare file was reserved");
        // If enabled, queue the footer of the segment that is being sealed.
        self.footers.queue_for(self.segments.back().expect("never empty"), &self.table);

        let sequence = self.active().sequence.checked_add(1).expect("segments never run out");
        let header =
            Header { identity: self.identity, sequence, base: self.end(), trailer: spare.trailer };
        // Each record states how many bytes before it are not durable yet, so that recovery can
        // tell corruption from a torn tail.
        let unsynced_bytes = header.base + HEADER_BYTES as u64 - self.durable_end;
        let segment = Segment::initialize(spare.file, &header, self.table.state(), unsynced_bytes)?;

        self.spares.queue_rename(spare.name, segment.name());
        self.directory = DirectoryState::Unsynced;
        self.segments.push_back(segment);
        Ok(())
    }

    /// The fast path for the most common write, a single small entry. Returns `None`, without
    /// writing, if the entry is too large or does not fit into the active segment.
    #[inline]
    fn write_entry(&mut self, entry: &Entry) -> Result<Option<WriteNumber>, Error> {
        let size_bytes = entry_record_bytes(entry);
        let segment = self.segments.back_mut().expect("never empty");
        let offset = segment.used;
        let free_bytes = segment.free_bytes();
        if size_bytes > COALESCED_RECORD_BYTES_MAX || size_bytes + self.reserved_bytes > free_bytes
        {
            return Ok(None);
        }
        check_order(entry.id, self.table.last())?;

        let (record, rest) = self.record_buffer.split_at_mut(size_bytes);
        let unsynced_bytes = segment.end() - self.durable_end;
        encode_entry(entry, seed(segment.salt, offset), unsynced_bytes, record);

        // Zeroes mark the end of the records, because a recycled file holds stale bytes after them.
        let marker_bytes = end_marker(segment, offset + size_bytes).len();
        *rest.first_chunk_mut().expect("space for an end marker") = [0_u8; RECORD_HEADER_BYTES];

        if let Err(source) =
            segment.file.write(offset as u64, &[&self.record_buffer[..size_bytes + marker_bytes]])
        {
            self.health = Health::Poisoned;
            return Err(Error::io("writing to", &segment.name())(source));
        }

        let location = segment.advance_past_entry(entry, size_bytes);
        self.table.push_checked(entry.id, entry.kind, location);
        self.written.0 += 1;
        Ok(Some(self.written))
    }

    /// The fast path for a batch of small entries that fits into the active segment. The entries
    /// are validated during encoding, before the first byte is written.
    fn write_entries(
        &mut self,
        entries: &[Entry],
        size_bytes: usize,
    ) -> Result<WriteNumber, Error> {
        let segment = self.segments.back_mut().expect("never empty");
        if self.scratch.len() < size_bytes {
            self.scratch.resize(size_bytes, 0);
        }

        let start_offset = segment.used;
        let mut offset = start_offset;
        let mut last = self.table.last();
        let mut rest = &mut self.scratch[..size_bytes];
        for entry in entries {
            check_order(entry.id, last)?;
            let (record, remainder) = rest.split_at_mut(entry_record_bytes(entry));
            let unsynced_bytes = segment.base + offset as u64 - self.durable_end;
            encode_entry(entry, seed(segment.salt, offset), unsynced_bytes, record);

            rest = remainder;
            offset += record.len();
            last = entry.id;
        }

        let end_marker = if size_bytes == 0 { &[] } else { end_marker(segment, offset) };
        if let Err(source) =
            segment.file.write(start_offset as u64, &[&self.scratch[..size_bytes], end_marker])
        {
            self.health = Health::Poisoned;
            return Err(Error::io("writing to", &segment.name())(source));
        }

        for entry in entries {
            let location = segment.advance_past_entry(entry, entry_record_bytes(entry));
            self.table.push_checked(entry.id, entry.kind, location);
        }
        self.written.0 += 1;
        Ok(self.written)
    }

    /// Writes `records` into the active segment and applies them to the entry table. The records
    /// belong to `batch`, total `size_bytes`, and must fit. Small records are copied into one
    /// buffer; large records are written as slices, without copying their data.
    fn write_records<'a>(
        &mut self,
        records: impl Iterator<Item = Record<'a>> + Clone,
        size_bytes: usize,
        batch: &Batch<'a>,
    ) -> Result<(), Error> {
        if size_bytes == 0 {
            return Ok(());
        }

        let segment = self.segments.back_mut().expect("never empty");
        let end_marker = end_marker(segment, segment.used + size_bytes);
        self.scratch.clear();
        let mut cursor = RecordCursor {
            salt: segment.salt,
            base: segment.base,
            offset: segment.used,
            durable_end: self.durable_end,
        };

        let result = if should_coalesce(size_bytes, records.clone().count()) {
            for record in records.clone() {
                cursor.encode_whole(record, &mut self.scratch);
            }
            self.scratch.extend_from_slice(end_marker);
            segment.file.write(segment.used as u64, &[&self.scratch])
        } else {
            let mut slices = cursor.encode_as_slices(records.clone(), batch, &mut self.scratch);
            slices.push(Slice::Borrowed(end_marker));
            segment.file.write_shared(segment.used as u64, &slices)
        };
        result.map_err(|source| Error::io("writing to", &segment.name())(source))?;

        // One large batch must not pin its memory for good.
        if self.scratch.capacity() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }

        for record in records {
            let location = segment.location(&record);
            segment.advance_past(&record);
            self.table.apply(&record, location).expect("checked before it was written");
        }
        Ok(())
    }
}

/// The maximum total size of records that are coalesced into one buffer before a write, in bytes.
/// Larger batches are written as slices, without that copy.
const COALESCED_BYTES_MAX: usize = 128 << 10;
/// The maximum average size of records that are coalesced into one buffer, in bytes.
pub(crate) const COALESCED_RECORD_BYTES_MAX: usize = 4 << 10;

/// Checks that the entry `id` may directly follow the entry `last`.
#[inline]
fn check_order(id: EntryId, last: EntryId) -> Result<(), Error> {
    check_follows(id, last).map_err(|_| order_error(id, last))
}

#[cold]
fn order_error(id: EntryId, last: EntryId) -> Error {
    let reason = if !INDEXES.contains(&id.index.0) {
        INDEXES_RULE.to_owned()
    } else if id.index <= last.index {
        "to replace entries, set `Batch::truncate`".to_owned()
    } else if id.index == last.index.next() {
        format!("its term {} is lower than {}", id.term, last.term)
    } else {
        "a log has no gaps, but `start_at` lets an empty one begin later".to_owned()
    };
    misuse(format!("entry {} can't follow index {}: {reason}", id.index, last.index))
}

const fn misuse(problem: String) -> Error {
    Error::Misuse { problem }
}

/// The indexes that an entry can have.
const INDEXES: Range<u64> = 1..u64::MAX;
const INDEXES_RULE: &str = "indexes run from 1 to 2^64 - 2, because 0 means no entry";

/// Returns whether records that total `size_bytes` are small enough to be copied into one buffer.
fn should_coalesce(size_bytes: usize, record_count: usize) -> bool {
    !limit::is_exceeded(Limit::CoalescedBytes, size_bytes, COALESCED_BYTES_MAX)
        && size_bytes <= record_count.saturating_mul(COALESCED_RECORD_BYTES_MAX)
}

/// Returns the [end marker](Segment::end_marker) of an append that ends at `offset`.
#[inline]
fn end_marker(segment: &Segment, offset: usize) -> &'static [u8] {
    bug!(NoEndMark => return &[]);
    segment.end_marker(offset)
}

/// The maximum capacity of the scratch buffer that is retained for the next batch, in bytes.
const SCRATCH_BYTES_MAX: usize = 256 << 10;

/// Tracks the segment offset of the next record while a batch is encoded.
struct RecordCursor {
    salt: u32,
    base: u64,
    offset: usize,
    durable_end: u64,
}

impl RecordCursor {
    /// Appends `record` with its payload to `out`, and advances past the record.
    fn encode_whole(&mut self, mut record: Record<'_>, out: &mut Vec<u8>) {
        let (seed, unsynced_bytes) = self.next(&record);
        bug!(TruncateInMemoryOnly =>
            if let Record::Truncate(_) = record { record = Record::Filler(8) });
        bug!(CompactInMemoryOnly =>
            if let Record::Compact { .. } = record { record = Record::Filler(24) });
        record.encode_whole(seed, unsynced_bytes, out);
    }

    /// Encodes `records`, which belong to `batch`, without copying their payloads, and advances
    /// past them. Only the headers go into `header_buffer`, which must be empty. Returns the slices
    /// to write: each record's header, payload and padding.
    fn encode_as_slices<'a: 'b, 'b>(
        &mut self,
        records: impl Iterator<Item = Record<'a>> + Clone,
        batch: &Batch<'a>,
        header_buffer: &'b mut Vec<u8>,
    ) -> Vec<Slice<'b>> {
        for record in records.clone() {
            let (seed, unsynced_bytes) = self.next(&record);
            record.encode(seed, unsynced_bytes, header_buffer);
        }

        let mut slices = Vec::new();
        let mut headers = header_buffer.as_slice();
        for record in records {
            let (header, rest) = headers.split_at(record.fixed_bytes());
            let padding = Slice::Borrowed(record.padding());
            slices.extend([Slice::Borrowed(header), batch.payload_of(&record), padding]);
            headers = rest;
        }
        slices
    }

    /// Advances past `record`. Returns the record's checksum seed, and the number of unsynced bytes
    /// that precede the record.
    fn next(&mut self, record: &Record<'_>) -> (u32, u64) {
        let seed = seed(self.salt, self.offset);
        let unsynced_bytes = self.base + self.offset as u64 - self.durable_end;
        self.offset += record.size_bytes();
        (seed, unsynced_bytes)
    }
}

/// Borrows an entry as a log record.
pub(crate) fn entry_record(entry: &Entry) -> Record<'_> {
    Record::Entry { id: entry.id, time: entry.time, kind: entry.kind, data: &entry.data }
}

impl<'a> Batch<'a> {
    fn has_only_entries(&self) -> bool {
        self.hard_state.is_none() && self.compact.is_none() && self.truncate.is_none()
    }

    /// Returns the payload of one of the batch's records. A large payload is shared with the disk
    /// instead of copied.
    fn payload_of(&self, record: &Record<'a>) -> Slice<'a> {
        match *record {
            Record::Entry { id, data, .. } if data.len() > COALESCED_RECORD_BYTES_MAX => {
                let entry_index = self.entries.partition_point(|entry| entry.id.index < id.index);
                Slice::Shared(&self.entries[entry_index].data)
            }
            _ => Slice::Borrowed(record.data()),
        }
    }

    /// Returns the batch as records, in the order that recovery relies on: hard state, compaction,
    /// truncation, entries. The caller supplies `compact`, because that record depends on the
    /// log's contents.
    pub(super) fn records(
        &self,
        compact: Option<Record<'a>>,
    ) -> impl Iterator<Item = Record<'a>> + Clone + use<'a> {
        // `last` stays `None` unless a mutation test injects this bug.
        let mut first = self.hard_state.map(Record::HardState);
        let mut last = None;
        bug!(HardStateLast => (first, last) = (last, first));

        let entries = self.entries.iter().map(entry_record);
        let truncate = self.truncate.map(Record::Truncate);
        first.into_iter().chain(compact).chain(truncate).chain(entries).chain(last)
    }
}
