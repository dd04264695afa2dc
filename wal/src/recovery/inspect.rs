//! Read-only inspection of a log: `inspect` prints segments and records, and locates corruption.

use crate::disk::{Disk, File, read_only::ReadOnlyDisk};
use crate::error::Error;
use crate::log::Options;
use crate::log::format::{
    HEADER_BYTES, Header, HeaderError, PREAMBLE_BYTES, RECORD_HEADER_BYTES, Record, Retention,
    Trailer,
};
use crate::log::segment::{segment_name, segment_sequence};
use crate::log::spares::spare_number;
use crate::recovery::TornTail;
use crate::recovery::replay::Replay;
use crate::recovery::scan::Scanner;
use holm_raft_core::Index;
use std::io::{self, Write};
use std::path::Path;

/// The level of detail that [`inspect`] prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Each segment, any corruption in it, and the verdict.
    Segments,
    /// Additionally, every record.
    Records,
    /// Only the records of the entry at this index, with a prefix of the entry's data.
    Entry(Index),
}

/// The result that opening the inspected log would have.
#[derive(Debug)]
pub enum Verdict {
    /// The log is intact.
    Sound,
    /// The log has a torn tail, which was never acknowledged and which recovery truncates.
    Torn(TornTail),
    /// Opening the log would fail with this error.
    Refused(Error),
}

/// The maximum number of bytes of an entry's data that are printed.
const DATA_BYTES: usize = 64;

/// Prints a description of the log in the directory `path` to `out`, and returns the verdict.
///
/// Inspection only reads, so the log may be in use. In that case a record that is being written may
/// look like a torn tail, and a segment that is compacted meanwhile may be printed only in part.
/// Neither causes the verdict [`Verdict::Refused`].
///
/// # Errors
/// [`Error::Io`] if the directory cannot be listed or writing to `out` fails. Other errors are
/// printed, and are part of the verdict.
pub fn inspect(path: &Path, depth: Depth, out: &mut dyn Write) -> Result<Verdict, Error> {
    let disk = ReadOnlyDisk::new(path, std::fs::File::options().read(true));
    inspect_disk(&disk, &path.display().to_string(), depth, out)
}

/// Like [`inspect`], but for any disk. `directory` names the disk in errors.
pub(crate) fn inspect_disk(
    disk: &dyn Disk,
    directory: &str,
    depth: Depth,
    out: &mut dyn Write,
) -> Result<Verdict, Error> {
    let names = disk.list().map_err(Error::io("listing", directory))?;

    for name in &names {
        let print_result = match segment_sequence(name) {
            Some(_) => print_segment(disk, name, depth, out),
            None if spare_number(name).is_some() => {
                writeln!(out, "{name}: spare file, preallocated or recycled")
            }
            None => Ok(()),
        };
        print_result.map_err(Error::io("printing", name))?;
    }

    let verdict = compute_verdict(disk);
    let print_result = match &verdict {
        Verdict::Sound => writeln!(out, "sound"),
        Verdict::Torn(torn) => writeln!(
            out,
            "torn tail: recovery truncates {} at byte {}; nothing after that byte was acknowledged",
            torn.segment, torn.offset
        ),
        Verdict::Refused(error) => writeln!(out, "refused: {error}"),
    };
    print_result.map_err(Error::io("printing", "the verdict"))?;
    Ok(verdict)
}

/// Replays the log without modifying it, to determine the result that opening the log would have.
fn compute_verdict(disk: &dyn Disk) -> Verdict {
    let result = Replay::run_unlocked(disk).map(|replay| replay.stop.filter(|stop| stop.is_torn));

    match result {
        Ok(None) => Verdict::Sound,
        Ok(Some(stop)) => {
            Verdict::Torn(TornTail { segment: stop.segment, offset: stop.offset as u64 })
        }
        Err(error) => Verdict::Refused(error),
    }
}

/// Prints the header and the records of one segment file. Read errors are printed; only errors of
/// `out` are returned.
fn print_segment(disk: &dyn Disk, name: &str, depth: Depth, out: &mut dyn Write) -> io::Result<()> {
    let file = match disk.open(name) {
        Ok(file) => file,
        Err(error) => return writeln!(out, "{name}: cannot be opened: {error}"),
    };
    let len = usize::try_from(file.len().min(Options::SEGMENT_BYTES_MAX)).unwrap_or(usize::MAX);
    let mut scanner = Scanner::new(&*file, len, Vec::new());

    let header_result = match scanner.bytes(0, HEADER_BYTES) {
        Ok(header_bytes) => Header::decode(header_bytes),
        Err(error) => return writeln!(out, "{name}: cannot be read: {error}"),
    };
    let header = match header_result {
        _ if is_removed(disk, name) => {
            return writeln!(out, "{name}: compacted during the inspection");
        }
        Ok(header) => header,
        Err(HeaderError::Version(found)) => {
            return writeln!(out, "{name}: unsupported format version {found}");
        }
        Err(HeaderError::Malformed) if scanner.is_zero(0..PREAMBLE_BYTES).unwrap_or(false) => {
            return writeln!(out, "{name}: {len} bytes, not initialized");
        }
        Err(HeaderError::Malformed) => return writeln!(out, "{name}: corrupt header"),
    };

    let member = header.identity.member;
    writeln!(
        out,
        "{name}: number {}, {len} bytes, from position {}, of member {} incarnation {:016x}",
        header.sequence, header.base, member.node.0, member.incarnation.0
    )?;

    match print_records(disk, &*file, len, &header, depth, out)? {
        Ok(()) => Ok(()),
        Err(error) => writeln!(out, "  cannot be read further: {error}"),
    }
}

/// Returns whether a running writer has removed the segment, and may thus have reused its file.
fn is_removed(disk: &dyn Disk, name: &str) -> bool {
    disk.open(name).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Prints the records of a segment, any corrupt ranges between them, and a summary. The outer
/// result reports errors of `out`, and the inner result reports read errors.
fn print_records(
    disk: &dyn Disk,
    file: &dyn File,
    len: usize,
    header: &Header,
    depth: Depth,
    out: &mut dyn Write,
) -> io::Result<io::Result<()>> {
    let mut scanner = Scanner::new(file, len, Vec::new());
    let salt = header.salt();
    let mut offset = HEADER_BYTES;
    let mut count = 0_u64;
    let mut index_range: Option<(Index, Index)> = None;

    loop {
        match scanner.record_at(offset, salt) {
            Err(error) => return Ok(Err(error)),
            Ok(Some(parsed)) => {
                if let Record::Entry { id, .. } = parsed.record {
                    let first = index_range.map_or(id.index, |(first, _)| first);
                    index_range = Some((first, id.index));
                }
                print_record(offset, &parsed.record, depth, out)?;
                count += 1;
                offset += parsed.size_bytes;
            }
            Ok(None) => {
                let next = match scanner.next_record(offset, salt) {
                    Ok(next) => next,
                    Err(error) => return Ok(Err(error)),
                };
                let Some(next) = next else { break };

                // A running writer may have filled the gap since it was buffered, so read it again.
                scanner = Scanner::new(file, len, scanner.into_buffer());
                if matches!(scanner.record_at(offset, salt), Ok(Some(_))) {
                    continue;
                }
                if is_removed(disk, &segment_name(header.sequence)) {
                    return writeln!(out, "  compacted during the inspection").map(Ok);
                }

                writeln!(out, "  {offset:>9}  no intact record up to byte {next}")?;
                offset = next;
            }
        }
    }

    // After the last record, a new file must be zero up to its end. A recycled file holds stale
    // bytes, so only an end marker of one record header's size must be zero.
    let end = match header.trailer {
        Trailer::Zeroes => usize::MAX,
        Trailer::Stale => offset + RECORD_HEADER_BYTES,
    };
    let tail_description = match scanner.is_zero(offset..end) {
        Err(error) => return Ok(Err(error)),
        Ok(true) => "end of records",
        Ok(false) => "no intact record, but nonzero bytes",
    };
    writeln!(out, "  {offset:>9}  {tail_description}")?;

    match index_range {
        Some((first, last)) => writeln!(out, "  {count} records, entries {first} to {last}")?,
        None => writeln!(out, "  {count} records, no entries")?,
    }
    Ok(Ok(()))
}

/// Prints one record with its segment offset, if `depth` selects the record.
fn print_record(
    offset: usize,
    record: &Record<'_>,
    depth: Depth,
    out: &mut dyn Write,
) -> io::Result<()> {
    match (depth, record) {
        (Depth::Segments, _) => return Ok(()),
        (Depth::Entry(index), Record::Entry { id, .. }) if id.index == index => {}
        (Depth::Entry(_), _) => return Ok(()),
        (Depth::Records, _) => {}
    }

    write!(out, "  {offset:>9}  ")?;
    match record {
        Record::State(state) => writeln!(
            out,
            "state: {}, begins after {}, last entry {}",
            format_hard_state(&state.hard_state),
            state.start.id,
            state.last
        ),
        Record::HardState(state) => writeln!(out, "hard state: {}", format_hard_state(state)),
        Record::Compact { start, retention: Retention::Suffix } => {
            writeln!(out, "compact: up to {}", start.id)
        }
        Record::Compact { start, retention: Retention::Nothing } => {
            writeln!(out, "compact: restarts after {}", start.id)
        }
        Record::Truncate(index) => writeln!(out, "truncate: from {index}"),
        Record::Filler(len) => writeln!(out, "filler: {len} bytes"),
        Record::Entry { id, time, kind, data } => {
            writeln!(out, "entry {id}: {kind:?}, {} bytes, log time {} ms", data.len(), time.0)?;
            if matches!(depth, Depth::Entry(_)) && !data.is_empty() {
                let data_prefix = &data[..data.len().min(DATA_BYTES)];
                writeln!(out, "             {}", data_prefix.escape_ascii())?;
            }
            Ok(())
        }
    }
}

fn format_hard_state(state: &holm_raft_core::HardState) -> String {
    match state.vote {
        Some(vote) => format!("term {}, vote for {}", state.term, vote.node),
        None => format!("term {}, no vote", state.term),
    }
}
