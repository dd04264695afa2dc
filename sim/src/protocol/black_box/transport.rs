//! Carries messages between members, as datagrams or over a model of Holm's transport on TCP.
//!
//! Each link is one connection. A lost segment is retransmitted, and blocks the later ones until it
//! arrives. The sender detects the loss when a later segment is acknowledged (RACK, RFC 8985), or
//! else by a timeout with exponential backoff. There is no congestion window. As with Holm's send
//! window, a backlog waits in the sender's queue, where urgent messages overtake it.

use super::{Cluster, Event};
use crate::common::units::MILLISECOND;
use crate::protocol::{Frame, Priority, Protocol};
use crate::trace::TraceEvent;
use holm_raft_core::PeerLink;
use holm_sim_core::core_sim::network::{Loss, OVERTAKING_MICROS, RELAY_MICROS, SendOutcome};
use serde::Deserialize;
use std::collections::{BTreeMap, VecDeque};

/// The maximum segment size on Ethernet, with TCP timestamps.
const SEGMENT_BYTES_MAX: u64 = 1_448;
/// The minimum that Linux adds to the round-trip time for its retransmission timeout.
const TIMEOUT_MICROS_MIN: u64 = 200_000;
/// A connection closes at this many timeouts of one segment, in place of Holm's keepalive timeout.
const TIMEOUTS_MAX: u32 = 4;
/// The default of the transport's `queue_frames_max`.
const QUEUE_MESSAGES_MAX: usize = 4_096;
/// No message is duplicated while more events than this are pending. Otherwise the messages of
/// members that keep responding to each other would multiply without end.
const DUPLICATION_EVENTS_MAX: usize = 1_000;

/// The model of the links.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Transport {
    /// A lost message stays lost, and all messages share one queue.
    #[default]
    Datagram,
    #[serde(alias = "TCP")]
    Tcp,
}

/// The sender and the receiver on a direct link.
#[derive(Clone, Copy)]
pub(super) struct Hop {
    from: usize,
    to: usize,
}

/// A message in flight.
#[derive(Clone)]
pub(super) struct Envelope<M> {
    /// The index of the message's `Sent` event in the trace, which is also its id.
    pub(super) line: usize,
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) frame: Frame<M>,
    pub(super) bytes: u64,
    pub(super) priority: Priority,
    /// The rest of the path, beginning with the member that holds the message.
    pub(super) route: Vec<usize>,
}

/// One direction of a TCP connection. Times are in microseconds.
pub(super) struct Connection<M> {
    /// The urgent and the other messages, each with its unsent bytes.
    queues: [VecDeque<(u64, Envelope<M>)>; 2],
    /// The segments that the receiver has not read, by their increasing numbers.
    segments: BTreeMap<u64, Segment<M>>,
    /// The lost segments after which no segment has got through.
    undetected: Vec<u64>,
    /// The time at which the link has transmitted all segments.
    busy_until: u64,
    /// The time of the latest message between the two members, on any route.
    pub(super) delivered_at: u64,
}

struct Segment<M> {
    bytes: u64,
    /// The message that ends in this segment.
    envelope: Option<Envelope<M>>,
    is_lost: bool,
    /// The time of the arrival, or of the retransmission if the segment is lost.
    due: u64,
    timeouts: u32,
}

impl<M> Connection<M> {
    pub(super) fn new() -> Self {
        Self {
            queues: Default::default(),
            segments: BTreeMap::new(),
            undetected: Vec::new(),
            busy_until: 0,
            delivered_at: 0,
        }
    }

    /// Takes the next TCP segment from the queues, urgent messages first. Returns `None` while the
    /// link's backlog exceeds `OVERTAKING_MICROS`, which models a full send window.
    fn next_segment(&mut self, now: u64) -> Option<Segment<M>> {
        let queue = self.queues.iter_mut().find(|queue| !queue.is_empty());
        let queue = queue.filter(|_| self.busy_until <= now + OVERTAKING_MICROS)?;

        let (unsent, _) = &mut queue[0];
        let bytes = SEGMENT_BYTES_MAX.min(*unsent);
        *unsent -= bytes;

        // A message arrives with its last segment.
        let envelope = queue.pop_front_if(|(unsent, _)| *unsent == 0).map(|(_, envelope)| envelope);
        Some(Segment { bytes, envelope, is_lost: false, due: now, timeouts: 0 })
    }
}

impl<P: Protocol> Cluster<P> {
    /// Routes and traces a message, and sends it over TCP or as a datagram.
    pub(super) fn send(&mut self, mut envelope: Envelope<P::Message>) {
        let Envelope { from, to, bytes, .. } = envelope;
        envelope.route = self.network.route(from, to).unwrap_or_default();
        self.trace_sent(&envelope);

        if from == to {
            return self.schedule(self.now, Event::Deliver(envelope));
        }
        if envelope.priority == Priority::Entries && self.network.drops_entries(from, to) {
            return self.trace_loss(&envelope, Loss::DroppedEntries.name());
        }
        if self.options.transport == Transport::Tcp {
            return self.enqueue(envelope);
        }

        match self.network.send(self.now, from, to, bytes, &mut Vec::new()) {
            SendOutcome::Lost(loss) => self.trace_loss(&envelope, loss.name()),
            SendOutcome::Arrives { arrives_at, duplicate_at } => {
                if let Some(time) = duplicate_at
                    && self.queue.len() <= DUPLICATION_EVENTS_MAX
                {
                    let copy = Envelope { line: self.trace.lines().len(), ..envelope.clone() };
                    self.trace_sent(&copy);
                    self.trace.set_delivery_time(copy.line, time);
                    self.schedule(time, Event::Deliver(copy));
                }
                self.trace.set_delivery_time(envelope.line, arrives_at);
                self.schedule(arrives_at, Event::Deliver(envelope));
            }
        }
    }

    pub(super) fn trace_sent(&mut self, envelope: &Envelope<P::Message>) {
        let Envelope { line, from, to, .. } = *envelope;
        self.trace.record(self.now, || {
            let (kind, term, says) = Self::trace_frame(&envelope.frame);
            let relays = envelope.route.iter().filter(|member| ![from, to].contains(member));
            let via = relays.map(|relay| *relay as u64 + 1).collect();
            let from = from as u64 + 1;
            let to = to as u64 + 1;
            TraceEvent::Sent { id: line as u64, kind, from, to, term, via, due: self.now, says }
        });
    }

    /// Returns a frame's kind, term and content, for traces.
    fn trace_frame(frame: &Frame<P::Message>) -> (&'static str, u64, String) {
        match frame {
            Frame::Message(message) => P::trace_message(message),
            Frame::Control(data) => ("control", 0, format!("{} bytes", data.len())),
        }
    }

    pub(super) fn trace_loss(&mut self, envelope: &Envelope<P::Message>, why: &'static str) {
        self.trace.record(self.now, || {
            let (kind, ..) = Self::trace_frame(&envelope.frame);
            let from = envelope.from as u64 + 1;
            let to = envelope.to as u64 + 1;
            TraceEvent::Lost { id: envelope.line as u64, kind, from, to, why }
        });
    }

    /// Queues a message for the next hop of its route.
    pub(super) fn enqueue(&mut self, mut envelope: Envelope<P::Message>) {
        // The route begins with the member that holds the message, followed by the next hop.
        let hop = envelope.route.first_chunk().map(|&[from, to]| Hop { from, to });
        let Some(hop) = hop.filter(|hop| self.is_connected(*hop)) else {
            return self.trace_loss(&envelope, Loss::NoRoute.name());
        };

        let [urgent, others] = &mut self.connections[hop.from][hop.to].queues;
        let queue = if envelope.priority == Priority::Urgent { urgent } else { others };
        if queue.len() >= QUEUE_MESSAGES_MAX {
            return self.trace_loss(&envelope, Loss::FullQueue.name());
        }

        envelope.route.remove(0);
        queue.push_back((envelope.bytes, envelope));
        self.poll(hop, None);
    }

    /// Retransmits the segment `number` if that is due, sends queued data, and passes on the
    /// messages that have arrived in order.
    pub(super) fn poll(&mut self, hop: Hop, number: Option<u64>) {
        let Hop { from, to } = hop;
        let now = self.now;

        let connection = &mut self.connections[from][to];
        if let Some(number) = number
            && let Some(segment) = connection.segments.get_mut(&number)
            && (segment.is_lost && segment.due <= now)
        {
            // If no later segment has revealed the loss, the retransmission timer has expired.
            let undetected = connection.undetected.extract_if(.., |lost| *lost == number).next();
            segment.timeouts += u32::from(undetected.is_some());
            if segment.timeouts == TIMEOUTS_MAX {
                return self.close(hop);
            }
            self.transmit(hop, number);
        }

        while let Some(segment) = self.connections[from][to].next_segment(now) {
            // The count of scheduled events serves as the segment's number. It increases, because
            // each transmission schedules an event.
            self.connections[from][to].segments.insert(self.scheduled, segment);
            self.transmit(hop, self.scheduled);
        }

        // TCP delivers in order, so a lost segment blocks those behind it.
        while let Some(first) = self.connections[from][to].segments.first_entry()
            && (!first.get().is_lost && first.get().due <= now)
        {
            match first.remove().envelope {
                Some(envelope) if envelope.to == to => self.schedule(now, Event::Deliver(envelope)),
                Some(envelope) => self.schedule(now + RELAY_MICROS, Event::Forward(envelope)),
                None => {}
            }
        }
    }

    /// Puts a segment on the link, and schedules its arrival or its retransmission.
    fn transmit(&mut self, hop: Hop, number: u64) {
        let Hop { from, to } = hop;
        let (latency, is_lost) = self.network.sample_packet(self.now, from, to);
        let round_trip = 2 * latency;

        // The segment queues behind the earlier ones. A rate of 0 means unlimited.
        let bytes_per_milli = self.network.direction(from, to).bytes_per_milli;
        let connection = &mut self.connections[from][to];
        let segment = connection.segments.get_mut(&number).expect("the segment is in flight");
        let duration = (segment.bytes * MILLISECOND).checked_div(bytes_per_milli).unwrap_or(0);
        let sent_at = connection.busy_until.max(self.now) + duration;
        connection.busy_until = sent_at;

        // TCP's retransmission timeout doubles with each expiry.
        let timeout = (round_trip + TIMEOUT_MICROS_MIN) << segment.timeouts;
        let due = sent_at + if is_lost { timeout } else { latency };
        segment.is_lost = is_lost;
        segment.due = due;

        if is_lost {
            connection.undetected.push(number);
            let says = || format!("a TCP segment from {} to {} is lost", from + 1, to + 1);
            self.trace.record(self.now, || TraceEvent::Said { node: 0, says: says() });
        } else {
            // This segment's acknowledgement reveals the earlier losses. RACK (RFC 8985) allows a
            // quarter of a round trip for reordering.
            let detected_at = sent_at + round_trip + round_trip / 4;
            for lost in std::mem::take(&mut connection.undetected) {
                if let Some(segment) = self.connections[from][to].segments.get_mut(&lost) {
                    segment.due = segment.due.min(detected_at);
                }
                self.schedule(detected_at, Event::Poll(hop, Some(lost)));
            }
        }

        self.schedule(due, Event::Poll(hop, Some(number)));

        // If the send window is now full, continue when it has room again.
        if sent_at > self.now + OVERTAKING_MICROS {
            self.schedule(sent_at - OVERTAKING_MICROS, Event::Poll(hop, None));
        }
    }

    fn is_connected(&self, hop: Hop) -> bool {
        let Hop { from, to } = hop;
        self.network.up[from] && self.network.up[to] && self.network.is_usable(from, to)
    }

    /// Closes the connections that a crash or a cut has broken.
    pub(super) fn close_broken_connections(&mut self) {
        let count = self.machines.len();
        for from in 0..count {
            for to in 0..count {
                let hop = Hop { from, to };
                if !self.is_connected(hop) {
                    self.close(hop);
                }
            }
        }
    }

    /// Closes one direction of a connection, and drops the messages that are queued or behind a
    /// lost segment. The others still arrive.
    fn close(&mut self, hop: Hop) {
        let Connection { queues, segments, undetected, .. } =
            &mut self.connections[hop.from][hop.to];
        let first_lost = segments.iter().find(|(_, segment)| segment.is_lost);
        let first_lost = first_lost.map_or(u64::MAX, |(number, _)| *number);

        let blocked =
            segments.split_off(&first_lost).into_values().filter_map(|segment| segment.envelope);
        let queued = std::mem::take(queues).into_iter().flatten().map(|(_, envelope)| envelope);
        undetected.clear();

        for envelope in blocked.chain(queued) {
            self.trace_loss(&envelope, "the connection is closed");
        }
    }

    /// Returns the measurements of the path to a peer, if the peer is running and reachable.
    pub(super) fn measure(&mut self, from: usize, to: usize) -> Option<PeerLink> {
        let unloaded = self.network.measure(self.now, from, to).filter(|_| self.network.up[to])?;
        let mut link = PeerLink::default();
        link.round_trip_millis = unloaded.round_trip_millis;
        // Datagrams arrive whole, so nothing but a message shows that the peer is alive.
        link.silence_millis = u64::MAX;

        if self.options.transport == Transport::Tcp {
            link.silence_millis =
                (self.now - self.connections[to][from].delivered_at) / MILLISECOND;

            // Pings wait behind the segments on the link.
            let backlog_millis = |connection: &Connection<_>| {
                connection.busy_until.saturating_sub(self.now) / MILLISECOND
            };
            for &[a, b] in self.network.route(from, to)?.array_windows() {
                let outbound = backlog_millis(&self.connections[a][b]);
                let inbound = backlog_millis(&self.connections[b][a]);
                link.round_trip_millis += outbound + inbound;
                link.is_sending |= outbound > 0;
            }
        }
        Some(link)
    }
}
