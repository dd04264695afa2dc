//! [`UndoHistory`]: how far back a member's files reach.

use serde::{Deserialize, Serialize};

/// The earlier states that a [`replay`](crate::replay) or `holm backup --at` can read on a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UndoHistory {
    /// The log index of the oldest such state.
    pub first_index: u64,
    /// The log time since that entry. The real age may be higher, because log time stops while the
    /// cluster has no leader.
    pub age_ms: u64,
}
