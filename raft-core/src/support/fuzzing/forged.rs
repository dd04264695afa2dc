//! Robustness against forged and corrupt messages. `fuzz_forged` sends such messages to three
//! running cores, during elections, replication, snapshot transfers and membership changes. The
//! messages are of every kind, and come from members, non-members and other incarnations. Control
//! messages, connections and stored metadata are forged too.
//!
//! A forged leader can make cores disagree, which Raft does not defend against, so nothing is
//! asserted *between* cores. Each core must not panic, must keep its invariants (`Raft::check`),
//! must apply every entry once and in order, and must never issue an impossible write, even after a
//! restart.

use super::forge::Forge;
use super::member::{self, TICK_MILLIS, Timing};
use crate::testing::node::{Control, Node};
use crate::testing::peers;
use crate::{
    Entry, Input, Leave, MemberId, Message, Metadata, NodeId, RequestNumber, Status, Step,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::vec::Vec;

/// Statistics of a run with forged messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forged {
    /// Forged messages that a core received.
    pub forged: u64,
    /// Forged messages addressed to another member or incarnation.
    pub misdirected: u64,
    /// Forged responses from a non-member.
    pub non_member: u64,
    /// Forged messages that no correct member can have sent.
    pub impossible: u64,
    /// Forged messages that passed validation, by kind.
    pub admitted: BTreeMap<&'static str, u64>,
    /// Term increases, summed over all cores.
    pub terms: u64,
    /// Snapshots that were installed.
    pub installed: u64,
    /// Entries that were applied.
    pub applied: u64,
    /// Crashes with a restart.
    pub crashes: u64,
}

/// Runs the steps in `data`. Each step takes an action byte, a target byte, and any further bytes
/// that a forged message needs.
///
/// # Panics
/// Panics if a core panics or issues an impossible write.
pub fn fuzz_forged(data: &[u8]) -> Forged {
    let mut forger = Forge::new(data);
    let mut cluster = Cluster::new(u64::from(forger.byte()));
    while forger.has_input() {
        cluster.step(&mut forger);
    }
    cluster.outcome
}

struct Cluster {
    nodes: Vec<Node>,
    /// The last entry that each core applied, which is where its next snapshot ends.
    last_applied: Vec<Option<Entry>>,
    network: Vec<Message>,
    control: Vec<Control>,
    now: u64,
    requests: u64,
    outcome: Forged,
}

const MEMBERS: u64 = 3;
const MESSAGES_MAX: usize = 64;

impl Cluster {
    /// Creates and bootstraps the cluster. `seed` selects the settings of the cores.
    fn new(seed: u64) -> Self {
        let nodes = member::start_connected(MEMBERS, seed, Timing::Default);
        let configuration = member::configuration_of(&nodes);
        let mut cluster = Self {
            last_applied: nodes.iter().map(|_| None).collect(),
            nodes,
            network: Vec::new(),
            control: Vec::new(),
            now: 0,
            requests: 0,
            outcome: Forged::default(),
        };

        // Sometimes one member is not bootstrapped, so that an empty core is also tested.
        let formed = if seed.is_multiple_of(4) { 2 } else { 3 };
        for position in 0..formed {
            cluster.handle(position, Input::Form(configuration.clone()));
            cluster.acknowledge(position, usize::MAX);
        }
        cluster
    }

    /// Decodes and executes one step.
    fn step(&mut self, forger: &mut Forge<'_>) {
        let action = forger.byte();
        let target = usize::from(forger.byte());
        let position = target % self.nodes.len();
        match action {
            0..74 => self.forge(position, forger),
            74..79 => self.forge_control(position, forger),
            79..85 => self.disturb_control(target, forger),
            85..88 => self.forge_connection(position, forger),
            88..90 => self.forge_metadata(position, forger),

            90..105 => self.deliver_corrupted(target, forger),

            105..135 => self.tick(position, 1),
            135..175 => self.deliver(target),
            175..195 => self.acknowledge(position, usize::MAX),
            195..205 => self.acknowledge(position, 1),
            205..215 => self.propose(position),
            215..220 => self.read(position),
            220 => self.crash(position, target),
            221..224 => self.restart_without_alarms(position, target),
            224..230 => self.snapshot(position, target),
            230..234 => self.change(position, target),
            234..236 => {
                self.handle(position, Input::Transfer { to: NodeId(u64::from(forger.byte() % 5)) })
            }
            // 31 ticks exceed the longest election timeout.
            236..242 => self.tick(position, 31),
            242.. => self.settle(),
        }
    }

    fn forge(&mut self, position: usize, forger: &mut Forge<'_>) {
        let other = usize::from(forger.byte()) % self.nodes.len();
        let message = forger.message(&self.nodes[position], &self.nodes[other]);

        // Without a connection and a report, few messages would reach their handlers.
        if !forger.one_in(8) {
            peers::introduce_sender(&mut self.nodes[position].raft, &message);
        }
        self.inject(position, message);
    }

    /// Picks a real or invented peer of a member.
    fn peer(&self, position: usize, forger: &mut Forge<'_>) -> MemberId {
        let other = usize::from(forger.byte()) % self.nodes.len();
        forger.sender(self.nodes[position].me, self.nodes[other].me)
    }

    fn forge_control(&mut self, position: usize, forger: &mut Forge<'_>) {
        let from = self.peer(position, forger);
        let data = forger.report(from, &self.nodes[position]);
        self.handle(position, Input::Control { from, data });
    }

    /// Loses, repeats or reorders the real control message that `selector` picks.
    fn disturb_control(&mut self, selector: usize, forger: &mut Forge<'_>) {
        let Some(selector) = selector.checked_rem(self.control.len()) else { return };
        match forger.byte() % 3 {
            0 => drop(self.control.remove(selector)),
            1 => self.control.push(self.control[selector].clone()),
            _ => self.control.swap(0, selector),
        }
    }

    /// Delivers the control messages in flight, but not the responses to them.
    fn deliver_control(&mut self) {
        for control in core::mem::take(&mut self.control) {
            match self.nodes.iter().position(|node| node.me == control.to) {
                Some(position) => self.handle(position, control.into_input()),
                // An invented peer would delay elections for the rest of the run.
                None => {
                    for node in &mut self.nodes {
                        node.raft.step(Input::Disconnected(control.to));
                    }
                }
            }
        }
    }

    fn forge_connection(&mut self, position: usize, forger: &mut Forge<'_>) {
        let peer = self.peer(position, forger);
        let input =
            if forger.one_in(2) { Input::Connected(peer) } else { Input::Disconnected(peer) };
        self.handle(position, input);
    }

    /// Restarts a member from forged metadata, if that can be decoded.
    fn forge_metadata(&mut self, position: usize, forger: &mut Forge<'_>) {
        let bytes = forger.metadata(&self.nodes[position].raft.status());
        let Some(metadata) = Metadata::decode(&bytes) else { return };
        assert_eq!(metadata.encode(), bytes, "decoding loses nothing");

        self.nodes[position].durable.metadata = Some(bytes);
        self.crash(position, 0);
    }

    /// Delivers a copy of a real message with a changed sender, receiver or term.
    fn deliver_corrupted(&mut self, selector: usize, forger: &mut Forge<'_>) {
        if self.network.is_empty() {
            return;
        }
        let mut message = self.network[selector % self.network.len()].clone();
        let Some(position) = self.receiver(&message) else { return };
        forger.corrupt(&mut message, &self.nodes[position]);
        self.inject(position, message);
    }

    /// Delivers a forged message to a core, and counts whether the core accepts or drops the
    /// message.
    fn inject(&mut self, position: usize, message: Message) {
        let name = message.body.name();
        let admitted = self.nodes[position].raft.core.validate(&message).is_ok();
        let before = self.nodes[position].raft.status().dropped;
        self.outcome.forged += 1;
        if admitted {
            *self.outcome.admitted.entry(name).or_default() += 1;
        }

        self.handle(position, Input::Message(message));
        let after = self.nodes[position].raft.status().dropped;
        self.outcome.misdirected += after.misdirected - before.misdirected;
        // `stranger` counts the messages dropped because the sender is not a member.
        self.outcome.non_member += after.stranger - before.stranger;
        self.outcome.impossible += after.impossible - before.impossible;
    }

    fn receiver(&self, message: &Message) -> Option<usize> {
        self.nodes.iter().position(|node| node.me.node == message.to.node)
    }

    fn tick(&mut self, position: usize, times: u64) {
        for _ in 0..times {
            self.now += TICK_MILLIS;
            self.handle(position, Input::Tick { now: self.now });
        }
    }

    /// Delivers the real message in flight that `selector` picks, after the control messages.
    fn deliver(&mut self, selector: usize) {
        self.deliver_control();

        if !self.network.is_empty() {
            let message = self.network.remove(selector % self.network.len());
            if let Some(position) = self.receiver(&message) {
                self.handle(position, Input::Message(message));
            }
        }
    }

    /// Makes a member's oldest `count` writes and snapshot chunks durable.
    fn acknowledge(&mut self, position: usize, count: usize) {
        self.nodes[position].save_metadata();
        let (messages, input) = self.nodes[position].complete_writes(count);
        self.network.extend(messages);
        if let Some(input) = input {
            self.handle(position, input);
        }
        if let Some(input) = self.nodes[position].store_chunks(count) {
            self.handle(position, input);
        }
    }

    fn propose(&mut self, position: usize) {
        let number = self.next_request();
        self.handle(position, Input::Propose { number, data: Bytes::from_static(b"12345678") });
    }

    fn read(&mut self, position: usize) {
        let number = self.next_request();
        let now = self.now;
        self.handle(position, Input::ReadByLease { number, now });
    }

    fn next_request(&mut self) -> RequestNumber {
        self.requests += 1;
        RequestNumber(self.requests)
    }

    /// Crashes and restarts a member. `surviving_seed` selects how many writes in flight survive.
    fn crash(&mut self, position: usize, surviving_seed: usize) {
        self.outcome.crashes += 1;
        self.nodes[position].crash_and_restart(surviving_seed);
        self.last_applied[position] = None;

        for other in (0..self.nodes.len()).filter(|other| *other != position) {
            self.handle(position, Input::Connected(self.nodes[other].me));
            self.handle(other, Input::Connected(self.nodes[position].me));
        }
    }

    /// Like `crash`, but erases the metadata. Forgeries soon cause an alarm, after which a member
    /// would ignore the rest of the run.
    fn restart_without_alarms(&mut self, position: usize, surviving_seed: usize) {
        self.nodes[position].durable.metadata = None;
        self.crash(position, surviving_seed);

        // So would a member that its peers remind of a forged vote or acknowledgement.
        if self.nodes.iter().any(|node| node.raft.rollbacks().next().is_some()) {
            for other in 0..self.nodes.len() {
                self.control.clear();
                self.nodes[other].durable.metadata = None;
                self.crash(other, surviving_seed);
            }
        }
    }

    /// Makes a member snapshot its applied state and compact its log.
    fn snapshot(&mut self, position: usize, padding: usize) {
        if let Some(entry) = &self.last_applied[position] {
            let input = self.nodes[position].save_padded_snapshot(entry, padding % 8);
            self.handle(position, input);
        }
    }

    /// Requests a one-step membership change. `target` selects the affected member and the kind of
    /// step.
    fn change(&mut self, position: usize, target: usize) {
        // The caller used `target % 3` to pick `position`. The next two base-3 digits pick the
        // member and the step.
        let member = self.nodes[target / 3 % self.nodes.len()].as_member();
        let node = member.id.node;
        let step = [Step::Voter(member.clone()), Step::Learner(member), Step::Remove(node)];
        let steps = step[target / 9 % 3..][..1].to_vec();
        let number = self.next_request();
        let leave = Leave::Automatic;
        self.handle(position, Input::Change { number, expected: None, steps, leave });
    }

    /// Runs the cluster briefly without faults, so that a leader is elected and followers catch up.
    fn settle(&mut self) {
        for position in 0..self.nodes.len() {
            self.tick(position, 3);
        }
        for _ in 0..40 {
            for position in 0..self.nodes.len() {
                self.acknowledge(position, usize::MAX);
            }
            // Deliver the oldest message.
            self.deliver(0);
        }
    }

    /// Passes an input to a member, counts a term increase, and executes the member's pending work.
    fn handle(&mut self, position: usize, input: Input) {
        let term = |status: Status| status.term;
        let before = term(self.nodes[position].raft.status());
        self.nodes[position].raft.step(input);
        self.outcome.terms += u64::from(term(self.nodes[position].raft.status()) > before);
        self.process_output(position);
    }

    /// Executes a member's pending work, and drops the oldest messages if the network is over
    /// capacity.
    fn process_output(&mut self, position: usize) {
        let batch = self.nodes[position].process_output();
        self.outcome.applied += batch.applied.len() as u64;
        if batch.installed.is_some() {
            self.outcome.installed += 1;
            self.last_applied[position] = None;
        }
        if let Some(entry) = batch.applied.last() {
            self.last_applied[position] = Some(entry.clone());
        }

        self.control.append(&mut self.nodes[position].control);
        self.control.truncate(MESSAGES_MAX);
        self.network.extend(batch.sent);
        let excess = self.network.len().saturating_sub(MESSAGES_MAX);
        self.network.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::random::Rng;

    fn random_bytes(seed: u64, bytes: usize) -> Vec<u8> {
        let mut rng = Rng::new(seed);
        (0..bytes.div_ceil(8)).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
    }

    fn run(inputs: impl Iterator<Item = Vec<u8>>) -> Forged {
        let mut total = Forged::default();
        for data in inputs {
            let stats = fuzz_forged(&data);
            total.forged += stats.forged;
            total.misdirected += stats.misdirected;
            total.non_member += stats.non_member;
            total.impossible += stats.impossible;
            total.terms += stats.terms;
            total.installed += stats.installed;
            total.applied += stats.applied;
            total.crashes += stats.crashes;
            for (name, count) in stats.admitted {
                *total.admitted.entry(name).or_default() += count;
            }
        }
        total
    }

    #[test]
    fn forged_messages_cause_no_panic() {
        let total = run((0..300).map(|seed| random_bytes(seed, 6000)));
        let admitted: u64 = total.admitted.values().sum();
        assert!(total.forged > 50_000, "{total:?}");
        assert!(admitted * 4 > total.forged, "too few messages pass validation: {total:?}");
        assert_eq!(total.admitted.len(), super::super::forge::KINDS, "{total:?}");
        assert!(total.admitted.values().all(|count| *count > 300), "{total:?}");
        let dropped = [total.misdirected, total.non_member, total.impossible];
        assert!(dropped.into_iter().all(|count| count > 1_000), "{total:?}");
        let activity = [total.terms, total.installed, total.applied, total.crashes];
        assert!(activity.into_iter().all(|count| count > 100), "{total:?}");
    }

    #[test]
    fn forged_reports_and_metadata_are_often_well_formed() {
        let node = &Cluster::new(1).nodes[0];
        let mut reports = 0;
        let mut records = 0;
        for seed in 0..100 {
            let data = random_bytes(seed, 200);
            let mut forger = Forge::new(&data);
            reports += u32::from(crate::Report::decode(&forger.report(node.me, node)).is_some());
            records += u32::from(Metadata::decode(&forger.metadata(&node.raft.status())).is_some());
        }
        assert!((15..90).contains(&reports) && (15..90).contains(&records), "{reports} {records}");
    }

    #[test]
    fn forged_corpus_causes_no_panic() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/core_forged");
        let files = std::fs::read_dir(directory).unwrap();
        let total = run(files.map(|file| std::fs::read(file.unwrap().path()).unwrap()));
        assert!(total.forged > 100 && total.admitted.len() > 10, "{total:?}");
    }
}
