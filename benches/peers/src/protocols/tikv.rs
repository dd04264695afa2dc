//! The crate `raft` 0.7 as a [`Protocol`], with asynchronous writes as its documentation describes.

mod store;

use holm_sim::Random;
use holm_sim::protocol::{Output, Protocol, Setup};
use raft::eraftpb::{Message, MessageType, Snapshot};
use raft::{Config, RawNode, ReadState, Ready, SnapshotStatus, StateRole, Storage};
use std::collections::VecDeque;
use store::{Store, Write};

const APPEND_BYTES_MAX: u64 = 1 << 20;

/// A node and its application. A test breaks it with `WAITS_FOR_DISK = false`.
pub(crate) struct TikvRaft<const WAITS_FOR_DISK: bool = true> {
    node: RawNode<Store>,
    /// The outstanding writes, each with the number of its `Ready`. A compaction has none.
    writes: VecDeque<Option<u64>>,
    applied: u64,
    /// The confirmed reads that wait until their index is applied.
    reads: Vec<ReadState>,
    random: Random,
    election_ticks: usize,
    spread_ticks: usize,
    timeout_ticks: usize,
}

impl<const WAITS_FOR_DISK: bool> TikvRaft<WAITS_FOR_DISK> {
    /// Processes the node's `Ready`, if it has one.
    fn process_ready(&mut self, out: &mut Output<Self>) {
        let mut after_write = Vec::new();
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            let mut snapshot_receivers = Vec::new();
            for message in ready.take_messages() {
                if message.msg_type == MessageType::MsgSnapshot {
                    snapshot_receivers.push(message.to);
                }
                send(message, out);
            }

            self.apply(&mut ready, out);
            self.write(&mut ready, out);
            after_write.extend(ready.take_persisted_messages());
            self.node.advance_append_async(ready);
            self.report_applied();

            // Without a report, a leader would wait forever for the response to a lost snapshot.
            for receiver in snapshot_receivers {
                self.node.report_snapshot(receiver, SnapshotStatus::Finish);
            }
        }

        if WAITS_FOR_DISK {
            out.wait_for_disk();
        }
        for message in after_write {
            send(message, out);
        }
    }

    /// Applies a `Ready`'s snapshot and committed entries, and finishes the reads that they cover.
    fn apply(&mut self, ready: &mut Ready, out: &mut Output<Self>) {
        if !ready.snapshot().is_empty() {
            self.applied = ready.snapshot().get_metadata().index;
            out.restore(ready.snapshot().data.to_vec());
        }

        for entry in ready.take_committed_entries() {
            self.applied = entry.index;

            // The entry of a new leader is empty.
            if !entry.data.is_empty() {
                out.commit(entry.data.to_vec());
            }
        }

        self.reads.extend(ready.take_read_states());
        for read in self.reads.extract_if(.., |read| read.index <= self.applied) {
            let number = read.request_ctx.try_into().expect("the context is a read's number");
            out.finish_read(u64::from_le_bytes(number));
        }
    }

    /// Starts to write the durable part of a `Ready`, if it has one.
    fn write(&mut self, ready: &mut Ready, out: &mut Output<Self>) {
        let snapshot = Some(ready.snapshot()).filter(|snapshot| !snapshot.is_empty()).cloned();
        let entries = ready.take_entries();
        let hard_state = ready.hs().cloned();
        if snapshot.is_none() && entries.is_empty() && hard_state.is_none() {
            return;
        }

        let write = Write::Ready { snapshot, entries, hard_state };
        self.node.mut_store().apply(&write);
        self.writes.push_back(Some(ready.number()));
        out.persist(write);
    }

    fn report_applied(&mut self) {
        if !self.is_installing_snapshot() {
            self.node.advance_apply_to(self.applied);
        }
    }

    /// Returns whether a leader's snapshot is not durable yet. Until it is, the node must neither
    /// learn that the snapshot is applied, nor campaign, which reads all unapplied entries.
    fn is_installing_snapshot(&self) -> bool {
        self.applied > self.node.raft.raft_log.persisted
    }
}

fn send(message: Message, out: &mut Output<impl Protocol<Message = Message>>) {
    let entry_bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
    let payload_bytes = entry_bytes + message.get_snapshot().data.len();
    out.send(message.to, message, payload_bytes);
}

impl<const WAITS_FOR_DISK: bool> Protocol for TikvRaft<WAITS_FOR_DISK> {
    const NAME: &'static str = "raft 0.7";
    type Message = Message;
    type Write = Write;

    fn start(setup: &Setup, disk: &[Write], out: &mut Output<Self>) -> Self {
        let mut store = Store::new((1..=setup.members).collect());
        for write in disk {
            store.apply(write);
        }

        let applied = store.snapshot.get_metadata().index;
        if applied > 0 {
            out.restore(store.snapshot.data.to_vec());
        }

        let election_ticks = setup.election_ticks as usize;
        let spread_ticks = (setup.election_ticks_max as usize - election_ticks).max(1);
        let config = Config {
            id: setup.id,
            election_tick: election_ticks,
            heartbeat_tick: setup.heartbeat_ticks as usize,
            max_inflight_msgs: 64,
            // The crate limits only bytes, and always sends at least one entry.
            max_size_per_msg: if setup.append_entries_max == 1 { 0 } else { APPEND_BYTES_MAX },
            applied,
            check_quorum: setup.check_quorum,
            max_election_tick: election_ticks + spread_ticks,
            pre_vote: setup.pre_vote,
            ..Config::default()
        };

        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, store, &logger).expect("the settings are valid");
        let random = Random::new(setup.seed, 0);
        Self {
            node,
            writes: VecDeque::new(),
            applied,
            reads: Vec::new(),
            random,
            election_ticks,
            spread_ticks,
            timeout_ticks: election_ticks,
        }
    }

    fn tick(&mut self, _: u64, out: &mut Output<Self>) {
        if self.is_installing_snapshot() {
            return;
        }

        // The crate draws its timeouts from the thread's generator, which no seed controls.
        if self.node.raft.election_elapsed == 0 {
            let extra = self.random.below(self.spread_ticks as u64);
            self.timeout_ticks = self.election_ticks + usize::try_from(extra).expect("few ticks");
        }
        self.node.raft.set_randomized_election_timeout(self.timeout_ticks);

        self.node.tick();
        self.process_ready(out);
    }

    fn receive(&mut self, _: u64, message: Message, out: &mut Output<Self>) {
        self.node.step(message).expect("the sender is a member");
        self.process_ready(out);
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        // A leader may drop a proposal.
        let _ = self.node.propose(Vec::new(), command);
        self.process_ready(out);
    }

    fn start_read(&mut self, number: u64, _: u64, out: &mut Output<Self>) {
        self.node.read_index(number.to_le_bytes().to_vec());
        self.process_ready(out);
    }

    fn compact(&mut self, data: Vec<u8>, out: &mut Output<Self>) -> bool {
        let store = self.node.mut_store();
        if self.applied == store.snapshot.get_metadata().index {
            return false;
        }

        let mut snapshot = Snapshot { data: data.into(), ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied;
        metadata.term = store.term(self.applied).expect("the entry exists");
        metadata.set_conf_state(store.initial_state().expect("memory does not fail").conf_state);

        let write = Write::Compaction(snapshot);
        store.apply(&write);
        self.writes.push_back(None);
        out.persist(write);
        true
    }

    fn expire_election_timer(&mut self, out: &mut Output<Self>) -> bool {
        if self.is_installing_snapshot() {
            return false;
        }

        self.node.campaign().expect("a voter may campaign");
        self.process_ready(out);
        true
    }

    fn persisted(&mut self, out: &mut Output<Self>) {
        if let Some(number) = self.writes.pop_front().expect("a write is outstanding") {
            self.node.on_persist_ready(number);
            self.report_applied();
            self.process_ready(out);
        }
    }

    fn leadership(&self) -> Option<u64> {
        (self.node.raft.state == StateRole::Leader).then_some(self.node.raft.term)
    }

    fn trace_message(message: &Message) -> (&'static str, u64, String) {
        let Message { msg_type, index, commit, reject, .. } = message;
        let entries = message.entries.len();
        let content =
            format!("{msg_type:?} index={index} entries={entries} commit={commit} reject={reject}");
        ("message", message.term, content)
    }
}
