//! The cluster membership, [`Configuration`], and its encoding in log entries and snapshots.
//!
//! ```text
//!  0        1        2            4
//! ┌────────┬────────┬────────────┬───────────────────────────────────────────────┐
//! │version │ leave  │ members    │ members × { id u64, incarnation u64,          │
//! │ u8 = 1 │ u8 0,1 │ u16        │   role u8, info length u32, info bytes }       │
//! └────────┴────────┴────────────┴───────────────────────────────────────────────┘
//! ```
//! All numbers are little-endian, and members are ordered by id. A configuration with a witness
//! has version 2, in which the witness's id (u64) follows the last member.

#[cfg(doc)]
use crate::Entry;
use crate::mutation::bug;
use crate::vocabulary::{Incarnation, MemberId, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};
use core::fmt;

/// The members of a cluster and their roles, ordered by node id.
///
/// A configuration is *joint* (paper §6) while some member votes among only the old voters or only
/// the new voters. Elections and commits then need a majority of both voter sets, which are called
/// the old half and the new half.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Configuration {
    pub(crate) members: BTreeMap<NodeId, (Member, MemberRole)>,
    pub(crate) leave: Leave,
    /// The witness, which is one of `members`.
    pub(crate) witness: Option<NodeId>,
}

/// One member of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// The member's node id and incarnation.
    pub id: MemberId,
    /// Opaque data for the driver, such as the member's address, location and public key. The core
    /// never reads this field.
    pub info: Bytes,
}

/// The role of a member in a [`Configuration`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberRole {
    /// A voter. In a joint configuration, the member votes in both halves.
    Voter,
    /// A voter that is being added. Votes only in the new half of a joint configuration.
    Incoming,
    /// A voter that is being removed. Votes only in the old half of a joint configuration.
    Outgoing,
    /// A voter that is becoming a learner. Votes only in the old half of a joint configuration.
    Demoted,
    /// A learner, which receives the log but does not vote.
    Learner,
    /// A learner that the leader promotes to a voter once it has caught up.
    Joining,
}

/// Determines when the leader leaves a joint configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Leave {
    /// The leader leaves the joint configuration as soon as the configuration is committed.
    #[default]
    Automatic,
    /// The leader waits for [`Input::LeaveJoint`](crate::Input::LeaveJoint).
    Asked,
}

/// The reason why a [`Configuration`] cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigurationError {
    /// The format version is not supported by this build.
    Version(u8),
    /// The encoding is truncated, has trailing bytes, or is inconsistent.
    Malformed,
}

impl fmt::Display for ConfigurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => {
                write!(f, "configuration of format version {version}, this build reads 1 and 2")
            }
            Self::Malformed => write!(f, "malformed configuration"),
        }
    }
}

impl core::error::Error for ConfigurationError {}

impl Member {
    /// Whether the member's `info` is within the size limit.
    pub(crate) fn is_within_limits(&self) -> bool {
        self.info.len() <= Configuration::INFO_BYTES_MAX
    }
}

impl MemberRole {
    const ALL: [Self; 6] =
        [Self::Voter, Self::Incoming, Self::Outgoing, Self::Demoted, Self::Learner, Self::Joining];

    /// Whether a member with this role votes in the new half of a joint configuration. Outside a
    /// joint configuration, whether the member votes at all.
    #[must_use]
    pub fn is_new_voter(self) -> bool {
        bug!(LearnerCounts => if self == Self::Learner { return true });
        matches!(self, Self::Voter | Self::Incoming)
    }

    /// Whether a member with this role votes in the old half of a joint configuration. Outside a
    /// joint configuration, whether the member votes at all.
    #[must_use]
    pub fn is_old_voter(self) -> bool {
        bug!(LearnerCounts => if self == Self::Learner { return true });
        matches!(self, Self::Voter | Self::Outgoing | Self::Demoted)
    }

    /// Returns the code that represents this role in an encoded configuration.
    const fn code(self) -> u8 {
        match self {
            Self::Voter => 0,
            Self::Incoming => 1,
            Self::Outgoing => 2,
            Self::Demoted => 3,
            Self::Learner => 4,
            Self::Joining => 5,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.code() == code)
    }
}

impl Configuration {
    /// The maximum number of members in a configuration.
    pub const MEMBERS_MAX: usize = 255;
    /// The maximum size in bytes of a member's `info`.
    pub const INFO_BYTES_MAX: usize = 4096;
    const VERSION: u8 = 1;
    const VERSION_WITH_WITNESS: u8 = 2;

    /// Creates a configuration of voters. Of two members with the same node id, the later one wins.
    pub fn new(voters: impl IntoIterator<Item = Member>) -> Self {
        Self::with_roles(voters.into_iter().map(|member| (member, MemberRole::Voter)))
    }

    /// Creates a configuration of members with the specified roles. A joint configuration uses
    /// [`Leave::Automatic`]. Of two members with the same node id, the later one wins.
    pub fn with_roles(members: impl IntoIterator<Item = (Member, MemberRole)>) -> Self {
        let by_id = |(member, role): (Member, MemberRole)| (member.id.node, (member, role));
        Self { members: members.into_iter().map(by_id).collect(), ..Self::default() }
    }

    /// All members, ordered by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &(Member, MemberRole)> {
        self.members.values()
    }

    /// All members that vote in either half, ordered by id.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        let voters =
            self.members.values().filter(|(_, role)| role.is_new_voter() || role.is_old_voter());
        voters.map(|(member, _)| member)
    }

    /// Returns the node ids of the new voters, ascending. Outside a joint configuration, these are
    /// all voters.
    pub fn new_voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.node_ids(MemberRole::is_new_voter)
    }

    /// Returns the node ids of the old voters, ascending. Outside a joint configuration, these are
    /// all voters.
    pub fn old_voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.node_ids(MemberRole::is_old_voter)
    }

    fn node_ids(&self, predicate: fn(MemberRole) -> bool) -> impl Iterator<Item = NodeId> + '_ {
        let selected = self.members.iter().filter(move |(_, (_, role))| predicate(*role));
        selected.map(|(node, _)| *node)
    }

    /// Whether the configuration is joint, so that decisions need two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.members.values().any(|(_, role)| role.is_new_voter() != role.is_old_voter())
    }

    /// Returns when the leader leaves this configuration, if the configuration is joint.
    #[must_use]
    pub const fn leave(&self) -> Leave {
        self.leave
    }

    /// Returns the member with this node id, regardless of its incarnation.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node).map(|(member, _)| member)
    }

    /// Returns the role of the member with this node id and incarnation.
    #[must_use]
    pub fn role(&self, id: MemberId) -> Option<MemberRole> {
        let (member, role) = self.members.get(&id.node)?;
        (member.id == id).then_some(*role)
    }

    /// Whether the member with this node id and incarnation votes in either half.
    #[must_use]
    pub fn is_voter(&self, id: MemberId) -> bool {
        self.role(id).is_some_and(|role| role.is_new_voter() || role.is_old_voter())
    }

    /// Whether the configuration has a member with this node id and incarnation.
    #[must_use]
    pub fn contains(&self, id: MemberId) -> bool {
        self.role(id).is_some()
    }

    /// Whether the configuration has no members. An empty configuration can neither elect a leader
    /// nor commit entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Makes the member `node` the witness of an initial configuration. Has no effect if there is
    /// no such member. At least one other member must be a voter.
    ///
    /// The driver has these duties:
    ///
    /// - Apply [`Entry::without_command`] to each [`Outbound::Entries`](crate::Outbound::Entries)
    ///   for the witness, before the core handles further inputs.
    /// - Send the witness snapshots without data.
    /// - Pass no proposals or reads to a witness. Until its log holds its configuration, the
    ///   witness would forward them, and the leader would drop them.
    /// - Never use a witness's disk for a data member, nor the reverse. The core does not remember
    ///   removed members.
    #[must_use]
    pub fn with_witness(mut self, node: NodeId) -> Self {
        if self.members.contains_key(&node) {
            self.witness = Some(node);
        }
        self
    }

    /// Returns the witness, which may have any role. A member stays the witness until its node id
    /// is removed, even if it gets a new incarnation.
    #[must_use]
    pub fn witness(&self) -> Option<MemberId> {
        self.member(self.witness?).map(|member| member.id)
    }

    /// Whether the member with this node id and incarnation is the witness.
    #[must_use]
    pub fn is_witness(&self, id: MemberId) -> bool {
        self.witness == Some(id.node) && self.contains(id)
    }

    /// Returns the node ids of the [new voters](Self::new_voters) other than the witness. Only
    /// these members can be the target of a leadership transfer.
    pub fn data_voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.new_voters().filter(|node| self.witness != Some(*node))
    }

    /// Encodes the configuration: the format version, a flag that is 1 if a joint configuration
    /// ends only on request (`Leave::Asked`), the member count, each member with its role and its
    /// opaque `info` bytes, and the witness, if any.
    ///
    /// # Panics
    /// Panics with more than [`Self::MEMBERS_MAX`] members, or with an `info` longer than
    /// [`Self::INFO_BYTES_MAX`]. The core checks both limits for membership changes and for
    /// received configurations.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        assert!(self.members.len() <= Self::MEMBERS_MAX, "too many members");

        let mut bytes = Vec::new();
        bytes.put_u8(self.witness.map_or(Self::VERSION, |_| Self::VERSION_WITH_WITNESS));
        bytes.put_u8(u8::from(self.leave == Leave::Asked));
        bytes.put_u16_le(u16::try_from(self.members.len()).expect("bounded above"));

        for (member, role) in self.members.values() {
            assert!(member.info.len() <= Self::INFO_BYTES_MAX, "member info too long");
            bytes.put_u64_le(member.id.node.0);
            bytes.put_u64_le(member.id.incarnation.0);
            bytes.put_u8(role.code());
            bytes.put_u32_le(u32::try_from(member.info.len()).expect("bounded above"));
            bytes.put_slice(&member.info);
        }

        if let Some(witness) = self.witness {
            bytes.put_u64_le(witness.0);
        }
        bytes.into()
    }

    /// Decodes a configuration.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or have an unsupported format version.
    pub fn decode(mut bytes: Bytes) -> Result<Self, ConfigurationError> {
        use ConfigurationError::{Malformed, Version};

        let version = bytes.try_get_u8().map_err(|_| Malformed)?;
        if version != Self::VERSION && version != Self::VERSION_WITH_WITNESS {
            return Err(Version(version));
        }

        // Whether a joint configuration ends automatically or only on request.
        let leave = match bytes.try_get_u8() {
            Ok(0) => Leave::Automatic,
            Ok(1) => Leave::Asked,
            _ => return Err(Malformed),
        };

        let count = usize::from(bytes.try_get_u16_le().map_err(|_| Malformed)?);
        if count > Self::MEMBERS_MAX {
            return Err(Malformed);
        }
        let mut members = BTreeMap::new();
        for _ in 0..count {
            let (member, role) = decode_member(&mut bytes).ok_or(Malformed)?;
            let node = member.id.node;

            // Node ids must be strictly ascending.
            if members.last_key_value().is_some_and(|(last, _)| *last >= node) {
                return Err(Malformed);
            }
            members.insert(node, (member, role));
        }

        let witness = match version {
            Self::VERSION => None,
            _ => Some(NodeId(bytes.try_get_u64_le().map_err(|_| Malformed)?)),
        };

        let configuration = Self { members, leave, witness };
        let is_valid = bytes.is_empty() && configuration.is_well_formed();
        if is_valid { Ok(configuration) } else { Err(Malformed) }
    }

    /// Whether the number of members and the size of each `info` are within the limits of the
    /// encoding.
    pub(crate) fn is_within_limits(&self) -> bool {
        let is_valid = |(member, _): &(Member, MemberRole)| member.is_within_limits();
        self.members.len() <= Self::MEMBERS_MAX && self.members.values().all(is_valid)
    }

    /// Whether both the old and the new voter set have a data voter, and the witness is a member.
    /// A configuration without any members is also well formed.
    pub(crate) fn is_well_formed(&self) -> bool {
        let has_data = |node| self.witness != Some(node);
        let has_both_halves = self.new_voters().any(has_data) && self.old_voters().any(has_data);
        (self.is_empty() || has_both_halves)
            && self.witness.is_none_or(|node| self.members.contains_key(&node))
    }
}

/// Decodes one member and its role from the front of `bytes`. Returns `None` if the encoding is
/// truncated or invalid.
fn decode_member(bytes: &mut Bytes) -> Option<(Member, MemberRole)> {
    let node = NodeId(bytes.try_get_u64_le().ok()?);
    let incarnation = Incarnation(bytes.try_get_u64_le().ok()?);
    let role = MemberRole::from_code(bytes.try_get_u8().ok()?)?;

    let length = usize::try_from(bytes.try_get_u32_le().ok()?).ok()?;
    if length > Configuration::INFO_BYTES_MAX || length > bytes.remaining() {
        return None;
    }
    let info = bytes.split_to(length);
    Some((Member { id: MemberId::new(node, incarnation), info }, role))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn member() -> impl Strategy<Value = (Member, MemberRole)> {
        let info = proptest::collection::vec(any::<u8>(), 0..64);
        (any::<u64>(), any::<u64>(), 0..6_usize, info).prop_map(
            |(node, incarnation, role, info)| {
                let id = MemberId::new(NodeId(node), Incarnation(incarnation));
                (Member { id, info: info.into() }, MemberRole::ALL[role])
            },
        )
    }

    proptest! {
        #[test]
        fn decode_accepts_only_well_formed(
            members in proptest::collection::vec(member(), 0..9),
            is_explicit in any::<bool>(),
        ) {
            let leave = if is_explicit { Leave::Asked } else { Leave::Automatic };
            let configuration = Configuration { leave, ..Configuration::with_roles(members) };
            let decoded = Configuration::decode(configuration.encode());
            if configuration.is_well_formed() {
                prop_assert_eq!(decoded, Ok(configuration));
            } else {
                prop_assert_eq!(decoded, Err(ConfigurationError::Malformed));
            }
        }

        #[test]
        fn decode_arbitrary_bytes_is_canonical(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            if let Ok(configuration) = Configuration::decode(bytes.clone().into()) {
                prop_assert_eq!(configuration.encode(), Bytes::from(bytes));
            }
        }
    }

    fn configuration_with(roles: &[MemberRole], info_bytes: usize) -> Configuration {
        let member = |(node, role): (u64, &MemberRole)| {
            let id = MemberId::new(NodeId(node), Incarnation(1));
            (Member { id, info: std::vec![0; info_bytes].into() }, *role)
        };
        Configuration::with_roles((1..).zip(roles).map(member))
    }

    #[test]
    fn decode_requires_voter_in_both_halves() {
        use MemberRole::{Demoted, Incoming, Joining, Learner, Outgoing, Voter};
        for (roles, is_valid) in [
            (&[Voter][..], true),
            (&[Incoming, Outgoing], true),
            (&[Incoming, Demoted], true),
            (&[], true),
            (&[Incoming], false),
            (&[Outgoing], false),
            (&[Demoted, Learner], false),
            (&[Learner, Joining], false),
        ] {
            let decoded = Configuration::decode(configuration_with(roles, 0).encode());
            assert_eq!(decoded.is_ok(), is_valid, "{roles:?}");
        }
    }

    #[test]
    fn voters_include_both_halves() {
        use MemberRole::{Demoted, Incoming, Joining, Learner, Outgoing, Voter};
        let joint = configuration_with(&[Voter, Incoming, Outgoing, Demoted, Learner, Joining], 0);
        let id = |node| MemberId::new(NodeId(node), Incarnation(1));
        assert_eq!(joint.voters().map(|member| member.id.node.0).collect::<Vec<_>>(), [1, 2, 3, 4]);
        let voters = (1..=6).filter(|node| joint.is_voter(id(*node)));
        assert_eq!(voters.collect::<Vec<_>>(), [1, 2, 3, 4]);
        assert_eq!(joint.member(NodeId(5)).map(|member| member.id), Some(id(5)));
        assert_eq!(joint.member(NodeId(7)), None);
        assert!(!joint.is_voter(MemberId::new(NodeId(1), Incarnation(2))), "different incarnation");
    }

    #[test]
    fn decode_enforces_size_limits() {
        let largest = configuration_with(&[MemberRole::Voter; Configuration::MEMBERS_MAX], 0);
        assert_eq!(Configuration::decode(largest.encode()), Ok(largest.clone()));
        let mut too_many = largest.encode().to_vec();
        too_many[2..4].copy_from_slice(&256_u16.to_le_bytes());
        too_many.extend([&256_u64.to_le_bytes()[..], &[0; 8 + 1 + 4]].concat());
        assert_eq!(Configuration::decode(too_many.into()), Err(ConfigurationError::Malformed));

        let longest = configuration_with(&[MemberRole::Voter], Configuration::INFO_BYTES_MAX);
        assert_eq!(Configuration::decode(longest.encode()), Ok(longest.clone()));
        let mut too_long = longest.encode().to_vec();
        too_long[21..25].copy_from_slice(&4097_u32.to_le_bytes());
        too_long.push(0);
        assert_eq!(Configuration::decode(too_long.into()), Err(ConfigurationError::Malformed));
    }

    #[test]
    fn decode_reports_unknown_version() {
        assert_eq!(
            Configuration::decode(Bytes::from_static(&[3, 0, 0, 0])),
            Err(ConfigurationError::Version(3))
        );
        let message = std::string::ToString::to_string(&ConfigurationError::Version(3));
        assert_eq!(message, "configuration of format version 3, this build reads 1 and 2");
    }
}
