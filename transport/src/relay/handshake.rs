//! The Noise handshake between two members that communicate through relays. [`RelayHandshakes`]
//! holds the handshakes in progress with one peer. Each handshake message travels in its own frame
//! and may be lost, so the initiator retries with exponential backoff.
//!
//! ```text
//!  0              8          9
//! ┌──────────────┬──────────┬─────────┐
//! │ exchange u64 │ stage u8 │ message │   stages: 1 first, 2 second, 3 third
//! └──────────────┴──────────┴─────────┘
//! ```
//! `exchange` is a random id of the handshake. The member with the lower id initiates the first
//! handshake. Either member initiates a later one when its key is nearly exhausted or the peer has
//! gone silent. The initiator retransmits the third message until it receives a frame that the new
//! session decrypts.

use crate::link::dial::exponential_delay;
use crate::peer::ProcessId;
use crate::relay::session::{PeerSessions, Session};
use crate::secure::handshake::{
    Channel, Credentials, Established, Initiator, Introduction, Responder,
};
use crate::secure::primitives::SecureRng;
use crate::status::{HandshakeError, RefusalReason};
use bytes::{BufMut, Bytes, BytesMut};
use holm_raft_core::{NodeId, bug};
use std::collections::VecDeque;
use std::time::Duration;
use zeroize::Zeroizing;

const HEADER_BYTES: usize = 9;
// The values of the field `stage`, which says which of the three Noise messages follows.
const STAGE_FIRST: u8 = 1;
const STAGE_SECOND: u8 = 2;
const STAGE_THIRD: u8 = 3;

/// The delay before the first retry. The delay doubles with each attempt.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(4);
/// The limit on the delay on a route whose round-trip time is too long for `RETRY_DELAY_MAX`.
const SLOW_RETRY_DELAY_MAX: Duration = Duration::from_secs(16);
/// The number of first messages whose responses are still timed.
const TIMED_MESSAGES_MAX: usize = 8;
/// The number of a peer's handshakes that may await their third message.
const RESPONDERS_MAX: usize = 4;
/// The minimum interval between two handshakes that one peer starts. A first handshake message that
/// arrives sooner is ignored, because each one costs the responder a key exchange.
const FIRST_MESSAGE_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The maximum number of times that the initiator sends the third message before it starts a new
/// handshake. Also the number of invalid third messages after which the responder abandons a
/// handshake.
const THIRD_MESSAGE_ATTEMPTS_MAX: u32 = 4;

/// The relay handshakes in progress with one peer.
#[derive(Default)]
pub(crate) struct RelayHandshakes {
    /// The handshake that this member initiated, with its exchange id, while it waits for the
    /// second message.
    initiated: Option<(u64, Initiator)>,
    /// The session from a handshake that this member initiated and completed, until the peer
    /// confirms that it has completed the handshake too.
    unconfirmed: Option<UnconfirmedSession>,
    /// The latest handshakes that the peer initiated, while this member waits for a third message.
    /// After reordering, the peer's current one is not the last.
    responding: VecDeque<IncomingHandshake>,
    /// The number of attempts since the last successful handshake.
    attempts: u32,
    /// The time at which the next attempt is due.
    retry_at: Duration,
    /// The earliest time at which another first message from the peer is processed.
    next_first_message_at: Duration,
    /// The exchange ids of the latest first messages that this member sent, with their times.
    timed: VecDeque<(u64, Duration)>,
    /// The time that the latest response took, even if it came too late for its handshake.
    round_trip: Option<Duration>,
}

/// A handshake that the peer initiated, and that waits for its third message.
struct IncomingHandshake {
    exchange: u64,
    responder: Responder,
    first_message: FirstMessage,
}

/// A session that the peer has not confirmed yet, with the third handshake message for
/// retransmission.
struct UnconfirmedSession {
    session: Session,
    third: Bytes,
    send_count: u32,
}

/// A received first handshake message, with the other inputs from which the `Responder` was
/// created. Processing the third message consumes the `Responder` even if that message is invalid.
/// These inputs can then recreate an identical `Responder`, which waits for the genuine third
/// message.
struct FirstMessage {
    first: Bytes,
    introduction: Introduction,
    seed: Zeroizing<[u8; 32]>,
    received_at: Duration,
    /// The number of invalid third messages received so far.
    invalid_count: u32,
}

impl FirstMessage {
    /// Creates the responder for this first message, and returns it with the second message. The
    /// result is the same on every call.
    fn respond(&self, credentials: &Credentials) -> Result<(Responder, Bytes), HandshakeError> {
        let mut random = SecureRng::new(self.seed.clone());
        Responder::accept(
            credentials,
            Channel::Relayed,
            self.introduction,
            &self.first,
            &mut random,
        )
    }
}

/// This member's inputs to a handshake step.
pub(crate) struct LocalSide<'a> {
    pub(crate) credentials: &'a Credentials,
    pub(crate) introduction: Introduction,
    pub(crate) random: &'a mut SecureRng,
    pub(crate) now: Duration,
}

/// The action that a received handshake message requires.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// Send nothing.
    Nothing,
    /// Send this body back in a handshake frame.
    Handshake(Bytes),
    /// The session is established: confirm it with a welcome frame that the session encrypts.
    Welcome,
}

impl RelayHandshakes {
    /// Returns the session that the handshake `exchange` created, if the peer has not confirmed it
    /// yet.
    pub(crate) fn unconfirmed_session(&mut self, exchange: u64) -> Option<&mut Session> {
        let session = self.unconfirmed.as_mut().map(|unconfirmed| &mut unconfirmed.session);
        session.filter(|session| session.exchange == exchange)
    }

    /// Removes and returns the unconfirmed session, once the peer has confirmed it, and resets the
    /// retry count.
    pub(crate) fn take_confirmed(&mut self) -> Option<Session> {
        self.attempts = 0;
        self.unconfirmed.take().map(|unconfirmed| unconfirmed.session)
    }

    /// Drops the session that awaits the peer's confirmation, if that session dates from before the
    /// peer's restart. `process` identifies the peer's current run. After a drop, a new handshake
    /// may start at once.
    pub(crate) fn drop_stale(&mut self, process: ProcessId) {
        if self.unconfirmed.take_if(|unconfirmed| unconfirmed.session.process != process).is_some()
        {
            self.attempts = 0;
            self.retry_at = Duration::ZERO;
        }
    }

    /// Returns the round-trip time of the latest handshake.
    pub(crate) const fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// Returns the time for which a response is awaited at least: two round trips.
    fn response_timeout(&self) -> Duration {
        (self.round_trip.unwrap_or_default() * 2).min(SLOW_RETRY_DELAY_MAX)
    }

    /// Measures the round-trip time from the second message of the handshake `exchange`, and
    /// postpones the next attempt, so that it does not supersede a handshake in progress.
    fn time_response(&mut self, exchange: u64, now: Duration) {
        let index = self.timed.iter().position(|(timed, _)| *timed == exchange);
        let Some((_, sent_at)) = index.and_then(|index| self.timed.remove(index)) else { return };

        self.round_trip = Some(now.saturating_sub(sent_at));
        self.retry_at = self.retry_at.max(now + self.response_timeout());
    }

    /// Schedules the retransmission of the third (last) Noise message, while the peer has not
    /// confirmed it. The backoff restarts at its minimum: a peer that has refused this member's key
    /// ignores the retransmissions, so they must not delay the next handshake for long.
    fn schedule_retransmission(&mut self, now: Duration) {
        if let Some(unconfirmed) = &self.unconfirmed
            && unconfirmed.send_count < THIRD_MESSAGE_ATTEMPTS_MAX
        {
            let retransmissions = unconfirmed.send_count - 1;
            let delay =
                exponential_delay(RETRY_DELAY_MIN, retransmissions).max(self.response_timeout());
            self.retry_at = self.retry_at.min(now + delay);
        }
    }

    /// Returns the time at which the next attempt is due.
    pub(crate) fn due_at(&self) -> Duration {
        self.retry_at
    }

    /// Returns the handshake message to send to `peer` through relays, if an attempt is due, and
    /// schedules the next attempt with exponential backoff.
    ///
    /// The Noise handshake has three messages. If this member has sent message 3 but the peer has
    /// not confirmed the session, message 3 is retransmitted a limited number of times. Otherwise a
    /// new handshake starts with message 1 and a random id (`exchange`).
    pub(crate) fn next_attempt(&mut self, local: LocalSide<'_>, peer: NodeId) -> Option<Bytes> {
        if local.now < self.retry_at {
            return None;
        }

        let doubled = exponential_delay(RETRY_DELAY_MIN, self.attempts);
        let mut delay = doubled.min(RETRY_DELAY_MAX);
        bug!(RelayBackoffUnbounded => delay = doubled);
        self.retry_at = local.now + delay.max(self.response_timeout());
        self.attempts = self.attempts.saturating_add(1);

        if let Some(unconfirmed) = &mut self.unconfirmed
            && unconfirmed.send_count < THIRD_MESSAGE_ATTEMPTS_MAX
        {
            unconfirmed.send_count += 1;
            let body = encode_body(unconfirmed.session.exchange, STAGE_THIRD, &unconfirmed.third);
            self.schedule_retransmission(local.now);
            return Some(body);
        }

        self.unconfirmed = None;
        Some(self.initiate(local, peer))
    }

    /// Starts a handshake with `peer` under a new random id (`exchange`), and returns the frame
    /// body with its first message.
    fn initiate(&mut self, local: LocalSide<'_>, peer: NodeId) -> Bytes {
        let mut exchange = [0; 8];
        local.random.fill(&mut exchange);
        let exchange = u64::from_le_bytes(exchange);

        // The response gives the round-trip time, even if it comes too late for its handshake.
        if self.timed.len() == TIMED_MESSAGES_MAX {
            self.timed.pop_front();
        }
        self.timed.push_back((exchange, local.now));

        let LocalSide { credentials, introduction, random, .. } = local;
        let (initiator, first) =
            Initiator::begin(credentials, Channel::Relayed, introduction, peer, random);
        self.initiated = Some((exchange, initiator));
        encode_body(exchange, STAGE_FIRST, &first)
    }

    /// Responds to the `first` Noise message of the peer's handshake with the id `exchange`.
    fn receive_first(
        &mut self,
        local: LocalSide<'_>,
        exchange: u64,
        first: &[u8],
    ) -> Result<Reply, HandshakeError> {
        // Each first message costs a key exchange, so ignore those that arrive too often.
        let is_duplicate = self.responding.iter().any(|incoming| incoming.exchange == exchange);
        if local.now < self.next_first_message_at || is_duplicate {
            return Ok(Reply::Nothing);
        }

        // Keep the inputs, so that the responder can be recreated after an invalid third message.
        let mut seed = Zeroizing::new([0; 32]);
        local.random.fill(&mut seed[..]);
        let first_message = FirstMessage {
            first: Bytes::copy_from_slice(first),
            introduction: local.introduction,
            seed,
            received_at: local.now,
            invalid_count: 0,
        };
        let (responder, second) = first_message.respond(local.credentials)?;

        // Rate-limit only after the message is authenticated. A forged message costs no key
        // exchange, and must not block the genuine one.
        self.next_first_message_at = local.now + FIRST_MESSAGE_INTERVAL_MIN;

        if self.responding.len() == RESPONDERS_MAX {
            self.responding.pop_front();
        }
        self.responding.push_back(IncomingHandshake { exchange, responder, first_message });
        Ok(Reply::Handshake(encode_body(exchange, STAGE_SECOND, &second)))
    }

    /// Responds to the `second` Noise message of this member's handshake with the id `exchange`,
    /// unless a later handshake has superseded that one. `verify` checks the peer's key.
    fn receive_second(
        &mut self,
        local: LocalSide<'_>,
        exchange: u64,
        second: &[u8],
        verify: impl FnOnce(&Established) -> Result<ProcessId, HandshakeError>,
    ) -> Result<Reply, HandshakeError> {
        self.time_response(exchange, local.now);
        let pending = self.initiated.take_if(|(pending, _)| *pending == exchange);
        let Some((_, initiator)) = pending else { return Ok(Reply::Nothing) };

        let (third, established) = initiator.finish(second)?;
        let session = Session::new(exchange, verify(&established)?, established);
        let reply = Reply::Handshake(encode_body(exchange, STAGE_THIRD, &third));

        // The third message may be lost, so the session is unused until the peer confirms it.
        self.unconfirmed = Some(UnconfirmedSession { session, third, send_count: 1 });
        self.schedule_retransmission(local.now);
        Ok(reply)
    }
}

impl PeerSessions {
    /// Processes a relay handshake message from the peer, and returns the reply to send. `bytes`
    /// holds the handshake's random id (`exchange`), the message number (1 to 3) and the Noise
    /// message. Once the peer has proved its key, `verify` checks that the key belongs to the
    /// expected member. Messages of unknown or superseded handshakes are ignored.
    pub(crate) fn receive_handshake(
        &mut self,
        local: LocalSide<'_>,
        bytes: &[u8],
        verify: impl FnOnce(&Established) -> Result<ProcessId, HandshakeError>,
    ) -> Result<Reply, HandshakeError> {
        let malformed = || {
            HandshakeError::new(RefusalReason::Garbage, "a relayed handshake message is malformed")
        };
        let (exchange, rest) = bytes.split_first_chunk().ok_or_else(malformed)?;
        let exchange = u64::from_le_bytes(*exchange);
        let (stage, message) = rest.split_first().ok_or_else(malformed)?;

        match *stage {
            STAGE_FIRST => self.handshakes.receive_first(local, exchange, message),
            STAGE_SECOND => self.handshakes.receive_second(local, exchange, message, verify),
            STAGE_THIRD => self.receive_third(local, exchange, message, verify),
            _ => Err(malformed()),
        }
    }

    /// Completes the peer's handshake with the id `exchange` with its `third` Noise message, and
    /// activates the new session. `verify` checks the peer's key.
    fn receive_third(
        &mut self,
        local: LocalSide<'_>,
        exchange: u64,
        third: &[u8],
        verify: impl FnOnce(&Established) -> Result<ProcessId, HandshakeError>,
    ) -> Result<Reply, HandshakeError> {
        // A retransmitted message: repeat the confirmation of the session.
        if self.is_current_exchange(exchange) {
            return Ok(Reply::Welcome);
        }

        let responding = &mut self.handshakes.responding;
        let position = responding.iter().position(|incoming| incoming.exchange == exchange);
        let Some(incoming) = position.and_then(|index| responding.remove(index)) else {
            return Ok(Reply::Nothing);
        };
        let IncomingHandshake { responder, first_message, .. } = incoming;
        let received_at = first_message.received_at;

        let established = match responder.finish(third) {
            Ok(established) => established,
            Err(error) => {
                // The genuine third message may still follow.
                if let Some(incoming) =
                    recreate_responder(exchange, first_message, local.credentials)
                {
                    responding.push_back(incoming);
                }
                return Err(error);
            }
        };

        // A late third message of an earlier handshake must not replace this session.
        responding.retain(|other| other.first_message.received_at > received_at);

        self.handshakes.round_trip = Some(local.now.saturating_sub(received_at));
        self.activate(Session::new(exchange, verify(&established)?, established));
        Ok(Reply::Welcome)
    }
}

/// Recreates the responder after an invalid third message, so that a tampered message cannot block
/// the retransmitted genuine one. Returns `None` after `THIRD_MESSAGE_ATTEMPTS_MAX` invalid
/// messages, because each retry costs a key exchange.
fn recreate_responder(
    exchange: u64,
    mut message: FirstMessage,
    credentials: &Credentials,
) -> Option<IncomingHandshake> {
    message.invalid_count += 1;
    if message.invalid_count >= THIRD_MESSAGE_ATTEMPTS_MAX {
        return None;
    }

    let (responder, _) = message.respond(credentials).ok()?;
    Some(IncomingHandshake { exchange, responder, first_message: message })
}

/// Encodes the frame body for message number `stage` (1 to 3) of the handshake with id `exchange`.
fn encode_body(exchange: u64, stage: u8, message: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + message.len());
    out.put_u64_le(exchange);
    out.put_u8(stage);
    out.put_slice(message);
    out.freeze()
}

#[cfg(test)]
pub(crate) mod tests;
