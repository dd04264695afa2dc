//! The next tick at which the core acts by itself. Until then ticks only count, so an idle driver
//! can sleep, and pass them later.
//!
//! Each part of the core names its own deadline, in ticks from now. A deadline may be too early,
//! which costs a wake-up, but never too late.
//!
//! The deadline is therefore the next tick while a decision depends on changing measurements: for
//! example while commits are paced, a link is congested, a handover or a compaction waits for a
//! follower, or the leader is overdue. A write that waits for a disk or a quorum names only the
//! limit of its wait.

#[cfg(test)]
mod tests;

use crate::mutation::bug;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;

/// The deadline of a part that may act at once.
pub(crate) const NEXT_TICK: u32 = 1;
/// The deadline of a part that waits only for inputs.
pub(crate) const NO_DEADLINE: u32 = u32::MAX;

/// The number of heartbeat intervals without a message after which the leader is overdue.
const OVERDUE_HEARTBEATS: u32 = 2;

impl Raft {
    /// Returns the number of ticks up to and including the next one that may have an effect, which
    /// is at least 1. Earlier ticks cause no output and no change of role or leader.
    ///
    /// A driver may sleep until that tick instead of waking for each. It must pass the ticks that
    /// have elapsed *before* any other input, and never more than have elapsed, because leases
    /// rely on their length. Any input may change the result.
    #[must_use]
    pub fn ticks_until_deadline(&self) -> u32 {
        if self.has_output() {
            return NEXT_TICK;
        }

        let role_deadline = match &self.role {
            Role::Leader(leader) => self.leader_deadline(leader),
            _ if self.is_quiet_follower() => NO_DEADLINE,
            _ => self.election_deadline(),
        };
        role_deadline
            .min(self.core.writes.deadline())
            .min(self.extensions_deadline())
            .max(NEXT_TICK)
    }

    /// Returns the ticks until the election timer expires, or until the leader is overdue. From
    /// then on, it matters at each tick whether a long message from the leader is arriving.
    fn election_deadline(&self) -> u32 {
        let core = &self.core;
        let mut timer_ticks = core.timeout_ticks.saturating_sub(core.elapsed_ticks);
        bug!(ElectionDeadlineMissed => timer_ticks += 1);
        if self.leader().is_none() {
            return timer_ticks;
        }

        timer_ticks.min(core.overdue_ticks().saturating_sub(core.ticks_since_leader))
    }

    /// Returns the earliest deadline of a leader's duties.
    fn leader_deadline(&self, leader: &Leader) -> u32 {
        let core = &self.core;

        // Whether a follower still needs the entries depends on the measurements of its link.
        if core.deferred_compaction.is_some() {
            return NEXT_TICK;
        }

        self.heartbeat_deadline(leader)
            .min(core.followers_deadline(leader))
            .min(core.transfer_deadline(leader))
            .min(self.promotion_deadline(leader))
    }

    /// Returns the ticks until the next heartbeat round or quorum check.
    fn heartbeat_deadline(&self, leader: &Leader) -> u32 {
        let core = &self.core;
        let round_interval = core.round_interval(leader);
        let round_ticks = round_interval - core.elapsed_ticks % round_interval;
        bug!(HeartbeatDeadlineMissed => return round_ticks + 1);

        let check_ticks = core.timeouts.effective_ticks().saturating_sub(core.elapsed_ticks);
        if !leader.idleness.is_idle() {
            return round_ticks.min(check_ticks);
        }

        // A quiet quorum passes every check.
        let round_ticks = round_ticks.min(check_ticks);
        let heartbeat_ticks = round_ticks.max(core.ticks_until_heartbeat(leader, round_interval));
        let is_quiet = |node| u64::from(core.is_quiet_voter(leader, node));
        match quorum::majority_value(core.configuration(), is_quiet) {
            0 => heartbeat_ticks.min(check_ticks),
            _ => heartbeat_ticks,
        }
    }
}

impl Core {
    /// Returns the ticks without a message after which the leader is overdue.
    pub(crate) fn overdue_ticks(&self) -> u32 {
        let missed_heartbeats = self.heartbeat_ticks().saturating_mul(OVERDUE_HEARTBEATS);
        missed_heartbeats.min(self.timeouts.effective_ticks())
    }
}
