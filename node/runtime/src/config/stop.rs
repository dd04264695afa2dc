//! Why a node stopped: `Stop`.

use std::fmt;

/// Why a node stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It was asked to, or every handle to it was dropped, or its tokio runtime was.
    Shutdown,
    /// Its disk failed, and can't be trusted with further writes.
    Disk(String),
    /// It was told to form a cluster that exists already.
    Refused(String),
    /// It is no longer a member: it was removed, or replaced by another incarnation.
    Removed(String),
    /// Continuing would make its state diverge from its peers'.
    Fault(String),
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shutdown => write!(f, "it was shut down"),
            Self::Disk(why) | Self::Refused(why) | Self::Removed(why) | Self::Fault(why) => {
                write!(f, "{why}")
            }
        }
    }
}
