//! A cluster of the `omnipaxos` crate, with its own `MemoryStorage` and default settings. The crate
//! merges queued messages to the same follower.

use crate::{Cluster as _, first_byte, position};
use bytes::Bytes;
use omnipaxos::messages::Message;
use omnipaxos::storage::{Entry, NoSnapshot};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;
use std::collections::VecDeque;
use std::hint::black_box;

/// The maximum number of ticks that an election may take.
const ELECTION_TICKS_MAX: u32 = 10_000;

#[derive(Clone, Debug)]
pub(crate) struct Command(Bytes);

impl Entry for Command {
    type Snapshot = NoSnapshot;
}

pub(crate) struct Cluster {
    members: Vec<Member>,
    leader: usize,
    /// Reused to avoid allocations.
    outbox: Vec<Message<Command>>,
}

struct Member {
    node: OmniPaxos<Command, MemoryStorage<Command>>,
    inbox: VecDeque<Message<Command>>,
    applied: usize,
    sum: u64,
}

impl Cluster {
    /// Creates a cluster, and ticks it until all members agree on a leader.
    pub(crate) fn new(members: u64) -> Self {
        let nodes: Vec<u64> = (1..=members).collect();
        let members = nodes.iter().map(|id| Member::new(*id, nodes.clone())).collect();
        let mut cluster = Self { members, leader: 0, outbox: Vec::new() };

        for _ in 0..ELECTION_TICKS_MAX {
            cluster.tick();
            let leader = |member: &Member| member.node.get_current_leader();
            let leaders: Vec<_> = cluster.members.iter().map(leader).collect();

            // `true` means that the member is in the accept phase, so the election is complete.
            if let Some((id, true)) = leaders[0]
                && leaders.iter().all(|reported| *reported == leaders[0])
            {
                cluster.leader = position(id);
                return cluster;
            }
        }
        panic!("no leader within {ELECTION_TICKS_MAX} ticks");
    }

    /// Lets one member handle its inbox and apply decided entries, and queues its outgoing
    /// messages.
    fn step_member(&mut self, slot: usize) {
        let member = &mut self.members[slot];
        while let Some(message) = member.inbox.pop_front() {
            member.node.handle_incoming(message);
        }

        member.node.take_outgoing_messages(&mut self.outbox);
        member.apply();

        for message in self.outbox.drain(..) {
            self.members[position(message.get_receiver())].inbox.push_back(message);
        }
    }
}

impl crate::Cluster for Cluster {
    fn propose(&mut self, command: Vec<u8>) {
        let command = Command(Bytes::from(command));
        assert!(self.members[self.leader].node.append(command).is_ok(), "the member is the leader");
    }

    fn settle(&mut self) {
        self.step_member(self.leader);
        while let Some(slot) = self.members.iter().position(|member| !member.inbox.is_empty()) {
            self.step_member(slot);
        }
    }

    fn tick(&mut self) {
        for slot in 0..self.members.len() {
            self.members[slot].node.tick();
            self.step_member(slot);
        }
        self.settle();
    }

    /// Returns the number of commands that the slowest member has applied. `black_box` keeps the
    /// compiler from optimizing away the members' work on the commands (`sum`).
    fn applied(&self) -> u64 {
        let sums = self.members.iter().map(|member| (member.applied as u64, black_box(member.sum)));
        sums.min().map_or(0, |(applied, _)| applied)
    }
}

impl Member {
    fn new(pid: u64, nodes: Vec<u64>) -> Self {
        let cluster = ClusterConfig { configuration_id: 1, nodes, ..ClusterConfig::default() };
        let server = ServerConfig { pid, ..ServerConfig::default() };
        let node = cluster.build_for_server(server, MemoryStorage::default());
        let node = node.expect("a valid configuration");
        Self { node, inbox: VecDeque::new(), applied: 0, sum: 0 }
    }

    /// Applies newly decided entries.
    fn apply(&mut self) {
        if self.node.get_decided_idx() <= self.applied {
            return;
        }

        for entry in self.node.read_decided_suffix(self.applied).into_iter().flatten() {
            if let LogEntry::Decided(command) = entry {
                self.applied += 1;
                self.sum += first_byte(&command.0);
            }
        }
    }
}
