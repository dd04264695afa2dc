//! The fuzz target `transport_session`: an authenticated neighbour, which also relays the frames of
//! a remote member, misbehaves as the input dictates.
//!
//! No input may cause a panic or exceed a memory limit. Every delivered message must have been sent
//! by the member that it names, and must be delivered at most once, and not after the member is
//! known to have restarted. A relayed frame must be forwarded at most once, and never back.

use crate::config::{Limits, Relaying};
use crate::fuzz::members::{
    FLAG_CODES, HONEST, HOSTILE, HostileLink, ME, NODE_IDS, REMOTE, RemoteMember, START_ID, limits,
    tamper, target_member,
};
use crate::link::queue::Payload;
use crate::link::receive::handle_frame;
use crate::peer::{PeerHandle, ProcessId};
use crate::relay::record::{Age, LinkStateRecord};
use crate::relay::session::PeerSessions;
use crate::relay::update_route;
use crate::shared::Shared;
use crate::status::Reachability;
use crate::transport::Inbound;
use crate::wire::fragment::{FragmentHeader, Reassembler};
use crate::wire::frame::{Flags, Frame, FrameKind, Header};
use crate::wire::message;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{Body, Incarnation, MemberId, Message, NodeId, Term, split_mix};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of steps per input.
const STEPS_MAX: usize = 512;
/// The maximum number of frames that the hostile neighbour captures per direction.
const CAPTURED_MAX: usize = 64;
/// The maximum capacity that the read buffer may reach.
const READ_BYTES_MAX: usize = 2 * (64 << 10);
/// The number of kinds of step.
const STEP_KINDS: u8 = 23;
/// The steps with a code below this number are those in which the hostile neighbour sends its own
/// data.
const HOSTILE_STEP_KINDS: u8 = 8;
/// The number of bytes from which `END_WITH_RANDOM_STEPS` reads its steps.
const RANDOM_STEP_BYTES: usize = 96;
/// The unit in which time advances, in milliseconds.
const TICK_MS: u64 = 8;
/// The number of rounds of honest relaying that a relay handshake is given.
const HANDSHAKE_ROUNDS: usize = 4;
const HANDSHAKE_ROUND_TICKS: u8 = 25;

/// The codes of the steps. The inputs in the corpus depend on these values.
mod steps {
    pub(super) const SEND_ANY_BODY: u8 = 0;
    pub(super) const SEND_ANY_HEADER: u8 = 1;
    pub(super) const SEND_RAW_BYTES: u8 = 2;
    pub(super) const SEND_OUT_OF_SEQUENCE: u8 = 3;
    pub(super) const SEND_MESSAGE: u8 = 4;
    pub(super) const SEND_ANY_RECORD: u8 = 5;
    pub(super) const SEND_FRAGMENT: u8 = 6;
    pub(super) const SEND_TRUE_RECORDS: u8 = 7;

    pub(super) const REMOTE_SENDS: u8 = 8;
    pub(super) const RELAY_TO_ME: u8 = 9;
    pub(super) const RELAY_ALTERED_TO_ME: u8 = 10;
    pub(super) const REMOTE_ATTEMPTS_HANDSHAKE: u8 = 11;
    pub(super) const ADVANCE_TIME: u8 = 12;
    pub(super) const SEND_TO_REMOTE: u8 = 13;
    pub(super) const READ_LINK: u8 = 14;
    pub(super) const RELAY_TO_REMOTE: u8 = 15;
    pub(super) const RELAY_ALTERED_TO_REMOTE: u8 = 16;
    pub(super) const HONEST_SENDS: u8 = 17;
    pub(super) const REMOTE_RESTARTS: u8 = 18;
    pub(super) const RELAY_HANDSHAKE: u8 = 19;
    pub(super) const EXHAUST_KEY: u8 = 20;
    pub(super) const REQUEST_FORWARDING: u8 = 21;

    pub(super) const END_WITH_RANDOM_STEPS: u8 = 22;
}

/// Counts the interesting events that an input caused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionCoverage {
    /// Messages delivered from the hostile neighbour itself.
    pub(crate) direct: usize,
    /// Messages delivered from the remote member.
    pub(crate) from_remote: usize,
    /// Control messages that reached the remote member.
    pub(crate) to_remote: usize,
    /// `Up` events for the remote member.
    pub(crate) up_events: usize,
    /// Sessions that were renewed before their key was exhausted.
    pub(crate) renewed: usize,
    /// Connections that were closed because of the hostile neighbour's frames.
    pub(crate) closed: usize,
    /// Dropped frames, for any reason.
    pub(crate) lost: u64,
}

/// Interprets `data` as a sequence of steps, each a code byte followed by its arguments, and runs
/// them against a member with a hostile neighbour.
///
/// # Panics
/// If a memory limit is exceeded, or a forged or duplicate message is delivered.
pub fn fuzz_session(data: &[u8]) {
    run_session(data);
}

/// Runs the steps of [`fuzz_session`], checks that no reference cycle remains, and returns the
/// events that the input caused.
pub(crate) fn run_session(data: &[u8]) -> SessionCoverage {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");

    runtime.block_on(async {
        let (shared, inbound) = target_member();
        let peer = |member: MemberId| shared.peer(member.node).expect("a member");
        let peers = [peer(HOSTILE), peer(HONEST), peer(REMOTE)];
        let [hostile, honest, remote] = &peers;
        let mut harness = Harness::new(&shared, hostile, honest, remote, inbound).await;

        let mut input = Input::new(data);
        for _ in 0..STEPS_MAX {
            let Some(step) = input.step() else { break };
            harness.step(step, &mut input).await;
            harness.check();
        }
        let coverage = harness.coverage();

        drop(harness);
        drop(shared);
        let weak_peers = peers.map(|peer| Arc::downgrade(&peer));
        let are_all_freed = weak_peers.iter().all(|peer| peer.strong_count() == 0);
        assert!(are_all_freed, "the peer handles form a reference cycle");

        coverage
    })
}

struct Harness<'a> {
    shared: &'a Shared,
    inbound: mpsc::Receiver<Inbound>,
    hostile: &'a Arc<PeerHandle>,
    honest: &'a Arc<PeerHandle>,
    remote_peer: &'a Arc<PeerHandle>,
    link: HostileLink<'a>,
    /// The number of times that the hostile neighbour has reconnected.
    links: u8,
    remote: RemoteMember,
    /// The captured frames that the hostile neighbour can relay to the member under test, and to
    /// the remote member.
    to_me: Vec<Frame>,
    to_remote: Vec<Frame>,
    /// The members that are reported as up.
    up: BTreeSet<MemberId>,
    /// The control messages that honest members have sent, with their senders. Each is removed when
    /// it is delivered.
    sent_messages: BTreeSet<(MemberId, Bytes)>,
    /// Those that the remote member sent before its latest restart, until the restart is known.
    messages_before_restart: Vec<(MemberId, Bytes)>,
    message_count: u64,
    /// The sequence number of the latest truthful link-state record.
    record: u64,
    needs_new_key: bool,
    coverage: SessionCoverage,
}

impl<'a> Harness<'a> {
    /// Creates the fuzz harness around the member under test, and brings up its direct links to the
    /// hostile and the honest neighbour. The remote member has no direct link.
    async fn new(
        shared: &'a Shared,
        hostile: &'a Arc<PeerHandle>,
        honest: &'a Arc<PeerHandle>,
        remote_peer: &'a Arc<PeerHandle>,
        inbound: mpsc::Receiver<Inbound>,
    ) -> Self {
        let link = HostileLink::new(shared, hostile, 0);
        let mut harness = Self {
            shared,
            inbound,
            hostile,
            honest,
            remote_peer,
            link,
            links: 0,
            remote: RemoteMember::new(0),
            to_me: Vec::new(),
            to_remote: Vec::new(),
            up: BTreeSet::new(),
            sent_messages: BTreeSet::new(),
            messages_before_restart: Vec::new(),
            message_count: 0,
            record: 0,
            needs_new_key: false,
            coverage: SessionCoverage::default(),
        };

        harness.link_up(HOSTILE, hostile).await;
        harness.link_up(HONEST, honest).await;
        harness
    }

    async fn link_up(&mut self, member: MemberId, peer: &Arc<PeerHandle>) {
        peer.set_link(ProcessId::new(member, START_ID), Reachability::Inbound);
        peer.announce_reachability().await;
        self.shared.link_up(member.node);
    }

    /// Takes the link to the hostile (fuzzer-controlled) neighbour down, and replaces it with a new
    /// connection that has new keys. The neighbour keeps its start id, 1, so it does not appear to
    /// have restarted.
    async fn reconnect(&mut self) {
        self.coverage.closed += 1;
        self.shared.link_down(self.hostile, "it ended");
        update_route(self.shared, self.hostile).await;

        self.links = self.links.wrapping_add(1);
        self.link = HostileLink::new(self.shared, self.hostile, self.links);
        self.link_up(HOSTILE, self.hostile).await;
    }

    /// Feeds `bytes` to the member under test as received from the hostile neighbour. Reconnects if
    /// the bytes close the connection.
    async fn receive_bytes(&mut self, bytes: &[u8]) {
        self.link.decoder.buffer().put_slice(bytes);

        loop {
            let must_close = match self.link.decoder.next_frame() {
                Ok(None) => return,
                Ok(Some(frame)) => self.receive_frame(frame).is_break(),
                Err(_) => true,
            };
            if must_close {
                return self.reconnect().await;
            }
        }
    }

    /// Passes a frame of the hostile neighbour to the member under test, and checks its forwarding.
    fn receive_frame(&mut self, frame: Frame) -> ControlFlow<()> {
        let is_for_other = frame.header.destination != ME.node;
        let queued_back = queued_frames(self.hostile);
        let queued_onward = queued_frames(self.honest);

        let reassembler = &mut self.link.reassembler;
        let flow = handle_frame(self.shared, self.hostile, HOSTILE, reassembler, frame);

        if is_for_other {
            assert!(queued_frames(self.hostile) <= queued_back, "a frame is never sent back");
            assert!(queued_frames(self.honest) <= queued_onward + 1, "a frame is forwarded once");
        }
        flow.map_break(drop)
    }

    /// Sends one correctly encrypted frame from the hostile neighbour, truncating `body` to the
    /// frame size limit.
    async fn send(&mut self, header: Header, body: &[u8]) {
        let capacity = limits().frame_bytes_max - crate::wire::frame::OVERHEAD_BYTES_MAX;
        let bytes = self.link.encrypt_frame(header, &body[..body.len().min(capacity)]);
        self.receive_bytes(&bytes).await;
    }

    /// Runs the kind of fuzz step that the byte `step` selects. The step reads its arguments from
    /// `input`.
    async fn step(&mut self, step: u8, input: &mut Input<'_>) {
        match step % STEP_KINDS {
            step @ 0..HOSTILE_STEP_KINDS => self.hostile_step(step, input).await,
            steps::END_WITH_RANDOM_STEPS => self.run_random_steps(input.take_rest()).await,
            step => self.other_step(step, input).await,
        }
    }

    /// Runs pseudorandom steps with well-formed frames. A session needs several steps in order,
    /// which coverage does not guide a fuzzer to.
    async fn run_random_steps(&mut self, seed: &[u8]) {
        let mut state = u64::from(crc32fast::hash(seed));
        let bytes: [u8; RANDOM_STEP_BYTES] =
            std::array::from_fn(|_| split_mix(&mut state).to_le_bytes()[0]);

        let mut input = Input::new(&bytes);
        while let Some(byte) = input.step() {
            let kinds = steps::END_WITH_RANDOM_STEPS - HOSTILE_STEP_KINDS;
            self.other_step(HOSTILE_STEP_KINDS + byte % kinds, &mut input).await;
            self.check();
        }
    }

    /// Runs a fuzz step in which the hostile neighbour sends data of its own to the member under
    /// test.
    async fn hostile_step(&mut self, step: u8, input: &mut Input<'_>) {
        let own_header = |kind| Header::new(kind, HOSTILE.node, ME.node);
        match step {
            steps::SEND_ANY_BODY => {
                let header = own_header(input.one_of(&FrameKind::ALL)).with_flags(input.flags());
                self.send(header, input.bytes()).await;
            }
            steps::SEND_ANY_HEADER => {
                let header = Header {
                    kind: input.one_of(&FrameKind::ALL),
                    flags: input.flags(),
                    source: input.node(),
                    destination: input.node(),
                    hops: input.byte(),
                    // Only Raft group 0 is valid. One frame in eight gets the invalid group 1.
                    group: u64::from(input.byte() % 8 == 7),
                };
                self.send(header, input.bytes()).await;
            }
            steps::SEND_RAW_BYTES => self.receive_bytes(input.bytes()).await,
            steps::SEND_OUT_OF_SEQUENCE => self.send_out_of_sequence(input.byte()).await,
            steps::SEND_MESSAGE => self.send_message(input).await,
            steps::SEND_ANY_RECORD => self.send_any_record(input).await,
            steps::SEND_FRAGMENT => self.send_fragment(input).await,
            steps::SEND_TRUE_RECORDS => self.send_true_records().await,
            _ => unreachable!("step {step} is not the hostile neighbour's"),
        }
    }

    /// Runs a fuzz step in which an honest member acts, time advances, or the hostile neighbour
    /// relays a frame that it has captured. The hostile neighbour is the only relay between the
    /// member under test (`ME`) and the remote member. `to_me` and `to_remote` hold the captured
    /// frames of each direction.
    async fn other_step(&mut self, step: u8, input: &mut Input<'_>) {
        match step {
            // The remote member sends a control message.
            steps::REMOTE_SENDS => {
                let message = self.unique_message(REMOTE);
                if let Some(frame) = self.remote.encrypt(&message) {
                    self.sent_messages.insert((REMOTE, message));
                    capture(&mut self.to_me, frame);
                }
            }

            steps::RELAY_TO_ME | steps::RELAY_ALTERED_TO_ME if self.to_me.is_empty() => (),
            // Relay a captured frame to the member under test, possibly as a replay.
            steps::RELAY_TO_ME => {
                let Frame { header, body } = self.to_me[input.index(self.to_me.len())].clone();
                self.send(header, &body).await;
            }
            steps::RELAY_ALTERED_TO_ME => self.relay_altered(input).await,

            steps::REMOTE_ATTEMPTS_HANDSHAKE => {
                if let Some(frame) = self.remote.attempt_handshake(self.shared.now()) {
                    capture(&mut self.to_me, frame);
                }
            }
            steps::ADVANCE_TIME => self.advance_time(input.byte()).await,

            // The member under test sends a control message to the remote member.
            steps::SEND_TO_REMOTE => {
                let message = self.unique_message(ME);
                if self.remote_peer.send(Payload::Control(message.clone())).is_ok() {
                    self.sent_messages.insert((ME, message));
                }
            }

            // Capture the frames that the member under test has sent.
            steps::READ_LINK => self.read_link(),
            steps::RELAY_TO_REMOTE | steps::RELAY_ALTERED_TO_REMOTE
                if self.to_remote.is_empty() => {}
            // Relay a captured frame to the remote member, possibly as a replay.
            steps::RELAY_TO_REMOTE => {
                let frame = self.to_remote[input.index(self.to_remote.len())].clone();
                self.deliver_to_remote(frame);
            }
            steps::RELAY_ALTERED_TO_REMOTE => self.relay_altered_to_remote(input),

            steps::HONEST_SENDS => self.send_from_honest_neighbour(),

            steps::REMOTE_RESTARTS => self.restart_remote(),
            // Force the member under test to renew its session key.
            steps::EXHAUST_KEY => {
                self.remote_peer.relay_channel.with_sessions(PeerSessions::nearly_exhaust_key)
            }
            // Relay honestly until a handshake can complete.
            steps::RELAY_HANDSHAKE => self.relay_handshake().await,
            steps::REQUEST_FORWARDING => self.request_forwarding(input).await,
            _ => unreachable!("no step has the code {step}"),
        }
    }
}

/// The implementations of the individual steps.
impl Harness<'_> {
    /// Returns a unique control message from `sender`.
    fn unique_message(&mut self, sender: MemberId) -> Bytes {
        self.message_count += 1;
        [&sender.node.0.to_le_bytes()[..], &self.message_count.to_le_bytes()].concat().into()
    }

    /// Sends a control message to the member under test on the honest neighbour's direct link.
    fn send_from_honest_neighbour(&mut self) {
        let message = self.unique_message(HONEST);
        self.sent_messages.insert((HONEST, message.clone()));

        let header = Header::new(FrameKind::Control, HONEST.node, ME.node);
        let frame = Frame { header, body: BytesMut::from(&message[..]) };
        let mut reassembler = Reassembler::new(limits().message_bytes_max);
        let received = handle_frame(self.shared, self.honest, HONEST, &mut reassembler, frame);
        assert!(received.is_continue());
    }

    /// Sends an invalid frame on the encrypted link, and checks that the member under test closes
    /// the connection without delivering the frame. `variant` selects the fault: the preceding
    /// frame is skipped, the frame is sent twice, or one bit is flipped.
    async fn send_out_of_sequence(&mut self, variant: u8) {
        if !self.link.decoder.buffer().is_empty() {
            // An incomplete frame is buffered and would swallow the next one, so start a new
            // connection.
            self.reconnect().await;
        }

        let header = Header::new(FrameKind::Control, HOSTILE.node, ME.node);
        // `check_delivered` counts the neighbour's delivered messages in `coverage.direct`, and
        // `receive_bytes` counts closed connections in `coverage.closed`.
        let delivered = self.coverage.direct;
        let mut bytes = self.link.encrypt_frame(header, b"out of turn");

        match variant % 3 {
            // Encrypt a second frame and send only that one, which skips a sequence number.
            0 => bytes = self.link.encrypt_frame(header, b"out of turn"),
            // Deliver the frame once here. The common code below then replays the frame.
            1 => {
                self.receive_bytes(&bytes).await;
                self.check_delivered();
                assert_eq!(self.coverage.direct, delivered + 1, "the first time");
            }
            _ => {
                let offset = usize::from(variant / 3) % bytes.len();
                bytes[offset] ^= 1 << (variant % 8);
                // If the flip enlarged the length field, the reader waits for more bytes, so supply
                // them.
                bytes.extend_from_slice(&[0; 2048]);
            }
        }

        let closed = self.coverage.closed;
        let delivered = self.coverage.direct;
        self.receive_bytes(&bytes).await;
        self.check_delivered();
        assert!(self.coverage.closed > closed && self.coverage.direct == delivered, "{variant}");
    }

    /// Sends a Raft message from the hostile (fuzzer-controlled) neighbour to the member under test
    /// (`ME`). The input chooses the sender and the receiver, which may be forged. The genuine
    /// values are repeated in each list to make them more likely.
    async fn send_message(&mut self, input: &mut Input<'_>) {
        let from = input.one_of(&[HOSTILE, HOSTILE, HONEST, REMOTE, ME]);
        let to = input.one_of(&[ME, ME, ME, MemberId::new(ME.node, Incarnation(1)), REMOTE]);

        let body = Body::HeartbeatAck { round: input.byte().into() };
        let mut out = BytesMut::new();
        message::encode(&Message { from, to, term: Term(1), body }, &mut out);

        let source = input.one_of(&[HOSTILE.node, HOSTILE.node, from.node]);
        self.send(Header::new(FrameKind::Message, source, to.node), &out).await;
    }

    /// Sends a frame that the member under test is to relay to another member.
    async fn request_forwarding(&mut self, input: &mut Input<'_>) {
        let others = [HOSTILE.node, HONEST.node, REMOTE.node];
        let header = Header::new(FrameKind::Relayed, input.one_of(&others), input.one_of(&others));
        self.send(Header { hops: input.one_of(&[0, 1, 2, 3]), ..header }, b"relayed").await;
    }

    /// Relays a tampered copy of a captured frame, and checks that it is delivered only if nothing
    /// but its hop count changed.
    async fn relay_altered(&mut self, input: &mut Input<'_>) {
        self.check_delivered();
        let genuine = self.to_me[input.index(self.to_me.len())].clone();
        let frame = tamper(&genuine, input.byte(), input.byte());

        // `check_delivered` counts the remote member's delivered messages in `from_remote`.
        let before = self.coverage.from_remote;
        self.send(frame.header, &frame.body).await;
        self.check_delivered();

        let is_unaltered = is_equal_except_hops(&frame, &genuine);
        assert!(is_unaltered || self.coverage.from_remote == before, "{frame:?} was {genuine:?}");
    }

    /// Relays a tampered copy of a captured frame to the remote member, and checks that only a
    /// change of the hop count goes undetected.
    fn relay_altered_to_remote(&mut self, input: &mut Input<'_>) {
        let genuine = self.to_remote[input.index(self.to_remote.len())].clone();
        let frame = tamper(&genuine, input.byte(), input.byte());

        let before = self.coverage.to_remote;
        self.deliver_to_remote(frame.clone());

        let is_unaltered = is_equal_except_hops(&frame, &genuine);
        assert!(is_unaltered || self.coverage.to_remote == before, "{frame:?} was {genuine:?}");
    }

    /// Advances time, and runs the routing work that is due.
    async fn advance_time(&mut self, ticks: u8) {
        tokio::time::advance(Duration::from_millis(u64::from(ticks) * TICK_MS)).await;

        if self.shared.now() >= self.shared.routing().table.deadline() {
            self.shared.refresh_routes();
        }

        for peer in self.shared.peers() {
            update_route(self.shared, &peer).await;
            self.check_delivered();
        }
        self.check_restart();
    }

    /// Checks that the member under test has ended its session with an earlier process of the
    /// remote member, if it has a route to the current one. Messages of earlier processes must no
    /// longer arrive.
    fn check_restart(&mut self) {
        let current = ProcessId::new(REMOTE, self.remote.start_id);
        let route = self.shared.relay_route_to(self.remote_peer);
        if route.is_none_or(|route| route.process != current) {
            return;
        }

        let process = self.remote_peer.relay_channel.with_sessions(|sessions| sessions.process());
        assert!(process.is_none_or(|it| it == current), "a session outlives the peer's restart");

        for message in self.messages_before_restart.drain(..) {
            self.sent_messages.remove(&message);
        }
    }

    /// Replaces the remote member with a new process.
    fn restart_remote(&mut self) {
        let undelivered = self.sent_messages.iter().filter(|(sender, _)| *sender == REMOTE);
        self.messages_before_restart = undelivered.cloned().collect();
        self.remote = RemoteMember::new(self.remote.start_id + 1);
    }

    /// Reads all frames that the member under test has queued for the hostile neighbour, and
    /// captures those for the remote member.
    fn read_link(&mut self) {
        let HostileLink { scheduler, out, hostile_decoder, .. } = &mut self.link;
        loop {
            scheduler.fill_batch(out);
            if out.pending_bytes() == 0 {
                break;
            }

            hostile_decoder.buffer().put(out.unwritten());
            // Reset the buffer and the frame count as after a real write. `usize::MAX` keeps the
            // buffer allocated.
            out.clear(usize::MAX);
            scheduler.take_frame_count();

            while let Some(frame) =
                hostile_decoder.next_frame().expect("the member's frames decrypt")
            {
                assert_eq!(frame.header.group, 0);
                if frame.header.destination == REMOTE.node {
                    assert!(frame.header.hops <= 3, "the hop limit is the number of peers");
                    capture(&mut self.to_remote, frame);
                }
            }
        }
    }

    /// Delivers a frame to the remote member, captures its response, and checks that any control
    /// message in the frame was sent and is not a duplicate.
    fn deliver_to_remote(&mut self, frame: Frame) {
        let (response, message) = self.remote.receive(&frame, self.shared.now());
        if let Some(frame) = response {
            capture(&mut self.to_me, frame);
        }

        if let Some(message) = message {
            assert!(
                self.sent_messages.remove(&(ME, message.clone())),
                "{message:?} was never sent, or arrives again"
            );
            self.coverage.to_remote += 1;
        }
    }

    /// Sends a link-state record with arbitrary content from the hostile neighbour. The values
    /// include boundary cases: sequence numbers near overflow, and ages around the expiry at 5,000
    /// ms.
    async fn send_any_record(&mut self, input: &mut Input<'_>) {
        let node = input.node();
        let incarnation = input.one_of(&[HOSTILE, HONEST, REMOTE, ME]).incarnation;
        let start_id = input.one_of(&[START_ID, self.remote.start_id, 9]);
        let relaying = input.one_of(&[Relaying::On, Relaying::Off]);
        let sequence = input.one_of(&[1, 2, 3, 1 << 32, u64::MAX - 1, u64::MAX]);
        let age = Age(input.one_of(&[0, 100, 4999, 5000, u32::MAX]));

        // Bit `n` of the mask makes node `n` a neighbour.
        let mask = input.byte();
        let neighbours = (0..8).filter(|bit| mask >> bit & 1 == 1).map(NodeId);
        let neighbours = neighbours.filter(|other| *other != node).collect();

        let record =
            LinkStateRecord { node, incarnation, start_id, sequence, relaying, neighbours, age };
        self.send_record(&record).await;
    }

    /// Sends a link-state record from the hostile neighbour to the member under test.
    async fn send_record(&mut self, record: &LinkStateRecord) {
        let mut body = BytesMut::new();
        record.encode(&mut body);
        self.send(Header::new(FrameKind::LinkState, HOSTILE.node, ME.node), &body).await;
    }

    /// Sends truthful link-state records, so that a route to the remote member exists.
    async fn send_true_records(&mut self) {
        self.record += 1;

        // Each row is a record's publisher, the publisher's start id, and its neighbours.
        let rows = [
            (HOSTILE, START_ID, vec![ME.node, REMOTE.node]),
            (REMOTE, self.remote.start_id, vec![HOSTILE.node]),
        ];
        for (MemberId { node, incarnation }, start_id, neighbours) in rows {
            let record = LinkStateRecord {
                node,
                incarnation,
                start_id,
                sequence: self.record,
                relaying: Relaying::On,
                neighbours: neighbours.into_iter().collect(),
                age: Age(0),
            };
            self.send_record(&record).await;
        }
    }

    /// Sends a message fragment with an arbitrary header from the hostile neighbour. The offsets
    /// and total lengths are in bytes, and include values around the message size limit of 4,096.
    async fn send_fragment(&mut self, input: &mut Input<'_>) {
        let bytes = input.bytes();
        let offset = input.one_of(&[0, 4, 8, 255, 4096, u32::MAX]);
        let total = input.one_of(&[8, 12, 255, 300, 4096, 4097, u32::MAX]);

        let mut body = BytesMut::new();
        FragmentHeader { number: input.byte().into(), offset, total }.encode(&mut body);
        body.put_slice(bytes);

        let kind = input.one_of(&[FrameKind::Control, FrameKind::Message, FrameKind::Ping]);
        self.send(Header::new(kind, HOSTILE.node, ME.node).with_flags(Flags::FRAGMENT), &body)
            .await;
    }

    /// Relays all frames honestly for a few rounds, so that a relay handshake can complete.
    async fn relay_handshake(&mut self) {
        self.send_true_records().await;

        for _ in 0..HANDSHAKE_ROUNDS {
            self.advance_time(HANDSHAKE_ROUND_TICKS).await;
            self.read_link();
            for frame in std::mem::take(&mut self.to_remote) {
                self.deliver_to_remote(frame);
            }
            for Frame { header, body } in std::mem::take(&mut self.to_me) {
                self.send(header, &body).await;
                self.check_delivered();
            }
        }
    }

    /// Drains the events that the member under test has delivered, and checks each against what was
    /// sent.
    fn check_delivered(&mut self) {
        while let Ok(inbound) = self.inbound.try_recv() {
            match inbound {
                // A `Note` is a control message.
                Inbound::Note { from, note: message } => self.check_control_message(from, message),
                // Only the hostile neighbour sends Raft messages, so any other sender is forged.
                Inbound::Message(Message { from, to, .. }) => {
                    assert_eq!((from, to), (HOSTILE, ME), "wrong sender or receiver");
                    self.coverage.direct += 1;
                }
                Inbound::Up { peer } => {
                    assert!([HOSTILE, HONEST, REMOTE].contains(&peer), "{peer} is not a peer");
                    assert!(self.up.insert(peer), "{peer} is up already");
                    self.coverage.up_events += usize::from(peer == REMOTE);
                }
                Inbound::Down { peer } => assert!(self.up.remove(&peer), "{peer} is not up"),
            }
        }
    }

    /// Checks that a delivered control message was really sent by `from`, and is delivered only
    /// once.
    fn check_control_message(&mut self, from: MemberId, message: Bytes) {
        assert!(message.len() <= limits().note_bytes_max, "{} bytes", message.len());
        if from == HOSTILE {
            // The hostile neighbour is a member, so it may send anything under its own name.
            self.coverage.direct += 1;
            return;
        }

        assert!(
            self.sent_messages.remove(&(from, message.clone())),
            "{from} never sent it, or it arrives again or after a restart: {message:?}"
        );
        self.coverage.from_remote += usize::from(from == REMOTE);
    }

    /// Checks the invariants that must hold after every step: authentic deliveries and bounded
    /// memory.
    fn check(&mut self) {
        self.check_delivered();

        let Limits { queue_frames_max, queue_bytes_max, .. } = limits();
        for peer in [self.hostile, self.honest, self.remote_peer] {
            for (frames, bytes) in peer.queue.lane_sizes() {
                assert!(frames <= queue_frames_max && bytes <= queue_bytes_max, "{bytes} bytes");
            }
        }

        assert!(self.link.reassembler.buffered_bytes() <= limits().message_bytes_max);
        let buffer = self.link.decoder.buffer();
        assert!(buffer.capacity() <= READ_BYTES_MAX, "{} bytes", buffer.capacity());
        // The routing table has one row per member, and the cluster has four members.
        assert!(self.shared.link_matrix().len() <= 4, "a record of a non-member was stored");

        // Count a key renewal if the session with the remote member needed a new key at the
        // previous check and no longer does. `needs_new_key` is `None` without a session.
        let session =
            |sessions: &mut PeerSessions| sessions.process().map(|_| sessions.needs_new_key());
        let needs_new_key = self.remote_peer.relay_channel.with_sessions(session);
        self.coverage.renewed += usize::from(self.needs_new_key && needs_new_key == Some(false));
        self.needs_new_key = needs_new_key == Some(true);
    }

    fn coverage(&self) -> SessionCoverage {
        let lost = |peer: &Arc<PeerHandle>| peer.status().lost.into_values().sum::<u64>();
        let lost = [self.hostile, self.honest, self.remote_peer].map(lost).into_iter().sum();
        SessionCoverage { lost, ..self.coverage }
    }
}

fn queued_frames(peer: &PeerHandle) -> usize {
    peer.queue.lane_sizes().iter().map(|(frames, _)| frames).sum()
}

fn is_equal_except_hops(frame: &Frame, other: &Frame) -> bool {
    let normalized = Header { hops: other.header.hops, ..frame.header };
    normalized == other.header && frame.body == other.body
}

/// Keeps `frame` for the hostile neighbour to relay later, unless too many are kept already.
fn capture(captured: &mut Vec<Frame>, frame: Frame) {
    if captured.len() < CAPTURED_MAX {
        captured.push(frame);
    }
}

/// The unread part of the fuzz input.
pub(super) struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub(super) const fn new(data: &'a [u8]) -> Self {
        Self(data)
    }

    /// Returns the next step's code, or `None` at the end of the input.
    pub(super) fn step(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    /// Returns the next byte, or 0 at the end of the input.
    pub(super) fn byte(&mut self) -> u8 {
        self.0.try_get_u8().unwrap_or(0)
    }

    /// Reads a length byte, then up to that many bytes.
    pub(super) fn bytes(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()).min(self.0.len());
        let (bytes, rest) = self.0.split_at(length);
        self.0 = rest;
        bytes
    }

    /// Reads all remaining bytes.
    fn take_rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Selects one of `choices` by the next byte.
    pub(super) fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::from(self.byte()) % choices.len()]
    }

    /// Returns an index below `length`, selected by the next byte.
    pub(super) fn index(&mut self, length: usize) -> usize {
        usize::from(self.byte()) % length
    }

    pub(super) fn node(&mut self) -> NodeId {
        NodeId(u64::from(self.byte() % NODE_IDS))
    }

    pub(super) fn flags(&mut self) -> Flags {
        Flags::from_code(self.byte() % FLAG_CODES).expect("two flag bits are valid")
    }
}
