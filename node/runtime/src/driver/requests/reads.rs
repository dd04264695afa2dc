//! The groups of reads that wait for their read index, or for that index to be applied.

use crate::driver::context::Context;
use crate::driver::machine::applier_handle::ApplierHandle;
use crate::state::reply::{ReadAttempt, RequestError};
use holm_raft_core::{Index, Input, RequestNumber, bug};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The way in which a group of reads gets its read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// ReadIndex: the leader confirms its leadership with a quorum (Raft thesis §6.4).
    ReadIndex,
    /// The leader's lease if this member holds one, and otherwise ReadIndex.
    Lease,
    /// The caller has named the index. A read also waits until the state is at least as new as
    /// before the last restart.
    Local(Index),
}

#[derive(Default)]
pub(crate) struct Reads {
    /// The groups that wait for their read index.
    unconfirmed: BTreeMap<RequestNumber, Vec<ReadAttempt>>,
    /// The reads that wait for an index to be sent to the applier.
    confirmed: BTreeMap<Index, Vec<ReadAttempt>>,
    /// The number of reads in both maps.
    count: usize,
}

impl Reads {
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    /// Whether a group waits for its read index.
    pub(crate) fn is_confirming(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Starts a closed group, with one request to the Raft core unless the reads are local.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        applier: &ApplierHandle,
        mode: ReadMode,
        group: Vec<ReadAttempt>,
    ) {
        if let ReadMode::Local(from) = mode {
            bug!(ReadIgnoresIndex => return applier.read(group));
            return self.serve_at(applier, from.max(applier.read_floor()), group);
        }
        bug!(ReadAtTheOwnCommit => return applier.read(group));

        self.count += group.len();
        // A retry still gets a new request, so that the mutation breaks safety and not liveness.
        bug!(ReadJoinsRequestedGroup => if let Some(mut last) = self.unconfirmed.last_entry()
            && (group[0].deadline - last.get()[0].deadline).as_millis() < 400
        {
            return last.get_mut().extend(group);
        });

        let number = cx.next_request_number();
        self.unconfirmed.insert(number, group);
        bug!(ReadSometimesLost => if cx.env.entropy.draw().is_multiple_of(50) { return });
        cx.raft.step(match mode {
            ReadMode::Lease => Input::ReadByLease { number, now: cx.env.clock.now() },
            _ => Input::Read { number },
        });
    }

    /// Handles the result of a ReadIndex request. The group is served once `index` is applied, or
    /// fails if `index` is `None`.
    pub(super) fn on_read_index(
        &mut self,
        applier: &ApplierHandle,
        number: RequestNumber,
        index: Option<Index>,
    ) {
        let Some(group) = self.unconfirmed.remove(&number) else { return };
        self.count -= group.len();
        match index {
            Some(index) => self.serve_at(applier, index, group),
            None => ReadAttempt::fail_all(group, RequestError::Refused),
        }
    }

    fn serve_at(&mut self, applier: &ApplierHandle, index: Index, group: Vec<ReadAttempt>) {
        if index <= applier.sent() {
            applier.read(group);
        } else {
            self.count += group.len();
            self.confirmed.entry(index).or_default().extend(group);
        }
    }

    /// Passes waiting reads to the applier task, once the entry at their read index has been sent
    /// to that task. The applier works in order, so it serves each read after applying that entry.
    pub(crate) fn release(&mut self, applier: &ApplierHandle) {
        while let Some(first) = self.confirmed.first_entry()
            && *first.key() <= applier.sent()
        {
            self.count -= first.get().len();
            applier.read(first.remove());
        }
    }

    /// Fails and removes the reads whose caller has timed out or disconnected. Returns the request
    /// numbers that the Raft core can forget.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<RequestNumber> {
        for group in self.unconfirmed.values_mut().chain(self.confirmed.values_mut()) {
            let count = group.len();
            let expired = group.extract_if(.., |read| read.deadline < now || read.is_abandoned());
            ReadAttempt::fail_all(expired, RequestError::Refused);
            self.count -= count - group.len();
        }

        self.confirmed.retain(|_, group| !group.is_empty());
        let empty = self.unconfirmed.extract_if(.., |_, group| group.is_empty());
        empty.map(|(number, _)| number).collect()
    }
}
