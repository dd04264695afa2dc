//! The format of a command in the log. An `Envelope` records the proposer, the kind of command, and
//! how retries of the command are deduplicated.
//!
//! ```text
//!  0         1         2         3           11           19
//! ┌─────────┬─────────┬─────────┬───────────┬────────────┬────────────────────────────┬─────────┐
//! │ version │ body    │ dedup   │ boot      │ number     │ 0 none: nothing            │ command │
//! │ u8 = 2  │ u8 0–3  │ u8 0–4  │ u64       │ u64        │ 1 key: retention in ms     │ bytes   │
//! │         │         │         │           │            │   u64, fingerprint         │         │
//! │         │         │         │           │            │   [u8; 16], key length     │         │
//! │         │         │         │           │            │   u8, key                  │         │
//! │         │         │         │           │            │ 2 session: its index,      │         │
//! │         │         │         │           │            │   number, acknowledged,    │         │
//! │         │         │         │           │            │   u64 each                 │         │
//! │         │         │         │           │            │ 3 open session: retention  │         │
//! │         │         │         │           │            │   u64; there is no command │         │
//! │         │         │         │           │            │ 4 idempotent: nothing      │         │
//! └─────────┴─────────┴─────────┴───────────┴────────────┴────────────────────────────┴─────────┘
//! ```
//!
//! The `body` byte is 0 for a state machine command, 1 for a system command (`system.rs`), and 2
//! for a fenced state machine command, which is applied only while a claim (a lease on a key) is
//! valid. The fence precedes the command: the length of the claim's key (u16), the key, and the
//! claim's fencing token (u64). 3 is a batch of state machine commands (`command_list.rs`).
//!
//! Version 3 is written once an access token has been revoked. After the version byte it has the
//! number of revoked tokens that the proposer knew (u32), and continues like version 2.
//!
//! Version 4 is a [note](super::note), which an envelope of another version follows.
//!
//! Envelopes of format version 1 can still be read. That format had only state machine commands, so
//! it has no `body` byte and no `dedup` mode 4 (idempotent).

use crate::cluster::placement::Placement;
use crate::state::command_list::CommandList;
use crate::state::note;
use crate::state::system::claims::Fence;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{Boot, Index, RequestNumber};
use std::borrow::Borrow;

const VERSION: u8 = 2;
const VERSION_WITH_REVOCATIONS: u8 = 3;
/// The format version from before system commands existed.
const VERSION_WITHOUT_BODY: u8 = 1;

// The values of the `body` byte.
const BODY_COMMAND: u8 = 0;
const BODY_SYSTEM: u8 = 1;
const BODY_FENCED: u8 = 2;
const BODY_BATCH: u8 = 3;

// The values of the `dedup` byte.
const DEDUP_NONE: u8 = 0;
const DEDUP_KEYED: u8 = 1;
const DEDUP_IN_SESSION: u8 = 2;
const DEDUP_OPENS_SESSION: u8 = 3;
const DEDUP_IDEMPOTENT: u8 = 4;

/// The size of the digest of a command that has an idempotency key.
const FINGERPRINT_BYTES: usize = 16;

/// A command as stored in the log, with its proposer and its deduplication mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope<B = Body> {
    /// The id of the proposing member's current run, which changes with each restart. Together with
    /// `number`, the id identifies the caller that waits for the reply.
    pub(crate) boot: Boot,
    pub(crate) number: RequestNumber,
    /// The number of revoked access tokens that the proposer knew. The command has no effect if the
    /// state has more, because it may come from one of those.
    pub(crate) revocations: u32,
    /// Whether a note precedes the envelope. Encoding leaves the note to the caller.
    pub(crate) has_note: bool,
    pub(crate) dedup: Dedup,
    pub(crate) body: B,
}

/// The encoded command, tagged with the component that applies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// A state machine command, encoded with postcard.
    Command(Bytes),
    /// A system command, as [`system::Command`](crate::state::system::Command) encodes it.
    System(Bytes),
    /// A state machine command that is applied only if the claim in the fence is still valid.
    Fenced(Fence, Bytes),
    /// State machine commands that are applied together.
    Batch(CommandList),
}

impl Body {
    /// Wraps an encoded state machine command, which is fenced if there is a `fence`.
    pub(crate) fn command(command: Bytes, fence: Option<Fence>) -> Self {
        match fence {
            Some(fence) => Self::Fenced(fence, command),
            None => Self::Command(command),
        }
    }

    pub(crate) const fn bytes(&self) -> &Bytes {
        match self {
            Self::Command(bytes) | Self::System(bytes) | Self::Fenced(_, bytes) => bytes,
            Self::Batch(commands) => commands.bytes(),
        }
    }

    /// Returns the encoded commands for the state machine.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        let (single, batch) = match self {
            Self::Command(command) | Self::Fenced(_, command) => (Some(&command[..]), None),
            Self::Batch(commands) => (None, Some(commands)),
            Self::System(_) => (None, None),
        };
        single.into_iter().chain(batch.into_iter().flat_map(CommandList::iter))
    }

    /// Appends the fence, if any, and the command to `bytes`.
    fn encode_into(&self, bytes: &mut BytesMut) {
        if let Self::Fenced(Fence { key, token }, _) = self {
            bytes.put_u16_le(u16::try_from(key.len()).expect("key length was validated on input"));
            bytes.put_slice(key);
            bytes.put_u64_le(*token);
        }
        bytes.put_slice(self.bytes());
    }

    /// Decodes a fence (the key and fencing token of the lease that the command depends on),
    /// followed by the command. Returns `None` if the fence is malformed.
    fn decode_fenced(mut bytes: Bytes) -> Option<Self> {
        let length = usize::from(bytes.try_get_u16_le().ok()?);
        if !(1..=Placement::KEY_BYTES_MAX).contains(&length) || length > bytes.remaining() {
            return None;
        }

        let key = bytes.split_to(length);
        let token = bytes.try_get_u64_le().ok()?;
        Some(Self::Fenced(Fence { key, token }, bytes))
    }
}

/// The way in which retries of a command are detected, so that the command takes effect at most
/// once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Dedup {
    /// No deduplication: a retry is applied again.
    None,
    /// Retries are detected by an idempotency key that the caller chose.
    Keyed(IdempotencyKey),
    /// Retries are detected by the command's sequence number in a client session.
    InSession(SessionPosition),
    /// The entry opens a client session, which is kept for `retention` milliseconds of log time
    /// after each of its commands. A retry opens a second session, which expires unused.
    OpensSession { retention: u64 },
    /// No deduplication is needed: applying the command again changes nothing and returns the same
    /// reply.
    Idempotent,
}

impl Dedup {
    /// Returns whether the command may safely be proposed again while its outcome is unknown.
    pub(crate) const fn is_retryable(&self) -> bool {
        !matches!(self, Self::None)
    }

    /// Returns whether the command's reply is cached for retries.
    pub(crate) const fn caches_reply(&self) -> bool {
        matches!(self, Self::Keyed(_) | Self::InSession(_))
    }
}

/// A digest that all attempts of one command share.
pub(crate) type Fingerprint = [u8; FINGERPRINT_BYTES];

/// An idempotency key, which identifies all retries of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The key that the caller chose: 1 to [`IdempotencyKey::BYTES_MAX`] bytes.
    pub(crate) bytes: Bytes,
    /// A digest of the command, used to reject reuse of the key for a different command.
    pub(crate) fingerprint: Fingerprint,
    /// The time for which the reply is cached, in milliseconds of log time.
    pub(crate) retention: u64,
}

impl IdempotencyKey {
    pub(crate) const BYTES_MAX: usize = 128;
}

/// A command's position in its client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionPosition<Id = Index> {
    /// The session's id. In the log, it is the index of the entry that opened the session.
    pub session: Id,
    /// The command's sequence number in the session, counted from 1.
    pub number: u64,
    /// The client has received, or stopped waiting for, all replies up to this sequence number.
    pub acknowledged: u64,
}

impl<B: Borrow<Body>> Envelope<B> {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        self.encode_into(&mut bytes);
        bytes.freeze()
    }

    /// Appends the encoded envelope to `bytes`: the format version, a tag for the kind of command,
    /// a tag for the deduplication mode, the proposer's run id (`boot`) and request number, the
    /// deduplication fields, and the command.
    pub(crate) fn encode_into(&self, bytes: &mut BytesMut) {
        // Until the first revocation, 0.1.6 can read the log.
        if self.revocations == 0 {
            bytes.put_u8(VERSION);
        } else {
            bytes.put_u8(VERSION_WITH_REVOCATIONS);
            bytes.put_u32_le(self.revocations);
        }

        bytes.put_u8(match self.body.borrow() {
            Body::Command(_) => BODY_COMMAND,
            Body::System(_) => BODY_SYSTEM,
            Body::Fenced(..) => BODY_FENCED,
            Body::Batch(_) => BODY_BATCH,
        });
        bytes.put_u8(match self.dedup {
            Dedup::None => DEDUP_NONE,
            Dedup::Keyed(_) => DEDUP_KEYED,
            Dedup::InSession(_) => DEDUP_IN_SESSION,
            Dedup::OpensSession { .. } => DEDUP_OPENS_SESSION,
            Dedup::Idempotent => DEDUP_IDEMPOTENT,
        });
        bytes.put_u64_le(self.boot.0);
        bytes.put_u64_le(self.number.0);

        match &self.dedup {
            Dedup::None | Dedup::Idempotent => {}
            Dedup::Keyed(key) => {
                bytes.put_u64_le(key.retention);
                bytes.put_slice(&key.fingerprint);
                bytes.put_u8(
                    u8::try_from(key.bytes.len()).expect("key length was validated on input"),
                );
                bytes.put_slice(&key.bytes);
            }
            Dedup::InSession(position) => {
                for part in [position.session.0, position.number, position.acknowledged] {
                    bytes.put_u64_le(part);
                }
            }
            Dedup::OpensSession { retention } => bytes.put_u64_le(*retention),
        }

        self.body.borrow().encode_into(bytes);
    }
}

impl Envelope {
    /// Returns an upper bound for the encoded size of an envelope with this deduplication mode and
    /// body.
    pub(crate) fn bytes_max(dedup: &Dedup, body: &Body) -> usize {
        // `HEADER` is three tag bytes, `revocations`, `boot` and `number`. `KEY` is the retention,
        // fingerprint and length of an idempotency key, the deduplication mode with the most fixed
        // bytes. `FENCE` is the key length and fencing token of a fenced command.
        const HEADER: usize = 3 + 4 + 8 + 8;
        const KEY: usize = 8 + FINGERPRINT_BYTES + 1;
        const FENCE: usize = 2 + 8;

        let key = if let Dedup::Keyed(key) = dedup { key.bytes.len() } else { 0 };
        let fence = if let Body::Fenced(fence, _) = body { FENCE + fence.key.len() } else { 0 };
        HEADER + KEY + key + fence + body.bytes().len()
    }

    /// Decodes a command's envelope from a log entry; the module comment has the layout. Returns
    /// `None` if the bytes are malformed or have an unknown version.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let has_note = note::skip(&mut bytes)?;
        let version = bytes.try_get_u8().ok()?;
        let revocations = match version {
            VERSION_WITHOUT_BODY | VERSION => 0,
            VERSION_WITH_REVOCATIONS => bytes.try_get_u32_le().ok()?,
            _ => return None,
        };

        // The oldest format has no body tag, and holds only state machine commands.
        let body_tag =
            if version == VERSION_WITHOUT_BODY { BODY_COMMAND } else { bytes.try_get_u8().ok()? };
        let dedup_tag = bytes.try_get_u8().ok()?;
        let boot = Boot(bytes.try_get_u64_le().ok()?);
        let number = RequestNumber(bytes.try_get_u64_le().ok()?);

        let dedup = match dedup_tag {
            DEDUP_NONE => Dedup::None,
            DEDUP_KEYED => Dedup::Keyed(Self::decode_key(&mut bytes)?),
            DEDUP_IN_SESSION => Dedup::InSession(SessionPosition {
                session: Index(bytes.try_get_u64_le().ok()?),
                number: bytes.try_get_u64_le().ok()?,
                acknowledged: bytes.try_get_u64_le().ok()?,
            }),
            DEDUP_OPENS_SESSION => Dedup::OpensSession { retention: bytes.try_get_u64_le().ok()? },
            DEDUP_IDEMPOTENT => Dedup::Idempotent,
            _ => return None,
        };

        let body = match body_tag {
            BODY_COMMAND => Body::Command(bytes),
            BODY_SYSTEM => Body::System(bytes),
            BODY_FENCED => Body::decode_fenced(bytes)?,
            BODY_BATCH => Body::Batch(CommandList::decode(bytes)?),
            _ => return None,
        };

        // An entry that opens a client session must carry no command.
        if matches!(dedup, Dedup::OpensSession { .. }) && body != Body::Command(Bytes::new()) {
            return None;
        }
        Some(Self { boot, number, revocations, has_note, dedup, body })
    }

    /// Decodes an idempotency key from the front of `bytes`. Returns `None` if the key is truncated
    /// or has an invalid length.
    fn decode_key(bytes: &mut Bytes) -> Option<IdempotencyKey> {
        let retention = bytes.try_get_u64_le().ok()?;
        let mut fingerprint = [0; FINGERPRINT_BYTES];
        bytes.try_copy_to_slice(&mut fingerprint).ok()?;

        let length = usize::from(bytes.try_get_u8().ok()?);
        if length == 0 || length > IdempotencyKey::BYTES_MAX || length > bytes.remaining() {
            return None;
        }
        Some(IdempotencyKey { bytes: bytes.split_to(length), fingerprint, retention })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> IdempotencyKey {
        IdempotencyKey { bytes: Bytes::from_static(b"key"), fingerprint: [7; 16], retention: 9 }
    }

    fn envelope_with(dedup: Dedup, body: Body) -> Envelope {
        Envelope {
            boot: Boot(1),
            number: RequestNumber(2),
            revocations: 0,
            has_note: false,
            dedup,
            body,
        }
    }

    #[test]
    fn envelope_round_trips() {
        let position = SessionPosition { session: Index(3), number: 5, acknowledged: 4 };
        for dedup in
            [Dedup::None, Dedup::Keyed(key()), Dedup::InSession(position), Dedup::Idempotent]
        {
            let fence = Fence { key: Bytes::from_static(b"host-1"), token: 7 };
            let bytes = Bytes::from_static(b"command");
            let fenced = Body::Fenced(fence, bytes.clone());
            for body in [Body::Command(bytes.clone()), Body::System(bytes), fenced] {
                let envelope = envelope_with(dedup.clone(), body);
                let bytes = envelope.encode();
                assert!(bytes.len() <= Envelope::bytes_max(&dedup, &envelope.body));
                assert_eq!(Envelope::decode(bytes), Some(envelope));
            }
        }
        let opens = Dedup::OpensSession { retention: 9 };
        let empty = envelope_with(opens.clone(), Body::Command(Bytes::new()));
        assert_eq!(Envelope::decode(empty.encode()), Some(empty));
        let with_command =
            envelope_with(opens.clone(), Body::Command(Bytes::from_static(b"command")));
        assert_eq!(
            Envelope::decode(with_command.encode()),
            None,
            "opening a session carries no command"
        );
        let system = envelope_with(opens, Body::System(Bytes::new()));
        assert_eq!(Envelope::decode(system.encode()), None, "nor a system command");
    }

    #[test]
    fn decode_rejects_truncated_or_unknown() {
        let bytes = envelope_with(Dedup::Keyed(key()), Body::Command(Bytes::new())).encode();
        for length in 0..bytes.len() {
            assert_eq!(Envelope::decode(bytes.slice(..length)), None, "{length} bytes");
        }
        for (offset, value) in [(0, 0), (0, 4), (1, 4), (2, 5)] {
            let mut changed = bytes.to_vec();
            changed[offset] = value;
            assert_eq!(Envelope::decode(changed.into()), None, "byte {offset} is {value}");
        }
    }

    #[test]
    fn decode_rejects_malformed_fence() {
        let fence = Fence { key: Bytes::from_static(b"host-1"), token: 7 };
        let envelope = envelope_with(Dedup::None, Body::Fenced(fence, Bytes::from_static(b"c")));
        let bytes = envelope.encode();
        let golden = b"\x06\x00host-1\x07\x00\x00\x00\x00\x00\x00\x00c";
        assert_eq!(&bytes[19..], golden);
        for length in 0..bytes.len() - 1 {
            assert_eq!(Envelope::decode(bytes.slice(..length)), None, "{length} bytes");
        }
        for length in [[0, 0], [1, 1], [15, 0]] {
            let mut changed = bytes.to_vec();
            changed[19..21].copy_from_slice(&length);
            assert_eq!(Envelope::decode(changed.into()), None, "a key of {length:?} bytes");
        }
    }

    #[test]
    fn all_versions_match_golden_bytes() {
        let golden = |bytes: &[u8]| Envelope::decode(Bytes::copy_from_slice(bytes));
        // Version 1: without a key, and with one.
        let boot_and_number = [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
        let first = [&[1, 0][..], &boot_and_number, b"command"].concat();
        let command = || Body::Command(Bytes::from_static(b"command"));
        assert_eq!(golden(&first), Some(envelope_with(Dedup::None, command())));
        let retention = [9, 0, 0, 0, 0, 0, 0, 0];
        let keyed = [&retention[..], &[7; 16], &[3], b"key"].concat();
        let first = [&[1, 1][..], &boot_and_number, &keyed, b"command"].concat();
        assert_eq!(golden(&first), Some(envelope_with(Dedup::Keyed(key()), command())));
        // Version 2: the keyed command with a body field, and a system command.
        let second = [&[2, 0, 1][..], &boot_and_number, &keyed, b"command"].concat();
        assert_eq!(envelope_with(Dedup::Keyed(key()), command()).encode(), second);
        let system = envelope_with(Dedup::Idempotent, Body::System(Bytes::from_static(b"own")));
        let second = [&[2, 1, 4][..], &boot_and_number, b"own"].concat();
        assert_eq!(system.encode(), second);
        assert_eq!(golden(&second), Some(system.clone()));
        // Version 3: the system command of a proposer that knew five revocations.
        let after_revocations = Envelope { revocations: 5, ..system };
        let third = [&[3, 5, 0, 0, 0, 1, 4][..], &boot_and_number, b"own"].concat();
        assert_eq!(after_revocations.encode(), third);
        assert_eq!(golden(&third), Some(after_revocations));
        // Version 4: a note, whose content does not matter, before version 2.
        let fourth = [&b"\x04\x03any"[..], &second].concat();
        assert_eq!(golden(&fourth), Some(Envelope { has_note: true, ..golden(&second).unwrap() }));
        // Version 2: a batch.
        let batch = [&[2, 3, 0][..], &boot_and_number, b"\x01a\x02bc"].concat();
        let decoded = golden(&batch).unwrap();
        assert_eq!(decoded.body.commands().collect::<Vec<_>>(), [&b"a"[..], b"bc"]);
        assert_eq!(decoded.encode(), batch);
        assert_eq!(golden(&batch[..batch.len() - 1]), None);
    }
}
