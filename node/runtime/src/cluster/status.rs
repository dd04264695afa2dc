//! `Status`: what a node reports about itself and the members it sees, and its `Role`.

use crate::cluster::members::IncarnationNumber;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Store commands added since the first release (`node/extension.rs`). A member appends the newest
/// one it supports to the status it sends to peers. The first release neither sends nor reads this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Extension {
    #[default]
    None = 0,
    Changes = 1,
    /// The newest one of version 0.1.1.
    Couriers = 2,
    /// Checkpoints of couriers, and snapshots that older binaries refuse.
    Checkpoints = 3,
}

impl Extension {
    pub(crate) const NEWEST: Self = Self::Checkpoints;

    /// `None` for an extension of a later version.
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        let all = [Self::None, Self::Changes, Self::Couriers, Self::Checkpoints];
        all.get(usize::from(number)).copied()
    }
}

/// The status of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// This member's number.
    pub node: u64,
    /// Its incarnation: a random number drawn when its data directory was created.
    pub incarnation: IncarnationNumber,
    /// Whether this member has a replicated configuration.
    pub formed: bool,
    /// The epoch of the cluster: 16 hexadecimal digits, all 0 if it was never recovered or
    /// restored. Members with different epochs refuse each other. `None` until the cluster is
    /// formed.
    pub epoch: Option<String>,
    /// The name of its [`role`](Self::role): `waiting`, `forming`, `follower`, `pre-candidate`,
    /// `candidate`, `leader`, `repairing`, `diverged` or `stopped`.
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The leader of that term, if known.
    pub leader: Option<u64>,
    /// The highest index that it knows to be committed.
    pub commit: u64,
    /// The highest index that it has applied.
    pub applied: u64,
    /// The last index in its log.
    pub last: u64,
    /// The members.
    pub members: Vec<MemberStatus>,
    /// The live links of this member, and of others as far as they have reported them.
    pub links: Vec<LinksStatus>,
    /// Connections refused since it started, by reason.
    pub refused: BTreeMap<String, u64>,
    /// The ids of the secrets that it accepts. It dials with the first. Empty if links are
    /// insecure.
    pub secrets: Vec<String>,
    /// The last index in its newest snapshot, 0 if there is none.
    pub snapshot: u64,
    /// The log's size, in bytes.
    pub log_bytes: u64,
    /// The state of its disk.
    pub disk: DiskStatus,
    /// Proposals made here since it started.
    pub proposals: u64,
    /// Elections that it began since it started.
    pub elections: u64,
    /// Messages that its core dropped since it started.
    pub messages_dropped: u64,
    /// Why it stopped, if it did.
    pub stopped: Option<String>,
}

impl Status {
    /// What the member does now. To wait until it leads:
    /// `node.status().wait_for(|status| status.role() == Role::Leader)`.
    #[must_use]
    pub fn role(&self) -> Role {
        Role::ALL.into_iter().find(|role| role.name() == self.role).unwrap_or(Role::Unknown)
    }
}

/// A member's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// Its storage is empty, and it waits to be added to a cluster.
    Waiting,
    /// It forms a cluster with the other members.
    Forming,
    /// It follows a leader, or waits for one.
    Follower,
    /// It asks whether it could win an election.
    PreCandidate,
    /// It asks for votes.
    Candidate,
    /// It leads.
    Leader,
    /// It has stopped.
    Stopped,
    /// A role that this version does not know.
    Unknown,
    /// Its log has lost entries to corruption, and it waits for its peers to replace them.
    Repairing,
    /// Its committed log contradicts the leader's, so it refuses linearizable reads and proposals.
    Diverged,
}

impl Role {
    const ALL: [Self; 9] = [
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

    /// Its name in [`Status::role`].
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

/// The state of a member's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// What is wrong with it, if anything.
    pub state: DiskState,
    /// For how long, in milliseconds; 0 if nothing is wrong.
    pub for_ms: u64,
}

/// Problems of a disk that has not failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskState {
    /// Nothing.
    #[default]
    Ok,
    /// A write has taken longer than an election time-out. After four, a leader transfers
    /// leadership.
    Stalled,
    /// It is full: the member accepts no proposals and acknowledges no new entries.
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

/// A member, as the reporting node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its number.
    pub node: u64,
    /// Its island.
    pub island: String,
    /// The address where it accepts other members.
    pub address: Option<String>,
    /// The highest index known to be durable there, from the leader.
    pub matched: Option<u64>,
    /// How many entries it was behind the leader then.
    pub trails: Option<u64>,
    /// How the reporting node reaches it: `self`, `direct` (the node dialled), `inbound` (the
    /// member dialled), `via N` (through member N), or `not connected`.
    pub reached: String,
    /// How many of a million keys it owns on average.
    pub owns_ppm: u32,
    /// The latest round-trip time, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Bytes sent to it since the start, directly or through others.
    pub sent_bytes: u64,
    /// Bytes received from it since the start, directly or through others.
    pub received_bytes: u64,
    /// Frames lost since start, by reason.
    pub lost: BTreeMap<String, u64>,
    /// Why the latest connection, or attempt to connect, ended.
    pub last_error: Option<String>,
}

/// The live links that a member reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinksStatus {
    /// Its number.
    pub node: u64,
    /// The numbers of the members at the other ends.
    pub links: Vec<u64>,
}
