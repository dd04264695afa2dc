//! One member of the model: a real core, its durable state, and its writes in flight. The member
//! executes the core's work immediately, except for syncs, which the model checker schedules.
//!
//! A cache of step results. A single member has far fewer states than the cluster, so the core runs
//! once for each pair of member state and step, and every further combination costs only a lookup.

use super::fingerprint;
use super::node::Node;
use holm_raft_core::{
    Ballot, Body, Boot, Config, Configuration, Entry, EntryId, EntryKind, Event, HardState,
    Incarnation, Index, MemberId, Message, NodeId, Persist, Ready, RequestNumber, Status, Term,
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
/// The maximum number of `Ready` batches that one event may cause.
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

fn config(me: MemberId, boot: Boot) -> Config {
    let mut config = Config::new(me, boot, me.node.0);
    config.election_ticks = ELECTION_TICKS;
    config.heartbeat_ticks = 1;
    config.stalled_write_ticks = STALLED_TICKS;
    // One entry per append, so that the model can deliver any prefix of the entries.
    config.append_entries_max = 1;
    config.inflight_appends_max = 2;
    config
}

impl Member {
    /// Creates member `node` of a cluster. The log holds the initial `configuration`, followed by
    /// one entry for each of `terms`.
    pub(crate) fn new(
        node: u64,
        configuration: &Configuration,
        pre_votes: PreVotes,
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
            data: bytes::Bytes::new(),
        });
        let mut node = Node::new(id(node), config);
        node.durable.hard_state = hard_state;
        node.durable.entries = std::iter::once(first).chain(later).collect();
        node.restart();
        let status = node.raft.status();
        let mut member = Self { pre_votes, node, status, truncations: 0, fingerprint: 0 };
        member.refresh();
        member
    }

    /// Returns the fingerprint of this member's state.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Crashes and restarts the member. Only the first `surviving` writes in flight reach the disk.
    pub(crate) fn crash(&mut self, surviving: usize) {
        self.node.crash(surviving);
        self.node.restart();
    }

    /// Delivers a message, and returns the messages that the member sends.
    pub(crate) fn receive(&mut self, message: &Message, syncs: Syncs) -> Vec<Message> {
        let is_later_vote_request = matches!(message.body, Body::Vote { .. })
            && message.term > self.status.term
            && matches!(self.status.role, "follower" | "leader");
        if self.pre_votes == PreVotes::Assumed && is_later_vote_request {
            self.tick_to_pre_candidate();
        }
        self.node.raft.handle(Event::Message(message.clone()));
        self.settle(syncs)
    }

    /// Lets the election timer expire, and returns the messages that the member sends.
    pub(crate) fn expire_timer(&mut self, syncs: Syncs) -> Vec<Message> {
        self.tick_to_pre_candidate();
        match self.pre_votes {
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
                    self.node.raft.handle(Event::Message(Message { from, to, term, body }));
                }
                self.settle(syncs)
            }
        }
    }

    /// Ticks until this member has stepped down, if it was leader, and has become a pre-candidate.
    /// A witness only lets its timer expire. Messages sent in the meantime are dropped.
    fn tick_to_pre_candidate(&mut self) {
        for _ in 0..TIMEOUT_TICKS_MAX {
            self.node.raft.handle(Event::Tick { now: 0 });
            if self.node.raft.status().term > self.status.term {
                // The member's own pre-vote was a quorum, which only a core with a quorum bug
                // concludes.
                return;
            }
            if self.node.raft.status().role == "pre-candidate" {
                let Ready { persist, .. } = self.node.raft.ready();
                assert!(persist.is_none(), "time alone changes nothing durable");
                self.status = self.node.raft.status();
                return;
            }
        }
        assert!(self.is_witness(), "no timeout after {TIMEOUT_TICKS_MAX} ticks");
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
            self.node.raft.handle(Event::Message(Message { from, to, term, body }));
            self.node.raft.handle(Event::Tick { now: 0 });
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
        let data = bytes::Bytes::from_static(b"x");
        self.node.raft.handle(Event::Propose { number: RequestNumber(1), data });
        self.settle(syncs)
    }

    /// A leader begins one round of heartbeats.
    pub(crate) fn heartbeat(&mut self) -> Vec<Message> {
        self.node.raft.handle(Event::Tick { now: 0 });
        let batch = self.node.process_ready();
        assert!(batch.ready.persist.is_none(), "a heartbeat changes nothing durable");
        batch.sent
    }

    /// Makes the oldest write durable, and returns the messages that the member sends.
    pub(crate) fn sync(&mut self, syncs: Syncs) -> Vec<Message> {
        let mut messages = self.finish_sync();
        messages.extend(self.settle(syncs));
        messages
    }

    fn finish_sync(&mut self) -> Vec<Message> {
        let (messages, event) = self.node.complete_writes(1);
        self.node.raft.handle(event.expect("a write is in flight"));
        messages
    }

    /// Like `process_ready`, but drops a new leader's heartbeats, which its appends make redundant,
    /// and pre-vote requests, which `expire_timer` builds itself.
    fn settle(&mut self, syncs: Syncs) -> Vec<Message> {
        let mut messages = self.process_ready(syncs);
        messages.retain(|it| !matches!(it.body, Body::Heartbeat { .. } | Body::PreVote { .. }));
        messages
    }

    /// Executes the core's work until none remains, and returns the messages to send.
    pub(crate) fn process_ready(&mut self, syncs: Syncs) -> Vec<Message> {
        let mut messages = Vec::new();
        for _ in 0..BATCHES_MAX {
            // A write that holds only messages is durable as soon as the earlier writes are.
            let is_due = |write: &Persist| syncs == Syncs::AtOnce || has_only_messages(write);
            while self.node.pending_writes.front().is_some_and(is_due) {
                messages.extend(self.finish_sync());
            }
            if !self.node.raft.has_ready() {
                return messages;
            }
            let batch = self.node.process_ready();
            self.truncations |=
                u8::from(batch.ready.persist.is_some_and(|it| it.truncate.is_some()));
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
    persist.hard_state.is_none() && persist.truncate.is_none() && persist.entries.is_empty()
}

/// A step that a member can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
    /// The member crashes, and this many of its writes in flight reach the disk.
    Crash(usize),
}

/// A message with its fingerprint.
pub(crate) type FingerprintedMessage = (u64, Arc<Message>);

/// A member's state after a step, and the messages that the member sends.
pub(crate) type Outcome = (Arc<Member>, Arc<Vec<FingerprintedMessage>>);

#[derive(Debug, Default)]
pub(crate) struct StepCache {
    outcomes: Mutex<HashMap<(u64, Step, Syncs), Outcome>>,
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
            Step::Sync => member.sync(syncs),
            Step::Crash(surviving) => {
                member.crash(surviving);
                Vec::new()
            }
        };
        member.refresh();
        let fingerprinted = |message| (fingerprint::of_message(&message), Arc::new(message));
        let outcome = (Arc::new(member), Arc::new(sent.into_iter().map(fingerprinted).collect()));
        self.outcomes.lock().expect("no panic before").insert(key, outcome.clone());
        outcome
    }

    /// Returns the number of steps that a core has actually executed.
    pub(crate) fn count(&self) -> usize {
        self.outcomes.lock().expect("no panic before").len()
    }
}
