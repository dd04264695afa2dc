//! Detects that this member's committed log contradicts the leader's.
//!
//! That can't happen while disks keep what they have synced (§5.4.3). It does happen when a member
//! that runs on an older copy of its disk helps to elect a leader. The members that hold the
//! overwritten entries then have a different history, and must not serve linearizable reads from
//! it.

use crate::raft::{Core, Raft};
use crate::types::{Entry, EntryId, Index};

impl Raft {
    /// Whether a leader's log has contradicted entries that are committed here. This member then
    /// refuses reads. The condition ends only if the member commits again: when it installs a
    /// leader's snapshot, or a leader with the same history takes over.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.core.has_diverged()
    }
}

impl Core {
    pub(crate) fn has_diverged(&self) -> bool {
        self.diverged_at == Some(self.log.committed())
    }

    /// Counts a leader's message that contradicts this log.
    pub(crate) const fn diverge(&mut self) {
        self.dropped.impossible += 1;
        self.diverged_at = Some(self.log.committed());
    }

    /// Whether no correct leader can have sent these entries: they give a committed entry another
    /// term, or their log time falls behind the end of this log.
    pub(crate) fn contradicts(&self, prev: EntryId, entries: &[Entry]) -> bool {
        let ids = core::iter::once(prev).chain(entries.iter().map(|entry| entry.id));
        let older = |(before, entry): (EntryId, &Entry)| {
            before == self.log.last() && entry.time < self.log.last_time()
        };
        ids.clone().any(|id| self.contradicts_commit(id)) || ids.zip(entries).any(older)
    }

    /// Whether another entry is committed at this entry's index.
    pub(crate) fn contradicts_commit(&self, id: EntryId) -> bool {
        id.index <= self.log.committed()
            && match self.log.term(id.index) {
                Some(term) => term != id.term,
                // The entry is compacted, and terms never fall within a log.
                None => id.term > self.log.start().term,
            }
    }

    /// The leader's read index, unless this member must not serve the read.
    ///
    /// A read index is never before the leader's first entry (§8). A member that has committed up
    /// to the read index without any entry of this term has therefore diverged, even if no append
    /// has shown that yet.
    pub(crate) fn checked_read_index(&mut self, index: Index) -> Option<Index> {
        if index <= self.log.committed() && !self.has_committed_in_term() {
            self.diverge();
        }
        (!self.has_diverged()).then_some(index)
    }
}
