//! Backup files, which contain the whole replicated state at one log index. `Node::backup` takes a
//! backup of a running cluster, and `crate::restore` creates a new cluster from it.
//! [`Backup::read`] verifies a whole file, and [`BackupVerifier`] verifies a file that arrives in
//! chunks.
//!
//! ```text
//!  0            8         12       16
//! ┌────────────┬─────────┬────────┬──────┬──────┬─────────────────────┐
//! │ "HOLMBACK" │ version │ length │ head │ data │ BLAKE2b-256 of all  │
//! │            │ u32     │ u32    │      │      │ before it, 32 bytes │
//! └────────────┴─────────┴────────┴──────┴──────┴─────────────────────┘
//! head  index u64 │ term u64 │ log time u64 │ node u64 │ incarnation u64 │ data's length u64
//!       │ length u8, cluster's name │ state machine (from version 2) │ configuration, to the end
//! ```
//! Integers are little-endian. The data has the format of a snapshot, and contains the sessions,
//! the keys and the state machine.

mod file;
mod machine_name;
pub(crate) mod rotation;

pub use file::BackupFile;

use super::open::OpenError;
use crate::messages::identity::MachineName;
use crate::messages::origin::Fingerprint;
use crate::state::replica::epoch_start::EpochStart;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{
    Configuration, EntryId, Incarnation, Index, LogTime, MemberId, NodeId, SnapshotMeta, Term,
};
use holm_state::digest::digest;
use orion::hazardous::hash::blake2::blake2b::Blake2b;
use std::fmt;
use std::io::{self, Write};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"HOLMBACK";
/// The format version that every release reads.
pub const UNNAMED_VERSION: u32 = 1;
/// The format version that also names the state machine.
pub const NAMED_VERSION: u32 = 2;
/// The format version that also has the state machine's types.
pub const TYPED_VERSION: u32 = 3;
/// The length of the magic bytes, the version and the header length field.
const PREFIX_BYTES: usize = 16;
/// The position of the format version in the prefix.
const VERSION_FIELD: Range<usize> = 8..12;
/// The position of the header's length in the prefix.
const HEADER_LENGTH_FIELD: Range<usize> = 12..PREFIX_BYTES;
/// The position of the data's length in the header, where it is the sixth `u64`.
const DATA_LENGTH_FIELD: Range<usize> = 40..48;
/// The length of the header without the names and the configuration.
const HEADER_BYTES: usize = 49;
/// The length of the hash at the end of the file.
const DIGEST_BYTES: usize = 32;
/// The number of bytes that are read or verified at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// A complete, verified backup file in memory.
///
/// A backup contains the replicated state at one log index. Take one with
/// [`Node::backup`](crate::Node::backup), store the bytes of [`file`](Self::file), and load them
/// again with [`read`](Self::read). [`restore`](crate::restore) creates a new cluster from a
/// backup.
#[derive(Clone, PartialEq, Eq)]
pub struct Backup {
    header: BackupHeader,
    file: Bytes,
    data: Bytes,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup").field("header", &self.header).finish_non_exhaustive()
    }
}

/// The reason why a file is not a valid backup.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file does not begin like a Holm backup.
    #[error("not a Holm backup; specify a file that `holm backup` wrote")]
    Other,
    /// The file has an unsupported format version.
    #[error(
        "the backup has format {found}, this build reads up to {TYPED_VERSION}; use the build \
         that wrote it"
    )]
    Version {
        /// The format version of the file.
        found: u32,
    },
    /// The file's length differs from the length in its header.
    #[error(
        "the backup has {found} bytes, but its header specifies {expected}: it was truncated \
         or extended; fetch it again, or use another one"
    )]
    Length {
        /// The actual length, in bytes.
        found: u64,
        /// The length according to the header, in bytes.
        expected: u64,
    },
    /// The file is corrupt: its content does not match its hash.
    #[error("the backup was altered: its bytes do not match their hash; use another one")]
    Altered,
}

holm_state::debug_with_message!(BackupError: Other, Version, Length, Altered);

/// Writes a backup file around data whose length is known in advance.
pub(crate) struct BackupWriter {
    /// All bytes before the data.
    header: BytesMut,
    data_bytes: u64,
}

impl BackupWriter {
    /// Encodes the header. `source` is the member that takes the backup.
    pub(crate) fn new(
        cluster: &str,
        machine: Option<&MachineName>,
        source: MemberId,
        meta: &SnapshotMeta,
        data_bytes: u64,
    ) -> Self {
        let version = match machine {
            None => UNNAMED_VERSION,
            Some(MachineName { types: None, .. }) => NAMED_VERSION,
            Some(_) => TYPED_VERSION,
        };
        let machine = machine.map(machine_name::encode).unwrap_or_default();
        let configuration = meta.configuration.encode();
        let header_length = HEADER_BYTES + cluster.len() + machine.len() + configuration.len();
        let mut header = BytesMut::with_capacity(PREFIX_BYTES + header_length);

        header.put_slice(MAGIC);
        header.put_u32_le(version);
        header.put_u32_le(u32::try_from(header_length).expect("a configuration is short"));

        header.put_u64_le(meta.last.index.0);
        header.put_u64_le(meta.last.term.0);
        header.put_u64_le(meta.time.0);
        header.put_u64_le(source.node.0);
        header.put_u64_le(source.incarnation.0);
        header.put_u64_le(data_bytes);

        header.put_u8(u8::try_from(cluster.len()).expect("64 bytes at most"));
        header.put_slice(cluster.as_bytes());
        header.put_slice(&machine);
        header.put_slice(&configuration);
        Self { header, data_bytes }
    }

    /// Returns the length of the file, in bytes.
    pub(crate) fn len(&self) -> u64 {
        (self.header.len() + DIGEST_BYTES) as u64 + self.data_bytes
    }

    /// Writes the header, the data that `write_data` produces, and the hash.
    pub(crate) fn write(
        self,
        file: &mut dyn Write,
        write_data: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let hash = Blake2b::new(DIGEST_BYTES).expect("32 is a valid BLAKE2b output length");
        let mut writer = HashingWriter { file, hash };
        writer.write_all(&self.header)?;
        write_data(&mut writer)?;

        let hash = writer.hash.finalize().expect("the hash is finalized only once");
        writer.file.write_all(hash.as_ref())
    }
}

struct HashingWriter<'a> {
    file: &'a mut dyn Write,
    hash: Blake2b,
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.hash.update(&bytes[..count]).expect("the hash is not finalized yet");
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Backup {
    /// Encodes a backup file from a snapshot's metadata and data. `source` is the member that took
    /// the backup.
    pub(crate) fn encode(
        cluster: String,
        machine: Option<MachineName>,
        source: MemberId,
        meta: SnapshotMeta,
        data: &[u8],
    ) -> Self {
        let writer =
            BackupWriter::new(&cluster, machine.as_ref(), source, &meta, data.len() as u64);
        let data_start = writer.header.len();
        let mut file = Vec::with_capacity(data_start + data.len() + DIGEST_BYTES);
        writer.write(&mut file, |file| file.write_all(data)).expect("a vector accepts all bytes");

        let file = Bytes::from(file);
        let data = file.slice(data_start..file.len() - DIGEST_BYTES);
        let header = BackupHeader { cluster, machine, source, meta, bytes: file.len() as u64 };
        Self { header, file, data }
    }

    /// Parses and verifies a backup file.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn read(file: Bytes) -> Result<Self, BackupError> {
        let mut verifier = BackupVerifier::new();
        for chunk in file.chunks(CHUNK_BYTES) {
            verifier.update(chunk)?;
        }
        let header = verifier.finish()?;

        let mut length_field = &file[HEADER_LENGTH_FIELD];
        let header_length =
            usize::try_from(length_field.get_u32_le()).map_err(|_| BackupError::Altered)?;
        let data = file.slice(PREFIX_BYTES + header_length..file.len() - DIGEST_BYTES);
        Ok(Self { header, file, data })
    }

    /// The header, which names the cluster and the log index of the backup.
    #[must_use]
    pub const fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// The bytes of the file.
    #[must_use]
    pub const fn file(&self) -> &Bytes {
        &self.file
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.header.cluster()
    }

    /// The index of the last entry that the state includes.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.header.index()
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.file[self.file.len() - DIGEST_BYTES..])
    }

    /// Returns the backup's state as the starting point of a restored cluster.
    pub(crate) fn epoch_start(&self) -> EpochStart {
        EpochStart::new(Some((self.header.meta(), self.data())), Vec::new())
    }

    /// The state, encoded as in a snapshot.
    pub(crate) const fn data(&self) -> &Bytes {
        &self.data
    }
}

/// Returns the name that stands for the cluster whose real name has this `hash`.
pub(super) fn hashed_name(hash: [u8; 16]) -> String {
    format!("#{:032x}", u128::from_be_bytes(hash))
}

/// The maximum length of the header, in bytes. The largest possible configuration fits.
const HEADER_BYTES_MAX: usize = 4 << 20;

/// The header of a backup, which names the source cluster, its members, and the log index of the
/// state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupHeader {
    cluster: String,
    machine: Option<MachineName>,
    source: MemberId,
    meta: SnapshotMeta,
    bytes: u64,
}

/// Verifies a backup that arrives in chunks, while buffering only its header.
///
/// Pass each chunk to [`update`](Self::update), and call [`finish`](Self::finish) after the last
/// one.
pub struct BackupVerifier {
    /// The part of the prefix and the header that has arrived so far.
    header_buffer: Vec<u8>,
    /// The last bytes received, which are the trailing hash if the file ends here.
    tail: Vec<u8>,
    hash: Blake2b,
    bytes: u64,
}

impl fmt::Debug for BackupVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupVerifier").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl BackupHeader {
    /// The cluster's name. A data directory has only a hash of it, so the backup of a
    /// [`Replay`](crate::Replay) has `#` and that hash, which a restore accepts for the name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Whether the backup belongs to the cluster with this name.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of(&self, cluster: &str) -> bool {
        self.cluster == cluster || self.cluster == hashed_name(digest(cluster.as_bytes()))
    }

    /// The index of the last entry that the state includes.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.meta.last.index
    }

    /// The id of the member that took the backup.
    #[must_use]
    pub const fn source_node(&self) -> u64 {
        self.source.node.0
    }

    /// The ids of the cluster's members.
    pub fn members(&self) -> impl Iterator<Item = u64> + '_ {
        self.meta.configuration.members().map(|(member, _)| member.id.node.0)
    }

    /// Returns the members as entries of a topology.
    #[doc(hidden)]
    pub fn topology_members(&self) -> Result<Vec<crate::cluster::topology::Member>, OpenError> {
        super::links::topology_members(&self.meta.configuration)
    }

    /// The length of the file, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn source(&self) -> MemberId {
        self.source
    }

    pub(crate) const fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// The state machine that wrote the data. A file of version 1 names none.
    pub(crate) const fn machine(&self) -> Option<&MachineName> {
        self.machine.as_ref()
    }

    /// Parses the header of a backup file whose total length is `bytes`.
    fn decode(header: &[u8], version: u32, bytes: u64) -> Option<Self> {
        let mut rest = Bytes::copy_from_slice(header);
        let index = Index(rest.try_get_u64_le().ok()?);
        let last = EntryId::new(Term(rest.try_get_u64_le().ok()?), index);
        let time = LogTime(rest.try_get_u64_le().ok()?);
        let node = NodeId(rest.try_get_u64_le().ok()?);
        let source = MemberId::new(node, Incarnation(rest.try_get_u64_le().ok()?));
        // Skip the data length.
        rest.try_get_u64_le().ok()?;

        let name_length = usize::from(rest.try_get_u8().ok()?);
        if name_length > rest.len() {
            return None;
        }
        let cluster = String::from_utf8(rest.split_to(name_length).to_vec()).ok()?;

        let machine = match version {
            UNNAMED_VERSION => None,
            _ => Some(machine_name::decode(&mut rest, version == TYPED_VERSION)?),
        };

        let configuration = Configuration::decode(rest).ok()?;
        // The file does not store the configuration's own index, so use the backup's index.
        let meta = SnapshotMeta { last, time, configuration, configuration_index: index };
        Some(Self { cluster, machine, source, meta, bytes })
    }
}

impl Default for BackupVerifier {
    fn default() -> Self {
        Self::new()
    }
}

impl BackupVerifier {
    /// Creates a verifier that expects the first byte of a file.
    #[must_use]
    pub fn new() -> Self {
        let hash = Blake2b::new(DIGEST_BYTES).expect("32 is a valid BLAKE2b output length");
        Self { header_buffer: Vec::new(), tail: Vec::new(), hash, bytes: 0 }
    }

    /// Processes the next chunk of the file. Chunks may have any length.
    ///
    /// # Errors
    /// Fails as soon as the data cannot be a backup of a supported version. Do not use the verifier
    /// after an error.
    pub fn update(&mut self, chunk: &[u8]) -> Result<(), BackupError> {
        self.bytes = self.bytes.saturating_add(chunk.len() as u64);

        let mut rest = chunk;
        // Each step completes one part: first the fixed-size prefix, which states the length of the
        // header, and then the header.
        while let Some(missing) = self.missing_header_bytes()?
            && !rest.is_empty()
        {
            let (header_part, remainder) = rest.split_at(missing.min(rest.len()));
            self.header_buffer.extend_from_slice(header_part);
            rest = remainder;
        }

        // Hold back the last bytes from hashing, because they may be the trailing hash.
        self.tail.extend_from_slice(chunk);
        let hashable = self.tail.len().saturating_sub(DIGEST_BYTES);
        self.hash.update(&self.tail[..hashable]).expect("the hasher is not finalized");
        self.tail.drain(..hashable);
        Ok(())
    }

    /// Completes the verification after the last chunk, and returns the header.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn finish(mut self) -> Result<BackupHeader, BackupError> {
        let missing = self.missing_header_bytes()?;
        if self.header_buffer.len() < PREFIX_BYTES {
            return Err(BackupError::Other);
        }

        let length = self.header_length();
        let expected_length =
            self.header_buffer[PREFIX_BYTES..].get(DATA_LENGTH_FIELD).and_then(|mut bytes| {
                let data_length = bytes.try_get_u64_le().ok()?;
                Some(data_length.saturating_add((PREFIX_BYTES + length + DIGEST_BYTES) as u64))
            });

        let found = self.bytes;
        match expected_length {
            Some(expected) if missing.is_none() && found == expected => {}
            Some(expected) => return Err(BackupError::Length { found, expected }),
            // The file ends before the data length, so only a lower bound on its length is known.
            None => {
                let expected = (PREFIX_BYTES + length) as u64;
                return Err(BackupError::Length { found, expected });
            }
        }

        let digest = self.hash.finalize().expect("the hasher is not finalized");
        if digest.as_ref() != self.tail {
            return Err(BackupError::Altered);
        }

        // The hash matches, so the header was written by a build with this format version.
        let header = &self.header_buffer[PREFIX_BYTES..];
        BackupHeader::decode(header, self.version(), found).ok_or(BackupError::Altered)
    }

    /// Returns the number of bytes of the prefix and the header that are still missing, or `None`
    /// if both are complete. Fails if the bytes received so far are invalid.
    fn missing_header_bytes(&self) -> Result<Option<usize>, BackupError> {
        let magic_length = self.header_buffer.len().min(MAGIC.len());
        if self.header_buffer[..magic_length] != MAGIC[..magic_length] {
            return Err(BackupError::Other);
        }

        // After the magic bytes, the prefix holds the format version and the header length.
        if self.header_buffer.len() < PREFIX_BYTES {
            return Ok(Some(PREFIX_BYTES - self.header_buffer.len()));
        }
        let found = self.version();
        if !(UNNAMED_VERSION..=TYPED_VERSION).contains(&found) {
            return Err(BackupError::Version { found });
        }

        let length = self.header_length();
        if !(HEADER_BYTES..=HEADER_BYTES_MAX).contains(&length) {
            return Err(BackupError::Altered);
        }
        let remaining = PREFIX_BYTES + length - self.header_buffer.len();
        Ok((remaining > 0).then_some(remaining))
    }

    /// The format version, as stated in the prefix.
    fn version(&self) -> u32 {
        let mut bytes = &self.header_buffer[VERSION_FIELD];
        bytes.get_u32_le()
    }

    /// The length of the header, as stated in the prefix.
    fn header_length(&self) -> usize {
        let mut bytes = &self.header_buffer[HEADER_LENGTH_FIELD];
        usize::try_from(bytes.get_u32_le()).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use holm_raft_core::{Configuration, EntryId, Incarnation, LogTime, Member, NodeId, Term};

    /// Returns a small backup of the cluster "harbour" at index 9, taken by its only member, node
    /// 2.
    pub(crate) fn backup() -> Backup {
        let source = MemberId::new(NodeId(2), Incarnation(7));
        let member = Member { id: source, info: Bytes::from_static(b"info") };
        let meta = SnapshotMeta {
            last: EntryId::new(Term(3), Index(9)),
            time: LogTime(5),
            configuration: Configuration::new([member]),
            configuration_index: Index(9),
        };
        Backup::encode("harbour".into(), None, source, meta, b"the state")
    }

    #[test]
    fn backup_round_trips() {
        let backup = backup();
        let read = Backup::read(backup.file().clone()).unwrap();
        assert_eq!(read, backup);
        let header = read.header();
        assert_eq!((read.cluster(), read.index(), header.source_node()), ("harbour", Index(9), 2));
        assert_eq!(header.members().collect::<Vec<_>>(), [2]);
        assert_eq!(header.bytes(), read.file().len() as u64);
        assert_eq!(&read.data()[..], b"the state");
    }

    /// Reading a backup fails if the file is truncated at any length, is extended, or has a flipped
    /// bit in any byte.
    #[test]
    fn truncation_and_corruption_are_detected() {
        let file = backup().file().clone();
        for length in 0..file.len() {
            // A file that ends within the fixed-size prefix is not recognized as a backup
            // (`Other`).
            let error = Backup::read(file.slice(..length)).unwrap_err();
            assert!(
                matches!(error, BackupError::Other | BackupError::Length { .. }),
                "{length}: {error}"
            );
        }
        let longer = Backup::read([&file[..], b"\0"].concat().into()).unwrap_err();
        assert!(matches!(longer, BackupError::Length { .. }), "{longer}");
        for position in 0..file.len() {
            // Flip the lowest and the highest bit.
            for bit in [1, 0x80] {
                let mut altered = file.to_vec();
                altered[position] ^= bit;
                assert!(Backup::read(altered.into()).is_err(), "byte {position}");
            }
        }
    }

    #[test]
    fn newer_format_version_is_rejected() {
        let mut file = backup().file().to_vec();
        // The format version is a little-endian u32 after the 8 magic bytes.
        file[8] = 4;
        assert_eq!(Backup::read(file.into()), Err(BackupError::Version { found: 4 }));
    }

    /// The streaming verifier accepts a valid backup in chunks of any size, from one byte to more
    /// than the whole file. It holds back at most the bytes that may be the file's trailing hash
    /// (`tail`).
    #[test]
    fn verifier_accepts_any_chunk_size() {
        let backup = backup();
        let file = backup.file();
        for size in (1..=file.len()).chain([file.len() + 1]) {
            let mut verifier = BackupVerifier::new();
            for chunk in file.chunks(size) {
                verifier.update(chunk).expect("the chunk is valid");
                assert!(verifier.tail.len() <= DIGEST_BYTES, "only the possible hash is buffered");
            }
            assert_eq!(verifier.finish().as_ref(), Ok(backup.header()), "chunks of {size}");
        }
    }

    #[test]
    fn oversized_header_is_rejected_early() {
        let mut file = backup().file().to_vec();
        // Bytes 12 to 15 hold the header's length. An impossible length must fail in `update`,
        // before the verifier buffers that much data.
        file[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(BackupVerifier::new().update(&file), Err(BackupError::Altered));
    }
}
