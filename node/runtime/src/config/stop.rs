//! The reasons for which a node stops.

use std::fmt;

/// The reason why a node stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The node was shut down, its last handle was dropped, or its tokio runtime was shut down.
    Shutdown,
    /// The node's disk failed, and cannot be trusted with further writes.
    Disk(String),
    /// The node refused to bootstrap a cluster, for example because the cluster already exists.
    Refused(String),
    /// The node is no longer a member: it was removed, or replaced by another incarnation.
    Removed(String),
    /// The node hit a fatal error, such as a panic of the state machine. Continuing would make its
    /// state diverge from that of its peers.
    Fault(String),
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shutdown => write!(f, "it was shut down"),
            Self::Disk(reason)
            | Self::Refused(reason)
            | Self::Removed(reason)
            | Self::Fault(reason) => {
                write!(f, "{reason}")
            }
        }
    }
}

impl std::error::Error for Stop {}
