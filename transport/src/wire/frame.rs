//! The frame header, the frame kinds and the decoding errors.
//! [`FrameEncoder`](crate::wire::encoder::FrameEncoder) encodes frames, and
//! [`FrameDecoder`](crate::wire::decoder::FrameDecoder) decodes them from a byte stream.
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
//! │            │ ◂────────────────────── encrypted ─────────────────────────────▸ │            │
//! └────────────┴──────────────────────────────────────────────────────────────────┴────────────┘
//! ```
//! Insecure connections use the first layout, in which the checksum covers everything after it.
//! Encrypted connections use the second, in which the tag also authenticates the length and the
//! frame's position in the stream. All numbers are little-endian. The length field counts the bytes
//! that follow it.

pub(crate) use crate::secure::cipher::TAG_BYTES;

use bytes::{Buf, BufMut, BytesMut};
use holm_raft_core::NodeId;

/// The size of the length field, which is not included in the length.
pub(crate) const LENGTH_BYTES: usize = 4;
/// The size of the checksum field.
pub(crate) const CHECKSUM_BYTES: usize = 4;
/// The maximum size of a frame without its body.
pub(crate) const OVERHEAD_BYTES_MAX: usize = LENGTH_BYTES + Header::BYTES + TAG_BYTES;
/// The frame format version that this build reads and writes.
pub(crate) const VERSION: u8 = 2;

/// The fixed fields before a frame's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// The type of the body.
    pub(crate) kind: FrameKind,
    /// Flags that mark the body as a fragment or the frame as urgent.
    pub(crate) flags: Flags,
    /// The number of relays that the frame may still pass through.
    pub(crate) hops: u8,
    /// The Raft group. Always 0: there is only one.
    pub(crate) group: u64,
    /// The member that created the frame.
    pub(crate) source: NodeId,
    /// The member that the frame is addressed to.
    pub(crate) destination: NodeId,
}

/// A received frame, already verified or decrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    /// The fields before the body.
    pub(crate) header: Header,
    /// The body. No other frame shares these bytes, so a relayed frame can be decrypted in place.
    pub(crate) body: BytesMut,
}

/// The type of a frame's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// A message of the handshake on a new connection.
    Hello,
    /// The acceptor's confirmation that it uses the connection. Also confirms a new relay session.
    Welcome,
    /// A Raft message.
    Message,
    /// A control message: opaque bytes from the application above the transport.
    Control,
    /// A keepalive ping, with a timestamp for the peer to echo.
    Ping,
    /// The response to a ping, which echoes the ping's timestamp.
    Pong,
    /// The sender is closing the connection. The body is a reason code.
    Close,
    /// A link-state record: one member's list of its direct links.
    LinkState,
    /// A frame that travels through relays, wrapped for end-to-end delivery.
    Relayed,
    /// A message of the handshake between two members that reach each other through relays.
    RelayHandshake,
}

/// The flag bits in a frame header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags(u8);

/// The reason why received bytes are not a valid frame. The connection must be closed after such an
/// error, because the frame boundaries are lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame of {length} bytes, above the limit of {max}")]
    TooLong { length: usize, max: usize },
    #[error("a frame of {length} bytes, below the minimum of {min}")]
    TooShort { length: usize, min: usize },
    #[error("a frame whose checksum is {computed:08x} instead of {stored:08x}")]
    Checksum { stored: u32, computed: u32 },
    #[error("a frame that failed authentication: altered, replayed or out of order")]
    Tampered,
    #[error("a frame of format version {0}, but this build supports version {VERSION}")]
    Version(u8),
    #[error("a frame of unknown kind {0}")]
    Kind(u8),
    #[error("a frame with unknown flags {0:#010b}")]
    Flags(u8),
}

impl Flags {
    /// No flags.
    pub(crate) const NONE: Self = Self(0);
    /// The body is a fragment of a larger message.
    pub(crate) const FRAGMENT: Self = Self(1);
    /// Relays forward the frame ahead of frames that are not urgent.
    pub(crate) const URGENT: Self = Self(2);
    const KNOWN: u8 = Self::FRAGMENT.0 | Self::URGENT.0;

    /// Returns whether all flags of `other` are set.
    pub(crate) const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the flags as they are encoded on the wire.
    pub(crate) const fn code(self) -> u8 {
        self.0
    }

    pub(crate) fn from_code(code: u8) -> Result<Self, FrameError> {
        if code & !Self::KNOWN == 0 { Ok(Self(code)) } else { Err(FrameError::Flags(code)) }
    }
}

impl Header {
    /// The encoded size of a header.
    pub(crate) const BYTES: usize = 28;

    /// Returns a header without flags and with a hop limit of 0, as used between the two ends of a
    /// connection.
    pub(crate) fn new(kind: FrameKind, source: NodeId, destination: NodeId) -> Self {
        Self { kind, flags: Flags::NONE, hops: 0, group: 0, source, destination }
    }

    pub(crate) fn with_flags(self, flags: Flags) -> Self {
        Self { flags, ..self }
    }

    /// Appends the encoded header to `out`.
    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u8(VERSION);
        out.put_u8(self.kind.code());
        out.put_u8(self.flags.code());
        out.put_u8(self.hops);
        out.put_u64_le(self.group);
        out.put_u64_le(self.source.0);
        out.put_u64_le(self.destination.0);
    }

    /// Decodes the header at the start of `bytes`, which must hold at least [`Header::BYTES`]
    /// bytes.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, FrameError> {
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
        Self::Control,
        Self::Ping,
        Self::Pong,
        Self::Close,
        Self::Welcome,
        Self::LinkState,
        Self::Relayed,
        Self::RelayHandshake,
    ];

    /// Returns the byte that identifies this kind on the wire.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Message => 2,
            Self::Control => 3,
            Self::Ping => 4,
            Self::Pong => 5,
            Self::Close => 6,
            Self::Welcome => 7,
            Self::LinkState => 8,
            Self::Relayed => 9,
            Self::RelayHandshake => 10,
        }
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}
