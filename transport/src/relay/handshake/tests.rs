//! Tests of the handshake through relays, and the endpoints that the tests of sessions also use.

use super::*;
use crate::config::Limits;
use crate::epoch::Epoch;
use crate::keys::{KeyPair, KeyRing, Secret};
use crate::relay::session::{InnerFrame, RelayChannel};
use crate::secure::cipher::{Decryptor, Encryptor};
use crate::status::DropReason;
use crate::wire::decoder::FrameDecoder;
use crate::wire::encoder::FrameEncoder;
use crate::wire::frame::{Flags, Frame, FrameKind, Header};
use holm_raft_core::{Incarnation, MemberId};

const LINK_KEY: [u8; 32] = [7; 32];
const START: Duration = Duration::ZERO;

/// One side of a relay handshake: a member's process with its sessions.
pub(crate) struct Endpoint {
    pub(crate) process: ProcessId,
    credentials: Credentials,
    random: SecureRng,
    pub(crate) channel: RelayChannel,
}

impl Endpoint {
    /// Creates member `node` with deterministic keys. `start_id` identifies one run of the
    /// member's process, and varies the random seed.
    pub(crate) fn new(node: u8, start_id: u64) -> Self {
        let id = MemberId::new(NodeId(node.into()), Incarnation(u64::from(node) * 100));
        let credentials = Credentials {
            cluster: "islands".to_owned(),
            features: 0,
            ring: KeyRing::from_secret(Secret::generate(&mut |bytes| bytes.fill(1))),
            pair: key_pair(id.node),
        };
        let seed = u8::try_from(start_id).expect("small").wrapping_mul(16) ^ node;
        let random = SecureRng::new(Zeroizing::new([seed; 32]));
        Self {
            process: ProcessId::new(id, start_id),
            credentials,
            random,
            channel: RelayChannel::new(Limits::default()),
        }
    }

    fn node(&self) -> NodeId {
        self.process.member.node
    }

    /// Returns the next handshake message for `peer`, if an attempt is due.
    pub(crate) fn attempt(&mut self, peer: &Endpoint, now: Duration) -> Option<Bytes> {
        let local = local_side(self.process, &self.credentials, &mut self.random, now);
        self.channel.with_sessions(|sessions| sessions.handshakes.next_attempt(local, peer.node()))
    }

    /// Processes a handshake message from `from`.
    fn receive(
        &mut self,
        from: &Endpoint,
        body: &[u8],
        now: Duration,
    ) -> Result<Reply, HandshakeError> {
        let local = local_side(self.process, &self.credentials, &mut self.random, now);
        let (node, key) = (from.node(), key_pair(from.node()).public());
        let verify = |established: &Established| {
            let Introduction { incarnation, start_id, .. } = established.introduction;
            assert_eq!((established.introduction.node, established.key), (node, key), "who it is");
            Ok(ProcessId::new(MemberId::new(node, incarnation), start_id))
        };
        self.channel.with_sessions(|sessions| sessions.receive_handshake(local, body, verify))
    }

    /// Processes a handshake message from `from`, and returns the next handshake message, which
    /// must exist.
    fn respond(&mut self, from: &Endpoint, body: &[u8], now: Duration) -> Bytes {
        match self.receive(from, body, now).expect("genuine") {
            Reply::Handshake(body) => body,
            other => panic!("{other:?} is no answer"),
        }
    }

    /// Encrypts a control message for `to` with the end-to-end session. `channel.encode` writes
    /// only to a link's encoder, so the frame is encoded for a dummy link (`LINK_KEY`) and
    /// decoded again. The result is the frame that a relay would receive. The hop limit is
    /// arbitrary.
    pub(crate) fn encrypt(&self, to: &Endpoint, message: &[u8]) -> Result<Frame, DropReason> {
        let header = Header::new(FrameKind::Relayed, self.node(), to.node());
        let mut link = FrameEncoder::default();
        link.enable_encryption(Encryptor::new(&LINK_KEY));
        let write_body =
            |sink: &mut dyn crate::wire::encoder::Sink| sink.fields().put_slice(message);
        self.channel.encode(
            &mut link,
            Header { hops: 3, ..header },
            FrameKind::Control,
            Flags::NONE,
            write_body,
        )?;
        let mut decoder = FrameDecoder::new(1 << 20);
        decoder.enable_decryption(Decryptor::new(&LINK_KEY));
        decoder.buffer().put(link.unwritten());
        Ok(decoder.next_frame().expect("sealed by the link").expect("whole"))
    }

    /// Decrypts a frame from the other member.
    pub(crate) fn decrypt(&self, frame: &Frame) -> Result<(Vec<u8>, ProcessId), DropReason> {
        let Frame { header, body } = frame.clone();
        let (InnerFrame { kind, flags, body }, process) = self.channel.decrypt(header, body)?;
        assert_eq!((kind, flags), (FrameKind::Control, Flags::NONE));
        Ok((body.to_vec(), process))
    }

    /// Checks that `other` can decrypt a control message from this side.
    fn assert_decrypted_by(&self, other: &Endpoint, message: &[u8]) {
        let frame = self.encrypt(other, message).expect("a session");
        assert_eq!(other.decrypt(&frame), Ok((message.to_vec(), self.process)));
    }
}

fn key_pair(node: NodeId) -> KeyPair {
    let byte = u8::try_from(node.0).expect("few members");
    KeyPair::generate(&mut |bytes| bytes.fill(byte))
}

fn local_side<'a>(
    ProcessId { member, start_id }: ProcessId,
    credentials: &'a Credentials,
    random: &'a mut SecureRng,
    now: Duration,
) -> LocalSide<'a> {
    let MemberId { node, incarnation } = member;
    LocalSide {
        credentials,
        introduction: Introduction { node, incarnation, start_id, epoch: Epoch::FIRST },
        random,
        now,
    }
}

pub(crate) fn endpoints() -> [Endpoint; 2] {
    [Endpoint::new(1, 1), Endpoint::new(3, 1)]
}

/// Runs the three handshake messages, and then the encrypted frame with which the responder
/// confirms the session.
pub(crate) fn complete_handshake(
    initiator: &mut Endpoint,
    responder: &mut Endpoint,
    now: Duration,
) {
    let first = initiator.attempt(responder, now).expect("it is time");
    let second = responder.respond(initiator, &first, now);
    let third = initiator.respond(responder, &second, now);
    assert_eq!(responder.receive(initiator, &third, now), Ok(Reply::Welcome));
    responder.assert_decrypted_by(initiator, b"welcome");
}

fn assert_both_directions(one: &Endpoint, other: &Endpoint) {
    for message in [&b"a note"[..], b"another", b""] {
        one.assert_decrypted_by(other, message);
        other.assert_decrypted_by(one, message);
    }
}

/// Without loss, three messages and a confirmation establish a session between both processes.
#[test]
fn lossless_handshake_takes_three_messages() {
    let [mut initiator, mut responder] = endpoints();
    // Encrypting without a session fails with `NoLink`.
    assert_eq!(initiator.encrypt(&responder, b"too early").map(drop), Err(DropReason::NoLink));
    complete_handshake(&mut initiator, &mut responder, START);
    assert_both_directions(&initiator, &responder);
    let peers = [&initiator, &responder]
        .map(|end| end.channel.with_sessions(|sessions| sessions.process()));
    assert_eq!(peers, [Some(responder.process), Some(initiator.process)]);
}

/// The handshake message that is lost on the first attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LostMessage {
    First,
    Second,
    Third,
    Welcome,
}

/// A handshake has three messages, and the responder's welcome confirms the session. Whichever
/// of the four is lost, one retry by the initiator completes the handshake.
#[test]
fn lost_message_is_recovered_by_retry() {
    for missing in
        [LostMessage::First, LostMessage::Second, LostMessage::Third, LostMessage::Welcome]
    {
        let [mut initiator, mut responder] = endpoints();
        let first = initiator.attempt(&responder, START).expect("it is time");
        assert_eq!(initiator.attempt(&responder, START), None, "an answer may still come");
        let second =
            (missing != LostMessage::First).then(|| responder.respond(&initiator, &first, START));
        let second = second.filter(|_| missing != LostMessage::Second);
        let third = second.map(|second| initiator.respond(&responder, &second, START));
        if let Some(third) = third.filter(|_| missing != LostMessage::Third) {
            assert_eq!(responder.receive(&initiator, &third, START), Ok(Reply::Welcome));
        }
        // A session that is not confirmed yet must not be used.
        let early = initiator.encrypt(&responder, b"early").map(drop);
        assert_eq!(early, Err(DropReason::NoLink), "{missing:?}: not confirmed yet");
        let retry_at = initiator.channel.with_sessions(|sessions| sessions.handshakes.due_at());
        assert_eq!(retry_at, RETRY_DELAY_MIN);
        let body = initiator.attempt(&responder, retry_at).expect("it is time");
        let reply = responder.receive(&initiator, &body, retry_at).expect("genuine");
        // Before the second message has arrived, a retry starts a new handshake. Afterwards, a
        // retry repeats the third message.
        if matches!(missing, LostMessage::First | LostMessage::Second) {
            let Reply::Handshake(second) = reply else { panic!("{missing:?}: {reply:?}") };
            let third = initiator.respond(&responder, &second, retry_at);
            assert_eq!(responder.receive(&initiator, &third, retry_at), Ok(Reply::Welcome));
        } else {
            assert_eq!(reply, Reply::Welcome, "{missing:?}: the third came again");
        }
        responder.assert_decrypted_by(&initiator, b"welcome");
        assert_both_directions(&initiator, &responder);
    }
}

/// Delivers duplicates of each of the three handshake messages (`first`, `second`, `third`),
/// and checks that the session still works. `attempt` produces the first message, and `respond`
/// returns the reply to a message.
#[test]
fn duplicate_messages_change_nothing() {
    let [mut initiator, mut responder] = endpoints();
    let first = initiator.attempt(&responder, START).expect("it is time");
    let second = responder.respond(&initiator, &first, START);
    // The responder ignores first messages for `FIRST_MESSAGE_INTERVAL_MIN`.
    assert_eq!(
        responder.receive(&initiator, &first, START),
        Ok(Reply::Nothing),
        "too soon for another"
    );
    let third = initiator.respond(&responder, &second, START);
    // The initiator has already processed the second message, and ignores the duplicate.
    assert_eq!(initiator.receive(&responder, &second, START), Ok(Reply::Nothing));
    // Each copy of the third message is confirmed, because an earlier welcome may be lost.
    for _ in 0..3 {
        assert_eq!(responder.receive(&initiator, &third, START), Ok(Reply::Welcome));
    }
    // The first frame that the initiator decrypts activates its session.
    responder.assert_decrypted_by(&initiator, b"welcome");
    assert_eq!(initiator.receive(&responder, &second, START), Ok(Reply::Nothing));
    assert_both_directions(&initiator, &responder);
    // After the interval, a duplicate first message starts another handshake on the responder.
    // The established session must survive.
    let later = START + FIRST_MESSAGE_INTERVAL_MIN;
    let _ = responder.respond(&initiator, &first, later);
    assert_eq!(responder.receive(&initiator, &third, later), Ok(Reply::Welcome));
    assert_both_directions(&initiator, &responder);
}

#[test]
fn late_first_messages_do_not_abort_handshake() {
    let [mut initiator, mut responder] = endpoints();
    let overtaken = initiator.attempt(&responder, START).expect("it is time");
    let mut now = START + RETRY_DELAY_MIN;
    let first = initiator.attempt(&responder, now).expect("it is time");
    let second = responder.respond(&initiator, &first, now);
    for late in [overtaken, first] {
        now += FIRST_MESSAGE_INTERVAL_MIN;
        responder.receive(&initiator, &late, now).expect("genuine");
    }
    let third = initiator.respond(&responder, &second, now);
    assert_eq!(responder.receive(&initiator, &third, now), Ok(Reply::Welcome));
}

#[test]
fn late_third_message_does_not_replace_session() {
    let ([mut earlier, mut responder], [mut later, _]) = (endpoints(), endpoints());
    // Draws another exchange id than `earlier` will.
    later.attempt(&responder, START).expect("it is time");
    let now = START + RETRY_DELAY_MIN;
    let [late, third] = [(&mut earlier, START), (&mut later, now)].map(|(initiator, now)| {
        let first = initiator.attempt(&responder, now).expect("it is time");
        let second = responder.respond(initiator, &first, now);
        initiator.respond(&responder, &second, now)
    });
    assert_eq!(responder.receive(&later, &third, now), Ok(Reply::Welcome));
    assert_eq!(responder.receive(&earlier, &late, now), Ok(Reply::Nothing));
}

/// Without a confirmation, the initiator retransmits the third handshake message with
/// exponential backoff, and then starts a new handshake. The delay is capped at
/// `RETRY_DELAY_MAX`.
#[test]
fn third_message_retries_then_restarts() {
    let [mut initiator, mut responder] = endpoints();
    let first = initiator.attempt(&responder, START).expect("it is time");
    let second = responder.respond(&initiator, &first, START);
    let third = initiator.respond(&responder, &second, START);
    let mut now = START;
    let mut delays = Vec::new();
    for _ in 1..THIRD_MESSAGE_ATTEMPTS_MAX {
        let due = initiator.channel.with_sessions(|sessions| sessions.handshakes.due_at());
        delays.push(due - now);
        now = due;
        assert_eq!(initiator.attempt(&responder, now), Some(third.clone()));
    }
    assert_eq!(delays, [RETRY_DELAY_MIN, RETRY_DELAY_MIN * 2, RETRY_DELAY_MIN * 4]);
    now = initiator.channel.with_sessions(|sessions| sessions.handshakes.due_at());
    let new_first = initiator.attempt(&responder, now).expect("it is time");
    // Bytes 0 to 7 of a message are the handshake's id, and byte 8 is the message number.
    assert_eq!(new_first[8], 1, "a first message");
    assert_ne!(new_first[..8], first[..8], "of another exchange");
    for _ in 0..20 {
        now = initiator.channel.with_sessions(|sessions| sessions.handshakes.due_at());
        initiator.attempt(&responder, now).expect("it is time");
    }
    let due = initiator.channel.with_sessions(|sessions| sessions.handshakes.due_at());
    assert_eq!(due - now, RETRY_DELAY_MAX);
}

/// Two members each initiate a handshake at the same time, and must end with a working session.
#[test]
fn simultaneous_handshakes_both_succeed() {
    // Try some interleavings of the two handshakes' six messages. Bit `step` of `order` selects
    // the handshake (exchange) that advances in that step.
    for order in 0..20_u32 {
        let [mut node_1, mut node_3] = endpoints();
        let mut in_flight = [node_1.attempt(&node_3, START), node_3.attempt(&node_1, START)];
        for step in 0..6 {
            // Continue the selected exchange, or the other one if the selected exchange has
            // finished.
            let selected = usize::from(order >> step & 1 == 1);
            let index = if in_flight[selected].is_some() { selected } else { 1 - selected };
            let Some(body) = in_flight[index].take() else { break };
            // Byte 8 is the message number. In exchange 0, messages 1 and 3 go to node 3 and
            // message 2 goes to node 1. In exchange 1 the directions are reversed.
            let is_for_node_3 = (index == 0) == (body[8] != 2);
            let (from, to) =
                if is_for_node_3 { (&mut node_1, &mut node_3) } else { (&mut node_3, &mut node_1) };
            match to.receive(from, &body, START).expect("genuine") {
                Reply::Handshake(body) => in_flight[index] = Some(body),
                Reply::Welcome => to.assert_decrypted_by(from, b"welcome"),
                Reply::Nothing => panic!("order {order}, turn {step}: passed over"),
            }
        }
        assert_eq!(in_flight, [None, None], "order {order}");
        assert_both_directions(&node_1, &node_3);
    }
}

/// After a peer's restart, no frame of the old session decrypts on either side.
#[test]
fn restart_invalidates_old_session() {
    let [mut initiator, mut responder] = endpoints();
    complete_handshake(&mut initiator, &mut responder, START);
    let late = responder.encrypt(&initiator, b"late").expect("a session");
    // The same member, node 3, with a new start id.
    let mut restarted = Endpoint::new(3, 2);
    let lost = initiator.encrypt(&restarted, b"to the start before").expect("a session");
    assert_eq!(restarted.decrypt(&lost), Err(DropReason::NoSession));
    // The peer's link-state record reveals the restart.
    initiator.channel.with_sessions(|sessions| sessions.drop_stale(restarted.process));
    assert_eq!(initiator.encrypt(&restarted, b"nothing yet").map(drop), Err(DropReason::NoLink));
    assert_eq!(initiator.decrypt(&late), Err(DropReason::NoSession));
    complete_handshake(&mut initiator, &mut restarted, RETRY_DELAY_MIN);
    assert_both_directions(&initiator, &restarted);
    assert_eq!(initiator.decrypt(&late), Err(DropReason::NoSession), "of the start before");
}

/// If the responder restarts before the third handshake message arrives, the new process
/// ignores that message, and a new handshake succeeds.
#[test]
fn restart_aborts_handshake_in_flight() {
    let [mut initiator, mut responder] = endpoints();
    let first = initiator.attempt(&responder, START).expect("it is time");
    let second = responder.respond(&initiator, &first, START);
    let third = initiator.respond(&responder, &second, START);
    // The same member, node 3, with a new start id.
    let mut restarted = Endpoint::new(3, 2);
    initiator.channel.with_sessions(|sessions| sessions.drop_stale(restarted.process));
    assert_eq!(restarted.receive(&initiator, &third, START), Ok(Reply::Nothing));
    // The next attempt is due at once.
    complete_handshake(&mut initiator, &mut restarted, START);
    assert_both_directions(&initiator, &restarted);
}

/// Truncated, altered and misdirected handshake messages must not disturb the genuine
/// handshake. Bytes 0 to 7 of a message are the handshake's id (exchange), and byte 8 is the
/// message number (stage), which must be 1, 2 or 3.
#[test]
fn garbage_does_not_block_genuine_message() {
    let [mut initiator, mut responder] = endpoints();
    let first = initiator.attempt(&responder, START).expect("it is time");
    let assert_rejected = |body: &[u8], responder: &mut Endpoint, from: &Endpoint| {
        let refused = responder.receive(from, body, START).map(drop).expect_err("it is none");
        assert!(
            matches!(refused.reason, RefusalReason::Garbage | RefusalReason::Secret),
            "{refused:?}"
        );
    };
    for length in 0..first.len() {
        assert_rejected(&first[..length], &mut responder, &initiator);
    }
    for stage in [0, 4, u8::MAX] {
        assert_rejected(&[&first[..8], &[stage], &first[9..]].concat(), &mut responder, &initiator);
    }
    let mut forged = first.to_vec();
    *forged.last_mut().expect("bytes") ^= 1;
    assert_rejected(&forged, &mut responder, &initiator);
    let second = responder.respond(&initiator, &first, START);
    // Messages with an unknown handshake id are ignored.
    let other_exchange = [&[0; 8], &second[8..]].concat();
    assert_eq!(initiator.receive(&responder, &other_exchange, START), Ok(Reply::Nothing));
    let third = initiator.respond(&responder, &second, START);
    let other_exchange = [&[0; 8], &third[8..]].concat();
    assert_eq!(responder.receive(&initiator, &other_exchange, START), Ok(Reply::Nothing));
    assert_eq!(responder.receive(&initiator, &third, START), Ok(Reply::Welcome));
    responder.assert_decrypted_by(&initiator, b"welcome");
    assert_both_directions(&initiator, &responder);
}

/// Runs a handshake until member 1 has produced the third message. Returns both sides and that
/// message.
fn run_until_third() -> ([Endpoint; 2], Bytes) {
    let [mut initiator, mut responder] = endpoints();
    let first = initiator.attempt(&responder, START).expect("it is time");
    let second = responder.respond(&initiator, &first, START);
    let third = initiator.respond(&responder, &second, START);
    ([initiator, responder], third)
}

fn altered(third: &[u8], index: usize) -> Vec<u8> {
    let mut altered = third.to_vec();
    altered[index] ^= 1;
    altered
}

/// Flips one bit in each byte of the third Noise message in turn. The responder must reject the
/// altered message as a protocol violation (`Garbage`), and still accept the genuine one.
#[test]
fn altered_third_does_not_block_genuine() {
    let length = run_until_third().1.len();
    for index in HEADER_BYTES..length {
        let ([initiator, mut responder], third) = run_until_third();
        let refused = responder.receive(&initiator, &altered(&third, index), START).map(drop);
        let reason = refused.expect_err("it is none").reason;
        assert_eq!(reason, RefusalReason::Garbage, "byte {index}");
        assert_eq!(
            responder.receive(&initiator, &third, START),
            Ok(Reply::Welcome),
            "byte {index}"
        );
        responder.assert_decrypted_by(&initiator, b"welcome");
        assert_both_directions(&initiator, &responder);
    }
}

/// After too many altered third handshake messages, the responder abandons the handshake and
/// ignores even the genuine message.
#[test]
fn altered_third_messages_are_bounded() {
    let ([initiator, mut responder], third) = run_until_third();
    for _ in 0..THIRD_MESSAGE_ATTEMPTS_MAX {
        responder
            .receive(&initiator, &altered(&third, HEADER_BYTES), START)
            .map(drop)
            .expect_err("it is none");
    }
    assert_eq!(responder.receive(&initiator, &third, START), Ok(Reply::Nothing));
}

/// If the responder rejects the initiator's key after the third handshake message, neither side
/// has a session, so encrypting fails with `NoLink`.
#[test]
fn failed_verification_creates_no_session() {
    let [mut initiator, mut responder] = endpoints();
    let first = initiator.attempt(&responder, START).expect("it is time");
    let second = responder.respond(&initiator, &first, START);
    let third = initiator.respond(&responder, &second, START);
    let refused = HandshakeError::new(RefusalReason::Key, "another key");
    let local = local_side(responder.process, &responder.credentials, &mut responder.random, START);
    let result = responder.channel.with_sessions(|sessions| {
        let verify = |_: &Established| Err(refused.clone());
        sessions.receive_handshake(local, &third, verify)
    });
    assert_eq!(result, Err(refused));
    assert_eq!(responder.encrypt(&initiator, b"nothing").map(drop), Err(DropReason::NoLink));
    assert_eq!(initiator.encrypt(&responder, b"nothing").map(drop), Err(DropReason::NoLink));
}

#[test]
fn ignored_third_messages_hardly_delay_next_handshake() {
    let ([mut one, mut three], mut started) = (endpoints(), START);
    for _ in 0..20 {
        let now = one.channel.with_sessions(|sessions| sessions.handshakes.due_at());
        let body = one.attempt(&three, now).expect("it is due");
        if body[HEADER_BYTES - 1] == 1 {
            let Ok(Reply::Handshake(second)) = three.receive(&one, &body, now) else {
                panic!("no second message")
            };
            one.receive(&three, &second, now).expect("it is valid");
            started = now;
        }
        assert!(now < started + Duration::from_secs(1), "{now:?}");
    }
}
