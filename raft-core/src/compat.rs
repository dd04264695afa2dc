//! Compatibility with earlier releases: the encoding of newer concepts in released messages, and
//! hidden aliases for renamed items.
//!
//! Followers up to version 0.1.2 report their progress on a previous leader's snapshot to the new
//! leader, so a leader must be able to go back to an older snapshot.

mod interface;

use crate::vocabulary::{NUMBER_MAX, PromiseStatus, Round, Withdrawal};
use crate::{
    Body, ChangeError, Configuration, EntryId, Index, Member, MemberId, MemberRole, Partial, Raft,
    StatusSummary, Term,
};

const ROUND_BITS: u32 = 48;
/// The longest promise that fits into a heartbeat response, in milliseconds.
pub(crate) const PROMISE_MILLIS_MAX: u64 = (1 << 14) - 1;

/// The `round` field of a message has the number in bits 0 to 47, and the promise in bits 48 to 61.
/// Versions 0.1.0 and 0.1.1 never request a promise, and echo the field unchanged.
impl Round {
    pub(crate) const fn decode(field: u64) -> Self {
        let promise = match field >> ROUND_BITS {
            0 => PromiseStatus::NotRequested,
            1 => PromiseStatus::Requested,
            millis => PromiseStatus::Given { millis },
        };
        Self { number: field & ((1 << ROUND_BITS) - 1), promise }
    }

    /// A promise of less than 2 ms is encoded as no promise.
    pub(crate) const fn encode(self) -> u64 {
        let promise = match self.promise {
            PromiseStatus::NotRequested => 0,
            PromiseStatus::Requested => 1,
            PromiseStatus::Given { millis } => millis,
        };
        promise << ROUND_BITS | self.number
    }
}

impl Body {
    /// The round number of a heartbeat or its response, without the bits of the
    /// [promise](Raft::promise_millis).
    #[must_use]
    pub const fn round(&self) -> Option<u64> {
        match self {
            Self::Heartbeat { round, .. } | Self::HeartbeatAck { round } => {
                Some(Round::decode(*round).number)
            }
            _ => None,
        }
    }
}

/// A withdrawal is sent as the rejection of an index that no log reaches. Leaders up to version
/// 0.1.1 only repeat their last append.
impl Withdrawal {
    pub(crate) fn decode(prev: Index, hint: EntryId) -> Option<Self> {
        (prev == Index(NUMBER_MAX)).then_some(Self { verified: hint.index })
    }

    pub(crate) const fn encode(self) -> Body {
        Body::Rejected { prev: Index(NUMBER_MAX), hint: EntryId::new(Term(0), self.verified) }
    }
}

pub(crate) mod root {
    #[allow(deprecated, reason = "users get the warning")]
    pub use super::interface::{Event, Ready};
    #[doc(hidden)]
    pub use crate::MemberRole as Standing;
    #[doc(hidden)]
    pub use crate::ProposalOutcome as Fate;

    #[doc(hidden)]
    #[deprecated = "use `StatusSummary`"]
    pub type Glance = crate::StatusSummary;
}

pub(crate) mod quorum {
    use crate::{Configuration, NodeId};

    #[doc(hidden)]
    #[deprecated = "use `majority_value`"]
    pub fn reached(configuration: &Configuration, value_of: impl FnMut(NodeId) -> u64) -> u64 {
        crate::quorum::majority_value(configuration, value_of)
    }
}

impl MemberRole {
    #[doc(hidden)]
    #[deprecated = "use `is_new_voter`"]
    pub fn votes(self) -> bool {
        self.is_new_voter()
    }

    #[doc(hidden)]
    #[deprecated = "use `is_old_voter`"]
    pub fn voted(self) -> bool {
        self.is_old_voter()
    }
}

impl Configuration {
    #[doc(hidden)]
    #[deprecated = "use `with_roles`"]
    pub fn with_standings(members: impl IntoIterator<Item = (Member, MemberRole)>) -> Self {
        Self::with_roles(members)
    }

    #[doc(hidden)]
    #[deprecated = "use `role`"]
    pub fn standing(&self, id: MemberId) -> Option<MemberRole> {
        self.role(id)
    }

    #[doc(hidden)]
    #[deprecated = "use `after_leaving_joint`"]
    pub fn left(&self) -> Result<Self, ChangeError> {
        self.after_leaving_joint()
    }
}

impl Raft {
    #[doc(hidden)]
    #[deprecated = "use `status_summary`"]
    pub fn glance(&self) -> StatusSummary {
        self.status_summary()
    }
}

impl Partial {
    #[doc(hidden)]
    #[deprecated = "use `is_complete`"]
    pub const fn is_whole(&self) -> bool {
        self.is_complete()
    }
}
