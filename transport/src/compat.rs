//! Compatibility with releases 0.1.0 and 0.1.1: the encoding of a record's [`Lifetime`], which is
//! always short in those releases, and hidden aliases for items that have since been renamed.

use crate::relay::record::Lifetime;
use crate::{
    Caller, DropReason, Epoch, Error, KeyPair, KeyRing, Neighbours, Network, NonMemberError,
    NonMemberRequest, NonMemberResponse, Peer, PrivateKey, RefusalReason, RelayedFrame, Secret,
    Timing, Transport,
};
use bytes::Bytes;
use holm_raft_core::NodeId;
use std::collections::BTreeMap;
use tokio::sync::mpsc::Receiver;

#[doc(hidden)]
pub use crate::{
    DropReason as Lost, KeyKind as Kind, Reachability as Reached, RefusalReason as Refusal,
};

#[doc(hidden)]
#[deprecated = "use `BoxFuture`"]
pub type Answer<'a, T> = crate::BoxFuture<'a, T>;

#[doc(hidden)]
#[deprecated = "use `NON_MEMBER_REQUEST_BYTES_MAX`"]
pub const QUESTION_BYTES_MAX: usize = crate::NON_MEMBER_REQUEST_BYTES_MAX;

#[doc(hidden)]
#[deprecated = "use `NON_MEMBER_RESPONSE_BYTES_MAX`"]
pub const ANSWER_BYTES_MAX: usize = crate::NON_MEMBER_RESPONSE_BYTES_MAX;

#[doc(hidden)]
#[deprecated = "use `NonMemberError`"]
pub type AskError = crate::NonMemberError;

#[doc(hidden)]
#[deprecated = "use `NonMemberRequest`"]
pub type Stranger = crate::NonMemberRequest;

#[doc(hidden)]
#[deprecated = "use `NonMemberResponse`"]
pub type Answered = crate::NonMemberResponse;

#[doc(hidden)]
#[deprecated = "use `RelayedFrame`"]
pub type Transit = crate::RelayedFrame;

#[doc(hidden)]
#[deprecated = "use `request_as_non_member`"]
pub async fn ask(
    network: &dyn Network,
    address: &str,
    caller: Caller,
    request: &[u8],
    timing: Timing,
) -> Result<NonMemberResponse, NonMemberError> {
    crate::request_as_non_member(network, address, caller, request, timing).await
}

/// The upper 24 bits of the start id of a member that supports long-lived records. The start id is
/// the only field that the releases forward without interpreting it.
const LONG_LIVED_TAG: u64 = 0x68_6f_6c;
const TAG_SHIFT: u32 = 40;

/// Returns a start id that has the lower bits of `random`, and announces long-lived records.
pub(crate) const fn long_lived_start_id(random: u64) -> u64 {
    (LONG_LIVED_TAG << TAG_SHIFT) | (random & ((1 << TAG_SHIFT) - 1))
}

impl Lifetime {
    /// Returns the longest lifetime that all processes with these start ids support.
    pub(crate) fn supported_by(start_ids: impl IntoIterator<Item = u64>) -> Self {
        let is_tagged = |start_id| start_id >> TAG_SHIFT == LONG_LIVED_TAG;
        if start_ids.into_iter().all(is_tagged) { Self::Long } else { Self::Short }
    }
}

impl Epoch {
    #[doc(hidden)]
    #[deprecated = "use `UNASSIGNED`"]
    pub const NONE_YET: Self = Self::UNASSIGNED;

    #[doc(hidden)]
    #[deprecated = "use `is_compatible_with`"]
    #[must_use]
    pub fn meets(self, other: Self) -> bool {
        self.is_compatible_with(other)
    }
}

impl KeyPair {
    #[doc(hidden)]
    #[deprecated = "use `from_private_key`"]
    #[must_use]
    pub fn of(private: PrivateKey) -> Self {
        Self::from_private_key(private)
    }
}

impl KeyRing {
    #[doc(hidden)]
    #[deprecated = "use `from_secret`"]
    #[must_use]
    pub fn of(secret: Secret) -> Self {
        Self::from_secret(secret)
    }
}

impl RelayedFrame {
    #[doc(hidden)]
    #[deprecated = "use `is_handshake`"]
    #[must_use]
    pub fn is_greeting(&self) -> bool {
        self.is_handshake()
    }
}

impl Transport {
    /// Unlike `set_peers`, also restarts the link to a peer with a new address, as released.
    #[doc(hidden)]
    #[deprecated = "use `set_peers`"]
    pub fn know(&self, peers: Vec<Peer>) -> Result<(), Error> {
        let mut changed = self.shared.peers();
        changed.retain(|peer| !peers.contains(&peer.config()));
        self.set_peers(peers)?;
        changed.iter().for_each(|peer| peer.restart_requested.notify_one());
        Ok(())
    }

    #[doc(hidden)]
    #[deprecated = "use `set_fallback_addresses`"]
    pub fn also_at(&self, addresses: BTreeMap<NodeId, String>) {
        self.set_fallback_addresses(addresses);
    }

    #[doc(hidden)]
    #[deprecated = "use `accept_non_member_requests`"]
    #[must_use]
    pub fn hear_strangers(&self) -> Receiver<NonMemberRequest> {
        self.accept_non_member_requests()
    }

    #[doc(hidden)]
    #[deprecated = "use `set_key_ring`"]
    pub fn change_ring(&self, ring: KeyRing) -> Result<(), Error> {
        self.set_key_ring(ring)
    }

    #[doc(hidden)]
    #[deprecated = "use `send_control`"]
    pub fn tell(&self, to: NodeId, note: Bytes) -> Result<(), DropReason> {
        self.send_control(to, note)
    }

    #[doc(hidden)]
    #[deprecated = "use `link_matrix`"]
    #[must_use]
    pub fn matrix(&self) -> Vec<Neighbours> {
        self.link_matrix()
    }

    #[doc(hidden)]
    #[deprecated = "use `refusal_counts`"]
    #[must_use]
    pub fn refused(&self) -> BTreeMap<RefusalReason, u64> {
        self.refusal_counts()
    }

    #[doc(hidden)]
    #[deprecated = "use `clone_counts`"]
    #[must_use]
    pub fn twins(&self) -> BTreeMap<NodeId, u64> {
        self.clone_counts()
    }
}
