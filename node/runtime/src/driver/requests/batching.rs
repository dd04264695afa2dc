//! Batching of proposals.
//!
//! `Batcher` holds proposals back while the leader's previous write is being synced, or while more
//! proposals keep arriving. Nothing is delayed beyond the next tick.

use super::pending::{PendingRequests, Proposal};
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::driver::machine::applier::ApplierHandle;
use holm_raft_core::limit::{self, Limit};

/// A batch is flushed when it holds this many proposals.
const BATCH_PROPOSALS_MAX: usize = 1024;
/// The number of consecutive yields to the tokio scheduler without a new proposal after which the
/// driver flushes a batch. One yield is too few, because a request from a socket needs several to
/// reach the driver.
const QUIET_YIELDS: usize = 3;
/// A batch is flushed after this many yields, even if proposals keep arriving.
const YIELDS_MAX: usize = 16;

/// The proposals that are held back for batching.
#[derive(Default)]
pub(crate) struct Batcher {
    /// The proposals of local callers, in arrival order.
    proposals: Vec<Proposal>,
    age: BatchAge,
    /// The number of queued proposals before each yield of the current batch.
    yields: Vec<usize>,
}

/// The time for which the current batch has been held back.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum BatchAge {
    #[default]
    Fresh,
    /// A tick has passed.
    TickPassed,
}

impl Batcher {
    pub(crate) const fn on_tick(&mut self) {
        self.age = BatchAge::TickPassed;
    }

    /// Whether the batch may wait for more proposals: it is not full, and no tick has passed.
    fn can_wait(&self) -> bool {
        self.age == BatchAge::Fresh
            && !limit::is_reached(Limit::BatchProposals, self.proposals.len(), BATCH_PROPOSALS_MAX)
    }

    /// Decides whether the driver yields to other tasks once more, so that they can add proposals
    /// to the batch. The driver stops yielding if the batch may not wait, if the last
    /// `QUIET_YIELDS` yields added no proposal, or after `YIELDS_MAX` yields. Records each yield
    /// together with the size of the batch.
    fn should_yield(&mut self) -> bool {
        let count = self.proposals.len();
        // `yields` holds the size of the batch at each earlier yield.
        let is_quiet = self.yields.ends_with(&[count; QUIET_YIELDS]);
        let should_yield = self.can_wait() && !is_quiet && self.yields.len() < YIELDS_MAX;

        if should_yield {
            self.yields.push(count)
        } else {
            self.yields.clear()
        }
        should_yield
    }

    /// Whether the driver must yield before its next iteration, and then run that iteration even
    /// without a new input.
    pub(crate) const fn is_yielding(&self) -> bool {
        !self.yields.is_empty()
    }

    /// Adds a local caller's proposal to the current batch.
    pub(crate) fn push(&mut self, proposal: Proposal) {
        self.proposals.push(proposal);
    }

    /// The number of proposals in the current batch.
    pub(crate) const fn len(&self) -> usize {
        self.proposals.len()
    }

    /// Passes the batched proposals to the Raft core, unless the batch should keep growing.
    ///
    /// A leader waits while an fsync is in flight. The log syncs one write at a time, so the
    /// proposals would not become durable any sooner.
    pub(crate) fn propose_batch(
        &mut self,
        cx: &mut Context,
        log: &LogWriter,
        pending: &mut PendingRequests,
    ) {
        let count = self.proposals.len();
        let is_leader_syncing = cx.raft.leader() == Some(cx.me) && log.wal().is_syncing();
        if count == 0 || is_leader_syncing && self.can_wait() {
            self.yields.clear();
            return;
        }

        // A single caller with no other proposals in flight gains nothing from waiting.
        let is_only_caller = count == 1 && !pending.has_proposals() && !self.is_yielding();
        // `should_yield` also records the yield. The event loop then lets other tasks run, and
        // calls this method again.
        if !is_only_caller && self.should_yield() {
            return;
        }

        let proposals = std::mem::replace(&mut self.proposals, Vec::with_capacity(count));
        pending.propose(cx, proposals);
    }

    /// Returns whether new entries are likely to follow before the next tick, and to carry the
    /// commit index. That is so while proposals are queued, or while callers are receiving replies,
    /// because most callers then propose again. Called at the end of each iteration.
    pub(crate) fn expects_entries(&mut self, applier: &ApplierHandle) -> bool {
        let is_replying = applier.is_behind() && applier.waiting_callers() > 0;

        // Each tick sets the age to `TickPassed`, so `Fresh` means no tick since the last call.
        let age = std::mem::replace(&mut self.age, BatchAge::Fresh);
        age == BatchAge::Fresh && (is_replying || !self.proposals.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::requests::memory_budget::MemoryBudget;
    use crate::state::envelope;
    use crate::state::envelope::Dedup;
    use crate::state::reply::Proposer;
    use bytes::Bytes;
    use std::sync::Arc;

    fn proposal(budget: &Arc<MemoryBudget>) -> Proposal {
        let command = Arc::new((
            envelope::Body::Command(Bytes::new()),
            budget.reserve(1).expect("the budget has a free byte"),
        ));
        let (once, deadline) = (Dedup::None, tokio::time::Instant::now());
        let reply = Proposer(tokio::sync::oneshot::channel().0);
        Proposal { command, deduplication: once, deadline, leader_term: None, reply }
    }

    #[test]
    fn proposals_wait_until_tick_or_full_batch() {
        let budget = MemoryBudget::new(Limit::WaitingBytes, BATCH_PROPOSALS_MAX);
        let mut batching = Batcher::default();
        batching.proposals.push(proposal(&budget));
        assert!(batching.can_wait());
        batching.on_tick();
        assert!(!batching.can_wait(), "a tick has passed");
        batching.age = BatchAge::Fresh;
        batching.proposals.extend((2..BATCH_PROPOSALS_MAX).map(|_| proposal(&budget)));
        assert!(batching.can_wait());
        batching.proposals.push(proposal(&budget));
        assert!(!batching.can_wait(), "the batch is full");
    }

    #[test]
    fn yielding_ends_when_quiet_or_at_limit() {
        let budget = MemoryBudget::new(Limit::WaitingBytes, BATCH_PROPOSALS_MAX);
        let mut batching = Batcher::default();
        for (arrivals, expected) in [(0, QUIET_YIELDS), (5, 5 + QUIET_YIELDS), (99, YIELDS_MAX)] {
            batching.proposals = vec![proposal(&budget)];
            let mut yields = 0;
            while batching.should_yield() {
                batching.proposals.extend((yields < arrivals).then(|| proposal(&budget)));
                yields += 1;
            }
            assert_eq!((yields, batching.is_yielding()), (expected, false));
        }
        batching.on_tick();
        assert!(!batching.should_yield(), "a tick has passed");
    }
}
