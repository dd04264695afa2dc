//! The status that a node reports about itself and about the other members.

use crate::cluster::members::IncarnationNumber;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A point-in-time view of one member: its Raft state, its disk, and its connections to the other
/// members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// The member's id.
    pub node: u64,
    /// The member's incarnation: a random number that was generated when its data directory was
    /// created.
    pub incarnation: IncarnationNumber,
    /// Whether this member has a replicated configuration.
    pub formed: bool,
    /// The cluster's epoch, a number that changes with each disaster recovery or restore, as 16
    /// hexadecimal digits. The digits are all 0 before the first such event. Members of different
    /// epochs refuse each other's connections. `None` until the cluster is formed.
    pub epoch: Option<String>,
    /// The name of the member's [`role`](Self::role): `waiting`, `forming`, `follower`,
    /// `pre-candidate`, `candidate`, `leader`, `repairing`, `diverged`, `starting` or `stopped`.
    pub role: String,
    /// The member's current term.
    pub term: u64,
    /// The id of the current term's leader, if known.
    pub leader: Option<u64>,
    /// The commit index: the highest index that the member knows to be committed.
    pub commit: u64,
    /// The highest index that the member has applied.
    pub applied: u64,
    /// The last index in the member's log.
    pub last: u64,
    /// The status of each member of the cluster, as this member sees it.
    pub members: Vec<MemberStatus>,
    /// The live links of this member, and the links that other members have reported.
    pub links: Vec<LinksStatus>,
    /// The number of connections refused since startup, by reason.
    pub refused: BTreeMap<String, u64>,
    /// The ids of the cluster secrets that the member accepts. It uses the first one for outgoing
    /// connections. Empty if links are insecure.
    pub secrets: Vec<String>,
    /// The last index in the member's newest snapshot, or 0 if it has none. It exceeds `commit`
    /// while the member has received a snapshot, but has not installed it.
    pub snapshot: u64,
    /// The log's size, in bytes.
    pub log_bytes: u64,
    /// The health of the member's disk.
    pub disk: DiskStatus,
    /// The number of proposals submitted through this member since startup.
    pub proposals: u64,
    /// The number of elections that this member has started since startup.
    pub elections: u64,
    /// The number of messages that the Raft core has dropped since startup.
    pub messages_dropped: u64,
    /// The reason why the member stopped, or `None` while it is running.
    pub stopped: Option<String>,
}

impl Status {
    /// The member's current role. To wait until the member is the leader, use
    /// `node.status().wait_for(|status| status.role() == Role::Leader)`.
    #[must_use]
    pub fn role(&self) -> Role {
        Role::ALL.into_iter().find(|role| role.name() == self.role).unwrap_or(Role::Unknown)
    }
}

/// A member's current role in the Raft protocol, or its lifecycle state outside the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// The member has empty storage, and waits to be added to a cluster.
    Waiting,
    /// The member is bootstrapping a cluster together with the other members.
    Forming,
    /// The member follows a leader, or waits for one.
    Follower,
    /// The member runs a pre-vote to find out whether it could win an election.
    PreCandidate,
    /// The member requests votes in an election.
    Candidate,
    /// The member is the leader.
    Leader,
    /// The member has stopped.
    Stopped,
    /// A role that this version does not know.
    Unknown,
    /// The member's log has lost entries to corruption, and the member waits for its peers to
    /// resend them.
    Repairing,
    /// The member's committed log contradicts the leader's, so the member refuses linearizable
    /// reads and proposals.
    Diverged,
    /// The member is loading its log and its state, and has no `Node` yet.
    Starting,
}

impl Role {
    const ALL: [Self; 10] = [
        Self::Starting,
        Self::Waiting,
        Self::Forming,
        Self::Follower,
        Self::PreCandidate,
        Self::Candidate,
        Self::Leader,
        Self::Repairing,
        Self::Diverged,
        Self::Stopped,
    ];

    /// The name of the role, as used in [`Status::role`].
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Forming => "forming",
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Repairing => "repairing",
            Self::Diverged => "diverged",
            Self::Starting => "starting",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The health of a member's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// The disk's current problem, if any.
    pub state: DiskState,
    /// The duration of the problem in milliseconds, or 0 if the disk is healthy.
    pub for_ms: u64,
}

/// The health of a disk that has not failed. A failed disk stops the member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskState {
    /// The disk stores entries, although it may be slow.
    #[default]
    Ok,
    /// A sync has been in progress for four election timeouts, and far longer than is usual for
    /// this disk. A disk that is steadily slow is not stalled.
    Stalled,
    /// The disk is full. The member accepts no proposals and acknowledges no new entries.
    Full,
}

impl fmt::Display for DiskStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            DiskState::Ok => write!(f, "ok"),
            DiskState::Stalled => write!(f, "stalled for {} ms", self.for_ms),
            DiskState::Full => write!(f, "full for {} ms", self.for_ms),
        }
    }
}

/// The status of one member, as the reporting node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member's id.
    pub node: u64,
    /// The name of the member's island.
    pub island: String,
    /// The address on which the member accepts connections from peers.
    pub address: Option<String>,
    /// The member's match index: the highest index that the leader knows to be durable on it.
    pub matched: Option<u64>,
    /// The number of entries by which the member lags behind the leader.
    pub trails: Option<u64>,
    /// The route from the reporting node to the member: `self`, `direct` (the node dialed),
    /// `inbound` (the member dialed), `via N` (relayed through member N), or `not connected`.
    /// To find a dead member without comparing text, look for the code `Unreachable` in
    /// [`Node::diagnose`](crate::Node::diagnose).
    pub reached: String,
    /// The expected share of the keys that the member owns, in parts per million.
    pub owns_ppm: u32,
    /// The latest round-trip time, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The bytes sent to the member since startup, directly or through relays.
    pub sent_bytes: u64,
    /// The bytes received from the member since startup, directly or through relays.
    pub received_bytes: u64,
    /// The number of frames lost since startup, by reason.
    pub lost: BTreeMap<String, u64>,
    /// The error that ended the latest connection or connection attempt.
    pub last_error: Option<String>,
}

/// The live links that one member reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinksStatus {
    /// The id of the reporting member.
    pub node: u64,
    /// The ids of the members to which it has a direct link.
    pub links: Vec<u64>,
}
