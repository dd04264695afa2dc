//! Routing tables that exchange records over unreliable links. Once the links are stable, every
//! member must have the shortest routes.

use crate::config::{Limits, Relaying};
use crate::fuzz::check_records;
use crate::relay::quota::RelayQuotas;
use crate::relay::record::long_lived_start_id;
use crate::relay::record::{Age, LinkStateRecord};
use crate::relay::table::{AGE_MAX, PUBLISH_INTERVAL_MIN, REFRESH_INTERVAL, RoutingTable, Update};
use crate::status::DropReason;
use crate::wire::frame::{FrameKind, Header};
use bytes::{Bytes, BytesMut};
use holm_raft_core::{Incarnation, MemberId, NodeId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

const MILLI: Duration = Duration::from_millis(1);

/// A simulated network: the members' routing tables by index, the links, and the records in flight.
struct TestNetwork {
    now: Duration,
    tables: Vec<Option<RoutingTable>>,
    last_start_id: u64,
    non_relays: BTreeSet<usize>,
    /// The members that support long-lived records from their next start.
    upgraded: BTreeSet<usize>,
    links: BTreeSet<(usize, usize)>,
    in_flight: Vec<(Duration, usize, usize, Bytes)>,
    sent_count: usize,
    random: u64,
}

fn node(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

fn index_of(node: NodeId) -> usize {
    usize::try_from(node.0).expect("small") - 1
}

impl TestNetwork {
    fn new(members: usize, non_relays: BTreeSet<usize>, seed: u64) -> Self {
        let mut net = Self {
            now: Duration::ZERO,
            tables: Vec::new(),
            last_start_id: seed,
            non_relays,
            upgraded: BTreeSet::new(),
            links: BTreeSet::new(),
            in_flight: Vec::new(),
            sent_count: 0,
            random: seed,
        };
        net.tables.resize_with(members, || None);
        (0..members).for_each(|index| net.start(index));
        net
    }

    /// Starts or restarts a member with an empty routing table and a new start id.
    fn start(&mut self, index: usize) {
        let neighbours: Vec<_> = self.neighbours(index).collect();
        for other in &neighbours {
            self.unlink(index, *other);
        }
        self.last_start_id =
            self.last_start_id.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
        if self.upgraded.contains(&index) {
            self.last_start_id = long_lived_start_id(self.last_start_id);
        }
        let me = MemberId::new(node(index), Incarnation(self.last_start_id % 3));
        let relaying = if self.non_relays.contains(&index) { Relaying::Off } else { Relaying::On };
        let mut table = RoutingTable::new(me, self.last_start_id, relaying);
        let others = (0..self.tables.len()).filter(|other| *other != index).map(node);
        table.set_peers(others.collect());
        self.tables[index] = Some(table);
        for other in neighbours {
            self.link(index, other);
        }
    }

    /// Restarts members with support for long-lived records.
    fn upgrade(&mut self, members: std::ops::Range<usize>) {
        self.upgraded.extend(members.clone());
        members.for_each(|index| self.start(index));
    }

    fn neighbours(&self, index: usize) -> impl Iterator<Item = usize> + '_ {
        let other = move |(one, two): &(usize, usize)| match index {
            _ if *one == index => Some(*two),
            _ if *two == index => Some(*one),
            _ => None,
        };
        self.links.iter().filter_map(other)
    }

    fn link(&mut self, one: usize, two: usize) {
        if one != two && self.links.insert((one.min(two), one.max(two))) {
            for (index, other) in [(one, two), (two, one)] {
                let now = self.now;
                self.table(index).link_up(node(other), now);
                self.send_pending(index);
            }
        }
    }

    fn unlink(&mut self, one: usize, two: usize) {
        if self.links.remove(&(one.min(two), one.max(two))) {
            let between = |from, to| (from, to) == (one, two) || (to, from) == (one, two);
            self.in_flight.retain(|(_, from, to, _)| !between(*from, *to));
            for (index, other) in [(one, two), (two, one)] {
                let now = self.now;
                self.table(index).link_down(node(other), now);
                self.send_pending(index);
            }
        }
    }

    fn table(&mut self, index: usize) -> &mut RoutingTable {
        self.tables[index].as_mut().expect("started")
    }

    fn sample(&mut self, below: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % below
    }

    /// Sends the pending records of a member's table, each with a random delay.
    fn send_pending(&mut self, from: usize) {
        for record in self.table(from).drain() {
            self.sent_count += 1;
            let delay = MILLI * u32::try_from(self.sample(30)).expect("small");
            self.in_flight.push((self.now + delay, from, index_of(record.to), record.bytes));
        }
    }

    /// Drops or duplicates some of the records in flight.
    fn drop_or_duplicate(&mut self) {
        for position in (0..self.in_flight.len()).rev() {
            match self.sample(6) {
                0 => drop(self.in_flight.swap_remove(position)),
                1 => self.in_flight.push(self.in_flight[position].clone()),
                _ => (),
            }
        }
    }

    /// Advances time in steps of 1 ms, delivering the records that are due and ticking the tables.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += MILLI;
            let now = self.now;
            let (due, rest) = self.in_flight.drain(..).partition(|(due_at, ..)| *due_at <= now);
            let _: &Vec<_> = &rest;
            self.in_flight = rest;
            let due: Vec<(Duration, usize, usize, Bytes)> = due;
            for (_, from, to, bytes) in due {
                self.table(to).receive(node(from), &bytes, now).expect("a record");
                self.send_pending(to);
            }
            for index in 0..self.tables.len() {
                if self.table(index).deadline() <= now {
                    self.table(index).tick(now);
                    assert!(self.table(index).deadline() > now);
                    self.send_pending(index);
                }
            }
        }
    }

    /// Returns the true hop count from `from` to each reachable member, passing only through
    /// members that relay.
    fn distances(&self, from: usize) -> BTreeMap<usize, usize> {
        let mut distances = BTreeMap::from([(from, 0)]);
        let mut queue = VecDeque::from([from]);
        while let Some(next) = queue.pop_front() {
            if next != from && self.non_relays.contains(&next) {
                continue;
            }
            for other in self.neighbours(next) {
                if !distances.contains_key(&other) {
                    distances.insert(other, distances[&next] + 1);
                    queue.push_back(other);
                }
            }
        }
        distances
    }

    /// Checks that following the next hops reaches every reachable member in the minimum number of
    /// hops.
    fn check(&mut self) {
        for from in 0..self.tables.len() {
            let distances = self.distances(from);
            for to in (0..self.tables.len()).filter(|to| *to != from) {
                let mut hops = 0;
                let mut current = from;
                while current != to {
                    let Some((next, process)) = self.table(current).next_hop(node(to), None) else {
                        break;
                    };
                    assert!(
                        process.is_some() || next == node(to),
                        "the process of a relayed peer is known"
                    );
                    (current, hops) = (index_of(next), hops + 1);
                    assert!(hops < self.tables.len(), "a loop from {from} to {to}");
                }
                let reached = (current == to).then_some(hops);
                assert_eq!(reached, distances.get(&to).copied(), "from {from} to {to}");
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Link(usize, usize),
    Unlink(usize, usize),
    Start(usize),
    DropOrDuplicate,
    Run(u32),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (0..12_usize, 0..12_usize).prop_map(|(one, two)| Step::Link(one, two)),
        2 => (0..12_usize, 0..12_usize).prop_map(|(one, two)| Step::Unlink(one, two)),
        1 => (0..12_usize).prop_map(Step::Start),
        3 => Just(Step::DropOrDuplicate),
        3 => (0..1500_u32).prop_map(Step::Run),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn routes_converge_to_shortest_paths(
        members in 2..=12_usize,
        non_relays in proptest::collection::btree_set(0..12_usize, 0..4),
        old_members in prop_oneof![2 => Just(0_usize), 1 => 1..=12_usize],
        seed in any::<u64>(),
        steps in proptest::collection::vec(step(), 1..40),
    ) {
        let mut net = TestNetwork::new(members, non_relays, seed);
        net.upgrade(old_members.min(members)..members);
        for step in steps {
            match step {
                Step::Link(one, two) => net.link(one % members, two % members),
                Step::Unlink(one, two) => net.unlink(one % members, two % members),
                Step::Start(index) => net.start(index % members),
                Step::DropOrDuplicate => net.drop_or_duplicate(),
                Step::Run(millis) => net.run(MILLI * millis),
            }
        }
        net.run(AGE_MAX + REFRESH_INTERVAL * 6);
        net.check();
        // Only refreshes remain, and each record crosses each link at most once in each direction.
        let before = net.sent_count;
        net.run(REFRESH_INTERVAL * 4);
        prop_assert!(net.sent_count - before <= 5 * members * 2 * net.links.len());
    }
}

#[test]
fn restarted_member_outranks_old_records() {
    let mut net = TestNetwork::new(3, BTreeSet::new(), 7);
    net.link(0, 1);
    net.link(1, 2);
    net.run(REFRESH_INTERVAL * 20);
    net.start(2);
    net.run(PUBLISH_INTERVAL_MIN * 10);
    net.check();
    let (_, process) = net.table(0).next_hop(node(2), None).expect("a route");
    let rows = net.tables[2].as_ref().expect("started").link_matrix(net.now).len();
    assert_eq!(rows, 3);
    assert_eq!(process.expect("known").start_id, net.last_start_id, "the current start id");
}

#[test]
fn departed_member_expires_from_table() {
    let mut net = TestNetwork::new(4, BTreeSet::new(), 7);
    for (one, two) in [(0, 1), (1, 2), (2, 0), (2, 3)] {
        net.link(one, two);
    }
    net.run(REFRESH_INTERVAL);
    assert_eq!(net.table(0).link_matrix(Duration::ZERO).len(), 4);
    net.unlink(2, 3);
    net.run(AGE_MAX + REFRESH_INTERVAL);
    assert_eq!(net.table(0).next_hop(node(3), None), None);
    assert_eq!(net.table(0).link_matrix(Duration::ZERO).len(), 3);
}

/// Returns a chain of three members with long-lived records, after a minute without changes, and
/// an older member without links.
fn quiet_chain() -> TestNetwork {
    let mut net = TestNetwork::new(4, BTreeSet::new(), 7);
    net.upgrade(0..3);
    net.link(0, 1);
    net.link(1, 2);
    net.run(REFRESH_INTERVAL * 15);
    let sent_count = net.sent_count;
    net.run(REFRESH_INTERVAL * 45);
    assert_eq!(net.sent_count, sent_count, "no refreshes");
    net.check();
    net
}

#[test]
fn old_member_gets_frequent_refreshes() {
    let mut net = quiet_chain();
    net.link(2, 3);
    for _ in 0..20 {
        net.run(REFRESH_INTERVAL);
        net.check();
    }
}

#[test]
fn long_lived_record_of_departed_expires() {
    let mut net = quiet_chain();
    net.unlink(1, 2);
    let now = net.now + MILLI * 100;
    net.run(MILLI * 100);
    net.table(0).tick(now);
    net.run(AGE_MAX + REFRESH_INTERVAL);
    assert_eq!(net.table(0).link_matrix(now).len(), 2);
}

#[test]
fn added_peer_is_routed_without_refresh() {
    let mut net = quiet_chain();
    let now = net.now;
    for (peers, is_routed) in [(vec![1], false), (vec![1, 2], true)] {
        net.table(0).set_peers(peers.into_iter().map(node).collect());
        net.table(0).tick(now);
        assert_eq!(net.table(0).next_hop(node(2), None).is_some(), is_routed);
    }
}

#[test]
fn one_sided_link_is_not_a_route() {
    let mut table = RoutingTable::new(MemberId::new(node(0), Incarnation(1)), 1, Relaying::On);
    table.set_peers([node(1), node(2)].into());
    table.link_up(node(1), Duration::ZERO);
    let mut receive_record = |from: usize, neighbours: &[usize]| {
        let bytes = record(from, 5, neighbours);
        table.receive(NodeId(2), &bytes, Duration::ZERO).expect("a record");
        table.next_hop(NodeId(3), None).map(|(via, _)| via)
    };
    assert_eq!(receive_record(1, &[0, 2]), None);
    assert_eq!(receive_record(2, &[1]), Some(node(1)));
}

#[test]
fn flapping_link_is_rate_limited() {
    let mut table = RoutingTable::new(MemberId::new(node(0), Incarnation(1)), 1, Relaying::On);
    table.set_peers([node(1), node(2)].into());
    table.link_up(node(1), Duration::ZERO);
    table.drain();
    for millis in 0..200 {
        let now = MILLI * millis;
        table.link_up(node(2), now);
        table.link_down(node(2), now);
        if table.deadline() <= now {
            table.tick(now);
        }
    }
    let record_count = table.drain().into_iter().filter(|record| record.to == node(1)).count();
    assert!(record_count <= 200 / 20 + 1, "{record_count} records");
}

fn record(publisher: usize, number: u64, neighbours: &[usize]) -> BytesMut {
    let neighbours = neighbours.iter().map(|index| node(*index)).collect();
    let (node, relaying, age) = (node(publisher), Relaying::On, Age(0));
    let mut bytes = BytesMut::new();
    LinkStateRecord {
        node,
        incarnation: Incarnation(1),
        start_id: 1,
        sequence: number,
        relaying,
        neighbours,
        age,
    }
    .encode(&mut bytes);
    bytes
}

#[test]
fn forwarding_is_throttled_but_keeps_last() {
    let mut table = RoutingTable::new(MemberId::new(node(0), Incarnation(1)), 1, Relaying::On);
    table.set_peers([node(1), node(2), node(3)].into());
    table.link_up(node(1), Duration::ZERO);
    table.link_up(node(2), Duration::ZERO);
    let mut forwarded = Vec::new();
    let mut run = |table: &mut RoutingTable, now| {
        if table.deadline() <= now {
            table.tick(now);
        }
        let outgoing = table.drain().into_iter().filter(|record| record.to == node(2));
        let records =
            outgoing.map(|record| LinkStateRecord::decode(&record.bytes).expect("a record"));
        forwarded
            .extend(records.filter(|record| record.node == node(3)).map(|record| record.sequence));
    };
    for number in 0..2000 {
        let now = MILLI * 200 * u32::try_from(number).expect("small") / 2000;
        // Each record differs from the previous one, and every third is about to expire.
        let mut bytes = record(3, number, &[1, usize::try_from(number % 3).expect("small") + 4]);
        if number % 3 == 0 {
            bytes[4..8].copy_from_slice(&4999_u32.to_le_bytes());
        }
        table.receive(node(1), &bytes, now).expect("a record");
        run(&mut table, now);
    }
    run(&mut table, MILLI * 200 + PUBLISH_INTERVAL_MIN);
    assert!(forwarded.len() <= 200 / 20 + 2, "{} records", forwarded.len());
    assert!(forwarded.is_sorted() && forwarded.last() == Some(&1999), "{forwarded:?}");
    assert_eq!(table.link_matrix(MILLI * 200).len(), 2, "one record a member");
}

#[test]
fn forged_max_sequence_expires() {
    let mut net = TestNetwork::new(3, BTreeSet::new(), 7);
    net.link(0, 1);
    net.link(1, 2);
    net.run(REFRESH_INTERVAL);
    let now = net.now;
    let forged = record(0, u64::MAX, &[]);
    for (index, from) in [(1, 2), (2, 1)] {
        assert_eq!(net.table(index).receive(node(from), &forged, now), Ok(Update::Changed));
        net.send_pending(index);
    }
    net.run(REFRESH_INTERVAL * 2);
    assert_eq!(
        net.table(2).next_hop(node(0), None),
        None,
        "the forged record wins until it expires"
    );
    net.run(AGE_MAX + REFRESH_INTERVAL * 2);
    net.check();
}

/// Returns the routing table and relay quotas of member 1, which has links to members 0 and 2.
fn middle_member() -> (RoutingTable, RelayQuotas) {
    let mut table = RoutingTable::new(MemberId::new(node(1), Incarnation(1)), 1, Relaying::On);
    table.set_peers([node(0), node(2)].into());
    table.link_up(node(0), Duration::ZERO);
    table.link_up(node(2), Duration::ZERO);
    let relay_bytes_per_second = std::num::NonZeroU64::new(1000).expect("above zero");
    let limits = Limits { relay_bytes_per_second, relay_queue_bytes_max: 600, ..Limits::default() };
    (table, RelayQuotas::new(Relaying::On, limits))
}

#[test]
fn relay_admits_or_reports_drop_reason() {
    let (mut table, mut relay) = middle_member();
    let valid = Header { hops: 2, ..Header::new(FrameKind::Relayed, node(0), node(2)) };
    let zero = Duration::ZERO;
    let mut admit = |from, header, now| relay.admit(&mut table, node(from), header, 400, now);
    assert_eq!(admit(0, valid, zero), Ok((node(2), Header { hops: 1, ..valid })));
    assert_eq!(admit(0, Header { hops: 0, ..valid }, zero), Err(DropReason::HopsUsedUp));
    let unknown = NodeId(9);
    assert_eq!(
        admit(0, Header { destination: unknown, ..valid }, zero),
        Err(DropReason::Misaddressed)
    );
    assert_eq!(admit(0, Header { source: unknown, ..valid }, zero), Err(DropReason::Misaddressed));
    assert_eq!(admit(2, valid, zero), Err(DropReason::NoWay), "only back");
    assert_eq!(admit(0, valid, zero), Err(DropReason::QueueFull));
    relay.release(node(0), node(2), 400);
    assert!(relay.admit(&mut table, node(0), valid, 400, zero).is_ok());
    relay.release(node(0), node(2), 400);
    let mut admit = |from, header, now| relay.admit(&mut table, node(from), header, 400, now);
    assert_eq!(admit(0, valid, zero), Err(DropReason::OverRate));
    let other = Header { source: node(2), destination: node(0), ..valid };
    assert!(admit(2, other, zero).is_ok(), "another pair has its own quota");
    assert!(admit(0, valid, Duration::from_secs(1)).is_ok(), "and this one again, after a while");
    let mut disabled = RelayQuotas::new(Relaying::Off, Limits::default());
    assert_eq!(disabled.admit(&mut table, node(0), valid, 400, zero), Err(DropReason::RelayingOff));
}

#[test]
fn arbitrary_records_keep_table_consistent() {
    let mut state = 1_u64;
    let mut decoded = 0;
    for _ in 0..2000 {
        let mut input = Vec::new();
        for _ in 0..8 {
            let mut sample = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % below
            };
            let mut chunk = BytesMut::new();
            chunk.extend_from_slice(&[u8::try_from(sample(256)).expect("a byte")]);
            let neighbours: BTreeSet<_> = (0..4).map(|_| NodeId(sample(7) + 10)).collect();
            LinkStateRecord {
                node: NodeId(sample(8)),
                incarnation: Incarnation(sample(2)),
                start_id: sample(3),
                sequence: sample(20),
                relaying: if sample(4) == 0 { Relaying::Off } else { Relaying::On },
                neighbours,
                age: Age(u32::try_from(sample(6000)).expect("small")),
            }
            .encode(&mut chunk);
            chunk.resize(73, 0);
            if sample(3) == 0 {
                let index = usize::try_from(sample(73)).expect("small");
                chunk[index] ^= 1 << sample(8);
            }
            input.extend_from_slice(&chunk);
        }
        decoded += check_records(&input);
    }
    assert!(decoded > 1000, "{decoded} records were decoded");
}

#[test]
fn lost_link_casts_doubt_on_the_other_links_of_both_ends() {
    let mut net = TestNetwork::new(4, BTreeSet::new(), 1);
    for (one, other) in [(0, 1), (0, 2), (1, 2), (2, 3)] {
        net.link(one, other);
    }
    net.run(REFRESH_INTERVAL);

    // Only the first member notices that the second has gone.
    let now = net.now;
    net.table(0).link_down(node(1), now);
    net.send_pending(0);
    net.run(REFRESH_INTERVAL);

    let doubtful = [0, 2, 3].map(|index| net.table(index).take_doubtful_links());
    assert_eq!(doubtful, [[node(2)].into(), [node(1)].into(), BTreeSet::new()]);
}
