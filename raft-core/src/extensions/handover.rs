//! The rule for a leader that makes too little progress, and whose heartbeats would otherwise
//! prevent the election of a better one:
//!
//! > A leader that keeps entries waiting hands over its leadership if, and only if, a quorum
//! > without it would be more than twice as fast.
//!
//! Each voter announces the [sync time](super::disks) of such a quorum. Any two quorums intersect,
//! so a leader that passes check-quorum hears of every alternative, even across a partial
//! partition. If all disks are slow, or the others form no quorum, the leader stays.
//!
//! A handover is a leadership transfer. If that fails while the leader is *stuck*, the leader steps
//! down and lets the others campaign first, because its longer log would win again. That *pause*
//! outlasts the election of a successor, until that has committed an entry. A successor that is no
//! voter resigns at its first commit, and could otherwise pass the leadership straight back. The
//! member therefore also refuses transfers during its pause.
//!
//! Each handover doubles the time that this member tolerates as a future leader, and its pause, so
//! that leadership does not circulate. A stalled or full disk causes no doubling, because it is the
//! evident cause.

#[cfg(test)]
mod tests;

use crate::extensions::peers::{NEVER, TRANSIT_MARGIN_MILLIS};
use crate::mutation::bug;
use crate::probe::View;
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::protocol::install_snapshot::SnapshotSender;
use crate::protocol::progress::Progress;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::protocol::writes::FULL_DISK_TRANSFER_TICKS;
use crate::vocabulary::{Index, NodeId};

/// The factor by which an alternative must be faster.
const SPEEDUP_MIN: u64 = 2;
/// The error of the difference between two measurements.
const RESOLUTION_TICKS: u32 = 2;
/// The time for which a leader may keep entries waiting while it is slow, but not stuck.
const SLOW_MILLIS_MAX: u64 = 3_000;
/// The election timeouts in which a peer can win: two for its timer, and one for the votes.
const PAUSE_TIMEOUTS: u64 = 3;
/// The time up to which the pause doubles. The other voters may all be unelectable.
const EXTENDED_PAUSE_MILLIS_MAX: u64 = 5_000;
/// How often the limits double at most, and the time after which they halve again.
const DOUBLINGS_MAX: u32 = 3;
const HALVING_MILLIS: u64 = 60_000;

/// A leader's record of its progress. Times are in ticks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Watchdog {
    /// The commit index at the last tick.
    committed: Index,
    /// A sum that changes whenever a voter gets closer to the next commit.
    position: u64,
    /// The time for which entries have waited since the commit index last rose.
    waiting_ticks: u32,
    /// The time since `position` changed, with and without data in transit.
    transit_ticks: u32,
    stuck_ticks: u32,
    /// The time for which entries have waited while another quorum was faster.
    slow_ticks: u32,
    handover: Option<Handover>,
}

/// A handover that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Handover {
    /// The voter with the faster quorum.
    voter: NodeId,
    /// The leader's delay at the beginning.
    delay_millis: u64,
    /// The time until the transfer counts as failed.
    ticks_left: u32,
}

/// The effects of a member's handovers that outlast its leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Backoff {
    /// How often the limits have doubled, in case the cause lies elsewhere and every leader has it.
    doublings: u32,
    /// Ticks until the limits halve.
    halving_ticks: u32,
    /// Ticks until this member may campaign again.
    pause_ticks: u32,
}

impl Watchdog {
    /// Records a step towards the next commit.
    pub(crate) const fn on_progress(&mut self) {
        self.transit_ticks = 0;
        self.stuck_ticks = 0;
    }
}

impl Backoff {
    const fn apply_to(&self, limit_ticks: u32) -> u32 {
        limit_ticks.saturating_mul(1 << self.doublings)
    }
}

impl Raft {
    /// On a leader, returns for how many milliseconds entries have waited since the commit index
    /// last rose. Returns 0 if no entry waits, or on another member.
    #[must_use]
    pub fn commit_wait_millis(&self) -> u64 {
        let Role::Leader(leader) = &self.role else { return 0 };
        self.core.config.millis(leader.watchdog.waiting_ticks)
    }

    /// Whether this member has stepped down recently, and does not campaign, even on request.
    pub(crate) fn is_pausing(&self) -> bool {
        let has_successor = || self.leader().is_some() && self.core.has_committed_in_term();
        self.core.backoff.pause_ticks > 0 && !has_successor()
    }

    /// Lets the effects of past handovers expire. Called on each tick.
    pub(crate) fn tick_backoff(&mut self) {
        let is_pausing = self.is_pausing();
        let Core { config, backoff, .. } = &mut self.core;
        backoff.pause_ticks = if is_pausing { backoff.pause_ticks - 1 } else { 0 };

        backoff.halving_ticks = backoff.halving_ticks.saturating_sub(1);
        if backoff.halving_ticks == 0 && backoff.doublings > 0 {
            backoff.doublings -= 1;
            backoff.halving_ticks = config.ticks(HALVING_MILLIS);
        }
    }

    /// Applies the rule, which may make this member a follower. Called on each tick of a leader.
    pub(crate) fn tick_handover(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        self.core.watch_commits(leader);
        self.core.watch_speed(leader);

        let Some(handover) = &mut leader.watchdog.handover else {
            return self.begin_handover_if_due();
        };
        handover.ticks_left = handover.ticks_left.saturating_sub(1);
        if handover.ticks_left == 0 {
            self.on_transfer_failed();
        }
    }

    /// Starts the transfer if this leader is stuck or has been slow for too long, and a voter has a
    /// faster quorum.
    fn begin_handover_if_due(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let core = &self.core;
        let is_stuck = core.is_stuck(leader);
        if !is_stuck && !core.has_been_slow(leader) {
            return;
        }

        // A leader that works yields only to a successor that is ready. A stuck one also yields if
        // the witness is its only contact with the faster quorum.
        let is_successor = |node| {
            core.has_faster_quorum(leader, node) && (is_stuck || self.is_healthy_follower(node))
        };
        let successor = self.best_successor(is_successor);
        let Some(voter) = successor.or(core.faster_voter(leader).filter(|_| is_stuck)) else {
            return;
        };

        let delay_millis = core.delay_millis(leader);
        let allowance_ticks = core.disk_allowance_ticks(voter);
        let ticks_left = core.timeout_with(voter).saturating_add(allowance_ticks);
        if let Role::Leader(leader) = &mut self.role {
            leader.watchdog.handover = Some(Handover { voter, delay_millis, ticks_left });
        }

        self.core.double_limits();
        if let Some(successor) = successor {
            self.transfer(successor);
        }
    }

    /// Steps down if this leader is still stuck. Otherwise it begins to measure again.
    fn on_transfer_failed(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let core = &mut self.core;
        leader.watchdog.handover = None;
        leader.watchdog.slow_ticks = 0;

        // The limit that has just doubled applies only to the next handover.
        let is_still_stuck =
            core.has_disk_failed() || leader.watchdog.stuck_ticks >= core.stall_limit_ticks();
        if is_still_stuck && core.faster_voter(leader).is_some() {
            core.backoff.pause_ticks = core.pause_ticks();
            self.become_follower(self.core.term, None);
        }
    }
}

/// The measurement of a leader's progress.
impl Core {
    /// Counts the time for which entries wait, and the part of it in which nothing advances.
    fn watch_commits(&self, leader: &mut Leader) {
        bug!(StuckLeaderStays => leader.watchdog.on_progress());
        let committed = self.log.committed();
        if committed > leader.watchdog.committed || committed >= self.last_committable() {
            leader.watchdog.committed = committed;
            leader.watchdog.waiting_ticks = 0;
            return leader.watchdog.on_progress();
        }

        let position = self.awaited_voters(leader).map(position_of).fold(0, u64::wrapping_add);
        let is_in_transit = self
            .awaited_voters(leader)
            .any(|progress| self.is_in_transit(progress, leader.watchdog.transit_ticks));

        let watchdog = &mut leader.watchdog;
        watchdog.waiting_ticks = watchdog.waiting_ticks.saturating_add(1);
        if position != watchdog.position {
            watchdog.position = position;
            watchdog.on_progress();
        } else if is_in_transit {
            watchdog.transit_ticks = watchdog.transit_ticks.saturating_add(1);
        } else {
            watchdog.stuck_ticks = watchdog.stuck_ticks.saturating_add(1);
        }
    }

    /// Returns the voters that hold no entry that could commit next (§5.4.2).
    fn awaited_voters<'a>(&self, leader: &'a Leader) -> impl Iterator<Item = &'a Progress> {
        leader.followers.values().filter(|progress| {
            let can_commit = progress.matched > self.log.committed()
                && self.log.term(progress.matched) == Some(self.term);
            !can_commit && self.configuration().is_voter(progress.member)
        })
    }

    /// Whether data that a voter can store may still be crossing its link after `transit_ticks`.
    /// Without a bound, other traffic could hide that the data is lost.
    fn is_in_transit(&self, progress: &Progress, transit_ticks: u32) -> bool {
        let node = progress.member.node;
        let late_ticks = transit_ticks.saturating_sub(self.config.ticks(TRANSIT_MARGIN_MILLIS));

        self.responsive_link(progress).is_some_and(|link| link.is_sending || link.is_receiving)
            && self.can_store(node)
            && late_ticks <= self.transmission_ticks(progress)
    }

    /// Counts the time for which entries wait while another quorum is faster. Idle time neither
    /// counts nor restarts the count, so that a light load leaves a slow disk too.
    fn watch_speed(&self, leader: &mut Leader) {
        let is_idle = !self.has_waiting_entries();
        if is_idle && leader.watchdog.slow_ticks == 0 {
            return;
        }

        if self.faster_voter(leader).is_none() {
            leader.watchdog.slow_ticks = 0;
        } else if !is_idle {
            leader.watchdog.slow_ticks = leader.watchdog.slow_ticks.saturating_add(1);
        }
    }

    fn has_waiting_entries(&self) -> bool {
        self.log.committed().min(self.log.durable()) < self.log.last().index
    }

    /// Returns the ticks until a handover may begin or end.
    pub(crate) fn handover_deadline(&self, leader: &Leader) -> u32 {
        if let Some(handover) = leader.watchdog.handover {
            return handover.ticks_left;
        }

        // A handover needs both an exceeded limit and a faster quorum.
        match self.ticks_until_limit(leader) {
            NO_DEADLINE => NO_DEADLINE,
            ticks => ticks.max(self.ticks_until_faster_quorum(leader)),
        }
    }

    /// Returns the least number of ticks after which this leader is stuck or has been slow.
    fn ticks_until_limit(&self, leader: &Leader) -> u32 {
        if self.has_disk_failed() || self.has_been_slow(leader) {
            return NEXT_TICK;
        }

        // The time that has already counted may exceed a limit once that has halved.
        let backoff = &self.backoff;
        let halving_ticks = if backoff.doublings > 0 { backoff.halving_ticks } else { NO_DEADLINE };
        if !self.has_waiting_entries() {
            return halving_ticks;
        }

        let Watchdog { stuck_ticks, slow_ticks, .. } = *leader.watchdog;
        let until_stuck = backoff.apply_to(self.stall_limit_ticks()).saturating_sub(stuck_ticks);
        let until_slow = self.slow_limit_ticks().saturating_sub(slow_ticks);
        halving_ticks.min(until_stuck).min(until_slow)
    }

    /// Whether this leader's disk or its next commit has stopped advancing.
    fn is_stuck(&self, leader: &Leader) -> bool {
        let is_full = self.writes.full_for_ticks() >= Some(FULL_DISK_TRANSFER_TICKS);
        bug!(StalledLeaderStays => if self.is_disk_stalled() { return is_full });
        is_full || self.is_disk_stalled() || self.is_commit_stalled(leader)
    }

    fn is_commit_stalled(&self, leader: &Leader) -> bool {
        leader.watchdog.stuck_ticks >= self.backoff.apply_to(self.stall_limit_ticks())
    }

    fn has_been_slow(&self, leader: &Leader) -> bool {
        bug!(SlowLeaderStays => return false);
        leader.watchdog.slow_ticks >= self.slow_limit_ticks()
    }

    fn slow_limit_ticks(&self) -> u32 {
        self.backoff.apply_to(self.config.ticks(SLOW_MILLIS_MAX).max(self.stall_limit_ticks()))
    }

    /// Returns the time for which a leader that steps down lets the others campaign: the stall
    /// limit or [`PAUSE_TIMEOUTS`] of their election timeouts, whichever is longer. Their timeouts
    /// may be far longer than its own.
    fn pause_ticks(&self) -> u32 {
        bug!(PauseIgnoresPeerTimeouts => return self.stall_limit_ticks());
        let voters = self.configuration().voters();
        let announcements = voters.filter_map(|voter| self.peers.announcement(voter.id.node));
        let longest_millis =
            announcements.map(|peer| peer.effective_timeout_millis).max().unwrap_or(0);

        let election_ticks = self.config.ticks(longest_millis.saturating_mul(PAUSE_TIMEOUTS));
        let base_ticks = election_ticks.max(self.stall_limit_ticks());

        // Delayed messages of this leader may restart the others' timers for a while.
        let extended_ticks = self.backoff.apply_to(base_ticks);
        extended_ticks.min(self.config.ticks(EXTENDED_PAUSE_MILLIS_MAX)).max(base_ticks)
    }

    /// Makes this member more patient as a future leader, unless its own disk is the evident cause.
    fn double_limits(&mut self) {
        if !self.has_disk_failed() {
            self.backoff.doublings = (self.backoff.doublings + 1).min(DOUBLINGS_MAX);
            self.backoff.halving_ticks = self.config.ticks(HALVING_MILLIS);
        }
    }
}

/// The comparison with other quorums.
impl Core {
    /// Returns the time by which this leader delays a write, apart from its transmission.
    fn delay_millis(&self, leader: &Leader) -> u64 {
        self.sync_millis_as_leader(None).max(self.stuck_millis(leader))
    }

    /// Returns the time for which the next commit has not advanced, or 0 below the stall limit. A
    /// shorter wait is a matter of round trips, which any leader has.
    fn stuck_millis(&self, leader: &Leader) -> u64 {
        let stuck_ticks = leader.watchdog.stuck_ticks;
        if stuck_ticks >= self.stall_limit_ticks() { self.config.millis(stuck_ticks) } else { 0 }
    }

    /// Returns any voter that is part of a faster quorum.
    fn faster_voter(&self, leader: &Leader) -> Option<NodeId> {
        // Nothing is measurably faster than the usual leader, which thus skips the search.
        if self.delay_millis(leader) <= self.config.millis(RESOLUTION_TICKS) {
            return None;
        }

        let mut voters = self.configuration().voters().map(|voter| voter.id.node);
        voters.find(|voter| self.has_faster_quorum(leader, *voter))
    }

    /// Whether `voter` is part of a quorum without this leader that is worth a change of leader.
    fn has_faster_quorum(&self, leader: &Leader, voter: NodeId) -> bool {
        let Some(progress) = leader.followers.get(&voter) else { return false };
        bug!(LeaderYieldsToAnyVoter => return true);

        let tolerated_millis = self.tolerated_millis(voter, self.alternative_millis(progress));
        self.delay_millis(leader) > tolerated_millis && self.is_replaceable(leader)
    }

    /// Returns the least number of ticks after which another quorum is faster. This leader's delay
    /// grows at most as fast as time passes.
    fn ticks_until_faster_quorum(&self, leader: &Leader) -> u32 {
        bug!(LeaderYieldsToAnyVoter => return NEXT_TICK);
        let voters = self.configuration().voters();
        let tolerated_millis = voters
            .filter_map(|voter| leader.followers.get(&voter.id.node))
            .map(|voter| self.tolerated_millis(voter.member.node, self.alternative_millis(voter)))
            .fold(NEVER, u64::min);
        if tolerated_millis == NEVER {
            return NO_DEADLINE;
        }

        let stuck_millis = self.config.millis(leader.watchdog.stuck_ticks);
        let delay_millis = self.sync_millis_as_leader(None).max(stuck_millis);
        self.config.ticks(tolerated_millis.saturating_sub(delay_millis))
    }

    /// Whether `voter` would hand the leadership back to this member, because its disk is slower.
    pub(super) fn would_hand_back(&self, voter: NodeId) -> bool {
        self.sync_millis_of(voter) > self.tolerated_millis(voter, self.sync_millis_as_leader(None))
    }

    /// Returns the delay up to which the leadership does not move between this member and `peer`,
    /// although one of them would need only `alternative_millis`. The margin is two ticks and a
    /// round trip, plus an election timeout if their priorities differ.
    fn tolerated_millis(&self, peer: NodeId, alternative_millis: u64) -> u64 {
        // Beside a long link, a disk matters little. An operator's preference is worth more still.
        let round_trip_millis = self.peers.link(peer).map_or(0, |link| link.round_trip_millis);
        let has_preference =
            self.priority_of(peer).is_some_and(|priority| priority != self.preference.priority());
        let preference_ticks = if has_preference { self.timeouts.effective_ticks() } else { 0 };

        alternative_millis
            .saturating_mul(SPEEDUP_MIN)
            .saturating_add(round_trip_millis)
            .saturating_add(self.config.millis(preference_ticks.saturating_add(RESOLUTION_TICKS)))
    }

    /// Returns the sync time of a voter's fastest quorum without this leader.
    fn alternative_millis(&self, progress: &Progress) -> u64 {
        let node = progress.member.node;

        // A driver may not measure silence, so a recent response counts too.
        let has_responded = progress.active && self.peers.is_connected(node);
        if self.peers.has_links() && self.responsive_link(progress).is_none() && !has_responded {
            return NEVER;
        }

        let announcement = self.peers.announcement(node);
        if let Some(millis) = announcement.and_then(|announced| announced.quorum_sync_millis) {
            return millis;
        }

        // An older version announces only its health. A voter that announces nothing counts if it
        // has stored an entry that waits, or if this leader's own disk has failed.
        let is_healthy = match announcement {
            Some(announcement) => announcement.can_lead,
            None => progress.matched > self.log.committed() || self.has_disk_failed(),
        };
        if is_healthy { self.usual_sync_millis() } else { NEVER }
    }

    /// Whether the other voters form a quorum, and one of them could get the witness's vote.
    fn is_replaceable(&self, leader: &Leader) -> bool {
        let configuration = self.configuration();
        let is_other = |node| u64::from(node != self.config.me.node);
        let matched = |node| leader.followers.get(&node).map(|progress| progress.matched);
        let longest_log = configuration.data_voters().filter_map(matched).max();

        // A voter may hold more than it has acknowledged. Once nothing advances, only an election
        // can show that.
        let mut may_hold_more = leader.watchdog.stuck_ticks >= self.stall_limit_ticks();
        bug!(StuckLeaderTrustsMatchIndexes => may_hold_more = false);

        quorum::majority_value(configuration, is_other) == 1
            && (may_hold_more || longest_log >= configuration.witness.and_then(matched))
    }
}

/// Returns a number that changes when a follower stores entries or a part of a snapshot.
fn position_of(progress: &Progress) -> u64 {
    let transfer = progress.snapshot_sender().and_then(SnapshotSender::stored_and_length);
    let (snapshot_bytes, _) = transfer.unwrap_or_default();
    progress.matched.0.wrapping_add(snapshot_bytes)
}

impl View<'_> {
    /// The time for which a leader's next commit has not advanced, or 0 below the stall limit.
    pub fn stuck_millis(self) -> u64 {
        let Role::Leader(leader) = &self.0.role else { return 0 };
        self.0.core.stuck_millis(leader)
    }

    /// The voter that has caused a handover in progress, and the leader's delay in milliseconds.
    pub fn handover(self) -> Option<(NodeId, u64)> {
        let Role::Leader(leader) = &self.0.role else { return None };
        leader.watchdog.handover.map(|handover| (handover.voter, handover.delay_millis))
    }
}
