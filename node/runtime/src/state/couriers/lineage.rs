//! `Lineage`: the checkpoints of both sides of one courier, and the comparisons that detect a fork.

use super::history::{Basis, Chain, Checkpoint, History, RequestInfo, Seen};
use super::limits::{CHECKPOINTS_KEPT, CHECKPOINTS_SENT_MIN};
use super::piece::Origin;
use super::queue::Queue;
use super::refusal::Refusal;
use super::terms::Terms;
use crate::state::tree::Tree;
use holm_raft_core::bug;
use serde::{Deserialize, Serialize};

/// Empty as long as a courier has seen only the steps of version 0.1.1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lineage {
    /// The ids of this side's checkpoints.
    own: Queue<u64>,
    /// The number of the latest of them that the other side has confirmed.
    confirmed: u64,
    /// The ids of the other side's checkpoints, up to the latest bundle that was taken.
    held: Queue<u64>,
    /// Ids that a reset has removed from `held`.
    replaced: Queue<u64>,
    /// The open requests, by number.
    pub(super) requests: Tree<u64, RequestInfo>,
    /// Whether the other side's latest bundle has confirmed a state that this side has lost.
    pub(super) is_rolled_back: bool,
    /// The origin that this side gave up when it detected a rollback without checkpoints.
    pub(super) abandoned: Option<Origin>,
}

/// How a bundle's checkpoint relates to the held one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ancestry {
    /// The bundle is the latest one that was taken, or an ancestor of it.
    Ancestor,
    Descendant,
    /// The bundle belongs to a history that a reset has replaced.
    Replaced,
    /// The bundle is a descendant of such a bundle.
    DescendantOfReplaced,
    /// Neither is known to be an ancestor of the other.
    Diverged,
    /// There are no checkpoints to compare.
    Unknown,
}

impl Lineage {
    /// The checkpoint that follows this side's latest one.
    pub(super) const fn next(&self, id: u64) -> Checkpoint {
        Checkpoint { number: self.own.last() + 1, id }
    }

    /// Appends a checkpoint. Checkpoints are in the order of the states that their bundles hold,
    /// because a checkpoint is refused if another was appended since its state was read.
    pub(super) fn append(&mut self, checkpoint: Checkpoint) -> Result<(), Refusal> {
        if checkpoint == self.next(checkpoint.id) {
            push_bounded(&mut self.own, checkpoint.id);
        }
        if self.own.contains(checkpoint) { Ok(()) } else { Err(Refusal::ConcurrentPack) }
    }

    /// The history for the bundle of the latest checkpoint.
    pub(super) fn history(&self, terms: &Terms) -> History {
        let recent = self.own.last().saturating_sub(CHECKPOINTS_SENT_MIN);
        let unconfirmed = if terms.one_way { recent } else { self.confirmed.saturating_sub(1) };
        let after = recent.min(unconfirmed).max(self.own.dropped());
        let ids = self.own.iter().filter(|(number, _)| *number > after).map(|(_, id)| id);
        History {
            checkpoints: Chain { after, ids: ids.collect() },
            received: self.held.last_checkpoint(),
            requests: self.requests.iter().map(|(number, info)| (*number, *info)).collect(),
        }
    }

    pub(super) fn held_checkpoint(&self) -> Option<Checkpoint> {
        self.held.last_checkpoint()
    }

    pub(super) fn ancestry(&self, history: Option<&History>, terms: &Terms) -> Ancestry {
        let Some(chain) = history.map(|history| &history.checkpoints) else {
            return Ancestry::Unknown;
        };
        let (Some(last), Some(held)) = (chain.last(), self.held.last_checkpoint()) else {
            return Ancestry::Unknown;
        };
        let is_replaced = |id: u64| self.replaced.iter().any(|(_, replaced)| replaced == id);
        if self.held.contains(last) {
            Ancestry::Ancestor
        } else if chain.get(held.number) == Some(held.id) {
            Ancestry::Descendant
        } else if is_replaced(last.id) {
            Ancestry::Replaced
        } else if self.replaced.last_checkpoint().is_some_and(|it| chain.ids.contains(&it.id)) {
            Ancestry::DescendantOfReplaced
        } else if terms.one_way && chain.after >= held.number {
            // Without confirmations the sender can't know how far back to go.
            Ancestry::Unknown
        } else {
            bug!(CourierIgnoresFork => return Ancestry::Descendant);
            Ancestry::Diverged
        }
    }

    /// Records the checkpoints of a bundle whose keys are now held. A bundle without checkpoints
    /// that has replaced the held keys is recorded as an empty chain.
    pub(super) fn hold(&mut self, chain: &Chain) {
        if chain.last().is_some_and(|last| self.held.contains(last)) {
            return;
        }
        if self.held.last_checkpoint().is_none_or(|it| chain.get(it.number) != Some(it.id)) {
            for (number, id) in std::mem::take(&mut self.held).iter() {
                if chain.get(number) != Some(id) {
                    push_bounded(&mut self.replaced, id);
                }
            }
            self.held.drop_through(chain.after);
        }
        while let Some(id) = chain.get(self.held.last() + 1) {
            push_bounded(&mut self.held, id);
        }
    }

    /// Checks a checkpoint that the other side confirms; `false` if this side has lost it.
    pub(super) fn confirm(&mut self, checkpoint: Checkpoint) -> bool {
        bug!(CourierTrustsReceipts => return true);
        let is_own = self.own.contains(checkpoint);
        if is_own {
            self.confirmed = self.confirmed.max(checkpoint.number);
        }
        is_own
    }

    /// Whether a state that a requester has seen is in the history of a cluster with this epoch and
    /// revision.
    pub(super) fn basis(&self, seen: Seen, epoch: u64, revision: u64) -> Basis {
        bug!(CourierExpectsAcrossHistories => return Basis::ThisHistory);
        let is_own = match seen {
            Seen::Nothing => true,
            Seen::Revision(origin, seen) => {
                origin.epoch == epoch && seen <= revision && self.abandoned != Some(origin)
            }
            Seen::Checkpoint(checkpoint) => self.own.contains(checkpoint),
        };
        if is_own { Basis::ThisHistory } else { Basis::OtherHistory }
    }
}

fn push_bounded(ids: &mut Queue<u64>, id: u64) {
    ids.push(id);
    ids.drop_through(ids.last().saturating_sub(CHECKPOINTS_KEPT));
}
