//! The preferred leader. No vote depends on a priority, because a voter that refused candidates
//! with a lower priority could block the only electable one. Instead, the elected leader transfers
//! leadership (thesis §3.10) to the voter with the highest priority above its own, once that voter
//! has been connected, caught up and healthy for a *hold time*.
//!
//! The hold time doubles after a failed transfer, and when a leader is followed by one with a lower
//! priority, so that an unstable member causes ever fewer transfers. Every voter keeps its own hold
//! time, because any voter may be the next leader.

#[cfg(test)]
mod tests;

use crate::mutation::bug;
use crate::protocol::deadline::NO_DEADLINE;
use crate::protocol::progress::Progress;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{Index, NodeId};
use core::cmp::Reverse;

/// The bounds of the hold time. The hold time halves after each `HOLD_MILLIS_MAX` without a change.
const HOLD_MILLIS_MIN: u64 = 10_000;
const HOLD_MILLIS_MAX: u64 = 600_000;
/// The time for which the target of a manual transfer stays leader regardless of priorities.
const SUSPENSION_MILLIS: u64 = 600_000;
/// The time for which the source of a manual transfer announces the target.
const CHOICE_MILLIS: u64 = 10_000;

/// A member's priority, and the state that delays transfers by priority.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Preference {
    priority: u8,
    hold_millis: u64,
    /// Ticks until the hold time halves.
    hold_decay_ticks: u32,
    /// The latest leader whose priority was known.
    last_leader: Option<KnownLeader>,
    /// The target of this member's transfer by priority, until the outcome is known.
    attempted: Option<NodeId>,
    chosen: Option<ManualChoice>,
    /// Ticks until this member may transfer leadership by priority again.
    suspended_ticks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct KnownLeader {
    node: NodeId,
    priority: u8,
}

/// The target of this member's manual transfer, and the ticks for which it is still announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ManualChoice {
    leader: NodeId,
    ticks_left: u32,
}

/// The time for which a follower has been eligible as the preferred leader without interruption.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Eligibility {
    ticks: u32,
}

impl Eligibility {
    pub(crate) const NEW: Self = Self { ticks: 0 };

    /// Makes the follower wait for a whole hold time again.
    pub(crate) const fn restart(&mut self) {
        self.ticks = 0;
    }
}

/// Orders the possible targets of any transfer. Earlier fields count first; the greatest wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorRank {
    is_responsive: bool,
    is_healthy: bool,
    /// `None` unless the voter is up to date.
    priority: Option<u8>,
    matched: Index,
    node: Reverse<NodeId>,
}

/// Orders the possible targets of a transfer by priority, in the same way.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PreferenceRank {
    priority: Option<u8>,
    eligible_ticks: u32,
    node: NodeId,
}

impl Preference {
    pub(crate) const NEW: Self = Self {
        priority: Raft::DEFAULT_PRIORITY,
        hold_millis: HOLD_MILLIS_MIN,
        hold_decay_ticks: 0,
        last_leader: None,
        attempted: None,
        chosen: None,
        suspended_ticks: 0,
    };

    pub(crate) const fn priority(&self) -> u8 {
        self.priority
    }

    pub(crate) const fn set_priority(&mut self, priority: u8) {
        self.priority = priority;
    }

    /// Returns the target of this member's recent manual transfer.
    pub(crate) fn chosen_leader(&self) -> Option<NodeId> {
        self.chosen.map(|choice| choice.leader)
    }

    /// Records the current leader. Returns whether that is a setback: a transfer to another member
    /// has failed, or the previous leader had a higher priority.
    fn observe_leader(&mut self, node: NodeId, priority: Option<u8>) -> bool {
        let has_transfer_failed = self.attempted.take().is_some_and(|target| target != node);
        let Some(priority) = priority else { return has_transfer_failed };

        let previous = self.last_leader.replace(KnownLeader { node, priority });
        let is_less_preferred =
            previous.is_some_and(|previous| previous.node != node && previous.priority > priority);
        has_transfer_failed || is_less_preferred
    }
}

impl Raft {
    /// The priority of a member that has set or announced none.
    pub const DEFAULT_PRIORITY: u8 = 50;

    /// Keeps the `leader` that an operator has chosen, whatever its priority.
    pub(crate) fn on_leader_chosen(&mut self, leader: NodeId) {
        let ticks_left = self.core.config.ticks(CHOICE_MILLIS);
        self.core.preference.chosen = Some(ManualChoice { leader, ticks_left });
    }

    /// Returns the target of the transfer by priority that this member has started, until the
    /// outcome is known.
    #[must_use]
    pub const fn priority_transfer(&self) -> Option<NodeId> {
        self.core.preference.attempted
    }

    /// On a leader, returns the best target for a leadership transfer among the other data voters
    /// that satisfy `is_candidate`. The criteria, in order: the voter responds, is
    /// [healthy](Self::is_healthy_follower), is up to date, has the highest priority, and has the
    /// longest log.
    #[must_use]
    pub fn best_successor(&self, is_candidate: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };

        let best = self
            .configuration()
            .data_voters()
            .filter_map(|node| leader.followers.get(&node))
            .filter(|progress| is_candidate(progress.member.node))
            .max_by_key(|progress| self.successor_rank(progress))?;
        Some(best.member.node)
    }

    /// Rates a follower as the target of a leadership transfer.
    fn successor_rank(&self, progress: &Progress) -> SuccessorRank {
        let core = &self.core;
        let node = progress.member.node;

        // Prefer measurements: each quorum check resets `active`, which favours the nearest voter.
        let is_responsive = if core.peers.has_links() {
            core.responsive_link(progress).is_some()
        } else {
            progress.active
        };

        // A transfer has little time, and on a thin link even a few entries take long.
        let is_up_to_date = if core.timeouts.is_adaptive() {
            progress.flow_control.keeps_up() || progress.matched >= core.log.committed()
        } else {
            core.has_caught_up(progress)
        };
        let priority = core.priority_of(node).unwrap_or(Self::DEFAULT_PRIORITY);

        SuccessorRank {
            is_responsive,
            is_healthy: self.is_healthy_follower(node),
            priority: is_up_to_date.then_some(priority),
            matched: progress.matched,
            node: Reverse(node),
        }
    }

    /// Returns whether `node` needs no snapshot from this leader, and has not announced that it
    /// can't lead. The oldest versions announce nothing.
    #[must_use]
    pub fn is_healthy_follower(&self, node: NodeId) -> bool {
        self.announcement_of(node).is_none_or(|announcement| announcement.can_lead)
            && !self.installing().any(|other| other == node)
    }

    /// Updates the hold time and the suspension. On a leader, also starts a transfer by priority if
    /// one is due. Called on each tick.
    pub(crate) fn tick_priority(&mut self) {
        self.core.tick_suspension();

        // Without measurements, no follower is known to be connected.
        if !self.core.peers.has_links() {
            return;
        }

        self.tick_hold_time();
        if let Some(successor) = self.preferred_successor() {
            self.core.preference.attempted = Some(successor);
            self.transfer(successor);
        }
    }

    /// Doubles the hold time after a failed transfer or a change to a less preferred leader, and
    /// lets the hold time decay otherwise.
    fn tick_hold_time(&mut self) {
        // The outcome of a transfer is known only once it has ended and there is a leader.
        let is_transferring = matches!(&self.role, Role::Leader(state) if state.transfer.is_some());
        let is_setback = match self.leader() {
            Some(leader) if !is_transferring => {
                let priority = self.core.priority_of(leader.node);
                self.core.preference.observe_leader(leader.node, priority)
            }
            _ => false,
        };

        let Core { config, preference, .. } = &mut self.core;
        preference.hold_decay_ticks = preference.hold_decay_ticks.saturating_sub(1);
        if is_setback || preference.hold_decay_ticks == 0 {
            let millis = preference.hold_millis;
            let millis = if is_setback { millis * 2 } else { millis / 2 };
            preference.hold_millis = millis.clamp(HOLD_MILLIS_MIN, HOLD_MILLIS_MAX);
            preference.hold_decay_ticks = config.ticks(HOLD_MILLIS_MAX);
        }
    }

    /// On a leader, counts for how long each follower has been eligible. Returns the eligible voter
    /// with the highest priority, once its hold time has passed.
    fn preferred_successor(&mut self) -> Option<NodeId> {
        let may_transfer =
            self.check_can_change().is_ok() && self.core.preference.suspended_ticks == 0;
        let Role::Leader(leader) = &mut self.role else { return None };
        let hold_ticks = self.core.hold_ticks();

        let mut best = None;
        for (node, progress) in &mut leader.followers {
            let priority = self.core.priority_if_eligible(progress);
            let eligible_ticks =
                if priority.is_some() { progress.eligibility.ticks.saturating_add(1) } else { 0 };
            progress.eligibility.ticks = eligible_ticks;

            // Wait for a better voter only once it is halfway there, because it may be unstable.
            if eligible_ticks >= hold_ticks / 2 {
                best = best.max(Some(PreferenceRank { priority, eligible_ticks, node: *node }));
            }
        }

        let best = best?;
        if !may_transfer || best.eligible_ticks < hold_ticks {
            return None;
        }

        // If the transfer fails, the next attempt waits for another hold time.
        leader.followers.get_mut(&best.node)?.eligibility.restart();
        Some(best.node)
    }
}

impl Core {
    /// Whether this member holds data, is healthy, and is connected to a quorum.
    pub(crate) fn can_lead(&self) -> bool {
        let is_connected =
            |node| u64::from(node == self.config.me.node || self.peers.is_connected(node));

        !self.is_witness()
            && self.can_store(self.config.me.node)
            && quorum::majority_value(self.configuration(), is_connected) == 1
    }

    /// Returns the priority of this member, or the one that a peer has announced.
    pub(crate) fn priority_of(&self, node: NodeId) -> Option<u8> {
        if node == self.config.me.node {
            return Some(self.preference.priority);
        }
        self.peers.announcement(node).map(|announcement| announcement.priority)
    }

    /// Returns the ticks until a transfer by priority may be due.
    pub(crate) fn priority_deadline(&self, leader: &Leader) -> u32 {
        if !self.peers.has_links() {
            return NO_DEADLINE;
        }

        // The hold time may decay before a follower has been eligible for that long.
        let eligible_ticks = leader.followers.values().map(|progress| progress.eligibility.ticks);
        let ticks_left = self.hold_ticks().saturating_sub(eligible_ticks.max().unwrap_or(0));
        ticks_left.min(self.preference.hold_decay_ticks).max(self.preference.suspended_ticks)
    }

    fn hold_ticks(&self) -> u32 {
        let mut ticks = self.config.ticks(self.preference.hold_millis);
        bug!(HoldTimeTooShort => ticks /= 10);
        ticks
    }

    /// Returns a follower's priority, if the priority is higher than this leader's and the follower
    /// could lead. A follower without an announcement is never eligible, because its health is
    /// unknown.
    fn priority_if_eligible(&self, progress: &Progress) -> Option<u8> {
        let node = progress.member.node;
        let announcement = self.peers.announcement(node)?;

        let is_eligible = announcement.priority > self.preference.priority
            && announcement.can_lead
            && self.peers.is_connected(node)
            && self.configuration().data_voters().any(|voter| voter == node)
            && self.has_caught_up(progress)
            && !self.would_hand_back(node);
        is_eligible.then_some(announcement.priority)
    }

    /// Restarts the suspension while any member announces this member as the operator's choice.
    fn tick_suspension(&mut self) {
        let preference = &mut self.preference;
        let announced = self.peers.announcements().map(|peer| peer.chosen_leader);
        let mut choices = announced.chain([preference.chosen_leader()]).flatten();
        preference.suspended_ticks = if choices.any(|node| node == self.config.me.node) {
            self.config.ticks(SUSPENSION_MILLIS)
        } else {
            preference.suspended_ticks.saturating_sub(1)
        };

        // This member announces its own choice only for a limited time.
        match &mut preference.chosen {
            Some(choice) if choice.ticks_left > 0 => choice.ticks_left -= 1,
            _ => preference.chosen = None,
        }
    }
}
