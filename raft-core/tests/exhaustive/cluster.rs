//! The model for `stateright`: `Exploration` lists the possible next steps of a `Cluster`. The
//! network is the set of all messages ever sent, and each message may arrive at any later time, any
//! number of times, or never. This one rule models loss, duplication and reordering.

use super::liveness::{self, ContinuationCache, DELIVERIES_MAX};
use super::member::{ELECTION_TICKS, Member, PreVotes, Syncs, id, id_at};
use super::member::{FingerprintedMessage, Step, StepCache};
use super::safety::{self, History};
use holm_raft_core::{Body, Configuration, HardState, Index, Input, Message, NodeId, Term};
use stateright::{Model, Property};
use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The bounds of an exploration. Every possible execution within the bounds is explored.
#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    /// The highest term in which an election may start.
    pub(crate) term: u64,
    /// The number of commands proposed to a leader.
    pub(crate) proposals: u8,
    /// The number of crashes.
    pub(crate) crashes: u8,
    /// The number of heartbeat rounds, not counting a new leader's first round, which is dropped.
    pub(crate) heartbeats: u8,
    /// The number of times that time passes on a leader with a witness.
    pub(crate) waits: u8,
    /// A member with this many writes in flight receives no messages. 0 means that every write is
    /// durable immediately.
    pub(crate) writes: usize,
    pub(crate) pre_votes: PreVotes,
    pub(crate) stale: Stale,
    /// The positions of the members that may campaign.
    pub(crate) candidates: Vec<usize>,
    /// The positions of two members that are disconnected in the initial state.
    pub(crate) cut: Option<Link>,
    pub(crate) reports: Reports,
    /// The position of the member whose disk may be reverted once, to its initial state.
    pub(crate) reverted: Option<usize>,
}

/// The positions of a sender and a receiver.
type Link = (usize, usize);

/// The treatment of connections, and of the reports in control messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reports {
    /// Reports arrive at once, and a member reconnects at once after a crash.
    Immediate,
    /// A restarted member reconnects to each peer at any time. On one slow link, each report
    /// arrives at most once and in any order. Each direction of each link is the slow one in some
    /// initial state.
    Delayed,
    /// Like `Immediate`, but the reports are those of mock peers, and reveal no rollback. What a
    /// member remembers of its peers then has no effect, which leaves far fewer states.
    Mocked,
}

/// The treatment of a request whose term is below the receiver's durable term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stale {
    /// The request is delivered, and the response informs the sender of the later term.
    Delivered,
    /// The request is lost. The sender still learns of each later term from that term's vote
    /// request.
    Lost,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Arc<Member>>,
    /// All messages ever sent that can still have an effect, sorted by fingerprint.
    network: Arc<Vec<FingerprintedMessage>>,
    pub(crate) disconnected: BTreeSet<Link>,
    slow_link: Option<Link>,
    /// The reports in flight on the slow link.
    reports: BTreeSet<Action>,
    /// The position of the member whose disk was reverted.
    pub(crate) reverted: Option<usize>,
    pub(crate) history: History,
    pub(crate) proposals: u8,
    pub(crate) crashes: u8,
    heartbeats: u8,
    waits: u8,
}

impl Hash for Cluster {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.members.hash(state);
        for (fingerprint, _) in self.network.iter() {
            fingerprint.hash(state);
        }
        (&self.disconnected, self.slow_link, &self.reports, self.reverted).hash(state);
        self.history.hash(state);
        (self.proposals, self.crashes, self.heartbeats, self.waits).hash(state);
    }
}

/// The position of a member, and the step that the member takes.
pub(crate) type Action = (usize, Step);

/// The initial state of an exploration.
#[derive(Clone, Debug)]
pub(crate) enum Start {
    /// A cluster that was just formed.
    Formed(usize),
    /// Two data voters and a witness that were just formed.
    WithWitness,
    /// Three members, which have applied the first entry of their leader, member 1.
    Led,
    /// Members with these hard states, and the terms of their entries after the first.
    Logs(Vec<(HardState, Vec<u64>)>),
    /// Member 3 needs a snapshot. Member 2 has an older snapshot than member 1.
    Snapshots { chunks: usize },
}

#[derive(Debug)]
pub(crate) struct Exploration {
    pub(crate) start: Start,
    pub(crate) bounds: Bounds,
    pub(crate) steps: StepCache,
    pub(crate) continuations: ContinuationCache,
}

impl Exploration {
    /// Returns when writes become durable. Delayed syncs matter only while a crash can still
    /// happen; after that, a delayed sync is equivalent to a delayed message.
    fn syncs(&self, cluster: &Cluster) -> Syncs {
        let is_delayed = cluster.crashes < self.bounds.crashes && self.bounds.writes > 0;
        if is_delayed { Syncs::Scheduled } else { Syncs::AtOnce }
    }

    /// Whether a member's election timer may expire in this state. The members of a new cluster are
    /// symmetric, so only the first member may time out first.
    fn may_time_out(&self, cluster: &Cluster, position: usize) -> bool {
        let has_started = !cluster.network.is_empty()
            || cluster.members.iter().any(|member| member.status.term > Term(1));
        let member = &cluster.members[position];
        (has_started || position == 0)
            && cluster.is_connected()
            && self.bounds.candidates.contains(&position)
            && match member.status.role {
                "pre-candidate" => false,
                // With assumed pre-votes, a leader steps down when the next candidate requests its
                // vote.
                "leader" => self.bounds.pre_votes == PreVotes::Exchanged,
                _ => true,
            }
            && member.status.term.0 < self.bounds.term
    }

    fn is_busy(&self, member: &Member) -> bool {
        !member.node.pending_writes.is_empty()
            && member.node.pending_writes.len() >= self.bounds.writes
    }

    /// Whether a delivery may change the state. Most are duplicates, which need no copy of it.
    fn has_effect(&self, cluster: &Cluster, fingerprint: u64, message: &Message) -> bool {
        let (before, syncs) = (&cluster.members[receiver_position(message)], self.syncs(cluster));
        let (after, sent, reports) =
            self.steps.outcome(before, Step::Receive(fingerprint), Some(message), syncs);
        let is_new = |(fingerprint, message): &FingerprintedMessage| {
            cluster.find(*fingerprint).is_err() && !cluster.is_obsolete(message, self.bounds.stale)
        };
        after != *before || !reports.is_empty() || sent.iter().any(is_new)
    }
}

impl Model for Exploration {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        let formed = (HardState { term: Term(1), vote: None }, Vec::new());
        let logs = match &self.start {
            Start::Formed(members) => vec![formed; *members],
            Start::WithWitness | Start::Led => vec![formed; 3],
            Start::Logs(logs) => logs.clone(),
            Start::Snapshots { .. } => vec![(formed.0, vec![1, 1]), (formed.0, vec![1, 1]), formed],
        };
        let count = u64::try_from(logs.len()).expect("a few");
        let voter = |node| holm_raft_core::Member { id: id(node), info: bytes::Bytes::new() };
        let mut configuration = Configuration::new((1..=count).map(voter));
        if matches!(self.start, Start::WithWitness) {
            configuration = configuration.with_witness(NodeId(count));
        }
        let member = |(node, (hard_state, terms)): (u64, &(HardState, Vec<u64>))| {
            Member::new(node, &configuration, &self.bounds, *hard_state, terms)
        };
        let mut members: Vec<_> = (1..).zip(&logs).map(member).collect();
        if let Start::Snapshots { chunks } = self.start {
            members[0].compact(Index(3), chunks);
            members[1].compact(Index(2), chunks);
        }
        let pairs = (0..logs.len()).flat_map(|from| (0..logs.len()).map(move |to| (from, to)));
        let links: Vec<Link> = pairs.filter(|(from, to)| from != to).collect();
        links.iter().for_each(|(from, to)| members[*from].connect(*to));
        (0..logs.len()).for_each(|position| liveness::tick(&mut members, position));

        let mut cluster = Cluster::default();
        if matches!(self.start, Start::Led) {
            members[1..]
                .iter_mut()
                .for_each(|it| it.node.raft.step(Input::SetElectionTimeout { ticks: u32::MAX }));
            assert!(liveness::converge(&mut members));
        }
        for (from, to) in self.bounds.cut.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            cluster.disconnected.insert((from, to));
            members[from].node.raft.step(Input::Disconnected(id_at(to)));
        }
        for mut member in members {
            member.back_up();
            member.refresh();
            cluster.history.observe(&member);
            cluster.members.push(Arc::new(member));
        }

        if self.bounds.reports != Reports::Delayed {
            return vec![cluster];
        }
        links.into_iter().map(|link| Cluster { slow_link: Some(link), ..cluster.clone() }).collect()
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        // Once a rollback is detected or the next leader is elected, only the continuation runs.
        let is_decided =
            |it: usize| cluster.members[it].has_stopped() || cluster.history.leaders.len() > 1;
        if cluster.reverted.is_some_and(is_decided) {
            return;
        }
        for (fingerprint, message) in cluster.network.iter() {
            if !self.is_busy(&cluster.members[receiver_position(message)])
                && self.has_effect(cluster, *fingerprint, message)
            {
                actions.push((receiver_position(message), Step::Receive(*fingerprint)));
            }
        }
        actions.extend(&cluster.reports);
        // The rollback precedes the election that could lose an entry.
        if cluster.reverted.is_none() && cluster.members.iter().all(|it| it.status.term <= Term(2))
        {
            actions.extend(self.bounds.reverted.map(|position| (position, Step::Revert)));
        }
        if !cluster.is_connected() {
            let links = cluster.disconnected.iter().filter(|(from, to)| from < to);
            actions.extend(links.map(|(from, to)| (*from, Step::Connect(*to))));
        }
        for (position, member) in cluster.members.iter().enumerate() {
            if self.may_time_out(cluster, position) && !self.is_busy(member) {
                actions.push((position, Step::Timeout));
            }
            let is_leader = member.status.role == "leader";
            if is_leader && cluster.proposals < self.bounds.proposals && cluster.reverted.is_none()
            {
                actions.push((position, Step::Propose));
            }
            if is_leader && cluster.heartbeats < self.bounds.heartbeats {
                actions.push((position, Step::Heartbeat));
            }
            if is_leader && cluster.waits < self.bounds.waits {
                // One tick releases entries or restores standby. Two timeouts cause activation.
                actions.extend([1, 2 * ELECTION_TICKS].map(|ticks| (position, Step::Wait(ticks))));
            }
            if !member.node.pending_writes.is_empty() {
                actions.push((position, Step::Sync));
            }
            if !member.node.pending_chunks.is_empty() && !self.is_busy(member) {
                actions.push((position, Step::Store));
            }
            if cluster.crashes < self.bounds.crashes {
                let surviving = 0..=member.node.pending_writes.len();
                actions.extend(surviving.map(|surviving| (position, Step::Crash(surviving))));
            }
        }
    }

    fn next_state(&self, before: &Cluster, (position, step): Action) -> Option<Cluster> {
        let mut after = before.clone();
        let mut queue = VecDeque::new();
        match step {
            Step::Propose => after.proposals += 1,
            Step::Heartbeat => after.heartbeats += 1,
            Step::Wait(_) => after.waits += 1,
            Step::Crash(_) => after.crashes += 1,
            Step::Revert => after.reverted = Some(position),
            Step::Connect(peer) => {
                after
                    .disconnected
                    .retain(|link| ![(position, peer), (peer, position)].contains(link));
                queue.push_back((peer, Step::Connect(position)));
            }
            Step::Report(..) => _ = after.reports.remove(&(position, step)),
            Step::Receive(_) | Step::Disconnect(_) | Step::Timeout | Step::Sync | Step::Store => {}
        }

        let is_crash = matches!(step, Step::Crash(_));
        let peers = (0..after.members.len()).filter(|peer| *peer != position);
        if step == Step::Revert || (is_crash && self.bounds.reports == Reports::Delayed) {
            // A restart ends the member's connections, with everything in flight on them.
            for peer in peers {
                after.disconnected.extend([(position, peer), (peer, position)]);
                queue.push_back((peer, Step::Disconnect(position)));
            }
            if after.slow_link.is_some_and(|link| after.disconnected.contains(&link)) {
                after.reports.clear();
            }
        } else if is_crash {
            for peer in peers.filter(|peer| !after.disconnected.contains(&(position, *peer))) {
                queue.extend([(position, Step::Connect(peer)), (peer, Step::Connect(position))]);
            }
        }

        let message = match step {
            Step::Receive(fingerprint) => Some(before.message(fingerprint)),
            _ => None,
        };
        let syncs = self.syncs(before);
        let (mut position, mut step) = (position, step);
        for _ in 0..DELIVERIES_MAX {
            let (member, sent, reports) =
                self.steps.outcome(&after.members[position], step, message, syncs);
            after.members[position] = member;
            after.send(&sent, self.bounds.stale);
            after.history.observe(&after.members[position]);
            let is_slow = |(to, _): &&Action| Some((position, *to)) == before.slow_link;
            after.reports.extend(reports.iter().filter(is_slow));
            queue.extend(reports.iter().filter(|report| !is_slow(report)));
            let Some(next) = queue.pop_front() else { return (after != *before).then_some(after) };
            (position, step) = next;
        }
        panic!("reports are still in flight after {DELIVERIES_MAX} deliveries");
    }

    fn format_action(&self, (position, step): &Action) -> String {
        format!("{} {step:?}", position + 1)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let members = self.init_states().first().map_or(0, |cluster| cluster.members.len());
        let mut properties = safety::properties(members, &self.bounds);
        properties.push(Property::always("liveness", |exploration: &Self, cluster| {
            exploration.continuations.converges(cluster)
        }));
        if matches!(self.start, Start::WithWitness) {
            properties.extend(safety::witness_properties());
        }
        if matches!(self.start, Start::Snapshots { .. }) {
            properties.push(Property::sometimes(
                "a chunk outlasts its leader",
                |_, it: &Cluster| {
                    let follower = &it.members[2].node;
                    follower.raft.leader() == Some(id(2))
                        && follower
                            .pending_chunks
                            .iter()
                            .any(|chunk| chunk.meta.last.index == Index(3))
                },
            ));
        }
        properties
    }
}

impl Cluster {
    /// Whether at most one of three links is down. Every member is then connected to the reverted
    /// member or to the candidate, which is the premise of rollback detection.
    fn is_connected(&self) -> bool {
        self.disconnected.len() <= 2
    }

    fn message(&self, fingerprint: u64) -> &Message {
        &self.network[self.find(fingerprint).expect("what arrives was sent")].1
    }

    fn find(&self, fingerprint: u64) -> Result<usize, usize> {
        self.network.binary_search_by_key(&fingerprint, |(fingerprint, _)| *fingerprint)
    }

    fn send(&mut self, messages: &[FingerprintedMessage], stale: Stale) {
        for (fingerprint, message) in messages {
            if let Err(slot) = self.find(*fingerprint)
                && !self.is_obsolete(message, stale)
            {
                Arc::make_mut(&mut self.network).insert(slot, (*fingerprint, Arc::clone(message)));
            }
        }
        if self.network.iter().any(|(_, message)| self.is_obsolete(message, stale)) {
            let surviving =
                self.network.iter().filter(|(_, message)| !self.is_obsolete(message, stale));
            self.network = Arc::new(surviving.cloned().collect());
        }
    }

    /// Whether a message can be removed from the network, because its term is below the receiver's
    /// durable term, or its link is down. A stale response never has an effect.
    fn is_obsolete(&self, message: &Message, stale: Stale) -> bool {
        let link = (position_of(message.from.node), receiver_position(message));
        self.disconnected.contains(&link)
            || message.term < self.members[receiver_position(message)].node.durable.hard_state.term
                && (stale == Stale::Lost || is_response(&message.body))
    }

    /// Describes a step for a counterexample.
    pub(crate) fn describe(&self, (position, step): Action) -> String {
        let node = position + 1;
        match step {
            Step::Receive(fingerprint) => {
                let Message { from, term, body, .. } = self.message(fingerprint);
                format!("{node} receives of {}, term {term}: {body:?}", from.node)
            }
            Step::Timeout => format!("{node} times out"),
            Step::Propose => format!("{node} is given a command"),
            Step::Heartbeat => format!("{node} sends heartbeats"),
            Step::Wait(ticks) => format!("{node} waits for {ticks} ticks"),
            Step::Revert => format!("{node} restarts from its backup"),
            Step::Connect(peer) => format!("{node} connects to {}", peer + 1),
            Step::Disconnect(peer) => format!("{node} disconnects from {}", peer + 1),
            Step::Report(from, _) => format!("{node} receives a delayed report of {}", from + 1),
            Step::Store => format!("{node} stores a chunk"),
            Step::Sync => format!("a write of {node} is durable"),
            Step::Crash(surviving) => {
                format!("{node} crashes; {surviving} of its writes are on its disk")
            }
        }
    }
}

fn is_response(body: &Body) -> bool {
    matches!(
        body,
        Body::Voted(_) | Body::Appended { .. } | Body::Rejected { .. } | Body::HeartbeatAck { .. }
    )
}

/// Returns the position of a message's receiver.
pub(crate) fn receiver_position(message: &Message) -> usize {
    position_of(message.to.node)
}

pub(crate) fn position_of(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("a few members")
}
