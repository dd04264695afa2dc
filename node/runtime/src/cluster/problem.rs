//! [`StateProblem`], a fault of a member's state machine that does not stop the member.

use holm_state::error::ErrorMessage;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A problem of a member's state machine or database. The member keeps its log and its vote. A
/// leader with a problem other than `CannotSnapshot` transfers leadership to a voter that has none.
///
/// `Node::backup`, `snapshot` and `verify` wait while the member works. They fail with
/// `Error::StateUnavailable` once a problem that [blocks requests](Self::blocks_requests) has
/// lasted for the request timeout, or within a second if the member is already stalled. The call's
/// own `sync` gets 10 minutes and its `view` one minute, or the request timeout if that is longer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StateProblem {
    /// The state machine does not get through its work: one of its methods, or the closure of a
    /// read, has not returned for 5 s.
    Stalled,
    /// The state machine has been loading a snapshot for several seconds.
    Loading,
    /// The database could not be saved for another member, for this reason: `save` has failed in
    /// the last minute, or has neither written nor flushed for 5 minutes. The member still serves
    /// requests.
    CannotSave(String),
    /// The database lacks data that the log can't provide, so the member fetches a copy. The
    /// database was deleted or reverted, or its `sync` is not durable.
    DatabaseLost,
    /// The member's snapshots keep failing for this reason, so its log grows. It still serves
    /// requests, and may lead.
    CannotSnapshot(String),
}

impl StateProblem {
    /// All values of [`kind`](Self::kind).
    pub const KINDS: &[&str] =
        &["stalled", "loading", "cannot_save", "database_lost", "cannot_snapshot"];

    /// Returns the name of the variant, such as for the label of a metric.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        Self::KINDS[match self {
            Self::Stalled => 0,
            Self::Loading => 1,
            Self::CannotSave(_) => 2,
            Self::DatabaseLost => 3,
            Self::CannotSnapshot(_) => 4,
        }]
    }

    /// Returns whether the problem keeps the member from serving reads and proposals.
    #[must_use]
    pub const fn blocks_requests(&self) -> bool {
        !matches!(self, Self::CannotSave(_) | Self::CannotSnapshot(_))
    }

    pub(crate) fn message(&self) -> ErrorMessage {
        match self {
            Self::Stalled => ErrorMessage::new(
                "the member's state machine is stalled",
                "use another member, and look for a hung database or a slow read or command",
            ),
            Self::Loading => {
                ErrorMessage::new("the member is loading a snapshot", "wait, or use another member")
            }
            Self::CannotSave(reason) => ErrorMessage::new(
                format!("the member cannot save its database for other members ({reason})"),
                "check the database and the free disk space",
            ),
            Self::DatabaseLost => ErrorMessage::new(
                "the member has lost its database, and fetches a copy from another member",
                "start or upgrade a member that has the database, or else restore a backup",
            ),
            // The reason ends with its own remedy.
            Self::CannotSnapshot(reason) => {
                ErrorMessage::without_hint(format!("its log grows without limit: {reason}"))
            }
        }
    }
}

impl fmt::Display for StateProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}
