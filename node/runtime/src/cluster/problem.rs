//! [`StateProblem`], a fault of a member's state machine that does not stop the member.

use holm_state::error::ErrorMessage;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A problem of a member's state machine or database. The member keeps its log and its vote. A
/// leader that refuses requests or can't save its database transfers leadership to a healthy voter.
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
    /// The state differs from that of other members, or from the member's own before its restart.
    #[non_exhaustive]
    Diverged {
        /// The entry at which the states were compared, and whose state differs.
        detail: String,
        /// Whether a majority of the voters has one other state. The member then refuses the
        /// application's reads and proposals, and its watches wait. `Node::verify` still works.
        is_outvoted: bool,
    },
    /// `due` has returned a past time for about two minutes, because `advance` does not remove what
    /// has expired. Or a database has `advance` but no `due`. The member still serves requests.
    Overdue,
    /// An outbox that was once delivered grows beyond its capacity, but this member runs no
    /// delivery. The member still serves requests.
    Undelivered,
}

impl StateProblem {
    /// All values of [`kind`](Self::kind).
    pub const KINDS: &[&str] = &[
        "stalled",
        "loading",
        "cannot_save",
        "database_lost",
        "cannot_snapshot",
        "diverged",
        "overdue",
        "undelivered",
    ];

    /// Returns the name of the variant, such as for the label of a metric.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        Self::KINDS[match self {
            Self::Stalled => 0,
            Self::Loading => 1,
            Self::CannotSave(_) => 2,
            Self::DatabaseLost => 3,
            Self::CannotSnapshot(_) => 4,
            Self::Diverged { .. } => 5,
            Self::Overdue => 6,
            Self::Undelivered => 7,
        }]
    }

    /// Returns whether the problem keeps the member from serving reads and proposals.
    #[must_use]
    pub const fn blocks_requests(&self) -> bool {
        match self {
            Self::Stalled | Self::Loading | Self::DatabaseLost => true,
            Self::CannotSave(_) | Self::CannotSnapshot(_) | Self::Overdue | Self::Undelivered => {
                false
            }
            Self::Diverged { is_outvoted, .. } => *is_outvoted,
        }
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
            Self::Overdue => ErrorMessage::new(
                "the state does not expire on time",
                "implement `due`, and let `advance` remove all that `due` reports",
            ),
            Self::Undelivered => ErrorMessage::new(
                "an outbox grows without limit, because nothing acknowledges its events",
                "run `Node::deliver` on every member, or replace the outbox in `on_upgrade`",
            ),
            Self::Diverged { detail, is_outvoted } => {
                let summary = match is_outvoted {
                    true => "this member has diverged, so it refuses requests",
                    false => "states have diverged, and no majority shows which is right",
                };
                ErrorMessage::new(
                    format!("{summary}: {detail}"),
                    "look for an edited `apply`, a clock, a hash map's order or a field that \
                     `snapshot` omits; then take a snapshot on a right member, and replace the \
                     storage of each wrong one",
                )
            }
        }
    }
}

impl fmt::Display for StateProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}
