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

use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::quorum;
use crate::vocabulary::types::NodeId;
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
    pub(crate) priority: u8,
    hold_millis: u64,
    /// Ticks until the hold time halves.
    hold_decay_ticks: u32,
    /// The latest leader whose priority was known, and that priority.
    last_leader: Option<(NodeId, u8)>,
    /// The target of this member's transfer by priority, until the outcome is known.
    attempted: Option<NodeId>,
    /// The target of this member's manual transfer, and the ticks for which it is still announced.
    chosen: Option<(NodeId, u32)>,
    /// Ticks until this member may transfer leadership by priority again.
    suspended_ticks: u32,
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

    pub(crate) fn chosen_leader(&self) -> Option<NodeId> {
        self.chosen.map(|(node, _)| node)
    }
}

impl Raft {
    /// The priority of a member that has set or announced none.
    pub const DEFAULT_PRIORITY: u8 = 50;

    /// Keeps the `leader` that an operator has chosen, whatever its priority.
    pub(crate) fn on_leader_chosen(&mut self, leader: NodeId) {
        self.core.preference.chosen = Some((leader, self.core.config.ticks(CHOICE_MILLIS)));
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
        let (Role::Leader(leader), core) = (&self.role, &self.core) else { return None };
        let rank = |node| {
            let progress = leader.followers.get(&node).filter(|_| is_candidate(node))?;
            // Each quorum check resets `active`, which would favour the nearest voter.
            let is_responsive = match core.peers.links.get(&node) {
                Some(link) => core.config.ticks(link.silence_millis) < core.timeout_with(node),
                None => core.peers.links.is_empty() && progress.active,
            };
            // A transfer has little time, and on a thin link even a few entries take long.
            let is_up_to_date = if core.timeouts.is_adaptive() {
                progress.pacing.keeps_up || progress.matched >= core.log.committed()
            } else {
                core.has_caught_up(progress)
            };
            let priority =
                is_up_to_date.then(|| core.priority_of(node).unwrap_or(Self::DEFAULT_PRIORITY));
            let is_healthy = self.is_healthy_follower(node);
            Some((is_responsive, is_healthy, priority, progress.matched, Reverse(node)))
        };
        core.configuration().data_voters().filter_map(rank).max().map(|(.., node)| node.0)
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
        if self.core.peers.links.is_empty() {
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
        let is_transferring = matches!(&self.role, Role::Leader(state) if state.transfer.is_some());
        let leader = self.leader().map(|leader| leader.node).filter(|_| !is_transferring);
        let priority = leader.and_then(|leader| self.core.priority_of(leader));
        let Core { config, preference, .. } = &mut self.core;
        let mut is_setback = false;
        if let Some(leader) = leader {
            is_setback |= preference.attempted.take().is_some_and(|target| target != leader);
        }
        if let Some((leader, priority)) = leader.zip(priority) {
            let previous = preference.last_leader.replace((leader, priority));
            is_setback |= previous.is_some_and(|(node, was)| node != leader && was > priority);
        }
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
        let hold_ticks = self.core.config.ticks(self.core.preference.hold_millis);
        let mut best = None;
        for (node, progress) in &mut leader.followers {
            let priority = self.core.priority_if_eligible(progress);
            progress.eligible_ticks =
                priority.map_or(0, |_| progress.eligible_ticks.saturating_add(1));
            // Wait for a better voter only once it is halfway there, because it may be unstable.
            if progress.eligible_ticks >= hold_ticks / 2 {
                best = best.max(Some((priority, progress.eligible_ticks, *node)));
            }
        }
        let (.., node) = best.filter(|(_, ticks, _)| may_transfer && *ticks >= hold_ticks)?;
        leader.followers.get_mut(&node)?.eligible_ticks = 0;
        Some(node)
    }
}

impl Core {
    /// Whether this member holds data, is healthy, and is connected to a quorum.
    pub(crate) fn can_lead(&self) -> bool {
        let is_connected =
            |node| u64::from(node == self.config.me.node || self.peers.links.contains_key(&node));
        let is_stalled =
            self.writes.oldest_write_age_ticks() >= u64::from(self.config.stalled_write_ticks);
        let is_faulty = self.writes.is_full() || self.repair.is_some() || self.is_withdrawn();
        !self.is_witness()
            && !is_stalled
            && !is_faulty
            && quorum::majority_value(self.configuration(), is_connected) == 1
    }

    /// Returns the priority of this member, or the one that a peer has announced.
    pub(crate) fn priority_of(&self, node: NodeId) -> Option<u8> {
        if node == self.config.me.node {
            return Some(self.preference.priority);
        }
        self.peers.announcements.get(&node).map(|announcement| announcement.priority)
    }

    /// Returns a follower's priority, if the priority is higher than this leader's and the follower
    /// could lead. A follower without an announcement is never eligible, because its health is
    /// unknown.
    fn priority_if_eligible(&self, progress: &Progress) -> Option<u8> {
        let node = progress.member.node;
        let announcement = self.peers.announcements.get(&node)?;
        let is_eligible = announcement.priority > self.preference.priority
            && announcement.can_lead
            && self.peers.links.contains_key(&node)
            && self.configuration().data_voters().any(|voter| voter == node)
            && self.has_caught_up(progress);
        is_eligible.then_some(announcement.priority)
    }

    /// Restarts the suspension while any member announces this member as the operator's choice.
    fn tick_suspension(&mut self) {
        let preference = &mut self.preference;
        let announced = self.peers.announcements.values().map(|peer| peer.chosen_leader);
        let mut choices = announced.chain([preference.chosen_leader()]).flatten();
        preference.suspended_ticks = if choices.any(|node| node == self.config.me.node) {
            self.config.ticks(SUSPENSION_MILLIS)
        } else {
            preference.suspended_ticks.saturating_sub(1)
        };
        preference.chosen =
            preference.chosen.and_then(|(node, ticks)| Some((node, ticks.checked_sub(1)?)));
    }
}
