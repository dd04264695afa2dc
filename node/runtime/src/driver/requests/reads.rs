//! The groups of reads that wait for their read index, or for that index to be applied.

use crate::driver::context::Context;
use crate::driver::machine::applier_handle::ApplierHandle;
use crate::state::reply::{ReadAttempt, RequestError};
use crate::state::system::SharedState;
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

/// Reads that wait for the same event.
#[derive(Default)]
struct Group {
    reads: Vec<ReadAttempt>,
    /// The clock's reading when ReadIndex was requested for them. A lease relies on other clocks.
    requested_at_ms: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Reads {
    /// The groups that wait for their read index.
    unconfirmed: BTreeMap<RequestNumber, Group>,
    /// The reads that wait for an index to be sent to the applier.
    confirmed: BTreeMap<Index, Group>,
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
            let group = Group { reads: group, requested_at_ms: None };
            return self.serve_at(cx, applier, from.max(applier.read_floor()), group);
        }
        bug!(ReadAtTheOwnCommit => return applier.read(group));

        self.count += group.len();
        // A retry still gets a new request, so that the mutation breaks safety and not liveness.
        bug!(ReadJoinsRequestedGroup => if let Some(mut last) = self.unconfirmed.last_entry()
            && (group[0].deadline - last.get().reads[0].deadline).as_millis() < 400
        {
            return last.get_mut().reads.extend(group);
        });

        let number = cx.next_request_number();
        let now = cx.env.clock.now();
        let requested_at_ms = (mode == ReadMode::ReadIndex).then_some(now);
        self.unconfirmed.insert(number, Group { reads: group, requested_at_ms });
        bug!(ReadSometimesLost => if cx.env.entropy.draw().is_multiple_of(50) { return });
        cx.raft.step(match mode {
            ReadMode::Lease => Input::ReadByLease { number, now },
            _ => Input::Read { number },
        });
    }

    /// Handles the result of a ReadIndex request. The group is served once `index` is applied, or
    /// fails if `index` is `None`.
    pub(super) fn on_read_index(
        &mut self,
        cx: &Context,
        applier: &ApplierHandle,
        number: RequestNumber,
        index: Option<Index>,
    ) {
        let Some(group) = self.unconfirmed.remove(&number) else { return };
        self.count -= group.reads.len();
        match index {
            Some(index) => self.serve_at(cx, applier, index, group),
            None => ReadAttempt::fail_all(group.reads, RequestError::Refused),
        }
    }

    fn serve_at(&mut self, cx: &Context, applier: &ApplierHandle, index: Index, group: Group) {
        if index <= applier.sent() {
            return group.serve(&cx.system, applier);
        }

        self.count += group.reads.len();
        let waiting = self.confirmed.entry(index).or_default();
        waiting.reads.extend(group.reads);
        waiting.requested_at_ms = waiting.requested_at_ms.max(group.requested_at_ms);
    }

    /// Passes waiting reads to the applier task, once the entry at their read index has been sent
    /// to that task. The applier works in order, so it serves each read after applying that entry.
    pub(crate) fn release(&mut self, cx: &Context, applier: &ApplierHandle) {
        while let Some(first) = self.confirmed.first_entry()
            && *first.key() <= applier.sent()
        {
            self.count -= first.get().reads.len();
            first.remove().serve(&cx.system, applier);
        }
    }

    /// Fails and removes the reads whose caller has timed out or disconnected. Returns the request
    /// numbers that the Raft core can forget.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<RequestNumber> {
        let groups = self.unconfirmed.values_mut().chain(self.confirmed.values_mut());
        for group in groups.map(|group| &mut group.reads) {
            let count = group.len();
            let expired = group.extract_if(.., |read| read.deadline < now || read.is_abandoned());
            ReadAttempt::fail_all(expired, RequestError::Refused);
            self.count -= count - group.len();
        }

        self.confirmed.retain(|_, group| !group.reads.is_empty());
        let empty = self.unconfirmed.extract_if(.., |_, group| group.reads.is_empty());
        empty.map(|(number, _)| number).collect()
    }
}

impl Group {
    /// Passes the reads to an applier that has been sent their index. Later reads follow them.
    fn serve(self, system: &SharedState, applier: &ApplierHandle) {
        if let Some(requested_at_ms) = self.requested_at_ms {
            system.record_read_index(requested_at_ms);
        }
        applier.read(self.reads);
    }
}
