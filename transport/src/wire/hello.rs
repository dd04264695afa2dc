//! The handshake messages that are not part of Noise: the [`Opening`] that the acceptor of a
//! connection sends first, and the [`Hello`] with which each side identifies itself on an insecure
//! link.
//!
//! ```text
//!  0            8              10             11      12              28
//! ┌────────────┬──────────────┬──────────────┬───────┬───────────────┐
//! │ "holmpeer" │ protocol     │ links: u8    │ 0 u8  │ challenge     │   opening
//! │            │ u16 = 2      │ 0 insecure,  │       │ 16 bytes      │
//! │            │              │ 1 encrypted  │       │               │
//! └────────────┴──────────────┴──────────────┴───────┴───────────────┘
//!  0            8              10      12            20          28       29
//! ┌────────────┬──────────────┬───────┬─────────────┬───────────┬────────┬──────────────┐
//! │ "holmpeer" │ protocol     │ epoch │ incarnation │ start     │ length │ cluster name │   hello
//! │            │ u16 = 2      │ u16   │ u64         │ u64       │ u8     │ UTF-8        │
//! └────────────┴──────────────┴───────┴─────────────┴───────────┴────────┴──────────────┘
//! ```
//! The sender and the intended receiver of a hello are the source and destination in its frame
//! header. The epoch is folded to 16 bits: 0 is the first epoch, and 65535 marks a member whose
//! storage is empty.

use crate::config::Config;
use crate::secure::handshake::Challenge;
use crate::shared::Shared;
use crate::status::{HandshakeError, RefusalReason};
use bytes::{Buf, BufMut, BytesMut};
use holm_raft_core::Incarnation;

/// The maximum size of a frame body during a handshake, in bytes.
pub(crate) const BODY_BYTES_MAX: usize = 256;
const MAGIC: &[u8; 8] = b"holmpeer";
/// The protocol version of this build.
pub(crate) const PROTOCOL: u16 = 2;
const HELLO_FIXED_BYTES: usize = 29;

/// The first message on a connection, sent by the acceptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Opening {
    pub(crate) security: LinkSecurity,
    /// A random value that differs for each connection, so that a recorded handshake cannot be
    /// replayed.
    pub(crate) challenge: Challenge,
}

/// Whether a member's links are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkSecurity {
    Insecure,
    Encrypted,
}

/// The plaintext message with which a member identifies itself on an insecure connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The sender's incarnation.
    pub(crate) incarnation: Incarnation,
    /// The sender's start id, which changes whenever the sender restarts.
    pub(crate) start_id: u64,
    /// The name of the sender's cluster.
    pub(crate) cluster: String,
    /// The sender's epoch, folded to 16 bits by `Epoch::folded`.
    pub(crate) epoch: u16,
}

impl Opening {
    /// Encodes the opening, the first message on a connection: magic, protocol version, security
    /// mode, a reserved zero byte, and the random challenge.
    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_slice(MAGIC);
        out.put_u16_le(PROTOCOL);
        out.put_u8(match self.security {
            LinkSecurity::Insecure => 0,
            LinkSecurity::Encrypted => 1,
        });
        out.put_u8(0);
        out.put_slice(&self.challenge.0);
    }

    /// Decodes an opening, the first message on a connection, which must fill `body` exactly. After
    /// the magic and the version come two bytes (the security mode and a reserved zero), then the
    /// random challenge.
    pub(crate) fn decode(mut body: &[u8]) -> Result<Self, HandshakeError> {
        decode_preamble(&mut body)?;

        let malformed =
            || HandshakeError::new(RefusalReason::Garbage, "the peer's opening is malformed");
        if body.len() != 2 + Challenge::BYTES {
            return Err(malformed());
        }

        let security = match (body.get_u8(), body.get_u8()) {
            (0, 0) => LinkSecurity::Insecure,
            (1, 0) => LinkSecurity::Encrypted,
            _ => return Err(malformed()),
        };
        Ok(Self { security, challenge: Challenge(body.try_into().map_err(|_| malformed())?) })
    }
}

impl Hello {
    /// Returns the hello that identifies this member.
    pub(crate) fn local(shared: &Shared) -> Self {
        let Shared { me, start_id, cluster, .. } = shared;
        let epoch = shared.epoch().folded();
        Self { incarnation: me.incarnation, start_id: *start_id, cluster: cluster.clone(), epoch }
    }

    /// Encodes the hello, with which a member identifies itself on an unencrypted connection.
    /// `epoch` is a 16-bit hash of the id of the cluster's latest disaster recovery, `incarnation`
    /// identifies the member's storage, and `start_id` its current run.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(MAGIC);
        out.put_u16_le(PROTOCOL);
        out.put_u16_le(self.epoch);
        out.put_u64_le(self.incarnation.0);
        out.put_u64_le(self.start_id);

        out.put_u8(
            u8::try_from(self.cluster.len()).expect("the name's length was validated at start"),
        );
        out.put_slice(self.cluster.as_bytes());
    }

    /// Decodes a hello, with which a peer identifies itself on an unencrypted connection. The hello
    /// must fill `body` exactly. `epoch` is a 16-bit hash of the id of the cluster's latest
    /// disaster recovery, `incarnation` identifies the peer's storage, and `start_id` its current
    /// run.
    pub(crate) fn decode(mut body: &[u8]) -> Result<Self, HandshakeError> {
        let malformed = |detail: &str| HandshakeError::new(RefusalReason::Garbage, detail);
        let total_length = body.len();
        decode_preamble(&mut body)?;
        if total_length < HELLO_FIXED_BYTES {
            return Err(malformed("the peer's hello is truncated"));
        }

        let epoch = body.get_u16_le();
        let incarnation = Incarnation(body.get_u64_le());
        let start_id = body.get_u64_le();

        let length = usize::from(body.get_u8());
        if length != body.len() || length > Config::CLUSTER_BYTES_MAX {
            return Err(malformed("the peer's hello is malformed"));
        }
        let cluster = std::str::from_utf8(body)
            .map_err(|_| malformed("the peer's cluster name is not UTF-8"))?;

        Ok(Self { incarnation, start_id, cluster: cluster.to_owned(), epoch })
    }
}

/// Consumes the magic bytes and the protocol version at the start of `body`. Fails if either is not
/// the expected one.
fn decode_preamble(body: &mut &[u8]) -> Result<(), HandshakeError> {
    let after_magic =
        body.strip_prefix(&MAGIC[..]).filter(|rest| rest.len() >= size_of_val(&PROTOCOL));
    let Some(mut rest) = after_magic else {
        return Err(HandshakeError::new(
            RefusalReason::Garbage,
            "the peer does not use Holm's protocol",
        ));
    };

    let protocol = rest.get_u16_le();
    if protocol != PROTOCOL {
        let detail = format!(
            "the peer uses protocol version {protocol}, but this build uses version {PROTOCOL}"
        );
        return Err(HandshakeError::new(RefusalReason::Version, detail));
    }

    *body = rest;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Vec<u8> {
        let hello = Hello {
            incarnation: Incarnation(3),
            start_id: 9,
            cluster: "islands".to_owned(),
            epoch: 0x0102,
        };
        let mut out = BytesMut::new();
        hello.encode(&mut out);
        assert_eq!(Hello::decode(&out), Ok(hello));
        out.to_vec()
    }

    fn refusal(bytes: &[u8]) -> RefusalReason {
        Hello::decode(bytes).expect_err("corrupted").reason
    }

    #[test]
    fn hello_decoding_rejects_corruption() {
        let encoded = hello();
        for length in 0..encoded.len() {
            assert_eq!(refusal(&encoded[..length]), RefusalReason::Garbage);
        }
        let corrupted = |offset: usize| {
            let mut bytes = encoded.clone();
            bytes[offset] ^= 0x80;
            refusal(&bytes)
        };
        assert_eq!(corrupted(0), RefusalReason::Garbage, "magic");
        assert_eq!(corrupted(8), RefusalReason::Version, "protocol");
        assert_eq!(corrupted(28), RefusalReason::Garbage, "length");
        assert_eq!(corrupted(29), RefusalReason::Garbage, "not UTF-8");
        let longer = [&encoded[..], &[0]].concat();
        assert_eq!(refusal(&longer), RefusalReason::Garbage, "trailing byte");
    }

    #[test]
    fn opening_decoding_rejects_corruption() {
        let opening = Opening {
            security: LinkSecurity::Encrypted,
            challenge: Challenge([7; Challenge::BYTES]),
        };
        let mut out = BytesMut::new();
        opening.encode(&mut out);
        assert_eq!(Opening::decode(&out), Ok(opening));
        let refusal_of = |bytes: &[u8]| Opening::decode(bytes).expect_err("corrupted").reason;
        for length in 0..out.len() {
            assert_eq!(refusal_of(&out[..length]), RefusalReason::Garbage);
        }
        let corrupted = |offset: usize| {
            let mut bytes = out.to_vec();
            bytes[offset] ^= 0x80;
            refusal_of(&bytes)
        };
        assert_eq!(corrupted(0), RefusalReason::Garbage, "magic");
        assert_eq!(corrupted(8), RefusalReason::Version, "protocol");
        assert_eq!(corrupted(10), RefusalReason::Garbage, "links");
        assert_eq!(corrupted(11), RefusalReason::Garbage, "reserved");
    }
}
