//! The state of a cluster's witness, as each member reports it.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The state of the [witness](crate::topology::Member::witness) according to the leader. Part of
/// each member's [report](crate::Node::report).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WitnessStatus {
    /// The witness's member id.
    pub node: u64,
    /// Whether commits depend on the witness.
    pub state: WitnessState,
    /// Whether the witness is a voter on standby, two sites hold every acknowledged write, and all
    /// three can store entries.
    /// [`Node::fault_tolerance`](crate::Node::fault_tolerance) has the details. `None` while the
    /// state is unknown.
    pub redundant: Option<bool>,
}

/// Whether commits depend on the witness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum WitnessState {
    /// The data voters commit without the witness.
    Standby,
    /// The witness stands in for missing data voters.
    Active,
    /// This member has no leader, or has not heard the state from it yet.
    #[default]
    Unknown,
}

impl WitnessState {
    /// The name of the state, as in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::Active => "active",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for WitnessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
