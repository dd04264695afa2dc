//! The replicated state: `Replica` applies, freezes and restores the embedder's state machine
//! together with what is kept for retries and Holm's system state. A state machine restored without
//! the first would apply a retry twice.

pub(crate) mod epoch_start;

use crate::cluster::digest::digest;
use crate::cluster::status::Extension;
use crate::state::answer::{Answered, Applied, Failed, ProposalResult};
use crate::state::codec;
use crate::state::compression::{self, Compressor};
use crate::state::encoded::{Counted, Encoded};
use crate::state::envelope::{Body, Envelope, Key, Once};
use crate::state::machine::{Position, StateMachine};
use crate::state::retries::{FirstReply, Retries};
use crate::state::system;
use crate::state::system::claims::Fence;
use bytes::Bytes;
use holm_raft_core::{Index, LogTime, bug};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::any::type_name;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A state machine, and what Holm replicates beside it.
pub(crate) struct Replica<S> {
    pub(crate) state: S,
    /// With what is kept for retries.
    system: Arc<system::Shared>,
    /// Whether a reply that can't be read back was logged.
    warned: bool,
}

/// Committed bytes that this build can't read. The member stops: if it went on, its state would
/// silently differ from its peers'.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(
        "the command at index {index} can't be decoded ({why}); run the build that wrote it, or \
         fix how this one decodes it"
    )]
    Command { index: Index, why: String },
    #[error(
        "the snapshot can't be decoded ({why}); run the build that wrote it, or fix how this one \
         decodes it"
    )]
    Snapshot { why: String },
    #[error("no snapshot can be made of the state: {why}")]
    Encode { why: String },
}

/// The replicated state at some index. Its bytes:
///
/// ```text
///  0         1              9
/// ┌─────────┬──────────────┬──────────────────────────────────────────────┐
/// │ version │ length       │ retries, system state, state machine; with   │
/// │ u8 = 3  │ u64, plain   │ postcard, compressed with zstd               │
/// └─────────┴──────────────┴──────────────────────────────────────────────┘
/// ```
///
/// Version 2 had no system state. It can still be read. Version 4 is for a state that versions
/// 0.1.0 and 0.1.1 must refuse. It has the same layout, but no bytes may follow the state machine.
#[derive(Deserialize)]
pub(crate) struct Frozen<T> {
    retries: Retries,
    system: Box<system::State>,
    state: T,
    /// [`StateMachine::is_always_readable`].
    #[serde(skip)]
    is_always_readable: bool,
    #[serde(skip)]
    version: u8,
}

/// [`Frozen::encode`], whatever the state's type is. The larger the state, the longer it takes.
pub(crate) type Encode = Box<dyn FnOnce(u64) -> Result<Encoded, Unreadable> + Send>;

/// The version and the length.
const HEAD_BYTES: usize = 9;
const VERSION: u8 = 3;
const VERSION_UPGRADED: u8 = 4;
const VERSION_WITHOUT_SYSTEM: u8 = 2;

impl<T: Serialize + DeserializeOwned + Send + 'static> Frozen<T> {
    pub(crate) fn encoding(self) -> Encode {
        Box::new(|kept_max| self.encode(kept_max))
    }

    /// Its bytes; under one build, equal states have equal bytes. If there are more than
    /// `kept_max`, they are only counted, and made again when they are written.
    ///
    /// The bytes will replace the log that led to the state. So unless the state is always
    /// readable, they are kept however many they are, to check that it can be decoded from them.
    pub(crate) fn encode(self, kept_max: u64) -> Result<Encoded, Unreadable> {
        let unreadable = |why: String| Unreadable::Encode { why };
        let needs_check = !self.is_always_readable;
        let mut counted = Counted::new(if needs_check { u64::MAX } else { kept_max });
        // The length is known at the end.
        let (begin, length) = self.write(0, &mut counted).map_err(unreadable)?;
        let Some(mut bytes) = counted.kept else {
            let write = move |to: &mut dyn Write| self.write(length, to).map(drop);
            return Ok(Encoded::Later { length: counted.length, write: Box::new(write) });
        };
        bytes[1..HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
        // The check decodes another one: no more than two are in memory at a time.
        drop(self);
        if needs_check {
            let checked = compression::read(&bytes[HEAD_BYTES..], length, |plain| {
                io::copy(&mut plain.take(begin), &mut io::sink()).map_err(|it| it.to_string())?;
                codec::read::<T>(plain, length)?
                    .map_err(|error| codec::not_read_back::<T>(length - begin, &error))
            });
            checked.map_err(unreadable)?;
        }
        Ok(Encoded::Kept(bytes.into()))
    }

    /// Returns where the state machine begins and ends in the plain bytes.
    fn write(&self, length: u64, to: &mut dyn Write) -> Result<(u64, u64), String> {
        let failed = |error: io::Error| error.to_string();
        to.write_all(&[&[self.version][..], &length.to_le_bytes()].concat()).map_err(failed)?;
        let mut compressor = Compressor::new(to).map_err(failed)?;
        codec::write(&(&self.retries, &self.system), &mut compressor)?;
        let begin = compressor.written();
        codec::write(&self.state, &mut compressor)?;
        let end = compressor.written();
        compressor.finish().map_err(failed)?;
        Ok((begin, end))
    }
}

/// How many bytes a frozen state has before it is compressed.
pub(crate) fn plain_bytes(frozen: &[u8]) -> u64 {
    let length = frozen.get(1..HEAD_BYTES).and_then(|bytes| bytes.try_into().ok());
    length.map_or(0, u64::from_le_bytes)
}

impl<T: DeserializeOwned> Frozen<T> {
    fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        let unreadable = |why: String| Unreadable::Snapshot { why };
        let version = bytes.first().copied().unwrap_or(0);
        if !(VERSION_WITHOUT_SYSTEM..=VERSION_UPGRADED).contains(&version) {
            let reads = format!("{VERSION_WITHOUT_SYSTEM} to {VERSION_UPGRADED}");
            return Err(unreadable(format!("version {version}, this build reads {reads}")));
        }
        let header = bytes[1..].split_first_chunk();
        let (length, packed) = header.ok_or_else(|| unreadable("it is cut short".to_owned()))?;
        let length = u64::from_le_bytes(*length);
        let frozen = compression::read(packed, length, |plain| {
            if version == VERSION_WITHOUT_SYSTEM {
                Ok(codec::read(plain, length)?.map(|(retries, state)| Self {
                    retries,
                    system: Box::default(),
                    state,
                    is_always_readable: false,
                    version: VERSION,
                }))
            } else {
                let frozen = codec::read::<Self>(&mut *plain, length)?;
                if version == VERSION_UPGRADED && frozen.is_ok() && plain.bytes().next().is_some() {
                    return Err("it has fields of a later version".to_owned());
                }
                Ok(frozen.map(|frozen| Self { version, ..frozen }))
            }
        });
        frozen.map_err(unreadable)?.map_err(|error| unreadable(error.to_string()))
    }
}

impl<S: StateMachine> Replica<S> {
    pub(crate) fn new(state: S, system: Arc<system::Shared>) -> Self {
        Self { state, system, warned: false }
    }

    /// Whether a snapshot of the state can be read back.
    pub(crate) fn check(&self) -> Result<(), Unreadable> {
        let encoded = codec::encode(&self.state.snapshot(), Vec::new());
        let checked = encoded.and_then(|bytes| codec::check::<S::Snapshot>(&bytes));
        checked.map_err(|why| Unreadable::Encode { why })
    }

    /// The log is applied up to here.
    pub(crate) fn reached(&self, index: Index, time: LogTime) {
        self.system.set_due_outside(self.state.due());
        self.system.reached(index, time);
    }

    /// Whether such a command makes many replies expire, as the first one after a pause may.
    pub(crate) fn forgets_many(&self, once: &Once, now: LogTime) -> bool {
        match once {
            Once::Anyway | Once::Idempotent => false,
            Once::Keyed(_) => self.system.retries().keys.has_many_due(now),
            Once::InSession(_) | Once::OpensSession { .. } => {
                self.system.retries().sessions.has_many_due(now)
            }
        }
    }

    /// Forgets them in a copy: requests take the lock, perhaps on the member's thread.
    fn forget_many(&self, once: &Once, now: LogTime) {
        let mut copy = self.system.retries().clone();
        if let Once::Keyed(_) = once {
            copy.keys.expire(now)
        } else {
            copy.sessions.expire(now)
        }
        std::mem::swap(&mut *self.system.retries(), &mut copy);
    }

    /// Tells the state machine which of its commands come next.
    pub(crate) fn prefetch<'a>(&self, envelopes: impl Iterator<Item = &'a Envelope>) {
        self.state.prefetch_encoded(envelopes.filter_map(|envelope| match &envelope.body {
            Body::Command(command) | Body::Fenced(_, command) => Some(&command[..]),
            Body::System(_) => None,
        }));
    }

    /// Applies a committed command, unless it was applied before or is refused.
    pub(crate) fn apply(
        &mut self,
        envelope: &Envelope,
        index: Index,
        now: LogTime,
    ) -> Result<ProposalResult<S::Reply>, Unreadable> {
        if self.forgets_many(&envelope.once, now) {
            self.forget_many(&envelope.once, now);
        }
        let known = match &envelope.once {
            Once::Anyway | Once::Idempotent => Ok(None),
            Once::OpensSession { retention } => {
                let opened = self.system.retries().open_session(index, now, *retention);
                return Ok(opened.map(|()| Answered::Opened(index)));
            }
            Once::Keyed(key) => self.system.retries().find(key, now),
            Once::InSession(place) => self.system.retries().find_in_session(place, now),
        };
        match known {
            Ok(None) => {}
            Ok(Some(first)) => return Ok(again::<S>(&envelope.body, &first)),
            Err(refused) => return Ok(Err(refused)),
        }
        match &envelope.body {
            Body::Fenced(fence, _) if !self.is_valid(fence, now) => Ok(Err(Failed::Fenced)),
            Body::Command(command) | Body::Fenced(_, command) if S::is_extension(command) => {
                self.state.advance(Position::of(index, now));
                let reply = self.state.apply_extension(command, index);
                let reply = reply.map_err(|why| Unreadable::Command { index, why })?;
                self.publish_extension();
                self.remember(&envelope.once, now, index, &reply);
                Ok(Ok(Answered::Extension(Applied { reply, index })))
            }
            Body::Command(command) | Body::Fenced(_, command) => {
                self.state.advance(Position::of(index, now));
                let reply = self.state.apply_encoded(command).map_err(|error| {
                    let why = format!("{error}, as {}", type_name::<S::Command>());
                    Unreadable::Command { index, why }
                })?;
                self.remember(&envelope.once, now, index, &reply);
                Ok(Ok(Answered::Applied(Applied { reply, index })))
            }
            Body::System(command) => {
                let command = system::Command::decode(command)
                    .map_err(|why| Unreadable::Command { index, why })?;
                if command == system::Command::Mark {
                    self.state.advance(Position::of(index, now));
                }
                let reply = self.system.apply(command, index, now);
                self.remember(&envelope.once, now, index, &reply);
                Ok(Ok(Answered::System(Applied { reply, index })))
            }
        }
    }

    fn publish_extension(&self) {
        self.system.extension.fetch_max(self.state.required_extension(), Ordering::Relaxed);
    }

    fn is_valid(&self, fence: &Fence, now: LogTime) -> bool {
        bug!(FenceLetsAll => return true);
        self.system.look(|state, _| state.claims.is_valid(&fence.key, fence.token, now))
    }

    fn remember<R: Serialize + DeserializeOwned>(
        &mut self,
        once: &Once,
        now: LogTime,
        index: Index,
        reply: &R,
    ) {
        match once {
            Once::Keyed(key) => {
                let reply = self.encode_reply(index, reply);
                self.system.retries().remember(key, now, reply, index);
            }
            Once::InSession(place) => {
                bug!(SessionWithoutReplies => return);
                let reply = self.encode_reply(index, reply);
                self.system.retries().remember_in_session(place, reply, index);
            }
            Once::Anyway | Once::Idempotent | Once::OpensSession { .. } => {}
        }
    }

    /// A reply as it is kept for retries. One that can't be read back is logged, and the member
    /// goes on: the command is applied, and its caller gets the reply itself.
    fn encode_reply<R: Serialize + DeserializeOwned>(
        &mut self,
        index: Index,
        reply: &R,
    ) -> Vec<u8> {
        let encoded = codec::encode(reply, Vec::new());
        let checked = encoded.as_ref().map_err(Clone::clone).and_then(|it| codec::check::<R>(it));
        if let Err(why) = checked
            && !std::mem::replace(&mut self.warned, true)
        {
            tracing::error!(%index, why, "a retry won't get this reply");
        }
        encoded.unwrap_or_default()
    }

    /// The replicated state as it is now.
    pub(crate) fn freeze(&self) -> Frozen<S::Snapshot> {
        let retries = self.system.retries().clone();
        let (system, state) = (Box::new(self.system.freeze()), self.state.snapshot());
        let is_upgraded = self.state.required_extension() > Extension::Couriers as u8;
        let version = if is_upgraded { VERSION_UPGRADED } else { VERSION };
        Frozen { retries, system, state, is_always_readable: S::is_always_readable(), version }
    }

    /// The same for a backup.
    pub(crate) fn copy(&self) -> Frozen<S::Snapshot> {
        let mut frozen = self.freeze();
        bug!(BackupWithoutRetries => frozen.retries.keys = Default::default());
        frozen
    }

    /// Becomes what was frozen after the entry with this index and log time.
    pub(crate) fn restore(
        &mut self,
        bytes: &[u8],
        index: Index,
        time: LogTime,
    ) -> Result<(), Unreadable> {
        if bytes.first() == Some(&epoch_start::VERSION) {
            return self.start_epoch(bytes, index, time);
        }
        let mut frozen = Frozen::<S::Snapshot>::decode(bytes)?;
        let mut retries = self.system.retries();
        bug!(SnapshotWithoutRetries => frozen.retries.keys = retries.keys.clone());
        bug!(SnapshotWithoutSessions => frozen.retries.sessions = retries.sessions.clone());
        bug!(SnapshotWithoutOwn => frozen.system = Box::default());
        let before = std::mem::replace(&mut *retries, frozen.retries);
        // Others wait for the lock.
        drop(retries);
        drop(before);
        self.state = S::restore(frozen.state);
        self.publish_extension();
        self.system.set_due_outside(self.state.due());
        self.system.restore(*frozen.system, index, time);
        Ok(())
    }
}

/// Answers a retry with the first reply.
fn again<S: StateMachine>(body: &Body, first: &FirstReply) -> ProposalResult<S::Reply> {
    let index = Index(first.index);
    let answered = match body {
        Body::Command(command) | Body::Fenced(_, command) if S::is_extension(command) => {
            postcard::from_bytes(&first.reply)
                .map(|reply| Answered::Extension(Applied { reply, index }))
        }
        Body::Command(_) | Body::Fenced(..) => postcard::from_bytes(&first.reply)
            .map(|reply| Answered::Applied(Applied { reply, index })),
        Body::System(_) => postcard::from_bytes(&first.reply)
            .map(|reply| Answered::System(Applied { reply, index })),
    };
    // The state is right all the same: only this caller misses something.
    answered.map_err(|_| Failed::ReplyLost)
}

/// A key for a command. The command's fingerprint keeps it from being used for another one.
pub(crate) fn key(bytes: Bytes, command: &[u8], retention: u64) -> Key {
    Key { bytes, fingerprint: digest(command), retention }
}

/// A key for a system command. Its fingerprint differs from that of a state machine's command with
/// the same bytes, whose reply has another type.
pub(crate) fn system_key(bytes: Bytes, command: &[u8], retention: u64) -> Key {
    key(bytes, &[b"holm own ", command].concat(), retention)
}

#[cfg(test)]
mod tests;
