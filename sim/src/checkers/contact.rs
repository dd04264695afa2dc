//! Loss of contact is detected (paper §5.2, thesis §6.2; no name in TLA+): a leader steps down
//! within two election time-outs of last hearing from a majority of voters, and a voter campaigns
//! within two of last hearing from a leader or candidate. Times are the member's own ticks.

use super::quorum::decide;
use super::{Check, ensure};
use holm_raft_core::{Body, Configuration, Glance, Index, MemberId, Message, Term};

/// A timer may be one turn of its driver late, in ticks.
const LATE: u64 = 5;

/// When a member last heard from others. It begins anew with each start.
#[derive(Clone, Debug, Default)]
pub struct Contact {
    /// Its term and role after its last tick or message.
    known: (Term, &'static str),
    /// When its election timer was last reset, or it last campaigned.
    timer_reset: u64,
    /// When each member last answered it as the leader of this term.
    answered: Vec<(MemberId, u64)>,
    /// Its configuration as leader, and since when.
    configured: (Index, u64),
}

/// Whether a member may ask for votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MayCampaign {
    /// As soon as it has waited long enough.
    Yes,
    /// Not while its disk is full, or while it keeps a promise from before its restart.
    No,
}

/// A message's effect on contact, noted before it is delivered.
#[derive(Clone, Copy, Debug)]
pub struct Said {
    from: MemberId,
    term: Term,
    /// Whether it may reset the receiver's election timer.
    puts_off: bool,
    /// Whether it answers a leader.
    answers: bool,
}

impl Said {
    /// By this message.
    #[must_use]
    pub const fn by(message: &Message) -> Self {
        let puts_off = matches!(
            message.body,
            Body::Append { .. }
                | Body::Committed { .. }
                | Body::Heartbeat { .. }
                | Body::Snapshot(_)
                | Body::Vote { .. }
                | Body::TimeoutNow
        );
        let answers = matches!(
            message.body,
            Body::Appended { .. }
                | Body::Rejected { .. }
                | Body::HeartbeatAck { .. }
                | Body::Received { .. }
        );
        Self { from: message.from, term: message.term, puts_off, answers }
    }
}

impl Contact {
    const LEADER: &str = "who leads hears a majority";
    const VOTER: &str = "who hears no leader campaigns";

    /// The member campaigns: it sends a request for votes or pre-votes.
    pub const fn campaigns(&mut self, now: u64) {
        self.timer_reset = now;
    }

    /// Records a delivered message; `after` is the resulting state.
    pub fn takes(&mut self, said: Said, after: &Glance, now: u64) {
        let before = self.known.0;
        self.moves(after, now);
        if said.puts_off && said.term >= before {
            self.timer_reset = now;
        }
        if said.answers && after.role == "leader" && said.term == after.term {
            self.hears(said.from, now);
        }
    }

    /// Records the member's state. A new role or term restarts the timer.
    fn moves(&mut self, after: &Glance, now: u64) {
        if self.known != (after.term, after.role) {
            self.known = (after.term, after.role);
            self.timer_reset = now;
            self.answered.clear();
        }
    }

    fn hears(&mut self, from: MemberId, now: u64) {
        match self.answered.iter_mut().find(|(member, _)| *member == from) {
            Some((_, heard)) => *heard = now,
            None => self.answered.push((from, now)),
        }
    }

    /// Whether to check a member at this tick: every few are enough.
    #[must_use]
    pub const fn is_due(now: u64) -> bool {
        now.is_multiple_of(LATE)
    }

    /// Checks a member after a tick.
    ///
    /// # Errors
    /// If it still leads, or still waits for a leader, though it has heard nobody for too long.
    pub fn ticks(
        &mut self,
        (me, now): (MemberId, u64),
        election_ticks: u64,
        after: &Glance,
        (set_at, configuration): (Index, &Configuration),
        may_campaign: MayCampaign,
    ) -> Check {
        self.moves(after, now);
        // A reset of the election timer may be noticed late.
        let patience = 2 * election_ticks + 2 * LATE;
        if after.role == "leader" {
            if self.configured.0 != set_at {
                self.configured = (set_at, now);
            }
            // It checks its quorum once per election time-out, in the current configuration.
            let since = self.timer_reset.max(self.configured.1);
            if now - since <= patience {
                return Ok(());
            }
            let heard = |member| {
                let known = self.answered.iter().find(|(other, _)| *other == member);
                member == me || known.is_some_and(|(_, heard)| now - heard <= patience)
            };
            return ensure(decide(configuration, heard).into(), Self::LEADER, || {
                format!("{me} leads in term {} without answers of a majority", after.term)
            });
        }
        if may_campaign != MayCampaign::Yes {
            self.timer_reset = now;
        }
        let waits = after.role == "follower" && configuration.is_voter(me);
        let since = now - self.timer_reset;
        ensure((!waits || since <= patience).into(), Self::VOTER, || {
            format!("{me} has waited for {since} ticks in term {}, and heard nobody", after.term)
        })
    }
}
