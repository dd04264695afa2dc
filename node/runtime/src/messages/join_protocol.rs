//! The protocol for nodes that a member does not accept as peers, because its configuration lacks
//! them. Such a node can request to join with a single-use ticket, check whether it is still a
//! member, present a credential that proves its membership, or compare clusters. Each request and
//! response is a version byte followed by postcard data.
//!
//! The witness can't answer the first two, and forwards them to a data member. They are
//! authenticated end to end, with the ticket or with the keys of the two members.

use crate::cluster::topology::Link;
use crate::health::description::ClusterDescription;
use crate::messages::endorsement::{Credential, mac};
use holm_raft_core::{Incarnation, MemberId, NodeId};
use holm_state::digest;
use holm_transport::{Epoch, PublicKey};
use orion::hazardous::aead::xchacha20poly1305::{Nonce, SecretKey, XChaCha20Poly1305};
use orion::util::secure_cmp;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
/// Each cipher key encrypts one message, so the nonce can be constant.
const NONCE: [u8; 24] = [0; 24];
const TAG_BYTES: usize = 16;

// A refusal has only a text, by which its recipient recognizes these two causes.

/// The refusal of an undecodable request.
pub(crate) const OTHER_VERSION: &str = "it runs another version of holm";
/// The response of a member with empty storage to a credential that it can't verify.
pub(crate) const NOT_IN_TOPOLOGY_FILE: &str = "its storage is empty, and its topology file lacks \
    this member; add the current members to that file, and restart it";

/// A request from a node that has no member link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinRequest {
    /// A join with a plaintext ticket, which is refused. The variant keeps the others' positions.
    Join { ticket: String, info: Vec<u8> },
    /// Requests the incarnation that holds the sender's node id in the committed configuration.
    Occupant,
    /// Refused like `Join`.
    JoinWithExtension { ticket: String, info: Vec<u8>, extension: u8, version: Option<u32> },
    /// The credential of a member that may not be in the receiver's log yet.
    Credential(Credential),
    /// A join with a ticket that only a data member can decrypt, and only for this sender and these
    /// fields. `info` is the sender's encoded `MemberInfo`, whose key comes from the handshake, and
    /// in which an empty island name stands for the island of the responding member. `version` is
    /// the newest version of the application's state, if the sender knows it.
    JoinEncrypted { ticket: [u8; 16], info: Vec<u8>, extension: u8, version: Option<u32> },
    /// Like `Occupant`, for the witness to forward to one of the `responders`. The nonce prevents
    /// the replay of a response.
    RelayedOccupant { responders: Vec<u64>, nonce: [u64; 2] },
    /// Requests the access rules of the HTTP API for a data member that has just joined with this
    /// encrypted ticket.
    AccessRules { ticket: [u8; 16], nonce: [u64; 2] },
    /// Describes the sender's cluster, and asks for the receiver's.
    Describe(ClusterDescription),
}

/// A member's response to a node that has no member link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinResponse {
    Admitted(Admission),
    /// The request is refused permanently, for the given reason.
    Refused(String),
    /// The request failed for the given reason, and may be retried.
    Later(String),
    Occupant(Occupant),
    /// The responding member's own credential.
    Credential(Credential),
    /// An encoded response to `JoinEncrypted` or `RelayedOccupant`, with its MAC.
    Authenticated {
        response: Vec<u8>,
        mac: [u8; 32],
    },
    /// An encoded `Option<ReportedRules>`, which the witness can neither read nor alter.
    AccessRules(Encrypted),
    /// The responding member's cluster, or `None` if its storage is empty.
    Description(Option<ClusterDescription>),
}

/// Data that is encrypted with a [`ResponseKey`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Encrypted {
    /// Random, because a repeated request has the same key, but may get another response.
    salt: [u64; 2],
    ciphertext: Vec<u8>,
}

/// The key that authenticates the response to one request of one sender.
pub(crate) struct ResponseKey([u8; 32]);

impl ResponseKey {
    /// Derives the key from a `secret` that the witness lacks, the sender's [`consumer_id`], and
    /// the encoded request.
    pub(crate) fn new(secret: &[u8; 32], sender: [u8; 32], request: &[u8]) -> Self {
        Self(mac("holm response key", secret, &(sender, request)))
    }

    pub(crate) fn authenticate(&self, response: &JoinResponse) -> JoinResponse {
        let response = encode(response);
        JoinResponse::Authenticated { mac: self.mac(&response), response }
    }

    /// Returns the inner response if `bytes` is a response that was authenticated with this key.
    pub(crate) fn verify(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let JoinResponse::Authenticated { response, mac } = decode(bytes)? else { return None };
        secure_cmp(&self.mac(&response), &mac).is_ok().then_some(response)
    }

    pub(crate) fn encrypt(&self, plaintext: &[u8], salt: [u64; 2]) -> Encrypted {
        let key = self.cipher_key(salt);
        let mut ciphertext = vec![0; plaintext.len() + TAG_BYTES];
        XChaCha20Poly1305::seal(&key, &Nonce::from(NONCE), plaintext, None, &mut ciphertext)
            .expect("the buffer fits the ciphertext");
        Encrypted { salt, ciphertext }
    }

    /// Returns the plaintext, unless the data was altered or encrypted with another key.
    pub(crate) fn decrypt(&self, Encrypted { salt, ciphertext }: &Encrypted) -> Option<Vec<u8>> {
        let key = self.cipher_key(*salt);
        let mut plaintext = vec![0; ciphertext.len().checked_sub(TAG_BYTES)?];
        XChaCha20Poly1305::open(&key, &Nonce::from(NONCE), ciphertext, None, &mut plaintext)
            .ok()?;
        Some(plaintext)
    }

    fn cipher_key(&self, salt: [u64; 2]) -> SecretKey {
        let key = mac("holm response cipher", &self.0, &salt);
        SecretKey::try_from(&key[..]).expect("a digest is a valid ChaCha20 key")
    }

    fn mac(&self, response: &[u8]) -> [u8; 32] {
        mac("holm response", &self.0, &response)
    }
}

/// Returns the id under which a joining node consumes its ticket. It covers the node's `key`, so no
/// other node can replay the request or retry with the consumed ticket.
pub(crate) fn consumer_id(
    MemberId { node, incarnation }: MemberId,
    key: Option<PublicKey>,
) -> [u8; 32] {
    let key = key.map(|key| key.0).unwrap_or_default();
    digest::hash_parts(&[b"holm join", &node.0.to_le_bytes(), &incarnation.0.to_le_bytes(), &key])
}

/// The cluster description that a newly admitted node receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admission {
    /// The ids and encoded `MemberInfo` of all members, including the new one.
    pub(crate) members: Vec<(u64, Vec<u8>)>,
    /// The dialing rules between islands, from the responding member's topology file.
    pub(crate) links: Vec<Link>,
}

/// The incarnation that holds a given node id in the committed configuration, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Occupant {
    /// The index of the committed configuration.
    pub(crate) index: u64,
    epoch: u64,
    pub(crate) incarnation: Option<u64>,
}

impl Occupant {
    pub(crate) const fn new(index: u64, Epoch(epoch): Epoch, incarnation: Option<u64>) -> Self {
        Self { index, epoch, incarnation }
    }

    /// The epoch of the committed configuration.
    pub(crate) const fn epoch(self) -> Epoch {
        Epoch(self.epoch)
    }

    /// Returns the member that holds the id `node`, if any.
    pub(crate) fn holder(self, node: NodeId) -> Option<MemberId> {
        self.incarnation.map(|incarnation| MemberId::new(node, Incarnation(incarnation)))
    }
}

/// Returns the encoded query for the incarnation that holds the sender's id, by which a member
/// learns of its removal.
pub(crate) fn occupant_request() -> Vec<u8> {
    encode(&JoinRequest::Occupant)
}

/// Decodes the response that names the incarnation, if any, that holds the sender's id. Returns
/// `None` for any other response.
pub(crate) fn decode_occupant(response: &[u8]) -> Option<Occupant> {
    match decode(response)? {
        JoinResponse::Occupant(occupant) => Some(occupant),
        _ => None,
    }
}

/// Encodes a request or a response as the version byte followed by postcard data.
pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(message, vec![VERSION])
        .expect("integers and strings are always serializable")
}

/// Decodes a request or a response. Returns `None` if the version is unknown, the data is
/// malformed, or bytes are left over.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    let rest = bytes.strip_prefix(&[VERSION])?;
    let (decoded, rest) = postcard::take_from_bytes(rest).ok()?;
    rest.is_empty().then_some(decoded)
}
