//! Snapshots of a state in memory: their format, and how a replica takes and restores them.

use super::{Replica, ReplicaError, epoch_start};
use crate::cluster::status::Extension;
use crate::state::compression::{self, Compressor};
use crate::state::machine::StateMachine;
use crate::state::retries::RetryCache;
use crate::state::{codec, system};
use bytes::Bytes;
use holm_raft_core::{Index, LogTime, bug};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, Read, Write};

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
pub(crate) type EncodeFn = Box<dyn FnOnce(u64) -> Result<Encoded, ReplicaError> + Send>;

/// The size of the header: the version and the uncompressed length.
pub(super) const HEADER_BYTES: usize = 9;
const VERSION: u8 = 3;
const VERSION_UPGRADED: u8 = 4;
const VERSION_WITHOUT_SYSTEM: u8 = 2;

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
    pub(crate) fn encode(self, buffer_bytes_max: u64) -> Result<Encoded, ReplicaError> {
        let to_error = |reason: String| ReplicaError::Encode { reason };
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
    fn decode(bytes: &[u8]) -> Result<Self, ReplicaError> {
        let to_error = |reason: String| ReplicaError::Snapshot { reason };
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
        let frozen = compression::read(compressed, length, |decompressed| {
            // The oldest format has no system state, so use an empty one.
            if version == VERSION_WITHOUT_SYSTEM {
                Ok(codec::read(decompressed, length)?.map(|(retries, state)| Self {
                    retries,
                    system: Box::default(),
                    state,
                    is_always_readable: false,
                    version: VERSION,
                }))
            } else {
                let frozen = codec::read::<Self>(&mut *decompressed, length)?;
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
    ) -> Result<(), ReplicaError> {
        // A backup restore or disaster recovery writes a special snapshot, which starts a new
        // history of the cluster.
        if bytes.first() == Some(&epoch_start::VERSION) {
            return self.start_epoch(bytes, index, time);
        }
        // An undecodable snapshot stops the member, so the old state is not needed in any case.
        (S::HOLM_HOOKS.clear)(&mut self.state);
        let mut frozen = Frozen::<S::Snapshot>::decode(bytes)?;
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
