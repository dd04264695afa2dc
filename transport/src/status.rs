//! The status that a transport reports: [`PeerStatus`], and the reasons for dropping frames
//! ([`DropReason`]) and for refusing connections ([`RefusalReason`]).

use crate::wire::frame::FrameError;
use holm_raft_core::{MemberId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The connection state and traffic counters of one peer. Counters start at 0 when the peer is
/// added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer's node id.
    pub node: NodeId,
    /// The peer's id and incarnation, while the peer is reachable.
    pub member: Option<MemberId>,
    /// Whether the peer is reachable, and by which route.
    pub reached: Reachability,
    /// The time since `member` or `reached` last changed.
    pub held: Duration,
    /// The round-trip time of the latest ping.
    pub round_trip: Option<Duration>,
    /// The traffic written to the direct link to the peer, including frames for the peer to relay,
    /// plus the traffic sent to the peer through relays.
    pub sent: Traffic,
    /// The traffic received from the peer, on the direct link or through relays.
    pub received: Traffic,
    /// The number of dropped frames, by reason. Reasons that did not occur are absent.
    pub lost: BTreeMap<DropReason, u64>,
    /// The number of failed dials.
    pub dials_failed: u64,
    /// The number of connections that were closed because another connection to the peer existed.
    pub duplicates: u64,
    /// The error of the latest failed dial or connection.
    pub last_error: Option<String>,
}

/// Whether a peer is reachable, and by which route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reachability {
    /// Reachable over a connection that this member dialled.
    Direct,
    /// Reachable over a connection that the peer dialled.
    Inbound,
    /// Reachable only through relays. The value is the next hop.
    Via(NodeId),
    /// Unreachable.
    #[default]
    Not,
}

/// Traffic in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The number of frames of all kinds.
    pub frames: u64,
    /// The number of bytes, including frame headers.
    pub bytes: u64,
}

/// The direct links of one member, as that member last published them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbours {
    /// The member.
    pub node: NodeId,
    /// The members to which `node` reports a live direct link.
    pub links: BTreeSet<NodeId>,
    /// The time since `node` published these links, or `None` if `node` is this member.
    pub age: Option<Duration>,
}

/// The reason why a message was dropped by its sender, a relay or its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum DropReason {
    /// The destination is not a peer of this transport. This reason is returned to the caller, but
    /// not counted.
    #[error("the peer is unknown to this transport; add it to the list of peers")]
    Unknown,
    /// The peer is currently unreachable.
    #[error("no route to the peer; this member is dialling it or waiting for it to connect")]
    NoLink,
    /// The peer is connected in another incarnation than the one that the message addresses.
    #[error("the peer is in another incarnation than the one addressed")]
    OtherIncarnation,
    /// The send queue for the peer is full.
    #[error("the peer's queue is full; the peer receives frames more slowly than they are sent")]
    QueueFull,
    /// The message exceeds its size limit.
    #[error("larger than message_bytes_max or note_bytes_max; raise the limit on all members")]
    TooLong,
    /// The connection ended while the frame was queued or being written.
    #[error("the connection ended before the frame was written")]
    LinkEnded,
    /// The frame was received, but the inbound channel to the application was full.
    #[error("received, but inbound_frames_max frames were already waiting")]
    InboundFull,
    /// The frame was received, but its source or destination was not the expected member.
    #[error("received, but with the wrong source or destination")]
    Misaddressed,
    /// The frame was received, but could not be decoded or was not expected at that point.
    #[error("received, but malformed; check that both ends run the same version")]
    Malformed,
    /// The message was received in fragments, and one fragment was missing.
    #[error("received in fragments, and one fragment was missing")]
    Gap,
    /// The frame was received, but failed its checksum or authentication.
    #[error("received, but altered in transit; this may be a man-in-the-middle attack")]
    Tampered,
    /// The frame was already received, or is too old for the replay window.
    #[error("received twice, or too old to check for replay; this may be a replay attack")]
    Repeated,
    /// The frame arrived through relays, but its session does not exist or has ended.
    #[error("received through relays, but no matching session with the sender exists")]
    NoSession,
    /// Not relayed, because the frame reached its hop limit.
    #[error("not relayed: the frame reached its hop limit")]
    HopsUsedUp,
    /// Not relayed, because relaying is disabled on this member.
    #[error("not relayed: this member does not relay (`relay = false`)")]
    RelayingOff,
    /// Not relayed, because the destination is unreachable or the only route leads back to the
    /// sender.
    #[error("not relayed: no route to the destination")]
    NoWay,
    /// Not relayed, because the source exceeded its relay rate to the destination.
    #[error("not relayed: the traffic between the two members exceeds relay_bytes_per_second")]
    OverRate,
}

impl DropReason {
    /// Returns the reason in snake case, for use as a metric label.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::NoLink => "no_link",
            Self::OtherIncarnation => "other_incarnation",
            Self::QueueFull => "queue_full",
            Self::TooLong => "too_long",
            Self::LinkEnded => "link_ended",
            Self::InboundFull => "inbound_full",
            Self::Misaddressed => "misaddressed",
            Self::Malformed => "malformed",
            Self::Gap => "gap",
            Self::Tampered => "tampered",
            Self::Repeated => "repeated",
            Self::NoSession => "no_session",
            Self::HopsUsedUp => "hops_used_up",
            Self::RelayingOff => "relaying_off",
            Self::NoWay => "no_way",
            Self::OverRate => "over_rate",
        }
    }

    /// Returns whether the reason indicates an attack or a bug, and is therefore logged as a
    /// warning.
    pub(crate) const fn is_suspicious(self) -> bool {
        matches!(self, Self::Tampered | Self::Repeated | Self::Misaddressed | Self::Malformed)
    }

    /// Returns the reason under which a frame that failed to decode is counted.
    pub(crate) const fn from_frame_error(error: &FrameError) -> Self {
        match error {
            FrameError::Tampered | FrameError::Checksum { .. } => Self::Tampered,
            _ => Self::Malformed,
        }
    }
}

/// The reason why a connection was refused during its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RefusalReason {
    /// The peer violated the protocol.
    Garbage,
    /// The peer uses another protocol version.
    Version,
    /// The peer belongs to another cluster.
    Cluster,
    /// The peer is in another epoch: one of the two members missed a recovery of the cluster.
    Epoch,
    /// The peer addressed another member, or another member responded.
    Destination,
    /// The peer is not a member of the cluster.
    Stranger,
    /// The connection was closed or timed out before the handshake finished.
    Silent,
    /// Too many handshakes were pending, or the peer's address exceeded its connection rate.
    Crowded,
    /// Too many earlier connections from the peer, or too many non-member requests, are waiting to
    /// be processed.
    Busy,
    /// Only one of the two ends uses encryption.
    Security,
    /// The peer does not know the cluster secret.
    Secret,
    /// The peer's key is not the key of the member that it claims to be.
    Key,
    /// A frame from the peer failed authentication.
    Tampered,
}

impl RefusalReason {
    /// Returns the reason in snake case, for use as a metric label.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Garbage => "garbage",
            Self::Version => "version",
            Self::Cluster => "cluster",
            Self::Epoch => "epoch",
            Self::Destination => "destination",
            Self::Stranger => "stranger",
            Self::Silent => "silent",
            Self::Crowded => "crowded",
            Self::Busy => "busy",
            Self::Security => "security",
            Self::Secret => "secret",
            Self::Key => "key",
            Self::Tampered => "tampered",
        }
    }
}

/// A failed handshake: the reason under which it is counted, and a message for the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct HandshakeError {
    pub(crate) reason: RefusalReason,
    /// A description of the problem, usually with a hint for fixing it.
    pub(crate) detail: String,
}

impl HandshakeError {
    pub(crate) fn new(reason: RefusalReason, detail: impl Into<String>) -> Self {
        Self { reason, detail: detail.into() }
    }
}

impl From<FrameError> for HandshakeError {
    /// Classifies an invalid frame during a handshake. `Garbage` stands for any other protocol
    /// violation.
    fn from(error: FrameError) -> Self {
        let reason = match error {
            FrameError::Version(_) => RefusalReason::Version,
            FrameError::Tampered => RefusalReason::Tampered,
            _ => RefusalReason::Garbage,
        };
        Self::new(reason, error.to_string())
    }
}

/// Event counters, keyed by reason, that also decide when an event is logged.
#[derive(Clone, Debug)]
pub(crate) struct Counts<R>(BTreeMap<R, u64>);

impl<R: Ord> Default for Counts<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R: Ord + Copy> Counts<R> {
    /// Adds `amount` to the count for `reason`. Returns the new total if the event should be
    /// logged, which is the first time and whenever the total reaches another power of two. This
    /// keeps a peer from flooding the log.
    pub(crate) fn add(&mut self, reason: R, amount: u64) -> Option<u64> {
        if amount == 0 {
            return None;
        }

        let total = self.0.entry(reason).or_default();
        let before = *total;
        *total += amount;

        (before == 0 || before.ilog2() < total.ilog2()).then_some(*total)
    }

    pub(crate) fn by_reason(&self) -> BTreeMap<R, u64> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_logged_at_powers_of_two() {
        let mut counts = Counts::default();
        let logged_totals: Vec<u64> =
            (1..=100).filter(|_| counts.add(RefusalReason::Garbage, 1).is_some()).collect();
        assert_eq!(logged_totals, [1, 2, 4, 8, 16, 32, 64]);
        assert_eq!(counts.by_reason(), BTreeMap::from([(RefusalReason::Garbage, 100)]));
    }
}
