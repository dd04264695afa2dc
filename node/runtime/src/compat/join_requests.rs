//! The join requests of each release. A member refuses a format that it does not know with
//! [`OTHER_VERSION`], and the joining node then falls back to the previous one.
//!
//! Versions 0.1.0 and 0.1.1 know only `Join`, 0.1.2 added `JoinWithExtension`, and 0.1.3
//! `JoinEncrypted`.
//!
//! A refusal has only a text, by which the releases recognize its cause. The texts here are
//! therefore a part of the protocol, and never change.

use crate::handle::writes::tickets::Ticket;
use crate::messages::join_protocol::{JoinRequest, JoinResponse};
use holm_state::extension::Extension;

/// The extension to assume of the sender of a `Join`, which states none: that of 0.1.1.
pub(crate) const UNSTATED_EXTENSION: u8 = Extension::Couriers as u8;
/// The start of the refusal of a ticket with an unexpected payload, in all versions.
pub(crate) const WRONG_MEMBER: &str = "the ticket is not for member";
/// The refusal of an undecodable request.
pub(crate) const OTHER_VERSION: &str = "it runs another version of holm";
/// The start of a witness's refusal of a plaintext ticket.
pub(crate) const AT_WITNESS: &str =
    "the contacted member is the witness, which must not be sent tickets";
/// The response of a member with empty storage to a credential that it can't verify.
pub(crate) const NOT_IN_TOPOLOGY_FILE: &str = "its storage is empty, and its topology file lacks \
    this member; add the current members to that file, and restart it";

/// A cause of a refusal on which the sender of the request acts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalCause {
    OtherVersion,
    WrongMember,
    AtWitness,
    NotInTopologyFile,
}

impl JoinResponse {
    /// Recognizes the cause of a refusal by its text, because the response has no other field.
    pub(crate) fn refusal_cause(&self) -> Option<RefusalCause> {
        match self {
            Self::Refused(why) if why == OTHER_VERSION => Some(RefusalCause::OtherVersion),
            Self::Refused(why) if why.starts_with(WRONG_MEMBER) => Some(RefusalCause::WrongMember),
            Self::Refused(why) if why.starts_with(AT_WITNESS) => Some(RefusalCause::AtWitness),
            Self::Later(why) if why == NOT_IN_TOPOLOGY_FILE => {
                Some(RefusalCause::NotInTopologyFile)
            }
            _ => None,
        }
    }
}

/// Returns the requests to send in turn if a member does not know `JoinEncrypted`. `info` describes
/// the joining node, and `version` is the newest version of the state that the node supports.
pub(crate) fn fallbacks(ticket: &Ticket, info: &[u8], version: Option<u32>) -> Vec<JoinRequest> {
    // An empty request goes first, so that no witness sees a plaintext ticket. A witness of 0.1.2
    // identifies itself, whereas a data member can't decode the request, and gets the next one.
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

/// Returns whether a refusal means that the member is too old for `ticket`. `remaining` is
/// the number of requests that the member has not refused as unknown.
pub(crate) fn is_too_old(ticket: &Ticket, cause: RefusalCause, remaining: usize) -> bool {
    if ticket.requires_encryption() {
        cause == RefusalCause::OtherVersion
    } else {
        // Only 0.1.0 and 0.1.1 need the last request. They refuse the longer payload of a ticket
        // for a learner or a witness, and so never admit such a member as a voter.
        remaining == 1 && cause == RefusalCause::WrongMember
    }
}
