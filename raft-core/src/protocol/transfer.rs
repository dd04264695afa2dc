//! Leadership transfer (thesis §3.10), which happens on request, when the leader is removed, or
//! when an extension prefers another leader.

use crate::mutation::bug;
use crate::protocol::deadline::NO_DEADLINE;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{Body, MemberId, NodeId};

/// A leadership transfer is aborted after this many election timeouts, plus the target's syncs.
const TRANSFER_TIMEOUTS: u32 = 2;

/// A leadership transfer in progress. The leader refuses proposals during the transfer, so that the
/// target can catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer {
    pub(crate) to: MemberId,
    /// Ticks since the transfer started.
    ticks: u32,
    /// Whether `TimeoutNow` has been sent to the target.
    timeout_now_sent: bool,
}

impl Raft {
    /// Starts a leadership transfer to the data voter `to`. The transfer ends the lease for the
    /// rest of the term, because the target may be elected at any time despite leader stickiness.
    pub(crate) fn transfer(&mut self, to: NodeId) {
        bug!(TransferIgnored => return);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.followers.get(&to) else { return };
        if !self.core.configuration().data_voters().any(|node| node == to) {
            return;
        }

        // A repeated request must not extend the time for which proposals are refused.
        let to = progress.member;
        if leader.transfer.is_none_or(|transfer| transfer.to != to) {
            leader.transfer = Some(Transfer { to, ticks: 0, timeout_now_sent: false });
            self.core.lease.revoke();
        }

        self.wake_for_request();
        self.send_timeout_now();
    }

    /// Sends `TimeoutNow` to the transfer target, once the target has acknowledged the whole log.
    pub(crate) fn send_timeout_now(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };

        let last = self.core.log.last().index;
        let target = leader.followers.get(&transfer.to.node);
        let mut is_caught_up = target.is_some_and(|progress| progress.matched == last);
        bug!(TimeoutNowSentEarly => is_caught_up = true);

        if is_caught_up && !transfer.timeout_now_sent {
            transfer.timeout_now_sent = true;
            self.core.send_now(transfer.to, Body::TimeoutNow);
        }
    }

    /// Steps down because this leader is no longer a voter. If a successor holds the whole log,
    /// sends `TimeoutNow` to the successor first.
    pub(crate) fn resign(&mut self) {
        let last = self.core.log.last().index;
        if let Role::Leader(leader) = &self.role
            && let Some(node) = self.best_successor(|node| leader.followers[&node].matched == last)
        {
            self.core.send_now(leader.followers[&node].member, Body::TimeoutNow);
        }
        self.become_follower(self.core.term, None);
    }

    /// Aborts a leadership transfer that has timed out, so that the leader accepts proposals again.
    pub(crate) fn tick_transfer(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        transfer.ticks += 1;

        if self.core.transfer_deadline(leader) == 0 {
            leader.transfer = None;
        }
    }
}

impl Core {
    /// Returns the ticks until the transfer in progress is abandoned.
    pub(crate) fn transfer_deadline(&self, leader: &Leader) -> u32 {
        let Some(transfer) = &leader.transfer else { return NO_DEADLINE };
        let timeout_ticks = self.timeout_with(transfer.to.node).saturating_mul(TRANSFER_TIMEOUTS);
        let disk_ticks = self.disk_allowance_ticks(transfer.to.node);
        timeout_ticks.saturating_add(disk_ticks).saturating_sub(transfer.ticks)
    }
}
