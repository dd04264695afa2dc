//! The invariants of membership changes.
//!
//! Responses from non-members are ignored (left open by thesis §4.1; no name in TLA+). A member
//! that lost its disk returns as a new incarnation, and responses from the previous incarnation do
//! not count, even in the same term.

use super::{Check, ensure};
use holm_raft_core::{Body, Configuration, Message};

const NON_MEMBERS: &str = "responses from non-members are ignored";

/// Whether `message` is a response from a sender outside `configuration`, which the receiver must
/// drop.
#[must_use]
pub fn is_non_member_response(message: &Message, configuration: &Configuration) -> bool {
    let is_response = matches!(
        message.body,
        Body::Voted(_) | Body::Appended { .. } | Body::Rejected { .. } | Body::HeartbeatAck { .. }
    );
    is_response && !configuration.contains(message.from)
}

/// Checks that the receiver dropped a non-member's response, by comparing the receiver's count of
/// dropped messages before and after the delivery.
///
/// # Errors
/// Fails if the count did not increase.
pub fn check_dropped(message: &Message, dropped_before: u64, dropped_after: u64) -> Check {
    ensure((dropped_after > dropped_before).into(), NON_MEMBERS, || {
        let Message { from, to, .. } = message;
        format!(
            "member {} accepts `{}` from incarnation {:x} of member {}, which is not in its \
             configuration",
            to.node,
            message.body.name(),
            from.incarnation.0,
            from.node
        )
    })
}

/// Returns whether a message responds to a candidate or a leader, as all of a witness's must.
pub const fn is_response(body: &Body) -> bool {
    matches!(body, Body::PreVoted(_) | Body::Voted(_) | Body::Appended { .. })
        || matches!(body, Body::Rejected { .. } | Body::HeartbeatAck { .. } | Body::Received { .. })
}
