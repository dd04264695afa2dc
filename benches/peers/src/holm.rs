//! `Cluster`: a single-threaded, in-memory cluster of Raft cores. Each member has an inbox and a
//! log, and applies all entries. Writes are durable immediately and nothing is encoded, so the
//! benchmark measures only the core.

use bytes::Bytes;
use holm_raft_core::{
    Body, Boot, Config, Configuration, Entry, EntryKind, Incarnation, Index, Input, Member,
    MemberId, Message, NodeId, Outbound, Output, Raft, RequestNumber, Stored,
};
use std::collections::VecDeque;
use std::hint::black_box;

/// The length of a tick, in milliseconds.
const TICK_MS: u64 = 10;
/// The maximum number of ticks that an election may take.
const ELECTION_TICKS_MAX: u32 = 10_000;

/// An in-memory cluster with an elected leader.
pub(crate) struct Cluster {
    members: Vec<Replica>,
    inboxes: Vec<VecDeque<Message>>,
    /// The control messages in flight, each with its recipient. They end with the election.
    control: VecDeque<(MemberId, Input)>,
    leader: usize,
    now: u64,
    requests: u64,
}

/// One member: its Raft core, its log and its state machine.
struct Replica {
    id: MemberId,
    raft: Raft,
    /// The entries from index 1 on.
    log: Vec<Entry>,
    /// Reused to avoid allocations.
    output: Output,
    state: State,
}

#[derive(Default)]
struct State {
    /// The number of applied commands.
    applied: u64,
    /// The sum of the first bytes of all commands, which ensures that the commands are read.
    sum: u64,
}

impl Cluster {
    /// Creates a cluster of this size, and waits for a leader.
    pub(crate) fn new(members: u64) -> Self {
        let ids: Vec<MemberId> =
            (1..=members).map(|node| MemberId::new(NodeId(node), Incarnation(node))).collect();
        let voters = ids.iter().map(|&id| Member { id, info: Bytes::new() });
        let configuration = Configuration::new(voters);

        let replica = |&id| Replica::new(id, &configuration);
        let members = ids.iter().map(replica).collect();
        let inboxes = vec![VecDeque::new(); ids.len()];
        let control = VecDeque::new();
        let mut cluster = Self { members, inboxes, control, leader: 0, now: 0, requests: 0 };
        cluster.settle();

        for _ in 0..ELECTION_TICKS_MAX {
            cluster.tick();
            let is_leader = |replica: &Replica| replica.raft.leader() == Some(replica.id);
            if let Some(member_index) = cluster.members.iter().position(is_leader) {
                cluster.leader = member_index;
                return cluster;
            }
        }
        panic!("no leader within {ELECTION_TICKS_MAX} ticks");
    }

    /// Proposes a command at the leader. [`Self::settle`] sends it.
    pub(crate) fn propose(&mut self, command: Vec<u8>) {
        self.requests += 1;
        let number = RequestNumber(self.requests);
        let data = Bytes::from(command);
        self.members[self.leader].raft.step(Input::Propose { number, data });
    }

    /// Delivers messages until all inboxes are empty.
    pub(crate) fn settle(&mut self) {
        self.process_member(self.leader);
        while let Some(member_index) = self.inboxes.iter().position(|inbox| !inbox.is_empty()) {
            self.process_member(member_index);
        }
    }

    /// Advances all members by one tick, and delivers the resulting messages.
    pub(crate) fn tick(&mut self) {
        self.now += TICK_MS;
        for member_index in 0..self.members.len() {
            self.members[member_index].raft.step(Input::Tick { now: self.now });
            self.process_member(member_index);
        }
        self.settle();
    }

    /// The number of commands that every member has applied.
    pub(crate) fn applied(&self) -> u64 {
        let sums = self
            .members
            .iter()
            .map(|replica| (replica.state.applied, black_box(replica.state.sum)));
        sums.min().map_or(0, |(applied, _)| applied)
    }

    /// Passes a member's inbox to its core, then persists, applies and sends everything that the
    /// core requests.
    fn process_member(&mut self, member_index: usize) {
        // Control messages overtake the others, as on Holm's transport.
        while let Some((to, input)) = self.control.pop_front() {
            self.members[index_of(to)].raft.step(input);
        }

        let replica = &mut self.members[member_index];
        while let Some(message) = self.inboxes[member_index].pop_front() {
            replica.raft.step(Input::Message(message));
        }

        let mut deliver = |message: Message| self.inboxes[index_of(message.to)].push_back(message);
        loop {
            replica.raft.poll(&mut replica.output);
            let Output { persist, metadata, control, send, committed, proposals, .. } =
                &mut replica.output;

            // No member restarts, so the metadata is never read.
            if metadata.is_some() {
                replica.raft.step(Input::MetadataSaved);
            }
            for (to, data) in control {
                let input = Input::Control { from: replica.id, data: data.clone() };
                self.control.push_back((*to, input));
            }

            if let Some(persist) = persist {
                assert_eq!(persist.truncate, None, "one leader, no conflicts");
                replica.log.append(&mut persist.entries);
            }

            black_box(proposals);
            if let Some(range) = committed {
                replica.state.apply(&replica.log[slot(*range.start())..=slot(*range.end())]);
            }

            for outbound in send.drain(..) {
                deliver(message_for(outbound, replica.id, &replica.log));
            }

            // Only a write produces further work for the core.
            let Some(persist) = persist else { return };
            replica.raft.step(Input::Persisted(persist.number));
            for message in persist.then.drain(..) {
                deliver(message);
            }
        }
    }
}

impl Replica {
    fn new(id: MemberId, configuration: &Configuration) -> Self {
        let config = Config::new(id, Boot(1), id.node.0);
        let mut raft = Raft::start(config, Stored::default()).expect("the defaults work");
        raft.step(Input::Form(configuration.clone()));

        for (peer, _) in configuration.members() {
            if peer.id != id {
                raft.step(Input::Connected(peer.id));
            }
        }

        Self { id, raft, output: Output::default(), log: Vec::new(), state: State::default() }
    }
}

impl State {
    fn apply(&mut self, entries: &[Entry]) {
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
            self.applied += 1;
            self.sum += u64::from(entry.data.first().copied().unwrap_or(0));
        }
    }
}

/// Converts a core's outbound request into a message, reading the entries of an append from `log`.
fn message_for(outbound: Outbound, from: MemberId, log: &[Entry]) -> Message {
    match outbound {
        Outbound::Message(message) => message,
        Outbound::Entries { to, term, prev, last, commit } => {
            let entries = log[slot(prev.index.next())..slot(last.index.next())].to_vec();
            Message { from, to, term, body: Body::Append { prev, entries, commit } }
        }
        other => unreachable!("no member needs a snapshot: {other:?}"),
    }
}

/// Returns a member's position in the cluster's vectors.
fn index_of(member: MemberId) -> usize {
    usize::try_from(member.node.0 - 1).expect("few members")
}

/// Converts a log index into a position in the log vector.
fn slot(index: Index) -> usize {
    usize::try_from(index.0 - 1).expect("the log fits the memory")
}
