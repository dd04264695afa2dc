//! How fast a member stores entries, and whether its cluster commits them.

use serde::{Deserialize, Serialize};

/// The shortest time without progress that counts as an outage, in milliseconds. Disks that
/// suddenly need a second per sync stay below it, because an entry waits for at most two syncs.
pub const OUTAGE_MS_MIN: u64 = 3_000;

/// The part of a member's status that tells slow writes from stopped ones. Members exchange it in
/// the order of its fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriteHealth {
    /// The median duration of the log's last five syncs in milliseconds, to the nearest tick.
    /// It is 0 after 30 s without a write.
    pub sync_ms: u64,
    /// Whether `sync_ms` is long enough to need an operator's attention.
    pub disk_slow: bool,
    /// On the leader, the milliseconds for which entries have waited since the last commit.
    pub commit_wait_ms: u64,
    /// On the leader, whether neither slow disks nor data in transit explain that wait.
    pub commit_stalled: bool,
}
