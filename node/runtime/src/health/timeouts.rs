//! The timeouts that a member has in effect, and the measurements from which it derives them.

use serde::{Deserialize, Serialize};

/// The timeouts that a member has in effect, and the round-trip times that they follow. Part of
/// its [report](crate::Node::report), and updated every ten ticks.
///
/// The formulas below apply to adaptive timeouts, and R stands for `round_trip_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timeouts {
    /// Whether the timeouts [follow the links](crate::Config::adaptive_timeouts).
    pub adaptive: bool,
    /// The round-trip time that determines the timeouts, in milliseconds: to the farthest voter
    /// that a quorum needs after any one voter fails, or to the leader if that is longer.
    pub round_trip_ms: u64,
    /// The configured election timeout, in milliseconds. Leases depend only on this value.
    pub base_election_timeout_ms: u64,
    /// The minimum election timeout in effect, in milliseconds. It is 4 R, at most 10 s, but never
    /// less than the configured timeout.
    ///
    /// The timeout rises immediately, to prevent needless elections. It loses only an eighth of any
    /// excess each second, because the delays may return. It doubles if an election times out after
    /// a successful pre-vote. For a learner that is connected to its leader, R is the round-trip
    /// time to that leader. In an idle cluster, and on such a learner, the wait begins only after
    /// three [idle intervals](crate::Config::idle_heartbeat) or a sign of a failure.
    ///
    /// Before an election, a member waits for this timeout plus a random time. The random time is
    /// at most half of this timeout, or the configured timeout if that is longer. Once all
    /// connections to the leader have closed, the wait loses half of the difference between the two
    /// timeouts.
    pub election_timeout_ms: u64,
    /// The heartbeat interval that this member requests from its leader, in milliseconds. It keeps
    /// the configured ratio to the election timeout, except that a learner requests its idle
    /// interval.
    ///
    /// The leader doubles the interval while a link below 1 Mbit/s is carrying data. It restarts
    /// the interval with a heartbeat at each quorum check, which is once per election timeout.
    pub heartbeat_ms: u64,
    /// The time after which a read or a membership request is sent again, in milliseconds.
    ///
    /// It is 4 R plus four syncs of a quorum, or of this member if its disk is slower. It is at
    /// least 500 ms, and normally at most 10 s.
    pub attempt_timeout_ms: u64,
    /// The timeout of a request that does not specify its own, in milliseconds.
    ///
    /// The default of 5 s grows to the time of three attempts, up to 30 s. While data is in transit
    /// to or from a peer, a write gets up to one more second for each 8 kB.
    pub request_timeout_ms: u64,
    /// The member's [priority](crate::Config::priority) as leader.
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
/// voters and the leader receive announcements.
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
