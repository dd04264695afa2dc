//! A cluster of the `raft` crate, with its own `MemStorage`. Pre-vote, check-quorum and timeouts
//! match Holm's settings, and queued appends to the same follower are merged, as in Holm.

use crate::{Cluster as _, first_byte, position};
use raft::eraftpb::{Entry, EntryType, Message};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};
use std::collections::VecDeque;
use std::hint::black_box;

pub(crate) struct Cluster {
    members: Vec<Member>,
    leader: usize,
}

struct Member {
    node: RawNode<MemStorage>,
    inbox: VecDeque<Message>,
    applied: u64,
    sum: u64,
}

impl Cluster {
    /// Creates a cluster of `members` voters, and elects the first one as the leader.
    pub(crate) fn new(members: u64) -> Self {
        let voters: Vec<u64> = (1..=members).collect();
        let members = voters.iter().map(|id| Member::new(*id, voters.clone())).collect();
        let mut cluster = Self { members, leader: 0 };

        cluster.members[0].node.campaign().expect("a voter may campaign");
        cluster.settle();
        assert_eq!(
            cluster.members[0].node.raft.state,
            StateRole::Leader,
            "no other member campaigns"
        );
        cluster
    }

    /// Lets one member handle its inbox, and processes all of its output.
    fn step_member(&mut self, slot: usize) {
        let member = &mut self.members[slot];
        while let Some(message) = member.inbox.pop_front() {
            member.node.step(message).expect("a message of a member");
        }

        while self.members[slot].node.has_ready() {
            self.process_ready(slot);
        }
    }

    /// Processes one `Ready` of a member as the crate's documentation describes, and queues the
    /// resulting messages.
    fn process_ready(&mut self, slot: usize) {
        let member = &mut self.members[slot];
        let mut ready = member.node.ready();
        let mut send = ready.take_messages();
        member.apply(ready.take_committed_entries());

        if !ready.entries().is_empty() {
            member.node.store().wl().append(ready.entries()).expect("entries follow one another");
        }
        if let Some(hard_state) = ready.hs() {
            member.node.store().wl().set_hardstate(hard_state.clone());
        }
        send.append(&mut ready.take_persisted_messages());

        let mut light = member.node.advance(ready);
        if let Some(commit) = light.commit_index() {
            member.node.store().wl().mut_hard_state().set_commit(commit);
        }
        send.append(&mut light.take_messages());
        member.apply(light.take_committed_entries());
        member.node.advance_apply();

        for message in send {
            self.members[position(message.to)].inbox.push_back(message);
        }
    }
}

impl crate::Cluster for Cluster {
    fn propose(&mut self, command: Vec<u8>) {
        let leader = &mut self.members[self.leader].node;
        leader.propose(Vec::new(), command).expect("the member is the leader");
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
        let sums = self.members.iter().map(|member| (member.applied, black_box(member.sum)));
        sums.min().map_or(0, |(applied, _)| applied)
    }
}

impl Member {
    /// Creates a `raft` node with in-memory storage, the given voters and no learners.
    fn new(id: u64, voters: Vec<u64>) -> Self {
        let config = Config {
            id,
            election_tick: 15,
            heartbeat_tick: 3,
            max_inflight_msgs: 64,
            max_size_per_msg: 1 << 20,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            ..Config::default()
        };

        let storage = MemStorage::new_with_conf_state((voters, vec![]));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, storage, &logger).expect("a valid configuration");
        Self { node, inbox: VecDeque::new(), applied: 0, sum: 0 }
    }

    /// Counts the commands among the committed entries, and reads the first byte of each. Skips the
    /// empty entry of a new leader.
    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
                self.applied += 1;
                self.sum += first_byte(&entry.data);
            }
        }
    }
}
