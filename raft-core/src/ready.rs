//! Collects the effects of events, and returns the effects to the driver as one [`Ready`] per
//! batch.

use crate::interface::{Outbound, ProposalOutcome, Ready};
use crate::membership::ChangeError;
use crate::mutation::bug;
use crate::probe::{self, Probe};
use crate::raft::{Raft, Role};
use crate::snapshot::Chunk;
use crate::types::{EntryId, Index, RequestNumber};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// The contents of the next [`Ready`], except for the write and the committed entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Outbox {
    pub(crate) send: Vec<Outbound>,
    pub(crate) chunks: Vec<Chunk>,
    pub(crate) proposals: Vec<(RequestNumber, ProposalOutcome)>,
    pub(crate) reads: Vec<(RequestNumber, Option<Index>)>,
    pub(crate) changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
}

impl Raft {
    /// Whether there may be work for the driver. If not, [`ready`](Self::ready) would return an
    /// empty value, so a driver of many Raft groups can skip that call. O(1).
    #[must_use]
    pub fn has_ready(&self) -> bool {
        let leader_has_work = match &self.role {
            Role::Leader(leader) => leader.dirty || leader.reads.needs_round(),
            _ => false,
        };
        leader_has_work
            || self.core.writes.is_dirty()
            || self.core.log.has_entries_to_apply()
            || self.core.out != Outbox::default()
    }

    /// Returns the work that has accumulated since the last call.
    #[inline]
    pub fn ready(&mut self) -> Ready {
        let mut ready = Ready::default();
        self.ready_into(&mut ready);
        ready
    }

    /// Like [`ready`](Self::ready), but overwrites an earlier [`Ready`] and reuses its buffers.
    pub fn ready_into(&mut self, ready: &mut Ready) {
        /// Moves the items of `source` into `target`, and leaves the old buffer of `target` in
        /// `source` for reuse.
        fn refill<T>(target: &mut Vec<T>, source: &mut Vec<T>) {
            target.clear();
            if !source.is_empty() {
                core::mem::swap(target, source);
            }
        }
        // A leader generates its appends only now, so that a batch of proposals shares messages.
        self.send_appends();
        ready.committed = self.take_committed();
        let out = &mut self.core.out;
        self.core.writes.take_next(self.core.log.last().index, &mut ready.persist);
        refill(&mut ready.send, &mut out.send);
        refill(&mut ready.chunks, &mut out.chunks);
        refill(&mut ready.proposals, &mut out.proposals);
        refill(&mut ready.reads, &mut out.reads);
        refill(&mut ready.changes, &mut out.changes);
        probe::emit(|| Probe::Ready(self, ready));
    }

    fn take_committed(&mut self) -> Option<RangeInclusive<Index>> {
        let committed = self.core.log.next_to_apply();
        bug!(ConfigurationAtApply => self.sync_followers(); self.after_commit());
        committed
    }
}
