//! The format of a command in the log: `Envelope` says who proposed it, whose command it is, and
//! how a retry of it is recognised.
//!
//! ```text
//!  0         1         2         3           11           19
//! ┌─────────┬─────────┬─────────┬───────────┬────────────┬────────────────────────────┬─────────┐
//! │ version │ body    │ once    │ boot      │ number     │ 0 anyway: nothing          │ command │
//! │ u8 = 2  │ u8 0–2  │ u8 0–4  │ u64       │ u64        │ 1 key: retention in ms     │ bytes   │
//! │         │         │         │           │            │   u64, fingerprint         │         │
//! │         │         │         │           │            │   [u8; 16], key length     │         │
//! │         │         │         │           │            │   u8, key                  │         │
//! │         │         │         │           │            │ 2 session: its index,      │         │
//! │         │         │         │           │            │   number, answered,        │         │
//! │         │         │         │           │            │   u64 each                 │         │
//! │         │         │         │           │            │ 3 opens one: retention     │         │
//! │         │         │         │           │            │   u64; there is no command │         │
//! │         │         │         │           │            │ 4 idempotent: nothing      │         │
//! └─────────┴─────────┴─────────┴───────────┴────────────┴────────────────────────────┴─────────┘
//! ```
//!
//! The body is 0 for a command of the state machine, 1 for a system command (`system.rs`), and 2
//! for a command of the state machine with a fence. The fence comes before the command: the length
//! of the claim's key (u16), the key, and the claim's token (u64).
//!
//! Version 1 had no body field, since every command was the state machine's, and no `once` of 4. It
//! can still be read.

use crate::cluster::placement::Placement;
use crate::state::system::claims::Fence;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{Boot, Index, RequestNumber};
use std::borrow::Borrow;

const VERSION: u8 = 2;
/// From before there were system commands.
const VERSION_WITHOUT_BODY: u8 = 1;

/// A command with its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope<B = Body> {
    /// The boot of the member that proposed it, and that member's number for the proposal: they say
    /// where a caller waits for the reply.
    pub(crate) boot: Boot,
    pub(crate) number: RequestNumber,
    pub(crate) once: Once,
    pub(crate) body: B,
}

/// Whose command it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// The state machine's, encoded with postcard.
    Command(Bytes),
    /// A system command, as [`system::Command`](crate::state::system::Command) encodes it.
    System(Bytes),
    /// The state machine's, to be applied only while a claim is valid.
    Fenced(Fence, Bytes),
}

impl Body {
    pub(crate) const fn bytes(&self) -> &Bytes {
        match self {
            Self::Command(bytes) | Self::System(bytes) | Self::Fenced(_, bytes) => bytes,
        }
    }

    fn put(&self, bytes: &mut BytesMut) {
        if let Self::Fenced(Fence { key, token }, _) = self {
            bytes.put_u16_le(u16::try_from(key.len()).expect("checked where keys are taken"));
            bytes.put_slice(key);
            bytes.put_u64_le(*token);
        }
        bytes.put_slice(self.bytes());
    }

    fn fenced(mut bytes: Bytes) -> Option<Self> {
        let length = usize::from(bytes.try_get_u16_le().ok()?);
        if !(1..=Placement::KEY_BYTES_MAX).contains(&length) || length > bytes.remaining() {
            return None;
        }
        let key = bytes.split_to(length);
        let token = bytes.try_get_u64_le().ok()?;
        Some(Self::Fenced(Fence { key, token }, bytes))
    }
}

/// How a retry is recognised, so that the command takes effect once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Once {
    /// It is not: a retry is applied again.
    Anyway,
    /// By a key that the caller chose.
    Keyed(Key),
    /// By its number in the client's session.
    InSession(SessionPlace),
    /// It opens a session, which is kept for `retention` milliseconds of log time after each of its
    /// commands. A retry opens a second one, which expires unused.
    OpensSession { retention: u64 },
    /// It need not be: applied again, the command changes nothing and gets the same reply.
    Idempotent,
}

impl Once {
    /// Whether it may be proposed again while its outcome is unknown.
    pub(crate) const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Anyway)
    }
}

/// A key that marks retries of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// Chosen by the caller, 1 to [`Key::BYTES_MAX`] bytes.
    pub(crate) bytes: Bytes,
    /// Of the command, so that the key is refused to another one.
    pub(crate) fingerprint: [u8; 16],
    /// How long the reply is kept, in milliseconds of log time.
    pub(crate) retention: u64,
}

impl Key {
    pub(crate) const BYTES_MAX: usize = 128;
}

/// A command's position in its client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionPlace {
    /// The index of the entry that opened the session.
    pub(crate) session: Index,
    /// Counts the session's commands, from 1.
    pub(crate) number: u64,
    /// The client has been answered up to this number, or no longer waits.
    pub(crate) answered: u64,
}

impl<B: Borrow<Body>> Envelope<B> {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        self.put(&mut bytes);
        bytes.freeze()
    }

    /// Appends its bytes.
    pub(crate) fn put(&self, bytes: &mut BytesMut) {
        bytes.put_u8(VERSION);
        bytes.put_u8(match self.body.borrow() {
            Body::Command(_) => 0,
            Body::System(_) => 1,
            Body::Fenced(..) => 2,
        });
        bytes.put_u8(match self.once {
            Once::Anyway => 0,
            Once::Keyed(_) => 1,
            Once::InSession(_) => 2,
            Once::OpensSession { .. } => 3,
            Once::Idempotent => 4,
        });
        bytes.put_u64_le(self.boot.0);
        bytes.put_u64_le(self.number.0);
        match &self.once {
            Once::Anyway | Once::Idempotent => {}
            Once::Keyed(key) => {
                bytes.put_u64_le(key.retention);
                bytes.put_slice(&key.fingerprint);
                bytes.put_u8(u8::try_from(key.bytes.len()).expect("checked where keys are taken"));
                bytes.put_slice(&key.bytes);
            }
            Once::InSession(place) => {
                for part in [place.session.0, place.number, place.answered] {
                    bytes.put_u64_le(part);
                }
            }
            Once::OpensSession { retention } => bytes.put_u64_le(*retention),
        }
        self.body.borrow().put(bytes);
    }
}

impl Envelope {
    /// At most how many bytes an envelope with these parts has.
    pub(crate) fn bytes_max(once: &Once, body: &Body) -> usize {
        // By the picture above. Of the kinds of `once`, a key has the most fixed bytes.
        const HEAD: usize = 3 + 8 + 8;
        const KEY: usize = 8 + 16 + 1;
        const FENCE: usize = 2 + 8;
        let key = if let Once::Keyed(key) = once { key.bytes.len() } else { 0 };
        let fence = if let Body::Fenced(fence, _) = body { FENCE + fence.key.len() } else { 0 };
        HEAD + KEY + key + fence + body.bytes().len()
    }

    /// The envelope in these bytes, or `None` if this build can't read them.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let body = match bytes.try_get_u8().ok()? {
            VERSION_WITHOUT_BODY => 0,
            VERSION => bytes.try_get_u8().ok()?,
            _ => return None,
        };
        let once = bytes.try_get_u8().ok()?;
        let boot = Boot(bytes.try_get_u64_le().ok()?);
        let number = RequestNumber(bytes.try_get_u64_le().ok()?);
        let once = match once {
            0 => Once::Anyway,
            1 => Once::Keyed(Self::decode_key(&mut bytes)?),
            2 => Once::InSession(SessionPlace {
                session: Index(bytes.try_get_u64_le().ok()?),
                number: bytes.try_get_u64_le().ok()?,
                answered: bytes.try_get_u64_le().ok()?,
            }),
            3 => Once::OpensSession { retention: bytes.try_get_u64_le().ok()? },
            4 => Once::Idempotent,
            _ => return None,
        };
        let body = match body {
            0 => Body::Command(bytes),
            1 => Body::System(bytes),
            2 => Body::fenced(bytes)?,
            _ => return None,
        };
        if matches!(once, Once::OpensSession { .. }) && body != Body::Command(Bytes::new()) {
            return None;
        }
        Some(Self { boot, number, once, body })
    }

    fn decode_key(bytes: &mut Bytes) -> Option<Key> {
        let retention = bytes.try_get_u64_le().ok()?;
        let mut fingerprint = [0; 16];
        bytes.try_copy_to_slice(&mut fingerprint).ok()?;
        let length = usize::from(bytes.try_get_u8().ok()?);
        if length == 0 || length > Key::BYTES_MAX || length > bytes.remaining() {
            return None;
        }
        Some(Key { bytes: bytes.split_to(length), fingerprint, retention })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> Key {
        Key { bytes: Bytes::from_static(b"key"), fingerprint: [7; 16], retention: 9 }
    }

    fn of(once: Once, body: Body) -> Envelope {
        Envelope { boot: Boot(1), number: RequestNumber(2), once, body }
    }

    #[test]
    fn an_envelope_survives_its_bytes() {
        let place = SessionPlace { session: Index(3), number: 5, answered: 4 };
        for once in [Once::Anyway, Once::Keyed(key()), Once::InSession(place), Once::Idempotent] {
            let fence = Fence { key: Bytes::from_static(b"host-1"), token: 7 };
            let bytes = Bytes::from_static(b"command");
            let fenced = Body::Fenced(fence, bytes.clone());
            for body in [Body::Command(bytes.clone()), Body::System(bytes), fenced] {
                let envelope = of(once.clone(), body);
                let bytes = envelope.encode();
                assert!(bytes.len() <= Envelope::bytes_max(&once, &envelope.body));
                assert_eq!(Envelope::decode(bytes), Some(envelope));
            }
        }
        let opens = Once::OpensSession { retention: 9 };
        let empty = of(opens.clone(), Body::Command(Bytes::new()));
        assert_eq!(Envelope::decode(empty.encode()), Some(empty));
        let with = of(opens.clone(), Body::Command(Bytes::from_static(b"command")));
        assert_eq!(Envelope::decode(with.encode()), None, "it has no command");
        let system = of(opens, Body::System(Bytes::new()));
        assert_eq!(Envelope::decode(system.encode()), None, "nor a system command");
    }

    #[test]
    fn what_is_cut_short_or_unknown_is_not_read() {
        let bytes = of(Once::Keyed(key()), Body::Command(Bytes::new())).encode();
        for length in 0..bytes.len() {
            assert_eq!(Envelope::decode(bytes.slice(..length)), None, "{length} bytes");
        }
        for (at, value) in [(0, 0), (0, 3), (1, 3), (2, 5)] {
            let mut changed = bytes.to_vec();
            changed[at] = value;
            assert_eq!(Envelope::decode(changed.into()), None, "byte {at} is {value}");
        }
    }

    #[test]
    fn a_command_with_a_fence_is_read_whole_or_not_at_all() {
        let fence = Fence { key: Bytes::from_static(b"host-1"), token: 7 };
        let envelope = of(Once::Anyway, Body::Fenced(fence, Bytes::from_static(b"c")));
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
    fn the_bytes_of_each_version_are_read_as_they_were_meant() {
        let golden = |bytes: &[u8]| Envelope::decode(Bytes::copy_from_slice(bytes));
        // Version 1: without a key, and with one.
        let boot_and_number = [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
        let first = [&[1, 0][..], &boot_and_number, b"command"].concat();
        let command = || Body::Command(Bytes::from_static(b"command"));
        assert_eq!(golden(&first), Some(of(Once::Anyway, command())));
        let retention = [9, 0, 0, 0, 0, 0, 0, 0];
        let keyed = [&retention[..], &[7; 16], &[3], b"key"].concat();
        let first = [&[1, 1][..], &boot_and_number, &keyed, b"command"].concat();
        assert_eq!(golden(&first), Some(of(Once::Keyed(key()), command())));
        // Version 2: the same with a body, and a system command.
        let second = [&[2, 0, 1][..], &boot_and_number, &keyed, b"command"].concat();
        assert_eq!(of(Once::Keyed(key()), command()).encode(), second);
        let system = of(Once::Idempotent, Body::System(Bytes::from_static(b"own")));
        let second = [&[2, 1, 4][..], &boot_and_number, b"own"].concat();
        assert_eq!(system.encode(), second);
        assert_eq!(golden(&second), Some(system));
    }
}
