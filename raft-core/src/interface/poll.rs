//! [`Raft::poll`]: returns the effects of a batch of inputs as one [`Output`].

use crate::interface::output::Output;
use crate::interface::stored::Metadata;
use crate::mutation::bug;
use crate::probe::{self, Probe};
use crate::protocol::outbox::IssuedMetadata;
use crate::protocol::raft::{Raft, Role};
use crate::vocabulary::{Index, MemberId};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;

impl Raft {
    /// Replaces `output` with the work that has accumulated since the last call, and returns
    /// whether there is any. Passing the same value each time reuses its buffers.
    #[inline]
    pub fn poll(&mut self, output: &mut Output) -> bool {
        output.metadata = None;
        if self.has_new_metadata() {
            output.metadata = Some(self.take_metadata());
        }

        output.control.clear();
        if self.core.exchange.has_reports() {
            self.take_control(&mut output.control);
        }

        self.take_protocol_output(output);
        !output.is_empty()
    }

    /// Whether there may be work for the driver. If not, a driver of many Raft groups can skip
    /// [`poll`](Self::poll). O(1).
    #[must_use]
    pub fn has_output(&self) -> bool {
        self.has_protocol_output() || self.has_new_metadata() || self.core.exchange.has_reports()
    }

    #[inline]
    fn has_new_metadata(&self) -> bool {
        self.core.exchange.has_unsaved_history() || self.core.issued_metadata != self.due_metadata()
    }

    fn due_metadata(&self) -> IssuedMetadata {
        IssuedMetadata {
            promise_millis: self.core.promise.record_millis(),
            is_withdrawn: self.core.is_withdrawn(),
        }
    }

    #[cold]
    fn take_control(&mut self, control: &mut Vec<(MemberId, Bytes)>) {
        for (to, report) in self.core.exchange.take_reports() {
            control.push((to, report.encode()));
        }
    }

    /// Returns the metadata, and records that the driver has it.
    #[cold]
    fn take_metadata(&mut self) -> Metadata {
        self.core.issued_metadata = self.due_metadata();
        let history = self.core.exchange.issue_history();
        let history = if history.is_empty() { Bytes::new() } else { history.encode() };

        Metadata {
            promise_millis: self.core.issued_metadata.promise_millis,
            history,
            has_diverged: self.core.has_diverged(),
            rollback: self.core.own_rollback(),
        }
    }

    /// Whether there may be work apart from the metadata and the control messages.
    fn has_protocol_output(&self) -> bool {
        let leader_has_work = match &self.role {
            Role::Leader(leader) => {
                leader.dirty || leader.reads.needs_round() || leader.idleness.needs_round()
            }
            _ => false,
        };
        leader_has_work
            || self.core.writes.is_dirty()
            || self.core.log.has_entries_to_apply()
            || !self.core.out.is_empty()
    }

    /// Fills all fields of `output` but the metadata and the control messages.
    fn take_protocol_output(&mut self, output: &mut Output) {
        /// Moves the items of `source` into `target`, and leaves the old buffer of `target` in
        /// `source` for reuse.
        #[inline]
        fn refill<T>(target: &mut Vec<T>, source: &mut Vec<T>) {
            target.clear();
            if !source.is_empty() {
                core::mem::swap(target, source);
            }
        }

        // A leader generates its appends only now, so that a batch of proposals shares messages.
        self.send_appends();
        output.committed = self.take_committed();
        self.core.writes.take_next(self.core.log.last().index, &mut output.persist);

        let out = &mut self.core.out;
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
