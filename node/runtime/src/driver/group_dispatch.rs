//! Admits the groups of proposals and reads, and passes them to the Raft core.

use super::Driver;
use super::lifecycle::phases::{Handling, InputKind};
use super::machine::clock_entries::ClockEntries;
use super::requests::group::OpenGroup;
use super::requests::proposals::Proposal;
use super::requests::reads::ReadMode;
use crate::config::stop::Stop;
use crate::state::reply::{ReadAttempt, RequestError};

impl Driver {
    pub(super) fn on_proposals(&mut self, group: OpenGroup<Proposal>) {
        self.requests.open.proposals = Some(group.keep_open(self.cx.config.waiting_requests_max));
    }

    pub(super) fn on_reads(&mut self, mode: ReadMode, group: OpenGroup<ReadAttempt>) {
        if mode == ReadMode::ReadIndex {
            self.requests.open.reads = Some(group.keep_open(self.cx.config.waiting_requests_max));
        } else {
            self.start_reads(mode, group.close());
        }
    }

    /// Starts a graceful shutdown, which still serves the proposals that preceded it.
    pub(super) fn begin_shutdown(&mut self) {
        if let Some(group) = self.requests.open.close_proposals() {
            self.start_proposals(group);
        }

        // A leader accepts no proposal once it has begun to transfer its leadership.
        let mut clock_entry_after = None;
        if !self.cx.is_stopping() && self.startup.lifecycle.handles(InputKind::QuorumRequest) {
            clock_entry_after = ClockEntries::propose_before_stop(&mut self.cx, &self.log.writer);
        }

        self.machine.isolation.before_stop(&self.cx);
        self.cx.begin_shutdown(Stop::Shutdown, clock_entry_after);
    }

    /// Starts the open group of proposals, unless it should keep growing.
    pub(super) fn start_due_proposals(&mut self) {
        let is_leader_syncing = self.cx.is_leader() && self.log.writer.wal().is_syncing();
        let in_flight = self.requests.proposals.count();
        if let Some(group) = self.requests.open.due_proposals(is_leader_syncing, in_flight) {
            self.start_proposals(group);
        }
    }

    /// Starts the open group of reads, unless it should keep growing.
    pub(super) fn start_due_reads(&mut self) {
        if let Some(group) = self.requests.open.due_reads(self.requests.reads.is_confirming()) {
            self.start_reads(ReadMode::ReadIndex, group);
        }
    }

    fn start_proposals(&mut self, mut group: Vec<Proposal>) {
        let admitted =
            self.requests.admissible_count(&mut self.cx, &self.machine.applier, group.len());
        Proposal::fail_all(group.drain(admitted..), RequestError::Busy);

        match self.obstacle_to_proposals() {
            Some(failure) => Proposal::fail_all(group, failure),
            None => self.requests.proposals.propose(&mut self.cx, group),
        }
    }

    /// Returns the reason why this member could not reply to a proposal. Callers retry after
    /// `Refused`, as they do without a leader.
    fn obstacle_to_proposals(&self) -> Option<RequestError> {
        // A fetched copy of the state would cover the command, and so lose its reply.
        let awaits_copy = self.machine.applier.has_other_initial_state();
        if awaits_copy || !self.startup.lifecycle.handles(InputKind::QuorumRequest) {
            return Some(RequestError::Refused);
        }

        // An entry that cannot be written to the local log cannot be applied locally either.
        if self.log.writer.is_disk_full() {
            return Some(RequestError::DiskFull);
        }

        // A stopping member would exit before it could respond. A diverged member, whose committed
        // log contradicts the leader's, would never apply the entry.
        let cx = &self.cx;
        let is_unable = cx.is_stopping() || cx.raft.has_diverged() || cx.is_state_blocked();
        is_unable.then_some(RequestError::Refused)
    }

    fn start_reads(&mut self, mode: ReadMode, mut group: Vec<ReadAttempt>) {
        let applier = &self.machine.applier;
        let admitted = self.requests.admissible_count(&mut self.cx, applier, group.len());
        ReadAttempt::fail_all(group.drain(admitted..), RequestError::Busy);
        if group.is_empty() {
            return;
        }

        let kind = match mode {
            ReadMode::ReadIndex | ReadMode::Lease => InputKind::QuorumRequest,
            ReadMode::Local(_) => InputKind::LocalRead,
        };
        match self.startup.lifecycle.handling(kind) {
            Handling::Refuse => ReadAttempt::fail_all(group, RequestError::Refused),
            Handling::Defer => self.requests.deferred.push_reads(mode, group),
            Handling::Handle => self.requests.reads.start(&mut self.cx, applier, mode, group),
        }
    }
}
