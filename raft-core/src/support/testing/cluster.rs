//! A deterministic in-memory cluster that tests control with text commands. The safety properties
//! of the paper's figure 3 are asserted after every step. The module `commands` lists the commands.
//!
//! Connections and control messages are not printed, and never fail. A member connects to all
//! running members when it starts. Later control messages arrive just ahead of the next message
//! between the same two members.

use super::commands::Settings;
use super::node::{Batch, Control, Disk, Node};
use super::{describe, peers};
use bytes::Bytes;
use holm_raft_core::probe::View;
use holm_raft_core::{
    Configuration, Entry, EntryId, EntryKind, HardState, Incarnation, Index, Input, LogTime,
    Member, MemberId, Message, NodeId, Output, ProposalOutcome, RequestNumber, Status, Term,
};
use std::collections::{BTreeMap, BTreeSet};
use std::format;
use std::prelude::v1::*;

/// The maximum number of delivery rounds before a cluster must have no messages in flight.
const ROUNDS_MAX: u32 = 1_000;
pub(super) const TICK_MILLIS: u64 = 10;

/// Runs a golden script, and returns the script with the current output beneath each command.
/// Comments and empty lines are kept.
pub(crate) fn run_script(script: &str) -> Result<String, String> {
    let mut cluster = Cluster::default();
    let mut output = String::new();
    for (number, line) in (1..).zip(script.lines()) {
        if line.starts_with("  ") {
            continue;
        }
        if !(line.is_empty() || line.starts_with("> ") || line.starts_with('#')) {
            return Err(format!("line {number}: expected a command, a comment or output"));
        }

        output += line;
        output.push('\n');
        if let Some(command) = line.strip_prefix("> ") {
            let lines = cluster.command(command);
            for line in lines.map_err(|error| format!("line {number}: {error}"))? {
                output += &format!("  {line}\n");
            }
        }
    }
    Ok(output)
}

/// Returns the paths of all golden scripts, sorted.
pub(crate) fn script_paths() -> Vec<std::path::PathBuf> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
    let files = std::fs::read_dir(directory).expect("the directory of scripts");
    let mut paths: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    paths
}

/// Parses entry ids in the notation of the scripts, such as `1@1 2@2`.
pub(crate) fn ids(text: &str) -> Vec<EntryId> {
    text.split_whitespace().map(|word| super::parse::entry_id(word).expect("an entry id")).collect()
}

/// The members of a scripted test, the messages in flight, and the clock.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(super) members: BTreeMap<NodeId, ScriptedMember>,
    /// The messages that were sent but not yet delivered or dropped, oldest first.
    pub(super) in_flight: Vec<Message>,
    /// The control messages in flight, oldest first.
    control: Vec<Control>,
    /// The directed links that lose all messages.
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
    pub(super) settings: Settings,
    /// The member that was last made the witness.
    pub(super) witness: Option<NodeId>,
    pub(super) now: u64,
    /// The output of the current command so far.
    pub(super) lines: Vec<String>,
    /// Whether sent messages are omitted from the output of the current command.
    pub(super) is_quiet: bool,
    requests: u64,
    safety: Safety,
}

/// A member of a scripted cluster.
pub(super) struct ScriptedMember {
    pub(super) node: Node,
    /// False between a crash and the next restart.
    pub(super) is_running: bool,
    /// Whether writes complete only on a `persist` or `store` command, instead of immediately.
    pub(super) has_slow_disk: bool,
    /// The state machine: the applied commands, separated by spaces.
    pub(super) state: String,
}

impl Cluster {
    /// Adds a member with an empty disk.
    pub(super) fn add(&mut self, id: NodeId) {
        let settings = self.settings.clone();
        let node = Node::new(self.member_id(id), move |me, boot| settings.config(me, boot));
        let state = String::new();
        self.members
            .insert(id, ScriptedMember { node, is_running: true, has_slow_disk: false, state });
        self.handle(id, []);
        self.connect(id);
    }

    /// Connects a member that has just started to all running members.
    fn connect(&mut self, id: NodeId) {
        let me = self.member_id(id);
        let others = self.members.values().filter(|other| other.is_running && other.node.me != me);
        let peers: Vec<MemberId> = others.map(|other| other.node.me).collect();
        self.control.retain(|control| peers.contains(&control.from) && peers.contains(&control.to));

        for peer in &peers {
            // A crash goes unnoticed until now, so that the last messages before it still count.
            let connections = View(&self.members[&peer.node].node.raft).connections();
            let ended = connections.map(|(other, _)| other).filter(|other| !peers.contains(other));
            let mut inputs: Vec<Input> = ended.map(Input::Disconnected).collect();

            inputs.push(Input::Connected(me));
            self.handle(peer.node, inputs);
        }

        self.handle(id, peers.into_iter().map(Input::Connected));
        self.deliver_control(|_| true);
    }

    /// Delivers the selected control messages, until none is in flight.
    fn deliver_control(&mut self, is_selected: impl Fn(&Control) -> bool) {
        for _ in 0..ROUNDS_MAX {
            let Some(position) = self.control.iter().position(&is_selected) else { return };
            let control = self.control.remove(position);
            if self.members.contains_key(&control.to.node) {
                self.handle(control.to.node, [control.into_input()]);
            }
        }
        std::panic!("control messages are still in flight after {ROUNDS_MAX} deliveries");
    }

    /// Returns a node's current identity, or its initial identity if the node does not exist yet.
    pub(super) fn member_id(&self, id: NodeId) -> MemberId {
        let initial = MemberId::new(id, Incarnation(id.0 * 11));
        self.members.get(&id).map_or(initial, |member| member.node.me)
    }

    /// Returns the configuration in which all members are voters.
    pub(super) fn configuration(&self) -> Configuration {
        let voter = |member: &ScriptedMember| Member { id: member.node.me, info: Bytes::new() };
        let voters = Configuration::new(self.members.values().map(voter));
        self.witness.into_iter().fold(voters, Configuration::with_witness)
    }

    pub(super) fn member_mut(&mut self, id: NodeId) -> &mut ScriptedMember {
        self.members.get_mut(&id).expect("commands validate node ids")
    }

    pub(crate) fn status(&self, id: u64) -> Status {
        let member = &self.members[&NodeId(id)];
        assert!(member.is_running, "member {id} is not running");
        member.node.raft.status()
    }

    /// Returns the entry ids of a member's log, including the writes in flight.
    pub(crate) fn log(&self, id: u64) -> Vec<EntryId> {
        self.members[&NodeId(id)].node.written.entries.iter().map(|entry| entry.id).collect()
    }

    /// Returns a member's durable term and vote.
    pub(crate) fn hard_state(&self, id: u64) -> HardState {
        self.members[&NodeId(id)].node.durable.hard_state
    }

    pub(crate) fn state(&self, id: u64) -> &str {
        &self.members[&NodeId(id)].state
    }

    pub(crate) fn in_flight(&self) -> &[Message] {
        &self.in_flight
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    pub(super) fn is_running(&self, id: NodeId) -> bool {
        self.members[&id].is_running
    }

    pub(super) fn next_request(&mut self) -> RequestNumber {
        self.requests += 1;
        RequestNumber(self.requests)
    }

    pub(super) fn tick(&mut self, id: NodeId) {
        self.now += TICK_MILLIS;
        self.handle(id, [Input::Tick { now: self.now }]);
    }

    /// Passes a batch of inputs to a running member, processes the resulting `Output`, prints the
    /// effects, and checks the safety properties.
    pub(super) fn handle(&mut self, id: NodeId, inputs: impl IntoIterator<Item = Input>) {
        let member = self.member_mut(id);
        if !member.is_running {
            return;
        }

        inputs.into_iter().for_each(|input| member.node.raft.step(input));
        let previous_vote = member.node.written.hard_state.vote;
        let batch = member.node.process_output();
        member.node.save_metadata();
        member.update_state(&batch);
        let has_slow_disk = member.has_slow_disk;
        let control = std::mem::take(&mut member.node.control);

        self.print_writes(id, &batch, previous_vote);
        for entry in &batch.applied {
            self.lines.push(format!("{id} applies {}", describe::entry(entry)));
            if self.witness != Some(id) {
                self.safety.check_applied(entry);
            }
        }
        self.print_results(id, batch.output);

        self.control.extend(control);
        batch.sent.into_iter().for_each(|message| self.send(message));
        if !has_slow_disk {
            self.complete_writes(id, usize::MAX);
            self.store_chunks(id, usize::MAX);
        }

        self.check_safety(id);
    }

    /// Prints a batch's refused writes. For a slow disk, also prints the pending write and chunks.
    /// For a fast disk, prints only a new vote or an installed snapshot.
    fn print_writes(&mut self, id: NodeId, batch: &Batch, previous_vote: Option<MemberId>) {
        let refusal = |number| format!("{id} disk is too full for write {number}");
        self.lines.extend(batch.refused.iter().map(refusal));

        let persist = batch.output.persist.as_ref();
        let vote = persist.and_then(|persist| persist.hard_state?.vote);
        if self.members[&id].has_slow_disk {
            self.lines
                .extend(persist.map(|persist| format!("{id} {}", describe::persist(persist))));
            let chunks = batch.output.chunks.iter().map(describe::chunk);
            self.lines.extend(chunks.map(|chunk| format!("{id} store: {chunk}")));
        } else if vote.is_some() && vote != previous_vote {
            self.lines.push(format!("{id} votes for {}", describe::vote(vote)));
        } else if let Some(snapshot) = &batch.installed {
            self.lines.push(format!("{id} installs the snapshot of {}", snapshot.meta.last));
        }
    }

    /// Prints the results of proposals, membership changes and reads.
    fn print_results(&mut self, id: NodeId, output: Output) {
        for (number, outcome) in output.proposals {
            let outcome = match outcome {
                ProposalOutcome::Appended(entry) => format!("is appended as {entry}"),
                ProposalOutcome::Refused => "is refused".into(),
                ProposalOutcome::Unknown => "has an unknown outcome".into(),
            };
            self.lines.push(format!("{id} proposal {number} {outcome}"));
        }
        for (number, result) in output.changes {
            let outcome = match result {
                Ok(entry) => format!("is appended as {entry}"),
                Err(error) => format!("is refused: {error}"),
            };
            self.lines.push(format!("{id} change {number} {outcome}"));
        }
        for (number, index) in output.reads {
            let outcome =
                index.map_or("is refused".into(), |index| format!("is served at {index}"));
            self.lines.push(format!("{id} read {number} {outcome}"));
        }
    }

    /// Prints a message and puts the message in flight, unless its link is cut.
    fn send(&mut self, message: Message) {
        let is_lost = self.cut.contains(&(message.from.node, message.to.node));
        if !self.is_quiet {
            let suffix = if is_lost { " (lost)" } else { "" };
            self.lines.push(format!("{}{suffix}", describe::message(&message)));
        }
        if !is_lost {
            self.in_flight.push(message);
        }
    }

    /// Delivers a message, if its receiver exists and is running.
    pub(super) fn deliver(&mut self, message: Message) {
        let ends = [message.from, message.to];
        self.deliver_control(|control| ends.contains(&control.from) && ends.contains(&control.to));

        let to = message.to.node;
        if self.members.contains_key(&to) {
            self.handle(to, [Input::Message(message)]);
        }
    }

    /// Delivers a hand-written message, whose sender may not exist, or may not be the leader.
    pub(super) fn inject(&mut self, message: Message) {
        if let Some(member) = self.members.get_mut(&message.to.node) {
            peers::introduce_sender(&mut member.node.raft, &message);
            self.handle(message.to.node, [Input::Message(message)]);
        }
    }

    /// Makes a member's oldest `count` writes durable, and sends the messages that waited for them.
    pub(super) fn complete_writes(&mut self, id: NodeId, count: usize) {
        let (messages, input) = self.member_mut(id).node.complete_writes(count);
        messages.into_iter().for_each(|message| self.send(message));
        if let Some(input) = input {
            self.handle(id, [input]);
        }
    }

    /// Stores a member's oldest `count` snapshot chunks.
    pub(super) fn store_chunks(&mut self, id: NodeId, count: usize) {
        if let Some(input) = self.member_mut(id).node.store_chunks(count) {
            self.handle(id, [input]);
        }
    }

    /// Fails to store a member's pending chunks, and discards the partial snapshot.
    pub(super) fn fail_chunks(&mut self, id: NodeId) {
        let node = &mut self.member_mut(id).node;
        let chunk = node.pending_chunks.drain(..).next().expect("checked by the command");
        node.durable.partial = None;
        self.handle(id, [Input::Stored { snapshot: chunk.id(), stored: None }]);
    }

    /// Delivers messages, without printing them, until none is in flight.
    pub(super) fn stabilize(&mut self) -> Result<(), String> {
        self.is_quiet = true;
        for _ in 0..ROUNDS_MAX {
            if self.in_flight.is_empty() {
                return Ok(());
            }
            for message in std::mem::take(&mut self.in_flight) {
                self.deliver(message);
            }
        }
        Err(format!("messages are still in flight after {ROUNDS_MAX} rounds"))
    }

    /// Restarts a member from its durable state.
    pub(super) fn restart(&mut self, id: NodeId) {
        let member = self.member_mut(id);
        member.node.restart();
        member.is_running = true;
        let data = member.node.durable.snapshot.as_ref().map(|snapshot| &snapshot.data[..]);
        member.state = String::from_utf8_lossy(data.unwrap_or_default()).into_owned();

        self.handle(id, []);
        self.connect(id);
    }

    /// Makes a member snapshot its applied state and compact its log.
    pub(super) fn snapshot(&mut self, id: NodeId) -> Result<(), String> {
        let ScriptedMember { node, is_running: true, state, .. } = self.member_mut(id) else {
            return Err(format!("member {id} is not running"));
        };
        let last = node.durable.entry(node.applied).ok_or("no new entry is applied")?.clone();
        let input = node.save_snapshot(&last, state.clone().into());
        self.handle(id, [input]);
        Ok(())
    }

    /// Restarts a member in `term`, with one log entry for each of `terms`. The first entry is the
    /// configuration.
    pub(super) fn load(&mut self, id: NodeId, terms: &[u64], term: Term) {
        let configuration = self.configuration().encode();
        let entries = (1..).zip(terms).map(|(index, term)| Entry {
            id: EntryId::new(Term(*term), Index(index)),
            time: LogTime(index - 1),
            kind: if index == 1 { EntryKind::Configuration } else { EntryKind::Command },
            data: if index == 1 { configuration.clone() } else { format!("t{term}").into() },
        });

        let hard_state = HardState { term, vote: None };
        let disk = Disk { hard_state, entries: entries.collect(), ..Disk::default() };
        self.member_mut(id).node.durable = disk;
        self.restart(id);
    }

    /// Checks the properties of figure 3 that involve a member's role and log. The witness's log
    /// must match the other logs without their commands.
    fn check_safety(&mut self, id: NodeId) {
        let node = &self.members[&id].node;
        self.safety.check_leader(&node.raft.status(), &node.written);

        // A withdrawn member would make the rest of a script pass without testing anything.
        assert_eq!(node.raft.rollbacks().next(), None, "no script reverts a disk");

        let log = |member: &ScriptedMember, peer: NodeId| {
            let mut disk = member.node.written.clone();
            if self.witness == Some(peer) {
                disk.entries = disk.entries.into_iter().map(Entry::without_command).collect();
            }
            disk
        };
        for (other_id, other) in self.members.iter().filter(|(other_id, _)| **other_id != id) {
            check_log_matching(&log(&self.members[&id], *other_id), &log(other, id));
        }
    }
}

impl ScriptedMember {
    /// Updates the state machine with a batch's installed snapshot and applied commands.
    fn update_state(&mut self, batch: &Batch) {
        if let Some(snapshot) = &batch.installed {
            self.state = String::from_utf8_lossy(&snapshot.data).into_owned();
        }
        for entry in batch.applied.iter().filter(|entry| entry.kind == EntryKind::Command) {
            let separator = if self.state.is_empty() { "" } else { " " };
            self.state += &format!("{separator}{}", String::from_utf8_lossy(&entry.data));
        }
    }
}

/// The history that the safety properties of figure 3 are checked against.
#[derive(Default)]
struct Safety {
    /// Every entry that any member has applied.
    applied: BTreeMap<Index, Entry>,
    leaders: BTreeMap<Term, NodeId>,
    /// Each leader's log at the previous check, by term.
    leader_logs: BTreeMap<Term, Vec<EntryId>>,
}

impl Safety {
    /// Checks State Machine Safety: all members apply the same entry at an index.
    fn check_applied(&mut self, entry: &Entry) {
        let first = self.applied.entry(entry.id.index).or_insert_with(|| entry.clone());
        assert_eq!(first, entry, "state-machine safety (figure 3)");
    }

    /// If the member is a leader, checks Election Safety, Leader Completeness and Leader
    /// Append-Only.
    fn check_leader(&mut self, status: &Status, written: &Disk) {
        if status.role != "leader" {
            return;
        }
        let leader = *self.leaders.entry(status.term).or_insert(status.me.node);
        assert_eq!(leader, status.me.node, "election safety (figure 3), term {}", status.term);

        for (index, entry) in &self.applied {
            if entry.id.term < status.term && *index > written.start.id.index {
                assert_eq!(written.entry(*index), Some(entry), "leader completeness (figure 3)");
            }
        }

        let log: Vec<EntryId> = written.entries.iter().map(|entry| entry.id).collect();
        let previous_log = self.leader_logs.insert(status.term, log.clone()).unwrap_or_default();
        let first = log.first().map_or(Index(u64::MAX), |id| id.index);
        let uncompacted = previous_log.iter().filter(|id| id.index >= first);
        assert!(
            uncompacted.clone().eq(log.iter().take(uncompacted.count())),
            "append-only (figure 3)"
        );
    }
}

/// Checks Log Matching: two logs that contain the same entry id are identical up to that entry.
fn check_log_matching(a: &Disk, b: &Disk) {
    let is_shared = |entry: &&Entry| b.id(entry.id.index) == Some(entry.id);
    let Some(last_shared) = a.entries.iter().rev().find(is_shared).map(|entry| entry.id.index)
    else {
        return;
    };
    for entry in a.entries.iter().filter(|entry| entry.id.index <= last_shared) {
        if let Some(other) = b.entry(entry.id.index) {
            assert_eq!(entry, other, "log matching (figure 3)");
        }
    }
}
