//! Snapshots of a state in memory: their format, and how a replica takes and restores them.

use super::{Replica, ReplicaError, database, epoch_start};
use crate::state::retries::RetryCache;
use crate::state::system;
use crate::state::views::{Cancellable, JobControl};
use bytes::Bytes;
use holm_raft_core::{Index, LogTime, bug};
use holm_state::codec::Expected;
use holm_state::compression::Compressor;
use holm_state::extension::Extension;
use holm_state::machine::{Position, StateMachine};
use holm_state::version::{with_highest_version, with_version};
use holm_state::{codec, compression};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, BufReader, ErrorKind, Read, Write};

/// Upgrades a copy from the given version, after an entry at the given position.
type Upgrade<T> = fn(T, u32, Option<Position>) -> T;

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
/// that uses features which older versions lack, so that those releases reject it. Version 4 has
/// the same layout as version 3, but allows no bytes after the state machine.
pub(crate) struct Frozen<T> {
    pub(super) own: OwnState,
    state: T,
    /// [`StateMachine::is_always_readable`].
    is_always_readable: bool,
    /// [`StateMachine::STATE_VERSION`].
    supported_version: u32,
    /// [`restore_and_copy`] for the state machine.
    restore: fn(T) -> T,
    /// [`upgrade_and_copy`] for the state machine, unless the snapshot may omit a set field.
    pub(super) upgrade: Option<Upgrade<T>>,
    /// A position at which the upgrade could follow.
    next: Position,
    version: u8,
}

/// The part of a snapshot that belongs to Holm.
#[derive(Serialize, Deserialize)]
pub(super) struct OwnState {
    retries: RetryCache,
    pub(super) system: Box<system::State>,
}

/// A type-erased call of [`Frozen::encode`]. The running time grows with the size of the state.
pub(crate) type EncodeFn =
    Box<dyn FnOnce(u64, &JobControl) -> Result<Encoded, ReplicaError> + Send>;

/// The size of the header: the version and the uncompressed length.
pub(super) const HEADER_BYTES: usize = 9;
const VERSION: u8 = 3;
const VERSION_UPGRADED: u8 = 4;
const VERSION_WITHOUT_SYSTEM: u8 = 2;

impl<T: Serialize + DeserializeOwned + Send + 'static> Frozen<T> {
    pub(crate) fn into_encoder(self) -> EncodeFn {
        Box::new(|buffer_bytes_max, control| self.encode_with(buffer_bytes_max, control))
    }

    pub(crate) fn encode(self, buffer_bytes_max: u64) -> Result<Encoded, ReplicaError> {
        self.encode_with(buffer_bytes_max, &JobControl::default())
    }

    /// Serializes and compresses the state. Within one build, equal states produce equal bytes. If
    /// the result exceeds `buffer_bytes_max`, the bytes are only counted here and are generated
    /// again when they are written.
    ///
    /// The snapshot will replace the log that produced the state. So unless the state machine
    /// declares its snapshots always readable, the bytes are buffered regardless of their size and
    /// decoded as a check.
    fn encode_with(
        self,
        buffer_bytes_max: u64,
        control: &JobControl,
    ) -> Result<Encoded, ReplicaError> {
        let to_error = |reason: String| ReplicaError::Encode { reason };
        let needs_check = !self.is_always_readable;
        let mut counter =
            CountingWriter::new(if needs_check { u64::MAX } else { buffer_bytes_max });

        // Write 0 as the uncompressed length, which is known only at the end.
        let (written, highest_version) =
            with_highest_version(|| self.write(0, &mut Cancellable(&mut counter, control)));
        let (state_start, length) = written.map_err(to_error)?;

        // No test of the application's own shows that Holm omits a field above its version.
        if !needs_check && highest_version > self.supported_version {
            self.expected().round_trip(&self.state, self.restore).map_err(to_error)?;
        }

        let version = self.own.system.version;
        if let Some(upgrade) = self.upgrade
            && version < highest_version
            && highest_version <= self.supported_version
        {
            let upgrade = |state| upgrade(state, version, Some(self.next));
            codec::check_upgrade_keeps_fields(&self.state, version, upgrade).map_err(to_error)?;
        }

        // The counter has discarded its buffer if the size limit was exceeded.
        let Some(mut bytes) = counter.buffer else {
            let write = move |writer: &mut dyn Write| self.write(length, writer).map(drop);
            return Ok(Encoded::Deferred { length: counter.length, write: Box::new(write) });
        };
        // Fill in the uncompressed length, which follows the version byte.
        bytes[1..HEADER_BYTES].copy_from_slice(&length.to_le_bytes());

        if needs_check {
            self.check(&bytes[HEADER_BYTES..], state_start, length).map_err(to_error)?;
        }
        Ok(Encoded::InMemory(bytes.into()))
    }

    /// Checks that the `compressed` body of a snapshot decodes as this state. The uncompressed body
    /// has `length` bytes, and the state machine starts at `state_start`.
    fn check(self, compressed: &[u8], state_start: u64, length: u64) -> Result<(), String> {
        // The check decodes another copy of the state. Drop this copy, so that usually only two
        // are in memory.
        let version = self.own.system.version;
        let expected = self.expected();
        let restore = self.restore;
        drop(self);

        let stream_copy = || {
            read_from(compressed, state_start, length, |body| {
                let copy = with_version(version, || codec::read::<T>(&mut *body, length))?;
                Ok(copy.ok().filter(|_| body.bytes().next().is_none()))
            })
        };

        // Only a failure or left-over bytes need the whole encoding in memory, to find their cause.
        let buffer_copy = || {
            read_from(compressed, state_start, length, |body| {
                let mut bytes = Vec::new();
                body.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
                expected.decode(&bytes)
            })
        };

        let decode = || stream_copy()?.map_or_else(buffer_copy, Ok);
        expected.compare_restored(length, decode, restore).map(drop)
    }

    fn expected(&self) -> Expected {
        Expected::new(&self.state, self.own.system.version, self.supported_version)
    }

    /// Writes the header, with `length` as the uncompressed length, and the compressed state.
    /// Returns the start and end offsets of the state machine in the uncompressed bytes.
    fn write(&self, length: u64, writer: &mut dyn Write) -> Result<(u64, u64), String> {
        let to_message = |error: io::Error| error.to_string();
        writer
            .write_all(&[&[self.version][..], &length.to_le_bytes()].concat())
            .map_err(to_message)?;

        let mut compressor = Compressor::new(writer).map_err(to_message)?;
        codec::write(&self.own, &mut compressor)?;
        let state_start = compressor.written();
        with_version(self.own.system.version, || codec::write(&self.state, &mut compressor))?;
        let end = compressor.written();
        compressor.finish().map_err(to_message)?;
        Ok((state_start, end))
    }
}

/// Like [`compression::read`], but `consume` gets only the bytes from the offset `start` on.
fn read_from<T>(
    compressed: &[u8],
    start: u64,
    length: u64,
    consume: impl FnOnce(&mut BufReader<&mut dyn Read>) -> Result<T, String>,
) -> Result<T, String> {
    compression::read(compressed, length, |body| {
        io::copy(&mut body.take(start), &mut io::sink()).map_err(|error| error.to_string())?;
        consume(body)
    })
}

/// Returns the snapshot of a member that has just loaded `snapshot`.
pub(crate) fn restore_and_copy<S: StateMachine>(snapshot: S::Snapshot) -> S::Snapshot {
    S::restore(snapshot).snapshot()
}

/// Returns the snapshot of a member that has loaded `snapshot` at `version`, and then upgraded it.
/// In a running cluster, `advance` first gets the position `at` of the upgrade.
pub(super) fn upgrade_and_copy<S: StateMachine>(
    snapshot: S::Snapshot,
    version: u32,
    at: Option<Position>,
) -> S::Snapshot {
    let mut state = S::restore(snapshot);
    if let Some(position) = at {
        state.advance(position);
    }

    for previous in version..S::STATE_VERSION {
        state.on_upgrade(previous + 1);
    }
    state.snapshot()
}

/// Returns the uncompressed size of an encoded snapshot, as stored in its header.
pub(crate) fn uncompressed_bytes(frozen: &[u8]) -> u64 {
    let length = frozen.get(1..HEADER_BYTES).and_then(|bytes| bytes.try_into().ok());
    length.map_or(0, u64::from_le_bytes)
}

impl<S: StateMachine> Replica<S> {
    /// Returns a point-in-time copy of a state in memory: the retry cache, Holm's system state and
    /// the state machine. If the built-in store has used features that older releases lack (any
    /// level above `Extension::Couriers`), the snapshot gets a format version that they reject.
    pub(crate) fn freeze(&self) -> Frozen<S::Snapshot> {
        let own = self.own_state();
        let state = self.state.snapshot();

        let is_upgraded = self.required_extension() > Extension::Couriers as u8;
        let version = if is_upgraded { VERSION_UPGRADED } else { VERSION };
        let is_always_readable = S::is_always_readable();
        let restore = restore_and_copy::<S>;
        Frozen {
            own,
            state,
            is_always_readable,
            supported_version: S::STATE_VERSION,
            restore,
            upgrade: Some(upgrade_and_copy::<S>),
            next: self.system.with_state(|_, last| Position::of(last.index.next(), last.time)),
            version,
        }
    }

    pub(super) fn own_state(&self) -> OwnState {
        let retries = self.system.retries().clone();
        OwnState { retries, system: Box::new(self.system.freeze()) }
    }

    /// Returns the encoder of a snapshot behind which the log can be compacted.
    pub(crate) fn copy_for_compaction(&mut self) -> Result<EncodeFn, ReplicaError> {
        if self.is_durable() { self.checkpoint() } else { Ok(self.freeze().into_encoder()) }
    }

    /// Returns the encoder of a snapshot with the whole state, for a follower.
    pub(crate) fn copy_whole(&mut self) -> EncodeFn {
        if self.is_durable() { self.export(&self.disk()) } else { self.freeze().into_encoder() }
    }

    /// Like [`copy_whole`](Self::copy_whole), for a backup.
    pub(crate) fn copy_for_backup(&mut self) -> EncodeFn {
        if self.is_durable() { self.copy_whole() } else { self.freeze_for_backup().into_encoder() }
    }

    /// Like [`freeze`](Self::freeze). A backup has no log, so the notes need not keep 0.1.6 from
    /// reading it.
    pub(crate) fn freeze_for_backup(&self) -> Frozen<S::Snapshot> {
        let mut frozen = self.freeze();
        frozen.own.system.has_notes = false;
        bug!(BackupWithoutRetries => frozen.own.retries.keys = Default::default());
        frozen
    }

    /// Replaces the replicated state with a snapshot that was taken after the entry with this index
    /// and log time.
    pub(crate) fn restore(
        &mut self,
        bytes: &[u8],
        index: Index,
        time: LogTime,
    ) -> Result<(), ReplicaError> {
        let own = match (bytes.first(), self.is_durable()) {
            // A backup restore or disaster recovery writes a special snapshot, which starts a new
            // history of the cluster.
            (Some(&epoch_start::VERSION), _) => return self.start_epoch(bytes, index, time),
            (Some(&database::VERSION), true) => self.restore_database(bytes, index)?,
            (Some(&database::VERSION), false) | (_, true) => {
                let reason = "only one of the two builds keeps its state in a database".to_owned();
                return Err(ReplicaError::Snapshot { reason });
            }
            (_, false) => self.in_context(|replica| replica.restore_in_memory(bytes))?,
        };
        self.replace_own_state(own, index, time)
    }

    /// Installs Holm's part of a snapshot: the retry cache and the system state.
    fn replace_own_state(
        &mut self,
        mut own: OwnState,
        index: Index,
        time: LogTime,
    ) -> Result<(), ReplicaError> {
        self.replace_retries(own.retries);

        // Tell the member's other tasks the feature level and the next expiry time of the new
        // state.
        self.publish_extension();
        self.publish_expiry()?;

        bug!(SnapshotWithoutOwn => own.system = Box::default());
        self.system.restore(*own.system, index, time);
        self.update_context();
        Ok(())
    }

    fn replace_retries(&self, mut new: RetryCache) {
        let mut retries = self.system.retries();
        bug!(SnapshotWithoutRetries => new.keys = retries.keys.clone());
        bug!(SnapshotWithoutSessions => new.sessions = retries.sessions.clone());
        let old_retries = std::mem::replace(&mut *retries, new);

        // Release the lock before freeing the old cache, because other threads wait for the lock.
        drop(retries);
        drop(old_retries);
    }

    /// Restores the state machine from a snapshot of any supported format version, and returns
    /// Holm's part of the snapshot.
    fn restore_in_memory(&mut self, bytes: &[u8]) -> Result<OwnState, ReplicaError> {
        let to_error = |reason: String| ReplicaError::Snapshot { reason };

        // Empty input is reported as version 0, which is unsupported.
        let format = bytes.first().copied().unwrap_or(0);
        if !(VERSION_WITHOUT_SYSTEM..=VERSION_UPGRADED).contains(&format) {
            let supported = format!("{VERSION_WITHOUT_SYSTEM} to {}", database::VERSION);
            return Err(to_error(format!("version {format}, this build reads {supported}")));
        }
        let compressed = bytes.get(HEADER_BYTES..);
        let compressed =
            compressed.ok_or_else(|| to_error("the header is truncated".to_owned()))?;

        // An undecodable snapshot stops the member, so the old state is not needed in any case.
        (S::HOLM_HOOKS.clear)(&mut self.state);

        // `version` is that of the application's state, and is independent of the `format`.
        let length = uncompressed_bytes(bytes);
        let mut version = 0;
        let decoded = compression::read(compressed, length, |reader| {
            let own: OwnState = if format == VERSION_WITHOUT_SYSTEM {
                OwnState { retries: read(reader, length)?, system: Box::default() }
            } else {
                read(reader, length)?
            };
            version = own.system.version;
            ReplicaError::check_version(version, S::STATE_VERSION)
                .map_err(|error| error.to_string())?;

            let state = with_version(version, || read(reader, length))?;
            let leftover = io::copy(reader, &mut io::sink()).map_err(|error| error.to_string())?;
            Ok((own, state, leftover))
        });

        // Check the version again, so that an outdated build is not reported as a decoding error.
        ReplicaError::check_version(version, S::STATE_VERSION)?;
        let (own, state, leftover) = decoded.map_err(to_error)?;

        if leftover > 0 && format == VERSION_UPGRADED {
            return Err(to_error("it contains fields of a later version".to_owned()));
        } else if leftover > 0 {
            let name = std::any::type_name::<S::Snapshot>();
            self.on_leftover(
                to_error(format!("{leftover} bytes are left over, as {name}")),
                version,
            )?;
        }

        self.state = S::restore(state);
        Ok(own)
    }
}

/// Decodes a value from a stream of at most `length` bytes.
pub(super) fn read<T: DeserializeOwned>(reader: &mut impl Read, length: u64) -> Result<T, String> {
    codec::read(reader, length)?.map_err(|error| error.to_string())
}

type WriteFn = Box<dyn FnOnce(&mut dyn Write) -> Result<(), String>>;

/// A serialized state: either the bytes themselves, or their length and a function that writes
/// them. A snapshot file is created with its final size, so a state that is too large to buffer is
/// encoded twice: once to count the bytes, and once into the file.
pub(crate) enum Encoded {
    InMemory(Bytes),
    Deferred {
        length: u64,
        write: WriteFn,
    },
    /// The bytes are in temporary files.
    Spooled(Vec<Bytes>),
}

impl Encoded {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::InMemory(bytes) => bytes.len() as u64,
            Self::Deferred { length, .. } => *length,
            Self::Spooled(parts) => parts.iter().map(|part| part.len() as u64).sum(),
        }
    }

    /// Writes the serialized state to `writer`, encoding it again if the bytes were not buffered.
    pub(crate) fn write(self, writer: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::InMemory(bytes) => writer.write_all(&bytes),
            Self::Spooled(parts) => parts.into_iter().try_for_each(|part| writer.write_all(&part)),
            Self::Deferred { write, .. } => {
                write(writer).map_err(|reason| io::Error::new(ErrorKind::InvalidData, reason))
            }
        }
    }

    /// Like [`into_bytes`](Self::into_bytes), but leaves temporary files on the disk.
    pub(crate) fn into_parts(self) -> Vec<Bytes> {
        match self {
            Self::Spooled(parts) => parts,
            encoded => vec![encoded.into_bytes()],
        }
    }

    /// Returns the bytes of a state that was encoded without a memory limit. Panics for a deferred
    /// encoding.
    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::InMemory(bytes) => bytes,
            Self::Spooled(parts) => parts.concat().into(),
            Self::Deferred { .. } => unreachable!("the state was encoded without a memory limit"),
        }
    }
}

/// A writer that counts the bytes written, and buffers them unless the total exceeds
/// `buffer_bytes_max`.
struct CountingWriter {
    length: u64,
    buffer: Option<Vec<u8>>,
    buffer_bytes_max: u64,
}

impl CountingWriter {
    const fn new(buffer_bytes_max: u64) -> Self {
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
