//! The write scheduler of a link. A [`Scheduler`] takes items from the link's queue in priority
//! order, splits large items into fragments, and encodes them as frames.
//!
//! Urgent frames are always sent at once. Data is sent only within the send window of the link, and
//! data for a member behind a relay also within the send window of the whole route. The windows
//! determine the size of the fragments, so that no hop delays an urgent frame for long.

use crate::link::queue::{Item, Lane, Payload};
use crate::link::sleep_until_optional;
use crate::path::limits::SizeLimits;
use crate::path::window::{Permit, WINDOW_BYTES_MAX};
use crate::path::{Adaptation, PathKind};
use crate::peer::PeerHandle;
use crate::relay::session::ENVELOPE_BYTES_MAX;
use crate::shared::Shared;
use crate::status::DropReason;
use crate::wire::encoder::{FrameEncoder, Sink};
use crate::wire::fragment::{FRAGMENT_HEADER_BYTES, FragmentHeader, Rope};
use crate::wire::frame::{Flags, FrameKind, Header, OVERHEAD_BYTES_MAX};
use crate::wire::message;
use bytes::BufMut;
use holm_raft_core::NodeId;
use holm_raft_core::limit::{self, Limit};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of bytes that framing and the relay envelope add to a message.
pub(super) const FRAMING_BYTES_MAX: usize = OVERHEAD_BYTES_MAX + ENVELOPE_BYTES_MAX;
/// The bytes of bulk messages that may precede the first snapshot chunk for a destination.
const FIRST_BULK_TURN_BYTES: usize = 4 << 10;
const MICROS_PER_SECOND: u64 = 1_000_000;

/// Selects and encodes the frames that one connection writes. Times are measured from the start of
/// the transport.
pub(crate) struct Scheduler<'a> {
    shared: &'a Shared,
    peer: &'a PeerHandle,
    /// The destinations for which this member has data, in the order of their next turns.
    flows: VecDeque<Flow>,
    /// Whether the next turn belongs to the frames that this member relays.
    is_relayed_turn: bool,
    /// The number of the most recent fragmented message.
    fragmented_number: u32,
    /// The earliest time at which the rate limit allows the next snapshot chunk.
    next_snapshot_at: Duration,
    /// The time of the current batch.
    now: Duration,
    /// The time at which more can be sent, even if the queue does not change.
    wake_at: Option<Duration>,
    /// The number of frames encoded since the last call of `take_frame_count`. They are counted as
    /// dropped if the connection ends before they are written.
    unwritten_frames: usize,
}

/// A member behind the next hop, or `None` for the peer at the other end of the link.
type Destination<'a> = Option<&'a Arc<PeerHandle>>;

/// A function that writes the body of a frame.
type BodyWriter<'a> = &'a dyn Fn(&mut dyn Sink);

/// This member's data for one destination.
struct Flow {
    destination: Option<Arc<PeerHandle>>,
    /// The large message whose fragments are being sent.
    partial: Option<PartlySent>,
    /// The bytes of bulk messages that may still precede the next snapshot chunk.
    bulk_turn_bytes: usize,
}

/// The unsent part of a fragmented message.
#[derive(Debug)]
struct PartlySent {
    kind: FrameKind,
    rope: Rope,
    header: FragmentHeader,
    /// A clone of the destination's `partly_sent`.
    _marker: Arc<()>,
}

impl Flow {
    fn new(destination: Destination<'_>) -> Self {
        Self {
            destination: destination.cloned(),
            partial: None,
            bulk_turn_bytes: FIRST_BULK_TURN_BYTES,
        }
    }

    fn node(&self) -> Option<NodeId> {
        self.destination.as_ref().map(|peer| peer.node)
    }
}

impl<'a> Scheduler<'a> {
    pub(crate) fn new(shared: &'a Shared, peer: &'a PeerHandle) -> Self {
        Self {
            shared,
            peer,
            flows: VecDeque::new(),
            is_relayed_turn: false,
            fragmented_number: 0,
            next_snapshot_at: Duration::ZERO,
            now: shared.now(),
            wake_at: Some(Duration::ZERO),
            unwritten_frames: 0,
        }
    }

    /// Waits until there may be something to write.
    pub(crate) async fn wait_for_work(&self) {
        if self.wake_at.is_some_and(|wake_at| wake_at <= self.now) {
            return;
        }

        let wake_at = self.wake_at.map(|wake_at| self.shared.started_at + wake_at);
        tokio::select! { biased;
            () = self.peer.queue.changed() => (),
            () = sleep_until_optional(wake_at) => (),
        }
    }

    /// Encodes queued items into `out` until it holds one write batch or nothing more may be sent.
    /// Urgent items come first. After them, this member's own items alternate with relayed ones.
    pub(crate) fn fill_batch(&mut self, out: &mut FrameEncoder) {
        self.now = self.shared.now();
        self.wake_at = None;
        let batch_bytes = self.shared.limits.write_batch_bytes;

        if let Some(ping_timestamp) = self.peer.queue.take_pong() {
            self.encode_signal(out, None, FrameKind::Pong, ping_timestamp);
        }

        let bytes_before = out.pending_bytes();
        while out.pending_bytes() < batch_bytes
            && let Some(item) = self.pop_urgent()
        {
            self.encode_item(out, item, Flags::URGENT, usize::MAX);
        }
        let mut has_sent = out.pending_bytes() > bytes_before;

        self.add_flows();
        while out.pending_bytes() < batch_bytes && self.encode_data(out) {
            has_sent = true;
        }

        // More items may be waiting behind a full batch, so the writer must not sleep.
        let is_full = out.pending_bytes() >= batch_bytes;
        limit::is_hit(Limit::WriteBatchBytes, is_full);
        if is_full {
            self.wake_by(self.now);
        }

        if has_sent {
            self.peer.path(PathKind::Direct).keepalive.on_sent(self.now, &self.shared.timing);
        }
    }

    /// Returns the number of frames encoded since the last call. The caller has just written those
    /// frames.
    pub(crate) fn take_frame_count(&mut self) -> usize {
        std::mem::take(&mut self.unwritten_frames)
    }

    /// Encodes an urgent frame whose body is the single integer `number`: a ping, a pong, or the
    /// welcome that confirms a relay session.
    pub(crate) fn encode_signal(
        &mut self,
        out: &mut FrameEncoder,
        destination: Destination<'_>,
        kind: FrameKind,
        number: u64,
    ) {
        let number =
            if kind == FrameKind::Ping { self.own_limits().encode_ping(number) } else { number };
        let write_body = |sink: &mut dyn Sink| sink.fields().put_u64_le(number);

        // The frame has no flags of its own. `URGENT` goes into the outer header if it is relayed.
        self.encode_frame(out, destination, kind, Flags::NONE, Flags::URGENT, write_body);
    }

    /// Encodes the next fragment of a partly sent message, regardless of the send windows. Returns
    /// false if no message is partly sent.
    pub(crate) fn encode_next_fragment(&mut self, out: &mut FrameEncoder) -> bool {
        self.flows.retain(|flow| flow.partial.is_some());
        let Some(mut flow) = self.flows.pop_front() else { return false };
        self.encode_fragment(out, &mut flow, usize::MAX);
        self.flows.push_front(flow);
        true
    }

    /// Ensures that the writer wakes no later than `time`.
    fn wake_by(&mut self, time: Duration) {
        self.wake_at = Some(self.wake_at.map_or(time, |wake_at| wake_at.min(time)));
    }

    fn pop_urgent(&self) -> Option<Item> {
        let pop = |lane| self.peer.queue.pop(lane, None);
        pop(Lane::Urgent).or_else(|| pop(Lane::UrgentRelayed))
    }

    /// Adds each destination that has queued data to the round robin, unless it is there already.
    fn add_flows(&mut self) {
        self.peer.queue.visit_destinations(|destination| {
            let node = destination.map(|peer| peer.node);
            if self.flows.iter().all(|flow| flow.node() != node) {
                self.flows.push_back(Flow::new(destination));
            }
        });
    }

    /// Encodes the next frame that is not urgent. Returns false if none is queued or may be sent.
    fn encode_data(&mut self, out: &mut FrameEncoder) -> bool {
        // All data counts against the send window of the link itself (the destination `None`).
        let Some(bytes_max) = self.permit(out, None) else { return false };
        let bytes_before = out.pending_bytes();

        // Relayed and local data take turns. If one has nothing to send, the other gets its turn.
        let is_encoded =
            self.encode_next_turn(out, bytes_max) || self.encode_next_turn(out, bytes_max);

        if is_encoded {
            self.record_data(out, None, bytes_before);
        }
        is_encoded
    }

    /// Passes the turn from relayed to local data or back, and encodes one frame of that data.
    /// Returns false if none is queued or may be sent.
    fn encode_next_turn(&mut self, out: &mut FrameEncoder, bytes_max: usize) -> bool {
        self.is_relayed_turn = !self.is_relayed_turn;
        if self.is_relayed_turn {
            self.encode_next_relayed(out)
        } else {
            self.encode_next_local(out, bytes_max)
        }
    }

    /// Encodes the next non-urgent frame that this member relays. Returns false if none is queued.
    fn encode_next_relayed(&mut self, out: &mut FrameEncoder) -> bool {
        let Some(item) = self.peer.queue.pop(Lane::Relayed, None) else { return false };
        self.encode_item(out, item, Flags::NONE, usize::MAX);
        true
    }

    /// Encodes at most `bytes_max` bytes of this member's own data, for the next destination that
    /// has data and an open window. Returns false if there is no such destination.
    fn encode_next_local(&mut self, out: &mut FrameEncoder, bytes_max: usize) -> bool {
        for _ in 0..self.flows.len() {
            let Some(mut flow) = self.flows.pop_front() else { break };
            let is_encoded = self.encode_flow(out, &mut flow, bytes_max);

            // Round robin: a destination with more data goes to the back.
            if flow.partial.is_some() || self.peer.queue.has_data_for(flow.node()) {
                self.flows.push_back(flow);
            }
            if is_encoded {
                return true;
            }
        }
        false
    }

    /// Encodes the next message or fragment of `flow`, this member's data for one destination.
    /// `link_bytes_max` is the size that the link's send window allows. Returns false if the flow
    /// has no data or has to wait.
    fn encode_flow(
        &mut self,
        out: &mut FrameEncoder,
        flow: &mut Flow,
        link_bytes_max: usize,
    ) -> bool {
        // A route through relays has a send window too. Ignore that window if the route has
        // disappeared: no pong would reopen it, and the data would stay queued.
        let routed = flow.destination.clone().filter(|peer| peer.has_relay_route());
        let route_bytes_max = match &routed {
            Some(peer) => self.permit(out, Some(peer)),
            None => Some(link_bytes_max),
        };
        let Some(route_bytes_max) = route_bytes_max else { return false };
        let bytes_max = route_bytes_max.min(link_bytes_max).min(self.body_bytes_max(flow));

        // Fragments of two messages must not interleave, so a partly sent message goes first.
        let bytes_before = out.pending_bytes();
        if flow.partial.is_none() {
            let Some(item) = self.pop_data(flow) else { return false };
            flow.partial = self.encode_item(out, item, Flags::NONE, bytes_max);
        }
        self.encode_fragment(out, flow, bytes_max);

        if routed.is_some() {
            self.record_data(out, routed.as_ref(), bytes_before);
        }
        true
    }

    /// Returns the peer at the end of the path to `destination`, and the kind of that path.
    fn path_to<'b>(&self, destination: Destination<'b>) -> (&'b PeerHandle, PathKind)
    where
        'a: 'b,
    {
        destination.map_or((self.peer, PathKind::Direct), |peer| (peer, PathKind::Relayed))
    }

    const fn own_limits(&self) -> SizeLimits {
        SizeLimits::of(&self.shared.limits)
    }

    /// Returns the size of the largest frame body that suits all members on the path of `flow`.
    fn body_bytes_max(&self, flow: &Flow) -> usize {
        let destination = flow.destination.as_ref();
        let route = destination.and_then(|peer| peer.route_limits()).unwrap_or(self.own_limits());
        let (receiver, _) = self.path_to(destination);
        route.frame_bytes.min(receiver.limits().frame_bytes()) - FRAMING_BYTES_MAX
    }

    /// Returns the size of the next frame's data if the send window of the path to `destination` is
    /// open. Otherwise arranges for the writer to be woken when the window may have opened.
    /// Encodes into `out` any probe (a ping that measures queueing delay) that the window needs.
    fn permit(&mut self, out: &mut FrameEncoder, destination: Destination<'_>) -> Option<usize> {
        if self.shared.adaptation() == Adaptation::Off {
            return Some(usize::MAX);
        }

        let (peer, kind) = self.path_to(destination);
        let window_bytes_max = match kind {
            PathKind::Direct => WINDOW_BYTES_MAX,
            // The last frame may exceed the window, and must still fit into a relay's queue.
            PathKind::Relayed => {
                let route = peer.route_limits().unwrap_or(self.own_limits());
                (route.relay_queue_bytes - route.frame_bytes).max(1)
            }
        };

        loop {
            let permit = peer.path(kind).window.permit(window_bytes_max, self.now);
            match permit {
                Permit::Send(bytes) => return Some(bytes),
                Permit::Probe => self.encode_probe(out, destination),
                Permit::Wait(until) => {
                    self.wake_by(until);
                    return None;
                }
            }
        }
    }

    /// Charges the data in `out` after the offset `start` to the send window of the path to
    /// `destination`. If one is due, encodes a probe: a ping whose pong acknowledges that data.
    fn record_data(&mut self, out: &mut FrameEncoder, destination: Destination<'_>, start: usize) {
        let (peer, kind) = self.path_to(destination);
        if self.shared.adaptation() == Adaptation::On
            && peer.path(kind).window.on_sent(out.pending_bytes() - start, self.now)
        {
            self.encode_probe(out, destination);
        }
    }

    /// Encodes a ping that is not urgent, so that relays keep it behind the preceding data.
    fn encode_probe(&mut self, out: &mut FrameEncoder, destination: Destination<'_>) {
        let (peer, kind) = self.path_to(destination);
        let timestamp = peer.path(kind).probe(self.now);
        let number = self.own_limits().encode_ping(timestamp);
        let write_body = |sink: &mut dyn Sink| sink.fields().put_u64_le(number);
        self.encode_frame(out, destination, FrameKind::Ping, Flags::NONE, Flags::NONE, write_body);
    }

    /// Dequeues the next message of `flow`. Bulk messages and snapshot chunks get equal shares of
    /// the bytes, because steady control messages could otherwise hold back a snapshot forever.
    fn pop_data(&mut self, flow: &mut Flow) -> Option<Item> {
        if flow.bulk_turn_bytes > 0 {
            self.pop_bulk(flow).or_else(|| self.pop_snapshot_chunk(flow))
        } else {
            self.pop_snapshot_chunk(flow).or_else(|| self.pop_bulk(flow))
        }
    }

    fn pop_bulk(&self, flow: &mut Flow) -> Option<Item> {
        let item = self.peer.queue.pop(Lane::Bulk, flow.node())?;
        flow.bulk_turn_bytes = flow.bulk_turn_bytes.saturating_sub(item.bytes);
        Some(item)
    }

    /// Dequeues the next snapshot chunk, unless the snapshot rate limit forbids sending one now.
    fn pop_snapshot_chunk(&mut self, flow: &mut Flow) -> Option<Item> {
        if self.now < self.next_snapshot_at {
            self.wake_by(self.next_snapshot_at);
            return None;
        }

        let item = self.peer.queue.pop(Lane::Snapshots, flow.node())?;
        flow.bulk_turn_bytes = item.bytes;

        if let Some(rate) = self.shared.limits.snapshot_bytes_per_second
            && let Payload::Message(message) = &item.payload
        {
            // Delay the next chunk by the time that this chunk takes at the configured rate.
            let bytes = u64::try_from(message::encoded_len(message)).unwrap_or(u64::MAX);
            let micros = bytes.saturating_mul(MICROS_PER_SECOND) / rate;
            self.next_snapshot_at = self.now + Duration::from_micros(micros);
        }
        Some(item)
    }

    /// Encodes `item` as one frame. `flags` apply to the outer header if the item travels through
    /// relays. A message that exceeds `bytes_max` is not encoded, but returned for fragmentation.
    /// Urgent messages always fit into one frame.
    fn encode_item(
        &mut self,
        out: &mut FrameEncoder,
        item: Item,
        flags: Flags,
        bytes_max: usize,
    ) -> Option<PartlySent> {
        let destination = item.destination.as_ref();
        let (kind, bytes, write_body): (_, _, BodyWriter<'_>) = match &item.payload {
            // An already encoded frame. If this member is relaying it, the frame no longer counts
            // as queued against the relay quota.
            Payload::Frame(header, body) => {
                self.shared.release_relay_quota(*header, body.len());
                out.encode_frame(*header, |sink| sink.data(body));
                self.unwritten_frames += 1;
                return None;
            }
            Payload::Signal(kind, number) => {
                self.encode_signal(out, destination, *kind, *number);
                return None;
            }
            Payload::Message(message) => {
                (FrameKind::Message, message::encoded_len(message), &|sink| {
                    message::encode(message, sink);
                })
            }
            Payload::Control(control) | Payload::UrgentControl(control) => {
                (FrameKind::Control, control.len(), &|sink| sink.data(control))
            }
        };

        if let Some(peer) = destination {
            peer.path(PathKind::Relayed).keepalive.on_sent(self.now, &self.shared.timing);
        }

        if bytes <= bytes_max {
            self.encode_frame(out, destination, kind, Flags::NONE, flags, write_body);
            return None;
        }

        self.fragmented_number = self.fragmented_number.wrapping_add(1);
        let total = u32::try_from(bytes).expect("the size was checked when the item was queued");
        let (receiver, _) = self.path_to(destination);
        Some(PartlySent {
            kind,
            rope: Rope::from_writer(write_body),
            header: FragmentHeader { number: self.fragmented_number, offset: 0, total },
            // While this clone exists, the receiver's path estimate reports data as being sent.
            _marker: Arc::clone(&receiver.partly_sent),
        })
    }

    /// Encodes the next fragment of the partly sent message of `flow`, if there is one, with at
    /// most `bytes_max` bytes of data.
    fn encode_fragment(&mut self, out: &mut FrameEncoder, flow: &mut Flow, bytes_max: usize) {
        let capacity = self.body_bytes_max(flow) - FRAGMENT_HEADER_BYTES;
        let Some(PartlySent { kind, rope, header, .. }) = &mut flow.partial else { return };

        let bytes = capacity.min(bytes_max).min(rope.remaining());
        limit::is_hit(Limit::FrameBytes, bytes == capacity);

        // The bytes are removed first, because `write_body` is not called if the frame is dropped.
        let mut fragment = Rope::default();
        rope.move_to(bytes, &mut fragment);
        let write_body = |sink: &mut dyn Sink| {
            header.encode(sink.fields());
            fragment.move_to(bytes, sink);
        };
        let destination = flow.destination.as_ref();
        self.encode_frame(out, destination, *kind, Flags::FRAGMENT, Flags::NONE, write_body);

        header.offset += u32::try_from(bytes).expect("a fragment is smaller than its message");
        if rope.remaining() == 0 {
            flow.partial = None;
        }
    }

    /// Encodes one frame. If `destination` is `None`, the frame is for the peer at the other end of
    /// the link. Otherwise it is wrapped in a relay envelope for `destination`, with `outer_flags`
    /// in the outer header.
    fn encode_frame(
        &mut self,
        out: &mut FrameEncoder,
        destination: Destination<'_>,
        kind: FrameKind,
        flags: Flags,
        outer_flags: Flags,
        body: impl FnOnce(&mut dyn Sink),
    ) {
        let me = self.shared.me.node;
        match destination {
            None => out.encode_frame(Header::new(kind, me, self.peer.node).with_flags(flags), body),
            Some(peer) => {
                let hops = self.shared.hops_max();
                let header = Header {
                    hops,
                    ..Header::new(FrameKind::Relayed, me, peer.node).with_flags(outer_flags)
                };

                let bytes_before = out.pending_bytes();
                if let Err(reason) = peer.relay_channel.encode(out, header, kind, flags, body) {
                    return peer.record_dropped(reason, 1);
                }
                peer.record_sent(1, out.pending_bytes() - bytes_before);
            }
        }

        self.unwritten_frames += 1;
    }
}

/// Counts the frames that were encoded but not written, and any partly sent message, as dropped.
impl Drop for Scheduler<'_> {
    fn drop(&mut self) {
        let partial_count = self.flows.iter().filter(|flow| flow.partial.is_some()).count();
        self.peer.record_dropped(DropReason::LinkEnded, self.unwritten_frames + partial_count);
    }
}
