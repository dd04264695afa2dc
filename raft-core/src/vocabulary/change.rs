//! The steps of a membership change, and the configuration that results from them (thesis §4).

use crate::mutation::bug;
use crate::vocabulary::{Configuration, Index, Leave, Member, MemberRole, NodeId};
use alloc::collections::BTreeMap;
use core::fmt;

/// The minimum number of data voters beside a voting witness.
const DATA_VOTERS_MIN: usize = 2;

/// One step of a membership change. The steps of a change are applied in order and take effect
/// together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Adds a voter, or promotes a learner to a voter.
    Voter(Member),
    /// Adds a learner, or demotes a voter to a learner. A new incarnation of a member replaces the
    /// old incarnation.
    Learner(Member),
    /// Adds a learner that becomes a voter once it has caught up.
    Joining(Member),
    /// Removes a member.
    Remove(NodeId),
}

/// The reason why a membership change was refused. The configuration is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ChangeError {
    /// This member is not the leader.
    NotLeader,
    /// Another change is not committed yet.
    Pending,
    /// The leader has not committed an entry of its own term yet. The caller can retry immediately.
    TooEarly,
    /// A leadership transfer is in progress. Retry on the next leader.
    HandingOver,
    /// The leader's disk is full. Retry on the next leader, or free disk space.
    DiskFull,
    /// The configuration is not the expected one. The value is the index of the current
    /// configuration entry.
    Moved(Index),
    /// The configuration is joint, and the leader must leave it first.
    Joint,
    /// The configuration is not joint, so there is nothing to leave.
    NotJoint,
    /// The new configuration would have no voters, or only the witness.
    NoVoters,
    /// A node id is 0, but node ids start at 1.
    NodeZero,
    /// There would be more than [`Configuration::MEMBERS_MAX`] members.
    TooMany,
    /// The `info` of this member is longer than [`Configuration::INFO_BYTES_MAX`].
    TooLong(NodeId),
    /// The change would have no effect.
    Nothing,
    /// A new incarnation of this voter would vote immediately. Add the new incarnation as a learner
    /// first, in a separate change.
    Replaced(NodeId),
    /// This member lags too far to become a voter, and must first catch up as a learner.
    Behind(NodeId),
    /// This member is already the witness, and a cluster has at most one.
    SecondWitness(NodeId),
    /// This member holds data, and so cannot become the witness.
    DataMember(NodeId),
    /// A voting witness would have fewer than two data voters beside it.
    TooFewDataVoters,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The leader can't accept a change now.
            Self::NotLeader => {
                write!(f, "this member is not the leader; send the request to the leader")
            }
            Self::Pending => write!(f, "another change is in progress; wait until it is committed"),
            Self::TooEarly => write!(f, "the leader has only just been elected; try again"),
            Self::DiskFull => {
                write!(f, "the leader's disk is full; retry on the next leader, or free disk space")
            }
            Self::HandingOver => {
                write!(f, "a leadership transfer is in progress; retry on the next leader")
            }

            // The request does not fit the current configuration.
            Self::Moved(index) => {
                write!(f, "the configuration was changed at index {index}; read it again")
            }
            Self::Joint => {
                write!(f, "the configuration is joint; leave the joint configuration first")
            }
            Self::NotJoint => {
                write!(f, "the configuration is not joint; there is nothing to leave")
            }

            // The result would be invalid.
            Self::NoVoters => write!(f, "no voters would remain; keep at least one voter"),
            Self::NodeZero => write!(f, "member id 0 is reserved; choose an id from 1"),
            Self::TooMany => write!(f, "more than {} members", Configuration::MEMBERS_MAX),
            Self::TooLong(node) => write!(
                f,
                "the info of member {node} exceeds {} bytes; shorten it",
                Configuration::INFO_BYTES_MAX
            ),
            Self::Nothing => write!(f, "nothing would change"),
            Self::Replaced(node) => write!(
                f,
                "member {node} is a voter with another incarnation; add the new incarnation \
                 as a learner, in a separate change"
            ),
            Self::Behind(node) => write!(
                f,
                "member {node} has not caught up; make it a learner, and wait until it has"
            ),
            // The rules for a witness.
            Self::SecondWitness(node) => {
                write!(f, "member {node} is the witness, and only one is allowed; remove it first")
            }
            Self::DataMember(node) => write!(
                f,
                "member {node} holds data; remove it, and add the witness with an empty disk"
            ),
            Self::TooFewDataVoters => write!(
                f,
                "a witness needs {DATA_VOTERS_MIN} data voters; add a data voter or demote the \
                 witness first"
            ),
        }
    }
}

impl core::error::Error for ChangeError {}

impl Configuration {
    /// Returns the configuration that results from applying `steps`. If the steps add, remove or
    /// demote more than one voter, the result is a joint configuration, which ends as specified by
    /// `leave`.
    ///
    /// # Errors
    /// Fails if this configuration is joint, the steps change nothing, or the result would be
    /// invalid.
    pub fn change(&self, steps: &[Step], leave: Leave) -> Result<Self, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::Joint);
        }

        let target = self.apply_steps(steps);
        if target == self.members {
            return Err(ChangeError::Nothing);
        }
        if target.contains_key(&NodeId(0)) {
            return Err(ChangeError::NodeZero);
        }
        if target.len() > Self::MEMBERS_MAX {
            return Err(ChangeError::TooMany);
        }
        let is_too_long = |(member, _): &&(Member, MemberRole)| !member.is_within_limits();
        if let Some((member, _)) = target.values().find(is_too_long) {
            return Err(ChangeError::TooLong(member.id.node));
        }

        let target = self.with_members(target, Leave::Automatic);
        target.check_data_voters()?;

        // If only one voter changes, every old majority overlaps every new one (thesis §4.1).
        if self.count_changed_voters(&target)? <= 1 {
            return Ok(target);
        }
        self.joint_with(target.members, leave)
    }

    /// Counts the voters that `target` adds or removes. Fails if a voter keeps its node id but
    /// changes its incarnation (a new disk), because it must first rejoin as a learner.
    fn count_changed_voters(&self, target: &Self) -> Result<usize, ChangeError> {
        let voter_id = |members: &MemberMap, node| {
            members
                .get(node)
                .filter(|(_, member_role)| *member_role == MemberRole::Voter)
                .map(|(member, _)| member.id)
        };
        let added_nodes = target.members.keys().filter(|node| !self.members.contains_key(node));
        let all_nodes = self.members.keys().chain(added_nodes);

        let mut changed_voters = 0;
        for node in all_nodes {
            match (voter_id(&self.members, node), voter_id(&target.members, node)) {
                (Some(before), Some(after)) if before != after => {
                    return Err(ChangeError::Replaced(*node));
                }
                (before, after) if before != after => changed_voters += 1,
                _ => {}
            }
        }
        Ok(changed_voters)
    }

    /// Returns the configuration in which `member` is the witness, with the role
    /// [`Joining`](MemberRole::Joining).
    ///
    /// # Errors
    /// Fails like [`change`](Self::change), and if another member is the witness, a data member has
    /// the same node id, or there are fewer than two data voters.
    pub fn add_witness(&self, member: Member) -> Result<Self, ChangeError> {
        let node = member.id.node;
        match self.witness {
            Some(other) if other != node => return Err(ChangeError::SecondWitness(other)),
            None if self.members.contains_key(&node) => return Err(ChangeError::DataMember(node)),
            _ => {}
        }

        let next = self.change(&[Step::Joining(member)], Leave::Automatic)?.with_witness(node);
        next.check_data_voters()?;
        Ok(next)
    }

    /// Checks that a configuration that is not joint has a data voter, and a second one if the
    /// witness votes. Joining members count as voters for the second rule, so that one of two data
    /// voters can be replaced.
    pub(crate) fn check_data_voters(&self) -> Result<(), ChangeError> {
        if self.data_voters().next().is_none() {
            return Err(ChangeError::NoVoters);
        }

        let will_vote = |node: &&NodeId| {
            matches!(self.members.get(*node), Some((_, MemberRole::Voter | MemberRole::Joining)))
        };
        let has_voting_witness = self.witness.as_ref().filter(will_vote).is_some();
        if has_voting_witness && self.members.keys().filter(will_vote).count() <= DATA_VOTERS_MIN {
            return Err(ChangeError::TooFewDataVoters);
        }
        Ok(())
    }

    /// Returns the configuration that follows this joint configuration.
    ///
    /// # Errors
    /// Fails if this configuration is not joint.
    pub fn after_leaving_joint(&self) -> Result<Self, ChangeError> {
        if !self.is_joint() {
            return Err(ChangeError::NotJoint);
        }

        let mut members = self.members.clone();
        members.retain(|_, (_, role)| *role != MemberRole::Outgoing);
        for (_, role) in members.values_mut() {
            match role {
                MemberRole::Incoming => *role = MemberRole::Voter,
                MemberRole::Demoted => *role = MemberRole::Learner,
                _ => {}
            }
        }

        Ok(self.with_members(members, Leave::Automatic))
    }

    /// Returns a configuration of `members`, which keeps this configuration's witness unless the
    /// witness is removed.
    fn with_members(&self, members: MemberMap, leave: Leave) -> Self {
        let mut witness = self.witness.filter(|node| members.contains_key(node));
        bug!(ChangeForgetsWitness => witness = None);
        Self { members, leave, witness }
    }

    /// Returns the members and roles after applying `steps`, without validation.
    fn apply_steps(&self, steps: &[Step]) -> MemberMap {
        let mut members = self.members.clone();
        for step in steps {
            let (member, role) = match step {
                Step::Voter(member) => (member, MemberRole::Voter),
                Step::Learner(member) => (member, MemberRole::Learner),
                Step::Joining(member) => (member, MemberRole::Joining),
                Step::Remove(node) => {
                    members.remove(node);
                    continue;
                }
            };
            members.insert(member.id.node, (member.clone(), role));
        }
        members
    }

    /// Returns the joint configuration for the transition from this configuration to `target`. New
    /// voters become `Incoming`, removed voters `Outgoing`, and voters that turn into learners
    /// `Demoted`. Fails if `target` replaces a voter with another incarnation.
    fn joint_with(&self, target: MemberMap, leave: Leave) -> Result<Self, ChangeError> {
        let mut members = target;

        // Added voters vote only in the new half.
        for (node, (_, role)) in &mut members {
            let was_voter = self
                .members
                .get(node)
                .is_some_and(|(_, member_role)| *member_role == MemberRole::Voter);
            if *role == MemberRole::Voter && !was_voter {
                *role = MemberRole::Incoming;
            }
        }

        // Removed and demoted voters still vote in the old half.
        for (node, (old, role)) in &self.members {
            if *role != MemberRole::Voter {
                continue;
            }
            match members.get_mut(node) {
                None => {
                    members.insert(*node, (old.clone(), MemberRole::Outgoing));
                }
                Some((new, _)) if new.id != old.id => return Err(ChangeError::Replaced(*node)),
                Some((_, role)) if *role != MemberRole::Voter => {
                    *role = MemberRole::Demoted;
                }
                Some(_) => {}
            }
        }

        Ok(self.with_members(members, leave))
    }
}

type MemberMap = BTreeMap<NodeId, (Member, MemberRole)>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vocabulary::{Incarnation, MemberId};
    use alloc::string::{String, ToString};
    use alloc::vec::Vec;
    use bytes::Bytes;

    fn member(node: u64) -> Member {
        Member { id: MemberId::new(NodeId(node), Incarnation(node)), info: Bytes::new() }
    }

    fn new_incarnation(node: u64) -> Member {
        Member { id: MemberId::new(NodeId(node), Incarnation(99)), info: Bytes::new() }
    }

    fn with_oversized_info(node: u64) -> Member {
        let info = alloc::vec![0; Configuration::INFO_BYTES_MAX + 1].into();
        Member { info, ..member(node) }
    }

    fn describe(configuration: &Configuration) -> String {
        let describe_member = |(member, role): &(Member, MemberRole)| {
            let letter = match role {
                MemberRole::Voter => "",
                MemberRole::Incoming => "+",
                MemberRole::Outgoing => "-",
                MemberRole::Demoted => "v",
                MemberRole::Learner => "l",
                MemberRole::Joining => "j",
            };
            alloc::format!("{}{letter}", member.id.node)
        };
        configuration.members().map(describe_member).collect::<Vec<_>>().join(" ")
    }

    fn three_voters() -> Configuration {
        Configuration::new((1..=3).map(member))
    }

    #[test]
    fn single_voter_change_is_not_joint() {
        for (step, expected) in [
            (Step::Voter(member(4)), "1 2 3 4"),
            (Step::Learner(member(4)), "1 2 3 4l"),
            (Step::Joining(member(4)), "1 2 3 4j"),
            (Step::Remove(NodeId(1)), "2 3"),
            (Step::Learner(member(2)), "1 2l 3"),
            (Step::Learner(new_incarnation(3)), "1 2 3l"),
        ] {
            let changed = three_voters().change(&[step], Leave::Automatic).unwrap();
            assert_eq!((describe(&changed).as_str(), changed.is_joint()), (expected, false));
        }
    }

    #[test]
    fn multi_voter_change_is_joint() {
        let steps = [Step::Voter(member(4)), Step::Remove(NodeId(1)), Step::Learner(member(2))];
        let joint = three_voters().change(&steps, Leave::Asked).unwrap();
        assert_eq!(describe(&joint), "1- 2v 3 4+");
        assert_eq!(joint.old_voters().map(|n| n.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(joint.new_voters().map(|n| n.0).collect::<Vec<_>>(), [3, 4]);
        assert_eq!(joint.change(&[Step::Voter(member(5))], Leave::Asked), Err(ChangeError::Joint));
        assert_eq!(describe(&joint.after_leaving_joint().unwrap()), "2l 3 4");
    }

    #[test]
    fn invalid_changes_are_refused() {
        let all = [1, 2, 3].map(|node| Step::Remove(NodeId(node)));
        for (steps, expected) in [
            (&all[..], ChangeError::NoVoters),
            (&[], ChangeError::Nothing),
            (&[Step::Voter(member(1))], ChangeError::Nothing),
            (&[Step::Remove(NodeId(9))], ChangeError::Nothing),
            (&[Step::Voter(new_incarnation(3))], ChangeError::Replaced(NodeId(3))),
            (&[Step::Learner(with_oversized_info(4))], ChangeError::TooLong(NodeId(4))),
            (
                &[Step::Learner(new_incarnation(3)), Step::Voter(member(4))],
                ChangeError::Replaced(NodeId(3)),
            ),
        ] {
            assert_eq!(three_voters().change(steps, Leave::Automatic), Err(expected), "{steps:?}");
        }
        let largest = Configuration::new((1..=255).map(member));
        let one_more = [Step::Learner(member(256))];
        assert_eq!(largest.change(&one_more, Leave::Automatic), Err(ChangeError::TooMany));
        let one_less = Configuration::new((1..=254).map(member));
        assert!(one_less.change(&one_more, Leave::Automatic).is_ok());
        assert_eq!(three_voters().after_leaving_joint(), Err(ChangeError::NotJoint));
        assert!(ChangeError::Moved(Index(7)).to_string().contains("index 7"));
    }
}
