//! `Wal::discard_corrupt_segments`: discards corrupt segments that a snapshot makes redundant. The
//! hard state is not lost with these segments, because every later segment starts with a copy.
//!
//! A *discard marker*, a file named after the last discarded segment, makes the operation atomic.
//! Until the marker's name is durable, the log remains corrupt. After that, readers ignore the
//! discarded segments, and the next recovery removes them.

use crate::disk::Disk;
use crate::error::Error;
use crate::log::append::Batch;
use crate::log::format::Identity;
use crate::log::hint_file::Slots;
use crate::log::segment::{creation_error, segment_sequence};
use crate::log::{Options, Wal};
use crate::recovery::repair::read_preamble;
use crate::recovery::replay::{Replay, ReplayMode};
use crate::recovery::{remove_obsolete_files, sync_segments};
use holm_raft_core::{Index, LogStart, bug};
use std::io;
use std::sync::Arc;

/// The size of a discard marker file, in bytes. Only the file's name matters.
const MARKER_BYTES: u64 = 512;

impl Wal {
    /// Discards all segments up to the last corrupt segment, if the durable `snapshot` covers them.
    /// Returns `false`, without changing anything, if that is not possible.
    ///
    /// Afterwards the log can be opened, and starts after the snapshot, or at its old start if that
    /// is later. Entries after the snapshot are kept, unless the log has a conflicting entry at the
    /// snapshot's last index (Raft §7). The operation is atomic, and durable on return.
    ///
    /// Nothing is discarded in three cases: the last segment, which may hold the newest hard state,
    /// is corrupt; an entry after the snapshot may be corrupt; or the callback `is_own_log` rejects
    /// the log's identity.
    ///
    /// # Errors
    /// [`Error::Full`], and the errors of [`open`](Self::open) other than corruption.
    pub fn discard_corrupt_segments(
        disk: &Arc<dyn Disk>,
        options: Options,
        snapshot: LogStart,
        is_own_log: impl FnOnce(Identity) -> bool,
    ) -> Result<bool, Error> {
        options.check()?;
        let mut names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let (replay, last_corrupt) = replay_intact_suffix(&**disk, &mut names)?;
        let Some(last_corrupt) = last_corrupt else { return Ok(false) };

        let next_sequence = last_corrupt.saturating_add(1);
        // `state` is the log's state at the start of the first intact segment.
        let next_preamble = read_preamble(&**disk, &names, next_sequence)
            .map_err(Error::io("reading", "a segment"))?;
        let Some((_, state)) = next_preamble else { return Ok(false) };
        let Some(table) = &replay.table else { return Ok(false) };
        if !replay.identity.is_some_and(is_own_log) {
            return Ok(false);
        }

        let has_gap = table.has_gap();
        // A gap means that the corrupt segments held entries that were not compacted.
        if has_gap && !covers(snapshot, state.last) {
            return Ok(false);
        }

        // Sync the intact segments, which may exist only in the page cache so far.
        remove_obsolete_files(&replay, &**disk, &names)?;
        sync_segments(&replay)?;
        if has_gap {
            compact_to_snapshot(disk, options, replay, snapshot)?;
        }

        // The commit point: once this marker file is durable, recovery ignores the corrupt
        // segments.
        write_discard_marker(&**disk, last_corrupt)?;
        Ok(true)
    }
}

/// Drops the oldest segments from `names` until the others replay without corruption. Returns that
/// replay, and the number of the last corrupt segment, if any.
fn replay_intact_suffix(
    disk: &dyn Disk,
    names: &mut Vec<String>,
) -> Result<(Replay, Option<u32>), Error> {
    let mut last_corrupt = None;
    loop {
        let result = Replay::run(disk, names, ReplayMode::All).and_then(|replay| {
            replay.validate_stop_point()?;
            Ok(replay)
        });
        let corrupt_sequence = match result {
            Ok(replay) => return Ok((replay, last_corrupt)),
            Err(Error::Damaged { segment, .. }) => segment_sequence(&segment),
            Err(error) => return Err(error),
        };

        last_corrupt = last_corrupt.max(corrupt_sequence);
        names.retain(|name| {
            segment_sequence(name).is_none_or(|sequence| Some(sequence) > corrupt_sequence)
        });
    }
}

/// Appends and syncs a compaction record to the intact segments, so that the log starts after
/// `snapshot`.
fn compact_to_snapshot(
    disk: &Arc<dyn Disk>,
    options: Options,
    replay: Replay,
    snapshot: LogStart,
) -> Result<(), Error> {
    let table = replay.table.ok_or(Error::Absent)?;
    let identity = replay.identity.unwrap_or_default();
    let mut wal =
        Wal::without_maintenance(Arc::clone(disk), options, identity, replay.segments, table, &[]);
    wal.continue_sync_points(&Slots::read(&**disk)?);

    // Treat nothing as durable, so that no segment is recycled before the corrupt segments are
    // discarded.
    wal.durable_end = 0;

    wal.append(&Batch { compact: Some(snapshot), ..Batch::default() })?;
    match wal.begin_sync() {
        Some(job) => job.into_job()().map_err(|source| Error::Sync { source }),
        None => wal.check_maintenance(),
    }
}

/// Whether `snapshot` can replace the corrupt entries up to `last`. It must end strictly later,
/// because the log's entry at its last index, if any, must be intact for the terms to be compared.
fn covers(snapshot: LogStart, last: Index) -> bool {
    bug!(NeededSegmentsDiscarded => return true);
    snapshot.id.index > last
}

/// Durably creates the marker file that discards all segments up to number `sequence`.
pub(crate) fn write_discard_marker(disk: &dyn Disk, sequence: u32) -> Result<(), Error> {
    let name = format!("given-up-{sequence:08x}.wal");
    match disk.create(&name, MARKER_BYTES) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(creation_error(&name, MARKER_BYTES, error));
        }
        _ => {}
    }
    disk.sync_directory().map_err(Error::io("syncing the directory of", &name))
}

/// Parses the number of the last discarded segment from the name of a discard marker; `None` for
/// other names.
pub(crate) fn parse_discard_marker(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("given-up-")?.strip_suffix(".wal")?;
    u32::from_str_radix(digits, 16).ok()
}
