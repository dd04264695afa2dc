//! The handshake between two members that reach each other through relays: [`RelayedHandshakes`]
//! holds those in progress with one member. Its messages travel as frames of their own; a lost one
//! is sent again.
//!
//! ```text
//!  0              8          9
//! ┌──────────────┬──────────┬─────────┐
//! │ exchange u64 │ stage u8 │ message │   stages: 1 first, 2 second, 3 third
//! └──────────────┴──────────┴─────────┘
//! ```
//! The member with the lower id begins, or the other one when its key is used up. The third message
//! is repeated until a frame arrives that the new session can decrypt.

#[cfg(test)]
pub(crate) mod tests;

use crate::dial::doubled;
use crate::peer::Process;
use crate::relayed::{PeerSessions, Session};
use crate::secure::handshake::{
    Channel, Credentials, Established, Initiator, Introduction, Responder,
};
use crate::secure::random::Random;
use crate::status::{Refusal, Refused};
use bytes::{BufMut, Bytes, BytesMut};
use holm_raft_core::NodeId;
use std::time::Duration;
use zeroize::Zeroizing;

const HEAD_BYTES: usize = 9;
/// How long to wait for the first answer; doubles at each attempt.
const PATIENCE: Duration = Duration::from_millis(100);
const PATIENCE_MAX: Duration = Duration::from_secs(4);
/// A member that begins handshakes more often is ignored: each costs this one an exchange of keys.
const BETWEEN_FIRSTS: Duration = Duration::from_millis(20);
/// How often the third message is sent before a new handshake begins.
const THIRDS_MAX: u32 = 4;

/// The handshakes in progress with one member.
#[derive(Default)]
pub(crate) struct RelayedHandshakes {
    /// Begun by this member.
    begun: Option<(u64, Initiator)>,
    /// Begun by this member and finished here, until the other end shows that it has finished too.
    finished: Option<Finished>,
    /// Begun by the other member.
    answered: Option<(u64, Responder, FirstMessage)>,
    /// Attempts since the last success.
    attempts: u32,
    /// When to try again.
    again_at: Duration,
    /// When the other member may begin again.
    first_at: Duration,
}

struct Finished {
    session: Session,
    third: Bytes,
    sent: u32,
}

/// A first message, and everything else that its answer depends on. An invalid third message uses
/// up the responder; this creates the same one again.
struct FirstMessage {
    first: Bytes,
    introduction: Introduction,
    seed: Zeroizing<[u8; 32]>,
    /// How many invalid third messages have arrived.
    refused: u32,
}

impl FirstMessage {
    fn answer(&self, credentials: &Credentials) -> Result<(Responder, Bytes), Refused> {
        let mut random = Random::new(self.seed.clone());
        Responder::accept(
            credentials,
            Channel::Relayed,
            self.introduction,
            &self.first,
            &mut random,
        )
    }
}

/// This member's side of a handshake.
pub(crate) struct LocalSide<'a> {
    pub(crate) credentials: &'a Credentials,
    pub(crate) introduction: Introduction,
    pub(crate) random: &'a mut Random,
    pub(crate) now: Duration,
}

/// The response to a handshake message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// Nothing.
    Nothing,
    /// Send this frame body back.
    Greeting(Bytes),
    /// The session is established: send a welcome in it.
    Welcome,
}

impl RelayedHandshakes {
    /// The session from this exchange, if the other end has not confirmed it yet.
    pub(crate) fn finished(&mut self, exchange: u64) -> Option<&mut Session> {
        let session = self.finished.as_mut().map(|finished| &mut finished.session);
        session.filter(|session| session.exchange == exchange)
    }

    /// Takes that session, now that the other end has confirmed it.
    pub(crate) fn take_finished(&mut self) -> Option<Session> {
        self.attempts = 0;
        self.finished.take().map(|finished| finished.session)
    }

    /// Forgets a session with another start than this.
    pub(crate) fn keep_only(&mut self, process: Process) {
        if self.finished.take_if(|finished| finished.session.process != process).is_some() {
            (self.attempts, self.again_at) = (0, Duration::ZERO);
        }
    }

    /// When the next attempt is due.
    pub(crate) fn due_at(&self) -> Duration {
        self.again_at
    }

    /// If an attempt is due: the frame body that begins or continues a handshake.
    pub(crate) fn attempt(&mut self, local: LocalSide<'_>, with: NodeId) -> Option<Bytes> {
        if local.now < self.again_at {
            return None;
        }
        self.again_at = local.now + doubled(PATIENCE, self.attempts).min(PATIENCE_MAX);
        self.attempts = self.attempts.saturating_add(1);
        if let Some(finished) = self.finished.as_mut().filter(|last| last.sent < THIRDS_MAX) {
            finished.sent += 1;
            return Some(body(finished.session.exchange, 3, &finished.third));
        }
        self.finished = None;
        let mut exchange = [0; 8];
        local.random.fill(&mut exchange);
        let exchange = u64::from_le_bytes(exchange);
        let LocalSide { credentials, introduction, random, .. } = local;
        let (initiator, first) =
            Initiator::begin(credentials, Channel::Relayed, introduction, with, random);
        self.begun = Some((exchange, initiator));
        Some(body(exchange, 1, &first))
    }
}

impl PeerSessions {
    /// Handles a handshake message from this member. `verify` verifies who is at the other end.
    pub(crate) fn receive(
        &mut self,
        local: LocalSide<'_>,
        bytes: &[u8],
        verify: impl FnOnce(&Established) -> Result<Process, Refused>,
    ) -> Result<Reply, Refused> {
        let garbage = || Refused::new(Refusal::Garbage, "a relayed handshake message is malformed");
        let (exchange, rest) = bytes.split_first_chunk().ok_or_else(garbage)?;
        let exchange = u64::from_le_bytes(*exchange);
        let is_established = self.is_from(exchange);
        let handshakes = &mut self.handshakes;
        match rest.split_first().ok_or_else(garbage)? {
            (1, _) if local.now < handshakes.first_at => Ok(Reply::Nothing),
            (1, first) => {
                let mut seed = Zeroizing::new([0; 32]);
                local.random.fill(&mut seed[..]);
                let first = Bytes::copy_from_slice(first);
                let message =
                    FirstMessage { first, introduction: local.introduction, seed, refused: 0 };
                let (responder, second) = message.answer(local.credentials)?;
                // Only now: a forged message, which costs no exchange of keys, must not block the
                // genuine one.
                handshakes.first_at = local.now + BETWEEN_FIRSTS;
                handshakes.answered = Some((exchange, responder, message));
                Ok(Reply::Greeting(body(exchange, 2, &second)))
            }
            (2, second) => {
                let begun = handshakes.begun.take_if(|(begun, _)| *begun == exchange);
                let Some((_, initiator)) = begun else { return Ok(Reply::Nothing) };
                let (third, established) = initiator.finish(second)?;
                let session = Session::new(exchange, verify(&established)?, established);
                let reply = Reply::Greeting(body(exchange, 3, &third));
                handshakes.finished = Some(Finished { session, third, sent: 1 });
                Ok(reply)
            }
            (3, _) if is_established => Ok(Reply::Welcome),
            (3, third) => {
                let answered = handshakes.answered.take_if(|(answered, ..)| *answered == exchange);
                let Some((_, responder, message)) = answered else { return Ok(Reply::Nothing) };
                let established = responder.finish(third).inspect_err(|_| {
                    handshakes.answered = answer_again(exchange, message, local.credentials);
                })?;
                self.begin(Session::new(exchange, verify(&established)?, established));
                Ok(Reply::Welcome)
            }
            _ => Err(garbage()),
        }
    }
}

/// An altered third message must not block the genuine one, which is sent again. The number of
/// attempts is limited, because each costs computing time.
fn answer_again(
    exchange: u64,
    mut message: FirstMessage,
    credentials: &Credentials,
) -> Option<(u64, Responder, FirstMessage)> {
    message.refused += 1;
    if message.refused >= THIRDS_MAX {
        return None;
    }
    let (responder, _) = message.answer(credentials).ok()?;
    Some((exchange, responder, message))
}

fn body(exchange: u64, stage: u8, message: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(HEAD_BYTES + message.len());
    out.put_u64_le(exchange);
    out.put_u8(stage);
    out.put_slice(message);
    out.freeze()
}
