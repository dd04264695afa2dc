//! [`ErrorCause`], which lets a program act on a member's last error without reading its text.

use crate::cluster::access::AccessSummary;
use crate::cluster::certificate::CertificateStatus;
use crate::cluster::description::ClusterDescription;
use crate::cluster::status::Status;
use crate::cluster::write_health::WriteHealth;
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
    /// A cause that a later version has added.
    #[serde(other)]
    Unknown,
}

/// The cause of the `last_error` of one member in a [`Status`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberCause {
    /// The id of the refused member.
    pub node: u64,
    /// Why the member is refused.
    pub cause: ErrorCause,
}

/// A [`Status`] with the causes of its errors and delays, for which that released type has no
/// fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StatusWithCauses {
    /// The status of one member.
    #[serde(flatten)]
    pub status: Status,
    /// One element for each member in `status` whose last error has a cause.
    pub error_causes: Vec<MemberCause>,
    /// The member's sync time and the state of its commits. Versions up to 0.1.3 report none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes: Option<WriteHealth>,
    /// The access rules of the member's HTTP API, if it has one. Versions up to 0.1.3 report none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessSummary>,
    /// The certificates of the member's HTTP API. Versions up to 0.1.3 report none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateStatus>,
    /// The member's cluster, followed by any separate ones with its name and secret. Empty before
    /// the formation, and from versions up to 0.1.3.
    pub clusters: Vec<ClusterDescription>,
}

impl StatusWithCauses {
    /// Returns the cause of the last error of the member `node`.
    #[must_use]
    pub fn cause(&self, node: u64) -> Option<ErrorCause> {
        self.error_causes.iter().find(|member| member.node == node).map(|member| member.cause)
    }
}

/// Explains the refusal of an outdated member, and names the version that it needs.
pub(crate) fn describe_outdated() -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!("{OUTDATED_REASON}; upgrade it to holm {version} and restart it with the same data")
}
