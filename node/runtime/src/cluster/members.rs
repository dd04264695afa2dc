//! Cluster membership, and changes to it while the cluster is running.

use crate::cluster::error::Error;
use crate::cluster::member_info::{MemberInfo, MemberInfoError, MemberKind};
use crate::cluster::topology;
use holm_raft_core::{self as raft, Incarnation, Index, MemberId, NodeId};
use holm_state::error::ErrorMessage;
use holm_transport::{Epoch, PublicKey};
use holm_wal::Durability;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::time::Duration;

/// The members of the newest configuration in a member's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The log index of the configuration, or 0 if no cluster has been formed. Pass it to
    /// `change_members` or [`ChangeOptions::expect`] as `Some(Index(members.index))`.
    pub index: u64,
    /// The id of the leader, if the reporting member knows it.
    pub leader: Option<u64>,
    /// All members, ordered by id.
    pub members: Vec<Member>,
}

/// One member's configured properties, and its state as the reporting member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Member {
    /// The member's id.
    pub node: u64,
    /// The member's incarnation: a random number that was generated when its data directory was
    /// created.
    pub incarnation: IncarnationNumber,
    /// The member's role in the configuration, such as voter or learner.
    pub standing: MemberRole,
    /// The name of the member's island.
    pub island: String,
    /// The address on which the member accepts connections from peers, or `None` if it only dials.
    pub address: Option<String>,
    /// Whether the member relays traffic between other members.
    pub relay: bool,
    /// The member's share of the keys, relative to the other members' weights
    /// ([`rendezvous`](crate::rendezvous)). The value `u16::MAX` marks the
    /// [witness](Self::is_witness), which owns no keys.
    pub weight: u16,
    /// Whether the member stores its log on disk or in memory.
    pub storage: StorageKind,
    /// The member's public key, or `None` if links are insecure.
    pub key: Option<PublicKey>,
    /// The member's match index: the highest index that the leader knows to be durable on it.
    pub matched: Option<u64>,
    /// The number of entries by which the member lags behind the leader.
    pub trails: Option<u64>,
    /// The route from the reporting member to this one: `self`, `direct`, `inbound`, `via N` or
    /// `not connected`.
    pub reached: String,
    /// The time since `reached` last changed, in milliseconds.
    pub reached_for_ms: u64,
}

/// A [`Member`] in JSON, where the witness has the weight 0 and the field `witness`.
#[derive(Serialize, Deserialize)]
struct ReadableMember {
    #[serde(flatten, with = "Member")]
    member: Member,
    #[serde(default)]
    witness: bool,
}

impl Serialize for Member {
    /// In a readable format, replaces the weight that marks a witness with the field `witness`.
    /// `Self::serialize` is the function that `#[serde(remote = "Self")]` derives, not a recursion.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !(self.is_witness() && serializer.is_human_readable()) {
            return Self::serialize(self, serializer);
        }

        let member = Self { weight: 0, ..self.clone() };
        ReadableMember { member, witness: true }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Member {
    /// In a readable format, converts the field `witness` to the weight that marks a witness.
    /// `Self::deserialize` is the function that `#[serde(remote = "Self")]` derives.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return Self::deserialize(deserializer);
        }

        let ReadableMember { member, witness } = ReadableMember::deserialize(deserializer)?;
        Ok(Self {
            weight: if witness { MemberKind::Witness.encode() } else { member.weight },
            ..member
        })
    }
}

/// The role of a member in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// Votes in elections, and counts towards the commit quorum.
    Voter,
    /// Votes only in the new half of a joint configuration, because it is becoming a voter.
    Incoming,
    /// Votes only in the old half of a joint configuration, because it is being removed.
    Outgoing,
    /// Votes only in the old half of a joint configuration, because it is becoming a learner.
    Demoted,
    /// Receives the log, but does not vote until it is promoted.
    Learner,
    /// A learner that is promoted to voter automatically once it has caught up.
    Joining,
}

/// The place where a member stores its log, which determines whether the log survives a restart.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum StorageKind {
    /// The log is in a data directory. After a restart, the member continues as the same
    /// incarnation.
    #[default]
    Disk,
    /// The log is in memory. After a restart, the member is a new incarnation that automatically
    /// replaces the old one: first as a learner, and as a voter once it has caught up.
    Memory,
}

/// An incarnation number. In text and JSON it is written as 16 hexadecimal digits, because some
/// JSON parsers cannot represent 64-bit integers exactly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IncarnationNumber(pub u64);

/// A membership change that affects one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a member, which starts as a learner. For a [witness](topology::Member::witness), any
    /// incarnation will do: the leader adopts the one that connects with the witness's key.
    Add {
        /// The new member.
        new: NewMember,
        /// The condition under which the new member becomes a voter.
        votes: Promotion,
    },
    /// Promotes a learner that has caught up to a voter.
    Promote {
        /// The member's id.
        node: u64,
    },
    /// Demotes a voter to a learner. A demoted leader transfers its leadership once the change is
    /// committed.
    Demote {
        /// The member's id.
        node: u64,
    },
    /// Removes a member, which then stops with [`Stop::Removed`](crate::Stop::Removed). A leader
    /// stops once its own removal is committed. If the member is down and only one data voter would
    /// remain beside the witness, the witness becomes a learner in the same change.
    Remove {
        /// The member's id.
        node: u64,
    },
    /// Replaces a member with a new incarnation, which may have different settings. The new
    /// incarnation starts as a learner, and takes over the old one's vote once it has caught up. If
    /// the incarnation is unchanged, only the settings change (address, island, relay, weight).
    Replace {
        /// The incarnation and its settings.
        new: NewMember,
    },
    /// Replaces a member whose disk was wiped with the new incarnation that is connected to the
    /// leader under the same key and address. The new incarnation starts as a learner, and takes
    /// over the old one's vote once it has caught up.
    Readmit {
        /// The member's id.
        node: u64,
    },
}

/// A new member, or a new incarnation of an existing member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "WireMember", try_from = "WireMember")]
pub struct NewMember {
    /// The new member's incarnation. A member that waits to be added logs its incarnation at
    /// startup, and also reports it in its status.
    pub incarnation: IncarnationNumber,
    /// The new member's id and settings.
    pub member: topology::Member,
    /// Whether the new member stores its log on disk or in memory.
    pub storage: StorageKind,
}

/// The wire format in which a [`NewMember`] is sent to the leader.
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
    type Error = MemberInfoError;

    fn try_from(wire: WireMember) -> Result<Self, MemberInfoError> {
        let info = MemberInfo::decode(&wire.info)?;
        let storage = info.storage;
        let member = info.into_topology_member(wire.node);
        Ok(Self { incarnation: IncarnationNumber(wire.incarnation), member, storage })
    }
}

/// The condition under which a new member becomes a voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Promotion {
    /// The member is promoted automatically as soon as it has caught up.
    #[default]
    OnceCaughtUp,
    /// The member remains a learner until it is promoted with [`Change::Promote`].
    WhenPromoted,
}

/// Options for a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeOptions {
    /// Applies the change only if the current configuration has this index ([`Members::index`]).
    /// `None` applies the change unconditionally.
    pub expect: Option<Index>,
    /// The risks that the caller accepts. Each of them would otherwise cause a refusal.
    pub allow: Vec<Risk>,
    /// The timeout of the request. `None` uses
    /// [`Config::request_timeout`](crate::Config::request_timeout).
    pub timeout: Option<Duration>,
}

impl ChangeOptions {
    /// Sets [`expect`](Self::expect).
    #[must_use]
    pub fn with_expect(self, expect: Index) -> Self {
        Self { expect: Some(expect), ..self }
    }

    /// Sets [`allow`](Self::allow).
    #[must_use]
    pub fn with_allow(self, allow: impl IntoIterator<Item = Risk>) -> Self {
        Self { allow: allow.into_iter().collect(), ..self }
    }

    /// Sets [`timeout`](Self::timeout).
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

/// A risk for which a change is refused, unless [`ChangeOptions::allow`] contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Risk {
    /// No quorum of the new voters is reachable and can store entries. The cluster could then
    /// commit nothing, not even a change back.
    NoQuorum,
    /// A majority of the voters would store their log only in memory. If a majority restarts at the
    /// same time, acknowledged entries are lost, and the cluster needs a disaster recovery.
    MemoryMajority,
}

/// The reason why the leader refused a membership change or a leadership transfer. The
/// configuration is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[error("{}", self.message())]
pub enum Refusal {
    /// The current configuration does not have the expected index.
    Moved {
        /// The index of the current configuration.
        now: u64,
    },
    /// Another change is in progress.
    Pending,
    /// The member does not exist.
    Unknown {
        /// The member's id.
        node: u64,
    },
    /// A member with this id already exists.
    Already {
        /// The member's id.
        node: u64,
    },
    /// The member already has the requested role or settings.
    Nothing {
        /// The member's id.
        node: u64,
        /// The member's current role.
        standing: MemberRole,
    },
    /// The key and the storage kind of a member can change only with a new incarnation.
    Fixed {
        /// The member's id.
        node: u64,
    },
    /// The change would leave the cluster without voters.
    LastVoter {
        /// The member's id.
        node: u64,
    },
    /// No quorum of the new voters is reachable and can store entries.
    NoQuorum {
        /// The number of new voters that are reachable and can store entries.
        reached: usize,
        /// The number of voters after the change.
        voters: usize,
        /// The ids of the other voters.
        missing: Vec<u64>,
    },
    /// A majority of the voters would store their log only in memory.
    MemoryMajority {
        /// The number of in-memory voters after the change, including a witness.
        memory: usize,
        /// The number of voters after the change.
        voters: usize,
    },
    /// The learner lags too far behind the leader to be promoted.
    Behind {
        /// The member's id.
        node: u64,
    },
    /// No new incarnation of the member is connected to the leader.
    NotThere {
        /// The member's id.
        node: u64,
    },
    /// The resulting configuration would be invalid, for example because two members could not
    /// reach each other.
    Contradiction {
        /// A description of the problem and its fix.
        why: String,
    },
    /// The target of a leadership transfer is not a voter.
    NoVoter {
        /// The member's id.
        node: u64,
        /// The member's current role.
        standing: MemberRole,
    },
    /// No other connected voter can take over the leadership.
    Alone {
        /// The id of the leader.
        node: u64,
    },
    /// The target of a leadership transfer can't store entries, or did not become the leader in
    /// time.
    NotTakenOver {
        /// The id of the target.
        to: u64,
    },
    /// The target of a leadership transfer is the witness.
    #[non_exhaustive]
    Witness {
        /// The member's id.
        node: u64,
    },
    /// A replacement can't turn the witness into a member that stores the data, or the reverse.
    #[non_exhaustive]
    KindFixed {
        /// The member's id.
        node: u64,
    },
}

holm_state::detail_and_hint!(Refusal);

impl Refusal {
    /// Returns the description of the refusal and its suggested fix, as separate texts.
    fn message(&self) -> ErrorMessage {
        match self {
            Self::Moved { now } => ErrorMessage::new(
                format!("the members were changed at index {now}"),
                "list them again, and expect that index",
            ),
            Self::Pending => ErrorMessage::new(
                "another change is in progress",
                "wait until it is committed, and list the members again",
            ),
            Self::Unknown { node } => ErrorMessage::new(
                format!("there is no member {node}"),
                "list the members, and name one of them",
            ),
            Self::Already { node } => ErrorMessage::new(
                format!("member {node} already exists"),
                "replace it, or choose another id",
            ),
            Self::Nothing { node, standing } => ErrorMessage::new(
                format!("member {node} is a {} already", standing.name()),
                "there is nothing to change",
            ),
            Self::Fixed { node } => ErrorMessage::new(
                format!(
                    "the key and the storage kind of member {node} cannot change within one \
                     incarnation"
                ),
                "start it on an empty directory, and replace it with the new incarnation",
            ),
            Self::LastVoter { node } => ErrorMessage::new(
                format!("member {node} is the last voter"),
                "promote another one first",
            ),
            Self::NoQuorum { reached, voters, missing } => no_quorum(*reached, *voters, missing),
            Self::MemoryMajority { memory, voters } => ErrorMessage::new(
                format!("that would make {memory} of {voters} voters keep nothing over a restart"),
                "give one of them a disk, or allow a majority in memory",
            ),
            Self::Behind { node } => ErrorMessage::new(
                format!("member {node} has not caught up, and cannot vote yet"),
                "check its disk, and wait until it is close to the leader's log",
            ),
            Self::NotThere { node } => ErrorMessage::new(
                format!("no new incarnation of member {node} is connected"),
                "a member that is readmitted already needs only time; one that has lost its data \
                 must run on an empty directory and connect, or else specify its new incarnation",
            ),
            Self::Contradiction { why } => contradiction_message(why),
            Self::NoVoter { node, standing } => ErrorMessage::new(
                format!("member {node} is a {} and cannot lead", standing.name()),
                "promote it first",
            ),
            Self::Alone { node } => ErrorMessage::new(
                format!("member {node} leads, and no other voter can"),
                "add or start one first",
            ),
            Self::NotTakenOver { to } => ErrorMessage::new(
                format!("member {to} did not take over"),
                "check that it is up, has caught up and has a working disk, and try again",
            ),
            Self::Witness { node } => ErrorMessage::new(
                format!("member {node} is the witness and cannot lead"),
                "name a voter that stores the data",
            ),
            Self::KindFixed { node } => ErrorMessage::new(
                format!("a replacement cannot change whether member {node} is a witness"),
                "remove the member, and add it again with empty storage",
            ),
        }
    }
}

/// The error of a membership change or a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The leader refused the request, and nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The request failed. After [`Error::Unknown`], the change may still take effect, so list the
    /// members before retrying.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// A member's request to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaderRequest {
    Change {
        change: Change,
        /// The index that the current configuration must have for the change to apply.
        expect: u64,
        allow: Vec<Risk>,
        attempt: Attempt,
    },
    /// Transfers leadership to `to`, or to the preferred up-to-date voter if `to` is `None`.
    Transfer { to: Option<u64> },
}

/// Whether a request is a first attempt, or a retry of an attempt that may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attempt {
    First,
    Retry,
}

/// The leader's response to a `LeaderRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaderResponse {
    /// The change is committed at this index.
    Changed { index: u64 },
    /// Leadership is being transferred.
    Transferring { from: u64, to: u64 },
    /// The request was refused, and will never take effect.
    Refused(Refusal),
    /// The request was not started, and can be retried.
    NotStarted,
    /// The request may or may not take effect.
    OutcomeUnknown,
}

impl Members {
    /// Removes the witness, for a survey of the members' states, versions or limits.
    pub(crate) fn without_witness(mut self) -> Self {
        self.members.retain(|member| !member.is_witness());
        self
    }
}

impl Change {
    /// The id of the member that this change affects.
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

    /// Converts the new member into an entry for a Raft configuration of the given epoch.
    pub(crate) fn to_raft_member(&self, epoch: Epoch) -> raft::Member {
        let info = MemberInfo { epoch: epoch.0, ..self.info() };
        raft::Member { id: self.id(), info: info.encode() }
    }
}

fn no_quorum(reached: usize, voters: usize, missing: &[u64]) -> ErrorMessage {
    ErrorMessage::new(
        format!(
            "that would leave {reached} of {voters} voters reachable and able to store entries, \
             which is not a majority"
        ),
        format!(
            "start, repair or remove the other voters ({missing:?}) first, or force the change"
        ),
    )
}

/// Builds the message of [`Refusal::Contradiction`]. The leader sends its problem and hint as one
/// string, `why`, because that variant's wire format has no second field.
fn contradiction_message(why: &str) -> ErrorMessage {
    let detail = |problem| format!("the member list would be inconsistent: {problem}");
    match why.split_once("; ") {
        Some((problem, hint)) => ErrorMessage::new(detail(problem), hint),
        None => ErrorMessage::without_hint(detail(why)),
    }
}

impl Member {
    /// Whether the member is the [witness](topology::Member::witness).
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        matches!(MemberKind::decode(self.weight), MemberKind::Witness)
    }

    /// Returns the member's properties as they are stored in a configuration entry, such as its
    /// address and its network (island). The cluster's epoch, which identifies a restore or a
    /// recovery, is not a property of the member, so it is left at 0.
    pub(crate) fn info(&self) -> MemberInfo {
        MemberInfo {
            address: self.address.clone(),
            island: self.island.clone(),
            key: self.key,
            relay: self.relay,
            kind: MemberKind::decode(self.weight),
            storage: self.storage,
            epoch: 0,
        }
    }
}

impl MemberRole {
    /// The name of the role in messages.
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

impl From<raft::MemberRole> for MemberRole {
    fn from(role: raft::MemberRole) -> Self {
        match role {
            raft::MemberRole::Voter => Self::Voter,
            raft::MemberRole::Incoming => Self::Incoming,
            raft::MemberRole::Outgoing => Self::Outgoing,
            raft::MemberRole::Demoted => Self::Demoted,
            raft::MemberRole::Learner => Self::Learner,
            raft::MemberRole::Joining => Self::Joining,
        }
    }
}

impl From<Durability> for StorageKind {
    fn from(durability: Durability) -> Self {
        match durability {
            Durability::ForGood => Self::Disk,
            Durability::AsLongAsTheProcess => Self::Memory,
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
        let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| is_hex);
        let invalid = || format!("`{text}` is not an incarnation; expected 16 hexadecimal digits");
        number.map(Self).ok_or_else(invalid)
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

#[cfg(test)]
mod tests {
    use super::Refusal;

    #[test]
    fn contradiction_keeps_leaders_hint() {
        let refusal = Refusal::Contradiction { why: "address is taken; choose another".into() };
        assert_eq!(refusal.detail(), "the member list would be inconsistent: address is taken");
        assert_eq!(refusal.hint().as_deref(), Some("choose another"));
    }
}
