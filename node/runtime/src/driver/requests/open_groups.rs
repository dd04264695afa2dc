//! Decides when the driver closes a group. A group stays open while it would have to wait anyway,
//! or while callers keep arriving, but never beyond the next tick.

use super::group::OpenGroup;
use super::proposals::Proposal;
use crate::state::reply::ReadAttempt;
use holm_raft_core::limit::{self, Limit};

/// A group of this many proposals does not wait for more.
const GROUP_PROPOSALS_MAX: usize = 1024;
/// The number of consecutive yields to the tokio scheduler without a new proposal after which a
/// group is closed. One yield is too few, because a request from a socket needs several to arrive.
const QUIET_YIELDS: usize = 3;
/// A group is closed after this many yields, even if proposals keep arriving.
const YIELDS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct OpenGroups {
    pub(crate) proposals: Option<OpenGroup<Proposal>>,
    /// The reads that need ReadIndex. Other reads gain nothing from waiting.
    pub(crate) reads: Option<OpenGroup<ReadAttempt>>,
    /// Whether the current iteration of the event loop began with a tick.
    pub(crate) is_tick: bool,
    /// The number of proposals before each yield of the current group.
    yields: Vec<usize>,
}

impl OpenGroups {
    /// Whether the driver must yield before its next iteration, and then run that iteration even
    /// without a new input.
    pub(crate) const fn is_yielding(&self) -> bool {
        !self.yields.is_empty()
    }

    /// Closes the group of proposals, unless it should keep growing. `in_flight` is the number of
    /// earlier proposals that are not committed yet.
    pub(crate) fn due_proposals(
        &mut self,
        is_leader_syncing: bool,
        in_flight: usize,
    ) -> Option<Vec<Proposal>> {
        let count = self.proposals.as_ref()?.len();
        if self.should_wait(count, is_leader_syncing, in_flight) {
            None
        } else {
            self.close_proposals()
        }
    }

    /// Decides whether a group of `count` proposals stays open, and records a yield.
    fn should_wait(&mut self, count: usize, is_leader_syncing: bool, in_flight: usize) -> bool {
        if self.is_tick || limit::is_reached(Limit::BatchProposals, count, GROUP_PROPOSALS_MAX) {
            return false;
        }

        // The log syncs one write at a time, so the proposals would not become durable any sooner.
        if is_leader_syncing {
            self.yields.clear();
            return true;
        }

        // A single caller gains nothing from waiting.
        let is_alone = count == 1 && in_flight == 0 && !self.is_yielding();
        let is_quiet = self.yields.ends_with(&[count; QUIET_YIELDS]);
        if is_alone || is_quiet || self.yields.len() == YIELDS_MAX {
            return false;
        }

        self.yields.push(count);
        true
    }

    pub(crate) fn close_proposals(&mut self) -> Option<Vec<Proposal>> {
        self.yields.clear();
        self.proposals.take().map(OpenGroup::close)
    }

    /// Closes the group of reads, unless an earlier one still waits for its read index. A leader
    /// runs one round of heartbeats at a time, so the reads would not be confirmed any sooner.
    pub(crate) fn due_reads(&mut self, is_confirming: bool) -> Option<Vec<ReadAttempt>> {
        self.reads.take_if(|_| self.is_tick || !is_confirming).map(OpenGroup::close)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposals_wait_for_sync_until_tick_or_full_group() {
        let mut groups = OpenGroups::default();
        assert!(!groups.should_wait(1, false, 0), "the caller is alone");
        assert!(groups.should_wait(GROUP_PROPOSALS_MAX - 1, true, 1));
        assert!(!groups.should_wait(GROUP_PROPOSALS_MAX, true, 1));

        groups.is_tick = true;
        assert!(!groups.should_wait(1, true, 1));
    }

    #[test]
    fn yielding_ends_when_quiet_or_at_limit() {
        let mut groups = OpenGroups::default();
        for (arrivals, expected) in [(0, QUIET_YIELDS), (5, 5 + QUIET_YIELDS), (99, YIELDS_MAX)] {
            let waits = |yields: &usize| groups.should_wait(2 + arrivals.min(*yields), false, 0);
            assert_eq!((0..99).take_while(waits).count(), expected);

            groups.close_proposals();
            assert!(!groups.is_yielding());
        }
    }
}
