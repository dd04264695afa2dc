//! The requests that wait for a new cluster's initial state version, because their senders would
//! not retry them.

use super::reads::{ReadMode, Reads};
use crate::driver::context::Context;
use crate::driver::machine::applier_handle::ApplierHandle;
use crate::state::reply::{ReadAttempt, Watcher};
use holm_raft_core::Message;

/// The total size of the deferred proposals, in bytes. Further ones are lost, as on a full link.
const PROPOSAL_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(crate) struct DeferredRequests {
    /// These count towards `waiting_requests_max`.
    reads: Vec<(ReadMode, ReadAttempt)>,
    /// `watches_max` limits these.
    watchers: Vec<Box<dyn Watcher>>,
    /// The proposals that followers have forwarded.
    proposals: Vec<Message>,
    proposal_bytes: usize,
}

impl DeferredRequests {
    pub(crate) fn push_reads(&mut self, mode: ReadMode, group: Vec<ReadAttempt>) {
        self.reads.extend(group.into_iter().map(|read| (mode, read)));
    }

    pub(crate) fn push_watcher(&mut self, watcher: Box<dyn Watcher>) {
        self.watchers.push(watcher);
    }

    pub(crate) fn push_proposal(&mut self, message: Message, command_bytes: usize) {
        if self.proposal_bytes < PROPOSAL_BYTES_MAX {
            self.proposal_bytes += size_of::<Message>() + command_bytes;
            self.proposals.push(message);
        }
    }

    pub(crate) const fn read_count(&self) -> usize {
        self.reads.len()
    }

    pub(crate) fn remove_abandoned(&mut self) {
        self.reads.retain(|(_, read)| !read.is_abandoned());
        self.watchers.retain(|watcher| !watcher.is_abandoned());
    }

    /// Starts the reads and the watches.
    pub(crate) fn release_readers(
        &mut self,
        cx: &mut Context,
        applier: &ApplierHandle,
        reads: &mut Reads,
    ) {
        for (mode, read) in self.reads.drain(..) {
            reads.start(cx, applier, mode, vec![read]);
        }
        for watcher in self.watchers.drain(..) {
            applier.watch(watcher);
        }
    }

    pub(crate) fn take_proposals(&mut self) -> Vec<Message> {
        self.proposal_bytes = 0;
        std::mem::take(&mut self.proposals)
    }
}
