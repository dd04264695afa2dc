//! Leadership transfer (thesis §3.10): on request, or because the leader's own disk hangs or is
//! full.

use crate::message::Body;
use crate::mutation::bug;
use crate::raft::{Raft, Role};
use crate::types::{MemberId, NodeId};
use crate::writes::HAND_OVER_TICKS;
use alloc::vec::Vec;

/// A transfer that takes longer than this many election time-outs is given up.
const TRANSFER_TIMEOUTS: u32 = 2;

/// A transfer under way. The leader refuses proposals meanwhile, so that its target can catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer {
    to: MemberId,
    /// Ticks since it began.
    ticks: u32,
    /// Whether the target was told to campaign.
    sent: bool,
}

impl Raft {
    /// Begins a transfer. It ends the lease for the rest of the term: the next leader may take over
    /// at any time, whatever the voters promised.
    pub(crate) fn transfer(&mut self, to: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        let voter = self.core.configuration().new_voters().any(|node| node == to);
        let Some(progress) = leader.followers.get(&to).filter(|_| voter) else { return };
        let to = progress.member;
        if leader.transfer.is_none_or(|transfer| transfer.to != to) {
            leader.transfer = Some(Transfer { to, ticks: 0, sent: false });
            self.core.lease.end();
        }
        self.send_timeout_now();
    }

    /// Tells the target to campaign, once it holds the whole log.
    pub(crate) fn send_timeout_now(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let last = self.core.log.last().index;
        let target = leader.followers.get(&transfer.to.node);
        let mut complete = target.is_some_and(|progress| progress.matched == last);
        bug!(HandedOverTooEarly => complete = true);
        if complete && !transfer.sent {
            transfer.sent = true;
            self.core.answer(transfer.to, Body::TimeoutNow);
        }
    }

    /// The best successor: a voter that answers, and among those the one with the longest log.
    fn next_leader(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };
        let voters: Vec<NodeId> = self.core.configuration().new_voters().collect();
        let others = leader.followers.iter().rev().filter(|(node, _)| voters.contains(node));
        let best = others.max_by_key(|(_, progress)| (progress.active, progress.matched));
        best.map(|(node, _)| *node)
    }

    /// Steps down because this leader no longer votes. A successor that holds the whole log may
    /// campaign at once.
    pub(crate) fn resign(&mut self) {
        let last = self.core.log.last().index;
        if let Some(node) = self.next_leader()
            && let Role::Leader(leader) = &self.role
            && let Some(progress) = leader.followers.get(&node)
            && progress.matched == last
        {
            self.core.answer(progress.member, Body::TimeoutNow);
        }
        self.follow(self.core.term, None);
    }

    /// Gives up a transfer that takes too long, and accepts proposals again.
    pub(crate) fn tick_transfer(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(transfer) = &mut leader.transfer {
            transfer.ticks += 1;
            let patience = self.core.config.election_ticks.saturating_mul(TRANSFER_TIMEOUTS);
            if transfer.ticks >= patience {
                leader.transfer = None;
            }
        }
    }

    /// Transfers leadership away from a disk that hangs or is full: its heartbeats alone would keep
    /// the cluster from electing a leader that can write. Steps down if no transfer succeeds, and
    /// returns whether it did.
    pub(crate) fn hands_over_from_a_bad_disk(&mut self) -> bool {
        let patience = u64::from(self.core.config.election_ticks);
        let bound = u64::from(self.core.config.stalled_write_ticks);
        let stalled = self.core.writes.oldest().checked_sub(bound);
        let full = self.core.writes.full_for().and_then(|ticks| ticks.checked_sub(HAND_OVER_TICKS));
        if stalled.is_none() && full.is_none() {
            return false;
        }
        let next = self.next_leader();
        let failed = |overdue: Option<u64>| overdue.is_some_and(|ticks| ticks >= patience);
        // If the disk is full and nobody else can lead, stepping down does not help.
        if failed(stalled) || failed(full) && next.is_some() {
            self.follow(self.core.term, None);
            return true;
        }
        if (stalled == Some(0) || full == Some(0))
            && let Some(node) = next
        {
            self.transfer(node);
        }
        false
    }
}
