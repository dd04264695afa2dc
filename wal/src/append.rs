//! Writing to the log: `Batch` and `Wal::append`. Space for the whole batch is secured before its
//! first byte is written. Writes stay in memory until the next sync, so they don't wait for the
//! disk.

use crate::disk::Slice;
use crate::error::Error;
use crate::format::{
    BEGIN_BYTES, HEADER_BYTES, Header, Keeps, RECORD_BYTES, Record, encode_entry, entry_span, seed,
};
use crate::segment::{Segment, not_made};
use crate::sync::Names;
use crate::table::follows;
use crate::wal::{DiskSpace, Health, Options, Wal};
use holm_raft_core::{Entry, EntryId, HardState, Index, LogStart, Persist, WriteNumber, bug};
use std::io::ErrorKind;
use std::ops::Range;

/// One write to the log. Its parts are written in the order of the fields.
///
/// After a crash only the first parts may be there: entries never without the truncation before
/// them, a truncation never without the hard state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// The term and vote from now on.
    pub hard_state: Option<HardState>,
    /// Drop the entries up to this one. If the log does not hold it, all entries are dropped, and
    /// the log begins after it. One at or before the current start changes nothing.
    pub compact: Option<LogStart>,
    /// Drop the entries from this index on.
    pub truncate: Option<Index>,
    /// Append these entries to what is left.
    pub entries: &'a [Entry],
}

/// What a core asks to be written to the log. The driver still installs `persist.snapshot` before,
/// and sends `persist.then` once the batch is durable.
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
    /// Writes the batch, and returns its number, without waiting for it to be durable. Numbers
    /// count from 1 after each create or open; an empty batch takes one too.
    ///
    /// # Errors
    /// [`Error::TooLarge`] and [`Error::Full`]: nothing was written, and the log goes on.
    /// [`Error::Poisoned`] after an earlier error; [`Error::Io`] if a write fails, which poisons.
    ///
    /// # Panics
    /// If the batch contradicts the log: a gap before its entries, a truncation at or before the
    /// log's start, a lower term. Writing it would lose data.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<WriteNumber, Error> {
        self.check_health()?;
        if self.space == DiskSpace::None && !batch.entries.is_empty() {
            return Err(self.full(ErrorKind::StorageFull.into()));
        }
        if batch.is_entries_alone() {
            if let [entry] = batch.entries
                && let Some(number) = self.write_entry(entry)?
            {
                return Ok(number);
            }
            if let Some(span) = self.span_at_once(batch.entries) {
                return self.write_entries(batch.entries, span);
            }
        }
        self.check_batch(batch)?;
        self.append_records(batch)
    }

    /// Whether the current segment and the spare files have room for the batch. If not,
    /// [`append`](Self::append) makes files, and waits for the disk.
    #[must_use]
    pub fn has_place_for(&self, batch: &Batch<'_>) -> bool {
        let compact = batch.compact.map(|start| Record::Compact { start, keeps: Keeps::Nothing });
        let records: Vec<_> = batch.records(compact).collect();
        let (runs, room) = self.lay_out(&records);
        runs.len() - 1 + usize::from(room < self.reserved_for(batch)) <= self.spares.count()
    }

    /// How many bytes the batch must leave free if it uses the last spare file.
    fn reserved_for(&self, batch: &Batch<'_>) -> usize {
        if batch.entries.is_empty() { 0 } else { self.reserved_bytes }
    }

    /// The size of these entries' records, if that is small enough to copy them into one buffer,
    /// and they fit into the current segment.
    #[inline]
    fn span_at_once(&self, entries: &[Entry]) -> Option<usize> {
        let span = entries.iter().map(entry_span).sum();
        let fits = span + self.reserved_bytes <= self.active().room();
        (fits && is_gathered(span, entries.len())).then_some(span)
    }

    /// Appends a checked batch of any kind and size.
    #[inline(never)]
    fn append_records(&mut self, batch: &Batch<'_>) -> Result<WriteNumber, Error> {
        let start = self.start_after(batch);
        let compact = (start != self.table.start()).then(|| {
            let keeps = if self.drops_all(&start) { Keeps::Nothing } else { Keeps::Suffix };
            Record::Compact { start, keeps }
        });
        let records = batch.records(compact);
        let span = records.clone().map(|record| record.span()).sum();
        let reserved = self.reserved_for(batch);
        let result = if span + reserved <= self.active().room() {
            self.write(records, span, batch)
        } else {
            let records: Vec<_> = records.collect();
            let (runs, room) = self.lay_out(&records);
            self.secure(runs.len() - 1 + usize::from(room < reserved))?;
            self.write_runs(&records, runs, batch)
        };
        if result.is_err() {
            self.health = Health::Poisoned;
        }
        result?;
        self.written.0 += 1;
        Ok(self.written)
    }

    fn check_batch(&self, batch: &Batch<'_>) -> Result<(), Error> {
        // The table must not change before the whole batch is checked and has its space.
        let start = self.start_after(batch);
        let mut last = self.last().index;
        if self.drops_all(&start) {
            last = start.id.index;
        }
        if let Some(hard_state) = batch.hard_state {
            assert!(hard_state.term >= self.table.hard_state().term, "a hard state's term falls");
        }
        if let Some(index) = batch.truncate {
            assert!(index > start.id.index, "a truncation begins before the log does");
            last = last.min(index.prev());
        }
        let term = if last == start.id.index { Some(start.id.term) } else { self.term(last) };
        self.check_entries(batch.entries, EntryId::new(term.unwrap_or_default(), last))
    }

    /// Checks entries that are to follow this one.
    fn check_entries(&self, entries: &[Entry], mut last: EntryId) -> Result<(), Error> {
        let bytes_max = self.options.entry_bytes_max();
        for entry in entries {
            let (id, bytes) = (entry.id, entry.data.len() as u64);
            if bytes > bytes_max {
                return Err(Error::TooLarge { bytes, bytes_max });
            }
            check_follows(id, last);
            last = id;
        }
        Ok(())
    }

    fn start_after(&self, batch: &Batch<'_>) -> LogStart {
        let now = self.table.start();
        batch.compact.filter(|start| start.id.index > now.id.index).unwrap_or(now)
    }

    fn drops_all(&self, start: &LogStart) -> bool {
        self.term(start.id.index) != Some(start.id.term)
    }

    /// Divides the records among the current segment and the next ones, and returns how much room
    /// is left in the last.
    fn lay_out(&self, records: &[Record<'_>]) -> (Vec<Range<usize>>, usize) {
        let mut room = self.active().room();
        let mut runs = Vec::with_capacity(1);
        let mut from = 0;
        for (at, record) in records.iter().enumerate() {
            if record.span() > room {
                runs.push(from..at);
                from = at;
                room = usize::try_from(self.options.segment_bytes).expect("bounded") - BEGIN_BYTES;
            }
            // A record larger than a segment is refused before it is written.
            room = room.saturating_sub(record.span());
        }
        runs.push(from..records.len());
        (runs, room)
    }

    /// Makes spare files until there are this many. So a full disk shows here, before any of the
    /// batch is written.
    fn secure(&mut self, spares: usize) -> Result<(), Error> {
        if self.spares.count() < spares {
            self.keep_up(Vec::new());
        }
        self.check_spares()?;
        while self.spares.count() < spares {
            let bytes = self.options.segment_bytes;
            self.spares
                .make(&*self.disk)
                .map_err(|source| not_made("a segment's file", bytes, source))?;
        }
        self.check_spares()
    }

    fn write_runs(
        &mut self,
        records: &[Record<'_>],
        runs: Vec<Range<usize>>,
        batch: &Batch<'_>,
    ) -> Result<(), Error> {
        for (at, run) in runs.into_iter().enumerate() {
            if at > 0 {
                self.roll()?;
            }
            let records = records[run].iter().copied();
            let span = records.clone().map(|record| record.span()).sum();
            self.write(records, span, batch)?;
        }
        self.keep_up(Vec::new());
        Ok(())
    }

    fn roll(&mut self) -> Result<(), Error> {
        let spare = self.spares.take().expect("secured before");
        self.footers.seal(self.segments.back().expect("never empty"), &self.table);
        let sequence = self.active().sequence.checked_add(1).expect("segments never run out");
        let header =
            Header { identity: self.identity, sequence, base: self.end(), behind: spare.behind };
        let unsynced = header.base + HEADER_BYTES as u64 - self.durable_end;
        let segment = Segment::begin(spare.file, &header, self.table.state(), unsynced)?;
        self.spares.becomes(spare.name, segment.name());
        self.names = Names::Unsynced;
        self.segments.push_back(segment);
        Ok(())
    }

    /// Writes one entry, if it is small and fits into the current segment: a fast path for the most
    /// common write.
    #[inline]
    fn write_entry(&mut self, entry: &Entry) -> Result<Option<WriteNumber>, Error> {
        let span = entry_span(entry);
        let segment = self.segments.back_mut().expect("never empty");
        let (at, room) = (segment.used, segment.room());
        if span > GATHERED_RECORD_BYTES_MAX || span + self.reserved_bytes > room {
            return Ok(None);
        }
        check_follows(entry.id, self.table.last());
        let (record, behind) = self.record.split_at_mut(span);
        let unsynced = segment.end() - self.durable_end;
        encode_entry(entry, seed(segment.salt, at), unsynced, record);
        let mut mark = RECORD_BYTES.min(room - span);
        bug!(NoEndMark => mark = 0);
        *behind.first_chunk_mut().expect("room for an end mark") = [0_u8; RECORD_BYTES];
        if let Err(source) = segment.file.write(at as u64, &[&self.record[..span + mark]]) {
            self.health = Health::Poisoned;
            return Err(Error::io("writing to", &segment.name())(source));
        }
        let location = segment.note_entry(entry, span);
        self.table.push_checked(entry.id, entry.kind, location);
        self.written.0 += 1;
        Ok(Some(self.written))
    }

    /// A fast path for a few small entries. They are checked while they are encoded, before the
    /// first byte is written.
    fn write_entries(&mut self, entries: &[Entry], span: usize) -> Result<WriteNumber, Error> {
        let segment = self.segments.back_mut().expect("never empty");
        if self.scratch.len() < span {
            self.scratch.resize(span, 0);
        }
        let (first, mut at, mut last) = (segment.used, segment.used, self.table.last());
        let mut rest = &mut self.scratch[..span];
        for entry in entries {
            check_follows(entry.id, last);
            let (record, behind) = rest.split_at_mut(entry_span(entry));
            let unsynced = segment.base + at as u64 - self.durable_end;
            encode_entry(entry, seed(segment.salt, at), unsynced, record);
            (rest, at, last) = (behind, at + record.len(), entry.id);
        }
        let mut end_mark = if span == 0 { &[] } else { segment.end_mark(at) };
        bug!(NoEndMark => end_mark = &[]);
        if let Err(source) = segment.file.write(first as u64, &[&self.scratch[..span], end_mark]) {
            self.health = Health::Poisoned;
            return Err(Error::io("writing to", &segment.name())(source));
        }
        for entry in entries {
            let location = segment.note_entry(entry, entry_span(entry));
            self.table.push_checked(entry.id, entry.kind, location);
        }
        self.written.0 += 1;
        Ok(self.written)
    }

    /// Writes records of the batch, which have `span` bytes and fit, into the current segment.
    fn write<'a>(
        &mut self,
        records: impl Iterator<Item = Record<'a>> + Clone,
        span: usize,
        batch: &Batch<'a>,
    ) -> Result<(), Error> {
        if span == 0 {
            return Ok(());
        }
        let segment = self.segments.back_mut().expect("never empty");
        let mut end_mark = segment.end_mark(segment.used + span);
        bug!(NoEndMark => end_mark = &[]);
        self.scratch.clear();
        let (salt, base, at) = (segment.salt, segment.base, segment.used);
        let mut places = Places { salt, base, at, durable_end: self.durable_end };
        let written = if is_gathered(span, records.clone().count()) {
            for mut record in records.clone() {
                let (seed, unsynced) = places.next(&record);
                bug!(TruncateInMemoryOnly =>
                    if let Record::Truncate(_) = record { record = Record::Filler(8) });
                bug!(CompactInMemoryOnly =>
                    if let Record::Compact { .. } = record { record = Record::Filler(24) });
                record.encode_whole(seed, unsynced, &mut self.scratch);
            }
            self.scratch.extend_from_slice(end_mark);
            segment.file.write(segment.used as u64, &[&self.scratch])
        } else {
            for record in records.clone() {
                let (seed, unsynced) = places.next(&record);
                record.encode(seed, unsynced, &mut self.scratch);
            }
            let mut slices = Vec::new();
            let mut heads = self.scratch.as_slice();
            for record in records.clone() {
                let (head, rest) = heads.split_at(record.head_bytes());
                let (head, padding) = (Slice::Borrowed(head), Slice::Borrowed(record.padding()));
                slices.extend([head, batch.data_of(&record), padding]);
                heads = rest;
            }
            slices.push(Slice::Borrowed(end_mark));
            segment.file.write_shared(segment.used as u64, &slices)
        };
        written.map_err(|source| Error::io("writing to", &segment.name())(source))?;
        if self.scratch.capacity() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }
        for record in records {
            let location = segment.location(&record);
            segment.note(&record);
            self.table.apply(&record, location).expect("checked before it was written");
        }
        Ok(())
    }
}

/// Records are copied into one buffer before they are written if they have at most this many bytes
/// together. Larger batches are written in slices, without that copy.
const GATHERED_BYTES_MAX: usize = 128 << 10;
/// The same for the average size of a record, in bytes.
pub(crate) const GATHERED_RECORD_BYTES_MAX: usize = 4 << 10;

/// Asserts that an entry with this id may follow the last one.
#[inline]
fn check_follows(id: EntryId, last: EntryId) {
    if let Err(reason) = follows(id, last) {
        panic!("{reason}");
    }
}

fn is_gathered(span: usize, records: usize) -> bool {
    span <= GATHERED_BYTES_MAX.min(records.saturating_mul(GATHERED_RECORD_BYTES_MAX))
}

/// How much memory is reused for the next batch, in bytes.
const SCRATCH_BYTES_MAX: usize = 256 << 10;

/// Goes from record to record, and gives each one's checksum seed and how many bytes before it are
/// not durable.
struct Places {
    salt: u32,
    base: u64,
    at: usize,
    durable_end: u64,
}

impl Places {
    fn next(&mut self, record: &Record<'_>) -> (u32, u64) {
        let place = (seed(self.salt, self.at), self.base + self.at as u64 - self.durable_end);
        self.at += record.span();
        place
    }
}

/// An entry as a record.
pub(crate) fn record(entry: &Entry) -> Record<'_> {
    Record::Entry { id: entry.id, time: entry.time, kind: entry.kind, data: &entry.data }
}

impl<'a> Batch<'a> {
    fn is_entries_alone(&self) -> bool {
        self.hard_state.is_none() && self.compact.is_none() && self.truncate.is_none()
    }

    /// The data of one of its records. Long data is shared with the disk instead of copied.
    fn data_of(&self, record: &Record<'a>) -> Slice<'a> {
        match *record {
            Record::Entry { id, data, .. } if data.len() > GATHERED_RECORD_BYTES_MAX => {
                let at = self.entries.partition_point(|entry| entry.id.index < id.index);
                Slice::Shared(&self.entries[at].data)
            }
            _ => Slice::Borrowed(record.data()),
        }
    }

    /// The batch as records, in the order that recovery relies on.
    fn records(
        &self,
        compact: Option<Record<'a>>,
    ) -> impl Iterator<Item = Record<'a>> + Clone + use<'a> {
        let entries = self.entries.iter().map(record);
        let (mut first, mut last) = (self.hard_state.map(Record::HardState), None);
        bug!(HardStateLast => (first, last) = (last, first));
        let truncate = self.truncate.map(Record::Truncate);
        first.into_iter().chain(compact).chain(truncate).chain(entries).chain(last)
    }
}

impl Options {
    /// How many bytes entries must leave free in a segment if there is no spare file, so that hard
    /// states, truncations and compactions can still be written on a full disk.
    pub(crate) fn reserved_bytes(&self) -> usize {
        const RESERVED_BYTES_MAX: u64 = 64 << 10;
        let bytes = (self.segment_bytes / 8).min(RESERVED_BYTES_MAX);
        usize::try_from(bytes).expect("64 KiB at most")
    }
}
