//! The crate `omnipaxos` 0.2 as a [`Protocol`]. The crate expects each storage call to be durable
//! on return, so all its messages and commits wait for the disk.

use holm_sim::protocol::{Output, Protocol, Setup};
use omnipaxos::ballot_leader_election::Ballot;
use omnipaxos::messages::Message;
use omnipaxos::messages::sequence_paxos::PaxosMsg;
use omnipaxos::storage::{Entry, NoSnapshot, StopSign, Storage, StorageOp, StorageResult};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;
use std::cell::RefCell;
use std::rc::Rc;

#[derive(Clone, Debug)]
pub(crate) struct Command(Vec<u8>);

impl Entry for Command {
    type Snapshot = NoSnapshot;
}

/// A storage call that a restart can repeat.
type Call = Box<dyn Fn(&mut MemoryStorage<Command>) -> StorageResult<()>>;

/// A storage that also records its writes.
struct Journal {
    memory: MemoryStorage<Command>,
    calls: Rc<RefCell<Vec<Call>>>,
}

/// Implements the reads and the simple writes of `Storage` by delegation.
macro_rules! delegate {
    (
        reads { $($read:ident($($key:ident),*) -> $value:ty;)* }
        writes { $($write:ident($($name:ident: $type:ty),*);)* }
    ) => {
        $(fn $read(&self, $($key: usize),*) -> StorageResult<$value> {
            self.memory.$read($($key),*)
        })*
        $(fn $write(&mut self, $($name: $type),*) -> StorageResult<()> {
            let call: Call = Box::new(move |memory| memory.$write($($name.clone()),*));
            call(&mut self.memory)?;
            self.calls.borrow_mut().push(call);
            Ok(())
        })*
    };
}

impl Storage<Command> for Journal {
    delegate! {
        reads {
            get_decided_idx() -> usize; get_log_len() -> usize; get_compacted_idx() -> usize;
            get_entries(from, to) -> Vec<Command>; get_suffix(from) -> Vec<Command>;
            get_accepted_round() -> Option<Ballot>; get_promise() -> Option<Ballot>;
            get_stopsign() -> Option<StopSign>; get_snapshot() -> Option<NoSnapshot>;
        }
        writes {
            append_entry(entry: Command); append_entries(entries: Vec<Command>);
            append_on_prefix(from: usize, entries: Vec<Command>); set_decided_idx(index: usize);
            set_promise(ballot: Ballot); set_accepted_round(ballot: Ballot); trim(index: usize);
            set_compacted_idx(index: usize); set_stopsign(sign: Option<StopSign>);
            set_snapshot(snapshot: Option<NoSnapshot>);
        }
    }

    /// All calls of one step form one write, so these operations are atomic too.
    fn write_atomically(&mut self, operations: Vec<StorageOp<Command>>) -> StorageResult<()> {
        for operation in operations {
            match operation {
                StorageOp::AppendEntry(entry) => self.append_entry(entry),
                StorageOp::AppendEntries(entries) => self.append_entries(entries),
                StorageOp::AppendOnPrefix(from, entries) => self.append_on_prefix(from, entries),
                StorageOp::SetPromise(ballot) => self.set_promise(ballot),
                StorageOp::SetDecidedIndex(index) => self.set_decided_idx(index),
                StorageOp::SetAcceptedRound(ballot) => self.set_accepted_round(ballot),
                StorageOp::SetCompactedIdx(index) => self.set_compacted_idx(index),
                StorageOp::Trim(index) => self.trim(index),
                StorageOp::SetStopsign(sign) => self.set_stopsign(sign),
                StorageOp::SetSnapshot(snapshot) => self.set_snapshot(snapshot),
            }?;
        }
        Ok(())
    }
}

pub(crate) struct Omni {
    node: OmniPaxos<Command, Journal>,
    calls: Rc<RefCell<Vec<Call>>>,
    applied: usize,
    connected: Vec<u64>,
}

impl Omni {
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
            let LogEntry::Decided(Command(command)) = entry else { panic!("{entry:?}") };
            self.applied += 1;
            out.commit(command);
        }
    }
}

impl Protocol for Omni {
    const NAME: &'static str = "omnipaxos 0.2";
    type Message = Message<Command>;
    type Write = Vec<Call>;

    fn start(setup: &Setup, disk: &[Vec<Call>], _: &mut Output<Self>) -> Self {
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

    fn receive(&mut self, _: u64, message: Message<Command>, out: &mut Output<Self>) {
        self.node.handle_incoming(message);
        self.flush(out);
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        self.node.append(Command(command)).expect("the configuration never ends");
        self.flush(out);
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
}
