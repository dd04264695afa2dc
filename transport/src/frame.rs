//! A frame's head, and the errors of malformed frames. [`Outgoing`](crate::outgoing::Outgoing)
//! encodes frames, [`Incoming`](crate::incoming::Incoming) decodes them from a byte stream.
//!
//! ```text
//!  0            4            8         9      10     11     12       20       28          36
//! ┌────────────┬────────────┬─────────┬──────┬──────┬──────┬────────┬────────┬───────────┬──────┐
//! │ length u32 │ crc32 u32  │ version │ kind │flags │ hops │ group  │ source │destination│ body │
//! │            │            │ u8 = 2  │ u8   │ u8   │ u8   │ u64    │ u64    │ u64       │      │
//! └────────────┴────────────┴─────────┴──────┴──────┴──────┴────────┴────────┴───────────┴──────┘
//!  0            4         5      6      7      8        16       24          32
//! ┌────────────┬─────────┬──────┬──────┬──────┬────────┬────────┬───────────┬──────┬────────────┐
//! │ length u32 │ version │ kind │flags │ hops │ group  │ source │destination│ body │ tag, 16 B  │
//! │            │ ◂──────────────────────── sealed ──────────────────────────────▸ │            │
//! └────────────┴──────────────────────────────────────────────────────────────────┴────────────┘
//! ```
//! The first form is for insecure connections: its checksum covers everything after the checksum.
//! The second is for sealed ones: its tag also authenticates the length and the frame's position in
//! the stream. All numbers are little-endian. The length counts the bytes after it.

pub(crate) use crate::secure::seal::TAG_BYTES;

use bytes::{Buf, BufMut, BytesMut};
use holm_raft_core::NodeId;

/// The bytes of a frame's length, which it does not count.
pub(crate) const LENGTH_BYTES: usize = 4;
/// The bytes of a checksum.
pub(crate) const CHECKSUM_BYTES: usize = 4;
/// The most bytes that a frame has besides its body.
pub(crate) const OVERHEAD_BYTES_MAX: usize = LENGTH_BYTES + Head::BYTES + TAG_BYTES;
/// The format version of this build.
pub(crate) const VERSION: u8 = 2;

/// The fixed fields before a frame's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// The type of the body.
    pub(crate) kind: FrameKind,
    /// How to read the body.
    pub(crate) flags: Flags,
    /// How many more members may relay the frame.
    pub(crate) hops: u8,
    /// The Raft group. Always 0: there is only one.
    pub(crate) group: u64,
    /// The member that made it.
    pub(crate) source: NodeId,
    /// The member it is for.
    pub(crate) destination: NodeId,
}

/// A frame that was received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    /// The fields before the body.
    pub(crate) head: Head,
    /// Owned by this frame alone, so that a relayed frame can be decrypted in place.
    pub(crate) body: BytesMut,
}

/// The type of a frame's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// A message of the handshake on a new connection.
    Hello,
    /// The dialled member accepts the connection.
    Welcome,
    /// A message of the Raft core.
    Message,
    /// A note: bytes that the application above the transport sends.
    Note,
    /// Asks whether the peer is alive, with a number to be returned.
    Ping,
    /// The answer to a ping, with its number.
    Pong,
    /// The sender closes the connection, with the reason.
    Close,
    /// A member's list of its direct links.
    Route,
    /// A frame that other members relay.
    Relayed,
    /// A message of the handshake between two members that reach each other through relays.
    Greeting,
}

/// How to read a frame's body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags(u8);

/// Why bytes are not a frame. The connection must end then: the frame boundaries are lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame of {length} bytes, {max} are allowed")]
    Long { length: usize, max: usize },
    #[error("a frame of {length} bytes, at least {least} are needed")]
    Short { length: usize, least: usize },
    #[error("a frame whose checksum is {computed:08x} instead of {stored:08x}")]
    Checksum { stored: u32, computed: u32 },
    #[error("a frame whose seal does not match: altered, repeated or out of order")]
    Tampered,
    #[error("a frame of format version {0}, this build speaks {VERSION}")]
    Version(u8),
    #[error("a frame of unknown kind {0}")]
    Kind(u8),
    #[error("a frame with unknown flags {0:#010b}")]
    Flags(u8),
}

impl Flags {
    /// No flags.
    pub(crate) const NONE: Self = Self(0);
    /// The body is a piece of a longer one.
    pub(crate) const PIECE: Self = Self(1);
    /// It overtakes frames that are not urgent.
    pub(crate) const URGENT: Self = Self(2);
    const KNOWN: u8 = Self::PIECE.0 | Self::URGENT.0;

    /// Whether all of `other` are set.
    pub(crate) const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// On the wire.
    pub(crate) const fn code(self) -> u8 {
        self.0
    }

    pub(crate) fn from_code(code: u8) -> Result<Self, FrameError> {
        if code & !Self::KNOWN == 0 { Ok(Self(code)) } else { Err(FrameError::Flags(code)) }
    }
}

impl Head {
    /// The bytes of a head.
    pub(crate) const BYTES: usize = 28;

    /// For a frame between the two ends of a connection.
    pub(crate) fn new(kind: FrameKind, source: NodeId, destination: NodeId) -> Self {
        Self { kind, flags: Flags::NONE, hops: 0, group: 0, source, destination }
    }

    pub(crate) fn with(self, flags: Flags) -> Self {
        Self { flags, ..self }
    }

    pub(crate) fn put(self, out: &mut BytesMut) {
        out.put_u8(VERSION);
        out.put_u8(self.kind.code());
        out.put_u8(self.flags.code());
        out.put_u8(self.hops);
        out.put_u64_le(self.group);
        out.put_u64_le(self.source.0);
        out.put_u64_le(self.destination.0);
    }

    /// Decodes the head at the start of `bytes`, which must hold at least [`Head::BYTES`].
    pub(crate) fn take(mut bytes: &[u8]) -> Result<Self, FrameError> {
        let version = bytes.get_u8();
        if version != VERSION {
            return Err(FrameError::Version(version));
        }
        let code = bytes.get_u8();
        Ok(Self {
            kind: FrameKind::from_code(code).ok_or(FrameError::Kind(code))?,
            flags: Flags::from_code(bytes.get_u8())?,
            hops: bytes.get_u8(),
            group: bytes.get_u64_le(),
            source: NodeId(bytes.get_u64_le()),
            destination: NodeId(bytes.get_u64_le()),
        })
    }
}

impl FrameKind {
    pub(crate) const ALL: [Self; 10] = [
        Self::Hello,
        Self::Message,
        Self::Note,
        Self::Ping,
        Self::Pong,
        Self::Close,
        Self::Welcome,
        Self::Route,
        Self::Relayed,
        Self::Greeting,
    ];

    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Message => 2,
            Self::Note => 3,
            Self::Ping => 4,
            Self::Pong => 5,
            Self::Close => 6,
            Self::Welcome => 7,
            Self::Route => 8,
            Self::Relayed => 9,
            Self::Greeting => 10,
        }
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}
