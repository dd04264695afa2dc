//! `Replica`: the complete replicated state of one member. A replica applies commands to the
//! application's state machine, and snapshots and restores the state machine together with the
//! retry cache and Holm's system state. Restoring the state machine without the retry cache would
//! apply a retried command twice.

pub(crate) mod epoch_start;

use crate::cluster::digest::digest;
use crate::cluster::status::Extension;
use crate::state::compression::{self, Compressor};
use crate::state::envelope::{Body, Dedup, Envelope, IdempotencyKey};
use crate::state::machine::{Position, StateMachine};
use crate::state::reply::{Applied, ProposalOutput, ProposalResult, RequestError};
use crate::state::retries::{CachedReply, RetryCache};
use crate::state::system::claims::Fence;
use crate::state::{codec, system};
use bytes::Bytes;
use holm_raft_core::{Index, LogTime, bug};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::any::type_name;
use std::io::{self, ErrorKind, Read, Write};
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

/// A committed command or snapshot that this build cannot decode or encode. The error stops the
/// member, because continuing would make its state silently diverge from its peers.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error(
        "the command at index {index} can't be decoded ({reason}); run the build that wrote it, or \
         fix how this one decodes it"
    )]
    Command { index: Index, reason: String },
    #[error(
        "the snapshot can't be decoded ({reason}); run the build that wrote it, or fix how this one \
         decodes it"
    )]
    Snapshot { reason: String },
    #[error("cannot create a snapshot of the state: {reason}")]
    Encode { reason: String },
}

/// A frozen copy of the replicated state at some index. The encoding is:
///
/// ```text
///  0         1              9
/// ┌─────────┬──────────────┬──────────────────────────────────────────────┐
/// │ version │ length       │ retries, system state, state machine; with   │
/// │ u8 = 3  │ u64, plain   │ postcard, compressed with zstd               │
/// └─────────┴──────────────┴──────────────────────────────────────────────┘
/// ```
///
/// Format version 2 had no system state and can still be read. Version 4 is written for a state
/// that uses features which Holm 0.1.0 and 0.1.1 lack, so that those releases reject it. Version 4
/// has the same layout as version 3, but allows no bytes after the state machine.
#[derive(Deserialize)]
pub(crate) struct Frozen<T> {
    retries: RetryCache,
    system: Box<system::State>,
    state: T,
    /// [`StateMachine::is_always_readable`].
    #[serde(skip)]
    is_always_readable: bool,
    #[serde(skip)]
    version: u8,
}

/// A type-erased call of [`Frozen::encode`]. The running time grows with the size of the state.
pub(crate) type EncodeFn = Box<dyn FnOnce(u64) -> Result<Encoded, CodecError> + Send>;

/// The size of the header: the version and the uncompressed length.
const HEADER_BYTES: usize = 9;
const VERSION: u8 = 3;
const VERSION_UPGRADED: u8 = 4;
const VERSION_WITHOUT_SYSTEM: u8 = 2;
/// The least scratch space with which a snapshot of the built-in store is decoded, in bytes.
const SCRATCH_BYTES_MIN: u64 = 16 << 20;

impl<T: Serialize + DeserializeOwned + Send + 'static> Frozen<T> {
    pub(crate) fn into_encoder(self) -> EncodeFn {
        Box::new(|buffer_bytes_max| self.encode(buffer_bytes_max))
    }

    /// Serializes and compresses the state. Within one build, equal states produce equal bytes. If
    /// the result exceeds `buffer_bytes_max`, the bytes are only counted here and are generated
    /// again when they are written.
    ///
    /// The snapshot will replace the log that produced the state. So unless the state machine
    /// declares its snapshots always readable, the bytes are buffered regardless of their size and
    /// decoded as a check.
    pub(crate) fn encode(self, buffer_bytes_max: u64) -> Result<Encoded, CodecError> {
        let to_error = |reason: String| CodecError::Encode { reason };
        let needs_check = !self.is_always_readable;
        let mut counter =
            CountingWriter::new(if needs_check { u64::MAX } else { buffer_bytes_max });
        // Write 0 as the uncompressed length, which is known only at the end.
        let (state_start, length) = self.write(0, &mut counter).map_err(to_error)?;
        // The counter has discarded its buffer if the size limit was exceeded.
        let Some(mut bytes) = counter.buffer else {
            let write = move |writer: &mut dyn Write| self.write(length, writer).map(drop);
            return Ok(Encoded::Deferred { length: counter.length, write: Box::new(write) });
        };
        // Fill in the uncompressed length, which follows the version byte.
        bytes[1..HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
        // The check decodes another copy of the state. Drop this copy, so that at most two are in
        // memory.
        drop(self);
        if needs_check {
            let checked = compression::read(&bytes[HEADER_BYTES..], length, |decompressed| {
                // Skip Holm's own state, which precedes the state machine.
                io::copy(&mut decompressed.take(state_start), &mut io::sink())
                    .map_err(|error| error.to_string())?;
                codec::read::<T>(decompressed, length)?
                    .map_err(|error| codec::round_trip_error::<T>(length - state_start, &error))
            });
            checked.map_err(to_error)?;
        }
        Ok(Encoded::InMemory(bytes.into()))
    }

    /// Writes the header, with `length` as the uncompressed length, and the compressed state.
    /// Returns the start and end offsets of the state machine in the uncompressed bytes.
    fn write(&self, length: u64, writer: &mut dyn Write) -> Result<(u64, u64), String> {
        let to_message = |error: io::Error| error.to_string();
        writer
            .write_all(&[&[self.version][..], &length.to_le_bytes()].concat())
            .map_err(to_message)?;
        let mut compressor = Compressor::new(writer).map_err(to_message)?;
        codec::write(&(&self.retries, &self.system), &mut compressor)?;
        let state_start = compressor.written();
        codec::write(&self.state, &mut compressor)?;
        let end = compressor.written();
        compressor.finish().map_err(to_message)?;
        Ok((state_start, end))
    }
}

/// Returns the uncompressed size of an encoded snapshot, as stored in its header.
pub(crate) fn uncompressed_bytes(frozen: &[u8]) -> u64 {
    let length = frozen.get(1..HEADER_BYTES).and_then(|bytes| bytes.try_into().ok());
    length.map_or(0, u64::from_le_bytes)
}

impl<T: DeserializeOwned> Frozen<T> {
    /// Decompresses and decodes a snapshot of any supported format version.
    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::decode_within(bytes, u64::MAX)
    }

    /// Like [`decode`](Self::decode), but first tries with a fraction of the scratch space. Unused
    /// scratch space takes no memory, but counts against `ulimit -v` and `ulimit -d`.
    fn decode_sparingly(bytes: &[u8]) -> Result<Self, CodecError> {
        let scratch_bytes = SCRATCH_BYTES_MIN.max(uncompressed_bytes(bytes) / 8);
        Self::decode_within(bytes, scratch_bytes).or_else(|_| Self::decode(bytes))
    }

    /// Decodes a snapshot with at most `scratch_bytes` of scratch space.
    fn decode_within(bytes: &[u8], scratch_bytes: u64) -> Result<Self, CodecError> {
        let to_error = |reason: String| CodecError::Snapshot { reason };
        // Empty input is reported as version 0, which is unsupported.
        let version = bytes.first().copied().unwrap_or(0);
        if !(VERSION_WITHOUT_SYSTEM..=VERSION_UPGRADED).contains(&version) {
            let supported = format!("{VERSION_WITHOUT_SYSTEM} to {VERSION_UPGRADED}");
            return Err(to_error(format!("version {version}, this build reads {supported}")));
        }
        let header = bytes[1..].split_first_chunk();
        let (length, compressed) =
            header.ok_or_else(|| to_error("the header is truncated".to_owned()))?;
        let length = u64::from_le_bytes(*length);
        let scratch_bytes = scratch_bytes.min(length);
        let frozen = compression::read(compressed, length, |decompressed| {
            // The oldest format has no system state, so use an empty one.
            if version == VERSION_WITHOUT_SYSTEM {
                Ok(codec::read(decompressed, scratch_bytes)?.map(|(retries, state)| Self {
                    retries,
                    system: Box::default(),
                    state,
                    is_always_readable: false,
                    version: VERSION,
                }))
            } else {
                let frozen = codec::read::<Self>(&mut *decompressed, scratch_bytes)?;
                // Unlike the earlier versions, the newest version allows no trailing bytes.
                if version == VERSION_UPGRADED
                    && frozen.is_ok()
                    && decompressed.bytes().next().is_some()
                {
                    return Err("it contains fields of a later version".to_owned());
                }
                Ok(frozen.map(|frozen| Self { version, ..frozen }))
            }
        });
        // The outer error comes from decompression or the checks above, and the inner error from
        // postcard.
        frozen.map_err(to_error)?.map_err(|error| to_error(error.to_string()))
    }
}

impl<S: StateMachine> Replica<S> {
    pub(crate) fn new(state: S, system: Arc<system::SharedState>) -> Self {
        Self { state, system, has_logged_reply_error: false }
    }

    /// Checks that a snapshot of the state machine can be encoded and decoded again.
    pub(crate) fn check(&self) -> Result<(), CodecError> {
        let encoded = codec::encode(&self.state.snapshot(), Vec::new());
        let checked = encoded.and_then(|bytes| codec::check::<S::Snapshot>(&bytes));
        checked.map_err(|reason| CodecError::Encode { reason })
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
    ) -> Result<ProposalResult<S::Reply>, CodecError> {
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
                let reply = reply.map_err(|reason| CodecError::Command { index, reason })?;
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
                    CodecError::Command { index, reason }
                })?;
                self.cache_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::Applied(Applied { reply, index })))
            }
            Body::System(command) => {
                let command = system::Command::decode(command)
                    .map_err(|reason| CodecError::Command { index, reason })?;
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

    /// Returns a point-in-time copy of the replicated state for a snapshot: the retry cache, Holm's
    /// system state and the state machine. If the built-in store has used a feature level above
    /// `Extension::Couriers`, the snapshot gets a format version that older releases reject.
    pub(crate) fn freeze(&self) -> Frozen<S::Snapshot> {
        let retries = self.system.retries().clone();
        let (system, state) = (Box::new(self.system.freeze()), self.state.snapshot());
        let is_upgraded = self.required_extension() > Extension::Couriers as u8;
        let version = if is_upgraded { VERSION_UPGRADED } else { VERSION };
        Frozen { retries, system, state, is_always_readable: S::is_always_readable(), version }
    }

    /// Like [`freeze`](Self::freeze), but for a backup.
    pub(crate) fn freeze_for_backup(&self) -> Frozen<S::Snapshot> {
        let mut frozen = self.freeze();
        // Mutation testing only: omits the idempotency keys.
        bug!(BackupWithoutRetries => frozen.retries.keys = Default::default());
        frozen
    }

    /// Replaces the replicated state with a snapshot that was taken after the entry with this index
    /// and log time.
    pub(crate) fn restore(
        &mut self,
        bytes: &[u8],
        index: Index,
        time: LogTime,
    ) -> Result<(), CodecError> {
        // A backup restore or disaster recovery writes a special snapshot, which starts a new
        // history of the cluster.
        if bytes.first() == Some(&epoch_start::VERSION) {
            return self.start_epoch(bytes, index, time);
        }
        // An undecodable snapshot stops the member, so the old state is not needed in any case.
        (S::HOLM_HOOKS.clear)(&mut self.state);
        let mut frozen: Frozen<S::Snapshot> = if S::HOLM_HOOKS.borrows_little {
            Frozen::decode_sparingly(bytes)?
        } else {
            Frozen::decode(bytes)?
        };
        let mut retries = self.system.retries();
        // Mutation testing only: each of these three bugs ignores one part of the snapshot.
        bug!(SnapshotWithoutRetries => frozen.retries.keys = retries.keys.clone());
        bug!(SnapshotWithoutSessions => frozen.retries.sessions = retries.sessions.clone());
        bug!(SnapshotWithoutOwn => frozen.system = Box::default());
        let old_retries = std::mem::replace(&mut *retries, frozen.retries);
        // Release the lock before freeing the old cache, because other threads wait for the lock.
        drop(retries);
        drop(old_retries);
        self.state = S::restore(frozen.state);
        // Tell the member's other tasks the feature level and the next expiry time of the new
        // state.
        self.publish_extension();
        self.system.set_app_expiry(self.state.due());
        self.system.restore(*frozen.system, index, time);
        Ok(())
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

type WriteFn = Box<dyn FnOnce(&mut dyn Write) -> Result<(), String>>;

/// A serialized state: either the bytes themselves, or their length and a function that writes
/// them. A snapshot file is created with its final size, so a state that is too large to buffer is
/// encoded twice: once to count the bytes, and once into the file.
pub(crate) enum Encoded {
    InMemory(Bytes),
    Deferred { length: u64, write: WriteFn },
}

impl Encoded {
    pub(crate) const fn len(&self) -> u64 {
        match self {
            Self::InMemory(bytes) => bytes.len() as u64,
            Self::Deferred { length, .. } => *length,
        }
    }

    /// Writes the serialized state to `writer`, encoding it again if the bytes were not buffered.
    pub(crate) fn write(self, writer: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::InMemory(bytes) => writer.write_all(&bytes),
            Self::Deferred { write, .. } => {
                write(writer).map_err(|reason| io::Error::new(ErrorKind::InvalidData, reason))
            }
        }
    }

    /// Returns the bytes of a state that was encoded without a memory limit. Panics for a deferred
    /// encoding.
    pub(crate) fn into_bytes(self) -> Bytes {
        let Self::InMemory(bytes) = self else {
            unreachable!("the state was encoded without a memory limit")
        };
        bytes
    }
}

/// A writer that counts the bytes written, and buffers them unless the total exceeds
/// `buffer_bytes_max`.
pub(super) struct CountingWriter {
    pub(super) length: u64,
    pub(super) buffer: Option<Vec<u8>>,
    buffer_bytes_max: u64,
}

impl CountingWriter {
    pub(super) const fn new(buffer_bytes_max: u64) -> Self {
        Self { length: 0, buffer: Some(Vec::new()), buffer_bytes_max }
    }
}

impl Write for CountingWriter {
    /// Counts `bytes` and appends them to the buffer. Discards the buffer once the total exceeds
    /// the limit.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.length += bytes.len() as u64;
        match &mut self.buffer {
            Some(buffer) if self.length <= self.buffer_bytes_max => buffer.extend_from_slice(bytes),
            _ => self.buffer = None,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::envelope::SessionPosition;
    use holm_raft_core::{Boot, RequestNumber};

    #[derive(Clone, Serialize, Deserialize)]
    struct Sum(i64);

    impl StateMachine for Sum {
        type Command = i64;
        type Reply = i64;
        type Snapshot = Self;

        fn apply(&mut self, add: i64) -> i64 {
            self.0 += add;
            self.0
        }

        fn snapshot(&self) -> Self {
            self.clone()
        }

        fn restore(snapshot: Self) -> Self {
            snapshot
        }
    }

    fn add(number: i64, name: &'static str) -> Envelope {
        let command = Bytes::from(postcard::to_stdvec(&number).unwrap());
        let dedup = Dedup::Keyed(idempotency_key(Bytes::from(name), &command, 1000));
        let body = Body::Command(command);
        Envelope { boot: Boot(1), number: RequestNumber(1), dedup, body }
    }

    fn sum_replica(sum: i64) -> Replica<Sum> {
        Replica::new(Sum(sum), system::SharedState::for_test())
    }

    fn restore(replica: &mut Replica<Sum>, bytes: &[u8]) -> Result<(), CodecError> {
        replica.restore(bytes, Index(8), LogTime(1))
    }

    fn reply(outcome: ProposalResult<i64>) -> (i64, u64) {
        let Applied { reply, index } = outcome.unwrap().into_applied();
        (reply, index.0)
    }

    #[test]
    fn retry_after_snapshot_applies_once() {
        let mut replica = sum_replica(0);
        let first = replica.apply(&add(5, "k"), Index(3), LogTime(1)).unwrap();
        assert_eq!(reply(first), (5, 3));
        let mut other = sum_replica(0);
        restore(&mut other, &replica.freeze().encode(0).unwrap().into_bytes()).unwrap();
        let retry = other.apply(&add(5, "k"), Index(9), LogTime(2)).unwrap();
        assert_eq!(reply(retry), (5, 3));
        assert_eq!(other.state.0, 5);
        let reused = other.apply(&add(6, "k"), Index(10), LogTime(3)).unwrap();
        assert!(matches!(reused, Err(RequestError::KeyReused)));
        assert_eq!(other.state.0, 5);
    }

    #[test]
    fn mass_key_expiry_is_predicted() {
        let mut replica = sum_replica(0);
        for nth in 0..1_500 {
            let dedup = Dedup::Keyed(idempotency_key(format!("{nth}").into(), b"", 10_000));
            replica
                .apply(&Envelope { dedup, ..add(1, "") }, Index(nth), LogTime(nth))
                .unwrap()
                .unwrap();
        }
        let (next, late) = (add(1, "next"), LogTime(11_199));
        assert!(!replica.expires_many_replies(&next.dedup, LogTime(10_500)));
        assert!(!replica.expires_many_replies(&Dedup::None, late));
        assert!(replica.expires_many_replies(&next.dedup, late));
        replica.expire_replies(&next.dedup, late);
        assert_eq!(replica.system.retries().keys.len(), 300);
    }

    #[test]
    fn restore_rejects_corrupt_snapshot() {
        let mut replica = sum_replica(7);
        for garbage in [&[][..], &[9, 9, 9], &[255; 40], &[2; 9], &[2; 40]] {
            assert!(restore(&mut replica, garbage).is_err());
        }
        let whole = replica.freeze().encode(0).unwrap().into_bytes();
        for at in 0..whole.len() {
            assert!(restore(&mut replica, &whole[..at]).is_err(), "{at} bytes of {}", whole.len());
        }
        let mut longer = whole.to_vec();
        longer[1] -= 1;
        let error = restore(&mut replica, &longer).unwrap_err().to_string();
        assert!(error.contains("decompressed to 4 bytes, expected 3"), "{error}");
        assert_eq!(replica.state.0, 7);
        assert!(restore(&mut replica, &whole).is_ok());
    }

    #[test]
    fn upgraded_store_uses_snapshot_version_4() {
        use crate::kv::store::{Change, Store, upgrade};
        let new = || Replica::new(Store::default(), system::SharedState::for_test());
        let apply = |replica: &mut Replica<Store>, command: Vec<u8>| {
            let body = Body::Command(command.into());
            replica.apply(
                &Envelope { dedup: Dedup::None, body, ..add(0, "") },
                Index(1),
                LogTime(1),
            )
        };
        let mut replica = new();
        apply(&mut replica, Change::default().encode()).unwrap().unwrap();
        assert_eq!(
            replica.freeze().encode(u64::MAX).unwrap().into_bytes()[0],
            3,
            "0.1.1 may be a member"
        );
        apply(&mut replica, upgrade::encode(&[])).unwrap().unwrap();
        let (bytes, mut restored) =
            (replica.freeze().encode(u64::MAX).unwrap().into_bytes(), new());
        assert_eq!(bytes[0], 4);
        restored.restore(&bytes, Index(1), LogTime(1)).unwrap();
        assert_eq!(restored.freeze().encode(u64::MAX).unwrap().into_bytes(), bytes);

        // A later version may write an unknown extension, or additional fields.
        let later = Extension::NEWEST as u8 + 1;
        let error = apply(&mut replica, vec![upgrade::TAG, later]).err().unwrap().to_string();
        assert!(error.contains("upgrade holm"), "{error}");
        let plain =
            compression::decompress(&bytes[HEADER_BYTES..], uncompressed_bytes(&bytes)).unwrap();
        for plain in [[&plain[..plain.len() - 1], &[later]].concat(), [&plain[..], &[0]].concat()] {
            let (length, packed) = (plain.len() as u64, compression::compress(&plain).unwrap());
            let bytes = [&[4][..], &length.to_le_bytes(), &packed].concat();
            assert!(restored.restore(&bytes, Index(1), LogTime(1)).is_err());
        }
    }

    #[test]
    fn snapshot_includes_system_state() {
        let mut replica = sum_replica(7);
        let name = system::tickets::TicketHash([1; 32]);
        let purpose = b"join".to_vec();
        let consume = system::tickets::Command::Consume { name, purpose, consumer: vec![1] };
        let purpose = b"join".to_vec();
        let (payload, ttl, void_after) = (vec![5], 100, 100);
        let remembered = 0;
        let issue = system::tickets::Command::Issue {
            name,
            purpose,
            payload,
            ttl,
            retention_ms: remembered,
            void_after,
        };
        let envelope = |command: system::tickets::Command| Envelope {
            boot: Boot(1),
            number: RequestNumber(1),
            dedup: Dedup::Idempotent,
            body: Body::System(system::Command::Ticket(command).encode()),
        };
        replica.apply(&envelope(issue), Index(1), LogTime(1)).unwrap().unwrap();
        let mut other = sum_replica(0);
        restore(&mut other, &replica.freeze().encode(0).unwrap().into_bytes()).unwrap();
        let outcome = other.apply(&envelope(consume), Index(9), LogTime(2)).unwrap();
        let consumed = system::tickets::Reply::Consumed { payload: vec![5] };
        let reply = system::Reply::Ticket(consumed);
        assert_eq!(outcome.unwrap().into_system(), Applied { reply, index: Index(9) });
        assert_eq!(other.state.0, 7);
    }

    #[test]
    fn system_command_key_cannot_be_reused() {
        let mut replica = sum_replica(0);
        let command = system::Command::AdvanceClock.encode();
        let name = Bytes::from_static(b"k");
        let envelope = |dedup, body| Envelope {
            boot: Boot(1),
            number: RequestNumber(1),
            dedup: Dedup::Keyed(dedup),
            body,
        };
        let system = envelope(
            system_idempotency_key(name.clone(), &command, 9),
            Body::System(command.clone()),
        );
        for index in [Index(1), Index(2)] {
            let outcome = replica.apply(&system, index, LogTime(1)).unwrap();
            let first = Applied { reply: system::Reply::ClockAdvanced, index: Index(1) };
            assert_eq!(outcome.unwrap().into_system(), first);
        }
        let same = envelope(idempotency_key(name, &command, 9), Body::Command(command));
        let outcome = replica.apply(&same, Index(3), LogTime(1)).unwrap();
        assert!(matches!(outcome, Err(RequestError::KeyReused)));
    }

    /// Checks the snapshot bytes after one command with an idempotency key and one command in a
    /// session.
    #[test]
    fn snapshot_matches_golden_bytes() {
        let mut replica = sum_replica(0);
        let keyed = add(5, "k");
        let Dedup::Keyed(IdempotencyKey { fingerprint, .. }) = keyed.dedup else {
            panic!("it has a key")
        };
        let in_session = |dedup, body: &'static [u8]| {
            let body = Body::Command(Bytes::from_static(body));
            Envelope { boot: Boot(1), number: RequestNumber(1), dedup, body }
        };
        let position = SessionPosition { session: Index(4), number: 1, acknowledged: 0 };
        let opens = in_session(Dedup::OpensSession { retention: 100 }, b"");
        let numbered = in_session(Dedup::InSession(position), &[4]);
        for (envelope, index, time) in [(keyed, 3, 1), (opens, 4, 1), (numbered, 5, 2)] {
            replica.apply(&envelope, Index(index), LogTime(time)).unwrap().unwrap();
        }

        let key = [&[1, 1, b'k'][..], &fingerprint, &[1, 10, 3, 0xe9, 7]].concat();
        let session = [1, 4, 0, 1, 1, 1, 14, 5, 100, 102];
        let tables = [&key[..], &session].concat();
        let golden = [&tables[..], &[0, 14]].concat();
        let bytes = replica.freeze().encode(0).unwrap().into_bytes();
        assert_eq!(bytes[..9], [&[3][..], &(golden.len() as u64).to_le_bytes()].concat());
        assert_eq!(zstd::stream::decode_all(&bytes[9..]).unwrap(), golden);

        // Version 2 had no system state.
        let plain = [&tables[..], &[14]].concat();
        let mut before = [&[2][..], &(plain.len() as u64).to_le_bytes()].concat();
        before.extend(zstd::stream::encode_all(&plain[..], 1).unwrap());
        let mut other = sum_replica(0);
        restore(&mut other, &before).unwrap();
        assert_eq!(other.freeze().encode(0).unwrap().into_bytes(), bytes);
    }

    #[test]
    fn a_large_store_is_not_kept_in_memory_and_has_the_same_bytes() {
        use crate::kv::store::{Command, Store};
        let mut replica = Replica::new(Store::default(), system::SharedState::for_test());
        for key in (0..20_000).map(|number: u32| number.to_string()) {
            let value = digest(key.as_bytes()).to_vec().into();
            replica.state.apply(Command::Put { key, value, expect: None });
        }
        let kept = replica.freeze().encode(u64::MAX).unwrap().into_bytes();
        let (later, mut written) = (replica.freeze().encode(200_000).unwrap(), Vec::new());
        assert!(matches!(later, Encoded::Deferred { length, .. } if length == kept.len() as u64));
        later.write(&mut written).unwrap();
        assert!(written == kept);
    }
}
