//! The crate `omnipaxos` 0.2 as a [`Protocol`]. The crate expects each storage call to be durable
//! on return, so all its messages and commits wait for the disk. It has no linearizable reads.

mod journal;

use holm_sim::protocol::{Output, Protocol, Setup};
use journal::{Call, Journal};
use omnipaxos::messages::Message;
use omnipaxos::messages::sequence_paxos::PaxosMsg;
use omnipaxos::storage::{Entry, Snapshot};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::rc::Rc;

/// A node. With `SNAPSHOTS`, the crate also uses snapshots whenever it synchronizes two logs, so
/// experiments run without them.
pub(crate) struct Omni<const SNAPSHOTS: bool = false> {
    node: OmniPaxos<Command<SNAPSHOTS>, Journal<Command<SNAPSHOTS>>>,
    calls: Rc<RefCell<Vec<Call<Command<SNAPSHOTS>>>>>,
    applied: usize,
    connected: Vec<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Command<const SNAPSHOTS: bool>(Vec<u8>);

impl<const SNAPSHOTS: bool> Entry for Command<SNAPSHOTS> {
    type Snapshot = History;
}

/// A snapshot that keeps all its commands. The crate builds and merges snapshots by itself, so it
/// can't carry the simulator's. Committing these commands lets the checkers see its result.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct History(Vec<Vec<u8>>);

impl<const SNAPSHOTS: bool> Snapshot<Command<SNAPSHOTS>> for History {
    fn create(entries: &[Command<SNAPSHOTS>]) -> Self {
        Self(entries.iter().map(|command| command.0.clone()).collect())
    }

    fn merge(&mut self, delta: Self) {
        self.0.extend(delta.0);
    }

    fn use_snapshots() -> bool {
        SNAPSHOTS
    }
}

impl<const SNAPSHOTS: bool> Omni<SNAPSHOTS> {
    /// Passes the node's storage writes, messages and newly decided commands to the simulator.
    fn flush(&mut self, out: &mut Output<Self>) {
        let mut messages = Vec::new();
        self.node.take_outgoing_messages(&mut messages);

        // The crate expects each storage call to be durable on return, so all else must wait.
        if !self.calls.borrow().is_empty() {
            out.persist(self.calls.take());
        }
        out.wait_for_disk();

        for message in messages {
            let commands = match &message {
                Message::SequencePaxos(paxos) => match &paxos.msg {
                    PaxosMsg::AcceptDecide(accept) => &accept.entries[..],
                    PaxosMsg::AcceptSync(sync) => &sync.log_sync.suffix,
                    _ => &[],
                },
                Message::BLE(_) => &[],
            };
            let payload_bytes = commands.iter().map(|command| command.0.len()).sum();
            out.send(message.get_receiver(), message, payload_bytes);
        }

        for entry in self.node.read_decided_suffix(self.applied).unwrap_or_default() {
            let commands = match entry {
                LogEntry::Decided(Command(command)) => vec![command],
                LogEntry::Snapshotted(mut entry) => {
                    let commands = &mut entry.snapshot.0;
                    let count = commands.len();
                    let covered = entry.trimmed_idx;
                    assert!(count == covered, "a snapshot of {covered} entries has {count}");
                    commands.split_off(self.applied)
                }
                _ => panic!("the decided log has the entry {entry:?}"),
            };

            self.applied += commands.len();
            for command in commands {
                out.commit(command);
            }
        }
    }
}

impl<const SNAPSHOTS: bool> Protocol for Omni<SNAPSHOTS> {
    const NAME: &'static str =
        if SNAPSHOTS { "omnipaxos 0.2 with snapshots" } else { "omnipaxos 0.2" };
    /// The crate numbers its messages within what it takes for a TCP session.
    const NEEDS_ORDERED_LINKS: bool = true;
    type Message = Message<Command<SNAPSHOTS>>;
    type Write = Vec<Call<Command<SNAPSHOTS>>>;

    fn start(setup: &Setup, disk: &[Self::Write], _: &mut Output<Self>) -> Self {
        // Repeating the recorded storage calls restores the state from before a restart.
        let mut memory = MemoryStorage::default();
        for call in disk.iter().flatten() {
            call(&mut memory).expect("memory does not fail");
        }

        let nodes = (1..=setup.members).collect();
        let ticks = setup.election_ticks.into();
        let cluster = ClusterConfig { configuration_id: 1, nodes, flexible_quorum: None };
        let server = ServerConfig {
            pid: setup.id,
            election_tick_timeout: ticks,
            resend_message_tick_timeout: ticks,
            // The default reserves megabytes at each start.
            buffer_size: 64,
            ..ServerConfig::default()
        };

        let calls = Rc::default();
        let node = cluster.build_for_server(server, Journal { memory, calls: Rc::clone(&calls) });
        Self { node: node.expect("the settings are valid"), calls, applied: 0, connected: vec![] }
    }

    fn tick(&mut self, _: u64, out: &mut Output<Self>) {
        self.node.tick();
        self.flush(out);
    }

    fn receive(&mut self, _: u64, message: Self::Message, out: &mut Output<Self>) {
        self.node.handle_incoming(message);
        self.flush(out);
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        self.node.append(Command(command)).expect("the configuration never ends");
        self.flush(out);
    }

    fn compact(&mut self, _: Vec<u8>, out: &mut Output<Self>) -> bool {
        if !SNAPSHOTS || self.applied == self.node.get_compacted_idx() {
            return false;
        }

        let is_local = true;
        self.node.snapshot(Some(self.applied), is_local).expect("the entries are decided");
        self.flush(out);
        true
    }

    /// Uses `try_become_leader`, which bypasses the crate's election.
    fn expire_election_timer(&mut self, out: &mut Output<Self>) -> bool {
        self.node.try_become_leader();
        self.flush(out);
        true
    }

    /// Tells the node of each peer that was not connected before.
    fn connected(&mut self, peers: &[(u64, u64)]) {
        let current = peers.iter().map(|(peer, _)| *peer).collect();
        let earlier = std::mem::replace(&mut self.connected, current);
        for (peer, _) in peers.iter().filter(|(peer, _)| !earlier.contains(peer)) {
            self.node.reconnected(*peer);
        }
    }

    /// Ballots are ordered by their number, and then by their member, of which there are at most
    /// 64.
    fn leadership(&self) -> Option<u64> {
        const MEMBER_ID_BOUND: u64 = 100;
        let ballot = self.node.get_promise();
        let own_id = self.node.get_pid();

        // `true` means that the member is in the accept phase, so its election is complete.
        let is_leader = self.node.get_current_leader() == Some((own_id, true));
        is_leader.then(|| u64::from(ballot.n) * MEMBER_ID_BOUND + own_id)
    }

    fn trace_message(message: &Self::Message) -> (&'static str, u64, String) {
        match message {
            Message::SequencePaxos(paxos) => ("paxos", 0, format!("{:?}", paxos.msg)),
            Message::BLE(election) => ("heartbeat", 0, format!("{:?}", election.msg)),
        }
    }
}
