//! The timeouts that a member has in effect, and the measurements from which it derives them.

use serde::{Deserialize, Serialize};

/// The timeouts that a member has in effect. Returned by [`Node::timeouts`](crate::Node::timeouts).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timeouts {
    /// Whether the timeouts [follow the links](crate::NodeBuilder::adaptive_timeouts).
    pub adaptive: bool,
    /// The round-trip time that determines the timeouts, in milliseconds: to the farthest voter
    /// that a quorum needs after any one voter fails, or to the leader if that is longer.
    pub round_trip_ms: u64,
    /// The configured election timeout, in milliseconds. Leases depend only on this value.
    pub base_election_timeout_ms: u64,
    /// The minimum election timeout in effect, in milliseconds.
    pub election_timeout_ms: u64,
    /// The heartbeat interval that this member requests from its leader, in milliseconds.
    pub heartbeat_ms: u64,
    /// The time after which a read or a membership request is sent again, in milliseconds.
    pub attempt_timeout_ms: u64,
    /// The timeout of a request that does not specify its own, in milliseconds.
    pub request_timeout_ms: u64,
    /// The member's [priority](crate::NodeBuilder::priority) as leader.
    pub priority: u8,
    /// The connected peers, by ascending id.
    pub peers: Vec<PeerTimeouts>,
    /// Whether data has recently been in transit to or from a responsive peer.
    #[serde(skip)]
    pub(crate) is_transmitting: bool,
    /// The time that a leadership transfer may spend on disks, in milliseconds.
    #[serde(skip)]
    pub(crate) transfer_syncs_ms: u64,
}

/// The measurements of the link to a peer, and the settings that the peer has announced. Only
/// voters and the leader receive announcements, and older versions send none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerTimeouts {
    /// The peer's id.
    pub node: u64,
    /// A high percentile of the recent round-trip times to the peer, in milliseconds.
    pub round_trip_ms: u64,
    /// The recent delivery rate towards the peer, once enough data has been sent.
    pub bytes_per_second: Option<u64>,
    /// The peer's configured election timeout, in milliseconds.
    pub base_election_timeout_ms: Option<u64>,
    /// The peer's election timeout in effect, in milliseconds.
    pub election_timeout_ms: Option<u64>,
    /// The peer's priority as leader.
    pub priority: Option<u8>,
}
