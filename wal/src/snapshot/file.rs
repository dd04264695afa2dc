//! `Snapshot` and its file format: the file name, the header, and verified reading.
//! `docs/internals/wal-format.md` has the diagram.
//!
//! The file's checksum covers the header and the data, and is combined from separate checksums of
//! both. The header can therefore be written before the data has arrived, and the data checksum,
//! which is part of a `SnapshotId`, need not be computed twice.

use crate::disk::{Disk, File, SYNC_STEP_BYTES};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32fast::Hasher;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{
    Chunk, Configuration, EntryId, Index, LogTime, SnapshotId, SnapshotMeta, Term,
};
use std::io::{self, ErrorKind, Write};

const MAGIC: [u8; 8] = *b"HOLMSNAP";
const VERSION: u32 = 1;
/// The size of the magic, version and checksum.
const PREFIX_BYTES: usize = 16;
/// The size of the header fields that precede the configuration.
const FIXED_BYTES: usize = 64;
/// The size of one read while a file's checksum is computed, in bytes.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The serialized state of a state machine up to a log entry, with the metadata that Raft needs to
/// resume from that entry.
///
/// If the snapshot was read from a real disk, its data is a slice of the mapped file. Cloning is
/// cheap, and dropping the last clone unmaps the file.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// The last entry that the snapshot covers, and the configuration at that entry.
    pub meta: SnapshotMeta,
    /// The serialized state. Do not replace this field, because the snapshot stores its checksum.
    pub data: Bytes,
    checksum: u32,
}

impl Snapshot {
    /// Creates a snapshot, and computes the checksum of its data.
    #[must_use]
    pub fn new(meta: SnapshotMeta, data: Bytes) -> Self {
        let checksum = crc32fast::hash(&data);
        Self { meta, data, checksum }
    }

    /// Creates a snapshot whose data checksum is already known.
    pub(super) const fn with_checksum(meta: SnapshotMeta, data: Bytes, checksum: u32) -> Self {
        Self { meta, data, checksum }
    }

    /// Returns the name of the file in which the snapshot is saved.
    #[must_use]
    pub fn file_name(&self) -> String {
        snapshot_name(&self.meta.last)
    }

    /// Returns the snapshot's ID: its last entry, data length and data checksum.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        let length = self.data.len() as u64;
        SnapshotId { last: self.meta.last, length, checksum: self.checksum }
    }

    /// Returns the chunk of at most `bytes_max` bytes at `offset`, without copying. If `offset` is
    /// at or beyond the end of the data, returns an empty chunk at the end.
    #[must_use]
    pub fn chunk(&self, offset: u64, bytes_max: u64) -> Chunk {
        let length = self.data.len();
        let start = usize::try_from(offset).unwrap_or(length).min(length);
        let bytes = usize::try_from(bytes_max).unwrap_or(length).min(length - start);

        Chunk {
            meta: self.meta.clone(),
            length: length as u64,
            checksum: self.checksum,
            offset: start as u64,
            data: self.data.slice(start..start + bytes),
        }
    }
}

/// Returns the file name of the snapshot that ends at `last`. Names sort by index.
pub(super) fn snapshot_name(last: &EntryId) -> String {
    format!("snapshot-{:016x}-{:016x}.holm", last.index.0, last.term.0)
}

pub(super) fn is_snapshot(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(".holm")
}

/// The index of the last entry that the snapshot with this file name covers.
pub(crate) fn snapshot_index(name: &str) -> Option<Index> {
    const INDEX_DIGITS: usize = 16;

    let digits =
        name.strip_prefix("snapshot-")?.get(..INDEX_DIGITS).filter(|_| is_snapshot(name))?;
    u64::from_str_radix(digits, 16).ok().map(Index)
}

pub(super) fn is_unfinished(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(".holm.new")
}

/// Encodes the header of a snapshot file whose data has this length and checksum.
///
/// # Errors
/// `InvalidInput` if the configuration is too long.
pub(super) fn encode_header(meta: &SnapshotMeta, length: u64, checksum: u32) -> io::Result<Bytes> {
    let configuration = meta.configuration.encode();
    let configuration_len =
        u32::try_from(configuration.len()).map_err(|_| io::ErrorKind::InvalidInput)?;

    let mut body = BytesMut::with_capacity(FIXED_BYTES - PREFIX_BYTES + configuration.len());
    body.put_u64_le(meta.last.index.0);
    body.put_u64_le(meta.last.term.0);
    body.put_u64_le(meta.time.0);
    body.put_u64_le(meta.configuration_index.0);
    body.put_u64_le(length);
    body.put_u32_le(configuration_len);
    // Reserved.
    body.put_u32_le(0);
    body.put_slice(&configuration);

    let mut header = BytesMut::with_capacity(PREFIX_BYTES + body.len());
    header.put_slice(&MAGIC);
    header.put_u32_le(VERSION);
    header.put_u32_le(combine_checksums(crc32fast::hash(&body), length, checksum));
    header.put_slice(&body);
    Ok(header.freeze())
}

/// Combines the checksum of the header body with the length and checksum of the data into the
/// file's checksum.
fn combine_checksums(body_checksum: u32, length: u64, checksum: u32) -> u32 {
    let mut hasher = Hasher::new_with_initial(body_checksum);
    hasher.combine(&Hasher::new_with_initial_len(checksum, length));
    hasher.finalize()
}

/// A decoded but unverified snapshot header. Verify it with
/// [`matches_checksum`](Self::matches_checksum) before use.
pub(super) struct SnapshotHeader {
    pub(super) meta: SnapshotMeta,
    /// The length of the data, in bytes. The header and the data fill the file exactly.
    pub(super) length: u64,
    /// The size of the header, which is the file offset of the data.
    pub(super) data_offset: u64,
    /// The checksum that is stored in the file.
    stored_checksum: u32,
    /// The computed checksum of the header fields after the stored checksum.
    body_checksum: u32,
}

/// The reason that a snapshot file cannot be read.
pub(super) enum ReadError {
    Io(io::Error),
    Version(u32),
    Corrupt,
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl SnapshotHeader {
    /// Reads and decodes the header of a snapshot file, and checks that the lengths in the header
    /// match the file size.
    pub(super) fn read(file: &dyn File) -> Result<Self, ReadError> {
        use ReadError::{Corrupt, Version};

        if file.len() < FIXED_BYTES as u64 {
            return Err(Corrupt);
        }
        let mut bytes = file.copy(0, FIXED_BYTES)?;
        if bytes.split_to(MAGIC.len())[..] != MAGIC {
            return Err(Corrupt);
        }

        let version = bytes.get_u32_le();
        match (version, Self::read_fields(file, bytes)) {
            (VERSION, result) | (_, result @ Err(ReadError::Io(_))) => result,
            // The checksum of any later format covers its version. A checksum that is valid in the
            // current format therefore shows that only the version field is corrupt.
            (_, Ok(header))
                if header.matches_checksum(checksum(file, header.data_offset, header.length)?) =>
            {
                Err(Corrupt)
            }
            // No format has version 0.
            (0, _) => Err(Corrupt),
            (version, _) => Err(Version(version)),
        }
    }

    /// Decodes the rest of the header. `bytes` holds its fixed fields after the version.
    fn read_fields(file: &dyn File, mut bytes: Bytes) -> Result<Self, ReadError> {
        use ReadError::Corrupt;

        let stored_checksum = bytes.get_u32_le();
        let mut body_hasher = Hasher::new();
        body_hasher.update(&bytes);

        let index = Index(bytes.get_u64_le());
        let term = Term(bytes.get_u64_le());
        let time = LogTime(bytes.get_u64_le());
        let configuration_index = Index(bytes.get_u64_le());
        let length = bytes.get_u64_le();
        let configuration_bytes = bytes.get_u32_le();

        let end = FIXED_BYTES as u64 + u64::from(configuration_bytes);
        // The next field is reserved, and must be zero.
        if bytes.get_u32_le() != 0 || end.checked_add(length) != Some(file.len()) {
            return Err(Corrupt);
        }

        let configuration_bytes = usize::try_from(configuration_bytes).map_err(|_| Corrupt)?;
        let configuration = file.copy(FIXED_BYTES as u64, configuration_bytes)?;
        body_hasher.update(&configuration);
        let configuration = Configuration::decode(configuration).map_err(|_| Corrupt)?;

        let last = EntryId::new(term, index);
        let meta = SnapshotMeta { last, time, configuration, configuration_index };
        Ok(Self {
            meta,
            length,
            data_offset: end,
            stored_checksum,
            body_checksum: body_hasher.finalize(),
        })
    }

    /// Returns whether the header is intact and belongs to data with this checksum.
    pub(super) fn matches_checksum(&self, checksum: u32) -> bool {
        combine_checksums(self.body_checksum, self.length, checksum) == self.stored_checksum
    }
}

/// Reads and verifies a snapshot file. The checksum is computed from copies, so that a failing disk
/// causes an error rather than a signal. Only verified data is accessed through the memory map.
pub(super) fn read(file: &dyn File) -> Result<Snapshot, ReadError> {
    let header = SnapshotHeader::read(file)?;
    let checksum = checksum(file, header.data_offset, header.length)?;
    if !header.matches_checksum(checksum) {
        return Err(ReadError::Corrupt);
    }

    let length = usize::try_from(header.length).map_err(|_| ReadError::Corrupt)?;
    let data = file.read(header.data_offset, length)?;
    Ok(Snapshot::with_checksum(header.meta, data, checksum))
}

/// Computes the CRC-32 of `length` bytes at `offset` of a file.
pub(super) fn checksum(file: &dyn File, offset: u64, length: u64) -> io::Result<u32> {
    let mut hasher = Hasher::new();
    let mut hashed_bytes = 0;
    while hashed_bytes < length {
        // The simulator may lower the read size, and counts the reads after the first.
        limit::is_hit(Limit::SnapshotReadBytes, hashed_bytes > 0);
        let bytes_max = limit::value(Limit::SnapshotReadBytes, READ_BYTES_MAX);
        let read_len =
            usize::try_from(bytes_max.min(length - hashed_bytes)).expect("a MiB at most");

        hasher.update(&file.copy(offset + hashed_bytes, read_len)?);
        hashed_bytes += read_len as u64;
    }
    Ok(hasher.finalize())
}

/// Creates and syncs the snapshot file `name`, whose data is produced by `data`. Fails with
/// `InvalidData` unless `data` writes exactly `length` bytes. The header is written last, because
/// it contains the checksum of the data.
pub(super) fn write_streamed(
    disk: &dyn Disk,
    name: &str,
    meta: SnapshotMeta,
    length: u64,
    data: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<Snapshot> {
    // The header's size does not depend on the checksum, so measure it with a placeholder of 0.
    let start = encode_header(&meta, length, 0)?.len() as u64;
    let file = disk.create_to_fill(name, start + length)?;

    let mut writer =
        SnapshotWriter { file: &*file, offset: start, hasher: Hasher::new(), first_error: None };
    let result = data(&mut writer);
    // Prefer the writer's own I/O error, because `data` may have swallowed or wrapped it.
    writer.first_error.map_or(result, Err)?;
    if writer.offset != file.len() {
        return Err(length_mismatch_error());
    }

    let checksum = writer.hasher.finalize();
    file.write(0, &[&encode_header(&meta, length, checksum)?])?;
    file.sync()?;

    let data = file.read(start, usize::try_from(length).map_err(io::Error::other)?)?;
    Ok(Snapshot::with_checksum(meta, data, checksum))
}

fn length_mismatch_error() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the snapshot data does not have the announced length")
}

/// A writer that appends to a snapshot file, computes the data's checksum, and syncs periodically.
struct SnapshotWriter<'a> {
    file: &'a dyn File,
    offset: u64,
    hasher: Hasher,
    /// The first error. It is kept because encoders may swallow or wrap errors, and a failed sync
    /// must not be retried.
    first_error: Option<io::Error>,
}

impl SnapshotWriter<'_> {
    /// Writes `bytes` at the current offset, and syncs whenever a multiple of `SYNC_STEP_BYTES` is
    /// crossed. A sync of the log waits for the device's earlier writes, so one large write would
    /// stall the log.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.offset + bytes.len() as u64;
        if end > self.file.len() {
            return Err(length_mismatch_error());
        }

        self.file.write(self.offset, &[bytes])?;
        self.hasher.update(bytes);

        let start = std::mem::replace(&mut self.offset, end);
        let step = limit::value(Limit::UnsyncedSnapshotBytes, SYNC_STEP_BYTES);
        let is_due = limit::is_hit(Limit::UnsyncedSnapshotBytes, start / step != end / step);
        if is_due { self.file.sync() } else { Ok(()) }
    }
}

impl Write for SnapshotWriter<'_> {
    /// Writes at most `SYNC_STEP_BYTES`. After the first error, every further write fails.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(usize::try_from(SYNC_STEP_BYTES).expect("a few MiB"))];
        if self.first_error.is_none() {
            self.first_error = self.append(bytes).err();
        }

        self.first_error
            .as_ref()
            .map_or(Ok(bytes.len()), |error| Err(io::Error::other(error.to_string())))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
