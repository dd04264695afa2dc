//! The crate `noraft` 0.7 as a [`Protocol`]. The crate leaves timers, the bytes of commands and the
//! transfer of snapshots to its user. Reads follow the documentation of `Node::heartbeat`.

mod disk;

use disk::{Commands, Snapshot, Stored, Write};
use holm_sim::Random;
use holm_sim::protocol::{Output, Protocol, Setup};
use noraft::{
    Action, ClusterConfig, LogEntries, LogEntry, LogIndex, LogPosition, Message, Node, NodeId,
};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct NoRaft {
    node: Node,
    commands: Commands,
    snapshot: Option<Snapshot>,
    applied: LogIndex,
    /// The members that have confirmed this leadership since each open read began.
    reads: BTreeMap<u64, BTreeSet<NodeId>>,
    ticks_left: u64,
    setup: Setup,
    random: Random,
}

/// A message of the crate, with what its user must attach.
#[derive(Clone)]
pub(crate) struct Envelope {
    message: Message,
    commands: Commands,
    snapshot: Option<Snapshot>,
    /// The read that has caused this heartbeat, or the heartbeat to which this message responds.
    read: Option<u64>,
}

impl NoRaft {
    /// Executes the node's actions. Its messages carry the number `read`.
    fn act(&mut self, read: Option<u64>, out: &mut Output<Self>) {
        while let Some(action) = self.node.actions_mut().next() {
            match action {
                Action::SetElectionTimeout => self.reset_timer(),
                Action::SaveCurrentTerm => out.persist(Write::Term(self.node.current_term())),
                Action::SaveVotedFor => out.persist(Write::Vote(self.node.voted_for())),
                Action::AppendLogEntries(entries) => {
                    let commands = self.commands_of(&entries);
                    out.persist(Write::Append(entries, commands));
                }
                Action::BroadcastMessage(message) => {
                    for peer in self.node.peers() {
                        self.send(peer, message.clone(), read, out);
                    }
                }
                Action::SendMessage(to, message) => self.send(to, message, read, out),
                Action::InstallSnapshot(to) => self.send_snapshot(to, out),
            }
        }

        out.wait_for_disk();
        self.apply(out);
        self.finish_reads(out);
    }

    fn reset_timer(&mut self) {
        let Setup { heartbeat_ticks, election_ticks, election_ticks_max, .. } = self.setup;
        self.ticks_left = if self.node.role().is_leader() {
            heartbeat_ticks.into()
        } else {
            self.random.between(election_ticks.into(), election_ticks_max.into())
        };
    }

    fn commands_of(&self, entries: &LogEntries) -> Commands {
        let commands = entries.iter_with_positions().filter(|(_, it)| *it == LogEntry::Command);
        commands.map(|(position, _)| (position, self.commands[&position].clone())).collect()
    }

    fn send(&self, to: NodeId, mut message: Message, read: Option<u64>, out: &mut Output<Self>) {
        // The documentation of `Action::SendMessage` allows a sender to shorten an append.
        let mut commands = Commands::new();
        if let Message::AppendEntriesCall { entries, .. } = &mut message {
            entries.truncate(usize::try_from(self.setup.append_entries_max).expect("few entries"));
            commands = self.commands_of(entries);
        }

        let payload_bytes = commands.values().map(Vec::len).sum();
        out.wait_for_disk();
        out.send(to.get(), Envelope { message, commands, snapshot: None, read }, payload_bytes);
    }

    /// Sends the snapshot with a heartbeat, because its receiver must first learn the term.
    fn send_snapshot(&self, to: NodeId, out: &mut Output<Self>) {
        let message = Message::AppendEntriesCall {
            from: self.node.id(),
            term: self.node.current_term(),
            commit_index: self.node.commit_index(),
            entries: LogEntries::new(self.node.log().last_position()),
        };
        let snapshot = self.snapshot.clone().expect("the log is compacted");
        let payload_bytes = snapshot.data.len();

        let envelope =
            Envelope { message, commands: Commands::new(), snapshot: Some(snapshot), read: None };
        out.wait_for_disk();
        out.send(to.get(), envelope, payload_bytes);
    }

    /// Compacts the log up to a snapshot, and returns whether the node has accepted that.
    fn store_snapshot(&mut self, snapshot: &Snapshot, out: &mut Output<Self>) -> bool {
        if !self.node.handle_snapshot_installed(snapshot.last, self.node.config().clone()) {
            return false;
        }

        out.persist(Write::Snapshot(snapshot.clone()));
        self.snapshot = Some(snapshot.clone());
        self.applied = snapshot.last.index;
        true
    }

    fn apply(&mut self, out: &mut Output<Self>) {
        let entries = self.node.log().entries();
        while self.applied < self.node.commit_index() {
            self.applied = self.applied.next();
            let term = entries.get_term(self.applied).expect("a committed entry exists");
            if entries.get_entry(self.applied) == Some(LogEntry::Command) {
                out.commit(self.commands[&LogPosition::new(term, self.applied)].clone());
            }
        }
    }

    fn finish_reads(&mut self, out: &mut Output<Self>) {
        if !self.node.role().is_leader() {
            self.reads.clear();
            return;
        }

        // A leader knows what is committed only after a commit in its own term (thesis §6.4).
        if self.node.log().entries().get_term(self.applied) != Some(self.node.current_term()) {
            return;
        }

        let quorum = self.node.config().voters.len() / 2 + 1;
        for (number, _) in self.reads.extract_if(.., |_, members| members.len() >= quorum) {
            out.finish_read(number);
        }
    }
}

impl Protocol for NoRaft {
    const NAME: &'static str = "noraft 0.7";
    type Message = Envelope;
    type Write = Write;

    fn start(setup: &Setup, disk: &[Write], out: &mut Output<Self>) -> Self {
        let mut config = ClusterConfig::new();
        config.voters.extend((1..=setup.members).map(NodeId::new));
        let Stored { term, vote, log, commands, snapshot } = Stored::read(config, disk);
        if let Some(snapshot) = &snapshot {
            out.restore(snapshot.data.clone());
        }

        let mut member = Self {
            applied: log.snapshot_position().index,
            node: Node::restart(NodeId::new(setup.id), term, vote, log),
            commands,
            snapshot,
            reads: BTreeMap::new(),
            ticks_left: 0,
            setup: setup.clone(),
            random: Random::new(setup.seed, 0),
        };
        member.act(None, out);
        member
    }

    fn tick(&mut self, _: u64, out: &mut Output<Self>) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.ticks_left == 0 {
            self.expire_election_timer(out);
        }
    }

    fn receive(&mut self, _: u64, envelope: Envelope, out: &mut Output<Self>) {
        let Envelope { message, commands, snapshot, read } = envelope;
        self.commands.extend(commands);
        self.node.handle_message(&message).expect("no state is corrupt");

        // A follower returns the number of a read, and its leader counts that as a confirmation.
        if let Message::AppendEntriesReply { from, term, .. } = message {
            let members = read.and_then(|number| self.reads.get_mut(&number));
            if let Some(members) = members.filter(|_| term == self.node.current_term()) {
                members.insert(from);
            }
            self.act(None, out);
        } else {
            self.act(read, out);
        }

        if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.last.index > self.applied)
            && self.store_snapshot(&snapshot, out)
        {
            out.wait_for_disk();
            out.restore(snapshot.data);
        }
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        let position = self.node.propose_command();
        self.commands.insert(position, command);
        self.act(None, out);
    }

    fn start_read(&mut self, number: u64, _: u64, out: &mut Output<Self>) {
        self.reads.insert(number, BTreeSet::from([self.node.id()]));
        self.node.heartbeat();
        self.act(Some(number), out);
    }

    fn compact(&mut self, data: Vec<u8>, out: &mut Output<Self>) -> bool {
        let log = self.node.log();
        if self.applied == log.snapshot_position().index {
            return false;
        }

        let (last, _) = log.get_position_and_config(self.applied).expect("the entry exists");
        self.store_snapshot(&Snapshot { last, data }, out)
    }

    fn expire_election_timer(&mut self, out: &mut Output<Self>) -> bool {
        self.node.handle_election_timeout();
        self.act(None, out);
        true
    }

    fn leadership(&self) -> Option<u64> {
        self.node.role().is_leader().then(|| self.node.current_term().get())
    }

    fn trace_message(envelope: &Envelope) -> (&'static str, u64, String) {
        let id = |at: &LogPosition| format!("{}@{}", at.index.get(), at.term.get());
        let (kind, content) = match (&envelope.message, &envelope.snapshot) {
            (_, Some(snapshot)) => ("snapshot", format!("last={}", id(&snapshot.last))),
            (Message::RequestVoteCall { last_position, .. }, _) => {
                ("vote", format!("last={}", id(last_position)))
            }
            (Message::RequestVoteReply { vote_granted, .. }, _) => {
                ("voted", format!("granted={vote_granted}"))
            }
            (Message::AppendEntriesCall { entries, commit_index, .. }, _) => {
                let after = id(&entries.prev_position());
                let commit = commit_index.get();
                ("append", format!("after={after} entries={} commit={commit}", entries.len()))
            }
            (Message::AppendEntriesReply { last_position, .. }, _) => {
                ("appended", format!("last={}", id(last_position)))
            }
        };
        (kind, envelope.message.term().get(), content)
    }
}
