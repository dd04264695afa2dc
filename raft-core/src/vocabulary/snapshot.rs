//! The metadata and the chunks of a snapshot (paper §7).

use crate::vocabulary::{Configuration, EntryId, Index, LogStart, LogTime};
use bytes::Bytes;

/// The metadata of a snapshot: the log position and the configuration that the snapshot replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The log time of the last included entry.
    pub time: LogTime,
    /// The configuration in effect at `last`.
    pub configuration: Configuration,
    /// The index of the entry that holds `configuration`.
    pub configuration_index: Index,
}

impl SnapshotMeta {
    /// Returns the log start to pass in [`Input::Compact`](crate::Input::Compact) once this
    /// snapshot is durable.
    #[must_use]
    pub const fn log_start(&self) -> LogStart {
        LogStart { id: self.last, time: self.time }
    }
}

/// Identifies the bytes of a snapshot. Two members may serialize the same state differently, so an
/// interrupted transfer resumes only if all three fields are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The length of the state machine's data in bytes.
    pub length: u64,
    /// The CRC-32 (ISO-HDLC) of the data, or another checksum that all drivers of a cluster agree
    /// on. The core only compares checksums.
    pub checksum: u32,
}

/// A chunk of a snapshot. Each chunk carries the metadata of the whole snapshot, so it can be
/// validated independently.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chunk {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The length of the whole snapshot in bytes.
    pub length: u64,
    /// The checksum of the whole snapshot.
    pub checksum: u32,
    /// The byte offset of `data` within the snapshot.
    pub offset: u64,
    /// Part of the serialized state, which the core never reads.
    pub data: Bytes,
}

impl Chunk {
    /// Returns the id of the snapshot that this chunk belongs to.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Returns the offset just past the chunk's last byte.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.len() as u64)
    }
}

/// A partially received snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Partial {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The length of the whole snapshot in bytes.
    pub length: u64,
    /// The checksum of the whole snapshot.
    pub checksum: u32,
    /// The number of bytes durably stored from offset 0. If this equals `length`, the bytes match
    /// `checksum`.
    pub stored: u64,
}

impl Partial {
    /// Returns the id of the snapshot.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Whether all bytes of the snapshot are stored.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.stored == self.length
    }
}
