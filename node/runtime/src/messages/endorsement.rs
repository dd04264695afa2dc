//! Endorsements let a member prove its membership to a *recipient* whose log is too old to contain
//! that member.
//!
//! An [`Endorsement`] is a statement by one member, the *endorser*, that another member, the
//! *subject*, is in the configuration committed at an index. The endorser authenticates the
//! statement with a MAC whose key is the X25519 shared secret of the endorser and the recipient.
//! The recipient can therefore verify the statement after the endorser has left the cluster, and
//! knowing the cluster secret does not help to forge one.
//!
//! In a [`Chain`], the subject of each endorsement is the endorser of the next, and the last
//! subject is the chain's *holder*. Each endorser was a member at the same time as its subject, so
//! every configuration since the first endorser joined contains one of them. The recipient thus
//! knows at least one endorser, whichever of those configurations its log ends with.

use crate::cluster::member_info::MemberInfo;
use holm_raft_core as raft;
use holm_raft_core::{Index, MemberId};
use holm_state::digest;
use holm_transport::{Epoch, KEY_BYTES, KeyPair, PublicKey};
use orion::hazardous::ecc::x25519;
use orion::util::secure_cmp;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The bytes of a public key.
pub(crate) type Key = [u8; KEY_BYTES];

/// The maximum number of endorsements in a chain, chosen so that a [`Credential`] fits in the
/// single request that a node may send without being known as a member.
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

/// A chain of endorsements, oldest first, that proves the membership of its holder to one
/// recipient.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chain {
    pub(crate) recipient: Party,
    /// Whether the chain is known to start at a member that the recipient's log contains. An empty
    /// chain starts at its holder. The holder keeps requesting chains from its peers until it has
    /// an anchored one.
    pub(crate) is_anchored: bool,
    endorsements: Vec<Endorsement>,
}

/// The proof of membership that a member presents to a peer whose log may not contain it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credential {
    /// The presenter's incarnation. The presenter's id and key come from the handshake.
    pub(crate) incarnation: u64,
    /// The presenter's encoded `MemberInfo`.
    pub(crate) info: Vec<u8>,
    pub(crate) epoch: u64,
    /// The index of the newest configuration that the presenter knows to be committed.
    pub(crate) index: u64,
    /// The incarnation that the presenter expects the recipient to have.
    pub(crate) recipient: Option<u64>,
    pub(crate) chain: Option<Chain>,
}

/// A credential that the witness forwards between two members without a direct link. A MAC takes
/// the place of the handshake, so the witness can neither forge nor alter the credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(crate) sender: Party,
    pub(crate) recipient: u64,
    pub(crate) credential: Credential,
    mac: [u8; 32],
}

impl Introduction {
    /// Authenticates the `credential` of the member `me` for `recipient`. Returns `None` if the
    /// recipient's key is a low-order point.
    pub(crate) fn new(
        me: MemberId,
        key_pair: &KeyPair,
        recipient: Party,
        credential: Credential,
    ) -> Option<Self> {
        let sender = Party::new(me, key_pair.public());
        let unsigned = Self { sender, recipient: recipient.node, credential, mac: [0; 32] };
        Some(Self { mac: unsigned.mac(key_pair, recipient.key)?, ..unsigned })
    }

    /// Whether the sender has created this introduction for the owner of `key_pair`.
    pub(crate) fn is_authentic(&self, key_pair: &KeyPair) -> bool {
        self.mac(key_pair, self.sender.key).is_some_and(|mac| secure_cmp(&mac, &self.mac).is_ok())
    }

    /// Computes the MAC of all other fields. The sender and the recipient each pass their own
    /// `key_pair` and the other's public key, and get the same result.
    fn mac(&self, key_pair: &KeyPair, peer_key: Key) -> Option<[u8; 32]> {
        let secret = shared_secret(key_pair, peer_key)?;
        Some(mac("holm introduction", &secret, &(self.sender, self.recipient, &self.credential)))
    }
}

/// Returns the X25519 shared secret of two members, or `None` if `peer_key` is a low-order point.
pub(crate) fn shared_secret(key_pair: &KeyPair, peer_key: Key) -> Option<Zeroizing<[u8; 32]>> {
    let private = x25519::PrivateKey::try_from(&**key_pair.private().bytes()).ok()?;
    let shared = x25519::key_agreement(&private, &x25519::PublicKey::from(peer_key)).ok()?;
    let bytes: &[u8] = shared.unprotected_as_ref();
    bytes.try_into().ok().map(Zeroizing::new)
}

/// Computes the MAC of `message`. Each kind of message has its own `label`.
pub(crate) fn mac(label: &str, secret: &[u8; 32], message: &impl Serialize) -> [u8; 32] {
    let message = postcard::to_stdvec(message).expect("integers are always serializable");
    // BLAKE2b is immune to length extension, so hashing the key followed by the message is a MAC.
    digest::hash_parts(&[label.as_bytes(), secret, &message])
}

impl Party {
    pub(crate) const fn new(id: MemberId, key: PublicKey) -> Self {
        Self { node: id.node.0, incarnation: id.incarnation.0, key: key.0 }
    }

    /// Returns the id and public key of a configured member, or `None` if the member has no key.
    pub(crate) fn from_member(member: &raft::Member) -> Option<Self> {
        Some(Self::new(member.id, MemberInfo::decode(&member.info).ok()?.key?))
    }
}

impl Endorsement {
    /// Computes the MAC that authenticates this endorsement to `recipient`, the member that will
    /// verify it. The MAC key is an X25519 shared secret: the endorser passes its own `key_pair`
    /// and the recipient's public key as `peer_key`, and the recipient does the reverse. Returns
    /// `None` if `peer_key` is a low-order point.
    fn mac(
        &self,
        key_pair: &KeyPair,
        peer_key: Key,
        recipient: Party,
        epoch: Epoch,
    ) -> Option<[u8; 32]> {
        let secret = shared_secret(key_pair, peer_key)?;
        // The statement is: in this cluster epoch, the endorser tells the recipient that the
        // subject is in the configuration committed at the index.
        let statement = (epoch.0, recipient, self.endorser, self.subject, self.index);
        Some(mac("holm endorsement", &secret, &statement))
    }
}

impl Chain {
    /// The empty chain of endorsements of a member that is known to be in the recipient's log.
    pub(crate) const fn direct(recipient: Party) -> Self {
        Self { recipient, is_anchored: true, endorsements: Vec::new() }
    }

    /// The empty chain of endorsements of a member that may or may not be in the recipient's log.
    pub(crate) const fn unanchored(recipient: Party) -> Self {
        Self { recipient, is_anchored: false, endorsements: Vec::new() }
    }

    /// Whether the recipient's log contains the holder, which therefore needs no endorsement.
    pub(crate) const fn is_direct(&self) -> bool {
        self.is_anchored && self.endorsements.is_empty()
    }

    /// Whether the chain has a valid length and its last endorsement is for `subject`.
    pub(crate) fn leads_to(&self, subject: Party) -> bool {
        self.endorsements.len() <= CHAIN_LENGTH_MAX
            && self.endorsements.last().is_some_and(|last| last.subject == subject)
    }

    /// Returns a chain of endorsements that proves the membership of `subject`. The holder of this
    /// chain, whose keys are `key_pair`, appends its own statement that `subject` is in the
    /// configuration committed at `index`. At the length limit, the oldest endorsement is dropped.
    pub(crate) fn extended(
        mut self,
        key_pair: &KeyPair,
        subject: Party,
        epoch: Epoch,
        index: Index,
    ) -> Option<Self> {
        // The MAC covers the other fields, so it starts as a placeholder.
        let mut endorsement =
            Endorsement { endorser: key_pair.public().0, subject, index: index.0, mac: [0; 32] };
        endorsement.mac = endorsement.mac(key_pair, self.recipient.key, self.recipient, epoch)?;

        self.endorsements.push(endorsement);
        self.endorsements.drain(..self.endorsements.len().saturating_sub(CHAIN_LENGTH_MAX));
        Some(self)
    }

    /// Whether this chain of endorsements proves that `subject` was a member in a configuration
    /// after `index`. `me` is the verifying member, and `index` is that of the newest committed
    /// configuration that `me` knows.
    ///
    /// Each endorsement is one member's statement that the next one is a member. The chain must
    /// lead without gaps from a member that `me` knows (`is_known`) to `subject`, with valid MACs.
    /// Endorsements at or before `index` prove nothing, because the endorsed members may have been
    /// removed since.
    pub(crate) fn proves(
        &self,
        me: MemberId,
        key_pair: &KeyPair,
        subject: Party,
        epoch: Epoch,
        index: Index,
        is_known: impl Fn(PublicKey) -> bool,
    ) -> bool {
        let has_known_endorser =
            |endorsement: &Endorsement| is_known(PublicKey(endorsement.endorser));
        // Verify the chain only from the last endorser that `me` knows.
        let Some(start_position) = self.endorsements.iter().rposition(has_known_endorser) else {
            return false;
        };
        let suffix = &self.endorsements[start_position..];

        let recipient = Party::new(me, key_pair.public());
        let is_valid = |endorsement: &Endorsement| {
            let mac = || endorsement.mac(key_pair, endorsement.endorser, recipient, epoch);
            endorsement.index > index.0
                && mac().is_some_and(|mac| secure_cmp(&mac, &endorsement.mac).is_ok())
        };
        self.leads_to(subject)
            // No gaps: the subject of each endorsement is the endorser of the next.
            && suffix.windows(2).all(|pair| pair[0].subject.key == pair[1].endorser)
            && suffix.iter().all(is_valid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::Topology;
    use crate::messages::join_protocol::{JoinRequest, encode};
    use holm_raft_core::{Incarnation, NodeId};
    use holm_transport::NON_MEMBER_REQUEST_BYTES_MAX;

    fn pair(node: u8) -> KeyPair {
        KeyPair::generate(&mut |bytes| bytes.fill(node))
    }

    fn id(node: u8) -> MemberId {
        MemberId::new(NodeId(node.into()), Incarnation(7))
    }

    fn party(node: u8) -> Party {
        Party::new(id(node), pair(node).public())
    }

    /// Builds a chain for member 3 from `(endorser, subject, index)` triples.
    fn chain(steps: &[(u8, u8, u64)]) -> Chain {
        steps.iter().fold(Chain::direct(party(3)), |chain, (endorser, subject, index)| {
            chain
                .extended(&pair(*endorser), party(*subject), Epoch::FIRST, Index(*index))
                .expect("a valid key")
        })
    }

    /// Whether member 3 accepts `subject` if it knows the members `known` and the configuration at
    /// `index`.
    fn accepts(chain: &Chain, subject: u8, known: &[u8], index: u64) -> bool {
        let is_known = |key| known.iter().any(|node| pair(*node).public() == key);
        chain.proves(id(3), &pair(3), party(subject), Epoch::FIRST, Index(index), is_known)
    }

    #[test]
    fn chain_from_known_endorser_is_accepted() {
        let chain = chain(&[(1, 4, 10), (4, 5, 20)]);
        assert!(accepts(&chain, 5, &[1, 2], 9));
        assert!(accepts(&chain, 5, &[1, 4], 15));
        assert!(accepts(&chain, 5, &[2, 4], 19));
        assert!(!accepts(&chain, 5, &[2], 9), "no endorser is known");
        assert!(!accepts(&chain, 6, &[1, 2], 9), "another member presents the chain");
    }

    #[test]
    fn chain_of_removed_member_is_rejected() {
        // Member 4 was removed at index 15. It keeps its chain, and can extend the chain with any
        // index.
        assert!(accepts(&chain(&[(1, 4, 10)]), 4, &[1, 2], 9));
        assert!(!accepts(&chain(&[(1, 4, 10)]), 4, &[1, 2], 15));
        assert!(!accepts(&chain(&[(1, 4, 10), (4, 9, 99)]), 9, &[1, 2], 15));
    }

    #[test]
    fn altered_chain_is_rejected() {
        let alterations: [fn(&mut Endorsement); 4] = [
            |endorsement| endorsement.index += 1,
            |endorsement| endorsement.subject.incarnation += 1,
            |endorsement| endorsement.mac[0] ^= 1,
            |endorsement| endorsement.endorser = pair(2).public().0,
        ];
        for (number, alter) in alterations.into_iter().enumerate() {
            for position in 0..2 {
                let mut chain = chain(&[(1, 4, 10), (4, 5, 20)]);
                alter(&mut chain.endorsements[position]);
                assert!(!accepts(&chain, 5, &[1, 2], 9), "alteration {number} at {position}");
            }
        }
        assert!(!accepts(&chain(&[(1, 4, 10), (9, 9, 20)]), 9, &[1, 2], 9), "a gap");
    }

    #[test]
    fn chain_for_other_recipient_is_rejected() {
        let chain = chain(&[(1, 4, 10)]);
        let proves = |me, own, epoch| chain.proves(me, &own, party(4), epoch, Index(9), |_| true);
        assert!(proves(id(3), pair(3), Epoch::FIRST));
        assert!(!proves(id(2), pair(2), Epoch::FIRST));
        assert!(!proves(MemberId::new(NodeId(3), Incarnation(8)), pair(3), Epoch::FIRST));
        assert!(!proves(id(3), pair(3), Epoch(1 << 48)));
    }

    #[test]
    fn altered_introduction_is_rejected() {
        let (info, recipient, chain) = (Vec::new(), None, None);
        let credential = Credential { incarnation: 7, info, epoch: 0, index: 9, recipient, chain };
        let mut introduction = Introduction::new(id(4), &pair(4), party(3), credential).unwrap();
        assert!(introduction.is_authentic(&pair(3)) && !introduction.is_authentic(&pair(2)));
        introduction.credential.index += 1;
        assert!(!introduction.is_authentic(&pair(3)));
    }

    #[test]
    fn longest_chain_fits_in_request() {
        let steps: Vec<_> = (10..60).map(|node| (node, node + 1, u64::MAX)).collect();
        let mut chain = chain(&steps);
        assert!(accepts(&chain, 60, &[12], 9));
        assert!(!accepts(&chain, 60, &[11], 9));
        for endorsement in &mut chain.endorsements {
            (endorsement.subject.node, endorsement.subject.incarnation) = (u64::MAX, u64::MAX);
        }
        let info = MemberInfo {
            address: Some("a".repeat(Topology::ADDRESS_BYTES_MAX)),
            island: "i".repeat(Topology::ISLAND_BYTES_MAX),
            key: Some(pair(1).public()),
            ..MemberInfo::default()
        };
        let (info, max, chain) = (info.encode().into(), u64::MAX, Some(chain));
        let credential = Credential {
            incarnation: max,
            info,
            epoch: max,
            index: max,
            recipient: Some(max),
            chain,
        };
        assert!(encode(&JoinRequest::Credential(credential)).len() <= NON_MEMBER_REQUEST_BYTES_MAX);
    }
}
