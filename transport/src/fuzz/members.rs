//! The members in the fuzz target `transport_session`, without tasks or sockets.
//!
//! [`target_member`] builds the member under test, and a [`HostileLink`] is its connection to the
//! hostile neighbour. [`RemoteMember`] is an honest member that is reachable only through that
//! neighbour, and [`tamper`] alters frames as a hostile relay would.

use crate::config::{Config, Dial, Limits, Peer, Relaying, Security, Timing};
use crate::epoch::Epoch;
use crate::keys::{KeyPair, KeyRing, Secret};
use crate::link::scheduler::Scheduler;
use crate::network::Tcp;
use crate::peer::{PeerHandle, ProcessId};
use crate::relay::handshake::{LocalSide, Reply};
use crate::relay::session::RelayChannel;
use crate::secure::cipher::{Decryptor, Encryptor, Key};
use crate::secure::handshake::{Credentials, Established, Introduction};
use crate::secure::primitives::SecureRng;
use crate::shared::Shared;
use crate::transport::Inbound;
use crate::wire::decoder::FrameDecoder;
use crate::wire::encoder::{FrameEncoder, Sink};
use crate::wire::fragment::Reassembler;
use crate::wire::frame::{Flags, Frame, FrameKind, Header};
use bytes::{BufMut, Bytes};
use holm_raft_core::{Incarnation, MemberId, NodeId};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::mpsc;
use zeroize::Zeroizing;

pub(super) const ME: MemberId = MemberId::new(NodeId(1), Incarnation(100));
/// A neighbour whose behaviour the fuzz input controls.
pub(super) const HOSTILE: MemberId = MemberId::new(NodeId(2), Incarnation(200));
/// An honest neighbour.
pub(super) const HONEST: MemberId = MemberId::new(NodeId(3), Incarnation(300));
/// An honest member that is reachable only through the hostile neighbour.
pub(super) const REMOTE: MemberId = MemberId::new(NodeId(4), Incarnation(400));

/// The start id of each member except `REMOTE`, the only one that restarts.
pub(super) const START_ID: u64 = 1;
/// The number of node ids that the input can choose: those of the members, 0 and 5.
pub(super) const NODE_IDS: u8 = 6;
/// The number of valid combinations of frame flags.
pub(super) const FLAG_CODES: u8 = 4;

/// Returns limits that are small enough for short fuzz inputs to reach them.
pub(super) fn limits() -> Limits {
    Limits {
        frame_bytes_max: 1 << 10,
        message_bytes_max: 4 << 10,
        note_bytes_max: 2 << 10,
        queue_frames_max: 32,
        queue_bytes_max: 8 << 10,
        write_batch_bytes: 4 << 10,
        inbound_frames_max: 128,
        relay_queue_bytes_max: 4 << 10,
        ..Limits::default()
    }
}

/// Returns the credentials of one of the four members.
pub(super) fn credentials(node: NodeId) -> Credentials {
    // Generate the keys only once, because that costs more than most fuzz steps.
    static CREDENTIALS: LazyLock<[Credentials; 4]> = LazyLock::new(|| {
        let ring = KeyRing::from_secret(Secret::generate(&mut |bytes| bytes.fill(1)));
        [1, 2, 3, 4].map(|byte| {
            let pair = KeyPair::generate(&mut |bytes| bytes.fill(byte));
            Credentials { cluster: "islands".to_owned(), features: 0, ring: ring.clone(), pair }
        })
    });

    CREDENTIALS[usize::try_from(node.0 - 1).expect("one of the four")].clone()
}

/// Creates the member under test, and returns it with the receiver of its events.
pub(super) fn target_member() -> (Arc<Shared>, mpsc::Receiver<Inbound>) {
    let Credentials { cluster, ring, pair, .. } = credentials(ME.node);
    let config = Config {
        cluster,
        epoch: Epoch::FIRST,
        me: ME,
        listener: None,
        network: Tcp::shared(),
        peers: Vec::new(),
        limits: limits(),
        timing: Timing::default(),
        relaying: Relaying::On,
        seed: [1; 32],
        security: Security::Sealed { pair, ring },
    };

    let shared = Shared::new(config, START_ID, SecureRng::new(Zeroizing::new([1; 32])));
    let (sender, inbound) = mpsc::channel(limits().inbound_frames_max);

    let others = [HOSTILE, HONEST, REMOTE].map(|member| member.node);
    shared.retain_peers(&others.into());
    for node in others {
        let key = Some(credentials(node).pair.public());
        let peer = Peer { node, address: None, dial: Dial::Wait, key };
        let (peer, _) = PeerHandle::new(peer, limits(), shared.started_at, sender.clone());
        shared.add_peer(Arc::new(peer));
    }

    (Arc::new(shared), inbound)
}

/// Both ends of the encrypted connection between the member under test and the hostile neighbour,
/// which the fuzz input controls.
pub(super) struct HostileLink<'a> {
    hostile_encoder: FrameEncoder,
    /// The encoded bytes of the last frame that the hostile neighbour sent.
    last: Vec<u8>,
    pub(super) decoder: FrameDecoder,
    pub(super) reassembler: Reassembler,
    pub(super) scheduler: Scheduler<'a>,
    pub(super) out: FrameEncoder,
    pub(super) hostile_decoder: FrameDecoder,
}

impl<'a> HostileLink<'a> {
    /// Creates both ends of the encrypted connection between the member under test and its hostile
    /// (fuzzer-controlled) neighbour. The `hostile_` encoder and decoder are the neighbour's end,
    /// and `out` and `decoder` are the member's end. Each direction has its own key, derived from
    /// `number`.
    pub(super) fn new(shared: &'a Shared, peer: &'a PeerHandle, number: u8) -> Self {
        let bytes_max = limits().frame_bytes_max;

        let inbound_key: Key = [number; 32];
        let mut hostile_encoder = FrameEncoder::default();
        hostile_encoder.enable_encryption(Encryptor::new(&inbound_key));
        let mut decoder = FrameDecoder::new(bytes_max);
        decoder.enable_decryption(Decryptor::new(&inbound_key));

        let outbound_key: Key = [!number; 32];
        let mut out = FrameEncoder::default();
        out.enable_encryption(Encryptor::new(&outbound_key));
        let mut hostile_decoder = FrameDecoder::new(bytes_max);
        hostile_decoder.enable_decryption(Decryptor::new(&outbound_key));

        let reassembler = Reassembler::new(limits().message_bytes_max);
        let scheduler = Scheduler::new(shared, peer);
        Self {
            hostile_encoder,
            last: Vec::new(),
            decoder,
            reassembler,
            scheduler,
            out,
            hostile_decoder,
        }
    }

    /// Encodes and encrypts the hostile neighbour's next frame.
    pub(super) fn encrypt_frame(&mut self, header: Header, body: &[u8]) -> Vec<u8> {
        self.hostile_encoder.encode_frame(header, |sink| sink.fields().put_slice(body));
        self.last.clear();
        self.last.put(self.hostile_encoder.unwritten());

        // Discard the encoded bytes. `usize::MAX` keeps the buffer allocated, whatever its size.
        self.hostile_encoder.clear(usize::MAX);
        self.last.clone()
    }
}

/// The key of a dummy link. The remote member encodes each frame for this link and decodes it
/// again, to obtain the `Frame` that a relay would receive.
const LINK_KEY: Key = [7; 32];
const LINK_FRAME_BYTES_MAX: usize = 4 << 10;
/// The hop limit of the remote member's frames.
const HOPS: u8 = 3;

/// One process of the remote member.
pub(super) struct RemoteMember {
    pub(super) start_id: u64,
    credentials: Credentials,
    random: SecureRng,
    channel: RelayChannel,
}

impl RemoteMember {
    /// Creates one run of the remote member, the honest member that is reachable only through a
    /// relay. Each `start_id` gives a different random seed.
    pub(super) fn new(start_id: u64) -> Self {
        // The offset of 2 avoids the seed 1, which the member under test uses.
        let seed = u8::try_from(start_id % 200).expect("below 200") + 2;
        Self {
            start_id,
            credentials: credentials(REMOTE.node),
            random: SecureRng::new(Zeroizing::new([seed; 32])),
            channel: RelayChannel::new(limits()),
        }
    }

    /// Returns the member's relay channel, and its inputs for a handshake step at the time `now`.
    fn handshake_inputs(&mut self, now: Duration) -> (&RelayChannel, LocalSide<'_>) {
        let MemberId { node, incarnation } = REMOTE;
        let introduction =
            Introduction { node, incarnation, start_id: self.start_id, epoch: Epoch::FIRST };
        (
            &self.channel,
            LocalSide {
                credentials: &self.credentials,
                introduction,
                random: &mut self.random,
                now,
            },
        )
    }

    /// Encrypts a control message for the member under test. Returns `None` if no session exists.
    pub(super) fn encrypt(&self, message: &[u8]) -> Option<Frame> {
        self.encrypt_frame(FrameKind::Control, message)
    }

    /// Builds a relayed frame for the member under test, encrypted with the current end-to-end
    /// session. Returns `None` if no session exists.
    ///
    /// `channel.encode` writes only to a link's encoder, so the frame is encoded for a dummy link
    /// (`LINK_KEY`) and decoded again. The result is the `Frame` that a relay would receive.
    fn encrypt_frame(&self, kind: FrameKind, body: &[u8]) -> Option<Frame> {
        let mut out = FrameEncoder::default();
        out.enable_encryption(Encryptor::new(&LINK_KEY));
        let mut decoder = FrameDecoder::new(LINK_FRAME_BYTES_MAX);
        decoder.enable_decryption(Decryptor::new(&LINK_KEY));

        let header = Header { hops: HOPS, ..Header::new(FrameKind::Relayed, REMOTE.node, ME.node) };
        let write_body = |sink: &mut dyn Sink| sink.fields().put_slice(body);
        self.channel.encode(&mut out, header, kind, Flags::NONE, write_body).ok()?;

        decoder.buffer().put(out.unwritten());
        decoder.next_frame().expect("the link's keys match")
    }

    /// Returns the next handshake frame, if an attempt is due.
    pub(super) fn attempt_handshake(&mut self, now: Duration) -> Option<Frame> {
        let (channel, local) = self.handshake_inputs(now);
        let body =
            channel.with_sessions(|sessions| sessions.handshakes.next_attempt(local, ME.node));
        body.map(|body| handshake_frame(&body))
    }

    /// Handles a frame that the member under test (`ME`) has sent through a relay to this simulated
    /// member (`REMOTE`). Returns the response frame, if any, and the control message that the
    /// frame carried, if any. The body of a welcome or pong is a `u64`, whose value is irrelevant
    /// here.
    pub(super) fn receive(
        &mut self,
        frame: &Frame,
        now: Duration,
    ) -> (Option<Frame>, Option<Bytes>) {
        let Frame { header, body } = frame.clone();

        // Ignore misaddressed frames. Only Raft group 0 exists.
        if header.source != ME.node || header.destination != REMOTE.node || header.group != 0 {
            return (None, None);
        }

        match header.kind {
            FrameKind::RelayHandshake => {
                let (channel, local) = self.handshake_inputs(now);
                let reply = channel
                    .with_sessions(|sessions| sessions.receive_handshake(local, &body, verify));
                let response = match reply {
                    Ok(Reply::Handshake(body)) => Some(handshake_frame(&body)),
                    Ok(Reply::Welcome) => self.encrypt_frame(FrameKind::Welcome, &[0; 8]),
                    Ok(Reply::Nothing) | Err(_) => None,
                };
                (response, None)
            }
            FrameKind::Relayed => match self.channel.decrypt(header, body) {
                Ok((inner, process)) => {
                    assert_eq!(process, ProcessId::new(ME, START_ID), "the session's other end");

                    match inner.kind {
                        FrameKind::Control => (None, Some(inner.body.freeze())),
                        FrameKind::Ping => (self.encrypt_frame(FrameKind::Pong, &[0; 8]), None),
                        _ => (None, None),
                    }
                }
                Err(_) => (None, None),
            },
            _ => (None, None),
        }
    }
}

/// Asserts that the other end of a completed handshake is the member under test, and returns that
/// member's id and start id.
fn verify(established: &Established) -> Result<ProcessId, crate::status::HandshakeError> {
    let Introduction { node, incarnation, start_id, .. } = established.introduction;
    let key = credentials(ME.node).pair.public();
    assert_eq!(
        (node, established.key),
        (ME.node, key),
        "only the member under test completes a handshake"
    );

    Ok(ProcessId::new(MemberId::new(node, incarnation), start_id))
}

/// Wraps a handshake message of the remote member in a frame for the member under test.
fn handshake_frame(body: &[u8]) -> Frame {
    let header =
        Header::new(FrameKind::RelayHandshake, REMOTE.node, ME.node).with_flags(Flags::URGENT);
    Frame { header: Header { hops: HOPS, ..header }, body: body.into() }
}

/// Returns a copy of `genuine` with one part altered. `part` selects a header field, the body's
/// length or a body byte, and `value` determines the alteration.
pub(super) fn tamper(genuine: &Frame, part: u8, value: u8) -> Frame {
    const FIRST_BODY_PART: u8 = 8;

    let mut frame = genuine.clone();
    let Frame { header, body } = &mut frame;
    match part {
        0 => header.hops ^= value,
        1 => header.source = NodeId(u64::from(value % NODE_IDS)),
        2 => header.destination = NodeId(u64::from(value % NODE_IDS)),
        3 => header.flags = Flags::from_code(value % FLAG_CODES).expect("two flag bits are valid"),
        4 => header.group ^= u64::from(value),
        5 => header.kind = FrameKind::ALL[usize::from(value) % FrameKind::ALL.len()],
        6 => body.truncate(body.len().saturating_sub(usize::from(value))),
        7 => body.extend_from_slice(&[value; 3]),
        FIRST_BODY_PART.. => {
            let offset = usize::from(part - FIRST_BODY_PART) % body.len().max(1);
            if let Some(byte) = body.get_mut(offset) {
                *byte ^= value;
            }
        }
    }
    frame
}
