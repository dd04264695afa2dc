//! Tests of the adaptation to links, on a cluster whose messages take time to arrive.

use crate::*;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::prelude::v1::*;

pub(crate) const fn id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node))
}

/// Members with default settings and immediate disks. Times are in milliseconds.
pub(crate) struct Cluster {
    pub(crate) members: BTreeMap<u64, (Raft, Vec<Entry>)>,
    /// The round-trip time between two members is the larger of their values.
    pub(crate) round_trips: BTreeMap<u64, u64>,
    pub(crate) stopped: BTreeSet<u64>,
    /// The members that announce nothing, like older versions.
    unannounced: BTreeSet<u64>,
    /// The rate at which the entries of an append are transmitted. Other messages overtake them.
    pub(crate) bytes_per_second: u64,
    busy_until: BTreeMap<(u64, u64), u64>,
    /// Messages for which this function returns true are lost.
    pub(crate) is_lost: fn(&Message) -> bool,
    in_transit: BTreeMap<u64, Vec<Message>>,
    pub(crate) sent: Vec<Message>,
    pub(crate) now: u64,
    requests: u64,
}

impl Cluster {
    /// Creates `voters` voters, followed by one member for each of the `other_roles`.
    fn new(voters: usize, other_roles: &[MemberRole], round_trip: u64, seed: u64) -> Self {
        let roles = std::iter::repeat_n(&MemberRole::Voter, voters).chain(other_roles);
        let member = |(node, role): (u64, &_)| (Member { id: id(node), info: Bytes::new() }, *role);
        Self::formed(&Configuration::with_roles((1..).zip(roles).map(member)), round_trip, seed)
    }

    pub(crate) fn formed(configuration: &Configuration, round_trip: u64, seed: u64) -> Self {
        let start = |node| {
            let config = Config::new(id(node), Boot(1), seed * 100 + node);
            let mut raft = Raft::new(config, Restored::default()).unwrap();
            raft.adapt_to_links(Switch::On);
            raft.handle(Event::Form(configuration.clone()));
            (node, (raft, Vec::new()))
        };
        let nodes = 1..=configuration.members().len() as u64;
        Self {
            members: nodes.clone().map(start).collect(),
            round_trips: nodes.map(|node| (node, round_trip)).collect(),
            stopped: BTreeSet::new(),
            unannounced: BTreeSet::new(),
            bytes_per_second: u64::MAX,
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
        cluster.raft(leader).handle(Event::Transfer { to: NodeId(1) });
        cluster.run(5_000);
        assert_eq!(cluster.leader(), Some(1));
        cluster.sent.clear();
        cluster
    }

    pub(crate) fn raft(&mut self, node: u64) -> &mut Raft {
        &mut self.members.get_mut(&node).unwrap().0
    }

    fn running(&self) -> Vec<u64> {
        self.members.keys().copied().filter(|node| !self.stopped.contains(node)).collect()
    }

    /// Returns the running leader that has committed an entry of its term.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.running().into_iter().find(|node| {
            let raft = &self.members[node].0;
            raft.leader() == Some(id(*node)) && raft.core.has_committed_in_term()
        })
    }

    pub(crate) fn term(&self) -> Term {
        self.members.values().map(|(raft, _)| raft.core.term).max().unwrap()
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
        let (number, data) = (RequestNumber(self.requests), vec![0; bytes].into());
        self.raft(1).handle(Event::Propose { number, data });
        self.process_ready(1);
    }

    fn heartbeats_to(&self, node: u64) -> usize {
        let is_heartbeat = |message: &&Message| matches!(message.body, Body::Heartbeat { .. });
        self.sent.iter().filter(is_heartbeat).filter(|message| message.to == id(node)).count()
    }

    fn round_trip(&self, a: u64, b: u64) -> u64 {
        self.round_trips[&a].max(self.round_trips[&b])
    }

    fn tick(&mut self) {
        self.now += 10;
        let (now, running) = (self.now, self.running());
        for &node in &running {
            let link = |peer: &u64| {
                let round_trip_millis = self.round_trip(node, *peer);
                let is_sending = self.busy_until.get(&(node, *peer)).is_some_and(|end| *end > now);
                (NodeId(*peer), PeerLink { round_trip_millis, is_sending, ..PeerLink::default() })
            };
            let links: Vec<_> = running.iter().filter(|peer| **peer != node).map(link).collect();
            self.raft(node).set_links(links);
            self.raft(node).handle(Event::Tick { now });
            let announcement = self.raft(node).announcement();
            let announcement = Some(announcement).filter(|_| !self.unannounced.contains(&node));
            for (raft, _) in self.members.values_mut() {
                raft.set_announcement(NodeId(node), announcement);
            }
            self.process_ready(node);
        }
        while let Some(due) = self.in_transit.first_entry().filter(|due| *due.key() <= now) {
            for message in due.remove() {
                let to = message.to.node.0;
                if running.contains(&to) {
                    self.raft(to).handle(Event::Message(message));
                    self.process_ready(to);
                }
            }
        }
    }

    fn process_ready(&mut self, node: u64) {
        let (raft, log) = self.members.get_mut(&node).unwrap();
        let position = |index: Index| usize::try_from(index.0).unwrap();
        let mut messages = Vec::new();
        while raft.has_ready() {
            let ready = raft.ready();
            if let Some(persist) = ready.persist {
                log.truncate(persist.truncate.map_or(usize::MAX, |from| position(from.prev())));
                log.extend(persist.entries);
                messages.extend(persist.then);
                raft.handle(Event::Persisted(persist.number));
            }
            messages.extend(ready.send.into_iter().map(|outbound| match outbound {
                Outbound::Message(message) => message,
                Outbound::Entries { to, term, prev, last, commit } => {
                    let entries = log[position(prev.index)..position(last.index)].to_vec();
                    let body = Body::Append { prev, entries, commit };
                    Message { from: id(node), to, term, body }
                }
                Outbound::Snapshot { .. } => unreachable!("nothing is compacted"),
            }));
        }
        messages.into_iter().for_each(|message| self.send(message));
    }

    fn send(&mut self, message: Message) {
        let (from, to) = (message.from.node.0, message.to.node.0);
        let mut sent_at = self.now;
        if let Body::Append { .. } = message.body {
            let busy_until = self.busy_until.entry((from, to)).or_default();
            sent_at =
                sent_at.max(*busy_until) + data_bytes(&message) * 1_000 / self.bytes_per_second;
            *busy_until = sent_at;
        }
        if !(self.is_lost)(&message) {
            let arrives_at = sent_at + self.round_trip(from, to) / 2;
            self.in_transit.entry(arrives_at).or_default().push(message.clone());
        }
        self.sent.push(message);
    }
}

fn data_bytes(message: &Message) -> u64 {
    let Body::Append { entries, .. } = &message.body else { return 0 };
    entries.iter().map(|entry| entry.data.len() as u64).sum()
}

#[test]
fn timeout_covers_quorum_after_one_failure() {
    for (round_trips, expected_ticks) in [
        (&[0, 0, 0][..], 15),
        (&[0, 0, 400], 160),
        (&[0, 0, 0, 0, 400], 15),
        (&[0, 0, 0, 200, 400], 80),
        (&[0, 0, 9_000], 1_000),
    ] {
        let mut cluster = Cluster::new(round_trips.len(), &[], 0, 0);
        cluster.round_trips = (1..).zip(round_trips.iter().copied()).collect();
        cluster.run(10);
        assert_eq!(cluster.raft(1).effective_election_ticks(), expected_ticks, "{round_trips:?}");
    }
}

#[test]
fn timeout_falls_slowly_to_base() {
    let mut cluster = Cluster::led(3, &[], 600);
    let term = cluster.term();
    cluster.round_trips.values_mut().for_each(|round_trip| *round_trip = 0);
    cluster.run(2_000);
    assert_eq!(cluster.raft(2).effective_election_ticks(), 186);
    cluster.run(40_000);
    assert_eq!((cluster.raft(2).effective_election_ticks(), cluster.term()), (15, term));
}

#[test]
fn adaptation_off_keeps_base_timeout() {
    let mut cluster = Cluster::new(3, &[], 600, 0);
    (1..=3).for_each(|node| cluster.raft(node).adapt_to_links(Switch::Off));
    cluster.run(20_000);
    assert_eq!((cluster.raft(1).effective_election_ticks(), cluster.leader()), (15, None));
}

#[test]
fn every_failover_within_ten_round_trips() {
    let failover = |seed| {
        let mut cluster = Cluster::new(3, &[], 600, seed);
        cluster.run_until(|cluster| cluster.leader().is_some());
        cluster.run(3_000 + seed * 70);
        cluster.stopped.extend(cluster.leader());
        cluster.run_until(|cluster| cluster.leader().is_some())
    };
    let mut failovers: Vec<u64> = (0..41).map(failover).collect();
    failovers.sort_unstable();
    assert!(failovers[40] <= 6_000, "{failovers:?}");
}

#[test]
fn rival_without_quorum_does_not_block_election() {
    for seed in 0..10 {
        // Only member 2 reaches a quorum. Member 1 starts several pre-votes per round trip.
        let mut cluster = Cluster::new(4, &[], 600, seed);
        cluster.is_lost = |message| message.from != id(2) && message.to != id(2);
        cluster.raft(1).adapt_to_links(Switch::Off);
        cluster.run(10_000);
        assert_eq!(cluster.leader(), Some(2), "seed {seed}");
    }
}

#[test]
fn unanswered_election_doubles_timeout() {
    let mut cluster = Cluster::new(3, &[], 0, 0);
    cluster.is_lost = |message| matches!(message.body, Body::Voted(_));
    let longest = |cluster: &Cluster| {
        cluster.members.values().map(|(raft, _)| raft.effective_election_ticks()).max().unwrap()
    };
    cluster.run_until(|cluster| longest(cluster) > 15);
    assert_eq!(longest(&cluster), 30);
    cluster.is_lost = |_| false;
    cluster.run_until(|cluster| longest(cluster) == 15);
    assert!(cluster.leader().is_some());
}

#[test]
fn long_link_does_not_extend_lease() {
    let mut cluster = Cluster::led(3, &[], 600);
    let (number, now) = (RequestNumber(1), cluster.now);
    cluster.raft(1).handle(Event::ReadByLease { number, now });
    assert_eq!(cluster.raft(1).ready().reads, []);
}

#[test]
fn heartbeats_follow_each_announcement() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 600);
    cluster.unannounced.insert(3);
    cluster.run(24_000);
    assert_eq!([2, 3, 4].map(|node| cluster.heartbeats_to(node)), [50, 800, 40]);
}

#[test]
fn reads_send_no_heartbeats_to_learners() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 0);
    for number in (0..600).map(RequestNumber) {
        cluster.raft(1).handle(Event::Read { number });
        cluster.run(10);
    }
    assert!(cluster.heartbeats_to(2) >= 600);
    assert!((9..=11).contains(&cluster.heartbeats_to(4)), "{}", cluster.heartbeats_to(4));
    assert_eq!(cluster.raft(4).leader(), Some(id(1)));
}

#[test]
fn busy_long_link_commits_and_promotes() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 600);
    for tick in 0..400 {
        (0..10).for_each(|_| cluster.propose(10));
        cluster.run(10);
        if tick == 100 {
            let steps = vec![Step::Joining(Member { id: id(4), info: Bytes::new() })];
            let (number, leave) = (RequestNumber(0), Leave::Automatic);
            cluster.raft(1).handle(Event::Change { number, expected: None, steps, leave });
        }
        let status = cluster.raft(1).status_summary();
        assert!(status.last.index.0 - status.committed.0 <= 720, "1.2 round trips: {status}");
    }
    assert!(cluster.raft(1).configuration().is_voter(id(4)));
}

#[test]
fn large_entry_crosses_thin_link_once() {
    let mut cluster = Cluster::led(3, &[], 60);
    let term = cluster.term();
    cluster.bytes_per_second = 32_000;
    // The leader is still probing member 3 when the large entry is appended.
    let next = cluster.raft(1).core.log.last().index.next();
    cluster.raft(1).progress_mut(id(3)).unwrap().restart(next);
    cluster.propose(320_000);
    let millis = cluster.run_until(|cluster| cluster.members[&3].0.core.log.committed() == next);
    assert!(millis <= 10_500, "{millis}");
    assert_eq!(cluster.sent.iter().map(data_bytes).sum::<u64>(), 2 * 320_000);
    let appends = cluster.sent.iter().filter(|message| message.body.name() == "append").count();
    assert!(appends < 20 && cluster.term() == term, "{appends}");
}

/// Ticks `raft` for `millis` without any messages, with the same `link` to the members 1 to 3.
fn tick_alone(raft: &mut Raft, link: PeerLink, millis: u64) {
    let me = raft.core.config.me.node;
    raft.set_links((1..=3).map(NodeId).filter(|node| *node != me).map(|node| (node, link)));
    (0..millis / 10).for_each(|_| raft.handle(Event::Tick { now: 0 }));
}

#[test]
fn arriving_bytes_postpone_election() {
    let mut cluster = Cluster::led(3, &[], 0);
    let arriving = PeerLink { is_receiving: true, silence_millis: 50, ..PeerLink::default() };
    for (link, millis, role) in [
        (arriving, 9_000, "follower"),
        (arriving, 10_400, "pre-candidate"),
        (PeerLink { silence_millis: 300, ..arriving }, 300, "pre-candidate"),
        (PeerLink { is_receiving: false, ..arriving }, 300, "pre-candidate"),
    ] {
        let mut follower = cluster.raft(2).clone();
        tick_alone(&mut follower, link, millis);
        assert_eq!(follower.status().role, role, "{link:?} for {millis} ms");
    }
}

#[test]
fn transmission_counts_for_check_quorum() {
    let mut cluster = Cluster::led(3, &[], 0);
    let sending = PeerLink { is_sending: true, silence_millis: 50, ..PeerLink::default() };
    for (link, is_leader) in [
        (sending, true),
        (PeerLink { silence_millis: 300, ..sending }, false),
        (PeerLink { is_sending: false, ..sending }, false),
    ] {
        let mut leader = cluster.raft(1).clone();
        tick_alone(&mut leader, link, 1_000);
        assert_eq!(leader.status().role == "leader", is_leader, "{link:?}");
    }
}

#[test]
fn busy_thin_link_gets_fewer_heartbeats() {
    let mut cluster = Cluster::led(3, &[], 0);
    let heartbeats =
        [(32_000, true), (32_000, false), (125_000, true)].map(|(rate, is_sending)| {
            let link = PeerLink { bytes_per_second: Some(rate), is_sending, ..PeerLink::default() };
            let mut leader = cluster.raft(1).clone();
            tick_alone(&mut leader, link, 120);
            leader.ready().send.len()
        });
    assert_eq!(heartbeats, [4, 8, 8]);
}

#[test]
fn windows_follow_link_and_relay() {
    let mut cluster = Cluster::led(3, &[], 0);
    let leader = cluster.raft(1);
    leader.set_announcement(NodeId(3), None);
    // The windows in MiB: for entries, for a snapshot, and for a snapshot to an older version.
    for (mebibytes, is_relayed, expected) in [
        (1, false, [8, 1, 1]),
        (16, false, [16, 16, 1]),
        (999, false, [64, 64, 1]),
        (4, true, [4, 4, 1]),
    ] {
        let link = PeerLink { window_bytes: mebibytes << 20, is_relayed, ..PeerLink::default() };
        tick_alone(leader, link, 0);
        let chunks = |node| leader.core.chunk_limits(NodeId(node)).inflight_max;
        let windows = [leader.core.inflight_limits(NodeId(2)).bytes_max, chunks(2), chunks(3)];
        assert_eq!(windows.map(|bytes| bytes >> 20), expected);
    }
}

#[test]
fn chunk_in_transit_is_not_retransmitted() {
    let mut cluster = Cluster::led(3, &[], 0);
    let leader = cluster.raft(1);
    let position = leader.core.log_position();
    leader.progress_mut(id(2)).unwrap().start_snapshot(position);
    let link = PeerLink { is_sending: true, bytes_per_second: Some(32_768), ..PeerLink::default() };
    let mut chunks_after = |millis| {
        tick_alone(leader, link, millis);
        leader.ready().send.iter().filter(|sent| matches!(sent, Outbound::Snapshot { .. })).count()
    };
    // A chunk of 256 KiB takes 8 s at the full rate.
    assert_eq!([10, 15_900, 500].map(&mut chunks_after), [1, 0, 1]);
}
