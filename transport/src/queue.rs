//! The frames that wait for the link to one peer: a [`Queue`] with a bounded lane for each
//! priority. Urgent items overtake all others. Relayed frames have their own lanes, so that they
//! can't starve this member's own frames, nor the reverse.

use crate::config::Limits;
use crate::frame::{FrameKind, Head, OVERHEAD_BYTES_MAX};
use crate::message::{self, Class};
use crate::peer::{PeerHandle, lock};
use crate::status::Lost;
use bytes::Bytes;
use holm_raft_core::{MemberId, Message};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

/// The frames that wait for one link. Empty while the link is down.
#[derive(Debug)]
pub(crate) struct Queue {
    limits: Limits,
    waiting: Mutex<QueuedItems>,
    wake: Notify,
}

/// A frame that waits to be written.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) payload: Payload,
    /// The receiver, if it is not the other end of the link but reached through it.
    pub(crate) receiver: Option<Arc<PeerHandle>>,
}

/// The content of an item.
#[derive(Debug)]
pub(crate) enum Payload {
    /// A core message; its data is shared, not copied, until it is written.
    Message(Message),
    /// A note from the application above the transport.
    Note(Bytes),
    /// A number: a ping, a pong, or the welcome to a session.
    Signal(FrameKind, u64),
    /// An encoded body, for the other end or to be relayed.
    Frame(Head, Bytes),
}

/// The lane in which an item waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Small urgent frames.
    Urgent,
    /// Other messages and notes, in the order in which they were sent.
    Bulk,
    /// Pieces of snapshots, which are rate-limited.
    Snapshots,
    /// Urgent frames that this member relays.
    UrgentTransit,
    /// Other frames that this member relays.
    Transit,
}

#[derive(Debug, Default)]
struct QueuedItems {
    /// The member at the other end; `None` while the link is down.
    member: Option<MemberId>,
    /// Only the latest ping is answered, so that a flood of them queues nothing.
    pong: Option<u64>,
    lanes: [Items; 5],
}

/// One lane: its items, and their bytes.
#[derive(Debug, Default)]
struct Items {
    items: VecDeque<(Item, usize)>,
    bytes: usize,
}

impl Payload {
    /// Its lane, and the bytes it takes there.
    fn measure(&self, limits: &Limits) -> Result<(Lane, usize), Lost> {
        let (lane, bytes, most) = match self {
            Self::Message(message) => {
                let lane = match message::class(&message.body) {
                    Class::Urgent => Lane::Urgent,
                    Class::Bulk => Lane::Bulk,
                    Class::Snapshot => Lane::Snapshots,
                };
                (lane, message::length(message), limits.message_bytes_max)
            }
            Self::Note(note) => (Lane::Bulk, note.len(), limits.note_bytes_max),
            Self::Signal(..) => (Lane::Urgent, size_of::<u64>(), usize::MAX),
            Self::Frame(_, body) => (Lane::Urgent, body.len(), limits.frame_bytes_max),
        };
        if bytes > most { Err(Lost::TooLong) } else { Ok((lane, bytes + OVERHEAD_BYTES_MAX)) }
    }
}

impl Queue {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, waiting: Mutex::default(), wake: Notify::new() }
    }

    /// Queues a payload for the other end of the link, or says why it is lost. A message is for one
    /// incarnation, everything else for whichever is there.
    pub(crate) fn send(&self, payload: Payload) -> Result<(), Lost> {
        let (lane, bytes) = payload.measure(&self.limits)?;
        let mut waiting = self.lock();
        let member = waiting.member.ok_or(Lost::NoLink)?;
        match &payload {
            Payload::Message(message) if message.to != member => Err(Lost::OtherIncarnation),
            _ => self.push(&mut waiting, lane, Item { payload, receiver: None }, bytes),
        }
    }

    /// Queues a payload for a member that is reached through the other end.
    pub(crate) fn send_relayed(
        &self,
        payload: Payload,
        receiver: &Arc<PeerHandle>,
    ) -> Result<(), Lost> {
        let (lane, bytes) = payload.measure(&self.limits)?;
        let item = Item { payload, receiver: Some(Arc::clone(receiver)) };
        self.push_if_linked(lane, item, bytes)
    }

    /// Queues a frame that this member relays.
    pub(crate) fn pass_on(&self, lane: Lane, head: Head, body: Bytes) -> Result<(), Lost> {
        let bytes = body.len() + OVERHEAD_BYTES_MAX;
        self.push_if_linked(
            lane,
            Item { payload: Payload::Frame(head, body), receiver: None },
            bytes,
        )
    }

    fn push_if_linked(&self, lane: Lane, item: Item, bytes: usize) -> Result<(), Lost> {
        let mut waiting = self.lock();
        waiting.member.ok_or(Lost::NoLink)?;
        self.push(&mut waiting, lane, item, bytes)
    }

    fn push(
        &self,
        waiting: &mut QueuedItems,
        lane: Lane,
        item: Item,
        bytes: usize,
    ) -> Result<(), Lost> {
        let items = waiting.lane(lane);
        let fits = items.bytes.saturating_add(bytes) <= self.limits.queue_bytes_max;
        if items.items.len() >= self.limits.queue_frames_max || !fits {
            return Err(Lost::QueueFull);
        }
        items.bytes += bytes;
        items.items.push_back((item, bytes));
        self.wake.notify_one();
        Ok(())
    }

    /// Queues the answer to a ping, before everything else.
    pub(crate) fn answer(&self, ping: u64) {
        self.lock().pong = Some(ping);
        self.wake.notify_one();
    }

    /// The link to this member is up: accepts frames from now on.
    pub(crate) fn open(&self, member: MemberId) {
        self.lock().member = Some(member);
    }

    /// The member at the other end, while the link is up.
    pub(crate) fn member(&self) -> Option<MemberId> {
        self.lock().member
    }

    /// The link is down. Returns the frames that are lost.
    pub(crate) fn close(&self) -> Vec<Item> {
        let waiting = std::mem::take(&mut *self.lock());
        let lanes = waiting.lanes.into_iter();
        lanes.flat_map(|lane| lane.items).map(|(item, _)| item).collect()
    }

    /// Waits until there is an item in one of these lanes, or a ping to answer. Wakes only one
    /// caller at a time.
    pub(crate) async fn waits(&self, lanes: &[Lane]) {
        while !self.lock().waits(lanes) {
            self.wake.notified().await;
        }
    }

    /// Takes the number of the latest unanswered ping.
    pub(crate) fn pong(&self) -> Option<u64> {
        self.lock().pong.take()
    }

    /// Takes the next item of a lane.
    pub(crate) fn next(&self, lane: Lane) -> Option<Item> {
        self.lock().lane(lane).pop()
    }

    /// For tests: the items and the bytes in each lane.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn held(&self) -> [(usize, usize); 5] {
        let waiting = self.lock();
        [0, 1, 2, 3, 4].map(|at| (waiting.lanes[at].items.len(), waiting.lanes[at].bytes))
    }

    fn lock(&self) -> MutexGuard<'_, QueuedItems> {
        lock(&self.waiting)
    }
}

impl Lane {
    /// All lanes.
    pub(crate) const ALL: [Self; 5] =
        [Self::Urgent, Self::Bulk, Self::UrgentTransit, Self::Transit, Self::Snapshots];
    /// The lanes without a rate limit.
    pub(crate) const UNLIMITED: [Self; 4] =
        [Self::Urgent, Self::Bulk, Self::UrgentTransit, Self::Transit];

    const fn place(self) -> usize {
        match self {
            Self::Urgent => 0,
            Self::Bulk => 1,
            Self::Snapshots => 2,
            Self::UrgentTransit => 3,
            Self::Transit => 4,
        }
    }
}

impl QueuedItems {
    fn lane(&mut self, lane: Lane) -> &mut Items {
        &mut self.lanes[lane.place()]
    }

    fn waits(&self, lanes: &[Lane]) -> bool {
        let filled = |lane: &Lane| !self.lanes[lane.place()].items.is_empty();
        self.pong.is_some() || lanes.iter().any(filled)
    }
}

impl Items {
    fn pop(&mut self) -> Option<Item> {
        let (item, bytes) = self.items.pop_front()?;
        self.bytes -= bytes;
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Body, Cause, EntryId, Incarnation, NodeId, Term};

    const PEER: MemberId = MemberId::new(NodeId(2), Incarnation(7));

    fn queue(frames: usize, bytes: usize) -> Queue {
        let queue = Queue::new(Limits {
            message_bytes_max: 1024,
            note_bytes_max: 64,
            queue_frames_max: frames,
            queue_bytes_max: bytes,
            ..Limits::default()
        });
        queue.open(PEER);
        queue
    }

    fn vote(to: MemberId) -> Payload {
        let from = MemberId::new(NodeId(1), Incarnation(1));
        let body = Body::Vote { last: EntryId::ZERO, cause: Cause::Timeout };
        Payload::Message(Message { from, to, term: Term(3), body })
    }

    fn note() -> Payload {
        Payload::Note(Bytes::from_static(&[0; 64]))
    }

    #[test]
    fn each_lane_is_bounded_in_frames_and_in_bytes() {
        let by_frames = queue(2, 4096);
        let full = Err(Lost::QueueFull);
        assert_eq!([(); 3].map(|()| by_frames.send(note())), [Ok(()), Ok(()), full]);
        assert_eq!(by_frames.send(vote(PEER)), Ok(()), "another lane has room");
        let one = 64 + OVERHEAD_BYTES_MAX;
        let by_bytes = queue(8, 2 * one);
        assert_eq!([(); 3].map(|()| by_bytes.send(note())), [Ok(()), Ok(()), full]);
        assert!(by_bytes.next(Lane::Bulk).is_some());
        assert_eq!(by_bytes.send(note()), Ok(()), "what was taken made room");
    }

    #[test]
    fn what_cannot_arrive_is_refused_by_its_reason() {
        let queue = queue(8, 4096);
        let long = Payload::Note(Bytes::from_static(&[0; 65]));
        assert_eq!(queue.send(long), Err(Lost::TooLong));
        let before = MemberId::new(PEER.node, Incarnation(6));
        assert_eq!(queue.send(vote(before)), Err(Lost::OtherIncarnation));
        queue.send(vote(PEER)).expect("room");
        assert_eq!(queue.close().len(), 1);
        assert_eq!(queue.send(vote(PEER)), Err(Lost::NoLink));
        assert_eq!(queue.send(Payload::Note(Bytes::new())), Err(Lost::NoLink));
    }

    #[test]
    fn only_the_latest_ping_is_answered() {
        let queue = queue(8, 4096);
        queue.answer(1);
        queue.answer(2);
        assert_eq!((queue.pong(), queue.pong()), (Some(2), None));
    }
}
