//! Holm's Raft core as a [`Protocol`], with its log in a vector and without compaction.

use super::{Output, Priority, Protocol, Setup};
use crate::trace::State;
use bytes::Bytes;
use holm_raft_core::probe::View;
use holm_raft_core::{
    Body, Boot, Config, Configuration, Entry, EntryKind, Incarnation, Index, Input, LogStart,
    Member, MemberId, Message, Metadata, NodeId, Outbound, PeerLink, Persist, Raft, RequestNumber,
    Restored, Stored, Switch, WriteNumber,
};
use std::collections::VecDeque;
use std::num::NonZeroU32;

/// The election timeouts after which a write counts as stalled.
const STALLED_WRITE_TIMEOUTS: u32 = 4;

/// Holm's Raft core, with the same safety features as in a node.
pub struct Holm {
    raft: Raft,
    entries: Vec<Entry>,
    /// The outstanding writes, each with the messages that wait for it.
    writes: VecDeque<(WriteNumber, Vec<Message>)>,
    proposals: u64,
    lease_reads: bool,
    /// The confirmed reads that wait until their read index is applied.
    reads: Vec<(u64, Index)>,
}

fn member_id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

/// Returns the position in the vector that follows the entry with this index.
fn end_of(index: Index) -> usize {
    usize::try_from(index.0).expect("the log is in memory")
}

/// Applies a write's truncation and new entries to the in-memory log.
fn apply(write: &Persist, entries: &mut Vec<Entry>) {
    if let Some(first_removed) = write.truncate {
        entries.truncate(end_of(first_removed.prev()));
    }
    entries.extend_from_slice(&write.entries);
}

/// Sends a message with the priority that Holm's transport gives it.
fn send(message: Message, out: &mut Output<Holm>) {
    let to = message.to.node.0;
    let Body::Append { entries, .. } = &message.body else { return out.send_urgent(to, message) };
    let payload_bytes = entries.iter().map(|entry| entry.data.len()).sum();
    let priority = if entries.is_empty() { Priority::Normal } else { Priority::Entries };
    out.send_with(priority, to, message, payload_bytes);
}

impl Holm {
    /// Passes an input to the core, and executes the resulting work.
    fn handle(&mut self, input: Input, out: &mut Output<Self>) {
        self.raft.step(input);
        let mut work = holm_raft_core::Output::default();
        while self.raft.poll(&mut work) {
            self.execute(std::mem::take(&mut work), out);
        }

        // No fault reverts a disk here, so any alarm is false.
        assert_eq!(self.raft.rollbacks().next(), None, "an intact disk counts as reverted");
        assert!(!self.raft.has_diverged(), "the only history counts as diverged");

        // `handed` is the last index that the core has output for applying.
        let is_applied =
            |(_, index): &mut (u64, Index)| *index <= self.raft.status_summary().handed;
        for (number, _) in self.reads.extract_if(.., is_applied) {
            out.finish_read(number);
        }
    }

    /// Executes one batch of the core's work.
    fn execute(&mut self, work: holm_raft_core::Output, out: &mut Output<Self>) {
        // A refused read has no index, and is dropped.
        for (number, index) in work.reads {
            if let Some(index) = index {
                self.reads.push((number.0, index));
            }
        }

        // The messages in `then` may be sent only once the write is durable.
        if let Some(mut write) = work.persist {
            apply(&write, &mut self.entries);
            self.writes.push_back((write.number, std::mem::take(&mut write.then)));
            out.persist(write);
        }

        if let Some(metadata) = work.metadata {
            out.save_metadata(metadata.encode().into());
        }

        // Control messages go first, which saves a new leader a round trip.
        for (to, data) in work.control {
            out.send_control(to.node.0, data.into());
        }
        for outbound in work.send {
            send(self.fill(outbound), out);
        }

        if let Some(range) = work.committed {
            let committed = &self.entries[end_of(range.start().prev())..end_of(*range.end())];
            for entry in committed.iter().filter(|entry| entry.kind == EntryKind::Command) {
                out.commit(entry.data.to_vec());
            }
        }
    }

    /// Turns the core's request to send into a message. The core holds no entries, so those of an
    /// append are read from the log. A witness stores no commands, and so receives none.
    fn fill(&self, outbound: Outbound) -> Message {
        match outbound {
            Outbound::Message(message) => message,
            Outbound::Entries { to, term, prev, last, commit } => {
                let mut entries = self.entries[end_of(prev.index)..end_of(last.index)].to_vec();
                if self.raft.configuration().is_witness(to) {
                    entries = entries.into_iter().map(Entry::without_command).collect();
                }

                let from = self.raft.leader().expect("only a leader sends entries");
                Message { from, to, term, body: Body::Append { prev, entries, commit } }
            }
            Outbound::Snapshot { .. } => unreachable!("the log is never compacted"),
        }
    }
}

impl Protocol for Holm {
    const NAME: &'static str = "Holm";
    type Message = Message;
    type Write = Persist;

    fn start(setup: &Setup, disk: &[Persist], out: &mut Output<Self>) -> Self {
        let is_supported = setup.check_quorum || !setup.pre_vote;
        assert!(is_supported, "Holm's pre-vote needs `check_quorum`; turn off both");

        let switch = |is_on| if is_on { Switch::On } else { Switch::Off };
        let config = Config {
            tick_millis: setup.tick_millis,
            election_ticks: setup.election_ticks,
            heartbeat_ticks: setup.heartbeat_ticks,
            stalled_write_ticks: STALLED_WRITE_TIMEOUTS * setup.election_ticks,
            append_entries_max: setup.append_entries_max,
            pre_vote: switch(setup.pre_vote),
            check_quorum: switch(setup.check_quorum),
            ..Config::new(member_id(setup.id), Boot(setup.seed), setup.seed)
        };

        let mut entries = Vec::new();
        for write in disk {
            apply(write, &mut entries);
        }
        let log = Restored {
            hard_state: disk.iter().rev().find_map(|write| write.hard_state).unwrap_or_default(),
            ..Restored::from_entries(LogStart::default(), &entries).expect("the log is intact")
        };
        let metadata = match &setup.metadata {
            Some(record) => Metadata::decode(record).expect("the metadata is intact"),
            None => Metadata::default(),
        };
        let stored = Stored::new(log, metadata);

        let mut raft = Raft::start(config, stored).expect("the settings are valid");
        raft.step(Input::AdaptToLinks(switch(setup.adaptive)));

        // The usual range narrows when the timeout adapts, so only another one is set.
        let spread = setup.election_ticks_max.saturating_sub(setup.election_ticks);
        if spread != setup.election_ticks {
            raft.step(Input::SetElectionSpread(NonZeroU32::new(spread).unwrap_or(NonZeroU32::MIN)));
        }

        let mut holm = Self {
            raft,
            entries,
            writes: VecDeque::new(),
            proposals: 0,
            lease_reads: setup.lease_reads,
            reads: Vec::new(),
        };

        // Every member bootstraps an empty log with the same configuration.
        if holm.entries.is_empty() {
            let voter = |node| Member { id: member_id(node), info: Bytes::new() };
            let mut voters = Configuration::new((1..=setup.members).map(voter));
            if let Some(witness) = setup.witness {
                voters = voters.with_witness(NodeId(witness));
            }
            holm.handle(Input::Form(voters), out);
        }
        holm
    }

    fn tick(&mut self, now_millis: u64, out: &mut Output<Self>) {
        self.handle(Input::Tick { now: now_millis }, out);
    }

    fn receive(&mut self, _: u64, message: Message, out: &mut Output<Self>) {
        self.handle(Input::Message(message), out);
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        self.proposals += 1;
        let number = RequestNumber(self.proposals);
        self.handle(Input::Propose { number, data: command.into() }, out);
    }

    fn start_read(&mut self, number: u64, now: u64, out: &mut Output<Self>) {
        let number = RequestNumber(number);
        let input = if self.lease_reads {
            Input::ReadByLease { number, now }
        } else {
            Input::Read { number }
        };
        self.handle(input, out);
    }

    fn expire_election_timer(&mut self, out: &mut Output<Self>) -> bool {
        let may_campaign = View(&self.raft).may_campaign_early();
        self.handle(Input::Campaign, out);
        may_campaign
    }

    fn persisted(&mut self, out: &mut Output<Self>) {
        let (number, messages) = self.writes.pop_front().expect("a write is outstanding");
        for message in messages {
            send(message, out);
        }
        self.handle(Input::Persisted(number), out);
    }

    fn metadata_saved(&mut self, out: &mut Output<Self>) {
        self.handle(Input::MetadataSaved, out);
    }

    fn receive_control(&mut self, from: u64, data: Vec<u8>, out: &mut Output<Self>) {
        self.handle(Input::Control { from: member_id(from), data: data.into() }, out);
    }

    fn connection_opened(&mut self, peer: u64, out: &mut Output<Self>) {
        self.handle(Input::Connected(member_id(peer)), out);
    }

    fn connection_closed(&mut self, peer: u64, out: &mut Output<Self>) {
        self.handle(Input::Disconnected(member_id(peer)), out);
    }

    fn links_measured(&mut self, links: &[(u64, PeerLink)]) {
        let links = links.iter().map(|(node, link)| (NodeId(*node), *link));
        self.raft.step(Input::Links(links.collect()));
    }

    fn leadership(&self) -> Option<u64> {
        let summary = self.raft.status_summary();
        (summary.role == "leader").then_some(summary.term.0)
    }

    fn trace_message(message: &Message) -> (&'static str, u64, String) {
        (message.body.name(), message.term.0, message.body.to_string())
    }

    fn trace_state(&self) -> (State, Vec<(u64, u64)>) {
        // Collect the first index of each term in the log.
        let mut terms = Vec::new();
        let mut rest = &self.entries[..];
        while let Some(Entry { id, .. }) = rest.first() {
            terms.push((id.index.0, id.term.0));
            rest = &rest[rest.partition_point(|entry| entry.id.term == id.term)..];
        }

        let summary = self.raft.status_summary();
        let state = State {
            role: summary.role,
            term: summary.term.0,
            leader: summary.leader.map_or(0, |leader| leader.node.0),
            last: summary.last.index.0,
            last_term: summary.last.term.0,
            durable: summary.durable.0,
            commit: summary.committed.0,
            applied: summary.handed.0,
            ..State::default()
        };
        (state, terms)
    }
}
