//! The simulated network. [`Network`] decides when a message arrives, and whether it is lost or
//! duplicated. Each direction of a link has its own faults. Without a direct link, a message takes
//! the shortest path through relays.
//!
//! The checkers inspect each outgoing message before the network delays, duplicates or drops it.

use super::packet::Packet;
use super::random::{LINK_STREAMS, RandomStreams};
use super::schedule::{Latency, Plan};
use super::{InTransit, SimEvent, Simulation};
use crate::common::random::Random;
use crate::common::units::{MILLISECOND, SECOND};
use crate::trace::TraceEvent;
use bytes::Bytes;
use holm_raft_core::{Body, Entry, EntryId, Input, Message, PeerLink};

/// The maximum number of relays on a path.
const HOPS_MAX: usize = 16;
/// The latency that a relay adds, in microseconds.
pub const RELAY_MICROS: u64 = 100;
/// The size of a message without entries or other data, in bytes.
pub const HEADER_BYTES: u64 = 64;
/// On wide-area links, the longest wait of a message without data behind data, in microseconds.
pub const OVERTAKING_MICROS: u64 = 50_000;
/// The window that a measurement reports, in bytes.
pub(super) const WINDOW_BYTES: u64 = 4_096;
/// The most data that waits for a link, measured by the time to transmit it.
const QUEUE_TIME_MAX: u64 = 2 * SECOND;
/// A reordered message is delayed by up to about this multiple of the link's highest latency.
const REORDER_DELAY_FACTOR: u64 = 20;
/// With a long-tailed distribution, one message in this many is slow.
const LONG_TAIL_ONE_IN: u64 = 50;
/// The factor by which such a message takes longer.
const LONG_TAIL_FACTOR: u64 = 10;

/// The state of all links and relays.
pub struct Network {
    member_count: usize,
    links: Vec<LinkDirection>,
    /// The random number stream of each link direction.
    streams: RandomStreams,
    latency: Latency,
    loss: u64,
    repeats: u64,
    repeat_late: u64,
    reorders: u64,
    /// The latest arrival for each sender and receiver. Empty until [`Self::order_routes`].
    route_arrivals: Vec<u64>,
    relaying: bool,
    /// Whether messages without data overtake the data that waits for a thin link.
    has_priorities: bool,
    /// The number of active faults that disable relaying.
    pub no_relay: u32,
    /// Whether each member is running, and can therefore relay.
    pub up: Vec<bool>,
    /// A cache of the next hop for each pair of members. It is cleared whenever a link or a relay
    /// changes.
    routes: Vec<Option<Option<usize>>>,
    /// The number of times that the cache has been cleared.
    route_changes: u64,
}

/// A value that changes whenever a route may have changed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RouteVersion {
    changes: u64,
    no_relay: u32,
}

/// One direction of a link.
#[derive(Clone, Debug, Default)]
pub struct LinkDirection {
    exists: bool,
    low: u64,
    high: u64,
    /// The number of active faults that cut the link, so that routing avoids it.
    pub cuts: u32,
    /// The number of active faults that drop all messages without routing noticing.
    pub(crate) half_open: u32,
    /// The number of active faults that drop only the appends with entries.
    pub(crate) drops_entries: u32,
    pub(crate) latency_factor: u64,
    pub loss: u64,
    pub repeats: u64,
    pub(crate) reorders: u64,
    /// The bandwidth in bytes per millisecond, or 0 for unlimited.
    pub bytes_per_milli: u64,
    /// The time at which the previous message has been fully transmitted.
    busy_until: u64,
    /// The arrival time of the previous message. Later messages do not arrive earlier, unless they
    /// are reordered.
    last_arrival: u64,
}

/// The outcome of sending a message.
pub enum SendOutcome {
    /// The message arrives at `arrives_at`, and a duplicate may arrive at `duplicate_at`.
    Arrives { arrives_at: u64, duplicate_at: Option<u64> },
    /// The message is lost, for this reason.
    Lost(Loss),
}

/// The reason why a message is lost.
#[derive(Clone, Copy)]
pub enum Loss {
    NoRoute,
    HalfOpen,
    DroppedEntries,
    Random,
    FullQueue,
}

impl Loss {
    /// Returns the reason's name in traces and coverage tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoRoute => "no way",
            Self::HalfOpen => "half-open",
            Self::DroppedEntries => "dropped entries",
            Self::Random => "loss",
            Self::FullQueue => "full queue",
        }
    }
}

impl Network {
    /// Creates the plan's links, each in both directions and without faults. All members start as
    /// down.
    pub fn for_plan(plan: &Plan) -> Self {
        let settings = &plan.settings;
        let member_count = plan.islands.len();

        let mut links = vec![
            LinkDirection { latency_factor: 1, ..LinkDirection::default() };
            member_count * member_count
        ];
        for link in &plan.links {
            let a = index_of_member(link.from);
            let b = index_of_member(link.to);
            for link_idx in [a * member_count + b, b * member_count + a] {
                links[link_idx].exists = true;
                links[link_idx].low = link.low;
                links[link_idx].high = link.high;
            }
        }

        Self {
            member_count,
            links,
            streams: RandomStreams::for_plan(plan, LINK_STREAMS, member_count * member_count),
            latency: settings.latency,
            loss: settings.loss,
            repeats: settings.duplicates,
            repeat_late: settings.duplicate_delay,
            reorders: settings.reorders,
            route_arrivals: Vec::new(),
            relaying: settings.relaying,
            has_priorities: settings.is_wide_area(),
            no_relay: 0,
            route_changes: 0,
            up: vec![false; member_count],
            routes: vec![None; member_count * member_count],
        }
    }

    /// Clears the cached routes, after a link or a relay has changed.
    pub fn invalidate_routes(&mut self) {
        self.routes.fill(None);
        self.route_changes += 1;
    }

    pub(super) const fn route_version(&self) -> RouteVersion {
        RouteVersion { changes: self.route_changes, no_relay: self.no_relay }
    }

    pub(super) fn has_route(&mut self, from: usize, to: usize) -> bool {
        self.next_hop(from, to).is_some()
    }

    /// Returns the state of the link in the direction from `from` to `to`.
    pub fn direction(&mut self, from: usize, to: usize) -> &mut LinkDirection {
        &mut self.links[from * self.member_count + to]
    }

    /// Ends all network faults, and enables relaying on all members.
    pub fn heal(&mut self) {
        for link in &mut self.links {
            link.cuts = 0;
            link.half_open = 0;
            link.drops_entries = 0;
            link.latency_factor = 1;
            link.loss = 0;
            link.repeats = 0;
            link.reorders = 0;
            link.bytes_per_milli = 0;
        }

        self.loss = 0;
        self.repeats = 0;
        self.reorders = 0;
        self.no_relay = 0;
        self.relaying = true;
        self.latency = Latency::Uniform;
        self.invalidate_routes();
    }

    /// Keeps all further messages between two members in order. Otherwise the relays of a
    /// wide-area network reorder them even without a fault.
    pub(crate) fn order_routes(&mut self) {
        self.route_arrivals = vec![0; self.links.len()];
    }

    /// Simulates sending a message of `bytes` bytes at the time `now`, hop by hop, and returns the
    /// arrival time or the reason for the loss. Fills `via` with the relays on the path.
    ///
    /// Times are in microseconds. The rates of loss, reordering and duplication (`repeats`) are in
    /// millionths; each is the sum of the network's background rate and the link's own rate.
    pub fn send(
        &mut self,
        now: u64,
        from: usize,
        to: usize,
        bytes: u64,
        via: &mut Vec<usize>,
    ) -> SendOutcome {
        via.clear();
        let mut current = from;
        let mut time = now;
        let mut duplicate_delay = None;

        loop {
            let Some(next) = self.next_hop(current, to) else {
                return SendOutcome::Lost(Loss::NoRoute);
            };
            let link_idx = current * self.member_count + next;
            let link = &mut self.links[link_idx];

            // A half-open link drops all messages, although routing still uses the link.
            if link.half_open > 0 {
                return SendOutcome::Lost(Loss::HalfOpen);
            }
            let random = self.streams.stream(link_idx, now);
            if random.happens(self.loss + link.loss) {
                return SendOutcome::Lost(Loss::Random);
            }

            // On a link with limited bandwidth, the message queues behind earlier ones, unless it
            // has no data and may overtake them. A bandwidth of 0 means unlimited: `checked_div`
            // then returns `None`.
            let overtakes = self.has_priorities && bytes == HEADER_BYTES && link.busy_until > time;
            if overtakes {
                time = link.busy_until.min(time + OVERTAKING_MICROS);
            } else if let Some(transmit_micros) =
                (bytes * MILLISECOND).checked_div(link.bytes_per_milli)
            {
                let starts_at = link.busy_until.max(time);
                link.busy_until = starts_at + transmit_micros;
                if link.busy_until > now + QUEUE_TIME_MAX {
                    // Drop the message, because senders never block.
                    link.busy_until = starts_at;
                    return SendOutcome::Lost(Loss::FullQueue);
                }
                time = link.busy_until;
            }

            let latency =
                sample_latency(random, self.latency, link.low, link.high) * link.latency_factor;
            let mut arrives_at = time + latency;

            // A reordered message gets an extra delay, so that later messages can overtake it. All
            // other messages arrive in FIFO order.
            if random.happens(self.reorders + link.reorders) {
                arrives_at += random.between(0, REORDER_DELAY_FACTOR * link.high + MILLISECOND);
            } else if !overtakes {
                arrives_at = arrives_at.max(link.last_arrival);
                // On a wide-area route, a message that is still far from its relay must not delay
                // the relay's own messages.
                if current == from || !self.has_priorities {
                    link.last_arrival = arrives_at;
                }
            }

            if random.happens(self.repeats + link.repeats) {
                // The duplicate arrives up to `repeat_late` after the original.
                duplicate_delay = Some(random.between(0, self.repeat_late));
            }

            time = arrives_at;
            if next == to {
                break;
            }
            via.push(next);
            if via.len() > HOPS_MAX {
                return SendOutcome::Lost(Loss::NoRoute);
            }
            time += RELAY_MICROS;
            current = next;
        }

        if let Some(previous) = self.route_arrivals.get_mut(from * self.member_count + to) {
            time = time.max(*previous);
            *previous = time;
        }

        let duplicate_at = duplicate_delay.map(|delay| time + delay);
        SendOutcome::Arrives { arrives_at: time, duplicate_at }
    }

    /// Returns the measurements of the path from the member `from` to `to` at the time `now`, or
    /// `None` unless a path exists in both directions.
    pub fn measure(&mut self, now: u64, from: usize, to: usize) -> Option<PeerLink> {
        let mut measured = PeerLink::default();
        let mut micros = 0;

        // The round trip is the sum of the highest latency of each hop, there and back.
        for (source, destination) in [(from, to), (to, from)] {
            let mut current = source;
            while current != destination {
                let next = self.next_hop(current, destination)?;
                let link = &self.links[current * self.member_count + next];
                micros += link.high * link.latency_factor;
                measured.is_relayed |= next != destination;
                measured.is_sending |= source == from && link.busy_until > now;
                current = next;
            }
        }

        measured.round_trip_millis = micros / MILLISECOND;
        measured.window_bytes = WINDOW_BYTES;
        // Only a connection knows when the peer was last heard.
        measured.silence_millis = u64::MAX;
        Some(measured)
    }

    /// Returns each pair of sender and receiver, numbered from 1, whose route delivers all kinds of
    /// messages.
    pub(crate) fn connected_pairs(&mut self) -> Vec<(u64, u64)> {
        let count = self.member_count;
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let delivers = |&(from, to): &(usize, usize)| {
            self.highest_latency(from, to).is_some() && !self.drops_entries(from, to)
        };

        pairs.filter(delivers).map(|(from, to)| (from as u64 + 1, to as u64 + 1)).collect()
    }

    /// Returns the highest latency of a route without queues, in microseconds, or `None` if the
    /// route is missing or half-open.
    pub(super) fn highest_latency(&mut self, mut from: usize, to: usize) -> Option<u64> {
        let mut latency = 0;
        while from != to {
            let next = self.next_hop(from, to)?;
            let link = self.direction(from, next);
            if link.half_open > 0 {
                return None;
            }

            latency += link.high * link.latency_factor;
            if next != to {
                latency += RELAY_MICROS;
            }
            from = next;
        }
        Some(latency)
    }

    /// Returns whether a link on the route drops the appends with entries.
    pub fn drops_entries(&mut self, mut from: usize, to: usize) -> bool {
        while from != to
            && let Some(next) = self.next_hop(from, to)
        {
            if self.direction(from, next).drops_entries > 0 {
                return true;
            }
            from = next;
        }
        false
    }

    /// Returns the members on the shortest path from `from` to `to`, including both.
    pub fn route(&mut self, from: usize, to: usize) -> Option<Vec<usize>> {
        let mut route = vec![from];
        while let Some(&last) = route.last().filter(|last| **last != to) {
            route.push(self.next_hop(last, to)?);
        }

        // The limit counts only the relays, without the two ends.
        Some(route).filter(|route| route.len() <= HOPS_MAX + 2)
    }

    /// Samples the latency of one packet on a direct link, and whether the packet is lost.
    pub fn sample_packet(&mut self, now: u64, from: usize, to: usize) -> (u64, bool) {
        let link_idx = from * self.member_count + to;
        let link = &self.links[link_idx];
        let random = self.streams.stream(link_idx, now);

        let is_lost = random.happens(link.loss) || link.half_open > 0;
        (sample_latency(random, self.latency, link.low, link.high) * link.latency_factor, is_lost)
    }

    pub fn has_link(&self, from: usize, to: usize) -> bool {
        self.links[from * self.member_count + to].exists
    }

    /// Returns whether a direct link exists and is not cut. A half-open link still counts as
    /// usable.
    pub fn is_usable(&self, from: usize, to: usize) -> bool {
        let link = &self.links[from * self.member_count + to];
        link.exists && link.cuts == 0
    }

    /// Returns the next hop on the shortest path of uncut links from member `from` to member `to`,
    /// or `None` if no path exists. A direct link is always preferred.
    fn next_hop(&mut self, from: usize, to: usize) -> Option<usize> {
        if self.is_usable(from, to) {
            return Some(to);
        }

        // Any other path needs relays. The run's settings may disable relaying, and so may active
        // faults, which `no_relay` counts.
        if !self.relaying || self.no_relay > 0 {
            return None;
        }

        // `routes` caches the result for each pair of members. The outer `None` means "not computed
        // yet", and `Some(None)` means "no path".
        if self.routes[from * self.member_count + to].is_none() {
            let next = self.find_next_hop(from, to);
            self.routes[from * self.member_count + to] = Some(next);
        }
        self.routes[from * self.member_count + to].flatten()
    }

    /// Finds the next hop by a breadth-first search from the destination. Among equally short
    /// paths, the next hop with the lowest index wins.
    fn find_next_hop(&self, from: usize, to: usize) -> Option<usize> {
        // The number of hops from each member to `to`; `usize::MAX` until the search reaches the
        // member.
        let mut distance = vec![usize::MAX; self.member_count];
        distance[to] = 0;
        let mut queue = std::collections::VecDeque::from([to]);

        while let Some(current) = queue.pop_front() {
            for neighbour in 0..self.member_count {
                // Only running members relay. The sender starts the path and need not relay.
                let can_relay = neighbour == from || self.up[neighbour];
                if distance[neighbour] == usize::MAX
                    && can_relay
                    && self.is_usable(neighbour, current)
                {
                    distance[neighbour] = distance[current] + 1;
                    queue.push_back(neighbour);
                }
            }
        }

        let is_closer = |next: &usize| {
            self.is_usable(from, *next)
                && distance[*next] != usize::MAX
                && distance[*next] < distance[from]
        };
        (0..self.member_count).find(is_closer)
    }

    /// Computes the connected components of the topology, ignoring faults and optionally excluding
    /// the members `without`. Returns a component id for each member.
    pub fn components(&self, without: &[usize]) -> Vec<usize> {
        // Propagate the lowest member index along the links, until it labels the whole component.
        let mut component: Vec<usize> = (0..self.member_count).collect();
        for _ in 0..self.member_count {
            for a in 0..self.member_count {
                for b in 0..self.member_count {
                    let is_excluded = without.contains(&a) || without.contains(&b);
                    if self.links[a * self.member_count + b].exists && !is_excluded {
                        let min = component[a].min(component[b]);
                        component[a] = min;
                        component[b] = min;
                    }
                }
            }
        }
        component
    }
}

/// Samples the latency of a link with the bounds `low` and `high`. Only a long tail exceeds `high`.
fn sample_latency(random: &mut Random, distribution: Latency, low: u64, high: u64) -> u64 {
    const ABOVE_LOW_ONE_IN: u64 = 4;

    match distribution {
        Latency::LongTail => {
            let latency = random.between(low, high);
            if random.one_in(LONG_TAIL_ONE_IN) { latency * LONG_TAIL_FACTOR } else { latency }
        }
        Latency::MostlyLow if !random.one_in(ABOVE_LOW_ONE_IN) => low,
        Latency::Uniform | Latency::MostlyLow => random.between(low, high),
    }
}

/// Converts a member's number, which starts at 1, to its index.
pub fn index_of_member(member: u64) -> usize {
    usize::try_from(member.saturating_sub(1)).expect("a few members")
}

/// Returns `message` as its receiver would decode it, so that its entries share no memory with the
/// sender's log.
pub(crate) fn off_the_wire(mut message: Message) -> Message {
    if let Body::Append { entries, .. } = &mut message.body {
        for entry in entries {
            copy_data(entry);
        }
    }
    message
}

/// Replaces the entry's data with a copy, so that the entry no longer keeps a log file mapped.
pub(crate) fn copy_data(entry: &mut Entry) {
    entry.data = Bytes::copy_from_slice(&entry.data);
}

/// Returns the approximate encoded size of `message`, in bytes.
pub fn bytes(message: &Message) -> u64 {
    HEADER_BYTES
        + match &message.body {
            Body::Append { entries, .. } => entries.iter().map(Entry::weight).sum(),
            Body::Snapshot(chunk) => chunk.data.len() as u64,
            Body::Propose { data, .. } => data.len() as u64,
            _ => 0,
        }
}

/// Estimates whether `message` is an `Append` that would truncate a log whose last entry is `last`.
/// The caller must confirm that the log's last entry has changed.
pub fn replaces(message: &Message, last: EntryId) -> bool {
    let Body::Append { prev, entries, .. } = &message.body else { return false };
    let Some(first) = entries.first() else { return false };
    let Some(end) = entries.last() else { return false };

    // `held` is the message's entry at the log's last index, if the message has one. A message that
    // starts inside the log counts as truncating if that entry differs from `last`, or if the
    // message ends before `last`.
    let after = last.index.0.checked_sub(first.id.index.0);
    let held = after.and_then(|at| entries.get(usize::try_from(at).ok()?));
    prev.index < last.index && (end.id.index < last.index || held.is_some_and(|e| e.id != last))
}

impl Simulation {
    /// Runs the checkers on a message that the member `from` sends, and passes the message to the
    /// simulated network.
    pub(super) fn send(&mut self, from: usize, message: Message) {
        let to = index_of_member(message.to.node.0);
        if to >= self.members.len() {
            return;
        }
        if let Err(violation) = self.check_witness_traffic(from, to, &message) {
            self.record_violation(violation);
        }
        if let Body::Received { stored, .. } = message.body {
            self.outages.record_snapshot_bytes(message.from.node.0, stored, self.now);
        }
        self.send_packet(from, to, Packet::Message(message));
    }

    /// Schedules the delivery of a packet and of any duplicate, or traces the loss.
    pub(super) fn send_packet(&mut self, from: usize, to: usize, packet: Packet) {
        self.messages += 1;
        let id = self.messages;
        let mut via = std::mem::take(&mut self.relay_path);
        let sent = if packet.has_entries() && self.network.drops_entries(from, to) {
            via.clear();
            SendOutcome::Lost(Loss::DroppedEntries)
        } else {
            self.network.send(self.now, from, to, packet.bytes(), &mut via)
        };
        if !via.is_empty() {
            self.coverage.count_event("relayed");
        }

        match sent {
            SendOutcome::Lost(loss) => {
                if let Packet::Message(message) = &packet {
                    self.report_unsent(from, message, loss);
                }
                self.trace.record(self.now, || TraceEvent::Lost {
                    id,
                    kind: packet.name(),
                    from: from as u64 + 1,
                    to: to as u64 + 1,
                    why: loss.name(),
                });
            }
            SendOutcome::Arrives { arrives_at, duplicate_at } => {
                self.outages.record_message(self.now, arrives_at);
                let sender = self.members[from].process();
                let original = InTransit { packet, from, sender, to, id };
                self.trace_sent(&original, &via, arrives_at);

                if let Some(duplicate_at) = duplicate_at {
                    self.messages += 1;
                    let id = self.messages;
                    self.coverage.count_event("arrived twice");
                    let copy = InTransit { packet: original.packet.clone(), id, ..original };
                    self.trace_sent(&copy, &via, duplicate_at);
                    self.schedule_delivery(copy, duplicate_at);
                }
                self.schedule_delivery(original, arrives_at);
            }
        }
        self.relay_path = via;
    }

    /// Tells the sender's core about a forwarded proposal or read that could not be sent at all,
    /// because no route exists or a queue is full. The core can then refuse the request. Simplified
    /// runs (version 2 schedules) lack this report.
    fn report_unsent(&mut self, from: usize, message: &Message, loss: Loss) {
        let is_simplified = self.plan.settings.is_simplified();
        let (Body::Propose { number, .. } | Body::Read { number, .. }) = message.body else {
            return;
        };
        if !is_simplified && matches!(loss, Loss::NoRoute | Loss::FullQueue) {
            self.members[from].handle(Input::Unsent { number });
            self.schedule_after(0, SimEvent::Iteration(from));
        }
    }

    fn schedule_delivery(&mut self, message: InTransit, arrives_at: u64) {
        let slot = self.in_transit.insert(message);
        self.schedule_at(arrives_at, SimEvent::Deliver(slot));
    }

    /// Records a sent message in the trace.
    fn trace_sent(&mut self, sent: &InTransit, via: &[usize], arrives_at: u64) {
        let InTransit { ref packet, from, to, id, .. } = *sent;
        self.trace.record(self.now, || TraceEvent::Sent {
            id,
            kind: packet.name(),
            from: from as u64 + 1,
            to: to as u64 + 1,
            term: packet.term().0,
            via: via.iter().map(|relay| *relay as u64 + 1).collect(),
            due: arrives_at,
            says: packet.describe(),
        });
    }
}
