//! The witness: a voter that never receives a command and never leads.
//!
//! Quorums and voting rules are those of Raft. The leader only *delays* the witness's entries, and
//! the driver replaces each command with a no-op. The other voters are the *data voters*.
//!
//! - On *standby*, the witness receives only committed entries, so each commit needs a quorum that
//!   consists of data voters. Every other quorum then has a data voter that the witness can elect.
//! - The witness is *active* while the data voters fail to form a quorum. It then receives an entry
//!   once its acknowledgement would complete a quorum. Any earlier, an entry that cannot commit
//!   would make the witness refuse its vote to data voters that hold every committed entry. While
//!   a data voter catches up, [`write_pacing`] delays entries further.

mod backlog;
mod catch_up;
#[cfg(test)]
mod tests;
mod write_pacing;

pub(crate) use write_pacing::WritePacing;

use crate::extensions::peers::TRANSIT_MARGIN_MILLIS;
use crate::mutation::bug;
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::protocol::progress::Progress;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::{Leader, SendLimit};
use crate::vocabulary::{Index, MemberId, NodeId};
use alloc::collections::BTreeMap;

/// The witness becomes active after this many effective timeouts without a quorum of data voters.
const ACTIVATION_TIMEOUTS: u32 = 2;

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
    /// Ticks since `data_round` last advanced, or a quorum of data voters was quiet.
    silent_ticks: u32,
}

impl Witness {
    fn set_mode(&mut self, mut mode: Mode) {
        bug!(WitnessAlwaysActive => mode = Mode::active(Index(0)));
        bug!(WitnessNeverActive => mode = Mode::STANDBY);
        self.mode = mode;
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
    fn has_active_witness(&self) -> bool {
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

        // The witness refuses its vote to a data voter that lacks any of the witness's entries.
        let mut required = witness.uncommitted_end.max(self.core.log.committed());
        bug!(RedundantTooEarly => required = Index(0));
        let is_redundant = !is_active && self.core.data_quorum_index(leader) >= required;

        Some(WitnessStatus { member: witness.member, is_active, is_redundant })
    }

    /// Updates a leader's state for the witness to match the current configuration. Called after
    /// the leader has appended its first entry or a configuration.
    pub(crate) fn sync_witness(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let member = self.core.configuration().witness();
        let log = &self.core.log;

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
            let silence = core.peers.link(node).map(|link| link.silence_millis);
            let is_recent = |millis| core.config.ticks(millis) < core.timeouts.effective_ticks();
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

    /// Returns the highest index that the witness may receive now, if there is a witness.
    pub(crate) fn witness_limit(&self, leader: &Leader) -> Option<SendLimit> {
        let witness = leader.witness.as_ref()?;
        let node = witness.member.node;

        let mut is_active = witness.mode.is_active();
        bug!(StandbyWitnessGetsUncommitted => is_active = true);
        let last = if is_active { self.active_limit(leader, node) } else { witness.released };
        Some(SendLimit { node, last })
    }

    /// Returns the highest index for which the active witness `node` would complete a quorum.
    fn active_limit(&self, leader: &Leader, node: NodeId) -> Index {
        bug!(WitnessAheadOfDataVoters => return self.log.last().index);

        // A data voter must hold the entry, or the witness could elect nobody. A voter that is
        // being removed does not count, because it will not campaign afterwards.
        let data_voters = self.configuration().data_voters();
        let longest_log = data_voters.map(|voter| self.match_index(leader, voter)).max();

        // This index would be committed if the witness held the whole log.
        let quorum_index = quorum::committed(self.configuration(), |voter| {
            if voter == node { self.log.last().index } else { self.match_index(leader, voter) }
        });
        let limit = longest_log.unwrap_or_default().min(quorum_index);

        // Write pacing may lower the limit, but committed entries are always safe to send.
        limit.min(self.paced_index().unwrap_or(limit)).max(self.log.committed())
    }

    /// Whether `progress` belongs to the witness, and has caught up with the entries released to
    /// it.
    pub(crate) fn has_witness_caught_up(&self, leader: &Leader, progress: &Progress) -> bool {
        let Some(limit) = self.witness_limit(leader) else { return false };
        limit.node == progress.member.node && self.is_close_to(progress, limit.last)
    }

    /// Switches the witness between standby and active, and releases the committed entries to it.
    /// Called on each tick of a leader.
    pub(crate) fn tick_witness(&self, leader: &mut Leader) {
        let Some(mut witness) = leader.witness.take() else { return };

        // Measure for how long no quorum of data voters has responded to a heartbeat.
        let data_round = self.data_quorum_value(|node| {
            leader.followers.get(&node).map_or(leader.round, |progress| progress.round)
        });
        let has_responded = data_round > witness.data_round || self.has_quiet_data_quorum(leader);
        witness.data_round = data_round;
        witness.silent_ticks =
            if has_responded { 0 } else { witness.silent_ticks.saturating_add(1) };

        // An active witness may have received any entry of the log.
        let was_active = witness.mode.is_active();
        witness.set_mode(self.next_mode(leader, &witness));
        if was_active {
            witness.uncommitted_end = self.log.last().index;
        }

        // Both new commits and an activation give the leader more to send to the witness.
        let committed = self.log.committed();
        leader.dirty |= witness.released < committed || (witness.mode.is_active() && !was_active);
        witness.released = committed;
        leader.witness = Some(witness);
    }

    /// Returns the ticks until the leader may send the witness entries, or activate it.
    pub(crate) fn witness_deadline(&self, leader: &Leader) -> u32 {
        let Some(witness) = &leader.witness else { return NO_DEADLINE };
        if witness.released < self.log.committed() {
            return NEXT_TICK;
        }

        match witness.mode {
            // Write pacing grants credit at each tick, which releases waiting entries.
            Mode::Active { .. } if self.log.committed() < self.log.last().index => NEXT_TICK,
            // A return to standby sends nothing, and a quorum check precedes the next activation.
            Mode::Active { .. } => NO_DEADLINE,
            Mode::Standby { .. } if self.has_quiet_data_quorum(leader) => NO_DEADLINE,
            Mode::Standby { stalled_ticks, .. } => {
                bug!(WitnessActiveEarly => return NEXT_TICK);
                let limit_ticks =
                    self.timeouts.effective_ticks().saturating_mul(ACTIVATION_TIMEOUTS);
                limit_ticks.saturating_sub(witness.silent_ticks.max(stalled_ticks))
            }
        }
    }

    /// Returns the witness's mode after this tick.
    fn next_mode(&self, leader: &Leader, witness: &Witness) -> Mode {
        if !self.configuration().is_voter(witness.member) {
            return Mode::STANDBY;
        }

        match witness.mode {
            Mode::Active { target, catch_up_ticks } => {
                self.mode_after_active(leader, witness, target, catch_up_ticks)
            }
            Mode::Standby { stalled_ticks, transit_ticks } => {
                self.mode_after_standby(leader, witness, stalled_ticks, transit_ticks)
            }
        }
    }

    /// Returns the next mode of an active witness: standby, once the data voters have reached
    /// `target` within an election timeout.
    fn mode_after_active(
        &self,
        leader: &Leader,
        witness: &Witness,
        target: Index,
        catch_up_ticks: u32,
    ) -> Mode {
        if self.data_quorum_index(leader) < target {
            return Mode::Active { target, catch_up_ticks: catch_up_ticks.saturating_add(1) };
        }

        let is_in_time = catch_up_ticks.max(witness.silent_ticks) < self.timeouts.effective_ticks();
        let has_enough_data_voters = self.has_data_quorum(|_| true);
        if is_in_time && has_enough_data_voters {
            return Mode::STANDBY;
        }

        // Start another round. Its target omits the entries that pacing holds back, because
        // under full load those never run out.
        Mode::active(self.last_committable())
    }

    /// Returns the last entry that write pacing does not hold back.
    pub(super) fn last_committable(&self) -> Index {
        let last = self.log.last().index;
        self.paced_index().map_or(last, |paced| paced.min(last))
    }

    /// Returns the next mode of a witness on standby: active, once the data voters have been silent
    /// or have committed nothing for too long.
    ///
    /// Heartbeat responses are not enough: a voter may have a full or stalled disk, or lag far
    /// behind. A slow but advancing commit index never activates the witness, so that overload does
    /// not cost redundancy.
    fn mode_after_standby(
        &self,
        leader: &Leader,
        witness: &Witness,
        mut stalled_ticks: u32,
        mut transit_ticks: u32,
    ) -> Mode {
        let last = self.log.last().index;
        let is_idle = self.log.committed() == last;
        let has_committed = self.log.committed() > witness.released;

        if is_idle || has_committed {
            stalled_ticks = 0;
            transit_ticks = 0;
        } else if self.is_next_commit_in_transit(leader, transit_ticks) {
            return Mode::Standby { stalled_ticks, transit_ticks: transit_ticks + 1 };
        } else {
            stalled_ticks += 1;
        }

        let mut waited_ticks = stalled_ticks.max(witness.silent_ticks);
        bug!(WitnessActiveEarly => waited_ticks *= 2);
        bug!(WitnessIgnoresStalls => waited_ticks = witness.silent_ticks);
        if waited_ticks / ACTIVATION_TIMEOUTS >= self.timeouts.effective_ticks() {
            Mode::active(last)
        } else {
            Mode::Standby { stalled_ticks, transit_ticks }
        }
    }

    /// Whether a quorum of data voters holds an entry that it can commit, or is receiving one. An
    /// entry of an earlier term can't be committed by itself (§5.4.2).
    fn is_next_commit_in_transit(&self, leader: &Leader, transit_ticks: u32) -> bool {
        let committed = self.log.committed();
        let late_ticks = transit_ticks.saturating_sub(self.config.ticks(TRANSIT_MARGIN_MILLIS));
        bug!(TransferActivatesWitness => if late_ticks > 0 { return false });

        // Traffic on a link counts only if it can be an uncommitted entry, and only for as long as
        // the unacknowledged data needs to cross the link.
        let is_receiving = |progress: &Progress| {
            let is_sent =
                progress.pipelined_appends().is_some() && progress.next.prev() > committed;
            (is_sent || progress.matched >= committed)
                && self.is_transmitting_with(progress.member.node)
                && late_ticks <= self.transmission_ticks(progress)
        };

        self.has_data_quorum(|node| {
            let matched = self.match_index(leader, node);
            let can_commit = matched > committed && self.log.term(matched) == Some(self.term);
            can_commit || leader.followers.get(&node).is_some_and(is_receiving)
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
    fn data_quorum_index(&self, leader: &Leader) -> Index {
        Index(self.data_quorum_value(|node| self.match_index(leader, node).0))
    }

    /// Whether the data voters that get only rare heartbeats form a quorum without the witness.
    fn has_quiet_data_quorum(&self, leader: &Leader) -> bool {
        leader.idleness.is_idle() && self.has_data_quorum(|node| self.is_quiet_voter(leader, node))
    }

    /// Whether the data voters that satisfy `predicate` form a quorum without the witness.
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
