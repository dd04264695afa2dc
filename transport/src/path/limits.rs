//! The agreement on sizes between members with different settings. Each member announces its
//! [`SizeLimits`] in its pings, and a sender uses the smallest ones on the path.
//!
//! ```text
//!  bit 63         58            53                        0
//! ┌─────────────┬─────────────┬───────────────────────────┐
//! │ frame       │ relay queue │ timestamp in microseconds │   the number in a ping
//! └─────────────┴─────────────┴───────────────────────────┘
//! ```
//! Each size is a binary logarithm, rounded down. The limits can't travel in the handshake, because
//! insecure routes through relays have none.

use crate::config::Limits;
use crate::peer::ProcessId;
use holm_raft_core::bug;

const SIZE_BITS: u32 = 5;
const EXPONENT_MAX: u64 = (1 << SIZE_BITS) - 1;
const FRAME_SHIFT: u32 = u64::BITS - SIZE_BITS;
const RELAY_QUEUE_SHIFT: u32 = FRAME_SHIFT - SIZE_BITS;
/// The bits of the number in a ping or pong that hold the timestamp.
pub(crate) const TIMESTAMP_MASK: u64 = (1 << RELAY_QUEUE_SHIFT) - 1;

/// The `frame_bytes_max` and `relay_queue_bytes_max` of a member, or the smallest on a route.
/// Invariant: both are at least [`Limits::FRAME_BYTES_LEAST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SizeLimits {
    pub(crate) frame_bytes: usize,
    pub(crate) relay_queue_bytes: usize,
}

/// What this member knows about the limits of one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerLimits {
    /// The peer's process on the latest direct link.
    process: Option<ProcessId>,
    /// The limits in the peer's latest ping.
    announced: Option<SizeLimits>,
}

impl SizeLimits {
    pub(crate) const fn of(limits: &Limits) -> Self {
        Self {
            frame_bytes: limits.frame_bytes_max,
            relay_queue_bytes: limits.relay_queue_bytes_max,
        }
    }

    /// Returns the limits of a route that also passes through `relay`.
    pub(crate) fn through(self, relay: &PeerLimits) -> Self {
        let announced = relay.announced.unwrap_or(self);
        let relay_queue_bytes = self.relay_queue_bytes.min(announced.relay_queue_bytes);

        // The queue must hold a send window and one more frame.
        let half_queue = (relay_queue_bytes / 2).max(Limits::FRAME_BYTES_LEAST);
        let frame_bytes = self.frame_bytes.min(relay.frame_bytes()).min(half_queue);
        Self { frame_bytes, relay_queue_bytes }
    }

    /// Returns the number for a ping that announces these limits.
    pub(crate) fn encode_ping(self, timestamp: u64) -> u64 {
        let exponent = |bytes: usize| u64::from(bytes.ilog2()).min(EXPONENT_MAX);
        (exponent(self.frame_bytes) << FRAME_SHIFT)
            | (exponent(self.relay_queue_bytes) << RELAY_QUEUE_SHIFT)
            | (timestamp & TIMESTAMP_MASK)
    }

    /// Returns the limits that a ping announces, unless they are absent or too small.
    pub(crate) fn decode_ping(number: u64) -> Option<Self> {
        let size = |shift: u32| {
            let bytes = 1_usize << ((number >> shift) & EXPONENT_MAX);
            (bytes >= Limits::FRAME_BYTES_LEAST).then_some(bytes)
        };
        Some(Self { frame_bytes: size(FRAME_SHIFT)?, relay_queue_bytes: size(RELAY_QUEUE_SHIFT)? })
    }
}

impl PeerLimits {
    /// Returns the size of the largest frame to send to or through the peer.
    pub(crate) fn frame_bytes(&self) -> usize {
        bug!(FrameLimitsMustMatch => return Limits::FRAME_BYTES_MOST);
        self.announced.map_or(Limits::FRAME_BYTES_DEFAULT, |limits| limits.frame_bytes)
    }

    /// Records the limits in a ping from the peer. Returns whether they have changed.
    pub(crate) fn on_ping(&mut self, number: u64) -> bool {
        let announced = SizeLimits::decode_ping(number);
        std::mem::replace(&mut self.announced, announced) != announced
    }

    /// Forgets everything if the peer has restarted, perhaps with another version or settings.
    pub(crate) fn on_link_up(&mut self, process: ProcessId) {
        if self.process != Some(process) {
            *self = Self { process: Some(process), announced: None };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ping_announces_rounded_sizes() {
        let number = SizeLimits { frame_bytes: 200_000, relay_queue_bytes: 4 << 20 }.encode_ping(7);
        assert_eq!(number, 0x8d80_0000_0000_0007);
        assert_eq!(SizeLimits::decode_ping(number), Some(SizeLimits::of(&Limits::default())));
        assert_eq!(SizeLimits::decode_ping(TIMESTAMP_MASK), None);
    }
}
