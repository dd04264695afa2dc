//! Rare heartbeats for an idle cluster. They never stop, so a missed wake-up costs a few seconds,
//! and not an outage. No lease, promise or vote depends on them.
//!
//! 1. A leader that has had no request for an election timeout marks its heartbeats to each
//!    follower that has the whole log. A follower that has acknowledged such a heartbeat is
//!    *quiet*, and gets one per idle interval.
//! 2. After a marked heartbeat, a follower's election timer stands still for three idle intervals.
//!    That of a permanent learner does so after any message, because no failover waits for it.
//! 3. A follower *wakes*, and restarts its timer, at a request, a pre-vote, the end of its
//!    connection to the leader, or the end of those intervals. It then refuses pre-votes for a
//!    whole timeout, in which a live leader can respond.
//! 4. If the leader's message is then overdue, the follower sends the voters a *wake-up*, so that
//!    their timers run together with its own. A wake-up is a heartbeat response that confirms no
//!    round, which a witness may send, and which older versions ignore.
//! 5. A leader wakes at a request, a pre-vote or a wake-up, and sends unmarked heartbeats at once.

#[cfg(test)]
mod tests;

use crate::mutation::bug;
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{Body, Cause, MemberId, NodeId, PromiseStatus, Round};

/// The idle intervals after which each end of a quiet link stops waiting for the other.
const SILENT_INTERVALS: u32 = 3;
const WAKE_UP: Body = Body::HeartbeatAck { round: 0 };

/// A member's idle interval, and its state as a follower.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Quiet {
    /// 0 if this member is never quiet.
    idle_ticks: u32,
    /// Whether the leader's latest heartbeat was marked.
    is_marked: bool,
    /// Whether this member has woken since the leader's latest message.
    has_woken: bool,
    /// The ticks for which a quiet learner's request has had no response.
    unanswered_ticks: Option<u32>,
}

/// A leader's record of its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Idleness {
    ticks_since_request: u32,
    is_idle: bool,
    /// Whether a follower waits to learn that this leader has woken.
    needs_round: bool,
}

/// A leader's agreement with one follower on rare heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Agreement {
    /// The first round of an unbroken series of marked heartbeats.
    first_marked_round: Option<u64>,
    /// Whether the follower has acknowledged one of them.
    is_quiet: bool,
    awaits_response: bool,
    /// The ticks since the follower was last quiet and owed no response.
    awaited_ticks: u32,
}

impl Quiet {
    pub(crate) const fn set_idle_ticks(&mut self, ticks: u32) {
        self.idle_ticks = ticks;
    }

    pub(crate) const fn on_leader_contact(&mut self) {
        self.has_woken = false;
        self.unanswered_ticks = None;
    }

    pub(crate) const fn on_role_changed(&mut self) {
        self.is_marked = false;
        self.unanswered_ticks = None;
    }
}

impl Idleness {
    pub(crate) const fn is_idle(&self) -> bool {
        self.is_idle
    }

    pub(crate) const fn needs_round(&self) -> bool {
        self.needs_round
    }

    pub(crate) const fn on_round(&mut self) {
        self.needs_round = false;
    }
}

impl Agreement {
    pub(crate) const NONE: Self = Self {
        first_marked_round: None,
        is_quiet: false,
        awaits_response: false,
        awaited_ticks: u32::MAX,
    };

    /// Returns the longest time for which the follower's silence can indicate a fault.
    pub(crate) const fn awaited_ticks(&self) -> u32 {
        self.awaited_ticks
    }

    pub(crate) fn on_response(&mut self, round: u64) {
        self.awaits_response = false;
        self.is_quiet |= self.first_marked_round.is_some_and(|first| round >= first);
    }

    /// Returns to the usual heartbeats, and returns whether the follower may believe otherwise.
    const fn end(&mut self) -> bool {
        self.is_quiet = false;
        self.first_marked_round.take().is_some()
    }
}

impl Raft {
    /// Records a client's or an operator's request.
    pub(crate) fn wake_for_request(&mut self) {
        bug!(RequestDoesNotWake => if self.is_quiet_follower() { return });

        // A learner's link may be unreliable, so it keeps waiting, and only wakes the voters.
        if self.is_quiet_learner() {
            self.core.quiet.unanswered_ticks.get_or_insert(0);
        } else {
            self.wake();
        }
    }

    /// Wakes this member if the message shows that a peer needs a leader.
    pub(crate) fn wake_for_message(&mut self, from: MemberId, body: &Body) {
        bug!(PreVoteDoesNotWake => if matches!(body, Body::PreVote { .. }) { return });
        match body {
            Body::PreVote { .. } | Body::Vote { .. } | Body::HeartbeatAck { round: 0 } => {
                self.wake_with_leader();
                self.respond_with_heartbeat(from);
            }
            Body::Propose { .. } | Body::Read { .. } => self.wake_with_leader(),
            Body::Proposed { .. } | Body::ReadAt { .. } => self.core.quiet.unanswered_ticks = None,
            _ => {}
        }
    }

    /// Ends the agreement with a peer that has connected or disconnected.
    pub(crate) fn wake_for_connection(&mut self, peer: MemberId) {
        if let Some(progress) = self.progress_mut(peer) {
            progress.agreement.end();
        } else if self.leader() == Some(peer) {
            self.wake_with_leader();
        }
    }

    /// Restarts a leader's idle time, or a quiet follower's election timer.
    fn wake(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.wake();
        } else if self.is_quiet_follower() {
            self.core.quiet.is_marked = false;
            self.core.quiet.has_woken = true;

            // Counting less time since the leader's last message only extends this voter's promise.
            self.core.elapsed_ticks = 0;
            self.core.ticks_since_leader = 0;
        }
    }

    /// Wakes this member. A quiet follower also wakes its leader, which has no other cause.
    fn wake_with_leader(&mut self) {
        if let Some(leader) = self.leader().filter(|_| self.is_quiet_follower()) {
            self.core.send_now(leader, WAKE_UP);
        }
        self.wake();
    }

    /// Makes a follower's heartbeat due, because it doubts this leader. A learner would otherwise
    /// wait for an idle interval.
    fn respond_with_heartbeat(&mut self, follower: MemberId) {
        if let Some(progress) = self.progress_mut(follower) {
            progress.flow_control.make_heartbeat_due();
        }
    }

    /// Whether this member is a follower whose election timer stands still.
    pub(crate) fn is_quiet_follower(&self) -> bool {
        let quiet = &self.core.quiet;
        !quiet.has_woken && (quiet.is_marked || self.is_quiet_learner())
    }

    /// Whether this member is a permanent learner that asks its leader for rare heartbeats.
    pub(crate) fn is_quiet_learner(&self) -> bool {
        self.learner_link().is_some()
            && self.core.idle_ticks().is_some_and(|ticks| ticks > self.core.heartbeat_ticks())
    }

    /// Advances the idle time of a leader, or the wait of a follower. Called on each tick.
    pub(crate) fn tick_quiet(&mut self) {
        if self.core.idle_ticks().is_none() {
            return;
        }
        if let Role::Leader(leader) = &mut self.role {
            return self.core.tick_idleness(leader);
        }

        let overdue_ticks = self.core.overdue_ticks();
        let is_quiet = self.is_quiet_follower();
        let core = &mut self.core;
        let unanswered_ticks = &mut core.quiet.unanswered_ticks;
        *unanswered_ticks = unanswered_ticks.map(|ticks| ticks + 1);

        let is_overdue = unanswered_ticks.take_if(|ticks| *ticks >= overdue_ticks).is_some()
            || (core.quiet.has_woken && core.ticks_since_leader == overdue_ticks);
        if is_overdue && self.leader().is_some() {
            self.core.wake_voters();
        }

        if is_quiet {
            self.core.elapsed_ticks = 0;
            if self.core.ticks_since_leader >= self.quiet_wait_ticks() {
                bug!(LateHeartbeatStartsElection =>
                    if !self.is_quiet_learner() { return self.campaign(Cause::Timeout) });
                self.wake_with_leader();
            }
        }
    }

    /// Returns the ticks until a quiet follower wakes, or a learner wakes the voters.
    pub(crate) fn quiet_deadline(&self) -> u32 {
        let Core { quiet, ticks_since_leader, .. } = &self.core;
        let until_overdue = |ticks| self.core.overdue_ticks().saturating_sub(ticks);
        let for_request = quiet.unanswered_ticks.map_or(NO_DEADLINE, until_overdue);
        if !self.is_quiet_follower() {
            return for_request;
        }

        for_request.min(self.quiet_wait_ticks().saturating_sub(*ticks_since_leader))
    }

    /// Returns the silence of the leader after which a quiet follower wakes. A learner gets the
    /// interval that it requests, whatever the leader's.
    fn quiet_wait_ticks(&self) -> u32 {
        let leader = self.leader().filter(|_| self.core.quiet.is_marked);
        let shared = leader.and_then(|leader| self.core.shared_idle_ticks(leader.node));
        bug!(LateHeartbeatStartsElection => if let Some(ticks) = shared { return ticks * 5 / 4 });
        shared.unwrap_or(self.core.quiet.idle_ticks).saturating_mul(SILENT_INTERVALS)
    }
}

impl Leader {
    /// Restarts the idle time, and ends all agreements.
    fn wake(&mut self) {
        self.idleness.ticks_since_request = 0;
        if !core::mem::take(&mut self.idleness.is_idle) {
            return;
        }

        for progress in self.followers.values_mut() {
            bug!(WakingLeaderChecksQuorumAtOnce => progress.active = false);
            if progress.agreement.end() {
                progress.flow_control.make_heartbeat_due();
                self.idleness.needs_round = true;
            }
        }
    }
}

impl Core {
    /// Returns this member's idle interval, if it can be quiet. Without a pre-vote, a candidate
    /// would depose a leader before anyone has woken.
    pub(crate) fn idle_ticks(&self) -> Option<u32> {
        let is_possible = self.timeouts.is_adaptive() && self.config.pre_vote.is_on();
        Some(self.quiet.idle_ticks).filter(|ticks| is_possible && *ticks > 0)
    }

    /// Records whether the leader's heartbeat is marked. A forwarded request that has crossed the
    /// heartbeat keeps this member awake.
    pub(crate) fn record_mark(&mut self, round: Round) {
        let has_requests = !self.forwarded.proposals.is_empty() || !self.forwarded.reads.is_empty();
        self.quiet.is_marked = round.promise == PromiseStatus::RequestedQuietly
            && self.idle_ticks().is_some()
            && !has_requests;
    }

    fn wake_voters(&mut self) {
        for voter in self.other_voters() {
            if self.peers.is_connected(voter.node) {
                self.send_now(voter, WAKE_UP);
            }
        }
    }

    /// Advances a leader's idle time, and ends the agreements that no longer hold.
    fn tick_idleness(&self, leader: &mut Leader) {
        let has_work = self.log.committed() < self.log.last().index
            || leader.reads.is_confirming()
            || leader.transfer.is_some();
        if has_work {
            leader.wake();
        }

        let idleness = &mut leader.idleness;
        idleness.ticks_since_request = idleness.ticks_since_request.saturating_add(1);
        idleness.is_idle |= idleness.ticks_since_request > self.timeouts.effective_ticks();

        for progress in leader.followers.values_mut() {
            let agreement = &mut progress.agreement;
            let is_awaited = !agreement.is_quiet || agreement.awaits_response;
            agreement.awaited_ticks =
                if is_awaited { agreement.awaited_ticks.saturating_add(1) } else { 0 };

            if agreement.is_quiet && self.agreement_deadline(progress) == 0 {
                progress.agreement.end();
            }
        }
    }

    /// Returns the ticks until the agreement with a quiet follower ends, unless it responds.
    fn agreement_deadline(&self, progress: &Progress) -> u32 {
        // The first of the intervals has passed when the unanswered heartbeat is sent.
        let interval = self.quiet_interval(progress).unwrap_or(0);
        let wait_ticks = interval.saturating_mul(SILENT_INTERVALS - 1);
        wait_ticks.saturating_sub(progress.agreement.awaited_ticks)
    }

    /// Returns the ticks until an idle leader's agreement with any follower may end.
    pub(crate) fn agreements_deadline(&self, leader: &Leader) -> u32 {
        let quiet = leader.followers.values().filter(|progress| progress.agreement.is_quiet);
        let deadlines = quiet.map(|progress| self.agreement_deadline(progress).max(NEXT_TICK));
        deadlines.min().unwrap_or(NO_DEADLINE)
    }

    /// Returns the shorter of the idle intervals of this member and `peer`, if both have one.
    fn shared_idle_ticks(&self, peer: NodeId) -> Option<u32> {
        let millis = self.peers.announcement(peer)?.idle_heartbeat_millis?;
        let announced = u32::try_from(millis / self.config.tick_millis).unwrap_or(u32::MAX);
        Some(announced.min(self.idle_ticks()?))
    }

    /// Returns the interval that an idle leader can offer a follower, if that lacks nothing and
    /// would otherwise get more heartbeats.
    fn offered_interval(&self, progress: &Progress) -> Option<u32> {
        let interval = self.shared_idle_ticks(progress.member.node)?;
        let is_up_to_date = progress.matched == self.log.last().index;
        (is_up_to_date && interval > self.awake_interval(progress)).then_some(interval)
    }

    /// Returns the interval between the heartbeats of a follower, if it is quiet.
    pub(crate) fn quiet_interval(&self, progress: &Progress) -> Option<u32> {
        if progress.agreement.is_quiet { self.offered_interval(progress) } else { None }
    }

    /// Whether a voter is quiet, or is this leader itself.
    pub(crate) fn is_quiet_voter(&self, leader: &Leader, node: NodeId) -> bool {
        leader.followers.get(&node).is_none_or(|progress| self.quiet_interval(progress).is_some())
    }

    /// Returns `round` for one follower, marked if the leader `is_idle` and has an offer.
    pub(crate) fn mark_heartbeat(
        &self,
        progress: &mut Progress,
        round: Round,
        is_idle: bool,
    ) -> Round {
        progress.agreement.awaits_response = true;
        if !is_idle || self.offered_interval(progress).is_none() {
            progress.agreement.end();
            return round;
        }

        progress.agreement.first_marked_round.get_or_insert(round.number);
        Round { promise: PromiseStatus::RequestedQuietly, ..round }
    }
}
