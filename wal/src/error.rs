//! Errors of the log and its snapshots. Each message says what happened, where, and what to do.

use holm_raft_core::{ConfigurationError, EntryId, Index};
use std::io;
use std::path::PathBuf;

/// Why a log or a snapshot could not do what was asked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A sync failed, and the log is poisoned: it is unknown which of the unsynced writes are on
    /// the disk, and a second sync could report success for lost data.
    #[error(
        "syncing the log failed ({source}), so it accepts no more writes; check the disk, then \
         restart: recovery finds what is durable"
    )]
    Sync {
        /// What the disk said.
        source: io::Error,
    },
    /// The log refuses writes because an earlier write or sync failed.
    #[error("the log accepts no writes since a disk error; check the disk, then restart")]
    Poisoned,
    /// The disk is full. A refused batch was not written at all; after a refused sync nothing is
    /// lost. Either may be tried again once there is room.
    #[error("no room for {bytes} bytes of the log ({source}); free some space")]
    Full {
        /// How many bytes did not fit: those of a segment, or all that are not durable yet.
        bytes: u64,
        /// What the disk said.
        source: io::Error,
    },
    /// Durable data are damaged. Nothing is cut off.
    #[error(
        "{segment} is damaged at byte {offset}, after entry {after}, in data that were durable: \
         {reason}. Do not delete it; replace this member, restore a backup, or accept the loss of \
         the later entries with a recovery"
    )]
    Damaged {
        /// The segment's file name.
        segment: String,
        /// Where in the file, in bytes.
        offset: u64,
        /// The last intact entry before the damage.
        after: EntryId,
        /// What was found.
        reason: &'static str,
    },
    /// Damage that can't be repaired from peers.
    #[error(
        "{segment} is damaged at byte {offset} beyond repair: {reason}. This member counts as one \
         that has lost its disk: replace it"
    )]
    Irreparable {
        /// The segment's file name.
        segment: String,
        /// Where in the file, in bytes.
        offset: u64,
        /// What may be lost.
        reason: &'static str,
    },
    /// A replacement for a damaged entry is not proved to be the original.
    #[error("entry {index} is not proved to be the one that {segment} held; nothing was changed")]
    Unproven {
        /// The entry's index.
        index: Index,
        /// The damaged segment's file name.
        segment: String,
    },
    /// A segment with durable data is missing.
    #[error("{name} is missing and held durable data; restore it, or replace this member")]
    Missing {
        /// The file's name, as far as it is known.
        name: String,
    },
    /// A file in the log's directory does not belong to it.
    #[error("{name} does not belong here: {reason}; move it out of this directory")]
    Unexpected {
        /// The file's name.
        name: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A file belongs to another cluster or another member than the log's first segment.
    #[error("{name} belongs to another cluster or member; move it out of this directory")]
    Foreign {
        /// The file's name.
        name: String,
    },
    /// A file has a format version that this build can't read.
    #[error(
        "{name} has format version {found}, this build reads {}; use a build that reads it",
        crate::format::VERSION
    )]
    Version {
        /// The file's name.
        name: String,
        /// The version it states.
        found: u32,
    },
    /// A configuration in the log can't be decoded.
    #[error("the configuration at {entry} is unreadable ({source}); use the build that wrote it")]
    Configuration {
        /// The entry with the configuration.
        entry: EntryId,
        /// What is wrong with it.
        source: ConfigurationError,
    },
    /// There is no log on this disk.
    #[error("there is no log here; create one first")]
    Absent,
    /// There is a log on this disk already.
    #[error("there is a log here already; open it, or choose an empty directory")]
    Exists,
    /// The directory is in use.
    #[error("{} is in use by another process or another log; stop that first", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The segment size is out of bounds.
    #[error("segment_bytes is {found}, but must be a multiple of 512 from {min} to {max}")]
    SegmentBytes {
        /// The size given, in bytes.
        found: u64,
        /// The minimum, in bytes.
        min: u64,
        /// The maximum, in bytes.
        max: u64,
    },
    /// An entry does not fit into a segment. Nothing of the batch was written.
    #[error(
        "an entry of {bytes} bytes is too large: segments take {bytes_max}; raise segment_bytes"
    )]
    TooLarge {
        /// The entry's data, in bytes.
        bytes: u64,
        /// The largest data that fit, in bytes.
        bytes_max: u64,
    },
    /// The log does not hold this entry.
    #[error("entry {index} is not in the log, which begins after {start} and ends with {last}")]
    NotHeld {
        /// What was asked for.
        index: Index,
        /// The log begins after this entry.
        start: EntryId,
        /// The log's last entry.
        last: EntryId,
    },
    /// There are snapshots, and all are damaged.
    #[error("every snapshot is damaged, the newest is {name}; replace this member or restore it")]
    SnapshotDamaged {
        /// The newest one's file name.
        name: String,
    },
    /// Entries are missing between the newest readable snapshot and the log.
    #[error(
        "the log begins after entry {start}, but the newest readable snapshot ends at {snapshot}; \
         replace this member, or restore the missing snapshot"
    )]
    SnapshotMissing {
        /// The log begins after this entry.
        start: EntryId,
        /// The snapshot's last entry, zero if there is no snapshot.
        snapshot: EntryId,
    },
    /// Anything else that the disk reports.
    #[error("{doing} {name} failed: {source}")]
    Io {
        /// What was tried.
        doing: &'static str,
        /// The file or directory.
        name: String,
        /// What the disk said.
        source: io::Error,
    },
}

impl Error {
    /// For `map_err`: adds to an I/O error what was being done to which file.
    pub(crate) fn io<'a>(
        doing: &'static str,
        name: &'a str,
    ) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| Self::Io { doing, name: name.to_owned(), source }
    }
}
