//! [`ErrorCause`], which lets a program act on a member's last error without reading its text.

use serde::{Deserialize, Serialize};

/// Why one member refuses another. An ordinary connection error has no such cause.
///
/// Members exchange the position of a variant, so a new one goes directly before `Unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorCause {
    /// The member has lost data that it acknowledged.
    RolledBack,
    /// The member runs a release of Holm that is too old.
    Outdated,
    /// The member runs another state machine.
    OtherStateMachine,
    /// Two processes ran as the member, on copies of the same storage.
    RunsTwice,
    /// The member uses a secret that the reporting member does not have.
    OtherSecret,
    /// The member's handshakes fail for another reason, such as its key, id, cluster or epoch.
    Handshake,
    /// A cause that a later version has added.
    #[serde(other)]
    Unknown,
}

/// The cause of the `last_error` of one member in a [`Status`](crate::Status).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberCause {
    /// The id of the refused member.
    pub node: u64,
    /// Why the member is refused.
    pub cause: ErrorCause,
}

/// Explains [`ErrorCause::Outdated`], in words that follow the member's name.
pub(crate) fn describe_too_old() -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!(
        "runs a release before 0.1.5, which can't share a cluster with {version}; upgrade all \
         members to 0.1.6 first, or stop all members and start them with {version}"
    )
}
