//! The fuzz targets. No input may cause a panic, and each target checks further properties:
//!
//! - `transport_frames`: every frame and body that decodes re-encodes to the same bytes.
//! - `transport_records`: every link-state record that decodes re-encodes to the same bytes, and a
//!   routing table stays consistent under arbitrary records.
//! - `transport_handshake`: a handshake succeeds only with unaltered messages.
//! - `transport_session`, in the module `session`: a hostile neighbour cannot forge or replay
//!   messages.

mod members;
pub(crate) mod session;

pub use session::fuzz_session;

use crate::config::Relaying;
use crate::epoch::Epoch;
use crate::keys::{KeyPair, KeyRing, Secret};
use crate::relay::record::LinkStateRecord;
use crate::relay::table::{AGE_MAX, RoutingTable};
use crate::secure::handshake::{
    Challenge, Channel, Credentials, Initiator, Introduction, Responder,
};
use crate::secure::primitives::SecureRng;
use crate::wire::decoder::FrameDecoder;
use crate::wire::encoder::FrameEncoder;
use crate::wire::frame::{CHECKSUM_BYTES, Frame, FrameKind, Header, LENGTH_BYTES};
use crate::wire::hello::{Hello, Opening};
use crate::wire::message;
use bytes::{Buf, BufMut, BytesMut};
use holm_raft_core::{Incarnation, MemberId, NodeId};
use std::sync::LazyLock;
use std::time::Duration;
use zeroize::Zeroizing;

/// The frame size limit of the decoders under test, in bytes.
const FRAME_BYTES_MAX: usize = 4096;

/// Decodes arbitrary bytes as frames, in two passes. The first pass decodes the bytes unchanged.
/// The second pass splits the bytes into frames at two-byte length prefixes, gives each frame a
/// valid length field and checksum so that the decoder reaches the header and body, and feeds the
/// result to the decoder in small reads.
///
/// # Panics
/// If a decoded frame or body re-encodes to different bytes.
pub fn fuzz_frames(data: &[u8]) {
    check_frames(data);
}

/// Counts how far an input got through the decoder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FrameCoverage {
    /// The number of frames with a valid checksum.
    pub(crate) frames: usize,
    /// The number of frames whose body was decoded as well.
    pub(crate) bodies: usize,
}

/// Decodes `data` as frames, first unchanged and then with valid lengths and checksums added, and
/// asserts that each decoded frame re-encodes to the same bytes. Returns how many frames and bodies
/// the second pass decoded.
pub(crate) fn check_frames(data: &[u8]) -> FrameCoverage {
    let mut raw = FrameDecoder::new(FRAME_BYTES_MAX);
    raw.buffer().put_slice(data);
    while let Ok(Some(frame)) = raw.next_frame() {
        check_reencoded(frame);
    }

    let stream = with_checksums(data);
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let mut coverage = FrameCoverage::default();
    // The first byte of `data` also selects the size of the simulated reads: 1 to 256 bytes.
    let chunk_bytes = usize::from(data.first().copied().unwrap_or_default()) + 1;
    for bytes in stream.chunks(chunk_bytes) {
        decoder.buffer().put_slice(bytes);
        while let Ok(Some(frame)) = decoder.next_frame() {
            coverage.frames += 1;
            coverage.bodies += usize::from(check_reencoded(frame));
        }
    }

    coverage
}

/// Splits `data` into frames at its two-byte length prefixes, and gives each frame a valid length
/// field and checksum.
fn with_checksums(mut data: &[u8]) -> BytesMut {
    let mut stream = BytesMut::new();
    while let Ok(length) = data.try_get_u16_le() {
        let (content, rest) = data.split_at(usize::from(length).min(data.len()));
        data = rest;

        let frame_length = content.len() + size_of::<u32>();
        stream.put_u32_le(u32::try_from(frame_length).expect("the length fits in u32"));
        stream.put_u32_le(crc32fast::hash(content));
        stream.put_slice(content);
    }
    stream
}

/// Checks that re-encoding `frame` reproduces it. Returns whether the frame's body could be
/// decoded.
fn check_reencoded(frame: Frame) -> bool {
    let mut out = FrameEncoder::default();
    out.encode_frame(frame.header, |sink| sink.fields().put_slice(&frame.body));

    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    decoder.buffer().put(out.unwritten());
    assert_eq!(decoder.next_frame().as_ref(), Ok(&Some(frame.clone())), "a frame changed");
    let bytes = LENGTH_BYTES + CHECKSUM_BYTES + Header::BYTES + frame.body.len();
    assert_eq!(out.pending_bytes(), bytes, "a frame's length is wrong");

    let body = frame.body.clone();
    // A body that decodes must also re-encode to the same bytes.
    let Some(reencoded) = reencode_body(frame) else { return false };
    assert_eq!(reencoded, body, "a body changed");
    true
}

/// Decodes the frame's body and encodes it again. Returns `None` if the body does not decode.
fn reencode_body(frame: Frame) -> Option<BytesMut> {
    let mut out = BytesMut::new();
    let Frame { header, body } = frame;
    match header.kind {
        FrameKind::Message => {
            let message = message::decode(header.source, header.destination, body.freeze()).ok()?;
            message::encode(&message, &mut out);
            assert_eq!(out.len(), message::encoded_len(&message), "a message's length is wrong");
        }
        // A hello frame holds either the acceptor's first message (`Opening`) or the dialler's
        // identity (`Hello`). A welcome frame holds the acceptor's identity, in the same format.
        FrameKind::Hello => match Opening::decode(&body) {
            Ok(opening) => opening.encode(&mut out),
            Err(_) => Hello::decode(&body).ok()?.encode(&mut out),
        },
        FrameKind::Welcome => Hello::decode(&body).ok()?.encode(&mut out),
        _ => return None,
    }

    Some(out)
}

/// The number of members, whose ids start at 1.
const MEMBERS: u64 = 6;
/// The size of each link-state record in the fuzz input.
const RECORD_BYTES: usize = 72;
/// The time that passes before a record, per unit of its selector byte, in milliseconds.
const SELECTOR_UNIT_MS: u64 = 4;
/// The maximum number of records that a table may send in response to one record.
const FLOOD_RECORDS_MAX: usize = 64;

/// Feeds `data` to a routing table as link-state records. Each record has 72 bytes, and is preceded
/// by one byte that selects its sender and the elapsed time.
///
/// # Panics
/// If a record re-encodes to different bytes, a route starts without a link, or `tick` does not
/// advance the table's deadline.
pub fn fuzz_records(data: &[u8]) {
    check_records(data);
}

/// Feeds `data` as link-state records to the routing table of member 1, which has links to members
/// 2 and 3, and checks the table's invariants after each record. Each 72-byte record follows one
/// byte that selects the sender and the elapsed time. Returns the number of records that decoded.
pub(crate) fn check_records(data: &[u8]) -> usize {
    let me = MemberId::new(NodeId(1), Incarnation(1));
    let mut table = RoutingTable::new(me, 1, Relaying::On);
    table.set_peers((2..=MEMBERS).map(NodeId).collect());
    let mut now = Duration::ZERO;
    for neighbour in [2, 3] {
        table.link_up(NodeId(neighbour), now);
    }

    let mut decoded = 0;
    for chunk in data.chunks(1 + RECORD_BYTES) {
        let Some((selector, bytes)) = chunk.split_first() else { continue };
        now += Duration::from_millis(u64::from(*selector) * SELECTOR_UNIT_MS);
        let from = NodeId(u64::from(*selector) % MEMBERS + 1);

        if let Ok(record) = LinkStateRecord::decode(bytes) {
            let mut reencoded = BytesMut::new();
            record.encode(&mut reencoded);
            assert_eq!(reencoded, bytes, "a record has one encoding");
            decoded += 1;
        }

        // Ignore the error, because malformed records are part of the test.
        let _ = table.receive(from, bytes, now);

        if now >= table.deadline() {
            table.tick(now);
            assert!(table.deadline() > now, "tick must advance the deadline");
        }
        assert!(table.drain().len() <= FLOOD_RECORDS_MAX, "one record causes a bounded flood");

        // Records expire at `AGE_MAX`, but remain in the table until the next `tick`, hence the
        // margin.
        assert!(
            table.link_matrix(now).iter().all(|row| row.age.is_none_or(|age| age <= AGE_MAX * 2))
        );

        for node in (2..=MEMBERS).map(NodeId) {
            // Ask for a route that avoids `from`, as a relay does for a frame from that member.
            if let Some((next_hop, _)) = table.next_hop(node, Some(from)) {
                assert!(
                    next_hop == NodeId(2) || next_hop == NodeId(3),
                    "a route begins with a link"
                );
                assert_ne!(next_hop, from, "a route must avoid the sender");
            }
        }
    }

    decoded
}

/// Runs two handshakes in which one message is replaced or altered.
///
/// The first byte of `data` selects one of the three messages, and a direct or relayed handshake.
/// The first handshake sends the rest of `data` in place of that message. The second alters the
/// genuine message: the second byte is the number of bytes to truncate, and the remaining bytes are
/// XORed into the message or appended to it.
///
/// # Panics
/// If an altered message is accepted, or a genuine one is rejected.
pub fn fuzz_handshake(data: &[u8]) {
    run_handshake(data);
}

/// The result of a fuzzed handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeOutcome {
    /// The message was unaltered, and the handshake succeeded.
    Established,
    /// The message of this stage was altered, and the handshake failed.
    Refused(Stage),
    /// The input was too short.
    TooShort,
}

/// Runs two handshakes, and asserts that each succeeds only if its messages are unaltered. The
/// first byte of `data` selects the message to attack, and a direct or relayed handshake. The first
/// handshake replaces that message with the rest of `data`. The second truncates the genuine
/// message and XORs a mask into it. Returns the result of the second handshake.
pub(crate) fn run_handshake(data: &[u8]) -> HandshakeOutcome {
    let [selector, raw @ ..] = data else { return HandshakeOutcome::TooShort };
    let [truncation, mask @ ..] = raw else { return HandshakeOutcome::TooShort };

    const DIRECT_BIT: u8 = 1 << 2;
    let stage = Stage::ALL[usize::from(*selector) % Stage::ALL.len()];
    let channel = if selector & DIRECT_BIT == 0 {
        Channel::Relayed
    } else {
        Channel::Direct(Challenge([*selector; Challenge::BYTES]))
    };

    assert!(
        !handshake_succeeds(channel, stage, |message| *message = raw.to_vec()),
        "{stage:?} of {channel:?}"
    );

    let mut is_altered = false;
    let established = handshake_succeeds(channel, stage, |message| {
        let genuine = message.clone();
        message.truncate(message.len().saturating_sub(usize::from(*truncation)));
        for (offset, byte) in mask.iter().enumerate() {
            match message.get_mut(offset) {
                Some(original) => *original ^= byte,
                None => message.push(*byte),
            }
        }
        is_altered = *message != genuine;
    });
    assert_eq!(established, !is_altered, "{stage:?} of {channel:?}");

    if established { HandshakeOutcome::Established } else { HandshakeOutcome::Refused(stage) }
}

/// One of the three messages of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    First,
    Second,
    Third,
}

impl Stage {
    pub(crate) const ALL: [Self; 3] = [Self::First, Self::Second, Self::Third];
}

/// Runs the three-message Noise handshake between members 1 and 2, in which `change` alters the
/// message of `stage` in transit. Returns whether the handshake succeeds. The seeds and ids are
/// arbitrary constants.
pub(super) fn handshake_succeeds(
    channel: Channel,
    stage: Stage,
    change: impl FnOnce(&mut Vec<u8>),
) -> bool {
    // Generate the keys only once, because that costs more than the rest of the handshake.
    static CREDENTIALS: LazyLock<[Credentials; 2]> = LazyLock::new(|| [2, 3].map(credentials));
    let [initiator_credentials, responder_credentials] = &*CREDENTIALS;

    let introduction =
        |node| Introduction { node, incarnation: Incarnation(3), start_id: 9, epoch: Epoch::FIRST };
    let mut random = SecureRng::new(Zeroizing::new([8; 32]));
    let initiator_id = NodeId(1);
    let responder_id = NodeId(2);

    let mut change = Some(change);
    let mut maybe_alter = |current: Stage, message: &[u8]| {
        let mut message = message.to_vec();
        if current == stage {
            change.take().expect("each is sent once")(&mut message);
        }
        message
    };

    let (initiator, first) = Initiator::begin(
        initiator_credentials,
        channel,
        introduction(initiator_id),
        responder_id,
        &mut random,
    );

    let first = maybe_alter(Stage::First, &first);
    let Ok((responder, second)) = Responder::accept(
        responder_credentials,
        channel,
        introduction(responder_id),
        &first,
        &mut random,
    ) else {
        return false;
    };

    let second = maybe_alter(Stage::Second, &second);
    let Ok((third, at_initiator)) = initiator.finish(&second) else { return false };

    let third = maybe_alter(Stage::Third, &third);
    let Ok(at_responder) = responder.finish(&third) else { return false };

    at_initiator.introduction.node == responder_id && at_responder.introduction.node == initiator_id
}

/// Returns deterministic credentials for fuzzing. `seed` determines the key pair; the cluster name,
/// the feature bits and the cluster secret are arbitrary, and equal for all seeds.
fn credentials(seed: u8) -> Credentials {
    Credentials {
        cluster: "islands".to_owned(),
        features: 5,
        ring: KeyRing::from_secret(Secret::generate(&mut |out| out.fill(1))),
        pair: KeyPair::generate(&mut |out| out.fill(seed)),
    }
}
