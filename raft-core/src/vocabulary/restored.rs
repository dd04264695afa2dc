//! [`Restored`]: the term, the vote, the log and the snapshot, as read from disk.

use crate::vocabulary::{
    Configuration, ConfigurationError, Entry, EntryId, EntryKind, HardState, Index, LogStart,
    LogTime, Partial, SnapshotMeta,
};
use alloc::vec::Vec;

/// The durable state that a driver reads from disk at startup. The default value describes a new
/// node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Restored {
    /// The latest durable term and vote.
    pub hard_state: HardState,
    /// The last compacted entry. The log starts after this entry.
    pub start: EntryId,
    /// The first entry of each run of equal terms after `start`, ascending.
    pub terms: Vec<EntryId>,
    /// The index of the last entry, or of `start` if the log is empty.
    pub last: Index,
    /// The log time (the cluster's clock, which leaders stamp on entries) of the last entry.
    pub last_time: LogTime,
    /// The configuration entries of the log, ascending.
    pub configurations: Vec<(Index, Configuration)>,
    /// The size of the log, as cumulative sums of [`Entry::weight`](crate::Entry::weight) up to the
    /// listed indexes. Indexes and sums ascend, and the first sum is arbitrary. Entries outside the
    /// listed range count as 0 bytes, so byte limits do not apply to them.
    pub weights: Vec<(Index, u64)>,
    /// The snapshot that the state machine was restored from.
    pub snapshot: Option<SnapshotMeta>,
    /// A partially received snapshot.
    pub receiving: Option<Partial>,
}

impl Restored {
    /// Builds the restored state from a log's start and entries. The driver adds the remaining
    /// fields: `Restored { hard_state, snapshot, ..Restored::from_entries(start, &entries)? }`.
    ///
    /// # Errors
    /// Fails if a configuration entry cannot be decoded.
    pub fn from_entries<'a>(
        start: LogStart,
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<Self, ConfigurationError> {
        let id = start.id;
        let last_time = start.time;
        let mut log = Self { start: id, last: id.index, last_time, ..Self::default() };

        let mut total_bytes = 0;
        for entry in entries {
            let index = entry.id.index;
            if log.terms.last().is_none_or(|first| first.term < entry.id.term) {
                log.terms.push(entry.id);
            }
            if entry.kind == EntryKind::Configuration {
                log.configurations.push((index, Configuration::decode(entry.data.clone())?));
            }

            total_bytes += entry.weight();
            log.weights.push((index, total_bytes));
            log.last = index;
            log.last_time = entry.time;
        }
        Ok(log)
    }
}
