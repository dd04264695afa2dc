//! Collects the effects of events, and returns them to the driver as one [`Ready`] for each turn.

use crate::interface::{Fate, Outbound, Ready};
use crate::membership::ChangeError;
use crate::mutation::bug;
use crate::raft::{Raft, Role};
use crate::snapshot::Chunk;
use crate::types::{EntryId, Index, RequestNumber};
use alloc::vec::Vec;

/// What the next [`Ready`] will contain, apart from the write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Out {
    pub(crate) send: Vec<Outbound>,
    pub(crate) chunks: Vec<Chunk>,
    pub(crate) proposals: Vec<(RequestNumber, Fate)>,
    pub(crate) reads: Vec<(RequestNumber, Option<Index>)>,
    pub(crate) changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
}

impl Raft {
    /// Whether there may be something to do. If not, [`ready`](Self::ready) would return nothing,
    /// and a driver of many Raft groups can skip the call. O(1).
    #[must_use]
    pub fn has_ready(&self) -> bool {
        let leads = match &self.role {
            Role::Leader(leader) => leader.dirty || leader.reads.wants_round(),
            _ => false,
        };
        leads
            || self.core.writes.is_dirty()
            || self.core.log.may_apply()
            || self.core.out != Out::default()
    }

    /// What to do now. Empty when nothing happened since the last call.
    #[inline]
    pub fn ready(&mut self) -> Ready {
        let mut ready = Ready::default();
        self.ready_into(&mut ready);
        ready
    }

    /// The same in place of an earlier [`Ready`], whose memory is used again.
    pub fn ready_into(&mut self, ready: &mut Ready) {
        fn refill<T>(to: &mut Vec<T>, from: &mut Vec<T>) {
            to.clear();
            if !from.is_empty() {
                core::mem::swap(to, from);
            }
        }
        self.send_appends();
        ready.committed = self.core.log.next_to_apply();
        bug!(ConfigurationAtApply => self.replicate_to_members());
        bug!(ConfigurationAtApply => self.after_commit());
        let out = &mut self.core.out;
        self.core.writes.take(self.core.log.last().index, &mut ready.persist);
        refill(&mut ready.send, &mut out.send);
        refill(&mut ready.chunks, &mut out.chunks);
        refill(&mut ready.proposals, &mut out.proposals);
        refill(&mut ready.reads, &mut out.reads);
        refill(&mut ready.changes, &mut out.changes);
    }
}
