//! The interface of versions up to 0.1.3, whose exhaustive types could not grow. A core from
//! `Raft::new` exchanges neither promises nor reports until its driver enables them.
#![allow(deprecated, reason = "the deprecated items use each other")]

use crate::{
    Announcement, ChangeError, Chunk, Config, ConfigError, Configuration, EntryId, Index, Input,
    Leave, LogStart, Member, MemberId, Message, NodeId, Outbound, Output, PeerLink, Persist,
    ProposalOutcome, Raft, Report, RequestNumber, Restored, SnapshotId, Step, Switch, WriteNumber,
};
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;
use core::ops::RangeInclusive;

#[doc(hidden)]
#[deprecated = "use `Input`"]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    Tick { now: u64 },
    Clock { now: u64 },
    Message(Message),
    Persisted(WriteNumber),
    Full(Persist),
    Stored { snapshot: SnapshotId, stored: Option<u64> },
    Propose { number: RequestNumber, data: Bytes },
    Read { number: RequestNumber },
    ReadByLease { number: RequestNumber, now: u64 },
    Change { number: RequestNumber, expected: Option<Index>, steps: Vec<Step>, leave: Leave },
    LeaveJoint { number: RequestNumber },
    Transfer { to: NodeId },
    Unsent { number: RequestNumber },
    Forget { number: RequestNumber },
    Form(Configuration),
    Compact(LogStart),
}

impl From<Event> for Input {
    fn from(event: Event) -> Self {
        match event {
            Event::Tick { now } => Self::Tick { now },
            Event::Clock { now } => Self::Clock { now },
            Event::Message(message) => Self::Message(message),
            Event::Persisted(number) => Self::Persisted(number),
            Event::Full(persist) => Self::Full(persist),
            Event::Stored { snapshot, stored } => Self::Stored { snapshot, stored },
            Event::Propose { number, data } => Self::Propose { number, data },
            Event::Read { number } => Self::Read { number },
            Event::ReadByLease { number, now } => Self::ReadByLease { number, now },
            Event::Change { number, expected, steps, leave } => {
                Self::Change { number, expected, steps, leave }
            }
            Event::LeaveJoint { number } => Self::LeaveJoint { number },
            Event::Transfer { to } => Self::Transfer { to },
            Event::Unsent { number } => Self::Unsent { number },
            Event::Forget { number } => Self::Forget { number },
            Event::Form(configuration) => Self::Form(configuration),
            Event::Compact(start) => Self::Compact(start),
        }
    }
}

#[doc(hidden)]
#[deprecated = "use `Output`"]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "the driver must execute every `Ready`, or Raft's guarantees do not hold"]
pub struct Ready {
    pub persist: Option<Persist>,
    pub send: Vec<Outbound>,
    pub committed: Option<RangeInclusive<Index>>,
    pub chunks: Vec<Chunk>,
    pub proposals: Vec<(RequestNumber, ProposalOutcome)>,
    pub changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
    pub reads: Vec<(RequestNumber, Option<Index>)>,
}

impl Ready {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Raft {
    #[doc(hidden)]
    #[deprecated = "use `Raft::start`"]
    pub fn new(config: Config, restored: Restored) -> Result<Self, ConfigError> {
        Self::restore(config, restored)
    }

    #[doc(hidden)]
    #[deprecated = "use `Raft::step`"]
    pub fn handle(&mut self, event: Event) {
        self.step(event.into());
    }

    #[doc(hidden)]
    #[deprecated = "use `Stored::committed`"]
    pub fn recall_commit(&mut self, last: EntryId) {
        self.restore_commit(last);
    }

    #[doc(hidden)]
    #[deprecated = "use `Stored::lost`"]
    pub fn recall_loss(&mut self, last: EntryId) {
        self.begin_repair(last);
    }

    #[doc(hidden)]
    #[deprecated = "use `Raft::start`"]
    pub fn exchange_promises(&mut self, recorded_millis: u64) {
        self.enable_promises(recorded_millis);
    }

    #[doc(hidden)]
    #[deprecated = "use `Raft::start`"]
    pub fn exchange_reports(&mut self, history: &[u8]) {
        self.core.exchange.enable_reports(history);
        self.core.discard_stale_history();
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::Connected`"]
    pub fn peer_connected(&mut self, peer: MemberId) {
        self.step(Input::Connected(peer));
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::Disconnected`"]
    pub fn peer_disconnected(&mut self, peer: MemberId) {
        self.step(Input::Disconnected(peer));
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::MatchIndex`"]
    pub fn record_match_index(&mut self, member: MemberId, matched: Index) {
        self.step(Input::MatchIndex { member, matched });
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::AddWitness`"]
    pub fn add_witness(&mut self, number: RequestNumber, expected: Option<Index>, member: Member) {
        self.step(Input::AddWitness { number, expected, member });
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::SuspendPriorities`"]
    pub fn suspend_priorities(&mut self, leader: NodeId) {
        self.step(Input::SuspendPriorities { leader });
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::SnapshotHeldBack`"]
    pub fn snapshot_held_back(&mut self, to: NodeId) {
        self.step(Input::SnapshotHeldBack { to });
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::Announcement`"]
    pub fn set_announcement(&mut self, peer: NodeId, announcement: Option<Announcement>) {
        self.step(Input::Announcement { from: peer, announcement });
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::Links`"]
    pub fn set_links(&mut self, links: impl IntoIterator<Item = (NodeId, PeerLink)>) {
        self.step(Input::Links(links.into_iter().collect()));
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::SetElectionTimeout`"]
    pub fn set_election_timeout(&mut self, ticks: u32) {
        self.step(Input::SetElectionTimeout { ticks });
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::ForwardProposals`"]
    pub fn forward_proposals(&mut self, switch: Switch) {
        self.step(Input::ForwardProposals(switch));
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::Control`"]
    pub fn on_report(&mut self, from: MemberId, report: &Report) {
        // This input takes any decoded report.
        self.step(Input::Substitute { from, report: report.clone().into() });
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::SetPriority`"]
    pub const fn set_priority(&mut self, priority: u8) {
        self.core.preference.set_priority(priority);
    }

    #[doc(hidden)]
    #[deprecated = "use `Input::AdaptToLinks`"]
    pub const fn adapt_to_links(&mut self, switch: Switch) {
        self.core.timeouts.set_adaptation(switch);
    }

    #[doc(hidden)]
    #[deprecated = "use `Stored::metadata`"]
    pub const fn recall_divergence(&mut self) {
        self.core.exchange.restore_divergence();
    }

    #[doc(hidden)]
    #[deprecated = "use `Output::control`"]
    pub fn take_reports(&mut self) -> Vec<(NodeId, Report)> {
        self.core.exchange.take_reports().map(|(to, report)| (to.node, report)).collect()
    }

    #[doc(hidden)]
    #[deprecated = "use `Output::metadata`"]
    pub fn take_history(&mut self) -> Option<Bytes> {
        let exchange = &mut self.core.exchange;
        if !exchange.has_unsaved_history() {
            return None;
        }
        Some(exchange.issue_history().encode())
    }

    #[doc(hidden)]
    #[deprecated = "use `Raft::has_output`"]
    pub fn has_ready(&self) -> bool {
        self.has_protocol_output()
    }

    #[doc(hidden)]
    #[deprecated = "use `Raft::poll`"]
    pub fn ready(&mut self) -> Ready {
        let mut ready = Ready::default();
        self.ready_into(&mut ready);
        ready
    }

    #[doc(hidden)]
    #[deprecated = "use `Raft::poll`"]
    pub fn ready_into(&mut self, ready: &mut Ready) {
        let Ready { persist, send, committed, chunks, proposals, changes, reads } = take(ready);
        let mut output = Output {
            persist,
            send,
            committed,
            chunks,
            proposals,
            changes,
            reads,
            ..Output::default()
        };

        // Reports and the history stay behind, for `take_reports` and `take_history`.
        self.take_protocol_output(&mut output);

        let Output { persist, send, committed, chunks, proposals, changes, reads, .. } = output;
        *ready = Ready { persist, send, committed, chunks, proposals, changes, reads };
    }
}

#[cfg(test)]
mod tests;
