//! The members of a cluster and how they change while it runs: [`Members`] is the current list,
//! [`Change`] a change, and [`Refusal`] the reason why one is refused. `driver/membership.rs`
//! carries changes out.

use crate::cluster::error::Error;
use crate::cluster::member_info::{MemberInfo, Unknown};
use crate::cluster::topology;
use holm_raft_core::{self as raft, Incarnation, Index, MemberId, NodeId};
use holm_transport::Epoch;
use holm_transport::PublicKey;
use holm_wal::Lasts;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::time::Duration;

/// The members in the configuration that is in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The index of the configuration in the log, for [`ChangeOptions::expect`]. 0 if no cluster
    /// has been formed.
    pub index: u64,
    /// The leader, if the asked member knows it.
    pub leader: Option<u64>,
    /// All members, ordered by number.
    pub members: Vec<Member>,
}

/// A member, from the configuration and the reporting member's view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its number.
    pub node: u64,
    /// Its incarnation: a random number drawn when its data directory was created.
    pub incarnation: IncarnationNumber,
    /// Voting status.
    pub standing: Standing,
    /// Its island.
    pub island: String,
    /// The address where it accepts others; `None` if it only dials.
    pub address: Option<String>,
    /// Whether it relays for other members.
    pub relay: bool,
    /// Its share of the keys, relative to the other weights ([`rendezvous`](crate::rendezvous)).
    pub weight: u16,
    /// Where it keeps its log.
    pub storage: StorageKind,
    /// Its public key; `None` if links are insecure.
    pub key: Option<PublicKey>,
    /// The highest index known to be durable there, from the leader.
    pub matched: Option<u64>,
    /// How many entries it is behind the leader.
    pub trails: Option<u64>,
    /// The reporting member's route to it: `self`, `direct`, `inbound`, `via N` or `not connected`.
    pub reached: String,
    /// How long this has been so, in milliseconds.
    pub reached_for_ms: u64,
}

/// The role of a member in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// Votes, and its durable entries count.
    Voter,
    /// Votes in the new half of a joint configuration: it is being added.
    Incoming,
    /// Votes in the old half of a joint configuration: it is being removed.
    Outgoing,
    /// Votes in the old half of a joint configuration: it is becoming a learner.
    Demoted,
    /// Receives the log, but does not vote until it is promoted.
    Learner,
    /// A learner that becomes a voter automatically once it has caught up.
    Joining,
}

/// Where a member keeps its log, which decides what survives a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StorageKind {
    /// Its log, in a data directory. It continues as the same incarnation.
    #[default]
    Disk,
    /// Nothing. It is a new incarnation, which replaces the old one automatically: as a learner at
    /// first, and as a voter once it has caught up.
    Memory,
}

/// An incarnation in text and JSON: 16 hexadecimal digits, because not every JSON parser reads
/// 64-bit numbers exactly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IncarnationNumber(pub u64);

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a member, as a learner at first.
    Add {
        /// The new member.
        new: NewMember,
        /// Whether it becomes a voter.
        votes: Votes,
    },
    /// Makes a learner that has caught up a voter.
    Promote {
        /// Its number.
        node: u64,
    },
    /// Turns a voter into a learner. A leader transfers its leadership once this is committed.
    Demote {
        /// Its number.
        node: u64,
    },
    /// Removes a member, which then stops with [`Stop::Removed`](crate::Stop::Removed). A leader
    /// stops once its own removal is committed.
    Remove {
        /// Its number.
        node: u64,
    },
    /// Replaces a member by another incarnation with other settings. That is a learner at first,
    /// and votes once it has caught up. If the incarnation is the same, only the settings change
    /// (address, island, relay, weight).
    Replace {
        /// The incarnation and its settings.
        new: NewMember,
    },
    /// Replaces a member by the incarnation that is connected to the leader with the same key and
    /// address: a member whose disk was wiped. It is a learner at first, and votes once it has
    /// caught up.
    Readmit {
        /// Its number.
        node: u64,
    },
}

/// A new member, or a new incarnation of one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "WireMember", try_from = "WireMember")]
pub struct NewMember {
    /// Its incarnation. While the member waits to be added, it logs this at each start, and its
    /// status has it too.
    pub incarnation: IncarnationNumber,
    /// Its number and settings.
    pub member: topology::Member,
    /// Where it keeps its log.
    pub storage: StorageKind,
}

/// A [`NewMember`] as it is sent to the leader.
#[derive(Serialize, Deserialize)]
struct WireMember {
    node: u64,
    incarnation: u64,
    info: Vec<u8>,
}

impl From<NewMember> for WireMember {
    fn from(new: NewMember) -> Self {
        let info = new.info().encode().into();
        Self { node: new.member.id, incarnation: new.incarnation.0, info }
    }
}

impl TryFrom<WireMember> for NewMember {
    type Error = Unknown;

    fn try_from(sent: WireMember) -> Result<Self, Unknown> {
        let info = MemberInfo::decode(&sent.info)?;
        let (storage, member) = (info.storage, info.placed(sent.node));
        Ok(Self { incarnation: IncarnationNumber(sent.incarnation), member, storage })
    }
}

/// When a new member becomes a voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Votes {
    /// As soon as it has caught up.
    #[default]
    OnceCaughtUp,
    /// Only when it is promoted.
    WhenPromoted,
}

/// How a change is made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeOptions {
    /// Only change the members if they are still those of this index ([`Members::index`]). `None`:
    /// change them in any case.
    pub expect: Option<Index>,
    /// Accepted risks, which would otherwise block the change.
    pub allow: Vec<Risk>,
    /// How long to wait. `None`: [`Config::request_timeout`](crate::Config::request_timeout).
    pub timeout: Option<Duration>,
}

/// Why a change is refused unless [`ChangeOptions::allow`] permits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Risk {
    /// The leader would reach no majority of the new voters. Nothing could be committed then, not
    /// even a change back.
    NoQuorum,
    /// Most voters would keep their log in memory. If a majority restarts at the same time,
    /// acknowledged entries are lost, and only a recovery helps.
    MemoryMajority,
}

/// Why a change was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The members are not those of the expected index.
    #[error("the members were changed at index {now}; list them again, and expect that index")]
    Moved {
        /// The current index.
        now: u64,
    },
    /// Another change is in progress.
    #[error("another change is under way; wait until it is committed, and list the members again")]
    Pending,
    /// There is no such member.
    #[error("there is no member {node}; list the members, and name one of them")]
    Unknown {
        /// The member's number.
        node: u64,
    },
    /// It is a member already.
    #[error("member {node} is one already; replace it, or choose another number")]
    Already {
        /// The member's number.
        node: u64,
    },
    /// It already has that role.
    #[error("member {node} is a {} already; there is nothing to change", standing.name())]
    Nothing {
        /// The member's number.
        node: u64,
        /// Its standing.
        standing: Standing,
    },
    /// The key and the kind of storage can't change without a new incarnation.
    #[error(
        "member {node} keeps its key, and its disk or memory, for as long as it is the same \
         incarnation; start it on an empty directory, and replace it by that incarnation"
    )]
    Fixed {
        /// The member's number.
        node: u64,
    },
    /// There would be no voter.
    #[error("member {node} is the last voter; promote another one first")]
    LastVoter {
        /// The member's number.
        node: u64,
    },
    /// The leader would not reach a majority.
    #[error(
        "that would leave {reached} of {voters} voters reachable, which is no majority; start those \
         that are down (members {missing:?}) or remove them first, or force it"
    )]
    NoQuorum {
        /// How many voters the leader reaches, including itself.
        reached: usize,
        /// How many there would be.
        voters: usize,
        /// The voters that it does not reach.
        missing: Vec<u64>,
    },
    /// Most voters would keep their log in memory.
    #[error(
        "that would make {memory} of {voters} voters keep nothing over a restart; give one of them \
         a disk, or allow a majority in memory"
    )]
    MemoryMajority {
        /// How many keep it in memory.
        memory: usize,
        /// How many there would be.
        voters: usize,
    },
    /// It has not caught up enough to vote.
    #[error(
        "member {node} has not caught up, and could not vote yet; wait until it trails the leader \
         by little"
    )]
    Behind {
        /// The member's number.
        node: u64,
    },
    /// No other incarnation of this member is connected.
    #[error(
        "member {node} is not connected in another incarnation than the configured one; start it \
         on an empty directory first, or say its new incarnation"
    )]
    NotThere {
        /// The member's number.
        node: u64,
    },
    /// The members would contradict each other.
    #[error("the members would contradict each other: {why}")]
    Contradiction {
        /// What is wrong, and what to do.
        why: String,
    },
    /// It can't lead, because it does not vote.
    #[error("member {node} is a {} and can't lead; promote it first", standing.name())]
    NoVoter {
        /// The member's number.
        node: u64,
        /// Its standing.
        standing: Standing,
    },
    /// There is no other voter to lead.
    #[error("member {node} leads, and no other voter can; add or start one first")]
    Alone {
        /// The leader.
        node: u64,
    },
    /// The next leader has not taken over.
    #[error(
        "member {to} did not take over; is it up, and has it caught up? List the members and try \
         again"
    )]
    NotTakenOver {
        /// The target.
        to: u64,
    },
}

/// Why a change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotChanged {
    /// It was refused, and nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The request failed. After [`Error::Unknown`] the change may still take effect, so list the
    /// members before you try again.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// A member's request to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaderRequest {
    Change {
        change: Change,
        /// Only if the current configuration has this index.
        expect: u64,
        allow: Vec<Risk>,
        attempt: Attempt,
    },
    /// Transfers leadership: to the best successor if `to` is `None`.
    Transfer { to: Option<u64> },
}

/// Whether this is a retry that may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attempt {
    First,
    Again,
}

/// The leader's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaderAnswer {
    /// It is committed, at this index.
    Changed { index: u64 },
    /// Leadership is being transferred.
    Transferring { from: u64, to: u64 },
    /// Not done, and never will be.
    Refused(Refusal),
    /// Not begun; it can be asked again.
    NotBegun,
    /// It may or may not be done.
    Unclear,
}

impl Change {
    /// The number of the member that it changes.
    #[must_use]
    pub const fn node(&self) -> u64 {
        match self {
            Self::Add { new, .. } | Self::Replace { new } => new.member.id,
            Self::Promote { node }
            | Self::Demote { node }
            | Self::Remove { node }
            | Self::Readmit { node } => *node,
        }
    }
}

impl NewMember {
    pub(crate) fn id(&self) -> MemberId {
        MemberId::new(NodeId(self.member.id), Incarnation(self.incarnation.0))
    }

    pub(crate) fn info(&self) -> MemberInfo {
        MemberInfo { storage: self.storage, ..MemberInfo::from(&self.member) }
    }

    /// The member in a configuration of this epoch.
    pub(crate) fn configured(&self, epoch: Epoch) -> raft::Member {
        let info = MemberInfo { epoch: epoch.0, ..self.info() };
        raft::Member { id: self.id(), info: info.encode() }
    }
}

impl Member {
    /// Its info in the configuration, without the epoch.
    pub(crate) fn info(&self) -> MemberInfo {
        MemberInfo {
            address: self.address.clone(),
            island: self.island.clone(),
            key: self.key,
            relay: self.relay,
            weight: self.weight,
            storage: self.storage,
            epoch: 0,
        }
    }
}

impl Standing {
    /// Its name in messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Incoming => "incoming voter",
            Self::Outgoing => "outgoing voter",
            Self::Demoted => "voter that becomes a learner",
            Self::Learner => "learner",
            Self::Joining => "joining learner",
        }
    }
}

impl From<raft::Standing> for Standing {
    fn from(standing: raft::Standing) -> Self {
        match standing {
            raft::Standing::Voter => Self::Voter,
            raft::Standing::Incoming => Self::Incoming,
            raft::Standing::Outgoing => Self::Outgoing,
            raft::Standing::Demoted => Self::Demoted,
            raft::Standing::Learner => Self::Learner,
            raft::Standing::Joining => Self::Joining,
        }
    }
}

impl From<Lasts> for StorageKind {
    fn from(lasts: Lasts) -> Self {
        match lasts {
            Lasts::ForGood => Self::Disk,
            Lasts::AsLongAsTheProcess => Self::Memory,
        }
    }
}

impl fmt::Display for IncarnationNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::str::FromStr for IncarnationNumber {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| digits);
        let wrong = || format!("`{text}` is no incarnation; copy the 16 hexadecimal digits of one");
        number.map(Self).ok_or_else(wrong)
    }
}

impl Serialize for IncarnationNumber {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for IncarnationNumber {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
