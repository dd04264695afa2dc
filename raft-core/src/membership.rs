//! Membership changes (paper §6; thesis §4): [`Membership`] holds the configurations of the log,
//! and a leader appends the next one. A configuration is in force as soon as it is *appended*; if
//! it is truncated, the one before it is in force again. [`Configuration::change`] goes through a
//! joint configuration whenever more than one voter changes (thesis §4.1, §4.3).

use crate::configuration::{Configuration, Leave, Member, Standing};
use crate::mutation::bug;
use crate::progress::Progress;
use crate::raft::{Core, Raft, Role};
use crate::snapshot::SnapshotMeta;
use crate::types::{Entry, EntryId, EntryKind, Index, LogTime, MemberId, NodeId, Term};
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

/// Invariant: never empty, indexes ascend; the first is in force at the log's start.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Membership {
    configurations: Vec<(Index, Configuration)>,
}

impl Membership {
    pub(crate) fn restore(snapshot: &SnapshotMeta, later: Vec<(Index, Configuration)>) -> Self {
        let base = (snapshot.configuration_index, snapshot.configuration.clone());
        let mut configurations = vec![base];
        configurations
            .extend(later.into_iter().filter(|(index, _)| *index > snapshot.configuration_index));
        Self { configurations }
    }

    /// The configuration in force at `index`, and the entry that set it.
    pub(crate) fn at(&self, index: Index) -> &(Index, Configuration) {
        let mut latest_first = self.configurations.iter().rev();
        latest_first.find(|(set_at, _)| *set_at <= index).unwrap_or(&self.configurations[0])
    }

    /// Every configuration that may be the latest committed one if the log is committed at least up
    /// to `committed`.
    pub(crate) fn possible(&self, committed: Index) -> impl Iterator<Item = &Configuration> {
        let after = self.configurations.partition_point(|(set_at, _)| *set_at <= committed);
        self.configurations[after.max(1) - 1..].iter().map(|(_, configuration)| configuration)
    }

    pub(crate) fn append(&mut self, index: Index, configuration: Configuration) {
        self.configurations.push((index, configuration));
    }

    pub(crate) fn truncate(&mut self, from: Index) {
        bug!(ConfigurationOutlivesItsEntry => return);
        let kept = self.configurations.partition_point(|(index, _)| *index < from);
        self.configurations.truncate(kept.max(1));
    }

    /// The log begins after `to`. Of the configurations up to there only the last is needed.
    pub(crate) fn compact(&mut self, to: Index) {
        let after = self.configurations.partition_point(|(index, _)| *index <= to);
        self.configurations.drain(..after.saturating_sub(1));
    }

    /// The latest configuration, and the entry that set it.
    fn latest(&self) -> &(Index, Configuration) {
        self.configurations.last().expect("never empty")
    }

    pub(crate) fn check(&self, last: Index) {
        assert!(self.latest().0 <= last, "a configuration is an entry of the log");
        for pair in self.configurations.windows(2) {
            assert!(pair[0].0 < pair[1].0, "configurations ascend");
        }
    }
}

impl Raft {
    /// Appends the configuration that these steps lead to.
    pub(crate) fn change(
        &mut self,
        expected: Option<Index>,
        steps: &[Step],
        leave: Leave,
    ) -> Result<EntryId, ChangeError> {
        self.may_change()?;
        let set_at = self.core.membership.latest().0;
        if expected.is_some_and(|expected| expected != set_at) {
            return Err(ChangeError::Moved(set_at));
        }
        let current = self.core.configuration();
        let next = current.change(steps, leave)?;
        // A new voter must hold the log first. With an empty log it votes for nobody, so losing the
        // leader now could leave the cluster without one for ever.
        let behind = next.members().find(|(member, standing)| {
            let new = standing.votes() && !current.is_voter(member.id);
            new && !self.has_caught_up(member.id)
        });
        if let Some((member, _)) = behind {
            return Err(ChangeError::Behind(member.id.node));
        }
        Ok(self.append_configuration(&next))
    }

    /// Ends a joint configuration.
    pub(crate) fn leave_joint(&mut self) -> Result<EntryId, ChangeError> {
        self.may_change()?;
        let next = self.core.configuration().left()?;
        Ok(self.append_configuration(&next))
    }

    /// Only a leader changes the members, one change at a time, and only after committing an entry
    /// of its own term: without that, two leaders could each make a change that the other does not
    /// know, with majorities that do not overlap.
    fn may_change(&self) -> Result<(), ChangeError> {
        let core = &self.core;
        let Role::Leader(leader) = &self.role else { return Err(ChangeError::NotLeader) };
        if leader.transfer.is_some() {
            return Err(ChangeError::HandingOver);
        }
        if core.writes.is_full() {
            return Err(ChangeError::DiskFull);
        }
        let mut knows_commits = core.has_committed_in_term();
        bug!(ChangeBeforeOwnTermCommit => knows_commits = true);
        if !knows_commits {
            return Err(ChangeError::TooEarly);
        }
        if core.membership.latest().0 > core.log.committed() {
            return Err(ChangeError::Pending);
        }
        Ok(())
    }

    fn append_configuration(&mut self, next: &Configuration) -> EntryId {
        let id = self.append(EntryKind::Configuration, next.encode());
        self.replicate_to_members();
        id
    }

    /// Makes the members of the configuration in force the followers. A new incarnation starts from
    /// nothing: what the old one acknowledged does not count for it.
    pub(crate) fn replicate_to_members(&mut self) {
        let next = self.core.log.last().index;
        let members = self.core.other_members();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.followers.retain(|_, progress| members.contains(&progress.member));
        for member in members {
            leader.followers.entry(member.node).or_insert_with(|| Progress::new(member, next));
        }
    }

    /// Once the latest configuration is committed, the leader ends it if it is joint, and steps
    /// down if it does not vote.
    pub(crate) fn after_commit(&mut self) {
        let core = &self.core;
        let leads = matches!(self.role, Role::Leader(_));
        let mut waits = core.membership.latest().0 > core.log.committed();
        bug!(JointLeftBeforeItIsCommitted => waits &= !core.configuration().is_joint());
        if !leads || waits {
            return;
        }
        let current = core.configuration();
        if current.leave() == Leave::Automatic
            && let Ok(next) = current.left()
        {
            self.append_configuration(&next);
        } else if !current.is_voter(core.config.me) {
            // It was removed, or stood in for the voters: its work is done.
            self.resign();
        }
    }

    /// On each tick: makes a joining learner a voter once it has caught up.
    pub(crate) fn promote_caught_up(&mut self) {
        if self.may_change().is_err() {
            return;
        }
        let current = self.core.configuration();
        let ready = current.members().find(|(member, standing)| {
            *standing == Standing::Joining && self.has_caught_up(member.id)
        });
        if let Some((member, _)) = ready
            && let Ok(next) = current.change(&[Step::Voter(member.clone())], Leave::Automatic)
        {
            self.append_configuration(&next);
        }
    }

    /// Whether a follower lacks at most the last few entries.
    fn has_caught_up(&self, member: MemberId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let last = self.core.log.last().index.0;
        let enough = last.saturating_sub(self.core.config.caught_up_entries);
        let progress = leader.followers.get(&member.node).filter(|known| known.member == member);
        progress.is_some_and(|progress| progress.matched.0 >= enough.max(1))
    }
}

impl Core {
    /// The configuration in force: the latest in the log, committed or not (§6).
    pub(crate) fn configuration(&self) -> &Configuration {
        let mut index = self.log.last().index;
        bug!(ConfigurationAtApply => index = self.log.applying().max(Index(1)));
        &self.membership.at(index).1
    }

    pub(crate) fn other_members(&self) -> Vec<MemberId> {
        let members = self.configuration().members().map(|(member, _)| member.id);
        members.filter(|id| id.node != self.config.me.node).collect()
    }

    /// Appends the first entry of a new cluster, the same on every member that forms it.
    pub(crate) fn form(&mut self, configuration: Configuration) {
        let empty = self.log.last() == EntryId::ZERO && self.configuration().is_empty();
        if !empty || configuration.is_empty() {
            return;
        }
        let id = EntryId::new(Term(1), Index(1));
        self.advance_term(self.term.max(id.term));
        let data = configuration.encode();
        self.append_entry(Entry { id, time: LogTime(0), kind: EntryKind::Configuration, data });
    }
}

/// One step of a change. The steps of a change apply in order, and take effect together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Makes a new member or a learner a voter.
    Voter(Member),
    /// Makes a new member or a voter a learner. A new incarnation of a member replaces the old one.
    Learner(Member),
    /// Adds a learner that becomes a voter once it has caught up.
    Joining(Member),
    /// Removes a member.
    Remove(NodeId),
}

/// Why a change was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ChangeError {
    /// Only a leader changes the configuration.
    NotLeader,
    /// Another change is not committed yet.
    Pending,
    /// The leader has not committed an entry of its own term yet. Try again at once.
    TooEarly,
    /// Leadership is being handed over. Ask the next leader.
    HandingOver,
    /// The leader's disk is full. Ask the next leader, or make room.
    DiskFull,
    /// The configuration is not the expected one: it was set at this index.
    Moved(Index),
    /// The configuration is joint. End that first.
    Joint,
    /// The configuration is not joint, so there is nothing to end.
    NotJoint,
    /// The new configuration would have no voters.
    NoVoters,
    /// Member numbers start at 1.
    NodeZero,
    /// There would be more than [`Configuration::MEMBERS_MAX`] members.
    TooMany,
    /// The info of this member is longer than [`Configuration::INFO_BYTES_MAX`].
    TooLong(NodeId),
    /// Nothing would change.
    Nothing,
    /// A new incarnation of this voter would vote at once. Make it a learner first, in a separate
    /// change.
    Replaced(NodeId),
    /// This member is too far behind to vote. It must catch up as a learner first.
    Behind(NodeId),
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader => write!(f, "this member does not lead; ask the leader"),
            Self::Pending => write!(f, "another change is under way; wait until it is committed"),
            Self::TooEarly => write!(f, "the leader is too new; try again"),
            Self::DiskFull => {
                write!(f, "the leader's disk is full; ask the next leader, or make room")
            }
            Self::HandingOver => {
                write!(f, "leadership is being handed over; ask the next leader")
            }
            Self::Moved(index) => {
                write!(f, "the configuration was set at index {index} meanwhile; look at it again")
            }
            Self::Joint => write!(f, "the configuration is joint; leave that first"),
            Self::NotJoint => {
                write!(f, "the configuration is not joint; there is nothing to leave")
            }
            Self::NoVoters => write!(f, "nobody would vote; keep at least one voter"),
            Self::NodeZero => write!(f, "member 0 can't be; choose a number from 1"),
            Self::TooMany => write!(f, "over {} members", Configuration::MEMBERS_MAX),
            Self::TooLong(node) => write!(
                f,
                "the info of member {node} is over {} bytes; shorten it",
                Configuration::INFO_BYTES_MAX
            ),
            Self::Nothing => write!(f, "nothing would change"),
            Self::Replaced(node) => write!(
                f,
                "member {node} votes in another incarnation; add the new one as a learner, alone"
            ),
            Self::Behind(node) => write!(
                f,
                "member {node} has not caught up; make it a learner, and wait until it has"
            ),
        }
    }
}

impl core::error::Error for ChangeError {}

impl Configuration {
    /// The configuration after these steps. If they add, remove or demote more than one voter, it
    /// is joint, and ends as `leave` says.
    ///
    /// # Errors
    /// When this configuration is joint, nothing would change, or the result could not work.
    pub fn change(&self, steps: &[Step], leave: Leave) -> Result<Self, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::Joint);
        }
        let wanted = self.after(steps);
        if wanted == self.members {
            return Err(ChangeError::Nothing);
        }
        if wanted.contains_key(&NodeId(0)) {
            return Err(ChangeError::NodeZero);
        }
        if wanted.len() > Self::MEMBERS_MAX {
            return Err(ChangeError::TooMany);
        }
        let too_long = |(member, _): &&(Member, Standing)| !member.fits();
        if let Some((member, _)) = wanted.values().find(too_long) {
            return Err(ChangeError::TooLong(member.id.node));
        }
        if !wanted.values().any(|(_, standing)| *standing == Standing::Voter) {
            return Err(ChangeError::NoVoters);
        }
        let voter = |members: &Standings, node| {
            members.get(node).filter(|(_, s)| *s == Standing::Voter).map(|(m, _)| m.id)
        };
        let everybody = self
            .members
            .keys()
            .chain(wanted.keys().filter(|node| !self.members.contains_key(node)));
        let mut changed = 0;
        for node in everybody {
            match (voter(&self.members, node), voter(&wanted, node)) {
                (Some(before), Some(after)) if before != after => {
                    return Err(ChangeError::Replaced(*node));
                }
                (before, after) if before != after => changed += 1,
                _ => {}
            }
        }
        if changed <= 1 {
            return Ok(Self { members: wanted, leave: Leave::Automatic });
        }
        self.joint(wanted, leave)
    }

    /// The configuration that follows this joint one.
    ///
    /// # Errors
    /// When it is not joint.
    pub fn left(&self) -> Result<Self, ChangeError> {
        if !self.is_joint() {
            return Err(ChangeError::NotJoint);
        }
        let settle = |(node, (member, standing)): (&NodeId, &(Member, Standing))| {
            let standing = match standing {
                Standing::Outgoing => return None,
                Standing::Incoming => Standing::Voter,
                Standing::Demoted => Standing::Learner,
                other => *other,
            };
            Some((*node, (member.clone(), standing)))
        };
        let members = self.members.iter().filter_map(settle).collect();
        Ok(Self { members, leave: Leave::Automatic })
    }

    fn after(&self, steps: &[Step]) -> Standings {
        let mut members = self.members.clone();
        for step in steps {
            let (member, standing) = match step {
                Step::Voter(member) => (member, Standing::Voter),
                Step::Learner(member) => (member, Standing::Learner),
                Step::Joining(member) => (member, Standing::Joining),
                Step::Remove(node) => {
                    members.remove(node);
                    continue;
                }
            };
            members.insert(member.id.node, (member.clone(), standing));
        }
        members
    }

    /// The joint configuration between this one and `wanted`.
    fn joint(&self, wanted: Standings, leave: Leave) -> Result<Self, ChangeError> {
        let mut members = wanted;
        for (node, (_, standing)) in &mut members {
            let voted = self.members.get(node).is_some_and(|(_, s)| *s == Standing::Voter);
            if *standing == Standing::Voter && !voted {
                *standing = Standing::Incoming;
            }
        }
        for (node, (old, standing)) in &self.members {
            if *standing != Standing::Voter {
                continue;
            }
            match members.get_mut(node) {
                None => {
                    members.insert(*node, (old.clone(), Standing::Outgoing));
                }
                Some((new, _)) if new.id != old.id => return Err(ChangeError::Replaced(*node)),
                Some((_, standing)) if *standing != Standing::Voter => {
                    *standing = Standing::Demoted;
                }
                Some(_) => {}
            }
        }
        Ok(Self { members, leave })
    }
}

type Standings = BTreeMap<NodeId, (Member, Standing)>;

#[cfg(test)]
mod tests;
