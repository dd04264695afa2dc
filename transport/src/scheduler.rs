//! Decides what a link writes next: a [`Scheduler`] takes items from the link's queue, urgent ones
//! first, splits the long ones into pieces, and encodes them as frames. Urgent frames go out
//! between two pieces, so that they wait for one batch at most.

use crate::frame::{Flags, FrameKind, Head, OVERHEAD_BYTES_MAX};
use crate::message;
use crate::outgoing::{Outgoing, Sink};
use crate::peer::PeerHandle;
use crate::pieces::{PIECE_HEAD_BYTES, PieceHead, Rope};
use crate::queue::{Item, Lane, Payload};
use crate::relayed::INNER_BYTES_MAX;
use crate::shared::Shared;
use crate::status::Lost;
use bytes::BufMut;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The most bytes that a frame adds to a message.
const ROOM_BYTES: usize = OVERHEAD_BYTES_MAX + INNER_BYTES_MAX;

/// Chooses and encodes what one link writes.
pub(crate) struct Scheduler<'a> {
    shared: &'a Shared,
    peer: &'a PeerHandle,
    /// A long item that is partly written.
    cut: Option<PartlySent>,
    /// The number of the latest long item.
    number: u32,
    /// When the next piece of a snapshot may be sent.
    snapshots_at: Instant,
    /// Frames encoded since the last `written`: they are lost if the link ends first.
    put: usize,
}

/// The rest of a long item.
#[derive(Debug)]
struct PartlySent {
    kind: FrameKind,
    rope: Rope,
    place: PieceHead,
    receiver: Option<Arc<PeerHandle>>,
}

impl<'a> Scheduler<'a> {
    pub(crate) fn new(shared: &'a Shared, peer: &'a PeerHandle) -> Self {
        Self { shared, peer, cut: None, number: 0, snapshots_at: Instant::now(), put: 0 }
    }

    /// Waits until there may be something to write.
    pub(crate) async fn waits(&self) {
        if self.cut.is_some() {
            return;
        }
        if Instant::now() >= self.snapshots_at {
            return self.peer.queue.waits(&Lane::ALL).await;
        }
        tokio::select! { biased;
            () = self.peer.queue.waits(&Lane::UNLIMITED) => (),
            () = sleep_until(self.snapshots_at) => (),
        }
    }

    /// Encodes queued items up to the size of a batch: urgent ones first, then this member's own
    /// and relayed ones in turn.
    pub(crate) fn fill(&mut self, out: &mut Outgoing) {
        let enough = self.shared.limits.write_batch_bytes;
        if let Some(ping) = self.peer.queue.pong() {
            self.put_signal(out, None, FrameKind::Pong, ping);
        }
        while out.bytes() < enough
            && let Some(item) = self.urgent()
        {
            self.put_item(out, item, Flags::URGENT);
        }
        while out.bytes() < enough {
            let both = [self.put_own(out), self.put_transit(out)];
            if both == [false; 2] {
                break;
            }
        }
    }

    /// The encoded frames have been written; returns how many.
    pub(crate) fn written(&mut self) -> usize {
        std::mem::take(&mut self.put)
    }

    /// Encodes a frame that carries only a number.
    pub(crate) fn put_signal(
        &mut self,
        out: &mut Outgoing,
        receiver: Option<&Arc<PeerHandle>>,
        kind: FrameKind,
        number: u64,
    ) {
        let put = |sink: &mut dyn Sink| sink.fields().put_u64_le(number);
        self.put_frame(out, receiver, (kind, Flags::NONE), Flags::URGENT, put);
    }

    fn urgent(&self) -> Option<Item> {
        let next = |lane| self.peer.queue.next(lane);
        next(Lane::Urgent).or_else(|| next(Lane::UrgentTransit))
    }

    /// Encodes the next relayed item; returns false if there is none.
    fn put_transit(&mut self, out: &mut Outgoing) -> bool {
        let item = self.peer.queue.next(Lane::Transit);
        item.map(|item| self.put_item(out, item, Flags::NONE)).is_some()
    }

    /// Encodes the next item or piece of this member's own; returns false if there is none.
    fn put_own(&mut self, out: &mut Outgoing) -> bool {
        if self.put_rest(out) {
            return true;
        }
        let item = self.peer.queue.next(Lane::Bulk).or_else(|| self.next_of_snapshot());
        item.map(|item| self.put_item(out, item, Flags::NONE)).is_some()
    }

    /// Encodes the next piece of a partly written item; returns false if there is none.
    pub(crate) fn put_rest(&mut self, out: &mut Outgoing) -> bool {
        let Some(cut) = self.cut.take() else { return false };
        self.cut = self.put_piece(out, cut);
        true
    }

    /// The next piece of a snapshot, unless the rate limit holds it back.
    fn next_of_snapshot(&mut self) -> Option<Item> {
        let now = Instant::now();
        if now < self.snapshots_at {
            return None;
        }
        let item = self.peer.queue.next(Lane::Snapshots)?;
        if let (Some(rate), Payload::Message(message)) =
            (self.shared.limits.snapshot_bytes_per_second, &item.payload)
        {
            let bytes = u64::try_from(message::length(message)).unwrap_or(u64::MAX);
            let micros = bytes.saturating_mul(1_000_000) / rate;
            self.snapshots_at = now + Duration::from_micros(micros);
        }
        Some(item)
    }

    fn put_item(&mut self, out: &mut Outgoing, item: Item, flags: Flags) {
        let Item { payload, receiver } = item;
        let long = |bytes| bytes > self.shared.limits.frame_bytes_max - ROOM_BYTES;
        let receiver = receiver.as_ref();
        match payload {
            Payload::Frame(head, body) => {
                self.shared.release(head, body.len());
                out.put(head, |sink| sink.data(&body));
                self.put += 1;
            }
            Payload::Signal(kind, number) => self.put_signal(out, receiver, kind, number),
            Payload::Message(message) => {
                let put = |sink: &mut dyn Sink| message::put(&message, sink);
                if long(message::length(&message)) {
                    return self.cut(FrameKind::Message, Rope::of(put), receiver);
                }
                self.put_frame(out, receiver, (FrameKind::Message, Flags::NONE), flags, put);
            }
            Payload::Note(note) => {
                let put = |sink: &mut dyn Sink| sink.data(&note);
                if long(note.len()) {
                    return self.cut(FrameKind::Note, Rope::of(put), receiver);
                }
                self.put_frame(out, receiver, (FrameKind::Note, Flags::NONE), flags, put);
            }
        }
    }

    /// Starts to send an item in pieces.
    fn cut(&mut self, kind: FrameKind, rope: Rope, receiver: Option<&Arc<PeerHandle>>) {
        self.number = self.number.wrapping_add(1);
        let whole = u32::try_from(rope.bytes()).expect("measured before it was queued");
        let place = PieceHead { number: self.number, offset: 0, whole };
        self.cut = Some(PartlySent { kind, rope, place, receiver: receiver.cloned() });
    }

    /// Encodes one piece; returns what is left.
    fn put_piece(&mut self, out: &mut Outgoing, mut cut: PartlySent) -> Option<PartlySent> {
        let room = self.shared.limits.frame_bytes_max - ROOM_BYTES - PIECE_HEAD_BYTES;
        let taken = room.min(cut.rope.bytes());
        let (place, rope) = (cut.place, &mut cut.rope);
        let put = |sink: &mut dyn Sink| {
            place.put(sink.fields());
            rope.take(room, sink);
        };
        self.put_frame(out, cut.receiver.as_ref(), (cut.kind, Flags::PIECE), Flags::NONE, put);
        cut.place.offset += u32::try_from(taken).expect("a part of what was measured");
        (cut.rope.bytes() > 0).then_some(cut)
    }

    /// Encodes a frame for the other end of the link, or one that it relays to `receiver`.
    fn put_frame(
        &mut self,
        out: &mut Outgoing,
        receiver: Option<&Arc<PeerHandle>>,
        (kind, flags): (FrameKind, Flags),
        outer: Flags,
        body: impl FnOnce(&mut dyn Sink),
    ) {
        let me = self.shared.me.node;
        match receiver {
            None => out.put(Head::new(kind, me, self.peer.node).with(flags), body),
            Some(peer) => {
                let hops = self.shared.hops_max();
                let head =
                    Head { hops, ..Head::new(FrameKind::Relayed, me, peer.node).with(outer) };
                let before = out.bytes();
                if let Err(reason) = peer.relayed.put(out, head, (kind, flags), body) {
                    return peer.lost(reason, 1);
                }
                peer.sent(1, out.bytes() - before);
            }
        }
        self.put += 1;
    }
}

impl Drop for Scheduler<'_> {
    fn drop(&mut self) {
        let cut = self.cut.iter().len();
        self.peer.lost(Lost::LinkEnded, self.put + cut);
    }
}
