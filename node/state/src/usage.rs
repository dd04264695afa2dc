//! The size of a state that has a limit, [`StoreUsage`].

use serde::{Deserialize, Serialize};

/// The size of the built-in store on one member, and the limit that the member enforces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreUsage {
    /// The number of keys, without counters and without the keys that couriers have imported.
    pub keys: u64,
    /// The store's size in bytes, as counted against the limit.
    pub bytes: u64,
    /// The size that fits into every member's memory and on the disks of a quorum, in bytes.
    /// `None` if this member has no limit.
    pub limit_bytes: Option<u64>,
    /// The id of the member that has that limit.
    pub limit_node: Option<u64>,
    /// The reason for that limit.
    #[serde(default)]
    pub limit_cause: LimitCause,
}

/// The reason for a member's limit on the size of the store.
// Members exchange this type, so the variants must keep their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LimitCause {
    /// The member's disk must keep space for deletions and compaction.
    DiskSpace,
    /// The member's process is short of memory, regardless of the store's size.
    MemoryPressure,
    /// The setting `store_bytes_max`, or its default.
    #[default]
    #[serde(other)]
    StoreBytesMax,
}

impl LimitCause {
    /// Returns what an operator can do about the member that has the limit.
    #[must_use]
    pub const fn hint(self) -> &'static str {
        match self {
            Self::DiskSpace => {
                "that member is short of disk space: enlarge its disk, remove old backups or other \
                 files there, or delete keys or counters"
            }
            Self::MemoryPressure => {
                "that member is short of memory: restart it to compact its heap, or add memory"
            }
            Self::StoreBytesMax => {
                "delete keys or counters, or give that member more memory or a higher \
                 store_bytes_max"
            }
        }
    }
}

impl StoreUsage {
    /// Returns the size as a percentage of the limit, rounded down.
    #[must_use]
    pub fn percent(&self) -> Option<u64> {
        self.limit_bytes.map(|limit| self.bytes.saturating_mul(100) / limit.max(1))
    }

    /// Returns whether the size has reached 80% of the limit.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        const NEARLY_FULL_PERCENT: u64 = 80;
        self.percent().is_some_and(|percent| percent >= NEARLY_FULL_PERCENT)
    }
}
