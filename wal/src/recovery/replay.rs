//! `Replay`: reads the segments of a log without modifying them, and records where and why reading
//! stopped (`StopPoint`). Recovery, inspection and repair all start with a replay.

mod unlocked;

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::log::Options;
use crate::log::footer::Footer;
use crate::log::format::{
    HEADER_BYTES, Header, HeaderError, Identity, PREAMBLE_BYTES, RECORD_HEADER_BYTES, Record,
    Trailer, salt,
};
use crate::log::hint_file::{Hint, Slots};
use crate::log::segment::{Segment, segment_name, segment_sequence};
use crate::log::table::EntryTable;
use crate::recovery::UNKNOWN_ENTRY;
use crate::recovery::discard::parse_discard_marker;
use crate::recovery::scan::Scanner;
use crate::snapshot::snapshot_index;
use holm_raft_core::{EntryId, bug};
use std::collections::VecDeque;
use std::sync::Arc;

/// Selects whether a replay reads whole segments or their footers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplayMode {
    #[default]
    All,
    /// Reads footers instead of segments, except for the last segment and segments without a
    /// footer.
    Footers,
}

/// The result of reading a log's segments up to the first invalid record.
#[derive(Default)]
pub(crate) struct Replay {
    pub(crate) identity: Option<Identity>,
    pub(crate) table: Option<EntryTable>,
    pub(crate) segments: VecDeque<Segment>,
    /// The highest position up to which some record proves that the log was durable.
    pub(crate) durable_end: u64,
    pub(crate) tail: Tail,
    pub(crate) stop: Option<StopPoint>,
    /// The segments after the stop point, oldest first.
    pub(crate) segments_after_stop: Vec<String>,
    /// The segments that were discarded because of corruption.
    pub(crate) discarded_segments: Vec<String>,
    /// The discard marker files.
    pub(crate) discard_markers: Vec<String>,
    mode: ReplayMode,
    /// Scratch buffers, reused across segments and footers.
    buffer: Vec<u8>,
    footer_buffer: Vec<u8>,
}

/// The remainder of the last segment, after its last intact record.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tail {
    /// Whether anything was written after the last intact record.
    pub(crate) has_data: bool,
}

/// The point at which a replay stopped, if that is not the clean end of the log.
pub(crate) struct StopPoint {
    pub(crate) segment: String,
    pub(crate) offset: usize,
    /// The position in the whole log.
    pub(crate) position: u64,
    pub(crate) reason: &'static str,
    /// The name of the missing segment, if a missing segment stopped the replay.
    pub(crate) missing: Option<String>,
    /// Whether anything was written after the stop point. If not, only a new, empty segment
    /// follows.
    pub(crate) is_torn: bool,
}

impl Replay {
    /// Replays the segments among the files `names`, in order.
    ///
    /// # Errors
    /// [`Error::Foreign`], [`Error::Version`] or [`Error::Unexpected`] for a file that does not
    /// belong to the log. [`Error::Damaged`] if a record contradicts earlier records, or if the
    /// preamble of the first segment is corrupt. Any I/O error.
    pub(crate) fn run(disk: &dyn Disk, names: &[String], mode: ReplayMode) -> Result<Self, Error> {
        let last_sequence = names.iter().rev().find_map(|name| segment_sequence(name));
        let replay = Self::run_with_last(disk, names, mode, last_sequence)?;

        // If the log ends in an earlier segment, that one must not be read through its footer
        // either.
        let end_sequence = replay.segments.back().map(|segment| segment.sequence);
        if mode == ReplayMode::Footers && end_sequence != last_sequence {
            return Self::run_with_last(disk, names, mode, end_sequence);
        }
        Ok(replay)
    }

    /// Like [`run`](Self::run), for a log that is expected to end in the segment `last_sequence`.
    fn run_with_last(
        disk: &dyn Disk,
        names: &[String],
        mode: ReplayMode,
        last_sequence: Option<u32>,
    ) -> Result<Self, Error> {
        let mut replay = Self { mode, ..Self::default() };

        // Read the commit hint before the segments, because the log may be in use and grow
        // meanwhile.
        let slots = Slots::read(disk)?;

        // A discard marker is a file whose name gives up all segments up to a corrupt one.
        let markers = names.iter().filter(|name| parse_discard_marker(name).is_some());
        replay.discard_markers = markers.cloned().collect();
        let last_discarded = names.iter().filter_map(|name| parse_discard_marker(name)).max();

        for name in names.iter().filter(|name| name.starts_with("segment-")) {
            let Some(sequence) = segment_sequence(name) else {
                let reason = "invalid segment file name";
                return Err(Error::Unexpected { name: name.clone(), reason });
            };
            if last_discarded.is_some_and(|up_to| sequence <= up_to) {
                replay.discarded_segments.push(name.clone());
                continue;
            }

            // The last segment is always read in full, never through its footer.
            if last_sequence == Some(sequence) {
                replay.mode = ReplayMode::All;
            }
            replay.read_segment(disk, sequence)?;
        }

        replay.scan_tail()?;
        replay.check_commit_hint(&slots, names);
        Ok(replay)
    }

    /// Detects that the end of the log was lost. If the commit hint points beyond the replayed
    /// records, this method records a stop point within durable data, which recovery reports as
    /// corruption.
    fn check_commit_hint(&mut self, slots: &Slots, names: &[String]) {
        let Some(identity) = &self.identity else { return };
        let Some(table) = &self.table else { return };
        let Some(segment) = self.segments.back() else { return };

        let end = segment.end();
        let durable_end = hinted_end(&slots.newest(identity), table.last(), end, names);
        if durable_end > end {
            self.durable_end = self.durable_end.max(durable_end);
            self.stop.get_or_insert_with(|| StopPoint {
                segment: segment.name(),
                offset: segment.used,
                position: end,
                reason: "the log ends before its last durable record",
                missing: None,
                is_torn: false,
            });
        }
    }

    /// Reads one segment file and checks its header. Replays the segment if it continues the log.
    /// Otherwise only scans its records, which state how far the log was durable when they were
    /// written.
    fn read_segment(&mut self, disk: &dyn Disk, sequence: u32) -> Result<(), Error> {
        let name = segment_name(sequence);
        let file = disk.open(&name).map_err(Error::io("opening", &name))?;
        let len = usize::try_from(file.len().min(Options::SEGMENT_BYTES_MAX)).expect("bounded");
        let mut scanner = Scanner::new(&*file, len, std::mem::take(&mut self.buffer));

        let header_bytes = scanner.bytes(0, HEADER_BYTES).map_err(Error::io("reading", &name))?;
        let header = match Header::decode(header_bytes) {
            Ok(header) => Some(header),
            Err(HeaderError::Version(found)) => return Err(Error::Version { name, found }),
            Err(HeaderError::Malformed) => None,
        };

        if let Some(header) = &header {
            // The first intact header determines the log's identity.
            if *self.identity.get_or_insert(header.identity) != header.identity {
                return Err(Error::Foreign { name });
            }
            if header.sequence != sequence {
                let reason = "the segment number in the header does not match the file name";
                return Err(Error::Unexpected { name, reason });
            }
        }

        if self.stop.is_none() {
            // A segment can be replayed only if its header is followed by an intact state record.
            let read_result =
                header.as_ref().map(|header| scanner.record_at(HEADER_BYTES, header.salt()));
            let first_record =
                read_result.transpose().map_err(Error::io("reading", &name))?.flatten();
            let has_state =
                first_record.is_some_and(|parsed| matches!(parsed.record, Record::State(_)));
            let intact_header = header.as_ref().filter(|_| has_state);

            if let Some(header) = self.check_continuity(intact_header, sequence)? {
                let footer = match self.mode {
                    ReplayMode::Footers => Footer::read(disk, &header, &mut self.footer_buffer),
                    ReplayMode::All => None,
                };
                let footer = footer.filter(|footer| footer.is_plausible(len));
                return self.replay_segment(Arc::clone(&file), &header, footer, scanner);
            }
        }

        self.add_segment_after_stop(name, sequence, header.as_ref(), scanner)
    }

    /// Returns the header if segment number `sequence` continues the previous segment; otherwise
    /// records where the replay stops, and returns `None`. `intact_header` is `None` if the
    /// segment's header or state record is corrupt.
    fn check_continuity(
        &mut self,
        intact_header: Option<&Header>,
        sequence: u32,
    ) -> Result<Option<Header>, Error> {
        let Some(previous) = self.segments.back() else {
            // The first segment is always durable: `create` syncs the file before naming it, and
            // older segments are removed only after the next segment is durable.
            let name = segment_name(sequence);
            let reason = "the first segment has no valid header or state record";
            return intact_header
                .copied()
                .ok_or_else(|| self.corruption_error(&name, 0, reason))
                .map(Some);
        };

        let position = previous.end();
        let is_consecutive = previous.sequence.checked_add(1) == Some(sequence);
        if is_consecutive
            && let Some(header) = intact_header
            && header.base == position
        {
            return Ok(Some(*header));
        }

        // Blame this segment if its start is corrupt, and otherwise the end of the previous one.
        let missing = (!is_consecutive).then(|| segment_name(previous.sequence.saturating_add(1)));
        let (segment, offset, reason) = if is_consecutive && intact_header.is_none() {
            (segment_name(sequence), 0, "the segment has no valid header or state record")
        } else {
            (previous.name(), previous.used, "no intact record follows")
        };
        self.stop = Some(StopPoint { segment, offset, position, reason, missing, is_torn: false });
        Ok(None)
    }

    /// Applies the intact records of a segment to the entry table. If `footer` is given, only the
    /// segment's first record is read, and the footer replaces the rest.
    fn replay_segment(
        &mut self,
        file: Arc<dyn File>,
        header: &Header,
        footer: Option<Footer>,
        mut scanner: Scanner<'_>,
    ) -> Result<(), Error> {
        let mut segment = Segment::new(file, header);
        let name = segment.name();
        loop {
            let parsed = scanner.record_at(segment.used, segment.salt);
            let Some(parsed) = parsed.map_err(Error::io("reading", &name))? else { break };

            // Each record states how many bytes before it were unsynced, so all earlier bytes were
            // durable.
            self.durable_end =
                self.durable_end.max(segment.end().saturating_sub(parsed.unsynced_bytes));

            let location = segment.location(&parsed.record);
            let result = match (&mut self.table, &parsed.record) {
                (Some(table), record) => table.apply(record, location),
                (table, Record::State(state)) => {
                    EntryTable::new(state).map(|new| *table = Some(new))
                }
                _ => unreachable!("a replayed segment starts with a state record"),
            };
            result.map_err(|reason| self.corruption_error(&name, segment.used, reason))?;
            segment.advance_past(&parsed.record);

            // The state record comes first; the footer replaces all other records.
            if let Some(footer) = &footer
                && let Some(table) = &mut self.table
            {
                let result = table.apply_footer(footer);
                result.map_err(|reason| self.corruption_error(&name, segment.used, reason))?;
                segment.used = footer.used;
                segment.highest_index = footer.highest_index;

                // A footer is written only once its segment is durable.
                self.durable_end = self.durable_end.max(segment.end());
                break;
            }
        }

        self.segments.push_back(segment);
        self.buffer = scanner.into_buffer();
        Ok(())
    }

    /// Registers a segment that lies after the point where replay stopped. Each record states how
    /// far the log was durable when it was written, so the segment is scanned for the highest such
    /// position, which distinguishes corruption from a torn tail.
    fn add_segment_after_stop(
        &mut self,
        name: String,
        sequence: u32,
        header: Option<&Header>,
        mut scanner: Scanner<'_>,
    ) -> Result<(), Error> {
        let stop = self.stop.as_mut().expect("replay has stopped");
        let identity = self.identity.unwrap_or_default();

        // Without a header, the base position is unknown, but it is not before the stop point.
        let base = header.map_or(stop.position, |header| header.base);
        let proven_durable_end =
            scan_durable_end(&mut scanner, HEADER_BYTES, salt(&identity, sequence), base);
        let proven_durable_end = proven_durable_end.map_err(Error::io("reading", &name))?;

        // A file that got its name but no data before a crash is not a torn write.
        let is_blank = scanner.is_zero(0..PREAMBLE_BYTES).map_err(Error::io("reading", &name))?;
        stop.is_torn |= proven_durable_end.is_some() || !is_blank;
        self.durable_end = self.durable_end.max(proven_durable_end.unwrap_or(0));

        self.buffer = scanner.into_buffer();
        self.segments_after_stop.push(name);
        Ok(())
    }

    /// Examines the bytes after the last intact record of the last replayed segment. Any data there
    /// means that replay stopped early, which is recorded in `stop`. Intact records among that data
    /// state how far the log was durable, which distinguishes corruption from a torn tail.
    fn scan_tail(&mut self) -> Result<(), Error> {
        let Some(last_segment) = self.segments.back() else { return Ok(()) };
        let name = last_segment.name();
        let end = last_segment.end();
        let file = Arc::clone(&last_segment.file);
        let mut scanner = Scanner::new(&*file, last_segment.len, std::mem::take(&mut self.buffer));
        let read_error = || Error::io("reading", &name);

        // After the last record, a new file must be zero up to its end. A recycled file holds stale
        // bytes, so only an end marker of one record header's size must be zero.
        let end_of_zeroes = match last_segment.trailer {
            Trailer::Zeroes => last_segment.len,
            Trailer::Stale => last_segment.used + RECORD_HEADER_BYTES,
        };
        let has_end_marker =
            scanner.is_zero(last_segment.used..end_of_zeroes).map_err(read_error())?;

        let proven_durable_end = if has_end_marker && end_of_zeroes >= last_segment.len {
            // Only zeroes follow, so there is no record to search for.
            None
        } else {
            scan_durable_end(&mut scanner, last_segment.used, last_segment.salt, last_segment.base)
                .map_err(read_error())?
        };

        self.durable_end = self.durable_end.max(proven_durable_end.unwrap_or(0));
        self.tail = Tail { has_data: proven_durable_end.is_some() || !has_end_marker };
        self.buffer = scanner.into_buffer();
        if !self.tail.has_data {
            return Ok(());
        }

        let stop = self.stop.get_or_insert_with(|| StopPoint {
            segment: name.clone(),
            offset: last_segment.used,
            position: end,
            reason: "no intact record follows",
            missing: None,
            is_torn: true,
        });
        stop.is_torn = true;

        // An earlier stop point may blame a missing or corrupt later segment. The data in this tail
        // comes first, so report that instead.
        if stop.missing.take().is_some() || stop.segment != name {
            stop.segment = name;
            stop.offset = last_segment.used;
            stop.reason = "no intact record follows";
        }
        Ok(())
    }

    pub(crate) fn corruption_error(
        &self,
        segment: &str,
        offset: usize,
        reason: &'static str,
    ) -> Error {
        let after = self.table.as_ref().map_or(UNKNOWN_ENTRY, EntryTable::last);
        Error::Damaged { segment: segment.to_owned(), offset: offset as u64, after, reason }
    }
}

/// Scans a segment for intact records at any offset from `from` on. Each record states how many
/// bytes before it were unsynced, so all earlier bytes were durable. Returns the highest log
/// position known to be durable in this way, or `None` if there are no records. `base` is the
/// segment's log position.
fn scan_durable_end(
    scanner: &mut Scanner<'_>,
    from: usize,
    salt: u32,
    base: u64,
) -> std::io::Result<Option<u64>> {
    let mut durable_end = None;
    let mut offset = from;
    while let Some(next) = scanner.next_record(offset, salt)? {
        let Some(parsed) = scanner.record_at(next, salt)? else { break };
        let position = base.saturating_add(next as u64).saturating_sub(parsed.unsynced_bytes);
        durable_end = durable_end.max(Some(position));
        offset = next + parsed.size_bytes;
    }
    Ok(durable_end)
}

/// Returns the position up to which `hint` proves a log durable. The replayed records end at
/// position `end` with the entry `last`, and `names` lists the directory.
fn hinted_end(hint: &Hint, last: EntryId, end: u64, names: &[String]) -> u64 {
    bug!(CommitHintIgnored => return 0);
    // A hint may have no sync point, so the log must also contain the committed entry, unless a
    // snapshot covers that entry or a salvage is known to have lost it.
    let snapshot = names.iter().filter_map(|name| snapshot_index(name)).max();
    let lacks_committed = hint.committed.index > last.index.max(snapshot.unwrap_or_default())
        && hint.committed > last.max(hint.lost());

    let sync_position = hint.sync_point.unwrap_or_default().position;
    // The committed entry's position is unknown, but lies beyond `end`.
    if lacks_committed { sync_position.max(end + 1) } else { sync_position }
}
