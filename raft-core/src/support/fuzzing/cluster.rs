//! An in-memory cluster of cores for randomized tests. The network loses, duplicates and reorders
//! messages, disks lose unacknowledged writes, and the safety properties are checked after every
//! input.

use super::member::{self, TICK_MILLIS};
use super::network::{Duplicate, Packet};
use crate::testing::node::{Control, Node};
use crate::{
    Configuration, Entry, EntryId, EntryKind, Index, Input, MemberId, RequestNumber, Term,
};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::AddAssign;
use std::vec::Vec;

/// The cores, the messages in flight, and the history needed to check safety.
pub(crate) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) network: Vec<Packet>,
    /// The control messages that the current step has caused.
    pub(super) control: VecDeque<Control>,
    /// The member whose control messages may be lost, duplicated and reordered.
    pub(super) unreliable: Option<MemberId>,
    /// The positions of each member and peer whose connection has ended.
    pub(super) disconnected: Vec<(usize, usize)>,
    /// The isolated member, whose messages are lost in both directions.
    pub(super) isolated: Option<MemberId>,
    /// Every entry that any member has applied. State Machine Safety requires one entry per index.
    pub(super) ledger: BTreeMap<Index, Entry>,
    /// For each entry, the term of the first member that applied the entry. The entry was committed
    /// no later than that term.
    commit_terms: BTreeMap<Index, Term>,
    leaders: BTreeMap<Term, MemberId>,
    /// The latest configuration that any member has applied, with the index of its entry.
    pub(super) configuration: (Index, Configuration),
    pub(super) last_seen_terms: Vec<Term>,
    /// The highest committed index at the start of each pending read.
    read_floors: BTreeMap<RequestNumber, Index>,
    pub(super) now: u64,
    requests: u64,
    pub(super) outcome: Outcome,
    /// The number of writes that full disks have refused.
    pub(super) refused_writes: u64,
}

const MESSAGES_MAX: usize = 200;

impl Cluster {
    /// The action byte of a fault-free step.
    #[cfg(test)]
    pub(crate) const HEALTHY_STEP: u8 = 255;

    /// Creates `count` members. The first `formed` members bootstrap a cluster, and the others wait
    /// to be added.
    #[must_use]
    pub(crate) fn new(count: u64, formed: usize, seed: u64) -> Self {
        let nodes = member::start_connected(count, seed);
        let configuration = member::configuration_of(&nodes[..formed]);
        let mut cluster = Self {
            last_seen_terms: nodes.iter().map(|_| Term(0)).collect(),
            nodes,
            network: Vec::new(),
            control: VecDeque::new(),
            unreliable: None,
            disconnected: Vec::new(),
            isolated: None,
            ledger: BTreeMap::new(),
            commit_terms: BTreeMap::new(),
            leaders: BTreeMap::new(),
            configuration: (Index(0), configuration.clone()),
            read_floors: BTreeMap::new(),
            now: 0,
            requests: 0,
            outcome: Outcome::default(),
            refused_writes: 0,
        };

        for position in 0..formed {
            // Bootstrap the member, and complete the resulting write.
            cluster.handle(position, Input::Form(configuration.clone()));
            cluster.acknowledge(position);
        }
        cluster
    }

    /// Returns the statistics of the run so far.
    #[must_use]
    pub(crate) fn outcome(&self) -> Outcome {
        let committed = self.ledger.len() as u64;
        Outcome { committed, leaders: self.leaders.len() as u64, ..self.outcome }
    }

    /// Executes one step of a schedule. `action` selects the kind of step, and `target` selects the
    /// member or message.
    pub(crate) fn step(&mut self, action: u8, target: u8) {
        let target = usize::from(target);
        let position = target % self.nodes.len();
        match action {
            0..40 => self.tick(position),
            40..80 => self.deliver(target, Duplicate::No),
            80..90 => self.deliver(target, Duplicate::Yes),
            90..101 => self.lose(target),
            101 => self.disturb_connection(position, target / self.nodes.len()),
            102..105 => self.restore_connections(),

            105..130 => self.acknowledge(position),
            130..150 => self.acknowledge_oldest(position),

            150..175 => self.propose(position),
            175..182 => self.read(position),
            182..186 => self.read_by_lease(position),

            186..190 => self.crash(position, target),
            190..195 => self.snapshot(position),
            195..199 => self.change(target),
            199 => self.transfer(position),
            200..203 => self.isolated = Some(self.nodes[position].me),
            203..206 => self.isolate_leader(),
            206..208 => self.isolated = None,
            208..212 => self.tick_until_next_term(position),
            212 => self.wipe(position),
            213..216 => _ = self.replace(target),
            216.. => self.healthy_step(position),
        }
    }

    /// Ticks a member until its term increases, for at most 40 ticks.
    pub(super) fn tick_until_next_term(&mut self, position: usize) {
        let term = |cluster: &Self| cluster.nodes[position].raft.status_summary().term;
        let before = term(self);
        for _ in 0..40 {
            self.tick(position);
            if term(self) > before {
                break;
            }
        }
    }

    /// Isolates the leader and gives it two proposals, which no other member will receive.
    fn isolate_leader(&mut self) {
        if let Some(position) = self.leader() {
            self.isolated = Some(self.nodes[position].me);
            self.propose(position);
            self.propose(position);
        }
    }

    /// Returns the position of the leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let is_leader =
            |position: &usize| self.nodes[*position].raft.status_summary().role == "leader";
        let term = |position: &usize| self.nodes[*position].raft.status_summary().term;
        (0..self.nodes.len()).filter(is_leader).max_by_key(term)
    }

    /// Ticks one member, then completes writes and delivers a few messages without faults.
    fn healthy_step(&mut self, position: usize) {
        self.now += 1;
        self.tick(position);
        // Six deliveries per step is an arbitrary choice.
        for _ in 0..6 {
            self.deliver_next();
        }
    }

    /// Completes all pending writes, and delivers the oldest message. Returns whether a message was
    /// in flight.
    pub(super) fn deliver_next(&mut self) -> bool {
        for position in 0..self.nodes.len() {
            self.acknowledge(position);
        }
        if self.network.is_empty() {
            return false;
        }
        self.deliver(0, Duplicate::No);
        true
    }

    pub(super) fn tick(&mut self, position: usize) {
        self.now += TICK_MILLIS;
        self.handle(position, Input::Tick { now: self.now });
    }

    pub(super) fn propose(&mut self, position: usize) {
        let number = self.next_request();
        let data = Bytes::copy_from_slice(&number.0.to_le_bytes());
        self.handle(position, Input::Propose { number, data });
    }

    fn read(&mut self, position: usize) {
        let number = self.begin_read();
        self.handle(position, Input::Read { number });
    }

    /// Requests a lease read, and counts the read if the member serves it immediately.
    pub(super) fn read_by_lease(&mut self, position: usize) {
        let number = self.begin_read();
        let served = self.outcome.reads;
        self.handle(position, Input::ReadByLease { number, now: self.now });
        self.outcome.leased += self.outcome.reads - served;
    }

    /// Allocates a request number for a read, and records the commit index that the read must
    /// observe.
    fn begin_read(&mut self) -> RequestNumber {
        let number = self.next_request();
        let committed = self.last_committed();
        self.read_floors.insert(number, committed);
        number
    }

    /// Returns the highest index that any member has applied.
    pub(super) fn last_committed(&self) -> Index {
        self.ledger.last_key_value().map_or(Index(0), |(index, _)| *index)
    }

    pub(super) fn next_request(&mut self) -> RequestNumber {
        self.requests += 1;
        RequestNumber(self.requests)
    }

    /// Makes all writes durable, then sends their messages.
    pub(super) fn acknowledge(&mut self, position: usize) {
        self.acknowledge_some(position, usize::MAX);
    }

    /// Makes only the oldest write durable.
    pub(super) fn acknowledge_oldest(&mut self, position: usize) {
        self.acknowledge_some(position, 1);
    }

    /// Makes a member's oldest `count` writes and snapshot chunks durable, and reports the
    /// completions to the core.
    fn acknowledge_some(&mut self, position: usize, count: usize) {
        let node = &mut self.nodes[position];
        node.save_metadata();
        if node.pending_writes.is_empty() && node.pending_chunks.is_empty() {
            return;
        }
        let (messages, input) = node.complete_writes(count);
        self.network.extend(messages.into_iter().map(Packet::from));
        if let Some(input) = input {
            self.handle(position, input);
        }

        if let Some(input) = self.nodes[position].store_chunks(count) {
            let is_mismatch = matches!(input, Input::Stored { stored: None, .. });
            assert!(!is_mismatch, "the snapshot's checksum matches");
            self.handle(position, input);
        }
    }

    /// Crashes and restarts a member. `surviving_seed` selects how many writes in flight survive.
    pub(super) fn crash(&mut self, position: usize, surviving_seed: usize) {
        self.outcome.crashes += 1;
        self.nodes[position].crash_and_restart(surviving_seed);
        // Count the restarts that find a partially received snapshot on disk.
        self.outcome.resumed += u64::from(self.nodes[position].durable.partial.is_some());
        self.connect(position);
    }

    /// Makes a member snapshot its applied state and compact its log. The snapshot's padding
    /// depends on the member, so that some members produce different bytes for the same state.
    pub(super) fn snapshot(&mut self, position: usize) {
        if let Some(entry) = self.ledger.get(&self.nodes[position].applied) {
            let input = self.nodes[position].save_padded_snapshot(entry, 1 + position % 2);
            self.handle(position, input);
        }
    }

    pub(super) fn handle(&mut self, position: usize, input: Input) {
        self.nodes[position].raft.step(input);
        self.process_output(position);
        self.route_control();
    }

    /// Executes a member's pending work, records the results, and checks State Machine Safety and
    /// read freshness.
    pub(super) fn process_output(&mut self, position: usize) {
        let batch = self.nodes[position].process_output();
        self.refused_writes += batch.refused.len() as u64;
        if let Some(persist) = &batch.output.persist {
            let kinds = persist.entries.iter().map(|entry| entry.kind);
            self.outcome.changed +=
                kinds.filter(|kind| *kind == EntryKind::Configuration).count() as u64;
            self.outcome.truncated += u64::from(persist.truncate.is_some());
        }

        if let Some(snapshot) = batch.installed {
            self.outcome.installed += 1;
            let index = snapshot.meta.last.index.0.to_le_bytes();
            assert!(snapshot.data.ends_with(&index), "the data belongs to the snapshot");
        }

        let term = self.nodes[position].raft.status_summary().term;
        for entry in batch.applied {
            let index = entry.id.index;
            self.commit_terms.entry(index).or_insert(term);
            if let Some(first_applied) = self.ledger.get(&index) {
                assert_eq!(*first_applied, entry, "state-machine safety (figure 3)");
            } else {
                if entry.kind == EntryKind::Configuration {
                    let configuration = Configuration::decode(entry.data.clone());
                    self.record_configuration((index, configuration.expect("written by a core")));
                }
                self.ledger.insert(index, entry);
            }
        }

        for (number, index) in batch.output.reads {
            if let Some(min_index) = self.read_floors.remove(&number)
                && let Some(index) = index
            {
                self.outcome.reads += 1;
                assert!(
                    index >= min_index,
                    "a read misses entries committed before the read started"
                );
            }
        }

        self.control.extend(self.nodes[position].control.drain(..));
        self.network.extend(batch.sent.into_iter().map(Packet::from));
        self.network.truncate(MESSAGES_MAX);
        self.check(position);
    }

    /// Checks a member's term for monotonicity, its alarms, and a leader for Election Safety and
    /// Leader Completeness.
    fn check(&mut self, position: usize) {
        let raft = &self.nodes[position].raft;
        assert_eq!(raft.rollbacks().next(), None, "no disk is reverted");
        assert!(!raft.has_diverged(), "there is only one history");

        let status = raft.status_summary();
        let previous_term = core::mem::replace(&mut self.last_seen_terms[position], status.term);
        // A member that has restarted is exempt, because a crash may lose an unsynced term.
        assert!(
            status.term >= previous_term || self.nodes[position].boots > 1,
            "terms never decrease"
        );

        if status.role == "leader" {
            let me = self.nodes[position].me;
            assert_eq!(
                *self.leaders.entry(status.term).or_insert(me),
                me,
                "election safety (figure 3)"
            );
            self.check_completeness(position);
        }
    }

    /// Checks Leader Completeness (figure 3) for the latest 20 committed entries: a leader holds
    /// every entry that was *committed* in an earlier term.
    fn check_completeness(&self, position: usize) {
        let node = &self.nodes[position];
        let term = node.raft.status_summary().term;
        for (index, entry) in self.ledger.iter().rev().take(20) {
            let is_earlier_term = self.commit_terms[index] < term;
            // Skip the entries that the leader has compacted.
            if is_earlier_term && *index > node.written.start.id.index {
                let leader_entry = node.entry(*index);
                assert_eq!(leader_entry, Some(entry), "leader completeness (figure 3)");
            }
        }
    }
}

impl core::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        for node in &self.nodes {
            writeln!(f, "{}", node.raft.status())?;
        }
        let last = self.ledger.last_key_value().map_or(EntryId::ZERO, |(_, entry)| entry.id);
        write!(f, "committed up to {last}, {} messages in flight", self.network.len())
    }
}

/// Statistics of a randomized run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Entries that were committed.
    pub committed: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// Crashes with a restart.
    pub crashes: u64,
    /// Linearizable reads that were served.
    pub reads: u64,
    /// Lease reads that were served without a heartbeat round.
    pub leased: u64,
    /// Snapshots that were installed.
    pub installed: u64,
    /// Restarts with a partially received snapshot.
    pub resumed: u64,
    /// Log truncations.
    pub truncated: u64,
    /// Configurations that were appended.
    pub changed: u64,
    /// Wiped disks.
    pub wiped: u64,
    /// Committed changes that added a wiped member back as a learner.
    pub replaced: u64,
    /// Committed changes that made a wiped member a voter again.
    pub returned: u64,
}

impl AddAssign for Outcome {
    fn add_assign(&mut self, other: Self) {
        self.committed += other.committed;
        self.leaders += other.leaders;
        self.crashes += other.crashes;
        self.reads += other.reads;
        self.leased += other.leased;
        self.installed += other.installed;
        self.resumed += other.resumed;
        self.truncated += other.truncated;
        self.changed += other.changed;
        self.wiped += other.wiped;
        self.replaced += other.replaced;
        self.returned += other.returned;
    }
}
