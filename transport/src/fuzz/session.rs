//! The fuzz target `transport_session`: a member that has finished its handshake, and relays the
//! frames of another one, misbehaves. Nothing may panic, memory must stay within its limits, and
//! everything that is delivered was sent by the member it names, and is delivered once.

use super::attacked::{FAR, HONEST, HOSTILE, Link, ME, limits, member};
use super::far::{Far, changed};
use super::input::Input;
use crate::config::{Limits, Relaying};
use crate::frame::{Flags, Frame, FrameKind, Head};
use crate::message;
use crate::peer::{PeerHandle, Process};
use crate::pieces::{Assembly, PieceHead};
use crate::queue::Payload;
use crate::receive::receive;
use crate::relayed::PeerSessions;
use crate::routes::update_route;
use crate::routing::record::{Age, Record};
use crate::shared::Shared;
use crate::status::Reached;
use crate::transport::Inbound;
use bytes::{BufMut, Bytes, BytesMut};
use holm_raft_core::{Body, Incarnation, MemberId, Message, NodeId, Term};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The most steps of an input, and the most frames that the hostile member keeps for each
/// direction.
const STEPS_MAX: usize = 512;
const KEPT_MAX: usize = 64;
/// The most capacity that an empty read buffer may have.
const READ_BYTES_MAX: usize = 2 * (64 << 10);

/// How far an input got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Depth {
    /// Frames delivered from the hostile member itself.
    pub(crate) direct: usize,
    /// Frames delivered from the member behind it.
    pub(crate) beyond: usize,
    /// Notes that arrived at the member behind it.
    pub(crate) to_far: usize,
    /// How often the member behind it came up.
    pub(crate) ups: usize,
    /// Sessions that were renewed before their key was used up.
    pub(crate) renewed: usize,
    /// Links that ended because of what the hostile member sent.
    pub(crate) ended: usize,
    /// Lost frames, for whatever reason.
    pub(crate) lost: u64,
}

/// Runs the input: each byte is a step, followed by its arguments.
///
/// # Panics
/// When one of the properties above does not hold.
pub fn fuzz_session(data: &[u8]) {
    run_session(data);
}

pub(crate) fn run_session(data: &[u8]) -> Depth {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(async {
        let (shared, inbound) = member();
        let peer = |of: MemberId| shared.peer(of.node).expect("a member");
        let peers = [peer(HOSTILE), peer(HONEST), peer(FAR)];
        let mut harness = Harness::new(&shared, &peers, inbound).await;
        let mut input = Input::of(data);
        for _ in 0..STEPS_MAX {
            let Some(step) = input.step() else { break };
            harness.step(step, &mut input).await;
            harness.check();
        }
        let depth = harness.depth();
        drop(harness);
        drop(shared);
        let held = peers.map(|peer| Arc::downgrade(&peer));
        let all_gone = held.iter().all(|peer| peer.strong_count() == 0);
        assert!(all_gone, "the members hold each other when nobody holds them any more");
        depth
    })
}

struct Harness<'a> {
    shared: &'a Shared,
    inbound: mpsc::Receiver<Inbound>,
    hostile: &'a Arc<PeerHandle>,
    honest: &'a Arc<PeerHandle>,
    beyond: &'a Arc<PeerHandle>,
    link: Link<'a>,
    /// How many links the hostile member has had.
    links: u8,
    far: Far,
    /// Frames that the hostile member can relay to this member, and to the one behind it.
    to_me: Vec<Frame>,
    to_far: Vec<Frame>,
    /// The members that are up.
    up: BTreeSet<MemberId>,
    /// Notes sent by the two honest members, and by this one to the far member; each is removed
    /// when it is delivered.
    sent_notes: BTreeSet<(MemberId, Bytes)>,
    notes: u64,
    /// The number of the latest honest record.
    record: u64,
    needs_new_key: bool,
    depth: Depth,
}

impl<'a> Harness<'a> {
    async fn new(
        shared: &'a Shared,
        [hostile, honest, beyond]: &'a [Arc<PeerHandle>; 3],
        inbound: mpsc::Receiver<Inbound>,
    ) -> Self {
        let link = Link::new(shared, hostile, 0);
        let mut harness = Self {
            shared,
            inbound,
            hostile,
            honest,
            beyond,
            link,
            links: 0,
            far: Far::new(0),
            to_me: Vec::new(),
            to_far: Vec::new(),
            up: BTreeSet::new(),
            sent_notes: BTreeSet::new(),
            notes: 0,
            record: 0,
            needs_new_key: false,
            depth: Depth::default(),
        };
        harness.link_up((HOSTILE, 1), hostile).await;
        harness.link_up((HONEST, 1), honest).await;
        harness
    }

    async fn link_up(&mut self, process: Process, peer: &Arc<PeerHandle>) {
        peer.set_link(process, Reached::Inbound);
        peer.announce().await;
        self.shared.link_up(process);
    }

    /// The link of the hostile member ends, and it connects again.
    async fn reconnect(&mut self) {
        self.depth.ended += 1;
        self.shared.link_down(self.hostile, "it ended");
        update_route(self.shared, self.hostile).await;
        self.links = self.links.wrapping_add(1);
        self.link = Link::new(self.shared, self.hostile, self.links);
        self.link_up((HOSTILE, 1), self.hostile).await;
    }

    /// Receives these bytes on the hostile link.
    async fn receive_bytes(&mut self, bytes: &[u8]) {
        self.link.incoming.buffer().put_slice(bytes);
        loop {
            let ends = match self.link.incoming.next() {
                Ok(None) => return,
                Ok(Some(frame)) => {
                    let assembly = &mut self.link.assembly;
                    receive(self.shared, self.hostile, HOSTILE, assembly, frame).is_break()
                }
                Err(_) => true,
            };
            if ends {
                return self.reconnect().await;
            }
        }
    }

    async fn send(&mut self, head: Head, body: &[u8]) {
        let room = limits().frame_bytes_max - crate::frame::OVERHEAD_BYTES_MAX;
        let bytes = self.link.sealed(head, &body[..body.len().min(room)]);
        self.receive_bytes(&bytes).await;
    }

    async fn step(&mut self, step: u8, input: &mut Input<'_>) {
        match step % 21 {
            step @ 0..8 => self.hostile_step(step, input).await,
            step => self.other_step(step, input).await,
        }
    }

    /// The hostile member sends something of its own.
    async fn hostile_step(&mut self, step: u8, input: &mut Input<'_>) {
        let own = |kind| Head::new(kind, HOSTILE.node, ME.node);
        match step {
            0 => {
                let head = own(input.one_of(&FrameKind::ALL)).with(input.flags());
                self.send(head, input.bytes()).await;
            }
            1 => {
                let (kind, flags) = (input.one_of(&FrameKind::ALL), input.flags());
                let (source, destination) = (input.node(), input.node());
                let (hops, group) = (input.byte(), u64::from(input.byte() % 8 == 7));
                let head = Head { kind, flags, hops, group, source, destination };
                self.send(head, input.bytes()).await;
            }
            2 => self.receive_bytes(input.bytes()).await,
            3 => self.send_out_of_turn(input.byte()).await,
            4 => self.send_message(input).await,
            5 => self.send_any_record(input).await,
            6 => self.send_piece(input).await,
            _ => self.send_true_records().await,
        }
    }

    /// The other members act, or their frames are relayed.
    async fn other_step(&mut self, step: u8, input: &mut Input<'_>) {
        match step {
            8 => {
                let note = self.note(FAR);
                if let Some(frame) = self.far.encrypt(&note) {
                    self.sent_notes.insert((FAR, note));
                    keep(&mut self.to_me, frame);
                }
            }
            9 | 10 if self.to_me.is_empty() => (),
            9 => {
                let Frame { head, body } = self.to_me[input.index(self.to_me.len())].clone();
                self.send(head, &body).await;
            }
            10 => self.relay_altered(input).await,
            11 => {
                let frames = self.far.attempt_handshake(self.shared.now());
                frames.into_iter().for_each(|frame| keep(&mut self.to_me, frame));
            }
            12 => self.advance_time(input.byte()).await,
            13 => {
                let note = self.note(ME);
                if self.beyond.send(Payload::Note(note.clone())).is_ok() {
                    self.sent_notes.insert((ME, note));
                }
            }
            14 => self.read_link(),
            15 | 16 if self.to_far.is_empty() => (),
            15 => {
                let frame = self.to_far[input.index(self.to_far.len())].clone();
                self.deliver_to_far(frame);
            }
            16 => {
                let genuine = self.to_far[input.index(self.to_far.len())].clone();
                let frame = changed(&genuine, input.byte(), input.byte());
                let before = self.depth.to_far;
                self.deliver_to_far(frame.clone());
                let hops = Head { hops: genuine.head.hops, ..frame.head };
                let same = (hops, &frame.body) == (genuine.head, &genuine.body);
                assert!(same || self.depth.to_far == before, "{frame:?} was {genuine:?}");
            }
            17 => {
                let note = self.note(HONEST);
                self.sent_notes.insert((HONEST, note.clone()));
                let head = Head::new(FrameKind::Note, HONEST.node, ME.node);
                let frame = Frame { head, body: BytesMut::from(&note[..]) };
                let mut assembly = Assembly::new(limits().message_bytes_max);
                let received = receive(self.shared, self.honest, HONEST, &mut assembly, frame);
                assert!(received.is_continue());
            }
            18 => self.far = Far::new(self.far.start + 1),
            20 => self.beyond.relayed.sessions(PeerSessions::wear_out),
            _ => self.relay_handshake().await,
        }
    }
}

/// The steps.
impl Harness<'_> {
    /// A note that was never sent before.
    fn note(&mut self, by: MemberId) -> Bytes {
        self.notes += 1;
        [&by.node.0.to_le_bytes()[..], &self.notes.to_le_bytes()].concat().into()
    }

    /// A frame that is not the expected one: skipped, repeated, or altered.
    async fn send_out_of_turn(&mut self, how: u8) {
        if !self.link.incoming.buffer().is_empty() {
            // After an incomplete frame there are no further frames.
            self.reconnect().await;
        }
        let head = Head::new(FrameKind::Note, HOSTILE.node, ME.node);
        let delivered = self.depth.direct;
        let mut bytes = self.link.sealed(head, b"out of turn");
        match how % 3 {
            0 => bytes = self.link.sealed(head, b"out of turn"),
            1 => {
                self.receive_bytes(&bytes).await;
                self.take_delivered();
                assert_eq!(self.depth.direct, delivered + 1, "the first time");
            }
            _ => {
                let at = usize::from(how / 3) % bytes.len();
                bytes[at] ^= 1 << (how % 8);
                // If the length was altered, the reader waits for more bytes: send them.
                bytes.extend_from_slice(&[0; 2048]);
            }
        }
        let (ended, delivered) = (self.depth.ended, self.depth.direct);
        self.receive_bytes(&bytes).await;
        self.take_delivered();
        assert!(self.depth.ended > ended && self.depth.direct == delivered, "{how}");
    }

    async fn send_message(&mut self, input: &mut Input<'_>) {
        let from = input.one_of(&[HOSTILE, HOSTILE, HONEST, FAR, ME]);
        let to = input.one_of(&[ME, ME, ME, MemberId::new(ME.node, Incarnation(1)), FAR]);
        let body = Body::HeartbeatAck { round: input.byte().into() };
        let mut out = BytesMut::new();
        message::put(&Message { from, to, term: Term(1), body }, &mut out);
        let source = input.one_of(&[HOSTILE.node, HOSTILE.node, from.node]);
        self.send(Head::new(FrameKind::Message, source, to.node), &out).await;
    }

    async fn relay_altered(&mut self, input: &mut Input<'_>) {
        self.take_delivered();
        let genuine = self.to_me[input.index(self.to_me.len())].clone();
        let frame = changed(&genuine, input.byte(), input.byte());
        let before = self.depth.beyond;
        self.send(frame.head, &frame.body).await;
        self.take_delivered();
        let hops = Head { hops: genuine.head.hops, ..frame.head };
        let same = (hops, &frame.body) == (genuine.head, &genuine.body);
        assert!(same || self.depth.beyond == before, "{frame:?} was {genuine:?}");
    }

    async fn advance_time(&mut self, eights: u8) {
        tokio::time::advance(Duration::from_millis(u64::from(eights) * 8)).await;
        if self.shared.now() >= self.shared.routing().table.deadline() {
            self.shared.refresh_routes();
        }
        for peer in self.shared.peers() {
            update_route(self.shared, &peer).await;
            self.take_delivered();
        }
    }

    /// The hostile member reads its link, and keeps the frames it can relay.
    fn read_link(&mut self) {
        let Link { scheduler, out, hostile_incoming, .. } = &mut self.link;
        loop {
            scheduler.fill(out);
            if out.bytes() == 0 {
                break;
            }
            hostile_incoming.buffer().put(out.unwritten());
            out.clear(usize::MAX);
            scheduler.written();
            while let Some(frame) = hostile_incoming.next().expect("what a member seals opens") {
                assert_eq!(frame.head.group, 0);
                if frame.head.destination == FAR.node {
                    assert!(frame.head.hops <= 3, "as many as there are others");
                    keep(&mut self.to_far, frame);
                }
            }
        }
    }

    /// The member behind it receives a frame, and may answer it.
    fn deliver_to_far(&mut self, frame: Frame) {
        let (answer, note) = self.far.receive(&frame, self.shared.now());
        answer.into_iter().for_each(|frame| keep(&mut self.to_me, frame));
        if let Some(note) = note {
            assert!(
                self.sent_notes.remove(&(ME, note.clone())),
                "{note:?} was never sent, or arrives again"
            );
            self.depth.to_far += 1;
        }
    }

    /// Sends a record with arbitrary content.
    async fn send_any_record(&mut self, input: &mut Input<'_>) {
        let node = input.node();
        let incarnation = input.one_of(&[HOSTILE, HONEST, FAR, ME]).incarnation;
        let start = input.one_of(&[1, self.far.start, 9]);
        let relaying = input.one_of(&[Relaying::On, Relaying::Off]);
        let number = input.one_of(&[1, 2, 3, 1 << 32, u64::MAX - 1, u64::MAX]);
        let age = Age(input.one_of(&[0, 100, 4999, 5000, u32::MAX]));
        let mask = input.byte();
        let neighbours = (0..8).filter(|bit| mask >> bit & 1 == 1).map(NodeId);
        let neighbours = neighbours.filter(|other| *other != node).collect();
        let mut record = BytesMut::new();
        Record { node, incarnation, start, number, relaying, neighbours, age }.put(&mut record);
        self.send(Head::new(FrameKind::Route, HOSTILE.node, ME.node), &record).await;
    }

    /// Sends the true records, so that there is a route.
    async fn send_true_records(&mut self) {
        self.record += 1;
        let rows =
            [(HOSTILE, 1, vec![ME.node, FAR.node]), (FAR, self.far.start, vec![HOSTILE.node])];
        for (MemberId { node, incarnation }, start, neighbours) in rows {
            let (number, relaying, age) = (self.record, Relaying::On, Age(0));
            let neighbours = neighbours.into_iter().collect();
            let mut record = BytesMut::new();
            Record { node, incarnation, start, number, relaying, neighbours, age }.put(&mut record);
            self.send(Head::new(FrameKind::Route, HOSTILE.node, ME.node), &record).await;
        }
    }

    async fn send_piece(&mut self, input: &mut Input<'_>) {
        let bytes = input.bytes();
        let offset = input.one_of(&[0, 4, 8, 255, 4096, u32::MAX]);
        let whole = input.one_of(&[8, 12, 255, 300, 4096, 4097, u32::MAX]);
        let mut body = BytesMut::new();
        PieceHead { number: input.byte().into(), offset, whole }.put(&mut body);
        body.put_slice(bytes);
        let kind = input.one_of(&[FrameKind::Note, FrameKind::Message, FrameKind::Ping]);
        self.send(Head::new(kind, HOSTILE.node, ME.node).with(Flags::PIECE), &body).await;
    }

    /// The hostile member relays a whole handshake, and everything that waits.
    async fn relay_handshake(&mut self) {
        self.send_true_records().await;
        for _ in 0..4 {
            self.advance_time(25).await;
            self.read_link();
            for frame in std::mem::take(&mut self.to_far) {
                self.deliver_to_far(frame);
            }
            for Frame { head, body } in std::mem::take(&mut self.to_me) {
                self.send(head, &body).await;
                self.take_delivered();
            }
        }
    }

    /// Takes what was delivered, and compares it with what was sent.
    fn take_delivered(&mut self) {
        while let Ok(inbound) = self.inbound.try_recv() {
            match inbound {
                Inbound::Note { from, note } => self.check_note(from, note),
                Inbound::Message(Message { from, to, .. }) => {
                    assert_eq!((from, to), (HOSTILE, ME), "as itself, to this incarnation");
                    self.depth.direct += 1;
                }
                Inbound::Up { peer } => {
                    assert!([HOSTILE, HONEST, FAR].contains(&peer), "{peer} is nobody");
                    assert!(self.up.insert(peer), "{peer} is up already");
                    self.depth.ups += usize::from(peer == FAR);
                }
                Inbound::Down { peer } => assert!(self.up.remove(&peer), "{peer} is not up"),
            }
        }
    }

    fn check_note(&mut self, from: MemberId, note: Bytes) {
        assert!(note.len() <= limits().note_bytes_max, "{} bytes", note.len());
        if from == HOSTILE {
            // It is a member: in its own name it may send anything.
            self.depth.direct += 1;
            return;
        }
        assert!(
            self.sent_notes.remove(&(from, note.clone())),
            "{from} never sent it, or it arrives again: {note:?}"
        );
        self.depth.beyond += usize::from(from == FAR);
    }

    /// Checks each step's invariants.
    fn check(&mut self) {
        self.take_delivered();
        let Limits { queue_frames_max, queue_bytes_max, .. } = limits();
        for peer in [self.hostile, self.honest, self.beyond] {
            for (frames, bytes) in peer.queue.held() {
                assert!(frames <= queue_frames_max && bytes <= queue_bytes_max, "{bytes} bytes");
            }
        }
        assert!(self.link.assembly.held() <= limits().message_bytes_max);
        let buffer = self.link.incoming.buffer();
        assert!(buffer.capacity() <= READ_BYTES_MAX, "{} bytes", buffer.capacity());
        assert!(self.shared.matrix().len() <= 4, "a record of nobody");
        let session =
            |sessions: &mut PeerSessions| sessions.process().map(|_| sessions.needs_new_key());
        let needs_new_key = self.beyond.relayed.sessions(session);
        self.depth.renewed += usize::from(self.needs_new_key && needs_new_key == Some(false));
        self.needs_new_key = needs_new_key == Some(true);
    }

    fn depth(&self) -> Depth {
        let lost = |peer: &Arc<PeerHandle>| peer.status().lost.into_values().sum::<u64>();
        let lost = [self.hostile, self.honest, self.beyond].map(lost).into_iter().sum();
        Depth { lost, ..self.depth }
    }
}

fn keep(kept: &mut Vec<Frame>, frame: Frame) {
    if kept.len() < KEPT_MAX {
        kept.push(frame);
    }
}
