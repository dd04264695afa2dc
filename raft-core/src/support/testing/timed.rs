//! A cluster of [`Node`]s whose messages take time to arrive.

use super::node::Node;
use bytes::Bytes;
use holm_raft_core::*;
use std::collections::{BTreeMap, BTreeSet};
use std::prelude::v1::*;

pub(crate) const fn id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

/// Members with default settings. Times are in milliseconds.
pub(crate) struct Cluster {
    pub(crate) members: BTreeMap<u64, Node>,
    /// The round-trip time between two members is the larger of their values.
    pub(crate) round_trips: BTreeMap<u64, u64>,
    pub(crate) stopped: BTreeSet<u64>,
    /// The pairs of members without a connection, with the lower number first.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// The duration of a sync, for the members whose disks are not immediate.
    pub(crate) sync_millis: BTreeMap<u64, u64>,
    syncs: BTreeMap<u64, PendingSync>,
    /// The members that announce nothing, like older versions.
    pub(crate) unannounced: BTreeSet<u64>,
    /// The rate at which the entries of an append are transmitted. Other messages overtake them.
    pub(crate) bytes_per_second: u64,
    /// The rate that the members measure.
    pub(crate) reported_bytes_per_second: Option<u64>,
    busy_until: BTreeMap<(u64, u64), u64>,
    /// Messages for which this function returns true are lost.
    pub(crate) is_lost: fn(&Message) -> bool,
    /// The messages and control messages by arrival time, each with its receiver.
    in_transit: BTreeMap<u64, Vec<(u64, Input)>>,
    pub(crate) sent: Vec<Message>,
    pub(crate) now: u64,
    requests: u64,
}

struct PendingSync {
    began_at: u64,
    writes: usize,
}

impl Cluster {
    /// Creates `voters` voters, followed by one member for each of the `other_roles`.
    pub(crate) fn new(
        voters: usize,
        other_roles: &[MemberRole],
        round_trip: u64,
        seed: u64,
    ) -> Self {
        let roles = std::iter::repeat_n(&MemberRole::Voter, voters).chain(other_roles);
        let member = |(node, role): (u64, &_)| (Member { id: id(node), info: Bytes::new() }, *role);
        Self::formed(&Configuration::with_roles((1..).zip(roles).map(member)), round_trip, seed)
    }

    pub(crate) fn formed(configuration: &Configuration, round_trip: u64, seed: u64) -> Self {
        let nodes = 1..=configuration.members().len() as u64;
        let start = |node| {
            let mut member =
                Node::new(id(node), move |me, boot| Config::new(me, boot, seed * 100 + node));
            member.raft.step(Input::AdaptToLinks(Switch::On));
            member.raft.step(Input::Form(configuration.clone()));
            for peer in nodes.clone().filter(|peer| *peer != node) {
                member.raft.step(Input::Connected(id(peer)));
            }
            (node, member)
        };

        Self {
            members: nodes.clone().map(start).collect(),
            round_trips: nodes.map(|node| (node, round_trip)).collect(),
            stopped: BTreeSet::new(),
            cut: BTreeSet::new(),
            sync_millis: BTreeMap::new(),
            syncs: BTreeMap::new(),
            unannounced: BTreeSet::new(),
            bytes_per_second: u64::MAX,
            reported_bytes_per_second: None,
            busy_until: BTreeMap::new(),
            is_lost: |_| false,
            in_transit: BTreeMap::new(),
            sent: Vec::new(),
            now: 0,
            requests: 0,
        }
    }

    /// Returns a cluster whose leader is member 1.
    pub(crate) fn led(voters: usize, other_roles: &[MemberRole], round_trip: u64) -> Self {
        Self::new(voters, other_roles, round_trip, 0).led_by_first()
    }

    /// Elects a leader, and transfers leadership to member 1.
    pub(crate) fn led_by_first(self) -> Self {
        let mut cluster = self;
        cluster.run_until(|cluster| cluster.leader().is_some());
        cluster.run(3_000);

        let leader = cluster.leader().unwrap();
        cluster.raft(leader).step(Input::Transfer { to: NodeId(1) });
        cluster.run(5_000);
        assert_eq!(cluster.leader(), Some(1));
        cluster.sent.clear();
        cluster
    }

    pub(crate) fn raft(&mut self, node: u64) -> &mut Raft {
        &mut self.members.get_mut(&node).unwrap().raft
    }

    fn running(&self) -> Vec<u64> {
        self.members.keys().copied().filter(|node| !self.stopped.contains(node)).collect()
    }

    /// Returns the running leader that has committed an entry of its term.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.running().into_iter().find(|node| {
            let member = &self.members[node];
            let StatusSummary { leader, term, committed, .. } = member.raft.status_summary();
            leader == Some(member.me)
                && member.entry(committed).is_some_and(|entry| entry.id.term == term)
        })
    }

    pub(crate) fn term(&self) -> Term {
        self.members.values().map(|member| member.raft.status_summary().term).max().unwrap()
    }

    pub(crate) fn run(&mut self, millis: u64) {
        (0..millis / 10).for_each(|_| self.tick());
    }

    /// Runs until `is_done` holds, and returns the time taken.
    pub(crate) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        while !is_done(self) {
            assert!(self.now < start + 1_000_000, "the condition never holds");
            self.tick();
        }
        self.now - start
    }

    pub(crate) fn propose(&mut self, bytes: usize) {
        self.requests += 1;
        let number = RequestNumber(self.requests);
        let data = vec![0; bytes].into();
        self.raft(1).step(Input::Propose { number, data });
        self.process_output(1);
    }

    pub(crate) fn heartbeats_to(&self, node: u64) -> usize {
        let is_heartbeat = |message: &&Message| matches!(message.body, Body::Heartbeat { .. });
        self.sent.iter().filter(is_heartbeat).filter(|message| message.to == id(node)).count()
    }

    fn are_connected(&self, a: u64, b: u64) -> bool {
        a != b && !self.cut.contains(&(a.min(b), a.max(b)))
    }

    fn round_trip(&self, a: u64, b: u64) -> u64 {
        self.round_trips[&a].max(self.round_trips[&b])
    }

    #[allow(clippy::field_reassign_with_default, reason = "other crates include this file")]
    fn tick(&mut self) {
        self.now += 10;
        let now = self.now;
        let running = self.running();

        for &node in &running {
            let link = |peer: &u64| {
                let mut link = PeerLink::default();
                link.round_trip_millis = self.round_trip(node, *peer);
                link.is_sending = self.busy_until.get(&(node, *peer)).is_some_and(|end| *end > now);
                link.bytes_per_second = self.reported_bytes_per_second;
                (NodeId(*peer), link)
            };
            let peers = running.iter().filter(|peer| self.are_connected(node, **peer));
            let links = peers.map(link).collect();
            self.raft(node).step(Input::Links(links));
            self.raft(node).step(Input::Tick { now });

            let announcement = self.raft(node).announcement();
            let announcement = Some(announcement).filter(|_| !self.unannounced.contains(&node));
            for Node { raft, .. } in self.members.values_mut() {
                raft.step(Input::Announcement { from: NodeId(node), announcement });
            }
            self.process_output(node);
        }

        while let Some(due) = self.in_transit.first_entry().filter(|due| *due.key() <= now) {
            for (to, input) in due.remove() {
                if running.contains(&to) {
                    self.raft(to).step(input);
                    self.process_output(to);
                }
            }
        }
    }

    /// Executes a member's output as far as its disk allows, and returns its messages.
    fn settle(&mut self, node: u64) -> Vec<Message> {
        let member = self.members.get_mut(&node).unwrap();
        let Some(&sync_millis) = self.sync_millis.get(&node) else { return member.settle() };

        let mut messages = Vec::new();
        if let Some(sync) = self.syncs.get(&node)
            && self.now - sync.began_at >= sync_millis
        {
            let (released, persisted) = member.complete_writes(sync.writes);
            messages.extend(released);
            member.raft.step(persisted.expect("a sync has writes"));
            self.syncs.remove(&node);
        }

        while member.raft.has_output() {
            messages.extend(member.process_output().sent);
            member.save_metadata();
        }

        // A sync covers the writes that were issued before it began.
        let writes = member.pending_writes.len();
        if writes > 0 {
            self.syncs.entry(node).or_insert(PendingSync { began_at: self.now, writes });
        }
        messages
    }

    fn process_output(&mut self, node: u64) {
        let messages = self.settle(node);

        let member = self.members.get_mut(&node).unwrap();
        for control in std::mem::take(&mut member.control) {
            let to = control.to.node.0;
            let arrives_at = self.now + self.round_trip(node, to) / 2;
            self.in_transit.entry(arrives_at).or_default().push((to, control.into_input()));
        }
        messages.into_iter().for_each(|message| self.send(message));
    }

    fn send(&mut self, message: Message) {
        const APPEND_BYTES_MAX: u64 = 1 << 20;

        // A driver splits a large range of entries into several appends.
        if let Body::Append { mut prev, ref entries, commit } = message.body
            && entries.len() > 1
            && data_bytes(&message) > APPEND_BYTES_MAX
        {
            for half in entries.chunks(entries.len().div_ceil(2)) {
                let body = Body::Append { prev, entries: half.to_vec(), commit };
                self.send(Message { body, ..message });
                prev = half.last().unwrap().id;
            }
            return;
        }

        let from = message.from.node.0;
        let to = message.to.node.0;

        // An append waits for the earlier appends on its link. A transport queues nothing for a
        // disconnected peer.
        let mut sent_at = self.now;
        if let Body::Append { .. } = message.body
            && !self.stopped.contains(&to)
        {
            let busy_until = self.busy_until.entry((from, to)).or_default();
            sent_at =
                sent_at.max(*busy_until) + data_bytes(&message) * 1_000 / self.bytes_per_second;
            *busy_until = sent_at;
        }

        if self.are_connected(from, to) && !(self.is_lost)(&message) {
            let arrives_at = sent_at + self.round_trip(from, to) / 2;
            self.in_transit
                .entry(arrives_at)
                .or_default()
                .push((to, Input::Message(message.clone())));
        }
        self.sent.push(message);
    }
}

pub(crate) fn data_bytes(message: &Message) -> u64 {
    let Body::Append { entries, .. } = &message.body else { return 0 };
    entries.iter().map(|entry| entry.data.len() as u64).sum()
}
