//! The state that a transport reports: `PeerStatus`, and the reasons why frames are `Lost` and
//! connections refused (`Refusal`).

use crate::frame::FrameError;
use holm_raft_core::{MemberId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer.
    pub node: NodeId,
    /// Its id and incarnation, while it is reached.
    pub member: Option<MemberId>,
    /// How it is reached.
    pub reached: Reached,
    /// How long it has been reached this way.
    pub held: Duration,
    /// The round trip of the latest ping.
    pub round_trip: Option<Duration>,
    /// Traffic written to its link since start, including frames it relays, plus traffic for it on
    /// other links.
    pub sent: Traffic,
    /// Traffic received since start, on its link or through relays.
    pub received: Traffic,
    /// Frames lost since start, by reason; reasons that did not occur are absent.
    pub lost: BTreeMap<Lost, u64>,
    /// Dials that failed since start.
    pub dials_failed: u64,
    /// Connections closed since start because there was already one to the same peer.
    pub duplicates: u64,
    /// Why the latest dial or connection failed.
    pub last_error: Option<String>,
}

/// How a peer is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reached {
    /// Over a connection that this member dialled.
    Direct,
    /// Over a connection that the peer dialled.
    Inbound,
    /// Through other members, of which this is the next hop: there is no direct link.
    Via(NodeId),
    /// Not at all.
    #[default]
    Not,
}

/// Traffic in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Frames of all kinds.
    pub frames: u64,
    /// Their bytes, heads included.
    pub bytes: u64,
}

/// The direct links of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbours {
    /// The member.
    pub node: NodeId,
    /// The members to which it has live links, according to itself.
    pub links: BTreeSet<NodeId>,
    /// How long ago it published them; `None` for this member itself.
    pub age: Option<Duration>,
}

/// Why a message or a note was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Lost {
    /// The transport has no such peer. Reported to the caller, not counted.
    #[error("the peer is unknown to this transport; list it at start")]
    Unknown,
    /// The peer is not reached at the moment.
    #[error("no route to the peer; it is being dialled, or waited for")]
    NoLink,
    /// The peer is reached in another incarnation than the one addressed.
    #[error("the peer is in another incarnation than the one addressed")]
    OtherIncarnation,
    /// Too much is queued for the peer.
    #[error("the peer's queue is full; it takes frames more slowly than they are sent")]
    QueueFull,
    /// The frame or note would be longer than the limits allow.
    #[error("longer than frame_bytes_max or note_bytes_max; raise it on all members")]
    TooLong,
    /// The connection ended while the frame waited or was being written.
    #[error("the connection ended before the frame was written")]
    LinkEnded,
    /// Received, but too many frames wait for the application.
    #[error("received, but inbound_frames_max frames were waiting already")]
    InboundFull,
    /// Received, but not from the member at the other end, or not for this one.
    #[error("received, but not from the member at the other end, or not for this member")]
    Misaddressed,
    /// Received, but this build can't decode it, or it arrived at the wrong time.
    #[error("received, but not understood; do both ends run the same version?")]
    Malformed,
    /// Received in pieces, one of which was missing.
    #[error("received in pieces, and one was missing")]
    Gap,
    /// Received, but its checksum or seal does not match.
    #[error("received, but altered in transit; is somebody in between?")]
    Tampered,
    /// Received before.
    #[error("received a second time, or too late to know; is somebody in between?")]
    Repeated,
    /// Received through relays, but there is no session for it (any more).
    #[error("received through relays, but there is no such session with its sender")]
    NoSession,
    /// Not relayed: it has reached its hop limit.
    #[error("not relayed: it has reached its hop limit")]
    HopsUsedUp,
    /// Not relayed: this member does not relay.
    #[error("not relayed: this member does not relay (`relay = false`)")]
    RelayingOff,
    /// Not relayed: there is no route, or only back.
    #[error("not relayed: there is no route to its destination")]
    NoWay,
    /// Not relayed: the two members exceed their rate.
    #[error("not relayed: these two members send more than relay_bytes_per_second")]
    OverRate,
}

impl Lost {
    /// The reason in snake case, as a label of a metric.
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

    /// Whether it indicates an attack or a bug, so that it is logged as a warning.
    pub(crate) const fn is_hostile(self) -> bool {
        matches!(self, Self::Tampered | Self::Repeated | Self::Misaddressed | Self::Malformed)
    }

    /// How an invalid frame is counted.
    pub(crate) const fn of(error: &FrameError) -> Self {
        match error {
            FrameError::Tampered | FrameError::Checksum { .. } => Self::Tampered,
            _ => Self::Malformed,
        }
    }
}

/// Why a connection was refused during its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// It did not follow the protocol.
    Garbage,
    /// It has another protocol version.
    Version,
    /// It belongs to another cluster.
    Cluster,
    /// It or this member was left behind when the cluster was recovered.
    Epoch,
    /// It was looking for another member.
    Destination,
    /// Its member is not among the peers.
    Stranger,
    /// It ended or timed out before the handshake was finished.
    Silent,
    /// There were too many unfinished handshakes, or its address connected too often.
    Crowded,
    /// Earlier connections of its member still wait for the link task.
    Busy,
    /// Only one end's links are sealed.
    Security,
    /// It does not know the cluster's secret.
    Secret,
    /// It has another key than the member it claims to be.
    Key,
    /// One of its messages was altered.
    Tampered,
}

impl Refusal {
    /// The reason in snake case, as a label of a metric.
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

/// Why a connection is refused, in detail.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct Refused {
    pub(crate) why: Refusal,
    /// What is wrong, and how to fix it.
    pub(crate) detail: String,
}

impl Refused {
    pub(crate) fn new(why: Refusal, detail: impl Into<String>) -> Self {
        Self { why, detail: detail.into() }
    }
}

impl From<FrameError> for Refused {
    fn from(error: FrameError) -> Self {
        let why = match error {
            FrameError::Version(_) => Refusal::Version,
            FrameError::Tampered => Refusal::Tampered,
            _ => Refusal::Garbage,
        };
        Self::new(why, error.to_string())
    }
}

/// Counts by reason.
#[derive(Clone, Debug)]
pub(crate) struct Counts<R>(BTreeMap<R, u64>);

impl<R: Ord> Default for Counts<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R: Ord + Copy> Counts<R> {
    /// Adds to a count. Returns the total if it should be logged: the first time, and then whenever
    /// the count has doubled, so that nobody can fill the log.
    pub(crate) fn count(&mut self, reason: R, by: u64) -> Option<u64> {
        if by == 0 {
            return None;
        }
        let total = self.0.entry(reason).or_default();
        let before = *total;
        *total += by;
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
    fn a_count_is_logged_at_the_first_and_whenever_it_has_doubled() {
        let mut counts = Counts::default();
        let peers: Vec<u64> =
            (1..=100).filter(|_| counts.count(Refusal::Garbage, 1).is_some()).collect();
        assert_eq!(peers, [1, 2, 4, 8, 16, 32, 64]);
        assert_eq!(counts.by_reason(), BTreeMap::from([(Refusal::Garbage, 100)]));
    }
}
