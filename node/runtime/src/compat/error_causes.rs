//! Infers the causes in a status of version 0.1.3 or older, which has only the text of each error.
//! The texts here are those of the releases, and never change.

use crate::health::error_cause::{ErrorCause, MemberCause};
use crate::health::status::{MemberStatus, Status};

impl MemberCause {
    /// Returns the causes of the errors in a status that came without them.
    #[doc(hidden)]
    #[must_use]
    pub fn infer_all(status: &Status) -> Vec<Self> {
        // The member's own row has a problem of its state machine, in the application's words.
        let peers = status.members.iter().filter(|member| member.node != status.node);
        peers.filter_map(infer).collect()
    }
}

/// Recognizes the cause of a member's last error by the texts of version 0.1.3 and older, which
/// send no cause.
fn infer(member: &MemberStatus) -> Option<MemberCause> {
    let error = member.last_error.as_ref()?;
    let cause = if error.ends_with("run the same program on all data members") {
        ErrorCause::OtherStateMachine
    } else if error.starts_with("its binary is too old for the cluster's state; ") {
        ErrorCause::Outdated
    } else if error.contains("has lost data that it acknowledged") {
        ErrorCause::RolledBack
    } else if error.contains("runs twice") {
        ErrorCause::RunsTwice
    } else {
        return None;
    };
    Some(MemberCause { node: member.node, cause })
}
