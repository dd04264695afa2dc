//! The golden bytes of each kind of frame in format version 2, and of handshake version 1 with
//! fixed random seeds. They must decode, and re-encode to the same bytes, for as long as these
//! versions are supported.

use super::{CLUSTER, RawPeer, key_pair, secret};
use crate::epoch::Epoch;
use crate::keys::KeyRing;
use crate::link::connection::CLOSE_DUPLICATE;
use crate::peer::ProcessId;
use crate::relay::session::Session;
use crate::secure::handshake::{
    Challenge, Channel, Credentials, Established, Initiator, Introduction, Responder,
};
use crate::secure::primitives::SecureRng;
use crate::wire::decoder::FrameDecoder;
use crate::wire::encoder::FrameEncoder;
use crate::wire::fragment::FragmentHeader;
use crate::wire::frame::{Flags, Frame, FrameError, FrameKind, Header};
use crate::wire::hello::{Hello, LinkSecurity, Opening};
use crate::wire::message;
use bytes::{BufMut, Bytes, BytesMut};
use holm_raft_core::{
    Ballot, Body, Boot, Cause, Chunk, Configuration, Entry, EntryId, EntryKind, Incarnation, Index,
    LogTime, Member, MemberId, Message, NodeId, RequestNumber, SnapshotMeta, Term,
};
use std::fmt::Write;
use zeroize::Zeroizing;

const GOLDEN_FRAMES: &str = include_str!("../../tests/golden/v2.txt");
const FROM: MemberId = MemberId::new(NodeId(1), Incarnation(0x1111));
const TO: MemberId = MemberId::new(NodeId(2), Incarnation(0x2222));

fn id(index: u64, term: u64) -> EntryId {
    EntryId::new(Term(term), Index(index))
}

fn bodies() -> Vec<(&'static str, Body)> {
    let (boot, number) = (Boot(0xb007), RequestNumber(4));
    let entry = |index, kind, data: &'static [u8]| Entry {
        id: id(index, 5),
        time: LogTime(1500),
        kind,
        data: Bytes::from_static(data),
    };
    let entries = vec![
        entry(6, EntryKind::Noop, b""),
        entry(7, EntryKind::Command, b"command"),
        entry(8, EntryKind::Configuration, b"\x01\0\0\0"),
    ];
    let info = Bytes::from_static(b"info");
    let meta = SnapshotMeta {
        last: id(9, 4),
        time: LogTime(1200),
        configuration: Configuration::new([Member { id: FROM, info }]),
        configuration_index: Index(1),
    };
    let (length, checksum, offset) = (1_000_000, 0xc4ec, 999_995);
    let data = Bytes::from_static(b"state");
    let chunk = Chunk { meta, length, checksum, offset, data };
    let snapshot = chunk.id();
    vec![
        ("pre-vote", Body::PreVote { last: id(5, 2) }),
        ("pre-voted", Body::PreVoted(Ballot::Granted)),
        ("vote", Body::Vote { last: id(5, 2), cause: Cause::Timeout }),
        ("vote-transfer", Body::Vote { last: id(5, 2), cause: Cause::Transfer }),
        ("voted", Body::Voted(Ballot::Refused)),
        ("append", Body::Append { prev: id(5, 2), entries, commit: Index(4) }),
        ("appended", Body::Appended { matched: Index(7) }),
        ("rejected", Body::Rejected { prev: Index(5), hint: id(3, 2) }),
        ("heartbeat", Body::Heartbeat { round: 17, commit: Index(4) }),
        ("heartbeat-ack", Body::HeartbeatAck { round: 17 }),
        ("snapshot", Body::Snapshot(chunk.into())),
        ("received", Body::Received { snapshot, stored: 262_144 }),
        ("propose", Body::Propose { boot, number, data: Bytes::from_static(b"command") }),
        ("proposed", Body::Proposed { boot, number, appended: Some(id(8, 5)) }),
        ("proposed-refused", Body::Proposed { boot, number, appended: None }),
        ("read", Body::Read { boot, number }),
        ("read-at", Body::ReadAt { boot, number, index: Some(Index(8)) }),
        ("read-at-refused", Body::ReadAt { boot, number, index: None }),
        ("timeout-now", Body::TimeoutNow),
        ("committed", Body::Committed { commit: Index(4) }),
    ]
}

fn frames() -> Vec<(&'static str, Frame)> {
    let frame = |kind, body: &[u8]| Frame {
        header: Header::new(kind, FROM.node, TO.node),
        body: BytesMut::from(body),
    };
    let mut hello = BytesMut::new();
    Hello {
        incarnation: FROM.incarnation,
        start_id: 0x57a7,
        cluster: "islands".to_owned(),
        epoch: 0,
    }
    .encode(&mut hello);
    let mut opening = BytesMut::new();
    Opening { security: LinkSecurity::Encrypted, challenge: Challenge([0xc4; 16]) }
        .encode(&mut opening);
    let timestamp = 1_000_000_u64.to_le_bytes();
    let mut fragment = BytesMut::new();
    FragmentHeader { number: 3, offset: 65_536, total: 65_540 }.encode(&mut fragment);
    fragment.put_slice(b"tail");
    let unflagged = frame(FrameKind::Control, &fragment);
    let fragment = Frame { header: unflagged.header.with_flags(Flags::FRAGMENT), ..unflagged };
    let relayed =
        frame(FrameKind::Relayed, &[&[FrameKind::Control.code(), 0][..], b"note"].concat());
    let relayed =
        Frame { header: Header { hops: 2, ..relayed.header.with_flags(Flags::URGENT) }, ..relayed };
    let mut frames = vec![
        ("opening", frame(FrameKind::Hello, &opening)),
        ("hello", frame(FrameKind::Hello, &hello)),
        ("welcome", frame(FrameKind::Welcome, &hello)),
        ("note-piece", fragment),
        ("note-relayed", relayed),
        ("note", frame(FrameKind::Control, b"note")),
        ("ping", frame(FrameKind::Ping, &timestamp)),
        ("pong", frame(FrameKind::Pong, &timestamp)),
        ("close-duplicate", frame(FrameKind::Close, &[CLOSE_DUPLICATE])),
    ];
    for (name, body) in bodies() {
        let mut out = BytesMut::new();
        message::encode(&Message { from: FROM, to: TO, term: Term(5), body }, &mut out);
        frames.push((name, frame(FrameKind::Message, &out)));
    }
    frames
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string succeeds");
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> =
        text.chars().map(|c| c.to_digit(16).expect("hex").try_into().expect("a digit")).collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

#[test]
fn v2_frames_encode_to_golden_bytes() {
    let written: String = frames().into_iter().fold(String::new(), |mut text, (name, frame)| {
        let out = RawPeer::encode_plain(frame.header, &frame.body);
        writeln!(text, "{name} {}", hex(&out)).expect("writing to a string succeeds");
        text
    });
    assert_eq!(written, GOLDEN_FRAMES);
}

#[test]
fn v2_golden_bytes_decode() {
    let mut messages = bodies().into_iter();
    for ((name, frame), line) in frames().into_iter().zip(GOLDEN_FRAMES.lines()) {
        let (golden_name, bytes) = line.split_once(' ').expect("a name and bytes");
        assert_eq!(golden_name, name);
        let mut decoder = FrameDecoder::new(1024);
        decoder.buffer().put_slice(&unhex(bytes));
        let decoded = decoder.next_frame().expect("valid").expect("whole");
        assert_eq!(decoded, frame, "{name}");
        if decoded.header.kind == FrameKind::Message {
            let message =
                message::decode(FROM.node, TO.node, decoded.body.freeze()).expect("valid");
            let (_, body) = messages.next().expect("as many as in the file");
            assert_eq!(message, Message { from: FROM, to: TO, term: Term(5), body }, "{name}");
        }
    }
    assert_eq!(GOLDEN_FRAMES.lines().count(), frames().len());
    assert_eq!(messages.next(), None);
}

#[test]
fn v1_frames_are_rejected_by_version() {
    for line in include_str!("../../tests/golden/v1.txt").lines() {
        let (_, bytes) = line.split_once(' ').expect("a name and bytes");
        let mut decoder = FrameDecoder::new(1024);
        decoder.buffer().put_slice(&unhex(bytes));
        assert_eq!(decoder.next_frame(), Err(FrameError::Version(1)));
    }
}

const GOLDEN_HANDSHAKE: &str = include_str!("../../tests/golden/handshake-v1.txt");
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const EXCHANGE: u64 = 0xe8c4;

fn credentials(node: NodeId) -> Credentials {
    let (ring, pair) = (KeyRing::from_secret(secret(1)), key_pair(node.0));
    Credentials { cluster: CLUSTER.to_owned(), features: 5, ring, pair }
}

fn introduction(node: NodeId) -> Introduction {
    Introduction {
        node,
        incarnation: Incarnation(node.0 * 100),
        start_id: 0x57a7 + node.0,
        epoch: Epoch::FIRST,
    }
}

fn random(seed: u8) -> SecureRng {
    SecureRng::new(Zeroizing::new([seed; 32]))
}

/// Runs a handshake with fixed seeds. Returns the three messages, and the results of the initiator
/// and the responder.
fn handshake(channel: Channel) -> ([Vec<u8>; 3], [Established; 2]) {
    let (mut at_one, mut at_two) = (random(0x11), random(0x22));
    let (initiator, first) =
        Initiator::begin(&credentials(ONE), channel, introduction(ONE), TWO, &mut at_one);
    let accepted =
        Responder::accept(&credentials(TWO), channel, introduction(TWO), &first, &mut at_two);
    let (responder, second) = accepted.expect("genuine");
    let (third, one) = initiator.finish(&second).expect("genuine");
    let two = responder.finish(&third).expect("genuine");
    ([first.to_vec(), second.to_vec(), third.to_vec()], [one, two])
}

/// Returns the bytes of the first frame that `side` encrypts on a direct connection.
fn first_frame(side: Established, header: Header, body: &[u8]) -> Vec<u8> {
    let mut out = FrameEncoder::default();
    out.enable_encryption(side.encryptor);
    out.encode_frame(header, |sink| sink.fields().put_slice(body));
    let mut bytes = Vec::new();
    bytes.put(out.unwritten());
    bytes
}

/// Returns the first frame that `side` encrypts for its peer through relays. The frame passes
/// through a link with a fixed key.
fn first_relayed(side: Established, from: NodeId, to: NodeId, body: &[u8]) -> Frame {
    use crate::secure::cipher::{Decryptor, Encryptor};
    let relayed = crate::relay::session::RelayChannel::new(crate::Limits::default());
    let process = ProcessId::new(MemberId::new(to, Incarnation(to.0 * 100)), 0x57a7 + to.0);
    relayed.with_sessions(|sessions| sessions.activate(Session::new(EXCHANGE, process, side)));
    let (mut out, mut decoder) = (FrameEncoder::default(), FrameDecoder::new(1024));
    out.enable_encryption(Encryptor::new(&[7; 32]));
    decoder.enable_decryption(Decryptor::new(&[7; 32]));
    let header = Header { hops: 2, ..Header::new(FrameKind::Relayed, from, to) };
    let write_body = |sink: &mut dyn crate::wire::encoder::Sink| sink.fields().put_slice(body);
    relayed
        .encode(&mut out, header, FrameKind::Control, Flags::NONE, write_body)
        .expect("a session");
    decoder.buffer().put(out.unwritten());
    decoder.next_frame().expect("sealed").expect("whole")
}

/// Generates the contents of the golden file.
fn golden_text() -> String {
    let challenge = Challenge::generate(&mut random(0x33));
    let mut opening = BytesMut::new();
    Opening { security: LinkSecurity::Encrypted, challenge }.encode(&mut opening);
    let hello = |from, to, body: &[u8]| {
        RawPeer::encode_plain(Header::new(FrameKind::Hello, from, to), body).to_vec()
    };
    let ([first, second, third], [at_one, at_two]) = handshake(Channel::Direct(challenge));
    let ping = 1_000_000_u64.to_le_bytes();
    let mut lines = vec![
        ("opening", hello(TWO, NodeId(0), &opening)),
        ("first", hello(ONE, TWO, &first)),
        ("second", hello(TWO, ONE, &second)),
        ("third", hello(ONE, TWO, &third)),
        ("welcome", first_frame(at_two, Header::new(FrameKind::Welcome, TWO, ONE), b"")),
        ("ping", first_frame(at_one, Header::new(FrameKind::Ping, ONE, TWO), &ping)),
    ];
    let ([first, second, third], [at_one, at_two]) = handshake(Channel::Relayed);
    let handshake_frame = |from, to, stage: u8, message: &[u8]| {
        let header = Header {
            hops: 2,
            ..Header::new(FrameKind::RelayHandshake, from, to).with_flags(Flags::URGENT)
        };
        RawPeer::encode_plain(header, &[&EXCHANGE.to_le_bytes()[..], &[stage], message].concat())
            .to_vec()
    };
    lines.push(("greeting-first", handshake_frame(ONE, TWO, 1, &first)));
    lines.push(("greeting-second", handshake_frame(TWO, ONE, 2, &second)));
    lines.push(("greeting-third", handshake_frame(ONE, TWO, 3, &third)));
    for (name, established, from, to) in
        [("relayed-there", at_one, ONE, TWO), ("relayed-back", at_two, TWO, ONE)]
    {
        let frame = first_relayed(established, from, to, b"note");
        lines.push((name, RawPeer::encode_plain(frame.header, &frame.body).to_vec()));
    }
    lines.into_iter().fold(String::new(), |mut text, (name, bytes)| {
        writeln!(text, "{name} {}", hex(&bytes)).expect("writing to a string succeeds");
        text
    })
}

#[test]
fn handshake_encodes_to_golden_bytes() {
    let (written, mut golden) = (golden_text(), GOLDEN_HANDSHAKE.lines());
    for line in written.lines() {
        assert_eq!(Some(line), golden.next());
    }
    assert_eq!(golden.next(), None);
}

/// Returns the frame with this name from the golden file.
fn golden_frame(name: &str) -> Frame {
    let line = GOLDEN_HANDSHAKE.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let mut decoder = FrameDecoder::new(1024);
    decoder.buffer().put_slice(&unhex(line.expect("kept")));
    decoder.next_frame().expect("valid").expect("whole")
}

#[test]
fn responder_accepts_golden_handshake() {
    let opening = Opening::decode(&golden_frame("opening").body).expect("an opening");
    let channel = Channel::Direct(opening.challenge);
    for (channel, names) in [
        (channel, ["first", "second", "third"]),
        (Channel::Relayed, ["greeting-first", "greeting-second", "greeting-third"]),
    ] {
        let skipped = if channel == Channel::Relayed { 9 } else { 0 };
        let [first, second, third] = names.map(|name| golden_frame(name).body.split_off(skipped));
        let accepted = Responder::accept(
            &credentials(TWO),
            channel,
            introduction(TWO),
            &first,
            &mut random(0x22),
        );
        let (responder, response) = accepted.expect("genuine");
        assert_eq!(response[..], second[..]);
        let established = responder.finish(&third).expect("genuine");
        assert_eq!(
            (established.introduction, established.key),
            (introduction(ONE), key_pair(1).public())
        );
        if channel == Channel::Relayed {
            let process = ProcessId::new(MemberId::new(ONE, Incarnation(100)), 0x57a8);
            let relayed = crate::relay::session::RelayChannel::new(crate::Limits::default());
            relayed.with_sessions(|sessions| {
                sessions.activate(Session::new(EXCHANGE, process, established))
            });
            let Frame { header, body } = golden_frame("relayed-there");
            let (inner, from) = relayed.decrypt(header, body).expect("sealed for it");
            assert_eq!(
                (inner.kind, &inner.body[..], from),
                (FrameKind::Control, &b"note"[..], process)
            );
        } else {
            let line = GOLDEN_HANDSHAKE.lines().find_map(|line| line.strip_prefix("ping "));
            let mut decoder = FrameDecoder::new(1024);
            decoder.enable_decryption(established.decryptor);
            decoder.buffer().put_slice(&unhex(line.expect("kept")));
            let ping = decoder.next_frame().expect("sealed").expect("whole");
            assert_eq!(ping.header, Header::new(FrameKind::Ping, ONE, TWO));
            assert_eq!(ping.body[..], 1_000_000_u64.to_le_bytes());
        }
    }
}
