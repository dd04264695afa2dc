//! `Replica`: the complete replicated state of one member. A replica applies commands to the
//! application's state machine, and snapshots and restores the state machine together with the
//! retry cache and Holm's system state. Restoring the state machine without the retry cache would
//! apply a retried command twice.

pub(crate) mod epoch_start;
mod error;
pub(crate) mod frozen;
#[cfg(test)]
mod tests;

pub(crate) use error::ReplicaError;

use crate::cluster::digest::digest;
use crate::state::envelope::{Body, Dedup, Envelope, IdempotencyKey};
use crate::state::machine::{Position, StateMachine};
use crate::state::reply::{Applied, ProposalOutput, ProposalResult, RequestError};
use crate::state::retries::CachedReply;
use crate::state::system::claims::Fence;
use crate::state::{codec, system};
use bytes::Bytes;
use holm_raft_core::{Index, LogTime, bug};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A state machine, together with the state that Holm replicates beside it.
pub(crate) struct Replica<S> {
    pub(crate) state: S,
    /// Holm's system state and the retry cache.
    system: Arc<system::SharedState>,
    /// Whether the error about an undecodable reply has already been logged.
    has_logged_reply_error: bool,
}

impl<S: StateMachine> Replica<S> {
    pub(crate) fn new(state: S, system: Arc<system::SharedState>) -> Self {
        Self { state, system, has_logged_reply_error: false }
    }

    /// Checks that a snapshot of the state machine can be encoded and decoded again.
    pub(crate) fn check(&self) -> Result<(), ReplicaError> {
        if S::is_always_readable() { Ok(()) } else { self.freeze().encode(0).map(drop) }
    }

    /// Publishes the applied index, its log time, and the state machine's next expiry time.
    pub(crate) fn publish_applied(&self, index: Index, time: LogTime) {
        self.system.set_app_expiry(self.state.due());
        self.system.set_applied(index, time);
    }

    /// Publishes the size of the built-in store.
    pub(crate) fn publish_size(&self) {
        self.system.capacity.set_size((S::HOLM_HOOKS.size)(&self.state));
    }

    /// Returns whether applying a command would first remove many expired entries from the retry
    /// cache, which is slow and may happen after an idle period. `dedup`, the command's way of
    /// detecting retries, selects the affected part of the cache.
    pub(crate) fn expires_many_replies(&self, dedup: &Dedup, now: LogTime) -> bool {
        match dedup {
            Dedup::None | Dedup::Idempotent => false,
            Dedup::Keyed(_) => self.system.retries().keys.has_many_expired(now),
            Dedup::InSession(_) | Dedup::OpensSession { .. } => {
                self.system.retries().sessions.has_many_expired(now)
            }
        }
    }

    /// Removes the expired idempotency keys or sessions from the retry cache. The work is done on a
    /// copy, because incoming requests also take the cache's lock, possibly on the driver's thread.
    fn expire_replies(&self, dedup: &Dedup, now: LogTime) {
        let mut copy = self.system.retries().clone();
        if let Dedup::Keyed(_) = dedup {
            copy.keys.expire(now)
        } else {
            copy.sessions.expire(now)
        }
        std::mem::swap(&mut *self.system.retries(), &mut copy);
    }

    /// Returns whether the state machine expects this command to be slow.
    pub(crate) fn is_slow(envelope: &Envelope) -> bool {
        match &envelope.body {
            Body::Command(command) | Body::Fenced(_, command) => (S::HOLM_HOOKS.is_slow)(command),
            Body::System(_) => false,
        }
    }

    /// Returns whether the closures of reads and watches need a blocking thread.
    pub(crate) fn reads_may_block(&self) -> bool {
        let applied = self.system.with_state(|_, applied| applied);
        self.state.may_block(Position::of(applied.index, applied.time))
    }

    /// Lets the state machine prefetch the memory for its upcoming commands.
    pub(crate) fn prefetch<'a>(&self, envelopes: impl Iterator<Item = &'a Envelope>) {
        let mut commands = envelopes.filter_map(|envelope| match &envelope.body {
            Body::Command(command) | Body::Fenced(_, command) => Some(&command[..]),
            Body::System(_) => None,
        });
        (S::HOLM_HOOKS.prefetch_encoded)(&self.state, &mut commands);
    }

    /// Applies a committed command and caches the reply for retries. A retry gets the cached reply
    /// instead. A fenced command is rejected if the claim (a lease on a key) that it depends on is
    /// no longer valid. The outer error means that the command cannot be decoded, which stops the
    /// member.
    pub(crate) fn apply(
        &mut self,
        envelope: &Envelope,
        index: Index,
        now: LogTime,
    ) -> Result<ProposalResult<S::Reply>, ReplicaError> {
        // The cache lookups below remove expired entries under a lock. Remove a large backlog
        // first, without holding that lock.
        if self.expires_many_replies(&envelope.dedup, now) {
            self.expire_replies(&envelope.dedup, now);
        }
        let cached = match &envelope.dedup {
            Dedup::None | Dedup::Idempotent => Ok(None),
            Dedup::OpensSession { retention } => {
                let opened = self.system.retries().open_session(index, now, *retention);
                return Ok(opened.map(|()| ProposalOutput::Opened(index)));
            }
            Dedup::Keyed(key) => self.system.retries().find(key, now),
            Dedup::InSession(position) => self.system.retries().find_in_session(position, now),
        };
        match cached {
            Ok(None) => {}
            Ok(Some(first)) => return Ok(replay_reply::<S>(&envelope.body, &first)),
            Err(error) => return Ok(Err(error)),
        }
        // An extension is a command of the built-in store that is outside its `Command` enum.
        let is_extension = S::HOLM_HOOKS.is_extension;
        match &envelope.body {
            Body::Fenced(fence, _) if !self.is_fence_valid(fence, now) => {
                Ok(Err(RequestError::Fenced))
            }
            Body::Command(command) | Body::Fenced(_, command) if is_extension(command) => {
                // `advance` tells the state machine the entry's index and log time, so that it can
                // expire data.
                self.state.advance(Position::of(index, now));
                let reply = (S::HOLM_HOOKS.apply_extension)(&mut self.state, command, index);
                let reply = reply.map_err(|reason| ReplicaError::Command { index, reason })?;
                self.publish_extension();
                self.log_event(index);
                self.cache_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::Extension(Applied { reply, index })))
            }
            Body::Command(command) | Body::Fenced(_, command) => {
                self.state.advance(Position::of(index, now));
                let reply = (S::HOLM_HOOKS.apply_encoded)(&mut self.state, command);
                let reply = reply.map_err(|error| {
                    let reason = format!("{error}, as {}", type_name::<S::Command>());
                    ReplicaError::Command { index, reason }
                })?;
                self.cache_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::Applied(Applied { reply, index })))
            }
            Body::System(command) => {
                let command = system::Command::decode(command)
                    .map_err(|reason| ReplicaError::Command { index, reason })?;
                // A clock entry exists only to advance log time, so the state machine must see it
                // too.
                if command == system::Command::AdvanceClock {
                    self.state.advance(Position::of(index, now));
                }
                let reply = self.system.apply(command, index, now);
                self.cache_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::System(Applied { reply, index })))
            }
        }
    }

    fn required_extension(&self) -> u8 {
        (S::HOLM_HOOKS.required_extension)(&self.state)
    }

    /// Shares with the member's other tasks the newest extension (level of store features) that the
    /// state has used, and that every member must therefore support.
    fn publish_extension(&self) {
        self.system.extension.fetch_max(self.required_extension(), Ordering::Relaxed);
    }

    /// Logs the effect of the extension at `index`, unless the member may have logged the effect
    /// before its restart.
    fn log_event(&mut self, index: Index) {
        let event = (S::HOLM_HOOKS.take_event)(&mut self.state);
        if let Some(event) = event.filter(|_| !self.system.may_have_applied(index)) {
            tracing::info!("{event}");
        }
    }

    fn is_fence_valid(&self, fence: &Fence, now: LogTime) -> bool {
        bug!(FenceLetsAll => return true);
        self.system.with_state(|state, _| state.claims.is_valid(&fence.key, fence.token, now))
    }

    /// Caches `reply` under the command's idempotency key or session position, if the command has
    /// one.
    fn cache_reply<R: Serialize + DeserializeOwned>(
        &mut self,
        dedup: &Dedup,
        now: LogTime,
        index: Index,
        reply: &R,
    ) {
        match dedup {
            Dedup::Keyed(key) => {
                let reply = self.encode_reply(index, reply);
                self.system.retries().insert(key, now, reply, index);
            }
            Dedup::InSession(position) => {
                // Mutation testing only: caches no replies for sessions.
                bug!(SessionWithoutReplies => return);
                let reply = self.encode_reply(index, reply);
                self.system.retries().insert_in_session(position, reply, index);
            }
            Dedup::None | Dedup::Idempotent | Dedup::OpensSession { .. } => {}
        }
    }

    /// Encodes a reply for the retry cache. If the reply cannot be decoded again, an error is
    /// logged once and the member continues: the command is applied, and the original caller still
    /// gets the reply.
    fn encode_reply<R: Serialize + DeserializeOwned>(
        &mut self,
        index: Index,
        reply: &R,
    ) -> Vec<u8> {
        let encoded = codec::encode(reply, Vec::new());
        let checked =
            encoded.as_ref().map_err(Clone::clone).and_then(|bytes| codec::check::<R>(bytes));
        if let Err(reason) = checked
            && !std::mem::replace(&mut self.has_logged_reply_error, true)
        {
            tracing::error!(%index, "a reply cannot be cached for retries: {reason}");
        }
        encoded.unwrap_or_default()
    }
}

/// Builds the result for a retried command from the cached reply of its first execution.
fn replay_reply<S: StateMachine>(body: &Body, first: &CachedReply) -> ProposalResult<S::Reply> {
    let index = Index(first.index);
    // An extension is a command of the built-in store that is outside its `Command` enum.
    let is_extension = S::HOLM_HOOKS.is_extension;
    let output = match body {
        Body::Command(command) | Body::Fenced(_, command) if is_extension(command) => {
            postcard::from_bytes(&first.reply)
                .map(|reply| ProposalOutput::Extension(Applied { reply, index }))
        }
        Body::Command(_) | Body::Fenced(..) => postcard::from_bytes(&first.reply)
            .map(|reply| ProposalOutput::Applied(Applied { reply, index })),
        Body::System(_) => postcard::from_bytes(&first.reply)
            .map(|reply| ProposalOutput::System(Applied { reply, index })),
    };
    // An undecodable reply affects only this caller. The replicated state is still correct.
    output.map_err(|_| RequestError::ReplyLost)
}

/// Builds the idempotency key for a command. The command's fingerprint prevents reuse of the key
/// for a different command.
pub(crate) fn idempotency_key(bytes: Bytes, command: &[u8], retention: u64) -> IdempotencyKey {
    IdempotencyKey { bytes, fingerprint: digest(command), retention }
}

/// Builds the idempotency key for a system command, which Holm applies itself. A prefix makes the
/// fingerprint differ from that of a state machine command with the same bytes, because the two
/// cached replies have different types.
pub(crate) fn system_idempotency_key(
    bytes: Bytes,
    command: &[u8],
    retention: u64,
) -> IdempotencyKey {
    idempotency_key(bytes, &[b"holm own ", command].concat(), retention)
}
