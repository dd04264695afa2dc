//! [`Stamp`], a member's statement of its application's state at one log entry.

use holm_state::stamp::StateDigest;
use serde::{Deserialize, Serialize};

/// The fields are sent and stored in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) index: u64,
    pub(crate) digest: StateDigest,
    /// The id of the executable that has computed the state.
    pub(crate) executable: u32,
    /// Whether the member's replay has contradicted its stamp from before a restart. A stored stamp
    /// also has this flag if peers have contradicted it.
    pub(crate) is_contradicted: bool,
}
