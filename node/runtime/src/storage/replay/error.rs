//! [`ReplayError`].

use crate::state::replica::ReplicaError;
use holm_raft_core::Index;

/// The error of a [`replay`](crate::replay). The data directory is unchanged.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The log or a snapshot is missing, unreadable or corrupt. Another member's may be intact.
    #[error(transparent)]
    Log(#[from] holm_wal::Error),
    /// The directory has no history of this state machine, such as that of a witness or a database.
    #[error("{0}")]
    Storage(String),
    /// This build can't decode or encode a command or the state, or is too old for their version.
    #[error("{0}")]
    State(String),
    /// The index is no longer in the log, or is not known to be committed.
    #[error(
        "index {index} is {}; choose an index from {first} to {last}, or try another member or \
         a backup",
        if index < first { "too old" } else { "not known to be committed" }
    )]
    #[non_exhaustive]
    OutOfRange {
        /// The requested index.
        index: Index,
        /// The oldest index whose state is available.
        first: Index,
        /// The newest such index.
        last: Index,
    },
    /// The running member has discarded entries before the replay reached them.
    #[error(
        "the member has compacted entry {index} meanwhile; try again, or stop the member and copy \
         its data directory"
    )]
    #[non_exhaustive]
    Compacted {
        /// The first entry that could not be read.
        index: Index,
    },
}

holm_state::debug_with_message!(ReplayError: Log, Storage, State, OutOfRange, Compacted);

impl ReplayError {
    pub(super) fn of_replica(error: ReplicaError) -> Self {
        Self::State(error.to_string())
    }
}
