//! A hostile relay between two members without a direct link. Altered, replayed and stale frames
//! are detected and counted, and only genuine frames are delivered.

use super::*;
use crate::network::{BoxFuture, Listener, Network, RelayedFrame};
use crate::relay::record::{Age, LinkStateRecord};
use crate::wire::frame::Flags;
use crate::{DropReason, Reachability};
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, watch};

const RELAY: MemberId = MemberId::new(NodeId(2), Incarnation(200));
/// The members on either side of the relay.
const SIDES: [NodeId; 2] = [NodeId(1), NodeId(3)];
/// The relay tampers only with frames of at least this many bytes, which includes the tests'
/// control messages but not pings.
const LONG_BYTES: usize = 60;

/// The way in which the relay treats the frames that it forwards.
#[derive(Clone, Copy, Debug)]
enum Tampering {
    Honest,
    Change(fn(&mut Frame)),
    Repeat(usize),
    /// Holds the frame back, and sends it after the next one.
    Hold,
}

/// The test's handle for controlling the hostile relay.
struct HostileRelay {
    mode: watch::Sender<Tampering>,
    /// Receives one notification for each frame that the relay has tampered with.
    tampered: mpsc::UnboundedReceiver<()>,
}

impl HostileRelay {
    /// Connects to members 1 and 3 as member 2, and relays their frames. Corrupts the first
    /// `corruptions` messages of their relay handshakes.
    async fn between(addresses: [&str; 2], corruptions: usize) -> Self {
        let [one, three] = addresses;
        let ends = [
            RawPeer::connect_encrypted(one, RELAY, 1, member(1)).await,
            RawPeer::connect_encrypted(three, RELAY, 1, member(3)).await,
        ];
        let (mode, modes) = watch::channel(Tampering::Honest);
        let (notify, tampered) = mpsc::unbounded_channel();
        let task = RelayTask { ends, number: 0, held: None, corruptions, modes, notify };
        tokio::task::spawn(task.run());
        Self { mode, tampered }
    }

    fn set_mode(&self, mode: Tampering) {
        self.mode.send_replace(mode);
    }

    async fn wait_for_tampering(&mut self) {
        with_timeout(self.tampered.recv()).await.expect("the relay is running");
    }
}

/// The state of the hostile relay's task.
struct RelayTask {
    ends: [RawPeer; 2],
    /// The sequence number of the relay's latest link-state record.
    number: u64,
    held: Option<Frame>,
    corruptions: usize,
    modes: watch::Receiver<Tampering>,
    notify: mpsc::UnboundedSender<()>,
}

impl RelayTask {
    /// Responds to pings, and forwards records and relayed frames between the two sides, until
    /// either side disconnects.
    async fn run(mut self) {
        self.publish_record().await;
        loop {
            let [one, three] = &mut self.ends;
            let (frame, side) = tokio::select! {
                frame = one.next() => (frame, 0),
                frame = three.next() => (frame, 1),
            };
            let Some(frame) = frame else { return };
            let (near, far) = (SIDES[side], SIDES[1 - side]);
            match frame.header.kind {
                FrameKind::Ping => {
                    self.ends[side].send(RELAY.node, near, FrameKind::Pong, &frame.body).await;
                    self.publish_record().await;
                }
                FrameKind::LinkState => {
                    self.ends[1 - side]
                        .send(RELAY.node, far, FrameKind::LinkState, &frame.body)
                        .await;
                }
                FrameKind::RelayHandshake | FrameKind::Relayed
                    if frame.header.destination == far =>
                {
                    for Frame { header, body } in self.tamper(frame) {
                        self.ends[1 - side].send_frame(header, &body).await;
                    }
                }
                _ => (),
            }
        }
    }

    /// Sends both sides a link-state record that lists links to both.
    async fn publish_record(&mut self) {
        self.number += 1;
        let MemberId { node, incarnation } = RELAY;
        let (neighbours, number) = (SIDES.into(), self.number);
        let (relaying, age) = (Relaying::On, Age(0));
        let mut record = BytesMut::new();
        LinkStateRecord {
            node,
            incarnation,
            start_id: 1,
            sequence: number,
            relaying,
            neighbours,
            age,
        }
        .encode(&mut record);
        for (end, side) in self.ends.iter_mut().zip(SIDES) {
            end.send(node, side, FrameKind::LinkState, &record).await;
        }
    }

    /// Returns the frames that the relay forwards in place of `frame`, according to its current
    /// tampering mode.
    fn tamper(&mut self, mut frame: Frame) -> Vec<Frame> {
        frame.header.hops -= 1;
        if frame.header.kind == FrameKind::RelayHandshake {
            if self.corruptions > 0 {
                self.corruptions -= 1;
                *frame.body.last_mut().expect("bytes") ^= 1;
            }
            return vec![frame];
        }
        if frame.body.len() < LONG_BYTES {
            return vec![frame];
        }
        let frames = match *self.modes.borrow() {
            Tampering::Honest => return [frame].into_iter().chain(self.held.take()).collect(),
            Tampering::Change(change) => {
                change(&mut frame);
                vec![frame]
            }
            Tampering::Repeat(times) => vec![frame; times],
            Tampering::Hold => {
                self.held = Some(frame);
                Vec::new()
            }
        };
        self.notify.send(()).expect("the test is running");
        frames
    }
}

/// Starts members 1 and 3, connected only through the hostile relay, and waits until they reach
/// each other.
async fn through_a_relay(corruptions: usize) -> (Endpoint, Endpoint, HostileRelay) {
    let ((port_1, at_1), (port_3, at_3)) = (bind_port().await, bind_port().await);
    let mut one = Endpoint::start(encrypted_config(
        member(1),
        Some(port_1),
        vec![awaited_peer(2), awaited_peer(3)],
    ));
    let mut three = Endpoint::start(encrypted_config(
        member(3),
        Some(port_3),
        vec![awaited_peer(1), awaited_peer(2)],
    ));
    let relay = HostileRelay::between([&at_1, &at_3], corruptions).await;
    one.expect_all_up(&[RELAY, three.me]).await;
    three.expect_all_up(&[RELAY, one.me]).await;
    assert_eq!(one.peer(3).reached, Reachability::Via(RELAY.node));
    (one, three, relay)
}

fn long_message(number: u64) -> Bytes {
    [&number.to_le_bytes()[..], &[7; 100]].concat().into()
}

/// Returns the drops that member 3 has counted, each with the peer that it is attributed to: the
/// source or the relay.
fn drops(three: &Endpoint) -> Vec<(u64, DropReason, u64)> {
    let drops_of = |node: u64| {
        let counts = three.peer(node).lost.into_iter();
        counts.map(move |(reason, count)| (node, reason, count)).collect::<Vec<_>>()
    };
    [drops_of(1), drops_of(2)].concat()
}

/// A test case: its name, the peer and the reason under which the drop is counted, and the
/// alteration.
type Case = (&'static str, u64, DropReason, fn(&mut Frame));

#[tokio::test(start_paused = true)]
async fn altered_relayed_frames_are_dropped() {
    let (log, _guard) = Log::capture();
    let (mut one, mut three, mut relay) = through_a_relay(0).await;
    let cases: [Case; 14] = [
        ("the last bit", 1, DropReason::Tampered, |frame| *frame.body.last_mut().unwrap() ^= 1),
        ("a byte within", 1, DropReason::Tampered, |frame| frame.body[40] ^= 0x80),
        ("the kind within", 1, DropReason::Tampered, |frame| frame.body[16] ^= 1),
        ("its number", 1, DropReason::Tampered, |frame| frame.body[9] ^= 1),
        ("a number that no key has", 1, DropReason::Tampered, |frame| frame.body[15] ^= 1),
        ("its end", 1, DropReason::Tampered, |frame| frame.body.truncate(60)),
        ("all but its names", 1, DropReason::Malformed, |frame| frame.body.truncate(16)),
        ("whether it is urgent", 1, DropReason::Tampered, |frame| {
            frame.header.flags = Flags::URGENT
        }),
        ("its exchange", 1, DropReason::NoSession, |frame| frame.body[0] ^= 1),
        ("its source, to the relay", 2, DropReason::NoSession, |frame| {
            frame.header.source = RELAY.node
        }),
        ("its source, to a non-member", 2, DropReason::Misaddressed, |frame| {
            frame.header.source = NodeId(9)
        }),
        ("whom it is for", 2, DropReason::Misaddressed, |frame| {
            frame.header.destination = NodeId(9)
        }),
        ("its group", 2, DropReason::Misaddressed, |frame| frame.header.group = 1),
        ("its kind", 2, DropReason::Misaddressed, |frame| frame.header.kind = FrameKind::Control),
    ];
    for (number, (name, peer, reason, change)) in (0..).zip(cases) {
        let before = drops(&three);
        relay.set_mode(Tampering::Change(change));
        one.transport.send_control(NodeId(3), long_message(number)).expect("a way");
        relay.wait_for_tampering().await;
        relay.set_mode(Tampering::Honest);
        let after = long_message(1000 + number);
        one.transport.send_control(NodeId(3), after.clone()).expect("a way");
        assert_eq!(three.next().await, Inbound::Note { from: one.me, note: after }, "{name}");
        let mut new: Vec<_> = drops(&three);
        new.retain(|count| !before.contains(count));
        assert!(
            matches!(&new[..], [(node, actual, _)] if (*node, *actual) == (peer, reason)),
            "{name}: {new:?}"
        );
    }
    assert_eq!(three.peer(1).lost[&DropReason::Tampered], 7);
    // Drops are logged at the counts 1, 2 and 4.
    assert_eq!(log.lines_with("reason=\"tampered\""), 3);
    one.exchange_messages(&mut three).await;
    assert_eq!(three.peer(1).reached, Reachability::Via(RELAY.node), "the session survives");
    assert!(one.inbound.is_empty() && three.inbound.is_empty());
}

#[tokio::test(start_paused = true)]
async fn replayed_frames_are_delivered_once() {
    let (log, _guard) = Log::capture();
    let (mut one, mut three, mut relay) = through_a_relay(0).await;
    for (number, times) in (0..).zip([5, 2, 1, 0]) {
        let before = three.peer(1).lost.get(&DropReason::Repeated).copied().unwrap_or_default();
        relay.set_mode(Tampering::Repeat(times));
        let note = long_message(number);
        one.transport.send_control(NodeId(3), note.clone()).expect("a way");
        relay.wait_for_tampering().await;
        relay.set_mode(Tampering::Honest);
        let after = long_message(1000 + number);
        one.transport.send_control(NodeId(3), after.clone()).expect("a way");
        if times > 0 {
            assert_eq!(three.next().await, Inbound::Note { from: one.me, note });
        }
        assert_eq!(three.next().await, Inbound::Note { from: one.me, note: after });
        let repeated = three.peer(1).lost.get(&DropReason::Repeated).copied().unwrap_or_default();
        let expected = u64::try_from(times.saturating_sub(1)).expect("few");
        assert_eq!(repeated - before, expected);
    }
    assert_eq!(drops(&three), [(1, DropReason::Repeated, 5)]);
    // Drops are logged at the counts 1, 2 and 4.
    assert_eq!(log.lines_with("reason=\"repeated\""), 3);
    one.exchange_messages(&mut three).await;
}

#[tokio::test(start_paused = true)]
async fn delayed_frame_arrives_out_of_order() {
    let (mut one, mut three, mut relay) = through_a_relay(0).await;
    relay.set_mode(Tampering::Hold);
    one.transport.send_control(NodeId(3), long_message(1)).expect("a way");
    relay.wait_for_tampering().await;
    relay.set_mode(Tampering::Honest);
    one.transport.send_control(NodeId(3), long_message(2)).expect("a way");
    for number in [2, 1] {
        let note = long_message(number);
        assert_eq!(three.next().await, Inbound::Note { from: one.me, note });
    }
    assert!(drops(&three).is_empty());
    one.exchange_messages(&mut three).await;
}

#[tokio::test(start_paused = true)]
async fn handshake_survives_relay_corruption() {
    let (mut one, mut three, _relay) = through_a_relay(3).await;
    let refused = [&one, &three].map(|end| end.transport.refusal_counts());
    assert_eq!(refused.iter().flat_map(|counts| counts.values()).sum::<u64>(), 3, "{refused:?}");
    one.exchange_messages(&mut three).await;
}

/// A network on which a relay holds back large relayed frames until they are released.
#[derive(Debug, Default)]
struct DelayingNetwork(Mutex<Hold>);

#[derive(Debug, Default)]
enum Hold {
    /// Large frames are being held back.
    Holding(Vec<RelayedFrame>),
    #[default]
    /// No frames are held back.
    Forwarding,
    /// The held frames are forwarded before the next frame.
    Releasing(Vec<RelayedFrame>),
}

impl DelayingNetwork {
    fn held(&self) -> usize {
        match &*self.0.lock().expect("the lock is not poisoned") {
            Hold::Holding(held) | Hold::Releasing(held) => held.len(),
            Hold::Forwarding => 0,
        }
    }

    fn start_holding(&self) {
        *self.0.lock().expect("the lock is not poisoned") = Hold::Holding(Vec::new());
    }

    fn release(&self) {
        let mut hold = self.0.lock().expect("the lock is not poisoned");
        if let Hold::Holding(held) = &mut *hold {
            *hold = Hold::Releasing(std::mem::take(held));
        }
    }
}

impl Network for DelayingNetwork {
    fn dial(&self, _: &str) -> BoxFuture<'_, Stream> {
        unreachable!("the hub only listens")
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        unreachable!("the listener is bound")
    }

    fn pass_on(&self, frame: RelayedFrame, forward: &mut dyn FnMut(RelayedFrame)) {
        let released = {
            let mut hold = self.0.lock().expect("the lock is not poisoned");
            if let Hold::Holding(held) = &mut *hold
                && frame.body.len() > LARGE_FRAME_BYTES
            {
                return held.push(frame);
            }
            match &mut *hold {
                Hold::Releasing(held) => std::mem::take(held),
                _ => Vec::new(),
            }
        };
        released.into_iter().for_each(&mut *forward);
        forward(frame);
    }
}

/// Frames larger than this are the test's control messages, not pings or handshakes.
const LARGE_FRAME_BYTES: usize = 300;

#[tokio::test(start_paused = true)]
async fn frame_from_before_restart_is_dropped() {
    let ((hub_port, hub_address), (port_3, address_3)) = (bind_port().await, bind_port().await);
    let network = Arc::new(DelayingNetwork::default());
    let hub = encrypted_config(
        member(2),
        Some(hub_port),
        vec![awaited_peer(1), awaited_peer(3), awaited_peer(4)],
    );
    let mut hub = Endpoint::start(Config { network: Arc::clone(&network) as _, ..hub });
    let spoke = |me, listener, others: [u64; 2]| {
        let peers =
            vec![dialled_peer(2, &hub_address), awaited_peer(others[0]), awaited_peer(others[1])];
        encrypted_config(member(me), listener, peers)
    };
    let mut one = Endpoint::start(spoke(1, None, [3, 4]));
    let mut three = Endpoint::start(spoke(3, Some(port_3), [1, 4]));
    let mut four = Endpoint::start(spoke(4, None, [1, 3]));
    one.expect_all_up(&[hub.me, three.me, four.me]).await;
    three.expect_all_up(&[hub.me, one.me, four.me]).await;
    four.expect_all_up(&[hub.me, one.me, three.me]).await;
    hub.expect_all_up(&[one.me, three.me, four.me]).await;
    network.start_holding();
    one.transport
        .send_control(NodeId(3), Bytes::from(vec![1; 2 * LARGE_FRAME_BYTES]))
        .expect("a way");
    wait_until(|| network.held() > 0).await;
    one.transport.shutdown().await;
    three.expect_down(member(1)).await;
    // After its restart, member 1 also has a direct link to member 3.
    let mut restarted = spoke(1, None, [3, 4]);
    restarted.peers =
        vec![dialled_peer(2, &hub_address), dialled_peer(3, &address_3), awaited_peer(4)];
    restarted.seed[31] = 1;
    let _restarted = Endpoint::start(restarted);
    wait_until(|| three.peer(1).reached == Reachability::Inbound).await;
    network.release();
    let note = Bytes::from(vec![4; 2 * LARGE_FRAME_BYTES]);
    four.transport.send_control(NodeId(3), note.clone()).expect("a way");
    // Meanwhile, the old process of member 1 may briefly be reported up and down.
    let event = loop {
        match three.next().await {
            Inbound::Up { peer } | Inbound::Down { peer } => assert_eq!(peer, member(1)),
            event => break event,
        }
    };
    assert_eq!(event, Inbound::Note { from: four.me, note });
    assert_eq!(three.peer(1).lost[&DropReason::NoSession], 1);
}
