//! An in-memory cluster of cores for randomized tests. The network loses, duplicates and reorders
//! messages, disks lose unacknowledged writes, and the safety properties are checked after every
//! input.

use super::clients::Clients;
use super::member::{self, Timing};
use super::network::{Archive, Faults, Packet};
use super::rules::Rules;
use crate::testing::node::{Control, Node};
use crate::{Configuration, Entry, EntryId, EntryKind, Index, Input, MemberId, Message, Term};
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
    pub(super) faults: Faults,
    pub(super) archive: Archive,
    /// Every entry that any member has applied. State Machine Safety requires one entry per index.
    pub(super) ledger: BTreeMap<Index, Entry>,
    /// For each entry, the term of the first member that applied the entry. The entry was committed
    /// no later than that term.
    commit_terms: BTreeMap<Index, Term>,
    /// The latest configuration that any member has applied, with the index of its entry.
    pub(super) configuration: (Index, Configuration),
    pub(super) last_seen_terms: Vec<Term>,
    pub(super) rules: Rules,
    pub(super) clients: Clients,
    /// The real time in milliseconds.
    pub(super) now: u64,
    pub(super) outcome: Outcome,
    /// The number of writes that full disks have refused.
    pub(super) refused_writes: u64,
}

const MESSAGES_MAX: usize = 200;
/// With this padding, the transfer of a snapshot lasts for several steps.
const SNAPSHOT_PADDING_BYTES: usize = 32;
/// The difference between the clocks of two successive members.
const CLOCK_OFFSET_MILLIS: u64 = 1_000;

impl Cluster {
    /// Creates `count` members. The first `formed` members bootstrap a cluster, and the others wait
    /// to be added.
    #[must_use]
    pub(crate) fn new(count: u64, formed: usize, seed: u64) -> Self {
        let nodes = member::start_connected(count, seed, Timing::Short);
        let configuration = member::configuration_of(&nodes[..formed]);
        let mut cluster = Self {
            last_seen_terms: nodes.iter().map(|_| Term(0)).collect(),
            nodes,
            network: Vec::new(),
            control: VecDeque::new(),
            unreliable: None,
            disconnected: Vec::new(),
            faults: Faults::default(),
            archive: Archive::new(),
            ledger: BTreeMap::new(),
            commit_terms: BTreeMap::new(),
            configuration: (Index(0), configuration.clone()),
            rules: Rules::default(),
            clients: Clients::default(),
            now: 0,
            outcome: Outcome::default(),
            refused_writes: 0,
        };

        for node in &cluster.nodes {
            cluster.rules.record_start(node, cluster.now);
        }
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
        Outcome { committed, leaders: self.rules.leader_count(), ..self.outcome }
    }

    /// Returns the position of the leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let is_leader =
            |position: &usize| self.nodes[*position].raft.status_summary().role == "leader";
        let term = |position: &usize| self.nodes[*position].raft.status_summary().term;
        (0..self.nodes.len()).filter(is_leader).max_by_key(term)
    }

    /// Returns the reading of a member's clock. The clocks agree only in their rate.
    pub(super) const fn clock(&self, position: usize) -> u64 {
        self.now + (position as u64 + 1) * CLOCK_OFFSET_MILLIS
    }

    /// Makes all writes durable, then sends their messages.
    pub(super) fn acknowledge(&mut self, position: usize) {
        self.acknowledge_some(position, usize::MAX);
    }

    /// Makes a member's oldest `count` writes and snapshot chunks durable, and reports the
    /// completions to the core.
    pub(super) fn acknowledge_some(&mut self, position: usize, count: usize) {
        let node = &mut self.nodes[position];
        node.save_metadata();
        if node.pending_writes.is_empty() && node.pending_chunks.is_empty() {
            return;
        }
        let (messages, input) = node.complete_writes(count);
        self.send(position, messages);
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
        self.rules.record_start(&self.nodes[position], self.now);
        self.connect(position);
    }

    /// Makes a member snapshot its applied state and compact its log. The snapshot's padding
    /// depends on the member, so that some members produce different bytes for the same state.
    pub(super) fn snapshot(&mut self, position: usize) {
        if let Some(entry) = self.ledger.get(&self.nodes[position].applied) {
            let padding = SNAPSHOT_PADDING_BYTES + position % 2;
            let input = self.nodes[position].save_padded_snapshot(entry, padding);

            let node = &self.nodes[position];
            let meta = &node.durable.snapshot.as_ref().expect("just saved").meta;
            let is_change = |entry: &&Entry| entry.kind == EntryKind::Configuration;
            let change = self.ledger.range(..=node.applied).map(|(_, it)| it).rfind(is_change);
            assert_eq!(
                change.map(|entry| entry.data.clone()),
                Some(meta.configuration.encode()),
                "a snapshot has the configuration of its last entry (§7)"
            );

            self.handle(position, input);
        }
    }

    pub(super) fn handle(&mut self, position: usize, input: Input) {
        self.pass_input(position, input);
        self.process_output(position);
        self.route_control();
    }

    /// Passes an input to a member, and leaves the resulting work for a later batch.
    pub(super) fn pass_input(&mut self, position: usize, input: Input) {
        if let Input::Message(message) = &input {
            self.rules.record_delivery(message);
            self.clients.record_delivery(message);
        }

        // A leader derives log time from the latest reading.
        let now = self.clock(position);
        let raft = &mut self.nodes[position].raft;
        if raft.core.now < now && !matches!(input, Input::Tick { .. }) {
            raft.step(Input::Clock { now });
        }
        raft.step(input);
    }

    /// Checks a member's messages, and puts them in flight.
    fn send(&mut self, position: usize, messages: Vec<Message>) {
        for message in messages {
            self.rules.check_sent(&self.nodes[position], &message, self.now);
            self.network.push(message.into());
        }
        self.network.truncate(MESSAGES_MAX);
    }

    /// Executes a member's pending work, and records and checks the results.
    pub(super) fn process_output(&mut self, position: usize) {
        let batch = self.nodes[position].process_output();
        self.rules.check_state(&self.nodes[position], self.now);

        self.refused_writes += batch.refused.len() as u64;
        if let Some(persist) = &batch.output.persist {
            let kinds = persist.entries.iter().map(|entry| entry.kind);
            self.outcome.changed +=
                kinds.filter(|kind| *kind == EntryKind::Configuration).count() as u64;
            self.outcome.truncated += u64::from(persist.truncate.is_some());

            for entry in &persist.entries {
                assert!(entry.time.0 <= self.now, "log time is no faster than real time");
                self.clients.check_entry(entry);
            }
        }

        if let Some(snapshot) = batch.installed {
            self.outcome.installed += 1;
            let index = snapshot.meta.last.index.0.to_le_bytes();
            assert!(snapshot.data.ends_with(&index), "the data belongs to the snapshot");

            let raft = &self.nodes[position].raft;
            let (_, installed) = raft.configuration_at(snapshot.meta.last.index);
            assert_eq!(*installed, snapshot.meta.configuration, "its configuration is installed");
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

        self.check_responses(position, &batch.output);
        self.control.extend(self.nodes[position].control.drain(..));
        self.send(position, batch.sent);

        self.check(position);
        self.rules.record_state(&self.nodes[position]);
    }

    /// Checks a member's term for monotonicity, its alarms, and a leader for Leader Completeness.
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
