//! Membership changes (paper §6; thesis §4). [`Membership`] holds the configurations in the log,
//! and a leader appends the next configuration. A configuration takes effect as soon as it is
//! *appended*. If its entry is truncated, the previous configuration takes effect again.
//! [`Configuration::change`] uses joint consensus whenever more than one voter changes (thesis
//! §4.1, §4.3).

use crate::extensions::witness::DATA_VOTERS_MIN;
use crate::mutation::bug;
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::snapshot::SnapshotMeta;
use crate::vocabulary::configuration::{Configuration, Leave, Member, MemberRole};
use crate::vocabulary::types::{Entry, EntryId, EntryKind, Index, LogTime, MemberId, NodeId, Term};
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

/// The configurations in the log, each with the index of its entry. Invariants: the list is never
/// empty, indexes ascend, and the first configuration is in effect at the log's start.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Membership {
    configurations: Vec<(Index, Configuration)>,
}

impl Membership {
    /// Combines the snapshot's configuration with the configuration entries that follow it in the
    /// log.
    pub(crate) fn restore(
        snapshot: &SnapshotMeta,
        log_configurations: Vec<(Index, Configuration)>,
    ) -> Self {
        let base = (snapshot.configuration_index, snapshot.configuration.clone());
        let mut configurations = vec![base];
        configurations.extend(
            log_configurations
                .into_iter()
                .filter(|(index, _)| *index > snapshot.configuration_index),
        );
        Self { configurations }
    }

    /// Returns the index of the latest configuration entry at or before `index`, and that
    /// configuration.
    pub(crate) fn at(&self, index: Index) -> &(Index, Configuration) {
        let mut latest_first = self.configurations.iter().rev();
        latest_first
            .find(|(entry_index, _)| *entry_index <= index)
            .unwrap_or(&self.configurations[0])
    }

    /// Returns every configuration that may be the latest committed one, given that the log is
    /// committed at least up to `committed`.
    pub(crate) fn possibly_committed(
        &self,
        committed: Index,
    ) -> impl Iterator<Item = &Configuration> {
        let committed_count =
            self.configurations.partition_point(|(entry_index, _)| *entry_index <= committed);
        // Start at the last configuration known to be committed, or else at the first one.
        self.configurations[committed_count.max(1) - 1..]
            .iter()
            .map(|(_, configuration)| configuration)
    }

    pub(crate) fn append(&mut self, index: Index, configuration: Configuration) {
        self.configurations.push((index, configuration));
    }

    /// Discards the configurations from log index `from` on, but always keeps the first one.
    pub(crate) fn truncate(&mut self, from: Index) {
        bug!(ConfigurationOutlivesItsEntry => return);
        let retained_count = self.configurations.partition_point(|(index, _)| *index < from);
        self.configurations.truncate(retained_count.max(1));
    }

    /// Discards the configurations up to index `to`, except for the last one, which is in effect at
    /// the new start of the log.
    pub(crate) fn compact(&mut self, to: Index) {
        let compacted_count = self.configurations.partition_point(|(index, _)| *index <= to);
        self.configurations.drain(..compacted_count.saturating_sub(1));
    }

    /// Returns the index of the latest configuration entry, and that configuration.
    fn latest(&self) -> &(Index, Configuration) {
        self.configurations.last().expect("never empty")
    }

    /// Asserts that the configurations ascend and lie within a log whose last index is `last`.
    pub(crate) fn check(&self, last: Index) {
        assert!(self.latest().0 <= last, "a configuration is an entry of the log");
        for pair in self.configurations.windows(2) {
            assert!(pair[0].0 < pair[1].0, "configurations ascend");
        }
    }
}

impl Raft {
    /// Validates a membership change and appends the configuration that `apply` derives from the
    /// current one. If `expected` is set, the current configuration must be the entry at that
    /// index.
    pub(crate) fn change(
        &mut self,
        expected: Option<Index>,
        apply: impl FnOnce(&Configuration) -> Result<Configuration, ChangeError>,
    ) -> Result<EntryId, ChangeError> {
        self.check_can_change()?;
        let entry_index = self.core.membership.latest().0;
        if expected.is_some_and(|expected| expected != entry_index) {
            // `Moved` reports that another change came first, at this index.
            return Err(ChangeError::Moved(entry_index));
        }
        let current = self.core.configuration();
        let next = apply(current)?;
        // A new voter must catch up first. A member with an empty log grants no votes, so losing
        // the leader at that point could leave the cluster without a leader permanently.
        let lagging_voter = next.members().find(|(member, role)| {
            let is_new_voter = role.is_new_voter() && !current.is_voter(member.id);
            is_new_voter && !self.has_caught_up(member.id)
        });
        if let Some((member, _)) = lagging_voter {
            return Err(ChangeError::Behind(member.id.node));
        }
        Ok(self.append_configuration(&next))
    }

    /// Appends the configuration that ends the current joint configuration.
    pub(crate) fn leave_joint(&mut self) -> Result<EntryId, ChangeError> {
        self.check_can_change()?;
        let next = self.core.configuration().after_leaving_joint()?;
        Ok(self.append_configuration(&next))
    }

    /// Checks that this member may start a membership change. Only a leader may, one change at a
    /// time, and only after committing an entry of its own term. Without the last rule, two leaders
    /// could each make a change unknown to the other, with majorities that do not overlap.
    pub(crate) fn check_can_change(&self) -> Result<(), ChangeError> {
        let core = &self.core;
        let Role::Leader(leader) = &self.role else { return Err(ChangeError::NotLeader) };
        if leader.transfer.is_some() {
            return Err(ChangeError::HandingOver);
        }
        if core.writes.is_full() {
            return Err(ChangeError::DiskFull);
        }
        if !core.is_established_leader() {
            return Err(ChangeError::TooEarly);
        }
        if core.membership.latest().0 > core.log.committed() {
            return Err(ChangeError::Pending);
        }
        Ok(())
    }

    fn append_configuration(&mut self, next: &Configuration) -> EntryId {
        let id = self.append(EntryKind::Configuration, next.encode());
        self.sync_followers();
        id
    }

    /// Updates the leader's set of followers to match the current configuration. A member with a
    /// new incarnation (the same node id with a new disk) starts with fresh progress, because its
    /// earlier acknowledgements no longer hold.
    pub(crate) fn sync_followers(&mut self) {
        // `next` is the initial next index of a new follower, so the first append to that follower
        // carries the log's last entry.
        let next = self.core.log.last().index;
        let members = self.core.other_members();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.followers.retain(|_, progress| members.contains(&progress.member));
        for member in members {
            leader.followers.entry(member.node).or_insert_with(|| Progress::new(member, next));
        }
        self.sync_witness();
    }

    /// Completes a membership change once the latest configuration is committed: the leader leaves
    /// an automatic joint configuration, or steps down if the leader is not a voter.
    pub(crate) fn after_commit(&mut self) {
        let core = &self.core;
        let is_leader = matches!(self.role, Role::Leader(_));
        if !is_leader || !core.is_change_committed() {
            return;
        }
        let current = core.configuration();
        if current.leave() == Leave::Automatic
            && let Ok(next) = current.after_leaving_joint()
        {
            self.append_configuration(&next);
        } else if !current.is_voter(core.config.me) {
            // This leader was removed or demoted, or was elected as a learner.
            self.resign();
        }
    }

    /// Promotes one caught-up member with the role `Joining` (a learner that awaits automatic
    /// promotion) to a voter. Called on each tick.
    pub(crate) fn promote_caught_up(&mut self) {
        if self.check_can_change().is_err() {
            return;
        }
        let current = self.core.configuration();
        let caught_up = current
            .members()
            .find(|(member, role)| *role == MemberRole::Joining && self.has_caught_up(member.id));
        if let Some((member, _)) = caught_up
            && let Ok(next) = current.change(&[Step::Voter(member.clone())], Leave::Automatic)
        {
            self.append_configuration(&next);
        }
    }

    /// Whether `member` is a follower of this leader, and has caught up.
    fn has_caught_up(&self, member: MemberId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let progress =
            leader.followers.get(&member.node).filter(|follower| follower.member == member);
        progress.is_some_and(|progress| {
            self.core.has_caught_up(progress) || self.core.has_witness_caught_up(leader, progress)
        })
    }
}

impl Core {
    /// Whether a follower's log is non-empty, and lags by at most `caught_up_entries` or by at most
    /// an election timeout. On a long link, many entries are always in flight.
    pub(crate) fn has_caught_up(&self, progress: &Progress) -> bool {
        let min_index = self.log.last().index.0.saturating_sub(self.config.caught_up_entries);
        progress.matched.0 >= min_index.max(1) || progress.pacing.keeps_up
    }

    /// Whether this leader has superseded the uncommitted changes of earlier leaders.
    fn is_established_leader(&self) -> bool {
        bug!(ChangeBeforeOwnTermCommit => return true);
        self.has_committed_in_term()
    }

    fn is_change_committed(&self) -> bool {
        bug!(JointLeftBeforeItIsCommitted => if self.configuration().is_joint() { return true });
        self.membership.latest().0 <= self.log.committed()
    }

    /// Returns the effective configuration: the latest one in the log, whether committed or not
    /// (§6).
    pub(crate) fn configuration(&self) -> &Configuration {
        let mut index = self.log.last().index;
        bug!(ConfigurationAtApply => index = self.log.applying().max(Index(1)));
        &self.membership.at(index).1
    }

    pub(crate) fn other_members(&self) -> Vec<MemberId> {
        let members = self.configuration().members().map(|(member, _)| member.id);
        members.filter(|id| id.node != self.config.me.node).collect()
    }

    /// Bootstraps a cluster by appending its first entry, which is identical on every founding
    /// member. Does nothing if the log is not empty.
    pub(crate) fn form(&mut self, configuration: Configuration) {
        let is_empty = self.log.last() == EntryId::ZERO && self.configuration().is_empty();
        if !is_empty || configuration.is_empty() {
            return;
        }
        let id = EntryId::new(Term(1), Index(1));
        self.advance_term(self.term.max(id.term));
        let data = configuration.encode();
        self.append_entry(Entry { id, time: LogTime(0), kind: EntryKind::Configuration, data });
    }
}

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
            Self::Moved(index) => {
                write!(f, "the configuration was changed at index {index}; read it again")
            }
            Self::Joint => {
                write!(f, "the configuration is joint; leave the joint configuration first")
            }
            Self::NotJoint => {
                write!(f, "the configuration is not joint; there is nothing to leave")
            }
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
        // Count the voters that are added or removed. A voter that keeps its node id but changes
        // its incarnation (a new disk) must first rejoin as a learner.
        let voter_id = |members: &MemberMap, node| {
            members
                .get(node)
                .filter(|(_, member_role)| *member_role == MemberRole::Voter)
                .map(|(member, _)| member.id)
        };
        let all_nodes = self
            .members
            .keys()
            .chain(target.members.keys().filter(|node| !self.members.contains_key(node)));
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
        if changed_voters <= 1 {
            return Ok(target);
        }
        self.joint_with(target.members, leave)
    }

    /// Returns the configuration that follows this joint configuration.
    ///
    /// # Errors
    /// Fails if this configuration is not joint.
    pub fn after_leaving_joint(&self) -> Result<Self, ChangeError> {
        if !self.is_joint() {
            return Err(ChangeError::NotJoint);
        }
        let final_role = |(node, (member, role)): (&NodeId, &(Member, MemberRole))| {
            let role = match role {
                MemberRole::Outgoing => return None,
                MemberRole::Incoming => MemberRole::Voter,
                MemberRole::Demoted => MemberRole::Learner,
                other => *other,
            };
            Some((*node, (member.clone(), role)))
        };
        let members = self.members.iter().filter_map(final_role).collect();
        Ok(self.with_members(members, Leave::Automatic))
    }

    /// Returns a configuration of `members`, which keeps this configuration's witness unless the
    /// witness is removed.
    fn with_members(&self, members: MemberMap, leave: Leave) -> Self {
        let witness = self.witness.filter(|node| members.contains_key(node));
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
        for (node, (_, role)) in &mut members {
            let was_voter = self
                .members
                .get(node)
                .is_some_and(|(_, member_role)| *member_role == MemberRole::Voter);
            if *role == MemberRole::Voter && !was_voter {
                *role = MemberRole::Incoming;
            }
        }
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
    use crate::vocabulary::types::{Incarnation, MemberId, NodeId};
    use alloc::string::{String, ToString};
    use alloc::vec::Vec;
    use bytes::Bytes;

    fn voters(count: u64) -> Configuration {
        let id = |node| MemberId::new(NodeId(node), Incarnation(node));
        Configuration::new((1..=count).map(|node| Member { id: id(node), info: Bytes::new() }))
    }

    /// Returns a membership with a snapshot up to index 9, whose configuration is entry 5, and with
    /// configuration entries at 5, 7 and 12.
    fn restored() -> Membership {
        let snapshot = SnapshotMeta {
            last: EntryId::new(Term(1), Index(9)),
            configuration: voters(1),
            configuration_index: Index(5),
            ..SnapshotMeta::default()
        };
        let later = [5, 7, 12].map(|index| (Index(index), voters(index)));
        Membership::restore(&snapshot, later.into())
    }

    #[test]
    fn restore_prefers_snapshot_configuration() {
        let membership = restored();
        membership.check(Index(12));
        assert_eq!(membership.at(Index(5)), &(Index(5), voters(1)));
        assert_eq!(membership.at(Index(11)).0, Index(7));
        assert_eq!(membership.latest(), &(Index(12), voters(12)));
    }

    #[test]
    fn compact_keeps_configuration_at_start() {
        for (to, retained_count) in [(6, 3), (7, 2), (11, 2), (12, 1), (13, 1)] {
            let mut membership = restored();
            membership.compact(Index(to));
            assert_eq!(membership.configurations.len(), retained_count, "up to {to}");
            assert_eq!(membership.at(Index(to)), restored().at(Index(to)));
        }
    }

    #[test]
    fn truncate_restores_previous_configuration() {
        for (from, entry_index) in [(13, 12), (12, 7), (8, 7), (7, 5), (1, 5)] {
            let mut membership = restored();
            membership.truncate(Index(from));
            assert_eq!(membership.latest().0, Index(entry_index), "from {from} on");
        }
    }

    #[test]
    #[should_panic(expected = "a configuration is an entry of the log")]
    fn check_rejects_configuration_beyond_log() {
        restored().check(Index(11));
    }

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
