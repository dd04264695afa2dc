//! The clients of a `Cluster`: their proposals and reads, and the checks of the responses.

use super::cluster::Cluster;
use crate::{
    Body, Boot, Entry, EntryId, EntryKind, Index, Input, MemberId, Message, Output,
    ProposalOutcome, RequestNumber,
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The requests of all clients.
#[derive(Default)]
pub(super) struct Clients {
    /// The latest request number of each process. As in a driver, numbers repeat after a restart.
    numbers: BTreeMap<(MemberId, Boot), RequestNumber>,
    /// The unique command of each proposal.
    proposals: BTreeMap<RequestId, Bytes>,
    /// For each command, its entry, or `None` after a refusal.
    outcomes: BTreeMap<Bytes, Option<EntryId>>,
    reads: BTreeMap<RequestId, Read>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RequestId {
    member: MemberId,
    boot: Boot,
    number: RequestNumber,
}

/// A pending read.
struct Read {
    /// The highest committed index at the start of the read.
    floor: Index,
    /// The read's position among all reads.
    position: u64,
    /// Whether the member may serve the read without a heartbeat round: it had a lease, or a leader
    /// has responded.
    is_permitted: bool,
}

impl Clients {
    /// Records the arrival of a leader's response to a forwarded read.
    pub(super) fn record_delivery(&mut self, message: &Message) {
        if let Body::ReadAt { boot, number, index: Some(_) } = message.body
            && let Some(read) = self.reads.get_mut(&RequestId { member: message.to, boot, number })
        {
            read.is_permitted = true;
        }
    }

    /// Checks that an entry which a member writes is the only outcome of its command.
    pub(super) fn check_entry(&mut self, entry: &Entry) {
        if entry.kind == EntryKind::Command {
            self.check_outcome(entry.data.clone(), Some(entry.id));
        }
    }

    fn check_outcome(&mut self, command: Bytes, outcome: Option<EntryId>) {
        let first_outcome = *self.outcomes.entry(command).or_insert(outcome);
        assert_eq!(first_outcome, outcome, "a proposal is refused, or appended once");
    }
}

impl Cluster {
    pub(super) fn propose(&mut self, position: usize) {
        let number = self.next_request(position);
        let data = Bytes::copy_from_slice(&self.clients.proposals.len().to_le_bytes());
        self.clients.proposals.insert(self.request_id(position, number), data.clone());
        self.handle(position, Input::Propose { number, data });
    }

    pub(super) fn read(&mut self, position: usize) {
        let number = self.next_request(position);
        let read = self.new_read();
        self.clients.reads.insert(self.request_id(position, number), read);
        self.handle(position, Input::Read { number });
    }

    /// Requests a lease read, and counts the read if the member serves it immediately.
    pub(super) fn read_by_lease(&mut self, position: usize) {
        let number = self.next_request(position);
        let is_permitted = self.rules.has_lease(&self.nodes[position], self.now);
        let read = Read { is_permitted, ..self.new_read() };
        self.clients.reads.insert(self.request_id(position, number), read);

        let served = self.outcome.reads;
        self.handle(position, Input::ReadByLease { number, now: self.clock(position) });
        self.outcome.leased += self.outcome.reads - served;
    }

    fn new_read(&mut self) -> Read {
        let floor = self.rules.last_committed();
        Read { floor, position: self.rules.begin_read(), is_permitted: false }
    }

    pub(super) fn next_request(&mut self, position: usize) -> RequestNumber {
        let config = &self.nodes[position].raft.core.config;
        let number = self.clients.numbers.entry((config.me, config.boot)).or_default();
        number.0 += 1;
        *number
    }

    fn request_id(&self, position: usize, number: RequestNumber) -> RequestId {
        let config = &self.nodes[position].raft.core.config;
        RequestId { member: config.me, boot: config.boot, number }
    }

    /// Checks a member's responses to proposals and reads.
    pub(super) fn check_responses(&mut self, position: usize, output: &Output) {
        for &(number, outcome) in &output.proposals {
            let command = self.clients.proposals[&self.request_id(position, number)].clone();
            match outcome {
                ProposalOutcome::Appended(id) => self.clients.check_outcome(command, Some(id)),
                ProposalOutcome::Refused => self.clients.check_outcome(command, None),
                ProposalOutcome::Unknown => {}
            }
        }

        for &(number, index) in &output.reads {
            let read = self.clients.reads.remove(&self.request_id(position, number));
            let read = read.expect("a read gets one response");
            let Some(index) = index else { continue };

            self.outcome.reads += 1;
            assert!(index >= read.floor, "a read includes the entries committed before its start");
            assert!(
                read.is_permitted || self.rules.has_confirmed(&self.nodes[position], read.position),
                "a quorum or a lease confirms each read (thesis §6.4)"
            );
        }
    }
}
