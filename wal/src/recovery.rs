//! Opening a log: reads and checks every record, and tells a torn tail from damage.
//!
//! Reading stops where no intact record follows. Records don't chain, so later ones can still be
//! found, and each says up to where the log was durable when it was written. If that is beyond the
//! stop, durable bytes are damaged, and nothing is cut off. Otherwise nothing after the stop was
//! ever acknowledged: it is a torn tail, which is zeroed durably before anything new is written, so
//! that no later recovery takes it for records. No record proves the last sync, so the sync point
//! in the commit note counts as proof too.

use crate::disk::Disk;
use crate::error::Error;
use crate::footer::{self, footer_sequence};
use crate::format::Identity;
use crate::replay::{Reading, Replay};
use crate::scan::wipe;
use crate::segment::{Segment, is_full};
use crate::spares::spare_number;
use crate::wal::{Options, Wal};
use holm_raft_core::{
    Configuration, Entry, EntryId, HardState, Index, LogStart, LogTime, Restored, SnapshotMeta,
    Term, bug,
};
use std::sync::Arc;

/// The contents of a log when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The cluster and member that the log belongs to.
    pub identity: Identity,
    /// The last term and vote.
    pub hard_state: HardState,
    /// The log begins after this; zero if nothing was compacted.
    pub start: LogStart,
    /// The first entry of each run of equal terms, ascending.
    pub terms: Vec<EntryId>,
    /// The last entry; the start's id if there is none.
    pub last: EntryId,
    /// The last entry's log time; the start's if there is none.
    pub last_time: LogTime,
    /// All configuration entries in the log, ascending.
    pub configurations: Vec<Entry>,
    /// The torn tail after the last intact record, which was cut off.
    pub torn: Option<Torn>,
}

/// A torn tail: the remains of writes that were interrupted and never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    /// The segment's file name.
    pub segment: String,
    /// Where it was cut, in bytes.
    pub offset: u64,
}

impl Recovered {
    /// How many samples of the log's size a core gets; it keeps as many as it needs. A long log has
    /// one for each 16 KiB, so that a follower's window always spans several.
    fn samples(wal: &Wal) -> usize {
        usize::try_from(wal.bytes() >> 14).unwrap_or(usize::MAX).max(4096)
    }

    /// What a core continues from, with this log. The driver adds the newest snapshot, and the part
    /// that has arrived of another one: [`Snapshots::open`](crate::Snapshots::open) returns both.
    ///
    /// # Errors
    /// [`Error::Configuration`] if this build can't read a configuration in the log.
    pub fn restored(&self, wal: &Wal) -> Result<Restored, Error> {
        let decoded = |entry: &Entry| {
            // A copy, because slices of the entry would keep its segment mapped.
            let configuration = Configuration::decode(entry.data.to_vec().into());
            let unreadable = |source| Error::Configuration { entry: entry.id, source };
            Ok((entry.id.index, configuration.map_err(unreadable)?))
        };
        Ok(Restored {
            hard_state: self.hard_state,
            start: self.start.id,
            terms: self.terms.clone(),
            last: self.last.index,
            last_time: self.last_time,
            configurations: self.configurations.iter().map(decoded).collect::<Result<_, _>>()?,
            weights: wal.weights(Self::samples(wal)),
            ..Restored::default()
        })
    }

    /// Checks that no entries are missing between the newest readable snapshot and the log.
    ///
    /// # Errors
    /// [`Error::SnapshotMissing`] if some are.
    pub fn check_snapshot(&self, snapshot: Option<&SnapshotMeta>) -> Result<(), Error> {
        let snapshot = snapshot.map_or(EntryId::ZERO, |meta| meta.last);
        if snapshot.index >= self.start.id.index {
            return Ok(());
        }
        Err(Error::SnapshotMissing { start: self.start.id, snapshot })
    }
}

impl Wal {
    /// Opens the log on this disk. On return everything in it is durable.
    ///
    /// # Errors
    /// [`Error::Absent`] where there is none; [`Error::Damaged`], [`Error::Missing`],
    /// [`Error::Unexpected`], [`Error::Foreign`] and [`Error::Version`], with nothing changed on
    /// the disk; whatever else the disk reports.
    pub fn open(disk: Arc<dyn Disk>, options: Options) -> Result<(Self, Recovered), Error> {
        Self::open_by(disk, options, Reading::All)
    }

    /// Like [`open`](Self::open), but where a segment has a footer reads that instead. Damage in
    /// such a segment is noticed only when its entries are read. From now on footers are written,
    /// as by [`keep_footers`](Self::keep_footers).
    ///
    /// # Errors
    /// As for [`open`](Self::open), as far as is read.
    pub fn open_fast(disk: Arc<dyn Disk>, options: Options) -> Result<(Self, Recovered), Error> {
        let (mut wal, recovered) = Self::open_by(disk, options, Reading::Footers)?;
        wal.keep_footers();
        Ok((wal, recovered))
    }

    fn open_by(
        disk: Arc<dyn Disk>,
        options: Options,
        reading: Reading,
    ) -> Result<(Self, Recovered), Error> {
        options.check()?;
        let opened = Self::recover(Arc::clone(&disk), options.clone(), reading);
        let Err(Error::Io { source, .. }) = &opened else { return opened };
        // Recovery writes the end of the log again. On Btrfs that takes new space, and if the disk
        // is full, the spare files can give it.
        if is_full(source) && remove_spares(&*disk)? {
            return Self::recover(disk, options, reading);
        }
        opened
    }

    fn recover(
        disk: Arc<dyn Disk>,
        options: Options,
        reading: Reading,
    ) -> Result<(Self, Recovered), Error> {
        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let mut replay = Replay::of(&*disk, &names, reading)?;
        replay.judge()?;
        let torn = settle(&mut replay, &*disk, &names)?;
        let spares: Vec<String> =
            names.into_iter().filter(|name| spare_number(name).is_some()).collect();
        let (segments, table) = (replay.segments, replay.table.ok_or(Error::Absent)?);
        let identity = replay.identity.unwrap_or_default();
        let wal = Self::of(disk, options, identity, segments, table, &spares);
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
    /// Checks that the log is intact, apart from a torn tail.
    ///
    /// # Errors
    /// [`Error::Damaged`] and [`Error::Missing`] if it is not.
    pub(crate) fn judge(&mut self) -> Result<(), Error> {
        let table = self.table.as_ref().ok_or(Error::Absent)?;
        if table.has_gap() {
            let first = self.segments.front().map(Segment::name).unwrap_or_default();
            return Err(Error::Missing { name: format!("a segment before {first}") });
        }
        self.judge_cut()
    }

    /// The same, but segments may be missing before the first one.
    ///
    /// # Errors
    /// As for [`judge`](Self::judge).
    pub(crate) fn judge_cut(&self) -> Result<(), Error> {
        let Some(cut) = &self.cut else { return Ok(()) };
        bug!(DamageCut => return Ok(()));
        if self.durable_end <= cut.position {
            return Ok(());
        }
        if let Some(name) = &cut.missing {
            return Err(Error::Missing { name: name.clone() });
        }
        let after = self.table.as_ref().map_or(UNKNOWN, |table| table.last());
        let (segment, offset) = (cut.segment.clone(), cut.offset as u64);
        Err(Error::Damaged { segment, offset, after, reason: cut.reason })
    }
}

/// Removes the spare files. Returns whether there were any.
pub(crate) fn remove_spares(disk: &dyn Disk) -> Result<bool, Error> {
    let mut names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
    names.retain(|name| spare_number(name).is_some());
    for name in &names {
        disk.remove(name).map_err(Error::io("removing", name))?;
    }
    disk.sync_directory().map_err(Error::io("syncing", "the log's directory"))?;
    Ok(!names.is_empty())
}

pub(crate) const UNKNOWN: EntryId = EntryId { term: Term(0), index: Index(0) };

/// Makes what was read durable, and removes everything else.
pub(crate) fn settle(
    replay: &mut Replay,
    disk: &dyn Disk,
    names: &[String],
) -> Result<Option<Torn>, Error> {
    if !replay.notes.is_empty() {
        // They must be durable before the segments that they drop are removed.
        disk.sync_directory().map_err(Error::io("syncing", "the log's directory"))?;
    }
    let unfinished = Wal::UNFINISHED.to_owned();
    let unfinished = names.contains(&unfinished).then_some(unfinished);
    for name in replay.after_cut.iter().rev().chain(&replay.given_up).chain(&unfinished) {
        disk.remove(name).map_err(Error::io("removing", name))?;
    }
    let is_there = |sequence| replay.segments.iter().any(|segment| segment.sequence == sequence);
    for sequence in names.iter().filter_map(|name| footer_sequence(name)) {
        if !is_there(sequence) {
            footer::remove(disk, sequence).map_err(Error::io("removing", "a footer"))?;
        }
    }
    // Before the tail is zeroed: a segment must not survive the one before it.
    let mut result = Ok(());
    bug!(DoomedSegmentsComeBack => result = Err(()));
    if result.is_ok() {
        disk.sync_directory().map_err(Error::io("syncing", "the log's directory"))?;
    }
    for name in &replay.notes {
        // The segments are durably gone. If a crash brings the note back, it does no harm.
        disk.remove(name).map_err(Error::io("removing", name))?;
    }
    let last = replay.segments.len().saturating_sub(1);
    let torn = replay.cut.take().filter(|cut| cut.is_torn);
    for (at, segment) in replay.segments.iter().enumerate() {
        bug!(OnlyTheLastSegmentRewritten => if at != last { continue });
        let mut is_torn = at == last && replay.tail.has_more;
        let name = segment.name();
        if is_torn || segment.end() > replay.durable_end {
            // Bytes that were lent to readers before may be written again once no reader holds
            // them.
            segment.file.reclaim();
            rewrite(segment, replay.durable_end).map_err(Error::io("writing again", &name))?;
            bug!(TornTailNotWiped => is_torn = false);
            if is_torn {
                wipe(&*segment.file, segment.used)
                    .map_err(Error::io("wiping the tail of", &name))?;
            }
        }
        // Each one: a repair may have found no room for its sync.
        segment.file.sync().map_err(Error::io("syncing", &name))?;
    }
    Ok(torn.map(|cut| Torn { segment: cut.segment, offset: cut.offset as u64 }))
}

/// Writes the records again that are not known to be durable, and the end mark.
///
/// If a sync failed before the restart, the page cache may have these bytes, marked as clean, while
/// the disk does not. Only another write brings them to the disk.
fn rewrite(segment: &Segment, durable_end: u64) -> std::io::Result<()> {
    bug!(RecoveryWithoutRewrite => return Ok(()));
    let known = usize::try_from(durable_end.saturating_sub(segment.base)).unwrap_or(usize::MAX);
    if known < segment.used {
        let bytes = segment.file.copy(known as u64, segment.used - known)?;
        segment.file.write(known as u64, &[&bytes, segment.end_mark(segment.used)])?;
    }
    Ok(())
}
