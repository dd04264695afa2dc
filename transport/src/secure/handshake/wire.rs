//! The parts of the handshake messages that Noise does not define: the plaintext header of the
//! first message ([`HandshakeHeader`]), the prologue that binds the handshake to its connection,
//! and the [`Introduction`] in the second and third messages.

use crate::epoch::Epoch;
use crate::keys::{KEY_BYTES, Secret, SecretId};
use crate::non_member::ANY_MEMBER;
use crate::secure::cipher::TAG_BYTES;
use crate::secure::handshake::{Credentials, MESSAGE_BYTES_MAX};
use crate::secure::primitives::{self, SecureRng};
use crate::status::{HandshakeError, RefusalReason};
use bytes::{Buf, BufMut};
use holm_raft_core::{Incarnation, NodeId};

/// The key-derivation label under which the Noise pre-shared key is derived from the cluster
/// secret.
pub(super) const PSK_PURPOSE: &str = "transport handshake";

/// The path that the messages of a handshake take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Channel {
    /// A direct connection, on which the responder has sent this challenge.
    Direct(Challenge),
    /// A route through relays.
    Relayed,
}

/// Random bytes that the responder sends first on a direct connection. They prevent a first message
/// from being replayed on another connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Challenge(pub(crate) [u8; Self::BYTES]);

impl Challenge {
    pub(crate) const BYTES: usize = 16;

    pub(crate) fn generate(random: &mut SecureRng) -> Self {
        let mut bytes = [0; Self::BYTES];
        random.fill(&mut bytes);
        Self(bytes)
    }
}

/// The plaintext header of the first handshake message.
///
/// ```text
///  0            8             10       11    12           20            28       36      44     52
/// ┌────────────┬─────────────┬────────┬─────┬────────────┬─────────────┬────────┬───────┬──────┐
/// │ "holmseal" │ version     │ via u8 │ 0   │ features   │ cluster tag │ secret │ from  │ to   │
/// │            │ u16 = 1     │ 1 or 2 │ u8  │ u64        │ 8           │ id 8   │ u64   │ u64  │
/// └────────────┴─────────────┴────────┴─────┴────────────┴─────────────┴────────┴───────┴──────┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HandshakeHeader {
    pub(super) channel: ChannelKind,
    pub(super) features: u64,
    pub(super) cluster: [u8; 8],
    pub(super) secret: SecretId,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
}

const MAGIC: &[u8; 8] = b"holmseal";
const VERSION: u16 = 1;
pub(super) const HEADER_BYTES: usize = 52;
/// The size of the first message after its header: an ephemeral key, and the tag that proves
/// knowledge of the secret.
const FIRST_NOISE_MESSAGE_BYTES: usize = KEY_BYTES + TAG_BYTES;

/// The kind of [`Channel`], as it is encoded in the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChannelKind {
    Direct = 1,
    Relayed = 2,
}

impl From<Channel> for ChannelKind {
    fn from(channel: Channel) -> Self {
        match channel {
            Channel::Direct(_) => Self::Direct,
            Channel::Relayed => Self::Relayed,
        }
    }
}

impl HandshakeHeader {
    /// Encodes the plaintext header of the first handshake message: the magic bytes, the version,
    /// the channel kind (direct or relayed), the sender's feature bits, the cluster and secret in
    /// use, and the node ids of the initiator and the responder.
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut out = &mut bytes[..];

        out.put_slice(MAGIC);
        out.put_u16_le(VERSION);
        out.put_u8(self.channel as u8);
        // Reserved.
        out.put_u8(0);
        out.put_u64_le(self.features);

        // Neither field is confidential: `cluster` is an 8-byte hash of the cluster name, and
        // `secret` is only the public 8-byte id of the cluster secret.
        out.put_slice(&self.cluster);
        out.put_slice(&self.secret.0);
        out.put_u64_le(self.from.0);
        out.put_u64_le(self.to.0);

        assert!(out.is_empty(), "the header has {HEADER_BYTES} bytes");
        bytes
    }

    /// Decodes the header of a first message. Returns the header, its raw bytes, and the Noise
    /// message that follows it.
    pub(super) fn decode(
        first: &[u8],
    ) -> Result<(Self, &[u8; HEADER_BYTES], &[u8]), HandshakeError> {
        let malformed = |detail: &str| HandshakeError::new(RefusalReason::Garbage, detail);
        let mut rest = first;

        // `copy_to_bytes` advances `rest` past the magic.
        let has_version = first.len() >= MAGIC.len() + size_of_val(&VERSION);
        if !has_version || rest.copy_to_bytes(MAGIC.len()) != MAGIC[..] {
            return Err(malformed(
                "the peer's first message is not a Holm handshake; check the address and port",
            ));
        }

        let version = rest.get_u16_le();
        if version != VERSION {
            let detail = format!(
                "the peer's handshake has version {version}, but this build uses version \
                 {VERSION}; run the same release, or two consecutive releases"
            );
            return Err(HandshakeError::new(RefusalReason::Version, detail));
        }
        if first.len() != HEADER_BYTES + FIRST_NOISE_MESSAGE_BYTES {
            return Err(malformed("the peer's first message has the wrong length for its version"));
        }

        // The channel kind, followed by a reserved byte that must be zero.
        let channel = match (rest.get_u8(), rest.get_u8()) {
            (1, 0) => ChannelKind::Direct,
            (2, 0) => ChannelKind::Relayed,
            _ => {
                return Err(malformed(
                    "the peer's first message has a flag that this version does not support",
                ));
            }
        };
        let features = rest.get_u64_le();

        // Two 8-byte fields: a hash of the cluster name, and the public id of the cluster secret.
        let mut cluster = [0; 8];
        rest.copy_to_slice(&mut cluster);
        let mut secret = SecretId([0; 8]);
        rest.copy_to_slice(&mut secret.0);

        let from = NodeId(rest.get_u64_le());
        let to = NodeId(rest.get_u64_le());

        let (header_bytes, noise_message) =
            first.split_first_chunk().expect("the length was checked");
        Ok((Self { channel, features, cluster, secret, from, to }, header_bytes, noise_message))
    }

    /// Validates the header: the channel kind, the cluster, the secret id, and both member ids.
    /// Returns the secret that the header names.
    pub(super) fn validate<'a>(
        &self,
        credentials: &'a Credentials,
        channel: Channel,
        local: NodeId,
    ) -> Result<&'a Secret, HandshakeError> {
        if self.channel != ChannelKind::from(channel) {
            let detail = "the peer's first message was made for another channel: a direct \
             handshake arrived through a relay, or the reverse";
            return Err(HandshakeError::new(RefusalReason::Garbage, detail));
        }

        if self.cluster != cluster_tag(&credentials.cluster) {
            let detail = format!(
                "member {} belongs to a cluster other than {:?}; check the cluster name and \
                 the addresses on both sides",
                self.from, credentials.cluster
            );
            return Err(HandshakeError::new(RefusalReason::Cluster, detail));
        }

        // `self.secret` is only the secret's public id. The `ring` holds this member's valid
        // secrets.
        let Some(secret) = credentials.ring.find(self.secret) else {
            let ids: Vec<String> = credentials.ring.ids().map(|id| id.to_string()).collect();
            let detail = format!(
                "member {} uses secret {}, but member {local} has {}; give all members the same \
                 secrets file, and send them SIGHUP",
                self.from,
                self.secret,
                ids.join(", ")
            );
            return Err(HandshakeError::new(RefusalReason::Secret, detail));
        };

        // A non-member may not know the id of the member that it has dialled.
        let is_non_member = self.to == ANY_MEMBER && self.channel == ChannelKind::Direct;
        if self.to != local && !is_non_member {
            let detail = format!(
                "member {} dialled member {} but reached member {local}; check the addresses",
                self.from, self.to
            );
            return Err(HandshakeError::new(RefusalReason::Destination, detail));
        }
        if self.from == local {
            let detail = format!(
                "the peer claims this member's own id, {local}; give the members different ids"
            );
            return Err(HandshakeError::new(RefusalReason::Destination, detail));
        }

        Ok(secret)
    }
}

/// Returns the Noise prologue, on which both sides must agree: the plaintext header, the challenge
/// and the cluster name.
pub(super) fn prologue(
    header_bytes: &[u8; HEADER_BYTES],
    channel: Channel,
    cluster: &str,
) -> Vec<u8> {
    let challenge = match channel {
        Channel::Direct(challenge) => challenge.0,
        Channel::Relayed => [0; Challenge::BYTES],
    };

    // Only the last part has a variable length, so the concatenation is unambiguous.
    [&header_bytes[..], &challenge, cluster.as_bytes()].concat()
}

/// Returns a short hash of the cluster name, so that a wrong cluster is detected before any
/// decryption.
pub(super) fn cluster_tag(cluster: &str) -> [u8; 8] {
    let hash = primitives::hash_parts(&[b"holm cluster", cluster.as_bytes()]);
    hash[..8].try_into().expect("a hash has at least 8 bytes")
}

/// The encrypted payload with which each side of a handshake identifies itself.
///
/// ```text
///  0        1           8        16            24      32         40              48
/// ┌────────┬───────────┬────────┬─────────────┬───────┬──────────┬───────────────┬─────────────┐
/// │ form   │ 0         │ node   │ incarnation │ start │ features │ epoch of      │ ignored     │
/// │ u8 = 1 │ 7         │ u64    │ u64         │ u64   │ u64      │ recovery u64  │ 0 to 104    │
/// └────────┴───────────┴────────┴─────────────┴───────┴──────────┴───────────────┴─────────────┘
/// ```
/// Decoders ignore the seven zero bytes and everything from offset 48, so that a later version can
/// add fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Introduction {
    /// The sender's node id.
    pub(crate) node: NodeId,
    /// The incarnation of the sender's storage.
    pub(crate) incarnation: Incarnation,
    /// The sender's start id, which changes whenever the sender restarts.
    pub(crate) start_id: u64,
    /// The sender's recovery epoch.
    pub(crate) epoch: Epoch,
}

const INTRODUCTION_VERSION: u8 = 1;
const INTRODUCTION_RESERVED_BYTES: usize = 7;
pub(super) const INTRODUCTION_BYTES: usize = 48;

impl Introduction {
    /// Encodes the introduction, the payload with which a member identifies itself in a handshake,
    /// together with the sender's feature bits. `start_id` identifies the sender's current run, and
    /// `epoch` the cluster's latest disaster recovery.
    pub(super) fn encode(&self, features: u64) -> [u8; INTRODUCTION_BYTES] {
        let mut bytes = [0; INTRODUCTION_BYTES];
        let mut out = &mut bytes[..];
        out.put_u8(INTRODUCTION_VERSION);
        out.put_bytes(0, INTRODUCTION_RESERVED_BYTES);

        out.put_u64_le(self.node.0);
        out.put_u64_le(self.incarnation.0);
        out.put_u64_le(self.start_id);
        out.put_u64_le(features);
        out.put_u64_le(self.epoch.0);
        bytes
    }

    /// Decodes an introduction, the payload with which a peer identifies itself in a handshake, and
    /// returns it with the sender's feature bits. `start_id` identifies the sender's current run,
    /// and `epoch` the cluster's latest disaster recovery. Trailing bytes are ignored, so that a
    /// later version can add fields.
    pub(super) fn decode(mut payload: &[u8]) -> Result<(Self, u64), HandshakeError> {
        if payload.len() < INTRODUCTION_BYTES {
            let detail = format!(
                "the peer's introduction has {} bytes, below the minimum of \
                 {INTRODUCTION_BYTES}; this violates the protocol",
                payload.len()
            );
            return Err(HandshakeError::new(RefusalReason::Garbage, detail));
        }

        let version = payload.get_u8();
        if version != INTRODUCTION_VERSION {
            let detail = format!(
                "the peer's introduction has format version {version}, but this build uses \
                 version {INTRODUCTION_VERSION}; run the same release, or two consecutive releases"
            );
            return Err(HandshakeError::new(RefusalReason::Version, detail));
        }
        payload.advance(INTRODUCTION_RESERVED_BYTES);

        let node = NodeId(payload.get_u64_le());
        let incarnation = Incarnation(payload.get_u64_le());
        let start_id = payload.get_u64_le();
        let features = payload.get_u64_le();
        let epoch = Epoch(payload.get_u64_le());
        Ok((Self { node, incarnation, start_id, epoch }, features))
    }
}

// The second message is the longest: ephemeral key, static key and tag, payload and tag.
const _: () = assert!(
    KEY_BYTES + KEY_BYTES + TAG_BYTES + INTRODUCTION_BYTES + TAG_BYTES <= MESSAGE_BYTES_MAX
);
const _: () = assert!(HEADER_BYTES + FIRST_NOISE_MESSAGE_BYTES <= MESSAGE_BYTES_MAX);
