//! Records, the write-once values that make HTTP requests idempotent. A record is stored as a
//! ticket whose name is the hash of no secret, and which therefore can't be consumed.

use crate::state::system::tickets::{self, TicketHash};
use crate::state::system::{Command, Reply, State};
use holm_raft_core::limit::Limit;
use holm_state::digest;

const PURPOSE: &[u8] = b"holm: notes";
/// The purpose of the records that reserve a member's id for an invitation.
pub(crate) const RESERVATION_PURPOSE: &str = "holm: invited";

/// Whether a ticket with this purpose is a record, which can't be consumed.
pub(crate) fn is_record(purpose: &[u8]) -> bool {
    purpose == PURPOSE || purpose == RESERVATION_PURPOSE.as_bytes()
}

/// The key of a record in the system state.
#[derive(Clone, Copy)]
pub(crate) struct RecordKey(TicketHash);

/// The reply to [`RecordKey::put_if_absent`].
pub(crate) enum PutOutcome {
    Stored,
    Exists,
    /// The command was applied after the record's expiry, at this log time, and had no effect.
    Late(u64),
    /// This limit is reached.
    Full(Limit),
}

impl RecordKey {
    pub(crate) fn new(name: &[&[u8]]) -> Self {
        Self(TicketHash(digest::hash_parts(name)))
    }

    /// Returns the command that stores `value` for `ttl` ms. `now` estimates the log time.
    pub(crate) fn put_if_absent(self, value: &[u8], now: u64, ttl: u64) -> Command {
        Command::Ticket(tickets::Command::Issue {
            name: self.0,
            purpose: PURPOSE.to_vec(),
            payload: value.to_vec(),
            ttl,
            retention_ms: 0,
            void_after: now.saturating_add(ttl),
        })
    }

    pub(crate) fn get(self, state: &State) -> Option<Vec<u8>> {
        state.tickets.payload(&self.0).map(<[u8]>::to_vec)
    }
}

impl From<Reply> for PutOutcome {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Ticket(tickets::Reply::Issued) => Self::Stored,
            Reply::Ticket(tickets::Reply::Refused(_)) => Self::Exists,
            Reply::Ticket(tickets::Reply::Void { now }) => Self::Late(now),
            Reply::Ticket(tickets::Reply::Full) => Self::Full(Limit::Tickets),
            other => unreachable!("unexpected reply to storing a record: {other:?}"),
        }
    }
}
