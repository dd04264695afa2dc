//! Endorsements: how a member proves its membership to a *recipient* whose log is too old to know
//! that member.
//!
//! An [`Endorsement`] states that its subject is in the configuration committed at an index. The
//! endorser authenticates the statement with a MAC whose key is the X25519 shared secret of the
//! endorser and the recipient. So the recipient can verify the statement after the endorser is
//! gone, and the cluster secret is of no use for forging one.
//!
//! In a [`Chain`], the subject of each endorsement is the endorser of the next. Both were members
//! at the same time, so the endorsers together cover every configuration since the first of them
//! joined, and the recipient knows one of them wherever its log ends.

use crate::cluster::digest;
use crate::cluster::member_info::MemberInfo;
use holm_raft_core as raft;
use holm_raft_core::{Index, MemberId};
use holm_transport::{Epoch, KEY_BYTES, KeyPair, PublicKey};
use orion::hazardous::ecc::x25519;
use orion::util::secure_cmp;
use serde::{Deserialize, Serialize};

/// The bytes of a public key.
pub(crate) type Key = [u8; KEY_BYTES];

/// The most endorsements in a chain, so that a [`Credential`] fits a non-member's request.
pub(crate) const CHAIN_LENGTH_MAX: usize = 48;

/// A member and its public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Party {
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    pub(crate) key: Key,
}

/// The statement that `subject` is in the configuration committed at `index`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Endorsement {
    endorser: Key,
    subject: Party,
    index: u64,
    mac: [u8; 32],
}

/// The endorsements that lead one recipient to the member that holds the chain, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chain {
    pub(crate) recipient: Party,
    /// Whether the recipient is known to know the first endorser, or the holder of an empty chain.
    /// Until then the holder asks for a better chain.
    pub(crate) is_anchored: bool,
    endorsements: Vec<Endorsement>,
}

/// What a member presents to another member that may not know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credential {
    /// The presenter's incarnation. The handshake has the presenter's id and key.
    pub(crate) incarnation: u64,
    /// The presenter's `MemberInfo`.
    pub(crate) info: Vec<u8>,
    pub(crate) epoch: u64,
    /// The index of the newest configuration that the presenter knows to be committed.
    pub(crate) index: u64,
    /// The incarnation that the presenter expects the recipient to have.
    pub(crate) recipient: Option<u64>,
    pub(crate) chain: Option<Chain>,
}

impl Party {
    pub(crate) const fn new(id: MemberId, key: PublicKey) -> Self {
        Self { node: id.node.0, incarnation: id.incarnation.0, key: key.0 }
    }

    /// `None` if the member has no key.
    pub(crate) fn of(member: &raft::Member) -> Option<Self> {
        Some(Self::new(member.id, MemberInfo::decode(&member.info).ok()?.key?))
    }
}

impl Endorsement {
    /// The MAC, from the private key of the endorser or of the recipient and the public key of the
    /// other one. `None` if that public key is a point of low order.
    fn mac(&self, own: &KeyPair, other: Key, recipient: Party, epoch: Epoch) -> Option<[u8; 32]> {
        let private = x25519::PrivateKey::try_from(&**own.private().bytes()).ok()?;
        let shared = x25519::key_agreement(&private, &x25519::PublicKey::from(other)).ok()?;
        let statement = (epoch.0, recipient, self.endorser, self.subject, self.index);
        let statement = postcard::to_stdvec(&statement).expect("made of numbers");
        // BLAKE2b has no length extension, so a hash that begins with the key is a MAC.
        Some(digest::of(&[b"holm endorsement", shared.unprotected_as_ref(), &statement]))
    }
}

impl Chain {
    /// The chain of a member that the recipient knows.
    pub(crate) const fn direct(recipient: Party) -> Self {
        Self { recipient, is_anchored: true, endorsements: Vec::new() }
    }

    /// The chain of a member that the recipient may or may not know.
    pub(crate) const fn unanchored(recipient: Party) -> Self {
        Self { recipient, is_anchored: false, endorsements: Vec::new() }
    }

    /// Whether the recipient knows the holder, which therefore needs no endorsement.
    pub(crate) const fn is_direct(&self) -> bool {
        self.is_anchored && self.endorsements.is_empty()
    }

    /// Whether the chain has a valid length and ends at this member.
    pub(crate) fn leads_to(&self, subject: Party) -> bool {
        self.endorsements.len() <= CHAIN_LENGTH_MAX
            && self.endorsements.last().is_some_and(|last| last.subject == subject)
    }

    /// The chain for `subject`: this one, and an endorsement by its holder, whose keys are `own`.
    /// At the length limit the oldest endorsement is dropped.
    pub(crate) fn extended(
        mut self,
        own: &KeyPair,
        subject: Party,
        (epoch, index): (Epoch, Index),
    ) -> Option<Self> {
        let mut new =
            Endorsement { endorser: own.public().0, subject, index: index.0, mac: [0; 32] };
        new.mac = new.mac(own, self.recipient.key, self.recipient, epoch)?;
        self.endorsements.push(new);
        self.endorsements.drain(..self.endorsements.len().saturating_sub(CHAIN_LENGTH_MAX));
        Some(self)
    }

    /// Whether the chain proves to the recipient `me` that `subject` was a member after the
    /// configuration at `index`. Older endorsements prove nothing: their subjects may have been
    /// removed since.
    pub(crate) fn proves(
        &self,
        (me, own): (MemberId, &KeyPair),
        subject: Party,
        (epoch, index): (Epoch, Index),
        is_known: impl Fn(PublicKey) -> bool,
    ) -> bool {
        let by_known = |endorsement: &Endorsement| is_known(PublicKey(endorsement.endorser));
        let Some(first) = self.endorsements.iter().rposition(by_known) else { return false };
        let needed = &self.endorsements[first..];
        let recipient = Party::new(me, own.public());
        let is_valid = |endorsement: &Endorsement| {
            let mac = || endorsement.mac(own, endorsement.endorser, recipient, epoch);
            endorsement.index > index.0
                && mac().is_some_and(|mac| secure_cmp(&mac, &endorsement.mac).is_ok())
        };
        self.leads_to(subject)
            && needed.windows(2).all(|pair| pair[0].subject.key == pair[1].endorser)
            && needed.iter().all(is_valid)
    }
}

#[cfg(test)]
mod tests;
