//! Errors of the log and its snapshots. Each message states the problem, its location, and a
//! remedy.

use holm_raft_core::{ConfigurationError, EntryId, Index};
use std::io;
use std::path::PathBuf;

/// An error of the log or of its snapshot files.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A sync failed, and the log is now poisoned. It is unknown which unsynced writes reached the
    /// disk, and a second sync could report success for lost data.
    #[error(
        "syncing the log failed ({source}), so the log accepts no more writes; check the \
         disk, then restart to recover all durable entries"
    )]
    Sync {
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The log rejects writes because an earlier write or sync failed.
    #[error("the log accepts no writes after a disk error; check the disk, then restart")]
    Poisoned,
    /// The disk is full. A rejected batch was not written at all, and a failed sync lost nothing.
    /// Either may be retried once there is free space.
    #[error("no disk space for {bytes} bytes of the log ({source}); free some space")]
    Full {
        /// The number of bytes that did not fit: a whole segment, or all unsynced bytes.
        bytes: u64,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Durable data is corrupt. The log is left unchanged.
    #[error(
        "{segment} is corrupt at byte {offset}, after entry {after}, in data that was \
         durable: {reason}. Do not delete the file; replace this member, or restore a backup"
    )]
    Damaged {
        /// The segment's file name.
        segment: String,
        /// The byte offset of the corruption in the file.
        offset: u64,
        /// The last intact entry before the corruption.
        after: EntryId,
        /// A description of the corruption.
        reason: &'static str,
    },
    /// The log is corrupt, and cannot be repaired with entries from peers.
    #[error(
        "{segment} is corrupt at byte {offset} and cannot be repaired: {reason}. Treat this \
         member as if its disk were lost, and replace it"
    )]
    Irreparable {
        /// The segment's file name.
        segment: String,
        /// The byte offset of the corruption in the file.
        offset: u64,
        /// The reason that a repair is impossible.
        reason: &'static str,
    },
    /// A replacement for a corrupt entry could not be verified to be the original entry.
    #[error("cannot verify that entry {index} is the original from {segment}; nothing was changed")]
    Unproven {
        /// The entry's index.
        index: Index,
        /// The corrupt segment's file name.
        segment: String,
    },
    /// A segment with durable data is missing.
    #[error("{name} is missing and held durable data; restore it, or replace this member")]
    Missing {
        /// The file's name, as far as it is known.
        name: String,
    },
    /// The log's directory contains a file that does not belong to the log.
    #[error("{name} does not belong here: {reason}; move it out of this directory")]
    Unexpected {
        /// The file's name.
        name: String,
        /// The problem with the file.
        reason: &'static str,
    },
    /// A file belongs to another cluster or another member than the log's first segment.
    #[error("{name} belongs to another cluster or member; move it out of this directory")]
    Foreign {
        /// The file's name.
        name: String,
    },
    /// A file has a format version that this build cannot read.
    #[error("{name} has format version {found}, which this build can't read; use a build that can")]
    Version {
        /// The file's name.
        name: String,
        /// The format version in the file.
        found: u32,
    },
    /// A configuration entry in the log cannot be decoded.
    #[error("the configuration at {entry} is unreadable ({source}); use the build that wrote it")]
    Configuration {
        /// The entry with the configuration.
        entry: EntryId,
        /// The decoding error.
        source: ConfigurationError,
    },
    /// The disk contains no log.
    #[error("no log found; create one first")]
    Absent,
    /// The disk already contains a log.
    #[error("a log already exists; open it, or choose an empty directory")]
    Exists,
    /// Another process or log has locked the directory.
    #[error("{} is in use by another process or another log; stop it first", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The segment size is out of bounds.
    #[error("segment_bytes is {found}, but must be a multiple of 512 from {min} to {max}")]
    SegmentBytes {
        /// The configured size, in bytes.
        found: u64,
        /// The minimum, in bytes.
        min: u64,
        /// The maximum, in bytes.
        max: u64,
    },
    /// An entry does not fit into a segment. Nothing of the batch was written.
    #[error(
        "an entry of {bytes} bytes is too large: the maximum is {bytes_max}; raise segment_bytes"
    )]
    TooLarge {
        /// The size of the entry's data, in bytes.
        bytes: u64,
        /// The maximum size of an entry's data, in bytes.
        bytes_max: u64,
    },
    /// A write contradicts the log: its entries leave a gap or overlap, it truncates compacted
    /// entries, or a term decreases.
    #[error("{problem}; nothing was written")]
    #[non_exhaustive]
    Misuse {
        /// The contradiction, with its indexes or terms.
        problem: String,
    },
    /// The log does not contain the requested entry.
    #[error("entry {index} is not in the log, which begins after {start} and ends with {last}")]
    NotHeld {
        /// The requested index.
        index: Index,
        /// The log begins after this entry.
        start: EntryId,
        /// The log's last entry.
        last: EntryId,
    },
    /// Snapshot files exist, but all are corrupt.
    #[error(
        "all snapshots are corrupt, the newest being {name}; replace this member or restore it"
    )]
    SnapshotDamaged {
        /// The newest snapshot's file name.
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
    /// Any other I/O error.
    #[error("{doing} {name} failed: {source}")]
    Io {
        /// The operation that failed, such as "opening".
        doing: &'static str,
        /// The file or directory.
        name: String,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl Error {
    /// Returns a function for `map_err` that adds the operation and the file name to an I/O error.
    pub(crate) fn io<'a>(
        operation: &'static str,
        name: &'a str,
    ) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| Self::Io { doing: operation, name: name.to_owned(), source }
    }
}
