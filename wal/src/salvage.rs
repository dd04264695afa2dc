//! Rebuilds a corrupt log from its intact records: [`Salvage`]. `survey` reads the records, and
//! `remains` decides which entries can be kept.

mod remains;
mod survey;

use crate::append::record;
use crate::commit_note::{CommitNote, Slots, SyncPoint};
use crate::disk::{Disk, File};
use crate::error::Error;
use crate::format::{ALIGN, BEGIN_BYTES, Behind, Checkpoint, Header, Identity, seed};
use crate::given_up;
use crate::recovery::remove_spares;
use crate::segment::{Segment, make};
use crate::wal::{Options, Wal};
use holm_raft_core::{Entry, EntryId, HardState, Index, LogStart};
use remains::Remains;
use std::sync::Arc;
use survey::{StoredEntry, Survey};

/// Entries are copied in steps of this many bytes, so that the copy is never in memory as a whole.
const STEP_BYTES: usize = 1 << 20;

/// A plan to rebuild a log that [`Wal::open`] refuses as corrupt, or that does not reach back to an
/// intact snapshot.
///
/// The new log begins after the snapshot, and has the following entries up to the first corrupt
/// one, and the term and vote of the old log. Corruption in entries that the snapshot covers
/// therefore loses nothing. If entries are [`lost`](Self::lost), the [`CommitNote`] records that,
/// and the core gets them from a leader
/// ([`Raft::recall_loss`](holm_raft_core::Raft::recall_loss)).
///
/// The new log is a single segment, so at most 1 GiB of entries is kept.
pub struct Salvage {
    disk: Arc<dyn Disk>,
    options: Options,
    survey: Survey,
    note: CommitNote,
    start: LogStart,
    kept: Vec<StoredEntry>,
    hard_state: HardState,
    /// The last entry that the old log had.
    last: EntryId,
    configuration: Option<Entry>,
    /// The index of the last configuration entry, according to the sync point.
    noted_configuration: Index,
    /// The position up to which the old log was durable.
    durable: u64,
    /// A position beyond the end of the old log.
    base: u64,
}

impl Salvage {
    /// Reads the whole log without changing anything. `snapshot` is the end of the newest intact,
    /// durable snapshot, if there is one.
    ///
    /// # Errors
    /// [`Error::Irreparable`] if the corruption may hide a vote or the end of the log, and no sync
    /// point records them; [`Error::Absent`] if nothing identifies the log; [`Error::Foreign`],
    /// [`Error::Version`], and whatever the disk reports.
    pub fn plan(
        disk: &Arc<dyn Disk>,
        options: Options,
        snapshot: Option<LogStart>,
    ) -> Result<Self, Error> {
        options.check()?;
        let slots = Slots::read(&**disk)?;
        let (survey, records) = Survey::read(&**disk, slots.identity())?;
        let noted = slots.newest(&survey.identity);
        let start = snapshot.unwrap_or_default();
        let remains = Remains::of(&records, start.id, noted)?;
        let end = records.iter().map(|record| record.end).max().unwrap_or(0);
        let point = noted.sync_point.unwrap_or_default();
        let base = end.max(point.position) + ALIGN as u64;
        let configuration = remains.configuration.map(|entry| survey.entry(&entry)).transpose()?;
        let Remains { mut kept, hard_state, last, durable, .. } = remains;
        let mut bytes = overhead_bytes(&options);
        let fits = |entry: &&StoredEntry| {
            bytes += entry.span;
            bytes <= Options::SEGMENT_BYTES_MAX
        };
        kept.truncate(kept.iter().take_while(fits).count());
        let disk = Arc::clone(disk);
        let note = CommitNote::with(Arc::clone(&disk), survey.identity, slots);
        Ok(Self {
            disk,
            options,
            survey,
            note,
            start,
            kept,
            hard_state,
            last,
            configuration,
            noted_configuration: point.configuration,
            durable,
            base,
        })
    }

    /// The cluster and member that the log belongs to.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.survey.identity
    }

    /// The term and vote.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The last entry of the new log.
    #[must_use]
    pub fn kept(&self) -> EntryId {
        self.kept.last().map_or(self.start.id, |entry| entry.id)
    }

    /// Reads the entries of the new log.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn entries(&self) -> Result<Vec<Entry>, Error> {
        self.kept.iter().map(|entry| self.survey.entry(entry)).collect()
    }

    /// The last entry of the old log, if the new log ends before it.
    #[must_use]
    pub fn lost(&self) -> Option<EntryId> {
        Some(self.last).filter(|last| *last > self.kept())
    }

    /// The newest intact configuration entry after the snapshot, even if it is not kept.
    #[must_use]
    pub const fn configuration(&self) -> Option<&Entry> {
        self.configuration.as_ref()
    }

    /// Whether a change of the members is lost, so that [`configuration`](Self::configuration) and
    /// the snapshot may not name all members.
    #[must_use]
    pub fn has_lost_membership_change(&self) -> bool {
        // Entry 1 forms the cluster.
        let known = self.configuration.as_ref().map_or(Index(1), |entry| entry.id.index);
        self.noted_configuration > known.max(self.start.id.index)
    }

    /// Writes the new log and drops the old one. Durable on return. After a crash before that, the
    /// log is still corrupt, and salvaging it again has the same result.
    ///
    /// # Errors
    /// [`Error::Full`], or whatever the disk reports.
    pub fn apply(self) -> Result<(), Error> {
        let disk = &*self.disk;
        // First, because the new log has no other trace of the loss. After a loss the position is
        // beyond the old log, so that the old log can't be opened with an outdated term.
        let position = if self.lost().is_some() { self.base } else { self.durable };
        let Self { hard_state, last, noted_configuration: configuration, .. } = self;
        self.note.persist(SyncPoint { position, hard_state, last, lost: last, configuration })?;
        remove_spares(disk)?;
        let name = self.write_segment()?;
        disk.rename(Wal::UNFINISHED, &name).map_err(Error::io("naming", &name))?;
        disk.sync_directory().map_err(Error::io("syncing the directory of", &name))?;
        given_up::note(disk, self.survey.last_sequence)
    }

    /// Writes and syncs the new segment under a temporary name, and returns its final name.
    fn write_segment(&self) -> Result<String, Error> {
        let entries: u64 = self.kept.iter().map(|entry| entry.span).sum();
        let bytes = (overhead_bytes(&self.options) + entries).next_multiple_of(512);
        Wal::remove_unfinished(&*self.disk)?;
        let file = make(&*self.disk, Wal::UNFINISHED, bytes.max(self.options.segment_bytes))?;
        let (identity, sequence) = (self.identity(), self.survey.last_sequence.saturating_add(1));
        let header = Header { identity, sequence, base: self.base, behind: Behind::Zeroes };
        let (hard_state, start) = (self.hard_state, self.start);
        let state = Checkpoint { hard_state, start, last: start.id.index };
        let segment = Segment::begin(file, &header, state, 0)?;
        let (mut offset, mut buffer) = (segment.used, Vec::new());
        for stored in &self.kept {
            let entry = self.survey.entry(stored)?;
            let record = record(&entry);
            // The segment is durable before it has its name, so no bytes count as unsynced.
            record.encode_whole(seed(segment.salt, offset + buffer.len()), 0, &mut buffer);
            if buffer.len() >= STEP_BYTES {
                offset += flush(&*segment.file, offset, &mut buffer)?;
            }
        }
        flush(&*segment.file, offset, &mut buffer)?;
        segment.file.sync().map_err(Error::io("syncing", Wal::UNFINISHED))?;
        Ok(segment.name())
    }
}

/// The bytes of the new segment that entries can't use.
fn overhead_bytes(options: &Options) -> u64 {
    (BEGIN_BYTES + options.reserved_bytes()) as u64
}

/// Writes and empties the buffer. Returns how many bytes it had.
fn flush(file: &dyn File, offset: usize, buffer: &mut Vec<u8>) -> Result<usize, Error> {
    let written = file.write(offset as u64, &[buffer]).and_then(|()| file.hand_over());
    written.map_err(Error::io("writing to", Wal::UNFINISHED))?;
    Ok(std::mem::take(buffer).len())
}
