//! Opening a log: recovery verifies every record, and distinguishes a torn tail from corruption.
//!
//! Replay stops at the first offset without an intact record, the *stop point*. Checksums are not
//! chained, so later records can still be found, and each record states the position up to which
//! the log was durable when the record was written. No record can state this for the most recent
//! sync, so the commit hint file stores that position too.
//!
//! If any of these durable positions lies beyond the stop point, durable data is corrupt, and
//! nothing is truncated. Otherwise nothing after the stop point was ever acknowledged: the log has
//! a torn tail. The tail is durably zeroed before any new write, so that no later recovery mistakes
//! it for records.

pub(crate) mod discard;
#[cfg(not(target_family = "wasm"))]
pub(crate) mod inspect;
pub(crate) mod repair;
pub(crate) mod replay;
pub(crate) mod salvage;
pub(crate) mod scan;

use crate::disk::Disk;
#[cfg(not(target_family = "wasm"))]
use crate::disk::real::RealDisk;
use crate::error::Error;
use crate::log::footer::{self, footer_sequence};
use crate::log::format::Identity;
use crate::log::hint_file::Slots;
use crate::log::segment::{Segment, is_disk_full, segment_sequence};
use crate::log::spares::spare_number;
use crate::log::{DiskSpace, Options, Wal};
use crate::recovery::replay::{Replay, ReplayMode};
use crate::recovery::scan::zero_tail;
use holm_raft_core::{
    Configuration, Entry, EntryId, HardState, Index, LogStart, LogTime, Restored, SnapshotMeta,
    Term, bug,
};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// A summary of a log's contents, returned by [`Wal::open`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The cluster and member that the log belongs to.
    pub identity: Identity,
    /// The last persisted term and vote.
    pub hard_state: HardState,
    /// The log starts after this entry; zero if the log was never compacted.
    pub start: LogStart,
    /// The first entry of each term in the log, in ascending order.
    pub terms: Vec<EntryId>,
    /// The last entry, or the start of the log if the log is empty.
    pub last: EntryId,
    /// The log time of the last entry, or of the start if the log is empty.
    pub last_time: LogTime,
    /// All configuration entries in the log, in ascending order.
    pub configurations: Vec<Entry>,
    /// The torn tail that recovery truncated, if any.
    pub torn: Option<TornTail>,
}

/// The location of a torn tail: the remains of interrupted writes that were never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment's file name.
    pub segment: String,
    /// The byte offset in the segment at which the log was truncated.
    pub offset: u64,
}

impl Recovered {
    /// Returns how many samples of the log's cumulative size to pass to the Raft core, which uses
    /// them for flow control. The count is one per 16 KiB of log and at least 4,096, so that a
    /// follower's flow control window always spans several samples.
    fn sample_count(wal: &Wal) -> usize {
        const BYTES_PER_SAMPLE: u64 = 16 << 10;
        const SAMPLES_MIN: usize = 4096;

        usize::try_from(wal.bytes() / BYTES_PER_SAMPLE).unwrap_or(usize::MAX).max(SAMPLES_MIN)
    }

    /// Builds the state from which a Raft core restarts. The driver must add the newest snapshot
    /// and any partially received snapshot, both of which
    /// [`Snapshots::open`](crate::Snapshots::open) returns.
    ///
    /// # Errors
    /// [`Error::Configuration`] if this build cannot decode a configuration entry in the log.
    pub fn restored(&self, wal: &Wal) -> Result<Restored, Error> {
        let decode = |entry: &Entry| {
            // Copy the data, because slices of the entry would keep its segment mapped.
            let configuration = Configuration::decode(entry.data.to_vec().into());
            let to_error = |source| Error::Configuration { entry: entry.id, source };
            Ok((entry.id.index, configuration.map_err(to_error)?))
        };

        Ok(Restored {
            hard_state: self.hard_state,
            start: self.start.id,
            terms: self.terms.clone(),
            last: self.last.index,
            last_time: self.last_time,
            configurations: self.configurations.iter().map(decode).collect::<Result<_, _>>()?,
            weights: wal.weights(Self::sample_count(wal)),
            ..Restored::default()
        })
    }

    /// Checks that no entries are missing between the newest readable snapshot and the log.
    ///
    /// # Errors
    /// [`Error::SnapshotMissing`] if the log starts after the end of the snapshot.
    pub fn check_snapshot(&self, snapshot: Option<&SnapshotMeta>) -> Result<(), Error> {
        let snapshot = snapshot.map_or(EntryId::ZERO, |meta| meta.last);
        if snapshot.index >= self.start.id.index {
            return Ok(());
        }
        Err(Error::SnapshotMissing { start: self.start.id, snapshot })
    }
}

/// How recovery makes sure that the records which it has read are durable.
#[derive(Clone, Copy)]
enum DurableBy {
    /// It writes them again, and zeroes a torn tail.
    Rewrite,
    /// They were evicted from the page cache, and so were read from the disk itself.
    Eviction,
}

impl Wal {
    /// Opens the log in `directory`, or creates the directory and an empty log. Use
    /// [`open`](Self::open) and [`create`](Self::create) for another [`Disk`], for an [`Identity`],
    /// or for the summary of the recovery.
    ///
    /// # Errors
    /// As for [`RealDisk::open`], [`open`](Self::open) and [`create`](Self::create).
    #[cfg(not(target_family = "wasm"))]
    pub fn open_or_create(directory: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        options.check()?;
        let disk = Arc::new(RealDisk::open(directory)?);
        if !Self::exists(&*disk)? {
            return Self::create(disk, options, Identity::default());
        }

        let (wal, _) = Self::open(disk, options)?;
        Ok(wal)
    }

    /// Opens the log on `disk`, verifies every record, and truncates a torn tail. On return, the
    /// whole log is durable.
    ///
    /// # Errors
    /// [`Error::Absent`] if there is no log. [`Error::Damaged`], [`Error::Missing`],
    /// [`Error::Unexpected`], [`Error::Foreign`] or [`Error::Version`], in which case the disk is
    /// unchanged. Any I/O error.
    pub fn open(disk: Arc<dyn Disk>, options: Options) -> Result<(Self, Recovered), Error> {
        Self::open_with_mode(disk, options, ReplayMode::All)
    }

    /// Like [`open`](Self::open), but reads the footer of each sealed segment that has one, instead
    /// of the segment. Corruption in such a segment is detected only when its entries are read.
    /// Also enables footers, as [`keep_footers`](Self::keep_footers) does.
    ///
    /// # Errors
    /// As for [`open`](Self::open), for the data that is read.
    pub fn open_fast(disk: Arc<dyn Disk>, options: Options) -> Result<(Self, Recovered), Error> {
        let (mut wal, recovered) = Self::open_with_mode(disk, options, ReplayMode::Footers)?;
        wal.keep_footers();
        Ok((wal, recovered))
    }

    /// Opens a log for which [`open`](Self::open) finds no space, because the file system copies on
    /// write. The whole log is durable on return. If it has a torn tail, it rejects every batch
    /// with [`Error::Full`] until a sync has succeeded.
    ///
    /// # Errors
    /// As for [`open`](Self::open). The I/O error is `Unsupported` if the disk can't do this.
    #[doc(hidden)]
    pub fn open_without_space(
        disk: Arc<dyn Disk>,
        options: Options,
    ) -> Result<(Self, Recovered), Error> {
        options.check()?;

        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        for name in names.iter().filter(|name| segment_sequence(name).is_some()) {
            let file = disk.open(name).map_err(Error::io("opening", name))?;
            file.sync_and_evict().map_err(Error::io("syncing", name))?;
        }

        Self::recover(disk, options, ReplayMode::All, DurableBy::Eviction)
    }

    /// Runs recovery. If recovery fails because the disk is full, removes the spare files and
    /// retries once.
    fn open_with_mode(
        disk: Arc<dyn Disk>,
        options: Options,
        mode: ReplayMode,
    ) -> Result<(Self, Recovered), Error> {
        options.check()?;
        let result = Self::recover(Arc::clone(&disk), options.clone(), mode, DurableBy::Rewrite);
        let Err(Error::Io { source, .. }) = &result else { return result };

        // Recovery rewrites the end of the log, which needs new space on Btrfs. On a full disk,
        // removing the spare files frees that space.
        if is_disk_full(source) && remove_spares(&*disk)? {
            return Self::recover(disk, options, mode, DurableBy::Rewrite);
        }
        result
    }

    /// Replays and validates the segments, makes the result durable, and builds the `Wal` and its
    /// recovery summary.
    fn recover(
        disk: Arc<dyn Disk>,
        options: Options,
        mode: ReplayMode,
        durable_by: DurableBy,
    ) -> Result<(Self, Recovered), Error> {
        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let slots = Slots::read(&*disk)?;
        let mut replay = Replay::run(&*disk, &names, mode)?;
        if replay.segments.is_empty() && slots.proves_data() {
            return Err(Error::Missing { name: "every segment".to_owned() });
        }
        replay.validate()?;

        // The records before the sync point need not be written again.
        let identity = replay.identity.unwrap_or_default();
        let sync_point = slots.newest(&identity).sync_point.unwrap_or_default();
        replay.durable_end = replay.durable_end.max(sync_point.position);

        // Only these steps modify the disk.
        remove_obsolete_files(&replay, &*disk, &names)?;
        let mut space = DiskSpace::Available;
        match durable_by {
            DurableBy::Rewrite => sync_segments(&replay)?,
            DurableBy::Eviction if replay.tail.has_data => space = DiskSpace::ExhaustedWithTornTail,
            DurableBy::Eviction => {}
        }

        let torn_stop = replay.stop.filter(|stop| stop.is_torn);
        let torn =
            torn_stop.map(|stop| TornTail { segment: stop.segment, offset: stop.offset as u64 });

        let spares: Vec<String> =
            names.into_iter().filter(|name| spare_number(name).is_some()).collect();
        let segments = replay.segments;
        let table = replay.table.ok_or(Error::Absent)?;
        let mut wal = Self::without_maintenance(disk, options, identity, segments, table, &spares);
        wal.space = space;
        wal.continue_sync_points(&slots);
        wal.start_maintenance();

        let recovered = Recovered {
            identity: wal.identity,
            hard_state: wal.hard_state(),
            start: wal.start(),
            terms: wal.table.terms().collect(),
            last: wal.last(),
            last_time: wal.last_time()?,
            configurations: wal
                .table
                .configurations()
                .map(|index| wal.entry(index))
                .collect::<Result<_, _>>()?,
            torn,
        };
        Ok((wal, recovered))
    }
}

impl Replay {
    /// Checks that the replayed log is intact, apart from a torn tail.
    ///
    /// # Errors
    /// [`Error::Damaged`] or [`Error::Missing`] if durable data is corrupt or missing.
    pub(crate) fn validate(&mut self) -> Result<(), Error> {
        let table = self.table.as_ref().ok_or(Error::Absent)?;
        if table.has_gap() {
            let first = self.segments.front().map(Segment::name).unwrap_or_default();
            return Err(Error::Missing { name: format!("a segment before {first}") });
        }
        self.validate_stop_point()
    }

    /// Checks that the first unreadable record, at which replay stopped, lies after all data known
    /// to be durable, and so is only a torn tail. Unlike [`validate`](Self::validate), allows
    /// segments to be missing before the first segment.
    ///
    /// # Errors
    /// As for [`validate`](Self::validate).
    pub(crate) fn validate_stop_point(&self) -> Result<(), Error> {
        let Some(stop) = &self.stop else { return Ok(()) };
        bug!(CorruptionTruncated => return Ok(()));
        if self.durable_end <= stop.position {
            return Ok(());
        }

        if let Some(name) = &stop.missing {
            return Err(Error::Missing { name: name.clone() });
        }
        let after = self.table.as_ref().map_or(UNKNOWN_ENTRY, |table| table.last());
        Err(Error::Damaged {
            segment: stop.segment.clone(),
            offset: stop.offset as u64,
            after,
            reason: stop.reason,
        })
    }
}

/// Durably removes all spare files. Returns whether there were any.
pub(crate) fn remove_spares(disk: &dyn Disk) -> Result<bool, Error> {
    let mut names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
    names.retain(|name| spare_number(name).is_some());
    for name in &names {
        disk.remove(name).map_err(Error::io("removing", name))?;
    }

    disk.sync_directory().map_err(Error::io("syncing", "the log's directory"))?;
    Ok(!names.is_empty())
}

/// The entry ID that an error reports when no intact entry precedes the corruption.
pub(crate) const UNKNOWN_ENTRY: EntryId = EntryId { term: Term(0), index: Index(0) };

/// Durably removes the segments that are not part of the replayed log, and their footers. Then
/// removes the marker files that name discarded segments. `names` lists the directory.
fn remove_obsolete_files(replay: &Replay, disk: &dyn Disk, names: &[String]) -> Result<(), Error> {
    if !replay.discard_markers.is_empty() {
        // A discard marker must be durable before its segments are removed.
        disk.sync_directory().map_err(Error::io("syncing", "the log's directory"))?;
    }

    for name in replay.segments_after_stop.iter().rev().chain(&replay.discarded_segments) {
        disk.remove(name).map_err(Error::io("removing", name))?;
    }
    let unfinished = Wal::TEMP_SEGMENT_NAME;
    if names.iter().any(|name| name == unfinished) {
        disk.remove(unfinished).map_err(Error::io("removing", unfinished))?;
    }

    let has_segment = |sequence| replay.segments.iter().any(|segment| segment.sequence == sequence);
    for sequence in names.iter().filter_map(|name| footer_sequence(name)) {
        if !has_segment(sequence) {
            footer::remove(disk, sequence).map_err(Error::io("removing", "a footer"))?;
        }
    }
    sync_removals(disk)?;

    for name in &replay.discard_markers {
        // The discarded segments are durably removed, so a marker that reappears after a crash is
        // harmless.
        disk.remove(name).map_err(Error::io("removing", name))?;
    }
    Ok(())
}

/// Makes all replayed records durable, and zeroes a torn tail in the last segment.
fn sync_segments(replay: &Replay) -> Result<(), Error> {
    for position in segments_to_sync(replay) {
        let segment = &replay.segments[position];
        let is_torn = position + 1 == replay.segments.len() && replay.tail.has_data;
        let name = segment.name();

        // After a failed sync, the page cache may hold bytes as clean that the disk lacks. So all
        // records that are not proved durable are written again.
        if is_torn || segment.end() > replay.durable_end {
            // Lift the write protection of bytes that were read earlier.
            segment.file.reclaim();
            rewrite_unsynced(segment, replay.durable_end).map_err(Error::io("rewriting", &name))?;
            if is_torn {
                zero_torn_tail(segment).map_err(Error::io("zeroing the tail of", &name))?;
            }
        }

        segment.file.sync().map_err(Error::io("syncing", &name))?;
    }
    Ok(())
}

/// Removals must be durable before the tail is zeroed. Otherwise a crash could bring back a later
/// segment, which would no longer continue the shortened one.
fn sync_removals(disk: &dyn Disk) -> Result<(), Error> {
    bug!(RemovedSegmentsReappear => return Ok(()));
    disk.sync_directory().map_err(Error::io("syncing", "the log's directory"))
}

/// Every segment is synced, because the sync of an earlier repair may have failed on a full disk.
fn segments_to_sync(replay: &Replay) -> Range<usize> {
    let count = replay.segments.len();
    bug!(OnlyTheLastSegmentRewritten => return count.saturating_sub(1)..count);
    0..count
}

fn zero_torn_tail(segment: &Segment) -> io::Result<()> {
    bug!(TornTailNotWiped => return Ok(()));
    zero_tail(&*segment.file, segment.used)
}

/// Rewrites the segment's records after position `durable_end`, and the end marker.
///
/// If a sync failed before the restart, the page cache may hold these bytes as clean although the
/// disk does not have them. Only another write makes the next sync persist them.
fn rewrite_unsynced(segment: &Segment, durable_end: u64) -> std::io::Result<()> {
    bug!(RecoveryWithoutRewrite => return Ok(()));
    let durable_offset =
        usize::try_from(durable_end.saturating_sub(segment.base)).unwrap_or(usize::MAX);
    if durable_offset < segment.used {
        let bytes = segment.file.copy(durable_offset as u64, segment.used - durable_offset)?;
        segment.file.write(durable_offset as u64, &[&bytes, segment.end_marker(segment.used)])?;
    }
    Ok(())
}
