//! Loss of contact is detected (paper §5.2, thesis §6.2; no name in TLA+). A leader steps down
//! within two election timeouts of its last responses from a quorum. A voter campaigns within two
//! election timeouts of its last message from a leader or candidate. After a quiet heartbeat, both
//! may wait longer until they are woken. Times are measured in the member's own ticks.

use super::replication::is_quorum;
use super::{Check, describe, ensure};
use holm_raft_core::{Body, Configuration, Index, MemberId, Message, StatusSummary, Term};

/// The number of ticks by which a timer may fire late, because the driver handles ticks in batches.
const TOLERANCE_TICKS: u64 = 5;

/// Tracks when one member last received messages from other members. The state is reset at each
/// start of the member.
#[derive(Clone, Debug, Default)]
pub struct Contact {
    /// The member's term and role after its last tick or message.
    term_and_role: (Term, &'static str),
    /// The tick at which the member last reset its election timer or campaigned.
    timer_reset: u64,
    /// The tick of each peer's last response to this member as leader of the current term.
    last_responses: Vec<(MemberId, u64)>,
    /// The entry index of the leader's configuration, and the tick at which that configuration was
    /// first seen.
    configuration_since: (Index, u64),
    /// The additional time for which a quiet member may wait.
    quiet_ticks: u64,
}

/// Whether a member is able to campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MayCampaign {
    /// The member campaigns when its election timer expires.
    Yes,
    /// The member cannot campaign, for example because its disk is full, or because a promise not
    /// to join elections from before its restart still holds.
    No,
}

/// The properties of a message that matter for contact tracking, extracted before the message is
/// delivered.
#[derive(Clone, Copy, Debug)]
pub struct MessageInfo {
    from: MemberId,
    term: Term,
    /// Whether the message may reset the receiver's election timer.
    resets_timer: bool,
    /// Whether the message is a response to a leader.
    is_response: bool,
}

impl MessageInfo {
    /// Extracts the relevant properties of `message`.
    #[must_use]
    pub const fn from_message(message: &Message) -> Self {
        let resets_timer = matches!(
            message.body,
            Body::Append { .. }
                | Body::Committed { .. }
                | Body::Heartbeat { .. }
                | Body::Snapshot(_)
                | Body::Vote { .. }
                | Body::TimeoutNow
        );
        let is_response = matches!(
            message.body,
            Body::Appended { .. }
                | Body::Rejected { .. }
                | Body::HeartbeatAck { .. }
                | Body::Received { .. }
        );
        Self { from: message.from, term: message.term, resets_timer, is_response }
    }
}

impl Contact {
    const LEADER: &str = "leader has an active quorum";
    const VOTER: &str = "voter without leader campaigns";

    /// Restarts the member's election timer at tick `now`, as when it requests votes or pre-votes.
    pub const fn record_campaign(&mut self, now: u64) {
        self.timer_reset = now;
    }

    /// Allows the member to wait `ticks` longer, until it is woken or changes its role.
    pub(super) const fn record_quiet(&mut self, ticks: u64) {
        self.quiet_ticks = ticks;
    }

    /// Records an event at tick `now` from which a quiet member must keep the usual times.
    pub(super) const fn record_waking(&mut self, now: u64) {
        if self.quiet_ticks > 0 {
            self.quiet_ticks = 0;
            self.timer_reset = now;
        }
    }

    /// Records a message delivered at tick `now`, as a reset of the election timer or as a
    /// follower's response to this leader. `status` is the member's status after handling the
    /// message.
    pub fn record_message(&mut self, message: MessageInfo, status: &StatusSummary, now: u64) {
        let (previous_term, _) = self.term_and_role;
        self.record_status(status, now);

        // A message from an earlier term is stale, and does not reset the timer.
        if message.resets_timer && message.term >= previous_term {
            self.timer_reset = now;
        }

        if message.is_response && status.role == "leader" && message.term == status.term {
            self.record_response(message.from, now);
        }
    }

    /// Records a follower's new term, which does not reset its timer.
    pub(super) const fn record_term(&mut self, term: Term) {
        self.term_and_role.0 = term;
    }

    /// Records the member's term and role. A change of either restarts the election timer.
    fn record_status(&mut self, status: &StatusSummary, now: u64) {
        if self.term_and_role != (status.term, status.role) {
            self.term_and_role = (status.term, status.role);
            self.timer_reset = now;
            self.last_responses.clear();
            self.quiet_ticks = 0;
        }
    }

    pub(super) fn record_response(&mut self, from: MemberId, now: u64) {
        match self.last_responses.iter_mut().find(|(member, _)| *member == from) {
            Some((_, last_tick)) => *last_tick = now,
            None => self.last_responses.push((from, now)),
        }
    }

    /// Whether a member should be checked at tick `now`. Checking every few ticks is enough.
    #[must_use]
    pub const fn is_due(now: u64) -> bool {
        now.is_multiple_of(TOLERANCE_TICKS)
    }

    /// Checks, after a tick, that member `me` reacts to lost contact: a leader must step down, and
    /// a follower that is a voter must campaign. `now` is in ticks, and `entry_index` is the log
    /// index of `configuration`.
    ///
    /// # Errors
    /// Fails if the member is still leader without responses from a quorum, or is still a follower
    /// without messages from a leader, after more than two election timeouts.
    pub fn check_tick(
        &mut self,
        (me, now): (MemberId, u64),
        election_ticks: u64,
        status: &StatusSummary,
        (entry_index, configuration): (Index, &Configuration),
        may_campaign: MayCampaign,
    ) -> Check {
        self.record_status(status, now);

        // A randomized election timer runs for up to two timeouts. Both its reset and its expiry
        // may be noticed late.
        let limit_ticks = 2 * election_ticks + 2 * TOLERANCE_TICKS + self.quiet_ticks;
        if status.role == "leader" {
            self.check_leader(me, now, limit_ticks, entry_index, configuration)
        } else {
            // Time during which the member cannot campaign does not count.
            if may_campaign != MayCampaign::Yes {
                self.timer_reset = now;
            }
            self.check_voter(me, now, limit_ticks, status, configuration)
        }
    }

    /// Checks that a quorum has responded to the leader `me` within the last `limit_ticks`.
    fn check_leader(
        &mut self,
        me: MemberId,
        now: u64,
        limit_ticks: u64,
        configuration_index: Index,
        configuration: &Configuration,
    ) -> Check {
        let (known_index, first_seen) = &mut self.configuration_since;
        if *known_index != configuration_index {
            *known_index = configuration_index;
            *first_seen = now;
        }

        // A leader checks its quorum once per election timeout, against the current configuration.
        let period_start = self.timer_reset.max(*first_seen);
        if now - period_start <= limit_ticks {
            return Ok(());
        }

        let is_active = |member| {
            let last_response = self.last_responses.iter().find(|(other, _)| *other == member);
            member == me
                || last_response.is_some_and(|(_, last_tick)| now - last_tick <= limit_ticks)
        };
        ensure(is_quorum(configuration, is_active).into(), Self::LEADER, || {
            let active = describe::members_where(configuration, is_active);
            format!(
                "member {me} still leads after {limit_ticks} ticks with only {active} active",
                me = me.node
            )
        })
    }

    /// Checks that a voter has not remained a follower for over `limit_ticks` without a leader.
    fn check_voter(
        &self,
        me: MemberId,
        now: u64,
        limit_ticks: u64,
        status: &StatusSummary,
        configuration: &Configuration,
    ) -> Check {
        let is_waiting_voter = status.role == "follower" && configuration.is_voter(me);
        let idle_ticks = now - self.timer_reset;
        ensure((!is_waiting_voter || idle_ticks <= limit_ticks).into(), Self::VOTER, || {
            format!(
                "member {me} has not campaigned after {idle_ticks} ticks without a leader in term {}",
                status.term,
                me = me.node
            )
        })
    }
}
