//! The log: `Wal` and how to create one. Opening is in `recovery`, reading in `reading`, writing in
//! `append`, syncing in `sync`.

use crate::append::GATHERED_RECORD_BYTES_MAX;
use crate::disk::Disk;
use crate::error::Error;
use crate::footer::Footers;
use crate::format::{BEGIN_BYTES, Behind, Checkpoint, ENTRY_BYTES, Header, Identity, RECORD_BYTES};
use crate::segment::{Segment, make, segment_sequence};
use crate::spares::Spares;
use crate::sync::{Covered, Names, UnsyncedSince};
use crate::table::Table;
use holm_raft_core::{Entry, EntryId, HardState, Index, LogStart, Term, WriteNumber};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// How a log is laid out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of a segment file, in bytes: a multiple of 512, from
    /// [`SEGMENT_BYTES_MIN`](Self::SEGMENT_BYTES_MIN) to
    /// [`SEGMENT_BYTES_MAX`](Self::SEGMENT_BYTES_MAX). 64 MiB by default. Existing segments keep
    /// their size. An entry must fit into one segment.
    pub segment_bytes: u64,
}

/// A log on a disk.
///
/// It has one writer, which waits for the disk only if segments fill up faster than the disk makes
/// new ones.
pub struct Wal {
    /// Files for later segments. Dropped before the disk.
    pub(crate) spares: Spares,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) options: Options,
    pub(crate) identity: Identity,
    /// How many bytes entries must leave free in a segment if there is no spare file.
    pub(crate) reserved_bytes: usize,
    /// Never empty; the last one is written to.
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) table: Table,
    pub(crate) written: WriteNumber,
    pub(crate) durable: WriteNumber,
    /// The position up to which everything is durable.
    pub(crate) durable_end: u64,
    /// Where the log durably begins.
    pub(crate) durable_start: Index,
    pub(crate) names: Names,
    pub(crate) footers: Footers,
    pub(crate) syncing: Option<Covered>,
    pub(crate) waiting: UnsyncedSince,
    pub(crate) health: Health,
    pub(crate) space: DiskSpace,
    /// For encoding batches.
    pub(crate) scratch: Vec<u8>,
    /// For encoding a single small entry and the end mark after it.
    pub(crate) record: Box<[u8; GATHERED_RECORD_BYTES_MAX + RECORD_BYTES]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Sound,
    /// A write or a sync failed: nobody knows what the disk holds.
    Poisoned,
}

/// Whether the disk had room for what the last sync was to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskSpace {
    Enough,
    None,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20 }
    }
}

impl Options {
    /// The least a segment may have, in bytes.
    pub const SEGMENT_BYTES_MIN: u64 = 1 << 10;
    /// The most a segment may have, in bytes.
    pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

    /// The most bytes of data that an entry may have.
    #[must_use]
    pub fn entry_bytes_max(&self) -> u64 {
        self.segment_bytes.saturating_sub((BEGIN_BYTES + ENTRY_BYTES) as u64)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let (min, max) = (Self::SEGMENT_BYTES_MIN, Self::SEGMENT_BYTES_MAX);
        let found = self.segment_bytes;
        let fits = (min..=max).contains(&found) && found.is_multiple_of(512);
        if fits { Ok(()) } else { Err(Error::SegmentBytes { found, min, max }) }
    }
}

impl Wal {
    /// The name of a new log's first file until it is durable.
    pub(crate) const UNFINISHED: &str = "segment.new";

    /// Whether there is a log on this disk. One whose creation was interrupted by a crash does not
    /// count.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn exists(disk: &dyn Disk) -> Result<bool, Error> {
        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        Ok(names.iter().any(|name| segment_sequence(name).is_some()))
    }

    /// Makes an empty log, durable on return.
    ///
    /// # Errors
    /// [`Error::Exists`], [`Error::SegmentBytes`], [`Error::Full`], or whatever the disk reports.
    pub fn create(
        disk: Arc<dyn Disk>,
        options: Options,
        identity: Identity,
    ) -> Result<Self, Error> {
        options.check()?;
        if Self::exists(&*disk)? {
            return Err(Error::Exists);
        }
        Self::remove_unfinished(&*disk)?;
        let file = make(&*disk, Self::UNFINISHED, options.segment_bytes)?;
        let state = Checkpoint::default();
        let header = Header { identity, sequence: 1, base: 0, behind: Behind::Zeroes };
        let segment = Segment::begin(file, &header, state, 0)?;
        let name = segment.name();
        segment.file.sync().map_err(Error::io("syncing", Self::UNFINISHED))?;
        disk.rename(Self::UNFINISHED, &name).map_err(Error::io("naming", &name))?;
        disk.sync_directory().map_err(Error::io("syncing the directory of", &name))?;
        let table = Table::new(&state).expect("an empty state is no contradiction");
        Ok(Self::of(disk, options, identity, VecDeque::from([segment]), table, &[]))
    }

    /// Removes the file of a segment whose creation a crash has interrupted, if there is one.
    pub(crate) fn remove_unfinished(disk: &dyn Disk) -> Result<(), Error> {
        match disk.remove(Self::UNFINISHED) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(Error::io("removing", Self::UNFINISHED)),
        }
    }

    /// From now on writes a footer file for each full segment, so that
    /// [`open_fast`](Self::open_fast) need not read the segment. It has 8 bytes for each entry, and
    /// is written by a job of the disk.
    pub fn keep_footers(&mut self) {
        if matches!(self.footers, Footers::Unwanted) {
            self.footers = Footers::Wanted(Vec::new());
        }
    }

    /// A log whose contents are durable. Starts the job for spare files. `left` are the names of
    /// existing spare files.
    pub(crate) fn of(
        disk: Arc<dyn Disk>,
        options: Options,
        identity: Identity,
        segments: VecDeque<Segment>,
        table: Table,
        left: &[String],
    ) -> Self {
        let mut wal = Self::assembled(disk, options, identity, segments, table, left);
        wal.keep_up(left.to_vec());
        wal
    }

    /// The same without the job.
    pub(crate) fn assembled(
        disk: Arc<dyn Disk>,
        options: Options,
        identity: Identity,
        segments: VecDeque<Segment>,
        table: Table,
        left: &[String],
    ) -> Self {
        Self {
            durable_end: segments.back().expect("there is a segment").end(),
            durable_start: table.start().id.index,
            spares: Spares::new(options.segment_bytes, left),
            disk,
            reserved_bytes: options.reserved_bytes(),
            options,
            identity,
            segments,
            table,
            written: WriteNumber(0),
            durable: WriteNumber(0),
            names: Names::Durable,
            footers: Footers::Unwanted,
            syncing: None,
            waiting: UnsyncedSince::default(),
            health: Health::Sound,
            space: DiskSpace::Enough,
            scratch: Vec::new(),
            record: Box::new([0; GATHERED_RECORD_BYTES_MAX + RECORD_BYTES]),
        }
    }

    /// Whether the log still works. The job that makes spare files may fail while nobody writes.
    /// Then the last writes never become durable, [`begin_sync`](Self::begin_sync) returns `None`,
    /// and only this reports it. Call it regularly, for example at each tick. O(1).
    ///
    /// # Errors
    /// [`Error::Sync`] the first time, [`Error::Poisoned`] from then on.
    pub fn check(&mut self) -> Result<(), Error> {
        self.check_spares()
    }

    pub(crate) fn check_health(&self) -> Result<(), Error> {
        if self.health == Health::Poisoned { Err(Error::Poisoned) } else { Ok(()) }
    }

    /// The same, also for the jobs that make and recycle files. If one failed, it is unknown which
    /// names are durable, so no sync may report success any more.
    pub(crate) fn check_spares(&mut self) -> Result<(), Error> {
        self.check_health()?;
        let Some(source) = self.spares.failure() else { return Ok(()) };
        self.health = Health::Poisoned;
        Err(Error::Sync { source })
    }

    pub(crate) fn active(&self) -> &Segment {
        self.segments.back().expect("never empty")
    }

    /// The position after the last record.
    pub(crate) fn end(&self) -> u64 {
        self.active().end()
    }
}

/// Reading.
impl Wal {
    /// The last entry's id; the start's if there is none.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.table.last()
    }

    /// Where the log begins.
    #[must_use]
    pub fn start(&self) -> LogStart {
        self.table.start()
    }

    /// The term and vote as written last.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.table.hard_state()
    }

    /// The cluster and member that the log belongs to.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The size of the records in all segments, in bytes. After a compaction it falls with the next
    /// sync, by whole segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.used as u64).sum()
    }

    /// How many segments it has. A new one gets its file name with the next sync.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Running totals of [`Entry::weight`] from the log's start: pairs of an index and the weight
    /// of all entries up to it. At most `marks_max` pairs, evenly spaced; the last is for the last
    /// entry. O(entries).
    #[must_use]
    pub fn weights(&self, marks_max: usize) -> Vec<(Index, u64)> {
        let (start, last) = (self.start().id.index, self.last().index);
        let step = (last.0 - start.0).div_ceil(marks_max.max(1) as u64).max(1);
        let mut sum = 0;
        let mut marks = Vec::new();
        for index in start.0 + 1..=last.0 {
            let length = self.table.location(Index(index)).map_or(0, |place| place.length);
            sum += Entry::OVERHEAD + u64::from(length);
            if (last.0 - index).is_multiple_of(step) {
                marks.push((Index(index), sum));
            }
        }
        marks
    }

    /// The term of the entry at this index, or of the log's start; `None` for any other index.
    #[must_use]
    pub fn term(&self, index: Index) -> Option<Term> {
        self.table.term(index)
    }
}
