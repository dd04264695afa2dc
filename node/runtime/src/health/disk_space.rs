//! [`DiskSpace`]: the space that a member has, and what fits into it.

use serde::{Deserialize, Serialize};

/// The disk holds two snapshots while a third is written, and as much log between each two.
const STATE_COPIES: u64 = 5;
/// A segment, and the log that triggers a snapshot, each take at most this part of the space.
const LOG_DIVISOR: u64 = 16;
const LOG_SHARE_BYTES_MIN: u64 = 1 << 20;
/// The log's first and last segment are partly used, and one segment is spare.
const EXTRA_SEGMENTS: u64 = 3;
/// The number of intervals between snapshots for which the log is kept.
const RETAINED_LOG_INTERVALS: u64 = 2;
/// With less free space, only a few more segments can be created.
const FREE_BYTES_MIN: u64 = 8 << 20;

/// A measurement of the disk that holds a member's data directory. All sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The free space of the file system.
    pub free_bytes: u64,
    /// The size of the member's own files.
    pub used_bytes: u64,
    /// The size of the built-in store, or of another state's newest snapshot.
    pub state_bytes: u64,
    /// The largest state whose log the member could still compact.
    pub state_bytes_max: u64,
}

impl DiskSpace {
    /// Whether the next segments or snapshots may not fit.
    #[must_use]
    pub const fn is_low(&self) -> bool {
        self.free_bytes < FREE_BYTES_MIN || self.state_bytes > self.state_bytes_max
    }

    /// Returns the limit on the size of a segment, and on the log that triggers a snapshot.
    pub(crate) fn log_share_bytes(&self) -> u64 {
        (self.available_bytes() / LOG_DIVISOR).max(LOG_SHARE_BYTES_MIN)
    }

    /// Derives `state_bytes_max` from the space and these two settings.
    pub(crate) fn with_limit(self, segment_bytes: u64, snapshot_log_bytes: u64) -> Self {
        let share = self.log_share_bytes();
        let log_bytes = log_bytes(segment_bytes.min(share), snapshot_log_bytes.min(share));
        Self {
            state_bytes_max: self.available_bytes().saturating_sub(log_bytes) / STATE_COPIES,
            ..self
        }
    }

    const fn available_bytes(&self) -> u64 {
        self.free_bytes.saturating_add(self.used_bytes)
    }
}

/// Returns the space that the log needs beside an empty state, in memory or on disk.
pub const fn log_bytes(segment_bytes: u64, snapshot_log_bytes: u64) -> u64 {
    EXTRA_SEGMENTS * segment_bytes + RETAINED_LOG_INTERVALS * snapshot_log_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_space_is_never_better() {
        let with_free = |mebibytes: u64| {
            let space = DiskSpace {
                free_bytes: mebibytes << 20,
                used_bytes: 0,
                state_bytes: 10_000_000,
                state_bytes_max: 0,
            };
            space.with_limit(64 << 20, 64 << 20)
        };

        let spaces: Vec<_> = (0..2_000).map(with_free).collect();
        assert!(spaces.is_sorted_by_key(|space| space.state_bytes_max));
        assert!(spaces.is_sorted_by_key(|space| !space.is_low()));
        assert_eq!(spaces.partition_point(DiskSpace::is_low), 70);
    }
}
