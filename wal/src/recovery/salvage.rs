//! [`Salvage`] rebuilds a corrupt log from its intact records. `Survey` finds the records, and
//! `SalvageAnalysis` decides which entries can be kept.

use crate::disk::{Disk, File, SECTOR_BYTES};
use crate::error::Error;
use crate::log::append::entry_record;
use crate::log::format::{
    ALIGN, Checkpoint, ENTRY_HEADER_BYTES, HEADER_BYTES, Header, HeaderError, Identity,
    PREAMBLE_BYTES, ParsedRecord, Record, Retention, Trailer, salt, seed,
};
use crate::log::hint_file::{Hint, SlotWriter, Slots, SyncPoint};
use crate::log::segment::{Segment, create_segment_file, segment_name, segment_sequence};
use crate::log::{Options, Wal};
use crate::recovery::discard::{self, parse_discard_marker};
use crate::recovery::remove_spares;
use crate::recovery::scan::Scanner;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Entry, EntryId, EntryKind, HardState, Index, LogStart, LogTime, bug};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Entries are copied in steps of this many bytes, so that the whole copy is never in memory.
const COPY_STEP_BYTES: usize = 1 << 20;

/// A plan to rebuild a log that [`Wal::open`] rejects as corrupt, or that does not reach back to an
/// intact snapshot.
///
/// The new log starts after the snapshot. It contains the subsequent entries up to the first
/// corrupt entry, and the term and vote of the old log. Corruption in entries that the snapshot
/// covers therefore loses nothing. If entries are [`lost`](Self::lost), the
/// [`CommitHint`](crate::CommitHint) records the loss, and the Raft core fetches the entries from a
/// leader ([`Stored::lost`](holm_raft_core::Stored::lost)).
///
/// The new log is a single segment, so at most 1 GiB of entries is kept.
pub struct Salvage {
    disk: Arc<dyn Disk>,
    options: Options,
    survey: Survey,
    sync_points: SlotWriter,
    start: LogStart,
    kept: Vec<StoredEntry>,
    hard_state: HardState,
    /// The last entry of the old log.
    last: EntryId,
    configuration: Option<Entry>,
    /// The index of the last configuration entry, according to the sync point.
    hinted_configuration: Index,
    /// The position up to which the old log was durable.
    durable_end: u64,
    /// The base position of the new segment, which lies beyond the end of the old log.
    base: u64,
    /// A gap that may hide a vote or the end of the log.
    unresolved_gap: Option<Gap>,
}

impl Salvage {
    /// Plans a salvage, which rebuilds a corrupt log from its intact records. Reads the whole log
    /// without modifying anything. `snapshot` is the end of the newest intact, durable snapshot, if
    /// there is one.
    ///
    /// # Errors
    /// [`Error::Irreparable`] if the corruption may hide a vote or the end of the log, and the
    /// `CommitHint` file does not record them. [`Error::Absent`] if no file identifies the log.
    /// [`Error::Foreign`], [`Error::Version`], or any I/O error.
    pub fn plan(
        disk: &Arc<dyn Disk>,
        options: Options,
        snapshot: Option<LogStart>,
    ) -> Result<Self, Error> {
        let salvage = Self::plan_unchecked(disk, options, snapshot)?;
        let Some(gap) = &salvage.unresolved_gap else { return Ok(salvage) };

        Err(Error::Irreparable {
            segment: segment_name(gap.end_sequence),
            offset: gap.end_offset as u64,
            reason: "the preceding bytes may have held a vote or the last entries",
        })
    }

    /// Like [`plan`](Self::plan), but also accepts a log that is
    /// [irreparable](Self::is_irreparable).
    #[doc(hidden)]
    pub fn plan_unchecked(
        disk: &Arc<dyn Disk>,
        options: Options,
        snapshot: Option<LogStart>,
    ) -> Result<Self, Error> {
        options.check()?;
        let slots = Slots::read(&**disk)?;
        let (survey, records) = Survey::read(&**disk, slots.identity())?;

        let hint = slots.newest(&survey.identity);
        let start = snapshot.unwrap_or_default();
        let analysis = SalvageAnalysis::analyze(&records, start.id, hint);
        let unresolved_gap = analysis.hard_state_gap.or(analysis.last_entry_gap).cloned();

        let end = records.iter().map(|record| record.end).max().unwrap_or(0);
        let sync_point = hint.sync_point.unwrap_or_default();
        // The new segment starts at a log position beyond everything in the old log.
        let base = end.max(sync_point.position) + ALIGN as u64;

        let configuration = analysis.configuration.map(|entry| survey.entry(&entry)).transpose()?;
        let SalvageAnalysis { mut kept, hard_state, last, durable_end, .. } = analysis;
        kept.truncate(count_fitting_entries(&kept, &options));

        let disk = Arc::clone(disk);
        let sync_points = slots.sync_point_writer(survey.identity);
        Ok(Self {
            disk,
            options,
            survey,
            sync_points,
            start,
            kept,
            hard_state,
            last,
            configuration,
            hinted_configuration: sync_point.configuration,
            durable_end,
            base,
            unresolved_gap,
        })
    }

    /// Whether the corruption may hide a vote or the end of the log. The new log can then start a
    /// new cluster, but must never take part in the old one.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_irreparable(&self) -> bool {
        self.unresolved_gap.is_some()
    }

    /// The cluster and member that the log belongs to.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.survey.identity
    }

    /// The term and vote of the new log.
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
    /// Any I/O error.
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

    /// Returns whether a membership change was lost. If so, [`configuration`](Self::configuration)
    /// and the snapshot may not list all members.
    #[must_use]
    pub fn has_lost_membership_change(&self) -> bool {
        // Entry 1 is the initial configuration, which is not a membership change.
        let intact_index = self.configuration.as_ref().map_or(Index(1), |entry| entry.id.index);
        self.hinted_configuration > intact_index.max(self.start.id.index)
    }

    /// Writes the new log and discards the old log. The result is durable on return. After a crash
    /// during the call, the log is still corrupt, and another salvage has the same result.
    ///
    /// # Errors
    /// [`Error::Full`], or any other I/O error.
    pub fn apply(mut self) -> Result<(), Error> {
        let disk = &*self.disk;

        // Write the commit hint file first, because only that file will record that entries were
        // lost. If entries are lost, the recorded synced position lies beyond the end of the old
        // log. After a crash, the old log then counts as corrupt, and cannot be opened with an
        // outdated term.
        let position = if self.lost().is_some() { self.base } else { self.durable_end };
        let Self { hard_state, last, hinted_configuration: configuration, .. } = self;
        self.sync_points
            .persist(disk, &SyncPoint { position, hard_state, last, lost: last, configuration })?;

        remove_spares(disk)?;
        let name = self.write_segment()?;
        disk.rename(Wal::TEMP_SEGMENT_NAME, &name)
            .map_err(Error::io("renaming a file to", &name))?;
        disk.sync_directory().map_err(Error::io("syncing the directory of", &name))?;

        // The commit point: this marker file makes recovery ignore all old segments.
        discard::write_discard_marker(disk, self.survey.last_sequence)
    }

    /// Writes and syncs the new segment under a temporary name, and returns its final name.
    fn write_segment(&self) -> Result<String, Error> {
        let entry_bytes: u64 = self.kept.iter().map(|entry| entry.size_bytes).sum();
        let bytes =
            (overhead_bytes(&self.options) + entry_bytes).next_multiple_of(SECTOR_BYTES as u64);
        Wal::remove_unfinished(&*self.disk)?;
        let file = create_segment_file(
            &*self.disk,
            Wal::TEMP_SEGMENT_NAME,
            bytes.max(self.options.first_segment_bytes()),
        )?;

        let header = Header {
            identity: self.identity(),
            sequence: self.survey.last_sequence.saturating_add(1),
            base: self.base,
            trailer: Trailer::Zeroes,
        };
        let state = Checkpoint {
            hard_state: self.hard_state,
            start: self.start,
            last: self.start.id.index,
        };
        // The segment is durable before it gets its name.
        let unsynced_bytes = 0;
        let segment = Segment::initialize(file, &header, state, unsynced_bytes)?;

        let mut offset = segment.used;
        let mut buffer = Vec::new();
        for stored in &self.kept {
            let entry = self.survey.entry(stored)?;
            let seed = seed(segment.salt, offset + buffer.len());
            entry_record(&entry).encode_whole(seed, unsynced_bytes, &mut buffer);
            if limit::is_reached(Limit::SalvageBufferBytes, buffer.len(), COPY_STEP_BYTES) {
                offset += flush(&*segment.file, offset, &mut buffer)?;
            }
        }

        flush(&*segment.file, offset, &mut buffer)?;
        segment.file.sync().map_err(Error::io("syncing", Wal::TEMP_SEGMENT_NAME))?;
        Ok(segment.name())
    }
}

/// Counts the leading `entries` that fit into the new log: one segment of the maximum size.
fn count_fitting_entries(entries: &[StoredEntry], options: &Options) -> usize {
    let mut bytes = overhead_bytes(options);
    let fits = |entry: &&StoredEntry| {
        bytes += entry.size_bytes;
        bytes <= Options::SEGMENT_BYTES_MAX
    };
    entries.iter().take_while(fits).count()
}

/// The number of bytes in the new segment that are not available for entries.
fn overhead_bytes(options: &Options) -> u64 {
    (PREAMBLE_BYTES + options.reserved_bytes()) as u64
}

/// Writes `buffer` to the file at `offset` and empties the buffer. Returns the number of bytes
/// written.
fn flush(file: &dyn File, offset: usize, buffer: &mut Vec<u8>) -> Result<usize, Error> {
    // `hand_over` flushes the write to the kernel, without fsync.
    let result = file.write(offset as u64, &[buffer]).and_then(|()| file.hand_over());
    result.map_err(Error::io("writing to", Wal::TEMP_SEGMENT_NAME))?;
    Ok(std::mem::take(buffer).len())
}

/// The open segment files of a log that is being salvaged.
struct Survey {
    identity: Identity,
    /// The highest segment number in use; 0 if there is none.
    last_sequence: u32,
    files: BTreeMap<u32, Arc<dyn File>>,
}

/// An intact record, with its position and the gap that precedes it.
struct IntactRecord {
    effect: RecordEffect,
    /// The corrupt or missing bytes between the previous intact record and this record.
    gap: Option<Gap>,
    /// The log position after the record.
    end: u64,
    /// The position up to which the record proves the log durable.
    durable_end: u64,
}

/// The effect of a record on the log.
#[derive(Clone, Copy)]
enum RecordEffect {
    State(Checkpoint),
    HardState(HardState),
    /// A snapshot up to this entry replaced the log.
    Reset(EntryId),
    Truncate(Index),
    Entry(StoredEntry),
    Other,
}

/// The metadata and on-disk location of an entry, without its data.
#[derive(Clone, Copy)]
struct StoredEntry {
    id: EntryId,
    time: LogTime,
    kind: EntryKind,
    /// The encoded size of the entry's record.
    size_bytes: u64,
    sequence: u32,
    offset: usize,
}

/// A range of corrupt or missing bytes between two intact records.
#[derive(Clone)]
struct Gap {
    /// The log positions of the gap. If `bytes` is `u64::MAX`, only the start is reliable.
    positions: Range<u64>,
    /// The size of the gap; `u64::MAX` if unknown.
    bytes: u64,
    /// Whether intact record headers show that the gap held only entries.
    has_only_entries: bool,
    /// The number of the segment in which the gap ends, for an error message.
    end_sequence: u32,
    /// The offset in that segment at which the gap ends.
    end_offset: usize,
}

impl Survey {
    /// Opens all segments that are not discarded, and returns their intact records in log order.
    /// `hinted_identity` is used if no segment has an intact header.
    fn read(
        disk: &dyn Disk,
        hinted_identity: Option<Identity>,
    ) -> Result<(Self, Vec<IntactRecord>), Error> {
        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let last_discarded =
            names.iter().filter_map(|name| parse_discard_marker(name)).max().unwrap_or(0);
        let sequences = names.iter().filter_map(|name| segment_sequence(name));

        let mut files = BTreeMap::new();
        let mut bases = BTreeMap::new();
        let mut identity = None;
        for sequence in sequences.filter(|sequence| *sequence > last_discarded) {
            let name = segment_name(sequence);
            let file = disk.open(&name).map_err(Error::io("opening", &name))?;
            if let Some(header) =
                read_header(&*file, &name)?.filter(|candidate| candidate.sequence == sequence)
            {
                if *identity.get_or_insert(header.identity) != header.identity {
                    return Err(Error::Foreign { name });
                }
                bases.insert(sequence, header.base);
            }
            files.insert(sequence, file);
        }

        let identity = identity.or(hinted_identity).ok_or(Error::Absent)?;
        let last_sequence = files.keys().next_back().copied().unwrap_or(last_discarded);
        let survey = Self { identity, last_sequence, files };

        let mut records = Vec::new();
        for sequence in survey.files.keys() {
            let result = survey.scan(*sequence, bases.get(sequence).copied(), &mut records);
            result.map_err(Error::io("reading", &segment_name(*sequence)))?;
        }
        Ok((survey, records))
    }

    /// Appends the intact records of segment number `sequence` to `records`, each with the gap of
    /// corrupt or missing bytes that precedes it, if any. A gap of unknown size has `u64::MAX`
    /// bytes. `base` is the segment's log position, or `None` if the segment header is corrupt.
    fn scan(
        &self,
        sequence: u32,
        base: Option<u64>,
        records: &mut Vec<IntactRecord>,
    ) -> io::Result<()> {
        let salt = salt(&self.identity, sequence);
        let mut scanner = new_scanner(&*self.files[&sequence]);
        let prior_segment_end = records.last().map_or(0, |record| record.end);
        let position = |offset: usize| base.unwrap_or(prior_segment_end) + offset as u64;

        let mut previous_end = prior_segment_end;
        let mut expected_offset = HEADER_BYTES;
        while let Some(offset) = scanner.next_record(expected_offset, salt)? {
            let start = position(offset);
            let is_first = expected_offset == HEADER_BYTES;

            // Before a segment's first record, the gap's size is known only if the segment starts
            // exactly where the previous intact record ended.
            let is_contiguous = !is_first || base == Some(prior_segment_end);
            let bytes = if is_contiguous { (offset - expected_offset) as u64 } else { u64::MAX };
            let has_only_entries =
                !is_first && contains_only_entries(&mut scanner, expected_offset..offset, salt)?;
            let gap = (bytes > 0).then_some(Gap {
                positions: previous_end..start,
                bytes,
                has_only_entries,
                end_sequence: sequence,
                end_offset: offset,
            });

            let Some(parsed) = scanner.record_at(offset, salt)? else { break };
            expected_offset = offset + parsed.size_bytes;
            previous_end = position(expected_offset);
            let effect = effect_of(&parsed, sequence, offset);
            let durable_end = start.saturating_sub(parsed.unsynced_bytes);
            records.push(IntactRecord { effect, gap, end: previous_end, durable_end });
        }
        Ok(())
    }

    /// Reads the entry's data from disk, and verifies its checksum again.
    fn entry(&self, stored: &StoredEntry) -> Result<Entry, Error> {
        let StoredEntry { id, time, kind, size_bytes, sequence, offset } = *stored;
        let name = segment_name(sequence);
        let size_bytes = usize::try_from(size_bytes).expect("in a segment");
        let bytes = self.files[&sequence].copy(offset as u64, size_bytes);
        let bytes = bytes.map_err(Error::io("reading", &name))?;

        let seed = seed(salt(&self.identity, sequence), offset);
        let Some(record) = Record::parse_record(&bytes, seed) else {
            let reason = "an entry changed between two reads";
            return Err(Error::Damaged { segment: name, offset: offset as u64, after: id, reason });
        };
        Ok(Entry { id, time, kind, data: bytes.slice_ref(record.data()) })
    }
}

fn new_scanner(file: &dyn File) -> Scanner<'_> {
    let len = usize::try_from(file.len().min(Options::SEGMENT_BYTES_MAX)).expect("bounded");
    Scanner::new(file, len, Vec::new())
}

/// Reads the segment header; `None` if the header is corrupt.
fn read_header(file: &dyn File, name: &str) -> Result<Option<Header>, Error> {
    let mut scanner = new_scanner(file);
    match Header::decode(scanner.bytes(0, HEADER_BYTES).map_err(Error::io("reading", name))?) {
        Ok(header) => Ok(Some(header)),
        Err(HeaderError::Version(found)) => Err(Error::Version { name: name.to_owned(), found }),
        Err(HeaderError::Malformed) => Ok(None),
    }
}

/// Returns whether the range consists exactly of entry records with intact headers.
fn contains_only_entries(
    scanner: &mut Scanner<'_>,
    bytes: Range<usize>,
    salt: u32,
) -> io::Result<bool> {
    let mut offset = bytes.start;
    while offset < bytes.end {
        match scanner.record_with_intact_header(offset, salt)? {
            Some(ParsedRecord { record: Record::Entry { .. }, size_bytes, .. }) => {
                offset += size_bytes
            }
            _ => return Ok(false),
        }
    }
    Ok(offset == bytes.end)
}

/// Classifies a parsed record, which is located at `offset` in segment number `sequence`.
fn effect_of(parsed: &ParsedRecord<'_>, sequence: u32, offset: usize) -> RecordEffect {
    match parsed.record {
        Record::State(state) => RecordEffect::State(state),
        Record::HardState(hard_state) => RecordEffect::HardState(hard_state),
        Record::Compact { start, retention: Retention::Nothing } => RecordEffect::Reset(start.id),
        Record::Truncate(index) => RecordEffect::Truncate(index),
        Record::Entry { id, time, kind, .. } => {
            let size_bytes = parsed.size_bytes as u64;
            RecordEffect::Entry(StoredEntry { id, time, kind, size_bytes, sequence, offset })
        }
        Record::Compact { .. } | Record::Filler(_) => RecordEffect::Other,
    }
}

/// `SalvageAnalysis` determines what the intact records of a corrupt log prove.
///
/// A gap of corrupt bytes may hide any record. The entries before and after a gap belong to the
/// same log only if the gap cannot hide a truncation with replacement entries. The hard state and
/// the last entry are known only if a later record or the sync point states them.
struct SalvageAnalysis<'a> {
    /// The consecutive entries after the snapshot that can be kept. At some point in time, the log
    /// after the snapshot consisted of exactly these entries.
    kept: Vec<StoredEntry>,
    hard_state: HardState,
    /// The last entry of the corrupt log.
    last: EntryId,
    /// The newest configuration entry after the snapshot.
    configuration: Option<StoredEntry>,
    /// The position up to which the log is known to have been durable.
    durable_end: u64,
    snapshot: EntryId,
    hint: Hint,
    /// Whether, as of the current record, `kept` holds all entries that the log had after the
    /// snapshot.
    is_connected: bool,
    /// The total size of the gaps since the last entry, in bytes.
    gap_bytes: u64,
    /// A gap that may hide a newer hard state.
    hard_state_gap: Option<&'a Gap>,
    /// A gap that may hide a later entry.
    last_entry_gap: Option<&'a Gap>,
}

impl<'a> SalvageAnalysis<'a> {
    /// Replays the intact records of a corrupt log, to determine the entries to keep, the hard
    /// state and the last entry. `snapshot` is the last entry of the snapshot, or zero. `hint`
    /// holds the committed entry and the log's state at its last recorded sync.
    fn analyze(records: &'a [IntactRecord], snapshot: EntryId, hint: Hint) -> Self {
        let point = hint.sync_point.unwrap_or_default();
        let durable_end =
            records.iter().map(|record| record.durable_end).fold(point.position, u64::max);
        let mut analysis = Self {
            kept: Vec::new(),
            hard_state: point.hard_state,
            last: EntryId::ZERO,
            configuration: None,
            durable_end,
            snapshot,
            hint,
            is_connected: true,
            gap_bytes: 0,
            hard_state_gap: None,
            last_entry_gap: None,
        };

        for record in records {
            match &record.gap {
                // This gap is a torn tail, so nothing after it was acknowledged.
                Some(gap) if gap.positions.start >= durable_end => break,
                Some(gap) => analysis.skip_gap(gap, point.position),
                None => {}
            }
            analysis.apply(record.effect);
        }

        // The log's last records may be gone. The hint file and the snapshot show how far the log
        // has reached, even before an earlier salvage (`lost`).
        let mut hinted_last = [point.last, point.lost, hint.committed, snapshot];
        bug!(SalvageOverlooksLostTail => hinted_last.fill(snapshot));
        analysis.last = hinted_last.into_iter().fold(analysis.last, EntryId::max);

        // Raise the term to that of the last entry. If this forgets a vote in that term, no harm is
        // done: any other candidate of the term lacks that entry, and so cannot get this member's
        // vote.
        analysis.merge_hard_state(HardState { term: analysis.last.term, vote: None });
        analysis
    }

    /// Accounts for a gap of corrupt bytes. The commit hint file records the hard state and the
    /// last entry as of `sync_position`. A gap that extends beyond that position may hide later
    /// entries or a newer hard state, so the gap is remembered until a later record resolves the
    /// doubt.
    fn skip_gap(&mut self, gap: &'a Gap, mut sync_position: u64) {
        bug!(SalvageIgnoresSyncPoint => sync_position = 0);
        self.gap_bytes = self.gap_bytes.saturating_add(gap.bytes);
        if gap.positions.end > sync_position {
            self.last_entry_gap = Some(gap);
            if !gap.has_only_entries {
                self.hard_state_gap = Some(gap);
            }
        }
    }

    /// Applies one intact record of a corrupt log. An earlier gap of corrupt bytes may have hidden
    /// a newer hard state (`hard_state_gap`) or later entries (`last_entry_gap`). A record that
    /// states the hard state or the last entry clears the corresponding doubt.
    fn apply(&mut self, effect: RecordEffect) {
        match effect {
            RecordEffect::State(state) => {
                let hinted_last = self.hint.sync_point.unwrap_or_default().last;
                self.merge_hard_state(state.hard_state);
                self.hard_state_gap = None;

                // Either the log was empty there, or its last index may show that the gap hid no
                // unknown entry.
                if state.last == state.start.id.index {
                    self.reset_to(state.start.id);
                } else if state.last
                    <= self.last.index.max(self.snapshot.index).max(hinted_last.index)
                {
                    self.last_entry_gap = None;
                }
            }
            RecordEffect::HardState(hard_state) => {
                self.merge_hard_state(hard_state);
                self.hard_state_gap = None;
            }
            RecordEffect::Reset(start) => self.reset_to(start),
            RecordEffect::Truncate(index) => {
                self.configuration.take_if(|entry| entry.id.index >= index);
                // If the kept entries no longer lead up to this point of the log, they stand for
                // an earlier state of the log, which later truncations do not affect.
                if self.is_connected {
                    self.kept.truncate(self.count_before(index));
                }
            }
            RecordEffect::Entry(entry) if entry.id.index <= self.snapshot.index => {
                self.reset_to(entry.id)
            }
            RecordEffect::Entry(entry) => self.push(entry),
            RecordEffect::Other => {}
        }
    }

    /// Keeps the newer of the current hard state and `other`. Within a term, a vote can be added
    /// but never removed.
    fn merge_hard_state(&mut self, other: HardState) {
        let recency = |hard_state: &HardState| (hard_state.term, hard_state.vote.is_some());
        self.hard_state = std::cmp::max_by_key(other, self.hard_state, recency);
    }

    /// Records that the log ends at `last`, whichever entries earlier corrupt bytes may have held.
    fn set_last(&mut self, last: EntryId) {
        self.last = last;
        self.last_entry_gap = None;
        self.gap_bytes = 0;
    }

    /// Records that the log now ends at `last`, an entry that the snapshot covers or that the log
    /// was restarted at. No entry up to `last` is kept.
    fn reset_to(&mut self, last: EntryId) {
        self.set_last(last);

        // If the log has a different entry at the snapshot's last index, the following entries
        // conflict with the snapshot (Raft §7).
        self.is_connected = last.index < self.snapshot.index || last == self.snapshot;
        self.kept.clear();
        self.configuration = None;
    }

    /// Processes an intact entry after the snapshot. The entry is added to `kept`, the entries of
    /// the rebuilt log, only if it provably continues them despite any gaps of corrupt bytes.
    fn push(&mut self, entry: StoredEntry) {
        if entry.kind == EntryKind::Configuration {
            self.configuration = Some(entry);
        }

        // If this entry directly follows the snapshot, an earlier conflict with the snapshot may be
        // resolved: the corrupt bytes before the entry may have replaced the conflicting entry.
        let may_reconnect = self.gap_bytes > 0 && self.count_before(entry.id.index) == 0;
        self.is_connected = (self.is_connected || may_reconnect) && self.continues_kept(entry.id);
        if self.is_connected {
            self.kept.truncate(self.count_before(entry.id.index));
            self.kept.push(entry);
        }

        self.set_last(entry.id);
    }

    /// Returns whether the entries kept so far certainly preceded entry `id` in the log, whatever
    /// the corrupt bytes in between (`gap_bytes`) contained. That holds if `id` has the same term
    /// as its predecessor. With a higher term, the corrupt bytes must not be able to hide a
    /// replacement of the predecessor.
    fn continues_kept(&self, id: EntryId) -> bool {
        let previous = match self.count_before(id.index).checked_sub(1) {
            None => self.snapshot,
            Some(index) if index < self.kept.len() => self.kept[index].id,
            Some(_) => return false,
        };

        // Replacing an entry takes at least a truncation record and an entry record.
        let replacement_bytes =
            (Record::Truncate(id.index).size_bytes() + ENTRY_HEADER_BYTES) as u64;
        let is_verified = if previous == self.snapshot {
            // A log that conflicts with the snapshot has no committed entry after the snapshot.
            self.gap_bytes == 0 || self.hint.committed > self.snapshot
        } else {
            self.gap_bytes < replacement_bytes
        };

        // A term has one leader, and a leader has one log (Raft §5.3).
        id.term == previous.term || id.term > previous.term && is_verified
    }

    /// The number of indexes between the snapshot's last index and `index`, exclusive.
    fn count_before(&self, index: Index) -> usize {
        let count = index.0.saturating_sub(self.snapshot.index.0 + 1);
        usize::try_from(count).unwrap_or(usize::MAX)
    }
}
