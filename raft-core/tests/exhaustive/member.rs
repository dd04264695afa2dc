//! One member of the model: a real core, its durable state, and its writes in flight. The member
//! executes the core's work immediately, except for syncs, which the model checker schedules.
//!
//! A cache of step results. A single member has far fewer states than the cluster, so the core runs
//! once for each pair of member state and step, and every further combination costs only a lookup.

use super::cluster::{Action, Bounds, Reports, position_of};
use super::fingerprint;
use crate::testing::node::{Control, Disk, Node};
use crate::testing::peers;
use bytes::Bytes;
use holm_raft_core::probe::View;
use holm_raft_core::{
    Ballot, Body, Boot, Config, Configuration, Entry, EntryId, EntryKind, HardState, Incarnation,
    Index, Input, MemberId, Message, NodeId, Persist, RequestNumber, Status, Term,
};
use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex};

/// The minimum election timeout in ticks, which exceeds the number of heartbeats in any
/// exploration.
pub(crate) const ELECTION_TICKS: u32 = 8;
/// A stall limit that no write reaches.
const STALLED_TICKS: u32 = 1_000_000;
/// The maximum number of ticks that a member needs to step down and start a pre-vote.
const TIMEOUT_TICKS_MAX: u32 = 5 * ELECTION_TICKS;
/// The maximum number of `Output` batches that one input may cause.
const BATCHES_MAX: u32 = 16;

/// Whether the model exchanges real pre-vote messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreVotes {
    /// Pre-vote requests and responses are exchanged, and a member in contact with a leader
    /// refuses.
    Exchanged,
    /// Pre-votes are assumed to succeed. Pre-vote affects only *when* an election starts, so the
    /// model lets an election start at any time: a member that times out has won its pre-vote, and
    /// a voter's leader stickiness has expired. This allows a superset of the real executions with
    /// fewer states.
    Assumed,
}

/// When writes become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Syncs {
    AtOnce,
    /// The model checker schedules each sync.
    Scheduled,
}

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) pre_votes: PreVotes,
    pub(crate) node: Node,
    pub(crate) status: Status,
    pub(crate) reports: Reports,
    /// The disk at the start of the exploration.
    backup: Arc<Disk>,
    /// 1 if a write has ever truncated the log, otherwise 0.
    pub(crate) truncations: u8,
    /// The fingerprint of all other fields.
    fingerprint: u64,
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.status)
    }
}

impl PartialEq for Member {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for Member {}

impl Hash for Member {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.fingerprint.hash(state);
    }
}

pub(crate) fn id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

pub(crate) fn id_at(position: usize) -> MemberId {
    id(position as u64 + 1)
}

fn config(me: MemberId, boot: Boot) -> Config {
    let mut config = Config::new(me, boot, me.node.0);
    config.election_ticks = ELECTION_TICKS;
    config.heartbeat_ticks = 1;
    // With such short ticks, no poll of a peer times out.
    config.tick_millis = 1;
    config.stalled_write_ticks = STALLED_TICKS;
    // One entry per append, so that the model can deliver any prefix of the entries.
    config.append_entries_max = 1;
    config.inflight_appends_max = 2;
    config.snapshot_chunk_bytes = 1;
    config
}

impl Member {
    /// Creates member `node` of a cluster. The log holds the initial `configuration`, followed by
    /// one entry for each of `terms`.
    pub(crate) fn new(
        node: u64,
        configuration: &Configuration,
        bounds: &Bounds,
        hard_state: HardState,
        terms: &[u64],
    ) -> Self {
        let first = Entry {
            id: EntryId::new(Term(1), Index(1)),
            time: holm_raft_core::LogTime(0),
            kind: EntryKind::Configuration,
            data: configuration.encode(),
        };
        let later = (2..).zip(terms).map(|(index, term)| Entry {
            id: EntryId::new(Term(*term), Index(index)),
            time: holm_raft_core::LogTime(0),
            kind: EntryKind::Noop,
            data: Bytes::new(),
        });
        let mut node = Node::new(id(node), config);
        node.durable.hard_state = hard_state;
        node.durable.entries = std::iter::once(first).chain(later).collect();
        node.restart();
        let status = node.raft.status();
        let Bounds { pre_votes, reports, .. } = *bounds;
        let backup = Arc::default();
        Self { pre_votes, node, status, reports, backup, truncations: 0, fingerprint: 0 }
    }

    /// Takes a snapshot of `chunks` chunks at `index`, and compacts the log.
    pub(crate) fn compact(&mut self, index: Index, chunks: usize) {
        let last = self.node.entry(index).expect("an entry of the log").clone();
        self.node.raft.step(Input::Committed(last.id));
        self.settle(Syncs::AtOnce);
        let input = self.node.save_snapshot(&last, (0..=u8::MAX).take(chunks).collect());
        self.node.raft.step(input);
        self.settle(Syncs::AtOnce);
    }

    /// Stores the oldest pending snapshot chunk, and returns the messages that the member sends.
    pub(crate) fn store_chunk(&mut self, syncs: Syncs) -> Vec<Message> {
        let input = self.node.store_chunks(1).expect("a chunk is pending");
        self.node.raft.step(input);
        self.settle(syncs)
    }

    /// Returns the fingerprint of this member's state.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Crashes and restarts the member. Only the first `surviving` writes in flight reach the disk.
    pub(crate) fn crash(&mut self, surviving: usize) {
        self.node.crash(surviving);
        self.node.restart();

        // A start may correct the stored history. That write is not the effect of a later step.
        let metadata = peers::poll(&mut self.node.raft.clone()).metadata;
        if metadata.is_some() {
            let sent = self.settle(Syncs::AtOnce);
            assert!(sent.is_empty(), "a start sends nothing");
        }
    }

    pub(crate) fn back_up(&mut self) {
        self.backup = Arc::new(self.node.durable.clone());
    }

    pub(crate) fn connect(&mut self, peer: usize) {
        if self.reports == Reports::Mocked {
            peers::connect(&mut self.node.raft, id_at(peer));
        } else {
            self.node.raft.step(Input::Connected(id_at(peer)));
        }
    }

    /// Returns the control messages that the member has sent since the last call.
    pub(crate) fn take_control(&mut self) -> Vec<Control> {
        let mut sent = std::mem::take(&mut self.node.control);
        if self.reports == Reports::Mocked {
            for control in &mut sent {
                control.data = peers::without_evidence(&control.data);
            }
        }
        sent
    }

    /// Whether this member has stopped because it has learned of its own rollback.
    pub(crate) fn has_stopped(&self) -> bool {
        self.node.raft.rollbacks().any(|(member, _)| member == self.node.me)
    }

    /// Delivers a message, and returns the messages that the member sends.
    pub(crate) fn receive(&mut self, message: &Message, syncs: Syncs) -> Vec<Message> {
        let is_later_vote_request = matches!(message.body, Body::Vote { .. })
            && message.term > self.status.term
            && matches!(self.status.role, "follower" | "leader");
        if self.pre_votes == PreVotes::Assumed && is_later_vote_request {
            self.tick_to_pre_candidate();
        }

        if self.reports == Reports::Mocked {
            peers::introduce_sender(&mut self.node.raft, message);
        }
        self.node.raft.step(Input::Message(message.clone()));
        self.settle(syncs)
    }

    /// Lets the election timer expire, and returns the messages that the member sends.
    pub(crate) fn expire_timer(&mut self, syncs: Syncs) -> Vec<Message> {
        self.tick_to_pre_candidate();
        match self.pre_votes {
            _ if self.node.raft.status().role == "follower" => self.settle(syncs),
            PreVotes::Exchanged => {
                let (me, last) = (self.status.me, self.status.last);
                let term = self.status.term.next();
                let body = Body::PreVote { last };
                let to_all =
                    self.others().map(|to| Message { from: me, to, term, body: body.clone() });
                let requests = to_all.collect::<Vec<_>>();
                self.settle(syncs).into_iter().chain(requests).collect()
            }
            PreVotes::Assumed => {
                let (to, term) = (self.status.me, self.status.term.next());
                for from in self.others().collect::<Vec<_>>() {
                    let body = Body::PreVoted(Ballot::Granted);
                    self.node.raft.step(Input::Message(Message { from, to, term, body }));
                }
                self.settle(syncs)
            }
        }
    }

    /// Ticks until this member has stepped down, if it was leader, and has become a pre-candidate.
    /// A witness only lets its timer expire, as does a member that the exchange of reports keeps
    /// from campaigning. Messages sent in the meantime are dropped.
    fn tick_to_pre_candidate(&mut self) {
        for _ in 0..TIMEOUT_TICKS_MAX {
            self.node.raft.step(Input::Tick { now: 0 });
            if self.node.raft.status().term > self.status.term {
                // The member's own pre-vote was a quorum, which only a core with a quorum bug
                // concludes.
                return;
            }
            if self.node.raft.status().role == "pre-candidate" {
                self.drop_messages();
                self.status = self.node.raft.status();
                return;
            }
        }

        let may_wait =
            self.is_witness() || self.has_stopped() || View(&self.node.raft).defers_to_peers();
        assert!(may_wait, "no timeout after {TIMEOUT_TICKS_MAX} ticks");
        self.drop_messages();
    }

    /// Discards the output of the preceding ticks.
    fn drop_messages(&mut self) {
        let output = peers::poll(&mut self.node.raft);
        let is_volatile = output.persist.is_none() && output.metadata.is_none();
        assert!(is_volatile, "time alone changes nothing durable");
    }

    pub(crate) fn is_witness(&self) -> bool {
        self.node.raft.configuration().is_witness(self.status.me)
    }

    /// Lets time pass on a leader whose heartbeats only the witness responds to.
    fn wait(&mut self, ticks: u32, syncs: Syncs) -> Vec<Message> {
        let from = self.node.raft.configuration().witness().expect("a cluster with a witness");
        let (to, term) = (self.status.me, self.status.term);
        for _ in 0..ticks {
            let body = Body::HeartbeatAck { round: 0 };
            self.node.raft.step(Input::Message(Message { from, to, term, body }));
            self.node.raft.step(Input::Tick { now: 0 });
        }
        self.settle(syncs)
    }

    fn others(&self) -> impl Iterator<Item = MemberId> + use<> {
        let me = self.status.me;
        let voters: Vec<_> =
            self.node.raft.configuration().voters().map(|voter| voter.id).collect();
        voters.into_iter().filter(move |id| *id != me)
    }

    pub(crate) fn propose(&mut self, syncs: Syncs) -> Vec<Message> {
        let data = Bytes::from_static(b"x");
        self.node.raft.step(Input::Propose { number: RequestNumber(1), data });
        self.settle(syncs)
    }

    /// A leader begins one round of heartbeats.
    pub(crate) fn heartbeat(&mut self) -> Vec<Message> {
        self.node.raft.step(Input::Tick { now: 0 });
        let batch = self.node.process_output();
        assert!(batch.output.persist.is_none(), "a heartbeat changes nothing durable");
        batch.sent
    }

    /// Makes the oldest write durable, and returns the messages that the member sends.
    pub(crate) fn sync(&mut self, syncs: Syncs) -> Vec<Message> {
        let mut messages = self.finish_sync();
        messages.extend(self.settle(syncs));
        messages
    }

    fn finish_sync(&mut self) -> Vec<Message> {
        let (messages, input) = self.node.complete_writes(1);
        self.node.raft.step(input.expect("a write is in flight"));
        messages
    }

    /// Like `process_output`, but drops a new leader's heartbeats, which its appends make
    /// redundant, and pre-vote requests, which `expire_timer` builds itself.
    fn settle(&mut self, syncs: Syncs) -> Vec<Message> {
        let mut messages = self.process_output(syncs);
        messages.retain(|it| !matches!(it.body, Body::Heartbeat { .. } | Body::PreVote { .. }));
        messages
    }

    /// Executes the core's work until none remains, and returns the messages to send.
    pub(crate) fn process_output(&mut self, syncs: Syncs) -> Vec<Message> {
        let mut messages = Vec::new();
        for _ in 0..BATCHES_MAX {
            // A write that holds only messages is durable as soon as the earlier writes are.
            let is_due = |write: &Persist| syncs == Syncs::AtOnce || has_only_messages(write);
            while self.node.pending_writes.front().is_some_and(is_due) {
                messages.extend(self.finish_sync());
            }
            if !self.node.raft.has_output() {
                return messages;
            }
            let batch = self.node.process_output();
            self.node.save_metadata();
            self.truncations |=
                u8::from(batch.output.persist.is_some_and(|it| it.truncate.is_some()));
            messages.extend(batch.sent);
        }
        panic!("not quiet after {BATCHES_MAX} turns");
    }

    pub(crate) fn refresh(&mut self) {
        self.status = self.node.raft.status();
        self.fingerprint = fingerprint::of_member(self);
    }
}

fn has_only_messages(persist: &Persist) -> bool {
    (persist.hard_state, persist.truncate, persist.compact) == (None, None, None)
        && persist.entries.is_empty()
}

/// A step that a member can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Step {
    /// The message with this fingerprint arrives.
    Receive(u64),
    Timeout,
    Propose,
    Heartbeat,
    /// This many ticks pass on a leader with a witness.
    Wait(u32),
    /// The oldest write in flight becomes durable.
    Sync,
    /// The oldest pending snapshot chunk is stored.
    Store,
    /// The member crashes, and this many of its writes in flight reach the disk.
    Crash(usize),
    /// The member restarts from its backup.
    Revert,
    /// The connection to the member at this position begins.
    Connect(usize),
    Disconnect(usize),
    /// The report with this fingerprint arrives from the member at this position.
    Report(usize, u64),
}

/// A message with its fingerprint.
pub(crate) type FingerprintedMessage = (u64, Arc<Message>);

/// A member's state after a step, the messages that it sends, and the deliveries of its reports.
pub(crate) type Outcome = (Arc<Member>, Arc<Vec<FingerprintedMessage>>, Vec<Action>);

#[derive(Debug, Default)]
pub(crate) struct StepCache {
    outcomes: Mutex<HashMap<(u64, Step, Syncs), Outcome>>,
    reports: Mutex<HashMap<u64, Bytes>>,
}

impl StepCache {
    pub(crate) fn outcome(
        &self,
        member: &Member,
        step: Step,
        message: Option<&Message>,
        syncs: Syncs,
    ) -> Outcome {
        let key = (member.fingerprint(), step, syncs);
        if let Some(cached) = self.outcomes.lock().expect("no panic before").get(&key) {
            return cached.clone();
        }
        let mut member = member.clone();
        let sent = match step {
            Step::Receive(_) => member.receive(message.expect("a message to receive"), syncs),
            Step::Timeout => member.expire_timer(syncs),
            Step::Propose => member.propose(syncs),
            Step::Heartbeat => member.heartbeat(),
            Step::Wait(ticks) => member.wait(ticks, syncs),
            Step::Store => member.store_chunk(syncs),
            Step::Sync => member.sync(syncs),
            Step::Crash(surviving) => {
                member.crash(surviving);
                Vec::new()
            }
            Step::Revert => {
                member.node.durable = (*member.backup).clone();
                member.crash(0);
                Vec::new()
            }
            Step::Connect(peer) => {
                member.connect(peer);
                member.settle(syncs)
            }
            Step::Disconnect(peer) => {
                member.node.raft.step(Input::Disconnected(id_at(peer)));
                member.settle(syncs)
            }
            Step::Report(from, fingerprint) => {
                let data = self.reports.lock().expect("no panic before")[&fingerprint].clone();
                member.node.raft.step(Input::Control { from: id_at(from), data });
                member.settle(syncs)
            }
        };

        // Mock peers have already responded.
        if member.reports == Reports::Mocked {
            member.node.control.clear();
        }
        let reports = member.take_control().into_iter().map(|Control { from, to, data }| {
            let fingerprint = fingerprint::of_message(&data);
            self.reports.lock().expect("no panic before").insert(fingerprint, data);
            (position_of(to.node), Step::Report(position_of(from.node), fingerprint))
        });
        let reports = reports.collect();
        member.refresh();
        let fingerprinted = |message| (fingerprint::of_message(&message), Arc::new(message));
        let outcome =
            (Arc::new(member), Arc::new(sent.into_iter().map(fingerprinted).collect()), reports);
        self.outcomes.lock().expect("no panic before").insert(key, outcome.clone());
        outcome
    }

    /// Returns the number of steps that a core has actually executed.
    pub(crate) fn count(&self) -> usize {
        self.outcomes.lock().expect("no panic before").len()
    }
}
