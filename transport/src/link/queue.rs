//! The send queue of one link. A [`Queue`] has one bounded lane (FIFO queue) per priority, and
//! urgent items are sent ahead of all others. Frames that this member relays have lanes of their
//! own, so that relayed and local traffic cannot starve each other. This member's data is kept
//! apart by destination, so that a slow destination behind a relay does not hold up the others.

use crate::config::Limits;
use crate::link::scheduler::FRAMING_BYTES_MAX;
use crate::peer::{PeerHandle, lock};
use crate::status::DropReason;
use crate::wire::frame::{FrameKind, Header, OVERHEAD_BYTES_MAX};
use crate::wire::message;
use crate::wire::message::Priority;
use bytes::Bytes;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{MemberId, Message, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum size of an urgent control message, which must also fit into one frame.
const URGENT_CONTROL_BYTES_MAX: usize = 4 << 10;
/// The path to a destination is congested if data has been queued for this long without a break.
const CONGESTION_DELAY: Duration = Duration::from_millis(200);
/// The path stays congested for this long after the queue has emptied, which may be only because
/// the sender has slowed down.
const CONGESTION_HOLD: Duration = Duration::from_secs(5);

/// The frames that wait to be written to one link. The queue is empty while the link is down.
#[derive(Debug)]
pub(crate) struct Queue {
    limits: Limits,
    state: Mutex<QueueState>,
    wake: Notify,
}

/// A frame that waits to be written.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) payload: Payload,
    /// The final destination, if the peer at the other end of the link is only the next hop.
    pub(crate) destination: Option<Arc<PeerHandle>>,
    /// The size of the payload and its framing.
    pub(crate) bytes: usize,
}

/// The content of an item.
#[derive(Debug)]
pub(crate) enum Payload {
    /// A Raft message. Its data is referenced, not copied, until it is written.
    Message(Message),
    /// A control message from the application above the transport.
    Control(Bytes),
    /// A control message that overtakes data, if it is small.
    UrgentControl(Bytes),
    /// A frame whose body is one number: a ping, a pong, or the welcome that confirms a relay
    /// session.
    Signal(FrameKind, u64),
    /// An already encoded frame: a link-state record, a relay handshake message, or a frame that
    /// this member relays.
    Frame(Header, Bytes),
}

/// A priority class within a queue. Each lane has its own limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Small urgent frames.
    Urgent,
    /// Log entries, proposals and control messages, in the order in which they were sent.
    Bulk,
    /// Snapshot chunks, which may be rate-limited.
    Snapshots,
    /// Urgent frames that this member relays.
    UrgentRelayed,
    /// Other frames that this member relays.
    Relayed,
}

#[derive(Debug, Default)]
struct QueueState {
    /// The member at the other end; `None` while the link is down.
    member: Option<MemberId>,
    /// The timestamp of the latest unanswered ping. Only the latest ping gets a pong, so a flood of
    /// pings uses no memory.
    pending_pong: Option<u64>,
    lanes: [LaneItems; Lane::COUNT],
}

/// The contents of one lane: the items, their number, and their total size in bytes.
#[derive(Debug, Default)]
struct LaneItems {
    /// The items by their destination behind the next hop. Urgent items all have the key `None`.
    backlogs: BTreeMap<Option<NodeId>, Backlog>,
    count: usize,
    bytes: usize,
}

/// The items of one lane for one destination, oldest first.
#[derive(Debug, Default)]
struct Backlog {
    items: VecDeque<Item>,
    /// The time since which the backlog has never been empty. Measured only in the data lanes.
    busy_since: Option<Instant>,
    /// The time at which the backlog last emptied after at least `CONGESTION_DELAY`.
    congested_at: Option<Instant>,
}

impl Payload {
    /// Returns the payload's lane (priority class), and the bytes that the payload counts against
    /// that lane's limit. Fails if the payload exceeds its size limit.
    fn classify(&self, limits: &Limits) -> Result<(Lane, usize), DropReason> {
        // Urgent items are never fragmented, so a larger control message loses its priority.
        let urgent_bytes_max =
            URGENT_CONTROL_BYTES_MAX.min(limits.frame_bytes_max - FRAMING_BYTES_MAX);

        let (lane, bytes, bytes_max) = match self {
            Self::Message(message) => {
                let lane = match message::priority(&message.body) {
                    Priority::Urgent => Lane::Urgent,
                    Priority::Bulk => Lane::Bulk,
                    Priority::Snapshot => Lane::Snapshots,
                };
                (lane, message::encoded_len(message), limits.message_bytes_max)
            }
            Self::UrgentControl(control) if control.len() <= urgent_bytes_max => {
                (Lane::Urgent, control.len(), limits.note_bytes_max)
            }
            Self::Control(control) | Self::UrgentControl(control) => {
                (Lane::Bulk, control.len(), limits.note_bytes_max)
            }
            // A ping, pong or welcome frame holds one `u64`, and needs no size limit.
            Self::Signal(..) => (Lane::Urgent, size_of::<u64>(), usize::MAX),
            Self::Frame(_, body) => (Lane::Urgent, body.len(), limits.frame_bytes_max),
        };

        if bytes > bytes_max {
            Err(DropReason::TooLong)
        } else {
            Ok((lane, bytes + OVERHEAD_BYTES_MAX))
        }
    }
}

impl Queue {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, state: Mutex::default(), wake: Notify::new() }
    }

    /// Queues `payload` for the peer at the other end of the link, or returns the reason for
    /// dropping it. A Raft message is dropped unless it is addressed to the peer's current
    /// incarnation (the id of the peer's storage, which changes after a wipe). Other payloads go to
    /// any incarnation.
    pub(crate) fn send(&self, payload: Payload) -> Result<(), DropReason> {
        let (lane, bytes) = payload.classify(&self.limits)?;

        let mut state = self.lock();
        let member = state.member.ok_or(DropReason::NoLink)?;
        match &payload {
            Payload::Message(message) if message.to != member => Err(DropReason::OtherIncarnation),
            _ => self.push(&mut state, lane, Item { payload, destination: None, bytes }),
        }
    }

    /// Queues `payload` for `destination`, with the peer at the other end of the link as the next
    /// hop.
    pub(crate) fn send_relayed(
        &self,
        payload: Payload,
        destination: &Arc<PeerHandle>,
    ) -> Result<(), DropReason> {
        let (lane, bytes) = payload.classify(&self.limits)?;
        let item = Item { payload, destination: Some(Arc::clone(destination)), bytes };
        self.push_if_linked(lane, item)
    }

    /// Queues a frame that this member relays for other members.
    pub(crate) fn forward(
        &self,
        lane: Lane,
        header: Header,
        body: Bytes,
    ) -> Result<(), DropReason> {
        let bytes = body.len() + OVERHEAD_BYTES_MAX;
        self.push_if_linked(
            lane,
            Item { payload: Payload::Frame(header, body), destination: None, bytes },
        )
    }

    fn push_if_linked(&self, lane: Lane, item: Item) -> Result<(), DropReason> {
        let mut state = self.lock();
        state.member.ok_or(DropReason::NoLink)?;
        self.push(&mut state, lane, item)
    }

    /// Appends `item` to `lane` and wakes the writer. Fails if the lane would exceed its item or
    /// byte limit.
    fn push(&self, state: &mut QueueState, lane: Lane, item: Item) -> Result<(), DropReason> {
        let items = state.lane(lane);
        // Both counters are 0 in an empty lane, so their sum shows a leak in either.
        limit::record_usage(Limit::QueueFrames, || items.count + items.bytes);
        let fits = items.bytes.saturating_add(item.bytes) <= self.limits.queue_bytes_max;
        if items.count >= self.limits.queue_frames_max || !fits {
            return Err(DropReason::QueueFull);
        }

        items.count += 1;
        items.bytes += item.bytes;

        // Data is queued per destination, so that a slow one does not hold up the others. Urgent
        // items never wait for a send window, and so share one queue.
        let destination = item.destination.as_ref().filter(|_| lane != Lane::Urgent);
        let backlog = items.backlogs.entry(destination.map(|peer| peer.node)).or_default();
        backlog.items.push_back(item);
        if Lane::DATA.contains(&lane) {
            backlog.busy_since.get_or_insert_with(Instant::now);
        }

        self.wake.notify_one();
        Ok(())
    }

    /// Queues the pong for a ping, ahead of all other frames. Replaces any pong that has not been
    /// sent yet.
    pub(crate) fn queue_pong(&self, timestamp: u64) {
        self.lock().pending_pong = Some(timestamp);
        self.wake.notify_one();
    }

    /// Opens the queue, because the link to `member` is up.
    pub(crate) fn open(&self, member: MemberId) {
        self.lock().member = Some(member);
    }

    /// Returns the member at the other end of the link, or `None` while the link is down.
    pub(crate) fn member(&self) -> Option<MemberId> {
        self.lock().member
    }

    /// Closes the queue, because the link is down. Returns the items that were still queued.
    pub(crate) fn close(&self) -> Vec<Item> {
        let state = std::mem::take(&mut *self.lock());
        let backlogs = state.lanes.into_iter().flat_map(|lane| lane.backlogs.into_values());
        backlogs.flat_map(|backlog| backlog.items).collect()
    }

    /// Waits until an item or a pong was queued, or `wake` was called, since the previous wait.
    /// Only one task may wait at a time.
    pub(crate) async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Wakes the writer.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Removes and returns the timestamp of the pending pong.
    pub(crate) fn take_pong(&self) -> Option<u64> {
        self.lock().pending_pong.take()
    }

    /// Removes and returns the oldest item of `lane` for `destination`. `None` stands for the peer
    /// at the other end of the link, and for all items of the urgent and relayed lanes.
    pub(crate) fn pop(&self, lane: Lane, destination: Option<NodeId>) -> Option<Item> {
        self.lock().lane(lane).pop(destination)
    }

    /// Returns whether this member's own non-urgent data is queued for `destination`: a member
    /// behind a relay, or `None` for the peer at the other end of the link.
    pub(crate) fn has_data_for(&self, destination: Option<NodeId>) -> bool {
        self.any_data_backlog(destination, |backlog| !backlog.items.is_empty())
    }

    /// Returns whether this member has recently queued more data for `destination` than the path
    /// carries.
    pub(crate) fn is_congested(&self, destination: Option<NodeId>) -> bool {
        self.any_data_backlog(destination, Backlog::is_congested)
    }

    fn any_data_backlog(&self, destination: Option<NodeId>, test: fn(&Backlog) -> bool) -> bool {
        let mut state = self.lock();
        Lane::DATA
            .into_iter()
            .any(|lane| state.lane(lane).backlogs.get(&destination).is_some_and(test))
    }

    /// Calls `visit`, possibly twice, with each destination for which this member's own non-urgent
    /// data is queued. `None` stands for the peer at the other end of the link.
    pub(crate) fn visit_destinations(&self, mut visit: impl FnMut(Option<&Arc<PeerHandle>>)) {
        let mut state = self.lock();
        for lane in Lane::DATA {
            let backlogs = state.lane(lane).backlogs.values();
            for item in backlogs.filter_map(|backlog| backlog.items.front()) {
                visit(item.destination.as_ref());
            }
        }
    }

    /// Returns the number of items and bytes in each lane. Used by tests.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn lane_sizes(&self) -> [(usize, usize); Lane::COUNT] {
        self.lock().lanes.each_ref().map(|lane| (lane.count, lane.bytes))
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        lock(&self.state)
    }
}

impl Lane {
    const COUNT: usize = 5;
    /// The lanes of this member's own data.
    const DATA: [Self; 2] = [Self::Bulk, Self::Snapshots];

    const fn index(self) -> usize {
        match self {
            Self::Urgent => 0,
            Self::Bulk => 1,
            Self::Snapshots => 2,
            Self::UrgentRelayed => 3,
            Self::Relayed => 4,
        }
    }
}

impl QueueState {
    fn lane(&mut self, lane: Lane) -> &mut LaneItems {
        &mut self.lanes[lane.index()]
    }
}

impl LaneItems {
    fn pop(&mut self, destination: Option<NodeId>) -> Option<Item> {
        let item = self.backlogs.get_mut(&destination)?.pop()?;
        self.count -= 1;
        self.bytes -= item.bytes;
        Some(item)
    }
}

impl Backlog {
    fn pop(&mut self) -> Option<Item> {
        let item = self.items.pop_front()?;
        if self.items.is_empty() {
            if self.is_delayed() {
                self.congested_at = Some(Instant::now());
            }
            self.busy_since = None;
        }
        Some(item)
    }

    fn is_delayed(&self) -> bool {
        self.busy_since.is_some_and(|since| since.elapsed() >= CONGESTION_DELAY)
    }

    fn is_congested(&self) -> bool {
        self.is_delayed() || self.congested_at.is_some_and(|at| at.elapsed() < CONGESTION_HOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Body, Cause, EntryId, Incarnation, Term};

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

    fn control() -> Payload {
        Payload::Control(Bytes::from_static(&[0; 64]))
    }

    #[test]
    fn lanes_are_bounded_in_frames_and_bytes() {
        let by_frames = queue(2, 4096);
        let full = Err(DropReason::QueueFull);
        assert_eq!([(); 3].map(|()| by_frames.send(control())), [Ok(()), Ok(()), full]);
        assert_eq!(by_frames.send(vote(PEER)), Ok(()), "another lane has capacity");
        let item_bytes = 64 + OVERHEAD_BYTES_MAX;
        let by_bytes = queue(8, 2 * item_bytes);
        assert_eq!([(); 3].map(|()| by_bytes.send(control())), [Ok(()), Ok(()), full]);
        assert!(by_bytes.pop(Lane::Bulk, None).is_some());
        assert_eq!(by_bytes.send(control()), Ok(()), "popping frees capacity");
    }

    #[test]
    fn undeliverable_payloads_report_reason() {
        let queue = queue(8, 4096);
        let long = Payload::Control(Bytes::from_static(&[0; 65]));
        assert_eq!(queue.send(long), Err(DropReason::TooLong));
        assert!(DropReason::TooLong.to_string().contains("message_bytes_max"));
        let old_incarnation = MemberId::new(PEER.node, Incarnation(6));
        assert_eq!(queue.send(vote(old_incarnation)), Err(DropReason::OtherIncarnation));
        queue.send(vote(PEER)).expect("the lane has capacity");
        assert_eq!(queue.close().len(), 1);
        assert_eq!(queue.send(vote(PEER)), Err(DropReason::NoLink));
        assert_eq!(queue.send(Payload::Control(Bytes::new())), Err(DropReason::NoLink));
    }

    #[test]
    fn urgent_control_must_fit_one_frame() {
        let lanes =
            [(128 << 10, 4_096), (128 << 10, 4_097), (1_024, 1_000)].map(|(frame, bytes)| {
                let limits = Limits { frame_bytes_max: frame, ..Limits::default() };
                Payload::UrgentControl(vec![0; bytes].into()).classify(&limits).expect("allowed").0
            });
        assert_eq!(lanes, [Lane::Urgent, Lane::Bulk, Lane::Bulk]);
    }

    #[test]
    fn only_latest_ping_gets_pong() {
        let queue = queue(8, 4096);
        queue.queue_pong(1);
        queue.queue_pong(2);
        assert_eq!((queue.take_pong(), queue.take_pong()), (Some(2), None));
    }
}
