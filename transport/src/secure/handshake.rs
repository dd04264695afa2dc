//! The handshake: `Initiator` and `Responder` exchange three messages, and each ends with
//! `Established`, or with `Refused` and the reason. It is Noise's XXpsk0 (`docs/wire-format.md` has
//! the bytes) without I/O: the caller sends and receives the messages.
//!
//! ```text
//! initiator                            responder
//! begin  ── first: clear part, psk, e ──→ accept   no exchange of keys before the secret is shown
//! finish ←─ second: e, ee, s, es ──────── accept
//! finish ── third: s, se ───────────────→ finish
//! ```
//! On a direct connection the responder first sends a [`Challenge`], so that a first message is
//! valid on that connection only. Handshakes through relays have none, because it would cost a
//! round trip: there, a replayed first message costs the responder an exchange of keys, but
//! establishes nothing.
//!
//! The initiator finishes first. The first frame that it can decrypt proves that the responder has
//! finished too. The caller must check that [`Established::key`] belongs to the member that shows
//! it, before it trusts anything else.

#[cfg(test)]
mod tests;
mod wire;

pub(crate) use wire::{Challenge, Channel, Introduction};

use crate::keys::{KeyPair, KeyRing, PublicKey, Secret};
use crate::secure::noise::{Invalid, Noise};
use crate::secure::random::Random;
use crate::secure::seal::{Open, Seal};
use crate::status::{Refusal, Refused};
use crate::stranger::ANYBODY;
use bytes::Bytes;
use holm_raft_core::NodeId;
use std::fmt;
use wire::HandshakeHead;

/// The longest message of a handshake, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256;

/// This member's handshake credentials.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    /// The cluster's name.
    pub(crate) cluster: String,
    /// Supported features, one bit each; a session uses those that both sides have.
    pub(crate) features: u64,
    /// The valid secrets.
    pub(crate) ring: KeyRing,
    /// This member's key.
    pub(crate) pair: KeyPair,
}

/// The result of a handshake.
pub(crate) struct Established {
    /// Its claimed identity.
    pub(crate) introduction: Introduction,
    /// The public key whose private part the peer has proved to hold.
    pub(crate) key: PublicKey,
    /// The features that both sides support.
    pub(crate) features: u64,
    /// Encrypts frames to the peer.
    pub(crate) seal: Seal,
    /// Decrypts frames from the peer.
    pub(crate) open: Open,
}

/// Redacted: it holds the keys.
impl fmt::Debug for Established {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { introduction, key, features, .. } = self;
        write!(f, "Established({introduction:?}, {key}, {features:#x}, ..)")
    }
}

/// The side that begins. It waits for the second message.
pub(crate) struct Initiator {
    noise: Noise,
    own: Introduction,
    features: u64,
    to: NodeId,
}

impl Initiator {
    /// Begins a handshake with `to`, and returns the first message.
    pub(crate) fn begin(
        credentials: &Credentials,
        channel: Channel,
        own: Introduction,
        to: NodeId,
        random: &mut Random,
    ) -> (Self, Bytes) {
        let secret = credentials.ring.first();
        let head = HandshakeHead {
            channel: channel.into(),
            features: credentials.features,
            cluster: wire::cluster_tag(&credentials.cluster),
            secret: secret.id(),
            from: own.node,
            to,
        };
        let clear = head.bytes();
        let prologue = wire::prologue(&clear, channel, &credentials.cluster);
        let mut noise = begin(credentials, secret, &prologue, random);
        let first = [&clear[..], &noise.write_first()].concat();
        (Self { noise, own, features: credentials.features, to }, first.into())
    }

    /// Takes the second message, and returns the third.
    pub(crate) fn finish(mut self, second: &[u8]) -> Result<(Bytes, Established), Refused> {
        let payload = read(&mut self.noise, Noise::read_second, second, "second")?;
        let (introduction, features) = Introduction::take(&payload)?;
        if introduction.node != self.to && self.to != ANYBODY {
            let detail = format!(
                "member {} answered where member {} was called; check the addresses",
                introduction.node, self.to
            );
            return Err(Refused::new(Refusal::Destination, detail));
        }
        let third = self.noise.write_third(&self.own.payload(self.features));
        let third = third.expect("the second message has shown that the peer's key is valid");
        let features = self.features & features;
        let (key, [forth, back]) = self.noise.finish();
        let (seal, open) = (Seal::new(&forth), Open::new(&back));
        Ok((third.into(), Established { introduction, key, features, seal, open }))
    }
}

/// The side that answers. It waits for the third message.
pub(crate) struct Responder {
    noise: Noise,
    features: u64,
    from: NodeId,
    to: NodeId,
}

impl Responder {
    /// Takes the first message, and returns the second. Performs an exchange of keys only after the
    /// message has proved that its sender holds a valid secret.
    pub(crate) fn accept(
        credentials: &Credentials,
        channel: Channel,
        own: Introduction,
        first: &[u8],
        random: &mut Random,
    ) -> Result<(Self, Bytes), Refused> {
        let (head, clear, sealed) = HandshakeHead::take(first)?;
        let secret = head.check(credentials, channel, own.node)?;
        let prologue = wire::prologue(clear, channel, &credentials.cluster);
        let mut noise = begin(credentials, secret, &prologue, random);
        noise.read_first(sealed).map_err(|_| {
            let detail = format!(
                "it does not prove that it holds secret {} on this connection: its first message \
                 is forged, altered or recorded; give both members the same secret",
                head.secret
            );
            Refused::new(Refusal::Secret, detail)
        })?;
        let second = noise.write_second(&own.payload(credentials.features));
        let second = second.map_err(|_| invalid_key("first"))?;
        let (features, from, to) = (credentials.features, head.from, head.to);
        Ok((Self { noise, features, from, to }, second.into()))
    }

    /// The member that the initiator asked for; `ANYBODY` from a stranger.
    pub(crate) const fn called(&self) -> NodeId {
        self.to
    }

    /// Takes the third message.
    pub(crate) fn finish(mut self, third: &[u8]) -> Result<Established, Refused> {
        let payload = read(&mut self.noise, Noise::read_third, third, "third")?;
        let (introduction, features) = Introduction::take(&payload)?;
        if introduction.node != self.from {
            let detail = format!(
                "it called as member {} and introduces itself as member {}; it does not follow \
                 the protocol",
                self.from, introduction.node
            );
            return Err(Refused::new(Refusal::Destination, detail));
        }
        let features = self.features & features;
        let (key, [forth, back]) = self.noise.finish();
        let (seal, open) = (Seal::new(&back), Open::new(&forth));
        Ok(Established { introduction, key, features, seal, open })
    }
}

fn begin(
    credentials: &Credentials,
    secret: &Secret,
    prologue: &[u8],
    random: &mut Random,
) -> Noise {
    Noise::new(&credentials.pair, &secret.derive(wire::PSK_PURPOSE), prologue, random)
}

/// Reads a message with `take`, and says why it is refused.
fn read(
    noise: &mut Noise,
    take: fn(&mut Noise, &[u8]) -> Result<Vec<u8>, Invalid>,
    message: &[u8],
    which: &str,
) -> Result<Vec<u8>, Refused> {
    let garbage = |detail: String| Refused::new(Refusal::Garbage, detail);
    if message.len() > MESSAGE_BYTES_MAX {
        let length = message.len();
        return Err(garbage(format!(
            "its {which} message has {length} bytes, at most {MESSAGE_BYTES_MAX} are taken"
        )));
    }
    take(noise, message).map_err(|invalid| match invalid {
        Invalid::Key => invalid_key(which),
        Invalid::Altered => {
            garbage(format!("its {which} message does not answer this handshake, or was altered"))
        }
    })
}

fn invalid_key(which: &str) -> Refused {
    let detail = format!("a key in its {which} message is invalid; it does not follow Noise");
    Refused::new(Refusal::Garbage, detail)
}
