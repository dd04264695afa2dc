//! [`History`]: the part of a bundle that lets the recipient detect a rollback of either cluster.
//!
//! Before each export, the sender commits a *checkpoint*: a sequence number with a random id. A
//! rollback loses the latest checkpoints, and later checkpoints reuse those numbers with different
//! ids. Therefore one equal checkpoint proves that two histories are identical up to that point.

mod encoding;

use super::chunk::Origin;
use super::error::CourierError;
use super::limits::{CHECKPOINTS_KEPT, CHECKPOINTS_SENT_MIN};
use super::policy::Policy;
use super::queue::Queue;
use holm_raft_core::bug;
use holm_state::collections::tree::Tree;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The data in a bundle that reveals a rollback: the sender's latest checkpoints and the ids of its
/// unanswered requests. A bundle that was exported without a checkpoint has no history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The ids of the sender's checkpoints. The last id belongs to this bundle.
    pub(super) checkpoints: Chain,
    /// The recipient's latest checkpoint that the sender has imported.
    pub(super) received: Option<Checkpoint>,
    /// The sender's open requests, by request number.
    pub(super) requests: BTreeMap<u64, RequestInfo>,
}

/// The ids of consecutive checkpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Chain {
    /// The number of the checkpoint just before the first id.
    pub(super) after: u64,
    pub(super) ids: Vec<u64>,
}

/// The point in a cluster's history at which a bundle was exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub(super) number: u64,
    pub(super) id: u64,
}

/// The metadata recorded when a request is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RequestInfo {
    /// Distinguishes requests that got the same number before and after a rollback.
    pub(super) id: u64,
    pub(super) remote_version: RemoteVersion,
}

/// Identifies the version of the remote cluster's state that a cluster has imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RemoteVersion {
    Nothing,
    /// An origin and a revision, for bundles without a history.
    Revision(Origin, u64),
    Checkpoint(Checkpoint),
}

/// Whether the revisions that a request expects belong to this cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Basis {
    /// The requester's view of this cluster is part of the current history, so expected revisions
    /// are meaningful.
    ThisHistory,
    /// The requester saw a state that this cluster has lost in a restore, recovery or rollback. The
    /// same revision may now denote a different value, so every expected revision must fail.
    OtherHistory,
}

impl Chain {
    pub(super) fn last(&self) -> Option<Checkpoint> {
        Some(Checkpoint { number: self.after + self.ids.len() as u64, id: *self.ids.last()? })
    }

    /// Returns the id of the checkpoint with this number, if the chain includes it.
    pub(super) fn get(&self, number: u64) -> Option<u64> {
        let position = number.checked_sub(self.after + 1)?;
        self.ids.get(usize::try_from(position).ok()?).copied()
    }
}

impl Queue<u64> {
    pub(super) fn last_checkpoint(&self) -> Option<Checkpoint> {
        Some(Checkpoint { number: self.last(), id: *self.get(self.last())? })
    }

    pub(super) fn contains(&self, checkpoint: Checkpoint) -> bool {
        self.get(checkpoint.number) == Some(&checkpoint.id)
    }
}

/// The checkpoints of the local cluster and its remote cluster, which reveal a rollback of either
/// cluster. Empty in the released [`Format`](crate::legacy::Format).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lineage {
    /// The ids of the local cluster's checkpoints.
    local: Queue<u64>,
    /// The number of the latest local checkpoint that the remote cluster has confirmed.
    confirmed: u64,
    /// The ids of the remote cluster's checkpoints, up to the latest imported bundle.
    imported: Queue<u64>,
    /// Checkpoint ids that a reset has removed from `imported`.
    replaced: Queue<u64>,
    /// The open requests, by number.
    pub(super) requests: Tree<u64, RequestInfo>,
    /// Whether the remote cluster's latest bundle confirmed a state that the local cluster has
    /// lost.
    pub(super) is_rolled_back: bool,
    /// The origin that the local cluster abandoned when it detected a rollback without checkpoints.
    pub(super) abandoned: Option<Origin>,
}

/// The relation of a bundle's checkpoint to the last imported checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ancestry {
    /// The bundle is the last imported bundle, or an ancestor of that bundle.
    Ancestor,
    Descendant,
    /// The bundle belongs to a history that a reset has replaced.
    Replaced,
    /// The bundle descends from a history that a reset has replaced.
    DescendantOfReplaced,
    /// Neither checkpoint is known to be an ancestor of the other.
    Diverged,
    /// There are no checkpoints to compare.
    Unknown,
}

impl Ancestry {
    /// Returns the relation between two branches of a forked history.
    fn of_fork() -> Self {
        bug!(CourierIgnoresFork => return Self::Descendant);
        Self::Diverged
    }
}

impl Lineage {
    /// Returns the checkpoint that would follow the latest local checkpoint.
    pub(super) const fn next(&self, id: u64) -> Checkpoint {
        Checkpoint { number: self.local.last() + 1, id }
    }

    /// Appends the checkpoint of a bundle that is about to be exported; appending the same
    /// checkpoint again is a no-op. Fails if a concurrent export has taken this checkpoint number.
    /// That export must start over, so a higher checkpoint number never belongs to an older state.
    pub(super) fn append(&mut self, checkpoint: Checkpoint) -> Result<(), CourierError> {
        if checkpoint == self.next(checkpoint.id) {
            push_bounded(&mut self.local, checkpoint.id);
        }
        if self.local.contains(checkpoint) { Ok(()) } else { Err(CourierError::ConcurrentPack) }
    }

    /// Builds the `History` to send with the bundle being exported. The history lists this
    /// cluster's most recent checkpoints and, for a two-way courier, all checkpoints that the
    /// remote cluster has not confirmed.
    pub(super) fn history(&self, policy: &Policy) -> History {
        let recent = self.local.last().saturating_sub(CHECKPOINTS_SENT_MIN);
        // Start just before the last confirmed checkpoint, so that the recipient finds that
        // checkpoint in the list.
        let unconfirmed = if policy.one_way { recent } else { self.confirmed.saturating_sub(1) };
        // The list starts after the checkpoint number `after`. Checkpoints up to `dropped` were
        // evicted and cannot be sent.
        let after = recent.min(unconfirmed).max(self.local.dropped());

        let ids = self.local.iter().filter(|(number, _)| *number > after).map(|(_, id)| id);
        History {
            checkpoints: Chain { after, ids: ids.collect() },
            received: self.imported.last_checkpoint(),
            requests: self.requests.iter().map(|(number, info)| (*number, *info)).collect(),
        }
    }

    pub(super) fn imported_checkpoint(&self) -> Option<Checkpoint> {
        self.imported.last_checkpoint()
    }

    /// Determines how an incoming bundle relates to the last imported bundle, by the checkpoints in
    /// its `history`. Each export adds a checkpoint with a random id, so one shared checkpoint
    /// proves a shared history up to that point.
    pub(super) fn ancestry(&self, history: Option<&History>, policy: &Policy) -> Ancestry {
        let Some(chain) = history.map(|history| &history.checkpoints) else {
            return Ancestry::Unknown;
        };
        let Some(last) = chain.last() else { return Ancestry::Unknown };
        let Some(last_imported) = self.imported.last_checkpoint() else { return Ancestry::Unknown };

        // `replaced` has the checkpoints of the branches that a reset has discarded.
        let is_replaced = |id: u64| self.replaced.iter().any(|(_, replaced)| replaced == id);
        if self.imported.contains(last) {
            Ancestry::Ancestor
        } else if chain.get(last_imported.number) == Some(last_imported.id) {
            Ancestry::Descendant
        } else if is_replaced(last.id) {
            Ancestry::Replaced
        } else if self
            .replaced
            .last_checkpoint()
            .is_some_and(|checkpoint| chain.ids.contains(&checkpoint.id))
        {
            Ancestry::DescendantOfReplaced
        } else if policy.one_way && chain.after >= last_imported.number {
            // A one-way sender gets no confirmations, so its chain may not reach back far enough.
            Ancestry::Unknown
        } else {
            Ancestry::of_fork()
        }
    }

    /// Records `chain`, the sender's checkpoints in a bundle whose keys were just imported. If
    /// `chain` does not continue the checkpoints imported earlier, the earlier ones that it lacks
    /// move to `replaced`. The caller passes an empty `chain` if a bundle without checkpoints has
    /// replaced the imported keys.
    pub(super) fn record_import(&mut self, chain: &Chain) {
        if chain.last().is_some_and(|last| self.imported.contains(last)) {
            return;
        }

        let continues = self
            .imported
            .last_checkpoint()
            .is_some_and(|checkpoint| chain.get(checkpoint.number) == Some(checkpoint.id));
        if !continues {
            for (number, id) in std::mem::take(&mut self.imported).iter() {
                if chain.get(number) != Some(id) {
                    push_bounded(&mut self.replaced, id);
                }
            }

            // The queue is empty now, so this call only makes its numbering start where `chain`
            // starts.
            self.imported.drop_through(chain.after);
        }

        // Append the checkpoints of `chain` that follow the last recorded one.
        while let Some(id) = chain.get(self.imported.last() + 1) {
            push_bounded(&mut self.imported, id);
        }
    }

    /// Records the remote cluster's confirmation of a local checkpoint. Returns `false` if the
    /// local cluster has lost that checkpoint in a rollback.
    pub(super) fn confirm(&mut self, checkpoint: Checkpoint) -> bool {
        bug!(CourierTrustsReceipts => return true);
        let is_local = self.local.contains(checkpoint);
        if is_local {
            self.confirmed = self.confirmed.max(checkpoint.number);
        }
        is_local
    }

    /// Determines whether a remote cluster based its request on this cluster's current history, or
    /// on a state that this cluster has lost in a restore, recovery or rollback. `remote_view`
    /// identifies the state of this cluster that the requester had imported. `epoch` and `revision`
    /// are this cluster's current values.
    pub(super) fn basis(&self, remote_view: RemoteVersion, epoch: u64, revision: u64) -> Basis {
        bug!(CourierExpectsAcrossHistories => return Basis::ThisHistory);
        let is_local = match remote_view {
            // The requester had imported nothing, so it cannot have seen a lost state.
            RemoteVersion::Nothing => true,
            // Without a checkpoint, a restore or recovery shows as another epoch. A rollback shows
            // as a revision that is too high, or has already made this cluster abandon that origin.
            RemoteVersion::Revision(origin, seen_revision) => {
                origin.epoch == epoch && seen_revision <= revision && self.abandoned != Some(origin)
            }
            RemoteVersion::Checkpoint(checkpoint) => self.local.contains(checkpoint),
        };
        if is_local { Basis::ThisHistory } else { Basis::OtherHistory }
    }
}

/// Appends a checkpoint id, and evicts the oldest ids beyond [`CHECKPOINTS_KEPT`].
fn push_bounded(ids: &mut Queue<u64>, id: u64) {
    ids.push(id);
    ids.drop_through(ids.last().saturating_sub(CHECKPOINTS_KEPT));
}
