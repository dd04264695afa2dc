//! Three members in memory elect a leader, replicate commands, and survive the crash and restart of
//! the leader.
//!
//! Run the example with `cargo run -p holm-raft-core --example three_members`. A real driver has
//! the same structure, with a network and a durable log such as `holm-wal`.

use bytes::Bytes;
use holm_raft_core::{
    Body, Boot, Config, Configuration, Entry, EntryKind, HardState, Incarnation, Input, LogStart,
    Member, MemberId, Message, Metadata, NodeId, Outbound, Output, Raft, RequestNumber, Restored,
    Stored,
};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};

/// The state that survives a restart.
#[derive(Default)]
struct Disk {
    hard_state: HardState,
    log: Vec<Entry>,
    /// A real driver stores the result of `Metadata::encode`.
    metadata: Metadata,
}

/// The messages in flight, each with its recipient.
type Network = VecDeque<(MemberId, Input)>;

/// A running member: a core, its disk, and the commands that the member has applied.
struct RunningMember {
    me: MemberId,
    raft: Raft,
    disk: Disk,
    applied: Vec<Bytes>,
}

impl RunningMember {
    fn start(me: MemberId, disk: Disk) -> Self {
        let log = Restored::from_entries(LogStart::default(), &disk.log);
        let restored = Restored { hard_state: disk.hard_state, ..log.expect("written by a core") };
        let stored = Stored::new(restored, disk.metadata.clone());

        // The boot id is random, because a counter would repeat after a restore from a backup.
        let boot = Boot(RandomState::new().hash_one(me));
        let config = Config::new(me, boot, me.node.0);

        let raft = Raft::start(config, stored).expect("the defaults work together");
        Self { me, raft, disk, applied: Vec::new() }
    }

    /// Executes the core's pending work.
    fn process_output(&mut self, network: &mut Network) {
        let mut output = Output::default();
        while self.raft.poll(&mut output) {
            // A real driver syncs the disk before each of the two acknowledgements.
            if let Some(metadata) = output.metadata.take() {
                self.disk.metadata = metadata;
                self.raft.step(Input::MetadataSaved);
            }

            let mut messages = Vec::new();
            if let Some(write) = output.persist.take() {
                self.disk.hard_state = write.hard_state.unwrap_or(self.disk.hard_state);
                if let Some(from) = write.truncate {
                    self.disk.log.retain(|entry| entry.id.index < from);
                }
                self.disk.log.extend(write.entries);
                self.raft.step(Input::Persisted(write.number));

                // These messages may be sent only now that the write is durable.
                messages = write.then;
            }

            // Sending the control messages first saves a new leader a round trip.
            for (to, data) in output.control.drain(..) {
                network.push_back((to, Input::Control { from: self.me, data }));
            }
            messages.extend(output.send.drain(..).map(|outbound| self.message(outbound)));
            for message in messages {
                network.push_back((message.to, Input::Message(message)));
            }

            if let Some(range) = &output.committed {
                let entries = self.disk.log.iter().filter(|entry| range.contains(&entry.id.index));
                let commands = entries.filter(|entry| entry.kind == EntryKind::Command);
                self.applied.extend(commands.map(|entry| entry.data.clone()));
            }
        }
    }

    /// Turns an `Outbound` into a message, reading any entries from the log.
    fn message(&self, outbound: Outbound) -> Message {
        match outbound {
            Outbound::Message(message) => message,
            Outbound::Entries { to, term, prev, last, commit } => {
                let range = prev.index.next()..=last.index;
                let entries = self.disk.log.iter().filter(|entry| range.contains(&entry.id.index));
                let body = Body::Append { prev, entries: entries.cloned().collect(), commit };
                Message { from: self.me, to, term, body }
            }
            Outbound::Snapshot { .. } => unreachable!("no log is compacted, so none is needed"),
        }
    }
}

/// The running members, and the messages between them.
#[derive(Default)]
struct Cluster {
    running: BTreeMap<MemberId, RunningMember>,
    network: Network,
    now: u64,
}

impl Cluster {
    /// Starts a member, and reports its new connections at both ends.
    fn start(&mut self, member: MemberId, disk: Disk) {
        let peers = self.members();
        self.running.insert(member, RunningMember::start(member, disk));
        for peer in peers {
            self.handle(member, Input::Connected(peer));
            self.handle(peer, Input::Connected(member));
        }
    }

    /// Stops a member, and returns its disk.
    fn crash(&mut self, member: MemberId) -> Disk {
        let stopped = self.running.remove(&member).expect("the member is running");
        for peer in self.members() {
            self.handle(peer, Input::Disconnected(member));
        }
        stopped.disk
    }

    fn members(&self) -> Vec<MemberId> {
        self.running.keys().copied().collect()
    }

    fn handle(&mut self, member: MemberId, input: Input) {
        // Messages to a member that is down are lost.
        if let Some(running) = self.running.get_mut(&member) {
            running.raft.step(input);
            running.process_output(&mut self.network);
        }
    }

    /// Runs the cluster until all members agree on a leader and have applied `commands` commands.
    /// Returns the leader.
    fn run(&mut self, commands: usize) -> MemberId {
        for _ in 0..1_000 {
            self.now += 10;
            for member in self.members() {
                self.handle(member, Input::Tick { now: self.now });
            }
            while let Some((to, input)) = self.network.pop_front() {
                self.handle(to, input);
            }

            let is_agreed_leader = |leader: MemberId| {
                let is_caught_up = |member: &RunningMember| {
                    member.raft.leader() == Some(leader) && member.applied.len() == commands
                };
                self.running.values().all(is_caught_up)
            };
            if let Some(leader) =
                self.running.keys().copied().find(|member| is_agreed_leader(*member))
            {
                return leader;
            }
        }
        panic!("10 simulated seconds were not enough");
    }

    fn propose(&mut self, to: MemberId, number: u64, command: &'static str) {
        self.handle(to, Input::Clock { now: self.now });
        self.handle(to, Input::Propose { number: RequestNumber(number), data: command.into() });
    }
}

pub(crate) fn main() {
    // Each new disk gets a random incarnation, so that a wiped member can't vote twice.
    let new_member =
        |node| MemberId::new(NodeId(node), Incarnation(RandomState::new().hash_one(node)));
    let ids = [1, 2, 3].map(new_member);

    let configuration = Configuration::new(ids.map(|id| Member { id, info: Bytes::new() }));
    let mut cluster = Cluster::default();
    for id in ids {
        cluster.start(id, Disk::default());
        cluster.handle(id, Input::Form(configuration.clone()));
    }

    let first = cluster.run(0);
    println!("member {} leads", first.node);
    cluster.propose(first, 1, "one");
    cluster.run(1);

    let disk = cluster.crash(first);
    let second = cluster.run(1);
    println!("member {} is down, and member {} leads", first.node, second.node);
    cluster.propose(second, 2, "two");
    cluster.run(2);

    cluster.start(first, disk);
    cluster.run(2);
    for (id, member) in &cluster.running {
        println!("member {} has applied {:?}", id.node, member.applied);
        assert_eq!(member.applied, ["one", "two"]);
    }
}
