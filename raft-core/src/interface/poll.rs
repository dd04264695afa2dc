//! Collects the effects of events, and returns the effects to the driver as one [`Output`] per
//! batch.

use crate::Metadata;
use crate::interface::output::{Outbound, Output, ProposalOutcome};
use crate::mutation::bug;
use crate::probe::{self, Probe};
use crate::protocol::membership::ChangeError;
use crate::protocol::raft::{Raft, Role};
use crate::protocol::snapshot::Chunk;
use crate::vocabulary::types::{EntryId, Index, RequestNumber};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;

/// The contents of the next [`Output`], except for the write and the committed entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Outbox {
    pub(crate) send: Vec<Outbound>,
    pub(crate) chunks: Vec<Chunk>,
    pub(crate) proposals: Vec<(RequestNumber, ProposalOutcome)>,
    pub(crate) reads: Vec<(RequestNumber, Option<Index>)>,
    pub(crate) changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
}

/// The values in the latest [`Metadata`] that the driver has, apart from the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct IssuedMetadata {
    pub(crate) promise_millis: u64,
    pub(crate) is_withdrawn: bool,
}

impl Raft {
    /// Replaces `output` with the work that has accumulated since the last call, and returns
    /// whether there is any. Passing the same value each time reuses its buffers.
    pub fn poll(&mut self, output: &mut Output) -> bool {
        output.metadata = self.take_metadata();

        output.control.clear();
        for (to, report) in self.core.exchange.outbox.drain(..) {
            output.control.push((to, report.encode()));
        }

        self.take_protocol_output(output);
        !output.is_empty()
    }

    /// Whether there may be work for the driver. If not, a driver of many Raft groups can skip
    /// [`poll`](Self::poll). O(1).
    #[must_use]
    pub fn has_output(&self) -> bool {
        self.has_protocol_output()
            || self.has_new_metadata()
            || !self.core.exchange.outbox.is_empty()
    }

    fn has_new_metadata(&self) -> bool {
        self.core.exchange.has_unsaved_history || self.core.issued_metadata != self.due_metadata()
    }

    fn due_metadata(&self) -> IssuedMetadata {
        IssuedMetadata {
            promise_millis: self.core.promise.map_or(0, |promise| promise.record_millis),
            is_withdrawn: self.core.is_withdrawn(),
        }
    }

    /// Returns the metadata if it has changed since the driver last got it.
    fn take_metadata(&mut self) -> Option<Metadata> {
        if !self.has_new_metadata() {
            return None;
        }

        self.core.issued_metadata = self.due_metadata();
        self.core.exchange.has_unsaved_history = false;

        let core = &self.core;
        let history = &core.exchange.history;
        Some(Metadata {
            promise_millis: core.issued_metadata.promise_millis,
            history: if history.0.is_empty() { Bytes::new() } else { history.encode() },
            has_diverged: core.has_diverged,
            rollback: core.exchange.rollbacks.get(&core.config.me).copied(),
        })
    }

    /// Whether there may be work apart from the metadata and the control messages.
    pub(crate) fn has_protocol_output(&self) -> bool {
        let leader_has_work = match &self.role {
            Role::Leader(leader) => leader.dirty || leader.reads.needs_round(),
            _ => false,
        };
        leader_has_work
            || self.core.writes.is_dirty()
            || self.core.log.has_entries_to_apply()
            || self.core.out != Outbox::default()
    }

    /// Fills all fields of `output` but the metadata and the control messages.
    pub(crate) fn take_protocol_output(&mut self, output: &mut Output) {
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
        output.committed = self.take_committed();
        let out = &mut self.core.out;
        self.core.writes.take_next(self.core.log.last().index, &mut output.persist);
        refill(&mut output.send, &mut out.send);
        refill(&mut output.chunks, &mut out.chunks);
        refill(&mut output.proposals, &mut out.proposals);
        refill(&mut output.reads, &mut out.reads);
        refill(&mut output.changes, &mut out.changes);
        probe::emit(|| Probe::Output(self, output));
    }

    fn take_committed(&mut self) -> Option<RangeInclusive<Index>> {
        let committed = self.core.log.next_to_apply();
        bug!(ConfigurationAtApply => self.sync_followers(); self.after_commit());
        committed
    }
}
