//! [`ErrorCause`], which lets a program act on a member's last error without reading its text.

use serde::{Deserialize, Serialize};

/// Describes [`ErrorCause::Outdated`] to operators.
pub const OUTDATED_REASON: &str = "its binary is too old for the cluster's state";

/// Why one member refuses another. An ordinary connection error has no such cause.
///
/// Members exchange the position of a variant, so a new one goes directly before `Unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorCause {
    /// The member has lost data that it acknowledged.
    RolledBack,
    /// The member's binary lacks a capability that the cluster uses.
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

/// Explains the refusal of an outdated member, and names the version that it needs.
pub(crate) fn describe_outdated() -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!("{OUTDATED_REASON}; upgrade it to holm {version} and restart it with the same data")
}

/// Explains why a staged restore waits for a member with an older build.
pub(crate) fn describe_too_old_to_restore() -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!(
        "{OUTDATED_REASON}; a staged restore needs 0.1.4 or later, so upgrade it to holm {version}"
    )
}
