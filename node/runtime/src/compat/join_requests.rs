//! The join requests of each release. A member refuses a format that it does not know with
//! [`OTHER_VERSION`], and the joining node then falls back to the previous one.
//!
//! Versions 0.1.0 and 0.1.1 know only `Join`, 0.1.2 added `JoinWithExtension`, and 0.1.3
//! `JoinEncrypted`.

use crate::cluster::join_protocol::{JoinRequest, OTHER_VERSION};
use crate::handle::tickets::Ticket;
use holm_state::extension::Extension;

/// The extension to assume of the sender of a `Join`, which states none: that of 0.1.1.
pub(crate) const UNSTATED_EXTENSION: u8 = Extension::Couriers as u8;
/// The start of the refusal of a ticket with an unexpected payload, in all versions.
pub(crate) const WRONG_MEMBER: &str = "the ticket is not for member";

/// Returns the requests to send in turn if a member does not know `JoinEncrypted`.
pub(crate) fn fallbacks(ticket: &Ticket, info: &[u8], version: Option<u32>) -> Vec<JoinRequest> {
    // A probe: a witness of 0.1.2 identifies itself, and a data member can't decode `info`.
    let mut requests = vec![JoinRequest::Join { ticket: String::new(), info: Vec::new() }];

    if !ticket.requires_encryption() {
        let text = || ticket.reveal().to_string();
        let info = || info.to_vec();
        let extension = Extension::NEWEST as u8;
        requests.extend([
            JoinRequest::JoinWithExtension { ticket: text(), info: info(), extension, version },
            JoinRequest::Join { ticket: text(), info: info() },
        ]);
    }
    requests
}

/// Returns whether the refusal `why` means that the member is too old for `ticket`. `remaining` is
/// the number of requests that the member has not refused as unknown.
pub(crate) fn is_too_old(ticket: &Ticket, why: &str, remaining: usize) -> bool {
    if ticket.requires_encryption() {
        why == OTHER_VERSION
    } else {
        // Only 0.1.0 and 0.1.1 need the last request. They refuse the longer payload of a ticket
        // for a learner or a witness, and so never admit such a member as a voter.
        remaining == 1 && why.starts_with(WRONG_MEMBER)
    }
}
