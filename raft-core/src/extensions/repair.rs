//! The repair of a log that has lost durable entries to corruption.
//!
//! Raft's safety proof assumes that a member keeps what it has acknowledged. A member that has lost
//! entries still knows its term, its vote, and the id of the last lost entry. Three rules restore
//! the proof's assumptions (compare Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018):
//!
//! 1. The member votes as if its log still ended in the last lost entry (§5.4.1), and does not
//!    campaign while its log ends earlier.
//! 2. The member commits only entries that a leader has verified since the restart. The loss may
//!    include a truncation, so the remaining entries may differ from the acknowledged ones.
//! 3. The member withdraws its earlier acknowledgements from the leader, so that ordinary
//!    replication sends the lost entries again.

use crate::mutation::bug;
use crate::protocol::raft::{Core, Raft};
use crate::vocabulary::{EntryId, Index, MemberId, Withdrawal};

/// A repair in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Repair {
    /// The last entry that the log had before the corruption.
    lost: EntryId,
    /// The log matches a leader's log up to this index.
    verified: Index,
    /// The leader's commit index in the first append since the restart. The repair lasts until the
    /// log has reached this index, because after a power cut `lost` may be earlier than the true
    /// end of the log.
    leader_commit: Index,
}

impl Raft {
    /// Starts the repair of a log that ended with `last` before it lost entries.
    pub(crate) fn begin_repair(&mut self, last: EntryId) {
        self.core.repair = Some(Repair { lost: last, verified: Index(0), leader_commit: Index(0) });
        self.finish_repair_if_complete();
    }

    /// Whether this member waits for a leader to replace lost entries: see
    /// [`Stored::lost`](crate::Stored::lost).
    #[must_use]
    pub const fn is_repairing(&self) -> bool {
        self.core.repair.is_some()
    }

    /// Ends the repair of a log that lost entries to corruption, if this member is the leader or
    /// has recovered. The member has recovered once the part of its log that matches a leader's log
    /// is as up to date as the last lost entry, and reaches the commit index that the leader first
    /// reported.
    pub(crate) fn finish_repair_if_complete(&mut self) {
        let Some(repair) = self.core.repair else { return };
        let verified = self.core.verified_index();
        let is_complete = self.core.log.id(verified).is_some_and(|id| id >= repair.lost)
            && verified >= repair.leader_commit;

        if is_complete || self.is_leader() {
            self.core.repair = None;
        }
    }

    /// Resets the follower's progress, so that the leader probes the follower again.
    pub(crate) fn on_withdrawal(&mut self, from: MemberId, withdrawal: Withdrawal) {
        let next = self.core.log.last().index.next();
        bug!(WithdrawalIgnored => return);
        if let Some(progress) = self.progress_mut(from)
            && progress.matched > withdrawal.verified
        {
            progress.restart(next);
        }
    }
}

impl Core {
    pub(crate) const fn is_repairing(&self) -> bool {
        self.repair.is_some()
    }

    /// Returns the entry that a candidate's log must reach: the last one that this member may have
    /// acknowledged, even if it is lost, or a later one that a peer has committed.
    pub(crate) fn last_required(&self) -> EntryId {
        bug!(LostEntriesIgnoredInElections => return self.log.last());
        self.last_kept().max(self.last_lost()).max(self.last_committed_by_peers())
    }

    /// Returns the last entry that was lost to corruption, or zero outside a repair.
    pub(crate) fn last_lost(&self) -> EntryId {
        self.repair.map_or(EntryId::ZERO, |repair| repair.lost)
    }

    /// Returns the highest index that a heartbeat may commit. Normally there is no limit. While a
    /// log that lost entries is being repaired, the limit is the last entry known to be committed
    /// or to match a leader's log.
    pub(crate) fn verified_index(&self) -> Index {
        let Some(repair) = self.repair else { return Index(u64::MAX) };
        repair.verified.max(self.log.committed())
    }

    /// Records an accepted append during the repair of a corrupt log: the log now matches the
    /// leader's log up to `matched`. The first non-zero `leader_commit` is kept as the index that
    /// the repair must reach.
    pub(crate) fn record_verified(&mut self, matched: Index, leader_commit: Index) {
        let Some(repair) = &mut self.repair else { return };

        // The append may have truncated entries that an earlier leader verified.
        repair.verified = repair.verified.min(self.log.last().index).max(matched);

        if repair.leader_commit == Index(0) {
            repair.leader_commit = leader_commit;
        }
    }

    /// During a repair, sends the leader a [`Withdrawal`]. The report is repeated for every
    /// heartbeat, because a report may be lost, or a delayed acknowledgement may arrive after it.
    pub(crate) fn withdraw_acknowledgements(&mut self, leader: MemberId) {
        if self.repair.is_some() {
            self.send_now(leader, Withdrawal { verified: self.verified_index() }.encode());
        }
    }
}

#[cfg(test)]
mod tests;
