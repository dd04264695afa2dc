//! A cluster of cores in memory, on one thread: `Cluster`. Each member has an input queue, a log,
//! and applies all entries. Writes are durable at once, and nothing is encoded, so this measures
//! the core alone.

use bytes::Bytes;
use holm_raft_core::{
    Body, Boot, Config, Configuration, Entry, EntryKind, Event, Incarnation, Index, Member,
    MemberId, Message, NodeId, Outbound, Raft, Ready, RequestNumber, Restored,
};
use std::collections::VecDeque;
use std::hint::black_box;

/// Milliseconds of the clock a tick.
const TICK_MS: u64 = 10;
/// The most ticks that an election may take.
const ELECTION_TICKS_MAX: u32 = 10_000;

/// A cluster with a leader. Between calls there is nothing left to do.
pub(crate) struct Cluster {
    members: Vec<Replica>,
    inboxes: Vec<VecDeque<Message>>,
    leader: usize,
    now: u64,
    requests: u64,
}

/// A member: its core, its log and its state.
struct Replica {
    me: MemberId,
    raft: Raft,
    /// The entries from index 1 on.
    log: Vec<Entry>,
    /// Reused to avoid allocations.
    ready: Ready,
    state: State,
}

#[derive(Default)]
struct State {
    /// How many commands were applied.
    applied: u64,
    /// The sum of their bytes, which makes sure that commands are read.
    sum: u64,
}

impl Cluster {
    /// Creates a cluster of this size, and waits for a leader.
    pub(crate) fn new(members: u64) -> Self {
        let ids: Vec<MemberId> =
            (1..=members).map(|node| MemberId::new(NodeId(node), Incarnation(node))).collect();
        let voters = ids.iter().map(|&id| Member { id, info: Bytes::new() });
        let configuration = Configuration::new(voters);
        let replica = |&me| Replica::new(me, configuration.clone());
        let members = ids.iter().map(replica).collect();
        let inboxes = vec![VecDeque::new(); ids.len()];
        let mut cluster = Self { members, inboxes, leader: 0, now: 0, requests: 0 };
        cluster.settle();
        for _ in 0..ELECTION_TICKS_MAX {
            cluster.tick();
            let leads = |replica: &Replica| replica.raft.leader() == Some(replica.me);
            if let Some(at) = cluster.members.iter().position(leads) {
                cluster.leader = at;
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
        self.members[self.leader].raft.handle(Event::Propose { number, data });
    }

    /// Handles messages until there are none left.
    pub(crate) fn settle(&mut self) {
        self.turn(self.leader);
        while let Some(at) = self.inboxes.iter().position(|inbox| !inbox.is_empty()) {
            self.turn(at);
        }
    }

    /// Advances all members by a tick, and handles the consequences.
    pub(crate) fn tick(&mut self) {
        self.now += TICK_MS;
        for at in 0..self.members.len() {
            self.members[at].raft.handle(Event::Tick { now: self.now });
            self.turn(at);
        }
        self.settle();
    }

    /// How many commands every member has applied.
    pub(crate) fn applied(&self) -> u64 {
        let sums = self.members.iter().map(|it| (it.state.applied, black_box(it.state.sum)));
        sums.min().map_or(0, |(applied, _)| applied)
    }

    /// Lets a member handle its queue, and carries out what its core asks for.
    fn turn(&mut self, at: usize) {
        let replica = &mut self.members[at];
        while let Some(message) = self.inboxes[at].pop_front() {
            replica.raft.handle(Event::Message(message));
        }
        let mut post = |message: Message| {
            let at = usize::try_from(message.to.node.0 - 1).expect("few members");
            self.inboxes[at].push_back(message);
        };
        loop {
            replica.raft.ready_into(&mut replica.ready);
            let Ready { persist, send, committed, proposals, .. } = &mut replica.ready;
            if let Some(persist) = persist {
                assert_eq!(persist.truncate, None, "one leader, no conflicts");
                replica.log.append(&mut persist.entries);
            }
            black_box(proposals);
            if let Some(range) = committed {
                replica.state.apply(&replica.log[slot(*range.start())..=slot(*range.end())]);
            }
            for outbound in send.drain(..) {
                post(message_for(outbound, replica.me, &replica.log));
            }
            // A ready without a write has no consequences.
            let Some(persist) = persist else { return };
            replica.raft.handle(Event::Persisted(persist.number));
            persist.then.drain(..).for_each(&mut post);
        }
    }
}

impl Replica {
    fn new(me: MemberId, configuration: Configuration) -> Self {
        let config = Config::new(me, Boot(1), me.node.0);
        let mut raft = Raft::new(config, Restored::default()).expect("the defaults work");
        raft.handle(Event::Form(configuration));
        Self { me, raft, ready: Ready::default(), log: Vec::new(), state: State::default() }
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

fn message_for(outbound: Outbound, from: MemberId, log: &[Entry]) -> Message {
    match outbound {
        Outbound::Message(message) => message,
        Outbound::Entries { to, term, prev, last, commit } => {
            let entries = log[slot(prev.index.next())..slot(last.index.next())].to_vec();
            Message { from, to, term, body: Body::Append { prev, entries, commit } }
        }
        other => unreachable!("nobody lags behind the log: {other:?}"),
    }
}

/// Where the entry at `index` stands in the log.
fn slot(index: Index) -> usize {
    usize::try_from(index.0 - 1).expect("the log fits the memory")
}
