//! The write-ahead log: `Wal`, its options, its creation, and reading entries.
//!
//! `append` is the write path and `sync` makes writes durable. `format` defines the bytes of a
//! segment, and `segment` manages one file. `capacity` finds the files for a batch, `space` decides
//! how many files of which size the log keeps, and `spares` creates and recycles them. `table` is
//! the in-memory index, and `footer` its optional on-disk copy. `hint_file` records how far the log
//! was synced, and the `commit_hint`. Opening an existing log is in `crate::recovery`.

pub(crate) mod append;
mod capacity;
pub(crate) mod commit_hint;
pub(crate) mod footer;
pub(crate) mod format;
pub(crate) mod hint_file;
pub(crate) mod segment;
mod space;
pub(crate) mod spares;
pub(crate) mod sync;
pub(crate) mod table;

use crate::disk::{Disk, SECTOR_BYTES};
use crate::error::Error;
use crate::log::append::COALESCED_RECORD_BYTES_MAX;
use crate::log::footer::Footers;
use crate::log::format::{
    Checkpoint, ENTRY_HEADER_BYTES, Header, Identity, PREAMBLE_BYTES, RECORD_HEADER_BYTES, Trailer,
};
use crate::log::hint_file::{SlotWriter, Slots};
use crate::log::segment::{Segment, create_segment_file, entry_record_bytes, segment_sequence};
use crate::log::space::Demand;
use crate::log::spares::Spares;
use crate::log::sync::{DirectoryState, SyncTarget, UnsyncedSince};
use crate::log::table::{EntryTable, Location};
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Entry, EntryId, HardState, Index, LogStart, LogTime, Term, WriteNumber, bug};
use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

/// The settings of a [`Wal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The maximum size of a segment file, in bytes: a multiple of 512, from
    /// [`SEGMENT_BYTES_MIN`](Self::SEGMENT_BYTES_MIN) to
    /// [`SEGMENT_BYTES_MAX`](Self::SEGMENT_BYTES_MAX). 64 MiB by default. Segments start at
    /// 1 MiB, and grow and shrink with the write rate and the size of the log. An entry must fit
    /// into a segment of the maximum size.
    pub segment_bytes: u64,
}

/// A Raft write-ahead log, stored as a sequence of preallocated segment files on a [`Disk`].
///
/// The log holds the entries, the hard state (term and vote), and the point up to which entries
/// have been compacted. Use [`create`](Self::create) for a new log, and [`open`](Self::open) to
/// recover an existing log.
///
/// [`append`](Self::append) buffers a [`Batch`](crate::Batch) and returns a write number. The batch
/// is readable immediately, but is durable only after a later [`sync`](Self::sync), or
/// [`begin_sync`](Self::begin_sync) and [`finish_sync`](Self::finish_sync), has returned that
/// number or a higher one. One sync covers all earlier writes (group commit).
///
/// The log has a single writer; for several threads, use [`SharedWal`](crate::SharedWal). An append
/// blocks on the disk only if segments fill up faster than the background job preallocates new
/// files, which [`reserve_job`](Self::reserve_job) avoids.
///
/// After a failed write or sync the log is *poisoned*, and rejects all writes until it is reopened.
/// A full disk does not poison the log.
pub struct Wal {
    /// The preallocated files for future segments. Dropped before `disk`.
    pub(crate) spares: Spares,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) options: Options,
    pub(crate) identity: Identity,
    /// The number of bytes that entries must leave free in a segment if there is no spare file.
    pub(crate) reserved_bytes: usize,
    /// The segments, oldest first. Never empty; the last segment is the active one.
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) table: EntryTable,
    pub(crate) written: WriteNumber,
    pub(crate) durable: WriteNumber,
    /// The position up to which everything is durable.
    pub(crate) durable_end: u64,
    /// The start index of the log as of the last sync.
    pub(crate) durable_start: Index,
    pub(crate) directory: DirectoryState,
    /// Shared with the sync jobs, which write the sync point.
    sync_points: Arc<Mutex<SlotWriter>>,
    /// The last entry before the latest salvage, which every sync point repeats.
    lost: EntryId,
    demand: Demand,
    pub(crate) footers: Footers,
    pub(crate) in_flight_sync: Option<SyncTarget>,
    pub(crate) unsynced_since: UnsyncedSince,
    pub(crate) health: Health,
    pub(crate) space: DiskSpace,
    /// A reusable buffer for encoding batches.
    pub(crate) scratch: Vec<u8>,
    /// A reusable buffer for encoding a single small entry and its end marker.
    pub(crate) record_buffer: Box<[u8; COALESCED_RECORD_BYTES_MAX + RECORD_HEADER_BYTES]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// A write or a sync failed, so the contents of the disk are unknown.
    Poisoned,
}

/// Whether the disk had enough free space for the last sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskSpace {
    Available,
    Exhausted,
    /// Recovery had no space to zero a torn tail. A sync must do that before any new write.
    ExhaustedWithTornTail,
}

impl Default for Options {
    fn default() -> Self {
        const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
        Self { segment_bytes: SEGMENT_BYTES_DEFAULT }
    }
}

impl Options {
    /// The minimum segment size, in bytes.
    pub const SEGMENT_BYTES_MIN: u64 = 1 << 10;
    /// The maximum segment size, in bytes.
    pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

    /// The maximum size of an entry's data, in bytes.
    #[must_use]
    pub fn entry_bytes_max(&self) -> u64 {
        self.segment_bytes.saturating_sub((PREAMBLE_BYTES + ENTRY_HEADER_BYTES) as u64)
    }

    /// Checks that the segment size is within its bounds and is a multiple of the sector size.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let min = Self::SEGMENT_BYTES_MIN;
        let max = Self::SEGMENT_BYTES_MAX;
        let found = self.segment_bytes;
        let is_valid = (min..=max).contains(&found) && found.is_multiple_of(SECTOR_BYTES as u64);
        if is_valid { Ok(()) } else { Err(Error::SegmentBytes { found, min, max }) }
    }
}

impl Wal {
    /// The temporary name of a new log's first segment, until the file is durable.
    pub(crate) const TEMP_SEGMENT_NAME: &str = "segment.new";

    /// Returns whether the disk contains a log. A log whose creation was interrupted by a crash
    /// does not count, but one that has lost all its segments does.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn exists(disk: &dyn Disk) -> Result<bool, Error> {
        Ok(Self::has_segments(disk)? || Slots::read(disk)?.proves_data())
    }

    /// Returns whether the disk contains a segment file.
    #[doc(hidden)]
    pub fn has_segments(disk: &dyn Disk) -> Result<bool, Error> {
        let directory = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        Ok(directory.iter().any(|name| segment_sequence(name).is_some()))
    }

    /// Creates an empty log, which is durable on return.
    ///
    /// # Errors
    /// [`Error::Exists`], [`Error::SegmentBytes`], [`Error::Full`], or any other I/O error.
    pub fn create(
        disk: Arc<dyn Disk>,
        options: Options,
        identity: Identity,
    ) -> Result<Self, Error> {
        let first_bytes = options.first_segment_bytes();
        Self::create_small(disk, options, identity, first_bytes)
    }

    /// Like [`create`](Self::create), but the first segment has about `first_bytes`, and at
    /// most [`segment_bytes`](Options::segment_bytes).
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub fn create_small(
        disk: Arc<dyn Disk>,
        options: Options,
        identity: Identity,
        first_bytes: u64,
    ) -> Result<Self, Error> {
        options.check()?;

        // A log that has lost all its segments must not silently start again.
        let slots = Slots::read(&*disk)?;
        let has_lost_segments = slots.proves_data() && slots.identity() == Some(identity);
        if Self::has_segments(&*disk)? || has_lost_segments {
            return Err(Error::Exists);
        }

        Self::remove_unfinished(&*disk)?;
        hint_file::create_empty(&*disk)?;

        let bytes = first_bytes.clamp(Options::SEGMENT_BYTES_MIN, options.segment_bytes);
        let aligned_bytes = bytes - bytes % SECTOR_BYTES as u64;
        let file = create_segment_file(&*disk, Self::TEMP_SEGMENT_NAME, aligned_bytes)?;

        // The first segment starts at log position 0, in a zero-filled file.
        let header = Header { identity, sequence: 1, base: 0, trailer: Trailer::Zeroes };
        let state = Checkpoint::default();
        let unsynced_bytes = 0;
        let segment = Segment::initialize(file, &header, state, unsynced_bytes)?;

        // The file is durable before it gets its name, so a crash leaves a whole log or none.
        let name = segment.name();
        segment.file.sync().map_err(Error::io("syncing", Self::TEMP_SEGMENT_NAME))?;
        disk.rename(Self::TEMP_SEGMENT_NAME, &name)
            .map_err(Error::io("renaming a file to", &name))?;
        disk.sync_directory().map_err(Error::io("syncing the directory of", &name))?;

        let table = EntryTable::new(&state).expect("the empty state is consistent");
        let segments = VecDeque::from([segment]);
        let mut wal = Self::without_maintenance(disk, options, identity, segments, table, &[]);
        wal.continue_sync_points(&Slots::default());
        Ok(wal)
    }

    /// Removes the temporary file of a segment whose creation was interrupted by a crash, if the
    /// file exists.
    pub(crate) fn remove_unfinished(disk: &dyn Disk) -> Result<(), Error> {
        match disk.remove(Self::TEMP_SEGMENT_NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(Error::io("removing", Self::TEMP_SEGMENT_NAME)),
        }
    }

    /// Enables footers: from now on, a background job writes an index file for each full segment,
    /// so that [`open_fast`](Self::open_fast) need not read the segment. A footer takes 8 bytes per
    /// entry.
    pub fn keep_footers(&mut self) {
        if matches!(self.footers, Footers::Disabled) {
            self.footers = Footers::Enabled(Vec::new());
        }
    }

    /// Builds a `Wal` from durable segments, without any I/O. `leftover_names` are the spare files
    /// of an earlier run, which the first background job removes.
    pub(crate) fn without_maintenance(
        disk: Arc<dyn Disk>,
        options: Options,
        identity: Identity,
        segments: VecDeque<Segment>,
        table: EntryTable,
        leftover_names: &[String],
    ) -> Self {
        let active = segments.back().expect("there is a segment");
        Self {
            durable_end: active.end(),
            durable_start: table.start().id.index,
            spares: Spares::new(leftover_names),
            sync_points: Arc::new(Mutex::new(Slots::default().sync_point_writer(identity))),
            lost: EntryId::ZERO,
            demand: Demand::new(segments[0].base),
            disk,
            reserved_bytes: options.reserved_bytes(),
            options,
            identity,
            segments,
            table,

            written: WriteNumber(0),
            durable: WriteNumber(0),
            directory: DirectoryState::Durable,
            footers: Footers::Disabled,
            in_flight_sync: None,
            unsynced_since: UnsyncedSince::default(),
            health: Health::Healthy,
            space: DiskSpace::Available,
            scratch: Vec::new(),
            record_buffer: Box::new([0; COALESCED_RECORD_BYTES_MAX + RECORD_HEADER_BYTES]),
        }
    }

    /// Checks that the log is still healthy, in O(1). Call this regularly, for example on every
    /// tick.
    ///
    /// The background job that preallocates and recycles segment files may fail while no write is
    /// being made. Writes that are not synced yet then never become durable,
    /// [`begin_sync`](Self::begin_sync) returns `None`, and only this method reports the failure.
    ///
    /// # Errors
    /// [`Error::Sync`] the first time, [`Error::Poisoned`] from then on.
    pub fn check(&mut self) -> Result<(), Error> {
        self.check_maintenance()
    }

    pub(crate) fn check_health(&self) -> Result<(), Error> {
        if self.health == Health::Poisoned { Err(Error::Poisoned) } else { Ok(()) }
    }

    /// Returns an error if the log is poisoned. Also poisons the log if the background job that
    /// preallocates and recycles segment files has failed. After such a failure it is unknown which
    /// file names are durable, so no sync may report success.
    pub(crate) fn check_maintenance(&mut self) -> Result<(), Error> {
        self.check_health()?;
        let Some(source) = self.spares.take_error() else { return Ok(()) };
        self.health = Health::Poisoned;
        Err(Error::Sync { source })
    }

    /// Whether [`check`](Self::check) would fail. Leaves the error for that call to report.
    fn has_failed(&self) -> bool {
        self.health == Health::Poisoned || self.spares.has_failed()
    }

    /// The segment to which records are appended.
    pub(crate) fn active(&self) -> &Segment {
        self.segments.back().expect("never empty")
    }

    /// The log position after the last record.
    pub(crate) fn end(&self) -> u64 {
        self.active().end()
    }
}

/// Accessors.
impl Wal {
    /// The ID of the last entry, or of the start of the log if the log is empty.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.table.last()
    }

    /// The start of the log: the last compacted entry and its log time.
    #[must_use]
    pub fn start(&self) -> LogStart {
        self.table.start()
    }

    /// The most recently written term and vote.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.table.hard_state()
    }

    /// The cluster and member that the log belongs to.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The total size of the records in all segments, in bytes. After a compaction, the size
    /// decreases by whole segments at the next sync.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.used as u64).sum()
    }

    /// The names of the segments' files, oldest first.
    pub fn file_names(&self) -> impl Iterator<Item = String> {
        self.segments.iter().map(Segment::name)
    }

    /// The number of segments. A new segment's file gets its name at the next sync.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Samples the cumulative [`Entry::weight`] (data size plus a fixed overhead) of the log.
    /// Returns at most `samples_max` evenly spaced pairs of an index and the total weight of the
    /// entries up to that index. The last pair is for the last entry. Takes time linear in the
    /// number of entries.
    #[must_use]
    pub fn weights(&self, samples_max: usize) -> Vec<(Index, u64)> {
        let start = self.start().id.index;
        let last = self.last().index;
        let step = (last.0 - start.0).div_ceil(samples_max.max(1) as u64).max(1);

        let mut total_weight = 0;
        let mut samples = Vec::new();
        for index in start.0 + 1..=last.0 {
            let length = self.table.location(Index(index)).map_or(0, |location| location.length);
            total_weight += Entry::OVERHEAD + u64::from(length);
            if (last.0 - index).is_multiple_of(step) {
                samples.push((Index(index), total_weight));
            }
        }
        samples
    }

    /// The term of the entry at `index`, which may be the start of the log. Returns `None` for an
    /// index outside the log.
    #[must_use]
    pub fn term(&self, index: Index) -> Option<Term> {
        self.table.term(index)
    }
}

/// The maximum size of one read of adjacent records. The entries of one read share a buffer, so
/// with larger reads, holding one entry would pin more memory. With smaller reads, the overhead per
/// read would exceed the cost of verifying the checksums.
const READ_BYTES_MAX: usize = 64 << 10;

impl Wal {
    /// Reads the entry at `index` and verifies its checksum.
    ///
    /// # Errors
    /// [`Error::NotHeld`] if the log does not contain the index, [`Error::Damaged`] if the checksum
    /// does not match, or an I/O error.
    pub fn entry(&self, index: Index) -> Result<Entry, Error> {
        let location = self.location(index)?;
        let segment = self.segment(location);
        let record = segment.read(location, entry_record_bytes(location.length))?;
        segment.entry(index, location, record, || self.id_before(index))
    }

    /// Returns the id of the entry before `index`, which must be in the log.
    fn id_before(&self, index: Index) -> EntryId {
        let term = self.term(index.prev()).expect("an entry or the start precedes each entry");
        EntryId::new(term, index.prev())
    }

    /// Reads the longest prefix of `range` whose total [`Entry::weight`] is at most `bytes_max`.
    /// Returns at least one entry unless the range is empty.
    ///
    /// # Errors
    /// As for [`entry`](Self::entry).
    pub fn entries(
        &self,
        range: RangeInclusive<Index>,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, Error> {
        let (first, last) = range.into_inner();
        let mut entries = Vec::new();
        let mut index = first;
        let mut budget_bytes = bytes_max;

        while index <= last {
            let (count, size_bytes) = self.plan_read(index, last, budget_bytes)?;
            if count == 0 && !entries.is_empty() {
                break;
            }

            // The first entry is read even if it exceeds the budget.
            let end = Index(index.0 + count.max(1));
            self.read_adjacent(index..=end.prev(), size_bytes, &mut budget_bytes, &mut entries)?;
            index = end;
        }
        Ok(entries)
    }

    /// Plans one read: counts the entries from `index` to `last` that have adjacent records and fit
    /// into `budget_bytes`. Returns the count and the total size of the records. If not even the
    /// first entry fits, the count is 0 and the size is that of the first record.
    fn plan_read(
        &self,
        index: Index,
        last: Index,
        budget_bytes: u64,
    ) -> Result<(u64, usize), Error> {
        let first = self.location(index)?;
        let mut count = 0;
        let mut size_bytes = 0;
        let mut weight = 0_u64;
        let mut location = first;

        loop {
            let record_bytes = entry_record_bytes(location.length);
            weight = weight.saturating_add(Entry::OVERHEAD + u64::from(location.length));
            let is_adjacent = location.segment == first.segment
                && offset_of(location) == offset_of(first) + size_bytes;
            let fits_one_read = count == 0
                || !limit::is_exceeded(
                    Limit::LogReadBytes,
                    size_bytes + record_bytes,
                    READ_BYTES_MAX,
                );
            if !is_adjacent || !fits_one_read || weight > budget_bytes {
                return Ok((count, if count == 0 { record_bytes } else { size_bytes }));
            }

            count += 1;
            size_bytes += record_bytes;
            if index.0 + count > last.0 {
                return Ok((count, size_bytes));
            }
            location = self.location(Index(index.0 + count))?;
        }
    }

    /// Fetches the adjacent records of the entries in `indexes`, which total `size_bytes`, with one
    /// read. Appends the decoded entries to `entries`, and subtracts their weights from
    /// `budget_bytes`.
    fn read_adjacent(
        &self,
        indexes: RangeInclusive<Index>,
        size_bytes: usize,
        budget_bytes: &mut u64,
        entries: &mut Vec<Entry>,
    ) -> Result<(), Error> {
        let first = self.location(*indexes.start())?;
        let segment = self.segment(first);
        let bytes = segment.read(first, size_bytes)?;

        for index in indexes.start().0..=indexes.end().0 {
            let mut location = self.location(Index(index))?;
            let start = offset_of(location) - offset_of(first);
            let record = bytes.slice(start..start + entry_record_bytes(location.length));

            bug!(BatchVerifiedAtFirstOffset => location = first);
            let previous = || self.id_before(Index(index));
            let entry = segment.entry(Index(index), location, record, previous)?;
            *budget_bytes = budget_bytes.saturating_sub(entry.weight());
            entries.push(entry);
        }
        Ok(())
    }

    fn location(&self, index: Index) -> Result<Location, Error> {
        self.table.location(index).ok_or_else(|| Error::NotHeld {
            index,
            start: self.table.start().id,
            last: self.last(),
        })
    }

    fn segment(&self, location: Location) -> &Segment {
        let first_sequence = self.segments.front().expect("never empty").sequence;
        &self.segments[usize::try_from(location.segment - first_sequence).expect("held")]
    }

    /// The position of the first entry that is not compacted, or the end of an empty log.
    fn start_position(&self) -> u64 {
        match self.table.location(self.start().id.index.next()) {
            // A corrupt footer may give an offset beyond the segment's records.
            Some(location) => {
                let segment = self.segment(location);
                segment.end().min(segment.base + u64::from(location.offset))
            }
            None => self.end(),
        }
    }

    /// Returns the log time of the last entry, or of the log's start if the log is empty.
    pub(crate) fn last_time(&self) -> Result<LogTime, Error> {
        let last = self.last();
        let start = self.start();
        bug!(LogTimeOfAnEmptyLog => if last == start.id { return Ok(LogTime(0)) });
        if last == start.id { Ok(start.time) } else { Ok(self.entry(last.index)?.time) }
    }
}

/// Returns the byte offset of a record in its segment.
fn offset_of(location: Location) -> usize {
    usize::try_from(location.offset).expect("usize has 32 bits or more")
}
