//! The crate `raft-io` 1.0 as a [`Protocol`]. The crate expects a sync of its log to block, so all
//! its actions wait for the disk. It always uses pre-vote, and never check-quorum.

mod log;

use holm_sim::protocol::{Output, Protocol, Setup};
use log::{Journal, Write};
use raft_io::{Action, Event, MemoryLog, Message, RaftConfig, RaftLog, RaftNode};
use std::cell::RefCell;
use std::rc::Rc;

/// A node. With `WATCHES_COMMIT`, the adapter asserts that the commit index never decreases, which
/// no checker can see from outside.
pub(crate) struct RaftIo<const WATCHES_COMMIT: bool = false> {
    node: RaftNode<Journal>,
    writes: Rc<RefCell<Vec<Write>>>,
    election_ticks_max: u32,
}

impl<const WATCHES_COMMIT: bool> RaftIo<WATCHES_COMMIT> {
    /// Passes an event to the node, and its writes and actions to the simulator. Returns whether
    /// there was an action.
    fn step(&mut self, event: Event, out: &mut Output<Self>) -> bool {
        let commit_before = self.node.commit_index();
        let actions = self.node.step(event).expect("the node accepts the event");

        if WATCHES_COMMIT {
            let commit = self.node.commit_index();
            assert!(
                commit >= commit_before,
                "the commit index decreases from {commit_before} to {commit}"
            );
        }

        for write in self.writes.take() {
            out.persist(write);
        }
        out.wait_for_disk();

        let has_acted = !actions.is_empty();
        for action in actions {
            match action {
                Action::Send { to, message } => {
                    let payload_bytes = payload_bytes(&message);
                    out.send(to, message, payload_bytes);
                }
                Action::Apply { command, .. } => out.commit(command),
                Action::RestoreSnapshot { data, .. } => out.restore(data),
                Action::ReadReady { id, .. } => out.finish_read(id),
                _ => {}
            }
        }
        has_acted
    }
}

fn payload_bytes(message: &Message) -> usize {
    match message {
        Message::AppendEntries(append) => append.entries.iter().map(|it| it.command.len()).sum(),
        Message::InstallSnapshot(install) => install.snapshot.data.len(),
        _ => 0,
    }
}

impl<const WATCHES_COMMIT: bool> Protocol for RaftIo<WATCHES_COMMIT> {
    const NAME: &'static str =
        if WATCHES_COMMIT { "raft-io 1.0 with its commit index" } else { "raft-io 1.0" };
    type Message = Message;
    type Write = Write;

    fn start(setup: &Setup, disk: &[Write], out: &mut Output<Self>) -> Self {
        let mut memory = MemoryLog::new();
        for write in disk {
            write.apply(&mut memory).expect("the write has succeeded before");
        }

        // The node resumes after its snapshot, which the application must restore.
        if let Some(snapshot) = memory.snapshot() {
            out.restore(snapshot.data);
        }

        let peers = (1..=setup.members).filter(|id| *id != setup.id);
        let config = RaftConfig::new(setup.id, peers)
            .with_election_timeout(setup.election_ticks, setup.election_ticks_max)
            .with_heartbeat_interval(setup.heartbeat_ticks)
            .with_max_batch(usize::try_from(setup.append_entries_max).expect("few entries"))
            .with_seed(setup.seed);

        let writes = Rc::default();
        let node = RaftNode::with_log(config, Journal { memory, writes: Rc::clone(&writes) });
        Self { node, writes, election_ticks_max: setup.election_ticks_max }
    }

    fn tick(&mut self, _: u64, out: &mut Output<Self>) {
        self.step(Event::Tick, out);
    }

    fn receive(&mut self, _: u64, message: Message, out: &mut Output<Self>) {
        self.step(Event::Message(message), out);
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        self.step(Event::Propose(command), out);
    }

    fn start_read(&mut self, id: u64, _: u64, out: &mut Output<Self>) {
        self.step(Event::Read { id }, out);
    }

    fn compact(&mut self, data: Vec<u8>, out: &mut Output<Self>) -> bool {
        let index_before = self.node.log().snapshot_index();
        self.step(Event::Snapshot { index: self.node.last_applied(), data }, out);
        self.node.log().snapshot_index() > index_before
    }

    /// The crate has no call that starts a campaign, so its clock runs ahead until one begins.
    fn expire_election_timer(&mut self, out: &mut Output<Self>) -> bool {
        (0..=self.election_ticks_max).any(|_| self.step(Event::Tick, out))
    }

    fn leadership(&self) -> Option<u64> {
        self.node.is_leader().then(|| self.node.term())
    }

    fn trace_message(message: &Message) -> (&'static str, u64, String) {
        let (kind, content) = match message {
            Message::PreVote(_) => ("pre-vote", String::new()),
            Message::PreVoteReply(it) => ("pre-voted", format!("granted={}", it.vote_granted)),
            Message::RequestVote(_) => ("vote", String::new()),
            Message::RequestVoteReply(it) => ("voted", format!("granted={}", it.vote_granted)),
            Message::AppendEntries(it) => {
                let entries = it.entries.len();
                let commit = it.leader_commit;
                ("append", format!("after={} entries={entries} commit={commit}", it.prev_log_index))
            }
            Message::AppendEntriesReply(it) if it.success => {
                ("appended", format!("matched={}", it.match_index))
            }
            Message::AppendEntriesReply(_) => ("rejected", String::new()),
            Message::InstallSnapshot(it) => ("snapshot", format!("last={}", it.snapshot.index)),
            Message::InstallSnapshotReply(it) => ("installed", format!("last={}", it.last_index)),
            Message::ReadProbe(it) => ("read-probe", format!("round={}", it.seq)),
            Message::ReadProbeReply(it) => ("read-reply", format!("round={}", it.seq)),
            _ => ("message", String::new()),
        };
        (kind, message.term(), content)
    }
}
