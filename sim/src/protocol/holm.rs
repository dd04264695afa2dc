//! Holm's Raft core as a [`Protocol`], with its log in a vector and without compaction.

use super::{Output, Protocol, Setup};
use bytes::Bytes;
use holm_raft_core::{
    Body, Boot, Config, Configuration, Entry, EntryKind, Event, Incarnation, Index, LogStart,
    Member, MemberId, Message, NodeId, Outbound, PeerLink, Persist, Raft, RequestNumber, Restored,
    Switch, WriteNumber,
};
use std::collections::VecDeque;

/// Holm's Raft core.
pub struct Holm {
    raft: Raft,
    entries: Vec<Entry>,
    /// The outstanding writes, each with the messages that wait for it.
    writes: VecDeque<(WriteNumber, Vec<Message>)>,
    proposals: u64,
}

fn member_id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

/// Returns the position in the vector that follows the entry with this index.
fn end_of(index: Index) -> usize {
    usize::try_from(index.0).expect("the log is in memory")
}

fn apply(write: &Persist, entries: &mut Vec<Entry>) {
    if let Some(first_removed) = write.truncate {
        entries.truncate(end_of(first_removed.prev()));
    }
    entries.extend_from_slice(&write.entries);
}

fn send(message: Message, out: &mut Output<Holm>) {
    let payload_bytes = match &message.body {
        Body::Append { entries, .. } => entries.iter().map(|entry| entry.data.len()).sum(),
        _ => 0,
    };
    out.send(message.to.node.0, message, payload_bytes);
}

impl Holm {
    /// Passes an event to the core, and executes the resulting work.
    fn handle(&mut self, event: Event, out: &mut Output<Self>) {
        self.raft.handle(event);
        loop {
            let ready = self.raft.ready();
            if ready.is_empty() {
                return;
            }
            if let Some(mut write) = ready.persist {
                apply(&write, &mut self.entries);
                self.writes.push_back((write.number, std::mem::take(&mut write.then)));
                out.persist(write);
            }
            for outbound in ready.send {
                send(self.fill(outbound), out);
            }
            let Some(range) = ready.committed else { continue };
            let committed = &self.entries[end_of(range.start().prev())..end_of(*range.end())];
            for entry in committed.iter().filter(|entry| entry.kind == EntryKind::Command) {
                out.commit(entry.data.to_vec());
            }
        }
    }

    /// Reads the entries of an append from the log.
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
        let switch = |is_on| if is_on { Switch::On } else { Switch::Off };
        let config = Config {
            tick_millis: setup.tick_millis,
            election_ticks: setup.election_ticks,
            heartbeat_ticks: setup.heartbeat_ticks,
            stalled_write_ticks: 4 * setup.election_ticks,
            pre_vote: switch(setup.pre_vote),
            check_quorum: switch(setup.pre_vote),
            ..Config::new(member_id(setup.id), Boot(setup.seed), setup.seed)
        };
        let mut entries = Vec::new();
        disk.iter().for_each(|write| apply(write, &mut entries));
        let restored = Restored {
            hard_state: disk.iter().rev().find_map(|write| write.hard_state).unwrap_or_default(),
            ..Restored::from_entries(LogStart::default(), &entries).expect("the log is intact")
        };
        let mut raft = Raft::new(config, restored).expect("the settings are valid");
        raft.adapt_to_links(switch(setup.adaptive));
        let mut holm = Self { raft, entries, writes: VecDeque::new(), proposals: 0 };
        if holm.entries.is_empty() {
            let voter = |node| Member { id: member_id(node), info: Bytes::new() };
            let voters = Configuration::new((1..=setup.members).map(voter));
            let witness = setup.witness.map(NodeId).into_iter();
            holm.handle(Event::Form(witness.fold(voters, Configuration::with_witness)), out);
        }
        holm
    }

    fn tick(&mut self, now_millis: u64, out: &mut Output<Self>) {
        self.handle(Event::Tick { now: now_millis }, out);
    }

    fn receive(&mut self, _: u64, message: Message, out: &mut Output<Self>) {
        self.handle(Event::Message(message), out);
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        self.proposals += 1;
        let (number, data) = (RequestNumber(self.proposals), command.into());
        self.handle(Event::Propose { number, data }, out);
    }

    fn persisted(&mut self, out: &mut Output<Self>) {
        let (number, messages) = self.writes.pop_front().expect("a write is outstanding");
        messages.into_iter().for_each(|message| send(message, out));
        self.handle(Event::Persisted(number), out);
    }

    fn connected(&mut self, peers: &[(u64, u64)]) {
        self.raft.set_links(peers.iter().map(|&(node, round_trip_millis)| {
            let mut link = PeerLink::default();
            // Messages arrive whole, so nothing but a message shows that the peer is alive.
            (link.round_trip_millis, link.silence_millis) = (round_trip_millis, u64::MAX);
            (NodeId(node), link)
        }));
    }

    fn leadership(&self) -> Option<u64> {
        let summary = self.raft.status_summary();
        (summary.role == "leader").then_some(summary.term.0)
    }
}
