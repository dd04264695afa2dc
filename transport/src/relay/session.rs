//! The end-to-end session between two members that communicate through relays. A [`RelayChannel`]
//! encrypts and decrypts the session's frames. Relays see only a frame's source, destination and
//! size, and cannot read, alter or replay it.
//!
//! ```text
//!  0              8             16       17        18
//! ┌──────────────┬─────────────┬────────┬─────────┬──────┬────────────┐
//! │ exchange u64 │ number u64  │ kind   │ flags   │ body │ tag, 16 B  │   encrypted links
//! │              │             │ ◂───── encrypted ──────▸ │            │
//! └──────────────┴─────────────┴────────┴─────────┴──────┴────────────┘
//! ┌────────┬─────────┬──────┐
//! │ kind   │ flags   │ body │                                            insecure links
//! └────────┴─────────┴──────┘
//! ```
//! `exchange` identifies the handshake that created the session. `number` is the frame's sequence
//! number, and each number is accepted only once. The tag authenticates the number and the frame
//! header, except for the hop count. Frames may be lost or reordered. [`RelayHandshakes`]
//! implements the handshake.

use crate::config::Limits;
use crate::peer::{ProcessId, lock};
use crate::relay::handshake::RelayHandshakes;
use crate::secure::cipher::{Decryptor, Encryptor, KeyUsage};
use crate::secure::handshake::Established;
use crate::secure::window::ReplayWindow;
use crate::status::DropReason;
use crate::wire::encoder::{FrameEncoder, Sink};
use crate::wire::fragment::{Reassembler, Reassembly};
use crate::wire::frame::{Flags, FrameKind, Header, TAG_BYTES};
use bytes::{Buf, BufMut, BytesMut};
use holm_raft_core::bug;
use holm_raft_core::probe::{self, Probe};
use std::fmt;
use std::sync::Mutex;

/// The maximum number of bytes that the relay envelope adds to a body.
pub(crate) const ENVELOPE_BYTES_MAX: usize = SESSION_PREFIX_BYTES + INNER_HEADER_BYTES + TAG_BYTES;
/// The size of the fields `exchange` and `number`.
const SESSION_PREFIX_BYTES: usize = 16;
/// The size of the fields `kind` and `flags`.
const INNER_HEADER_BYTES: usize = 2;

/// The state of the relayed traffic with one peer: the encryption sessions, and the partly
/// reassembled message.
pub(crate) struct RelayChannel(Mutex<SessionState>);

struct SessionState {
    sessions: PeerSessions,
    reassembler: Reassembler,
}

/// The relay sessions with one peer.
#[derive(Default)]
pub(crate) struct PeerSessions {
    /// The session that encrypts outgoing frames.
    current: Option<Session>,
    /// The previous session, kept because its frames may still be in flight.
    previous: Option<Session>,
    /// Handshakes in progress.
    pub(crate) handshakes: RelayHandshakes,
}

/// The keys and sequence numbers that one relay handshake has established.
pub(crate) struct Session {
    pub(crate) exchange: u64,
    /// The peer's process with which the session was established.
    pub(crate) process: ProcessId,
    encryptor: Encryptor,
    /// The sequence number of the next outgoing frame.
    next_number: u64,
    decryptor: Decryptor,
    window: ReplayWindow,
}

/// The decrypted content of a relayed frame.
#[derive(Debug)]
pub(crate) struct InnerFrame {
    pub(crate) kind: FrameKind,
    pub(crate) flags: Flags,
    pub(crate) body: BytesMut,
}

impl RelayChannel {
    pub(crate) fn new(limits: Limits) -> Self {
        let reassembler = Reassembler::new(limits.message_bytes_max.max(limits.note_bytes_max));
        Self(Mutex::new(SessionState { sessions: PeerSessions::default(), reassembler }))
    }

    /// Appends a relayed frame for the peer to `out`. `header` is the outer header that relays see,
    /// and `kind` and `flags` describe the inner frame. If links are encrypted, the inner frame is
    /// encrypted with the current session.
    pub(crate) fn encode(
        &self,
        out: &mut FrameEncoder,
        header: Header,
        kind: FrameKind,
        flags: Flags,
        body: impl FnOnce(&mut dyn Sink),
    ) -> Result<(), DropReason> {
        let write_inner = |sink: &mut dyn Sink| {
            sink.fields().put_u8(kind.code());
            sink.fields().put_u8(flags.code());
            body(sink);
        };
        if !out.is_encrypted() {
            out.encode_frame(header, write_inner);
            return Ok(());
        }

        let mut state = lock(&self.0);
        let session = state.sessions.current.as_mut().ok_or(DropReason::NoLink)?;
        // The frame's sequence number is also its nonce.
        let number = session.next_number;
        if session.encryptor.usage(number) == KeyUsage::Exhausted {
            return Err(DropReason::NoSession);
        }
        session.next_number += 1;

        // Other frames are not reported to the simulator: the last frame of a handshake may be so
        // late that it addresses an earlier run of the peer.
        if matches!(kind, FrameKind::Message | FrameKind::Control) {
            let ProcessId { member: peer, start_id: boot } = session.process;
            probe::emit(|| Probe::PayloadEncrypted { peer: peer.node, boot });
        }

        out.encode_frame(header, |sink| {
            // An encrypted link copies the whole frame into one buffer, so the body can be
            // encrypted in place there.
            let buffer = sink.fields();
            buffer.put_u64_le(session.exchange);
            buffer.put_u64_le(number);

            let plaintext_start = buffer.len();
            write_inner(buffer);
            let aad = associated_data(header);
            let tag =
                session.encryptor.encrypt_in_place(number, &aad, &mut buffer[plaintext_start..]);
            buffer.put_slice(&tag);
        });
        Ok(())
    }

    /// Decrypts a relayed frame from the peer. Returns its content and the peer's process that sent
    /// it.
    pub(crate) fn decrypt(
        &self,
        header: Header,
        body: BytesMut,
    ) -> Result<(InnerFrame, ProcessId), DropReason> {
        let mut state = lock(&self.0);
        let (plaintext, process) = state.sessions.decrypt(header, body)?;
        Ok((decode_inner(plaintext)?, process))
    }

    /// Decodes a relayed frame of a cluster whose links are insecure.
    pub(crate) fn decode_insecure(body: BytesMut) -> Result<InnerFrame, DropReason> {
        decode_inner(body)
    }

    /// Adds a fragment to the message that is being reassembled.
    pub(crate) fn push_fragment(&self, fragment: BytesMut) -> Reassembly {
        lock(&self.0).reassembler.push(fragment)
    }

    /// Calls `action` with the sessions locked.
    pub(crate) fn with_sessions<T>(&self, action: impl FnOnce(&mut PeerSessions) -> T) -> T {
        action(&mut lock(&self.0).sessions)
    }
}

/// Omits all fields, because they contain keys.
impl fmt::Debug for RelayChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relayed").finish_non_exhaustive()
    }
}

impl PeerSessions {
    /// Returns the peer's process in the current session.
    pub(crate) fn process(&self) -> Option<ProcessId> {
        self.current.as_ref().map(|session| session.process)
    }

    /// Returns whether the handshake with the id `exchange` created the current session.
    pub(crate) fn is_current_exchange(&self, exchange: u64) -> bool {
        self.current.as_ref().is_some_and(|session| session.exchange == exchange)
    }

    /// Returns whether the current session's key is nearly exhausted, so that a new handshake is
    /// due.
    pub(crate) fn needs_new_key(&self) -> bool {
        self.current.as_ref().is_some_and(|session| {
            session.encryptor.usage(session.next_number) != KeyUsage::WithinLimits
        })
    }

    /// Makes the current session's key appear nearly exhausted. Used by tests.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn nearly_exhaust_key(&mut self) {
        if let Some(session) = &mut self.current {
            // Skip ahead to 7/8 of the message limit, where a new key becomes due.
            session.next_number = session.next_number.max(Encryptor::MESSAGES_MAX / 8 * 7);
        }
    }

    /// Makes `session` the current session, and keeps the replaced one for frames in flight.
    pub(crate) fn activate(&mut self, session: Session) {
        let ProcessId { member: peer, start_id: start } = session.process;
        let renewed = self.process() == Some(session.process);
        let exchange = session.exchange;
        tracing::debug!(%peer, start, exchange, renewed, "relay session established");
        probe::emit(|| Probe::RelaySessionEstablished { is_renewal: renewed });

        let mut previous = self.current.replace(session);
        bug!(OldSessionAccepted => previous = previous.or(self.previous.take()));
        self.previous = previous;
    }

    /// Drops all sessions from before the peer's latest restart, in which the peer lost their keys.
    /// `process` identifies the peer's current run.
    pub(crate) fn drop_stale(&mut self, process: ProcessId) {
        if self.process().is_some_and(|current| current != process) {
            bug!(SessionKeptOverARestart => return);
            bug!(OldSessionAccepted => self.previous = self.current.take(); return);
            self.current = None;
        }

        self.previous.take_if(|session| session.is_stale(process));
        self.handshakes.drop_stale(process);
    }

    pub(crate) fn is_established_with(&self, process: ProcessId) -> bool {
        bug!(SessionKeptOverARestart => return self.process().is_some());
        self.process() == Some(process)
    }

    /// Decrypts a relayed frame. The body starts with the id of the handshake (`exchange`) that
    /// created the frame's session. That may be the current session, the previous one, or a new one
    /// that the peer has not confirmed yet, which then becomes current. Returns the plaintext and
    /// the peer's process.
    fn decrypt(
        &mut self,
        header: Header,
        mut body: BytesMut,
    ) -> Result<(BytesMut, ProcessId), DropReason> {
        if body.len() < ENVELOPE_BYTES_MAX {
            return Err(DropReason::Malformed);
        }

        let exchange = body.get_u64_le();
        let number = body.get_u64_le();

        if let Some(session) = self.handshakes.unconfirmed_session(exchange) {
            let decrypted = (session.decrypt(header, number, body)?, session.process);
            // The peer has used the unconfirmed session, so the handshake is complete on both
            // sides.
            if let Some(confirmed) = self.handshakes.take_confirmed() {
                self.activate(confirmed);
            }
            return Ok(decrypted);
        }

        let candidates = [&mut self.current, &mut self.previous];
        let mut sessions = candidates.into_iter().flatten();
        let session =
            sessions.find(|session| session.exchange == exchange).ok_or(DropReason::NoSession)?;
        Ok((session.decrypt(header, number, body)?, session.process))
    }
}

impl Session {
    pub(crate) fn new(exchange: u64, process: ProcessId, established: Established) -> Self {
        let Established { encryptor, decryptor, .. } = established;
        Self {
            exchange,
            process,
            encryptor,
            next_number: 0,
            decryptor,
            window: ReplayWindow::default(),
        }
    }

    fn is_stale(&self, current: ProcessId) -> bool {
        bug!(OldSessionAccepted => return false);
        self.process != current
    }

    fn check_replay(&mut self, number: u64) -> Result<(), DropReason> {
        bug!(WindowIgnored => self.window = ReplayWindow::default());
        self.window.check(number).map_err(|_| DropReason::Repeated)
    }

    /// Decrypts the frame with sequence number `number`, and rejects replays. The replay window
    /// advances only after the frame is authenticated.
    fn decrypt(
        &mut self,
        header: Header,
        number: u64,
        mut body: BytesMut,
    ) -> Result<BytesMut, DropReason> {
        self.check_replay(number)?;

        let tag = body.split_off(body.len() - TAG_BYTES);
        let tag = tag[..].try_into().map_err(|_| DropReason::Malformed)?;
        let result =
            self.decryptor.decrypt_in_place(number, &associated_data(header), &mut body, tag);
        result.map_err(|_| DropReason::Tampered)?;

        self.window.accept(number);
        let exchange = self.exchange;
        let boot = self.process.start_id;
        probe::emit(|| Probe::FrameAccepted { source: header.source, boot, exchange, number });
        Ok(body)
    }
}

/// Returns the associated data for encrypting a relayed frame: its header with the hop count
/// zeroed, because relays decrement that field.
fn associated_data(header: Header) -> BytesMut {
    let mut out = BytesMut::with_capacity(SESSION_PREFIX_BYTES + Header::BYTES);
    Header { hops: 0, ..header }.encode(&mut out);
    out
}

/// Splits a plaintext relayed body into the inner frame's kind, flags and body.
fn decode_inner(mut body: BytesMut) -> Result<InnerFrame, DropReason> {
    if body.len() < INNER_HEADER_BYTES {
        return Err(DropReason::Malformed);
    }

    let kind = FrameKind::from_code(body.get_u8()).ok_or(DropReason::Malformed)?;
    let flags = Flags::from_code(body.get_u8()).map_err(|_| DropReason::Malformed)?;
    Ok(InnerFrame { kind, flags, body })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::handshake::tests::{Endpoint, complete_handshake, endpoints};
    use crate::wire::frame::Frame;
    use holm_raft_core::NodeId;
    use std::time::Duration;

    const START: Duration = Duration::ZERO;
    const LATER: Duration = Duration::from_secs(60);

    fn established_pair() -> [Endpoint; 2] {
        let [mut one, mut three] = endpoints();
        complete_handshake(&mut one, &mut three, START);
        [one, three]
    }

    /// Sets the number of messages and bytes that the current session's key has encrypted.
    fn set_key_usage(end: &Endpoint, messages: u64, bytes: u64) {
        end.channel.with_sessions(|sessions| {
            let session = sessions.current.as_mut().expect("a session");
            session.next_number = messages;
            session.encryptor.set_encrypted_bytes(bytes);
        });
    }

    fn needs_new_key(end: &Endpoint) -> bool {
        end.channel.with_sessions(|sessions| sessions.needs_new_key())
    }

    #[test]
    fn reordered_frames_decrypt_exactly_once() {
        let [one, three] = established_pair();
        let frames: Vec<Frame> =
            (0..9_u8).map(|message| one.encrypt(&three, &[message]).expect("a session")).collect();
        for index in [4, 0, 8, 2, 6, 7] {
            assert_eq!(
                three.decrypt(&frames[index]),
                Ok((vec![u8::try_from(index).unwrap()], one.process))
            );
            assert_eq!(three.decrypt(&frames[index]), Err(DropReason::Repeated), "{index}");
        }
        assert_eq!(
            three.decrypt(&frames[1]),
            Ok((vec![1], one.process)),
            "late, but within the window"
        );
    }

    #[test]
    fn replay_window_rejects_old_frames() {
        let [one, three] = established_pair();
        let held_back = one.encrypt(&three, b"held back").expect("a session");
        for number in 0..ReplayWindow::WIDTH {
            let message = number.to_le_bytes();
            let frame = one.encrypt(&three, &message).expect("a session");
            assert_eq!(three.decrypt(&frame), Ok((message.to_vec(), one.process)));
        }
        assert_eq!(three.decrypt(&held_back), Err(DropReason::Repeated));
    }

    #[test]
    fn tampering_is_detected_except_hop_count() {
        let [one, three] = established_pair();
        let frame = one.encrypt(&three, b"a note").expect("a session");
        let tampered = |change: &dyn Fn(&mut Frame)| {
            let mut tampered = frame.clone();
            change(&mut tampered);
            three.decrypt(&tampered)
        };
        for index in 0..frame.body.len() * 8 {
            let result = tampered(&|frame| frame.body[index / 8] ^= 1 << (index % 8));
            // An altered exchange id names an unknown session. Any other alteration fails
            // authentication.
            let expected = if index < 64 { DropReason::NoSession } else { DropReason::Tampered };
            assert_eq!(result, Err(expected), "bit {index}");
        }
        let header_changes: [&dyn Fn(&mut Frame); 5] = [
            &|frame| frame.header.kind = FrameKind::Control,
            &|frame| frame.header.flags = Flags::URGENT,
            &|frame| frame.header.group = 1,
            &|frame| frame.header.source = NodeId(4),
            &|frame| frame.header.destination = NodeId(4),
        ];
        for change in header_changes {
            assert_eq!(tampered(change), Err(DropReason::Tampered));
        }
        for length in 0..frame.body.len() {
            let truncated = tampered(&|frame| frame.body.truncate(length));
            let expected = if length < ENVELOPE_BYTES_MAX {
                DropReason::Malformed
            } else {
                DropReason::Tampered
            };
            assert_eq!(truncated, Err(expected), "{length} bytes");
        }
        // The altered frames did not move the window, so the genuine frame is accepted, even with
        // another hop count.
        let forwarded = tampered(&|frame| frame.header.hops = 1);
        assert_eq!(forwarded, Ok((b"a note".to_vec(), one.process)));
    }

    #[test]
    fn reflected_frame_is_rejected() {
        let [one, three] = established_pair();
        // Use the second frame, whose sequence number the other end has not used yet.
        let own = [(); 2].map(|()| one.encrypt(&three, b"thrown back").expect("a session"));
        assert_eq!(one.decrypt(&own[1]), Err(DropReason::Tampered));
    }

    #[test]
    fn session_is_renewed_before_exhaustion() {
        let rekey_threshold = |max: u64| max / 8 * 7;
        for (messages, bytes) in [
            (rekey_threshold(Encryptor::MESSAGES_MAX), 0),
            (5, rekey_threshold(Encryptor::BYTES_MAX)),
        ] {
            let [mut one, mut three] = established_pair();
            assert!(!needs_new_key(&one) && !needs_new_key(&three));
            set_key_usage(&one, messages, bytes);
            assert!(needs_new_key(&one), "a new session is due");
            // The old session works until it is renewed, and its frames in flight are still
            // accepted afterwards.
            let in_flight = [one.encrypt(&three, b"there"), three.encrypt(&one, b"back")];
            let [forward, back] = in_flight.map(|frame| frame.expect("not spent"));
            complete_handshake(&mut one, &mut three, LATER);
            assert!(!needs_new_key(&one) && !needs_new_key(&three));
            assert_eq!(three.decrypt(&forward), Ok((b"there".to_vec(), one.process)));
            assert_eq!(one.decrypt(&back), Ok((b"back".to_vec(), three.process)));
            assert_eq!(
                three.decrypt(&forward),
                Err(DropReason::Repeated),
                "the old window is kept, too"
            );
            let frame = one.encrypt(&three, b"new").expect("a session");
            assert_eq!(three.decrypt(&frame), Ok((b"new".to_vec(), one.process)));
        }
    }

    #[test]
    fn responder_can_initiate_renewal() {
        let [mut one, mut three] = established_pair();
        set_key_usage(&three, 0, Encryptor::BYTES_MAX / 8 * 7);
        complete_handshake(&mut three, &mut one, LATER);
        assert!(!needs_new_key(&three));
    }

    #[test]
    fn exhausted_session_encrypts_nothing() {
        for (messages, bytes) in [(Encryptor::MESSAGES_MAX, 0), (0, Encryptor::BYTES_MAX)] {
            let [one, three] = established_pair();
            set_key_usage(&one, messages, bytes);
            assert_eq!(one.encrypt(&three, b"too much").map(drop), Err(DropReason::NoSession));
        }
        let [one, three] = established_pair();
        set_key_usage(&one, Encryptor::MESSAGES_MAX - 1, 0);
        let last = one.encrypt(&three, b"the last").expect("one is left");
        assert_eq!(three.decrypt(&last), Ok((b"the last".to_vec(), one.process)));
        assert_eq!(one.encrypt(&three, b"too much").map(drop), Err(DropReason::NoSession));
    }

    #[test]
    fn insecure_envelope_decodes_or_is_malformed() {
        let decode = |bytes: &[u8]| RelayChannel::decode_insecure(BytesMut::from(bytes));
        let message =
            decode(&[FrameKind::Control.code(), Flags::FRAGMENT.code(), 5]).expect("a note");
        assert_eq!(
            (message.kind, message.flags, &message.body[..]),
            (FrameKind::Control, Flags::FRAGMENT, &[5][..])
        );
        for wrong in [&[][..], &[3], &[99, 0], &[3, 4]] {
            assert_eq!(decode(wrong).map(drop), Err(DropReason::Malformed), "{wrong:?}");
        }
    }
}
