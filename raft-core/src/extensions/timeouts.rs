//! Election timeouts that follow the measured round-trip times (paper §5.6; thesis §9.2).
//!
//! The *base timeout* is [`Config::election_ticks`]. Leases, promises and the refusal of votes
//! depend only on the base timeout. The *effective timeout* is derived from measurements, and is
//! never shorter. It applies to campaigns, the refusal of pre-votes, check-quorum, leadership
//! transfers and retransmissions, so a wrong measurement costs time but never safety.

#[cfg(test)]
mod tests;

use crate::extensions::peers::PeerLink;
use crate::mutation::bug;
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::protocol::progress::Progress;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft, Role};
use crate::vocabulary::{Config, EntryId, MemberRole, NodeId, Switch, Term};
use alloc::vec::Vec;
use core::num::NonZeroU32;

/// The effective timeout, as a multiple of the round-trip time.
const ROUND_TRIPS: u64 = 4;
/// The longest effective timeout, unless the base timeout is longer.
const TIMEOUT_MILLIS_MAX: u64 = 10_000;
/// Once per interval, a timeout that is longer than necessary loses this fraction of its excess.
const DECAY_INTERVAL_MILLIS: u64 = 1_000;
const DECAY_DIVISOR: u32 = 8;

/// The state from which the effective timeout is derived. Durations are in ticks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Timeouts {
    adaptation: Switch,
    /// The timeout that the round-trip times and failed elections require.
    effective_ticks: u32,
    /// The lower bound that failed elections have set, until a leader is known.
    backoff_ticks: u32,
    /// Ticks since `effective_ticks` last changed or was necessary.
    decay_ticks: u32,
    /// The term in which this member has yielded to a rival, until a leader is known.
    yielded_term: Option<Term>,
    /// The ticks by which the wait for a disconnected leader is shortened, until a leader is heard.
    shortened_ticks: u32,
    /// The random part of the election timer, if a simulator has replaced the usual one.
    spread_ticks: Option<NonZeroU32>,
}

impl Timeouts {
    pub(crate) const fn new(base_ticks: u32) -> Self {
        Self {
            adaptation: Switch::Off,
            effective_ticks: base_ticks,
            backoff_ticks: 0,
            decay_ticks: 0,
            yielded_term: None,
            shortened_ticks: 0,
            spread_ticks: None,
        }
    }

    pub(crate) const fn is_adaptive(&self) -> bool {
        self.adaptation.is_on()
    }

    pub(crate) const fn set_adaptation(&mut self, switch: Switch) {
        self.adaptation = switch;
    }

    /// Returns the minimum election timeout in effect.
    pub(crate) const fn effective_ticks(&self) -> u32 {
        self.effective_ticks
    }

    /// Restores the full wait for the leader, from which a message has arrived.
    pub(crate) const fn on_leader_contact(&mut self) {
        self.shortened_ticks = 0;
    }

    /// Returns the timeout after one tick on its way to `required_ticks`. It rises immediately, to
    /// prevent needless elections, and falls slowly, because the delays may return.
    fn approach(&mut self, required_ticks: u32, config: &Config) -> u32 {
        self.decay_ticks += 1;
        let excess = self.effective_ticks.saturating_sub(required_ticks);
        if excess > 0 && self.decay_ticks < config.ticks(DECAY_INTERVAL_MILLIS) {
            return self.effective_ticks;
        }

        self.decay_ticks = 0;
        required_ticks + excess - excess.div_ceil(DECAY_DIVISOR)
    }

    pub(crate) fn check(&self, config: &Config) {
        let longest = config.longest_timeout();
        let ascending = [config.election_ticks, self.effective_ticks, longest];
        assert!(ascending.is_sorted(), "the effective timeout is within its bounds");
    }
}

impl Config {
    /// Returns the upper bound of the effective timeout, in ticks.
    fn longest_timeout(&self) -> u32 {
        self.timeout_for(u64::MAX)
    }

    /// Returns the election timeout in ticks that a round-trip time requires.
    fn timeout_for(&self, round_trip_millis: u64) -> u32 {
        let millis = round_trip_millis.saturating_mul(ROUND_TRIPS).min(TIMEOUT_MILLIS_MAX);
        self.ticks(millis).max(self.election_ticks)
    }

    /// Returns the heartbeat interval that keeps the configured ratio to `timeout_ticks`.
    pub(crate) fn heartbeat_for(&self, timeout_ticks: u32) -> u32 {
        let scaled = u64::from(self.heartbeat_ticks) * u64::from(timeout_ticks);
        u32::try_from(scaled / u64::from(self.election_ticks)).unwrap_or(u32::MAX)
    }
}

impl Raft {
    /// Returns the minimum election timeout in effect, in ticks.
    #[must_use]
    pub const fn effective_election_ticks(&self) -> u32 {
        self.core.timeouts.effective_ticks
    }

    /// Returns the round-trip time in milliseconds to the farthest connected voter that a quorum
    /// needs after any one voter fails, or to the leader if that is longer.
    #[must_use]
    pub fn quorum_round_trip_millis(&self) -> u64 {
        let configuration = self.core.configuration();
        let me = self.core.config.me;
        let round_trip = |node| Some(self.core.peers.link(node)?.round_trip_millis);
        let voters = || configuration.voters().map(|member| member.id.node);

        let mut round_trips: Vec<u64> = voters().filter_map(round_trip).collect();
        round_trips.sort_unstable();

        // A joint configuration needs two majorities, so allow for all of its voters.
        if !configuration.is_joint() {
            let needed =
                quorum::majority(voters().count()) - usize::from(configuration.is_voter(me));

            // One more peer replaces the voter that fails.
            round_trips.truncate(needed + 1);
        }

        // The first heartbeat of an elected candidate arrives a round trip after the vote.
        let leader = self.leader().or(self.core.vote);
        let to_leader = leader.and_then(|leader| round_trip(leader.node));
        round_trips.last().copied().max(to_leader).unwrap_or(0)
    }

    /// Updates the effective timeout from the latest measurements. Called on each tick.
    pub(crate) fn tick_timeouts(&mut self) {
        bug!(TimeoutIgnoresRoundTrips => return);
        if self.core.timeouts.is_adaptive() {
            self.adapt_timeout();
        }
    }

    /// Returns the ticks until the effective timeout or the election timer is adjusted.
    pub(crate) fn timeouts_deadline(&self) -> u32 {
        let Core { config, timeouts, .. } = &self.core;
        if !timeouts.is_adaptive() {
            return NO_DEADLINE;
        }

        let required_ticks = self.required_ticks();
        let is_outdated = required_ticks > timeouts.effective_ticks || self.shortening_due() > 0;
        if is_outdated {
            NEXT_TICK
        } else if required_ticks < timeouts.effective_ticks {
            config.ticks(DECAY_INTERVAL_MILLIS).saturating_sub(timeouts.decay_ticks)
        } else {
            NO_DEADLINE
        }
    }

    /// Derives the effective timeout from the round-trip times, and adjusts the election timer.
    fn adapt_timeout(&mut self) {
        // A known leader ends the measures against failed elections.
        if self.leader().is_some() {
            self.core.timeouts.backoff_ticks = 0;
            self.core.timeouts.yielded_term = None;
        }

        let required_ticks = self.required_ticks();
        let ticks = self.core.timeouts.approach(required_ticks, &self.core.config);
        self.core.set_effective_timeout(ticks);
        self.postpone_election_during_transmission();

        let shortening_ticks = self.shortening_due();
        self.core.timeouts.shortened_ticks += shortening_ticks;
        self.core.elapsed_ticks = self.core.elapsed_ticks.saturating_add(shortening_ticks);
    }

    /// Returns the timeout that the round-trip times and failed elections require.
    fn required_ticks(&self) -> u32 {
        let Core { config, peers, timeouts, .. } = &self.core;

        // A learner waits only for its leader, so its ticks cost the same in any cluster.
        if let Some(link) = self.learner_link() {
            return config.timeout_for(link.round_trip_millis);
        }

        // On a local network even the slowest link fits, and no tick has to find the quorum's.
        let round_trips = peers.links().values().map(|link| link.round_trip_millis);
        let mut for_links = config.timeout_for(round_trips.max().unwrap_or(0));
        if for_links > config.election_ticks {
            for_links = config.timeout_for(self.quorum_round_trip_millis());
        }

        if self.leader().is_some() { for_links } else { for_links.max(timeouts.backoff_ticks) }
    }

    /// Returns the ticks by which the wait for the leader must be shortened now. Once no path to
    /// the leader remains, the part of the timeout that allows for delayed heartbeats is halved.
    /// Voters that still reach the leader refuse the pre-vote.
    fn shortening_due(&self) -> u32 {
        let Some(leader) = self.leader() else { return 0 };
        let Core { config, timeouts, peers, .. } = &self.core;
        let is_disconnected = leader != config.me && !peers.is_connected(leader.node);

        let is_due = is_disconnected && config.pre_vote.is_on() && timeouts.shortened_ticks == 0;
        if is_due { (timeouts.effective_ticks - config.election_ticks) / 2 } else { 0 }
    }

    /// Returns the link to the leader, if this member is a permanent learner.
    pub(super) fn learner_link(&self) -> Option<&PeerLink> {
        let core = &self.core;
        if core.configuration().role(core.config.me) != Some(MemberRole::Learner) {
            return None;
        }
        core.adaptive_link(self.leader()?.node)
    }

    /// Returns the heartbeat interval in ticks that this member requests from its leader.
    pub(crate) fn requested_heartbeat_ticks(&self) -> u32 {
        let idle_ticks = self.core.idle_ticks().filter(|_| self.is_quiet_learner());
        idle_ticks.unwrap_or_else(|| self.core.heartbeat_ticks())
    }

    /// Doubles the effective timeout if this candidate has timed out although it won its pre-vote,
    /// because the votes take longer than the measurements suggest. A refused vote instead
    /// indicates a split vote, which a longer timeout would only prolong, unless the deciding vote
    /// may still be on its way from a voter beyond the reach of the timeout.
    pub(crate) fn back_off_after_failed_election(&mut self) {
        let Role::Candidate(candidate) = &self.role else { return };
        let is_far = |node| self.core.timeout_with(node) > self.core.timeouts.effective_ticks;
        let is_late = |node: NodeId| !candidate.votes.contains_key(&node) && is_far(node);
        let is_too_short = candidate.votes.values().all(|granted| *granted)
            || self.core.configuration().voters().any(|voter| is_late(voter.id.node));

        let Core { config, timeouts, .. } = &mut self.core;
        if config.pre_vote.is_on() && is_too_short {
            let doubled = timeouts.effective_ticks.saturating_mul(2);
            timeouts.backoff_ticks = doubled.min(config.longest_timeout());
        }
    }

    /// Abandons this member's pre-vote round after it has granted a pre-vote to a `rival` with a
    /// newer log or a lower id. Otherwise both would win their pre-votes and split the vote, which
    /// on a long link is likely and costs seconds. A member yields only once until the term changes
    /// or a leader is known, because a rival that cannot win would otherwise abort every round.
    pub(crate) fn yield_to_rival(&mut self, rival: NodeId, last: EntryId) {
        let Core { config, timeouts, log, term, .. } = &self.core;
        let is_long_link = timeouts.effective_ticks > config.election_ticks;
        let is_outranked = last > log.last() || rival < config.me.node;
        let may_yield = is_long_link && timeouts.yielded_term != Some(*term);

        if may_yield && is_outranked && matches!(self.role, Role::PreCandidate(_)) {
            self.core.timeouts.yielded_term = Some(self.core.term);
            self.become_follower(self.core.term, None);
        }
    }

    /// Counts the election timer from the leader's last byte while a long message from the leader
    /// is arriving, because the heartbeats may be queued behind that message.
    fn postpone_election_during_transmission(&mut self) {
        if let Some(silence_ticks) = self.leader_transmission_silence() {
            self.core.elapsed_ticks = self.core.elapsed_ticks.min(silence_ticks);
        }
    }

    /// Whether a whole or partial message from a leader has arrived within the effective timeout.
    /// This member then refuses pre-votes. No lease relies on that refusal.
    pub(crate) fn expects_leader(&self) -> bool {
        let Core { config, timeouts, ticks_since_leader, .. } = &self.core;
        let ticks_since_last_byte = self.leader_transmission_silence().unwrap_or(u32::MAX);
        let silence_ticks = ticks_since_last_byte.min(*ticks_since_leader);

        let wait_ticks = timeouts.effective_ticks.saturating_sub(timeouts.shortened_ticks);
        config.check_quorum.is_on() && silence_ticks < wait_ticks
    }

    /// Returns the ticks since the last byte from the leader, if a message from the leader has
    /// partly arrived. The result is `None` after the longest timeout without a whole message.
    fn leader_transmission_silence(&self) -> Option<u32> {
        let core = &self.core;
        let link = core.adaptive_link(self.leader()?.node)?;
        let is_recent = core.ticks_since_leader < core.config.ticks(TIMEOUT_MILLIS_MAX);
        (link.is_receiving && is_recent).then(|| core.config.ticks(link.silence_millis))
    }
}

impl Core {
    /// Returns the measurements of the link to `peer`, if this member adapts to them.
    pub(crate) fn adaptive_link(&self, peer: NodeId) -> Option<&PeerLink> {
        self.peers.link(peer).filter(|_| self.timeouts.is_adaptive())
    }

    /// Returns the heartbeat interval that suits the effective timeout.
    pub(crate) fn heartbeat_ticks(&self) -> u32 {
        self.config.heartbeat_for(self.timeouts.effective_ticks)
    }

    /// Returns the measurements of the link to a follower, unless it has been silent for a timeout.
    /// A quiet follower's silence counts from its first unanswered heartbeat.
    pub(super) fn responsive_link(&self, progress: &Progress) -> Option<&PeerLink> {
        let peer = progress.member.node;
        let link = self.peers.link(peer)?;
        let silent_ticks =
            self.config.ticks(link.silence_millis).min(progress.agreement.awaited_ticks());
        (silent_ticks < self.timeout_with(peer)).then_some(link)
    }

    /// Returns the timeout in ticks for an exchange with `peer`, which may be farther away than the
    /// quorum.
    pub(crate) fn timeout_with(&self, peer: NodeId) -> u32 {
        let round_trip_millis = self.adaptive_link(peer).map_or(0, |link| link.round_trip_millis);
        self.config.timeout_for(round_trip_millis).max(self.timeouts.effective_ticks)
    }

    /// Whether data is in transit to or from `peer`, and bytes from the peer keep arriving. The
    /// peer is then alive, although its responses may be queued behind the data.
    pub(crate) fn is_transmitting_with(&self, peer: NodeId) -> bool {
        self.adaptive_link(peer).is_some_and(|link| {
            (link.is_sending || link.is_receiving)
                && self.config.ticks(link.silence_millis) < self.timeouts.effective_ticks
        })
    }

    /// Draws the duration of the election timer in ticks: the effective timeout and a random part.
    pub(crate) fn draw_election_timeout(&mut self) -> u32 {
        let ticks = self.timeouts.effective_ticks;
        self.rng.sample_below(self.election_spread_ticks()).saturating_add(ticks)
    }

    /// Returns the bound of the timer's random part: half of the effective timeout or the base
    /// timeout, whichever is longer.
    pub(crate) fn election_spread_ticks(&self) -> u32 {
        let usual = (self.timeouts.effective_ticks / 2).max(self.config.election_ticks);
        self.timeouts.spread_ticks.map_or(usual, NonZeroU32::get)
    }

    pub(crate) fn set_election_spread(&mut self, ticks: NonZeroU32) {
        self.timeouts.spread_ticks = Some(ticks);
        self.timeout_ticks = self.draw_election_timeout();
    }

    /// Changes the effective timeout, and scales the running election timer by the same factor.
    fn set_effective_timeout(&mut self, ticks: u32) {
        let previous = core::mem::replace(&mut self.timeouts.effective_ticks, ticks);
        if previous != ticks {
            let scaled = u64::from(self.timeout_ticks) * u64::from(ticks) / u64::from(previous);
            self.timeout_ticks = u32::try_from(scaled).unwrap_or(u32::MAX);
        }
    }
}
