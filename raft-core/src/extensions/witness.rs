//! The witness: a voter that never receives a command and never leads.
//!
//! Quorums and voting rules are those of Raft. The leader only *delays* the witness's entries, and
//! the driver replaces each command with a no-op. The other voters are the *data voters*.
//!
//! - On *standby*, the witness receives only committed entries, so each commit needs a quorum that
//!   consists of data voters. Every other quorum then has a data voter that the witness can elect.
//! - The witness is *active* while the data voters fail to form a quorum. It then receives an entry
//!   once its acknowledgement would complete a quorum. Any earlier, an entry that cannot commit
//!   would make the witness refuse its vote to data voters that hold every committed entry. The
//!   [throttle](crate::extensions::throttle) delays entries further while a data voter catches up.

#[cfg(test)]
mod tests;

use crate::mutation::bug;
use crate::protocol::membership::{ChangeError, Step};
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::quorum;
use crate::vocabulary::configuration::{Configuration, Leave, Member, MemberRole};
use crate::vocabulary::message::Body;
use crate::vocabulary::types::{Entry, EntryKind, Index, MemberId, NodeId};
use alloc::collections::BTreeMap;
use bytes::Bytes;

/// The witness becomes active after this many effective timeouts without a quorum of data voters.
const ACTIVATION_TIMEOUTS: u32 = 2;
/// Entries in transit postpone the activation by their transmission time, and at most this margin.
/// Without a bound, other traffic on the link could hide a stalled disk.
const TRANSIT_MARGIN_MILLIS: u64 = 10_000;
/// The minimum number of data voters beside a voting witness.
pub(crate) const DATA_VOTERS_MIN: usize = 2;

/// A leader's view of the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct WitnessStatus {
    /// The witness.
    pub member: MemberId,
    /// Whether the witness counts for commits, because the data voters fail to form a quorum.
    pub is_active: bool,
    /// Whether the witness is on standby, and a quorum of data voters holds every entry that is
    /// committed or that the witness may hold. Any connected quorum can then elect a leader. Always
    /// false until a new leader has committed its first entry.
    pub is_redundant: bool,
}

/// A leader's state for the witness.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Witness {
    member: MemberId,
    mode: Mode,
    /// The commit index at the last tick. On standby, the witness receives the entries up to this
    /// index, so that it costs one append per tick at any rate of writes.
    released: Index,
    /// On standby, no uncommitted entry of the witness is more up to date than this leader's entry
    /// at this index.
    uncommitted_end: Index,
    /// The latest heartbeat round that a quorum of data voters has acknowledged.
    data_round: u64,
    /// Ticks since `data_round` last advanced.
    silent_ticks: u32,
}

impl Witness {
    /// Switches to `mode`, and returns the previous mode.
    fn set_mode(&mut self, mut mode: Mode) -> Mode {
        bug!(WitnessAlwaysActive => mode = Mode::active(Index(0)));
        bug!(WitnessNeverActive => mode = Mode::STANDBY);
        core::mem::replace(&mut self.mode, mode)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Mode {
    /// Both counters measure the time for which entries have waited without any commit.
    /// `transit_ticks` is the part in which the entries were in transit.
    Standby { stalled_ticks: u32, transit_ticks: u32 },
    /// The data voters have caught up once they reach `target` within an election timeout (thesis
    /// §4.2.1). `target` was the last entry that could commit `catch_up_ticks` ago.
    Active { target: Index, catch_up_ticks: u32 },
}

impl Mode {
    const STANDBY: Self = Self::Standby { stalled_ticks: 0, transit_ticks: 0 };

    const fn active(target: Index) -> Self {
        Self::Active { target, catch_up_ticks: 0 }
    }

    const fn is_active(self) -> bool {
        matches!(self, Self::Active { .. })
    }
}

impl Leader {
    pub(crate) fn has_active_witness(&self) -> bool {
        self.witness.as_ref().is_some_and(|witness| witness.mode.is_active())
    }
}

impl Raft {
    /// Returns the state of the witness, if this member is the leader of a cluster with a witness.
    #[must_use]
    pub fn witness_status(&self) -> Option<WitnessStatus> {
        let Role::Leader(leader) = &self.role else { return None };
        let witness = leader.witness.as_ref()?;
        let is_active = witness.mode.is_active();
        let mut required = witness.uncommitted_end.max(self.core.log.committed());
        bug!(RedundantTooEarly => required = Index(0));
        let is_redundant = !is_active && self.core.data_quorum_index(leader) >= required;
        Some(WitnessStatus { member: witness.member, is_active, is_redundant })
    }

    /// Updates a leader's state for the witness to match the current configuration. Called after
    /// the leader has appended its first entry or a configuration.
    pub(crate) fn sync_witness(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let (member, log) = (self.core.configuration().witness(), &self.core.log);
        if leader.witness.as_ref().map(|witness| witness.member) != member {
            leader.witness = member.map(|member| Witness {
                member,
                mode: Mode::STANDBY,
                released: log.committed(),
                // Earlier leaders may have sent any entry of their terms.
                uncommitted_end: log.last().index,
                data_round: 0,
                silent_ticks: 0,
            });
        }
        // While one of two data voters is being replaced, the other cannot form a quorum.
        self.core.activate_witness_unless(leader, |_| true);
    }

    /// Activates the witness if this new leader cannot reach a quorum of data voters. `votes` holds
    /// the responses in its election.
    pub(crate) fn start_witness(&mut self, votes: &BTreeMap<NodeId, bool>) {
        self.sync_witness();
        let Role::Leader(leader) = &mut self.role else { return };
        let core = &self.core;
        let is_reachable = |node| {
            let silence = core.peers.links.get(&node).map(|link| link.silence_millis);
            let is_recent = |millis| core.config.ticks(millis) < core.timeouts.effective_ticks;
            node == core.config.me.node
                || votes.contains_key(&node)
                || silence.is_some_and(is_recent)
        };
        core.activate_witness_unless(leader, is_reachable);
    }
}

impl Core {
    /// Whether this member is a witness, or was one before a change that may still be uncommitted.
    pub(crate) fn is_witness(&self) -> bool {
        let mut configurations = self.membership.possibly_committed(self.log.committed());
        configurations.any(|configuration| configuration.is_witness(self.config.me))
    }

    /// Returns the witness's node id, and the highest index that the witness may receive now.
    pub(crate) fn witness_limit(&self, leader: &Leader) -> Option<(NodeId, Index)> {
        let witness = leader.witness.as_ref()?;
        let node = witness.member.node;
        bug!(StandbyWitnessGetsUncommitted => return Some((node, self.active_limit(leader, node))));
        let is_active = witness.mode.is_active();
        Some((node, if is_active { self.active_limit(leader, node) } else { witness.released }))
    }

    /// Returns the highest index for which the active witness `node` would complete a quorum.
    fn active_limit(&self, leader: &Leader, node: NodeId) -> Index {
        bug!(WitnessAheadOfDataVoters => return self.log.last().index);
        // A voter that is being removed does not count, because it will not campaign afterwards.
        let durable =
            self.configuration().data_voters().map(|voter| self.match_index(leader, voter));
        let quorum_index = quorum::committed(self.configuration(), |voter| {
            if voter == node { self.log.last().index } else { self.match_index(leader, voter) }
        });
        let limit = durable.fold(Index(0), Index::max).min(quorum_index);
        limit.min(self.paced_index().unwrap_or(limit)).max(self.log.committed())
    }

    /// Whether `progress` belongs to the witness, and has caught up with the entries released to
    /// it.
    pub(crate) fn has_witness_caught_up(&self, leader: &Leader, progress: &Progress) -> bool {
        self.witness_limit(leader).is_some_and(|(node, limit)| {
            let min_index = limit.0.saturating_sub(self.config.caught_up_entries);
            node == progress.member.node && progress.matched.0 >= min_index.max(1)
        })
    }

    /// Switches the witness between standby and active, and releases the committed entries to it.
    /// Called on each tick of a leader.
    pub(crate) fn tick_witness(&self, leader: &mut Leader) {
        let Some(mut witness) = leader.witness.take() else { return };
        let data_round = self.data_quorum_value(|node| {
            leader.followers.get(&node).map_or(leader.round, |progress| progress.round)
        });
        let has_responded = data_round > core::mem::replace(&mut witness.data_round, data_round);
        witness.silent_ticks =
            if has_responded { 0 } else { witness.silent_ticks.saturating_add(1) };
        let was_active = witness.set_mode(self.next_mode(leader, &witness)).is_active();
        if was_active {
            witness.uncommitted_end = self.log.last().index;
        }
        let committed = self.log.committed();
        leader.dirty |= witness.released < committed || (witness.mode.is_active() && !was_active);
        witness.released = committed;
        leader.witness = Some(witness);
    }

    /// Returns the witness's mode after this tick.
    fn next_mode(&self, leader: &Leader, witness: &Witness) -> Mode {
        let (last, committed) = (self.log.last().index, self.log.committed());
        let timeout_ticks = self.timeouts.effective_ticks;
        if !self.configuration().is_voter(witness.member) {
            return Mode::STANDBY;
        }
        match witness.mode {
            Mode::Active { target, catch_up_ticks } => {
                if self.data_quorum_index(leader) < target {
                    Mode::Active { target, catch_up_ticks: catch_up_ticks.saturating_add(1) }
                } else if catch_up_ticks.max(witness.silent_ticks) < timeout_ticks
                    && self.has_data_quorum(|_| true)
                {
                    Mode::STANDBY
                } else {
                    // Under full load, the entries that wait for the throttle never run out.
                    Mode::active(self.paced_index().map_or(last, |paced| paced.min(last)))
                }
            }
            // Heartbeat responses are not enough: a voter may have a full or stalled disk, or lag
            // far behind. A slow but advancing commit index never activates the witness, so that
            // overload does not cost redundancy.
            Mode::Standby { mut stalled_ticks, mut transit_ticks } => {
                let mut is_in_transit = false;
                if committed == last || committed > witness.released {
                    (stalled_ticks, transit_ticks) = (0, 0);
                } else if self.is_next_commit_in_transit(leader, transit_ticks) {
                    (is_in_transit, transit_ticks) = (true, transit_ticks + 1);
                } else {
                    stalled_ticks += 1;
                }
                let mut waited_ticks = stalled_ticks.max(witness.silent_ticks);
                bug!(WitnessActiveEarly => waited_ticks *= 2);
                bug!(WitnessIgnoresStalls => waited_ticks = witness.silent_ticks);
                if !is_in_transit && waited_ticks / ACTIVATION_TIMEOUTS >= timeout_ticks {
                    Mode::active(last)
                } else {
                    Mode::Standby { stalled_ticks, transit_ticks }
                }
            }
        }
    }

    /// Whether a quorum of data voters holds an entry that it can commit, or is receiving one. An
    /// entry of an earlier term can't be committed by itself (§5.4.2).
    fn is_next_commit_in_transit(&self, leader: &Leader, transit_ticks: u32) -> bool {
        let committed = self.log.committed();
        let late_ticks = transit_ticks.saturating_sub(self.config.ticks(TRANSIT_MARGIN_MILLIS));
        bug!(TransferActivatesWitness => if late_ticks > 0 { return false });
        let is_receiving = |progress: &Progress| {
            let is_sent =
                progress.pipelined_appends().is_some() && progress.next.prev() > committed;
            (is_sent || progress.matched >= committed)
                && self.is_transmitting_with(progress.member.node)
                && late_ticks <= self.transmission_ticks(progress)
        };
        self.has_data_quorum(|node| {
            let matched = self.match_index(leader, node);
            (matched > committed && self.log.term(matched) == Some(self.term))
                || leader.followers.get(&node).is_some_and(is_receiving)
        })
    }

    /// Activates a voting witness, unless the data voters for which `is_available` holds form a
    /// quorum.
    fn activate_witness_unless(&self, leader: &mut Leader, is_available: impl Fn(NodeId) -> bool) {
        bug!(WitnessNeverActive => return);
        if let Some(witness) = &mut leader.witness
            && self.configuration().is_voter(witness.member)
            && !self.has_data_quorum(is_available)
        {
            witness.mode = Mode::active(self.log.last().index);
        }
    }

    /// Returns the highest index that a voter, which may be this leader, holds durably.
    fn match_index(&self, leader: &Leader, node: NodeId) -> Index {
        leader.followers.get(&node).map_or(self.log.durable(), |progress| progress.matched)
    }

    /// Returns the highest index that a quorum of data voters holds durably.
    pub(crate) fn data_quorum_index(&self, leader: &Leader) -> Index {
        Index(self.data_quorum_value(|node| self.match_index(leader, node).0))
    }

    fn has_data_quorum(&self, predicate: impl Fn(NodeId) -> bool) -> bool {
        self.data_quorum_value(|node| u64::from(predicate(node))) == 1
    }

    /// Returns the highest value that a quorum has reached without the witness.
    fn data_quorum_value(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        let configuration = self.configuration();
        quorum::majority_value(configuration, |node| {
            if configuration.witness == Some(node) { 0 } else { value_of(node) }
        })
    }
}

impl Configuration {
    /// Makes the member `node` the witness of an initial configuration. Has no effect if there is
    /// no such member. At least one other member must be a voter.
    ///
    /// The driver has these duties:
    ///
    /// - Apply [`Entry::without_command`] to each [`Outbound::Entries`](crate::Outbound::Entries)
    ///   for the witness, before the core handles further events.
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
}

impl Entry {
    /// Returns the entry as a witness receives it: a command becomes a no-op with the same id and
    /// log time.
    #[must_use]
    pub fn without_command(self) -> Self {
        match self.kind {
            EntryKind::Command => Self { kind: EntryKind::Noop, data: Bytes::new(), ..self },
            EntryKind::Noop | EntryKind::Configuration => self,
        }
    }
}

impl Body {
    /// Whether a witness may send this kind of message: a response to a candidate or a leader.
    #[must_use]
    pub fn is_allowed_from_witness(&self) -> bool {
        bug!(WitnessMayCampaign => return true);
        matches!(
            self,
            Self::PreVoted(_)
                | Self::Voted(_)
                | Self::Appended { .. }
                | Self::Rejected { .. }
                | Self::HeartbeatAck { .. }
                | Self::Received { .. }
        )
    }
}
