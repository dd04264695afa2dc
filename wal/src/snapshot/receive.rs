//! Receiving a snapshot in chunks. `Transfer` is the state machine that stores chunks and aborts a
//! transfer that cannot succeed. `TransferFiles` holds the two files of a running transfer: the
//! future snapshot file, complete with its header so that finishing takes only a rename, and the
//! progress file, which records how much data is durable.

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::log::segment::is_disk_full;
use crate::snapshot::file::{self, Snapshot, SnapshotHeader, snapshot_name};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32fast::Hasher;
use holm_raft_core::{Chunk, EntryId, Index, Partial, SnapshotId, Term};
use std::io;
use std::sync::Arc;

/// The state of the incoming snapshot transfer.
pub(super) enum Transfer {
    /// There is no transfer.
    None,
    /// The transfer is in progress, or complete but not yet finished.
    InProgress(TransferFiles),
    /// The transfer was aborted. Further chunks are ignored until a chunk at offset 0 restarts the
    /// transfer. `reason` is reported once.
    Aborted { id: SnapshotId, reason: Option<String>, lacks_space: bool },
    /// A job has taken the transfer. If that job fails, this state persists until a restart
    /// determines what is durable.
    CheckedOut,
}

/// The open files and the progress of an incoming snapshot transfer.
pub(super) struct TransferFiles {
    partial: Partial,
    /// The checksum of the bytes stored so far.
    prefix_checksum: u32,
    file: Arc<dyn File>,
    /// The offset of the data in the file.
    data_start: u64,
    progress: ProgressFile,
    /// The number of bytes that the progress file durably records; `None` until the file names are
    /// durable.
    durable_bytes: Option<u64>,
}

/// The reason that a chunk was not stored.
enum StoreError {
    /// The snapshot must be rejected, but the disk is healthy.
    Rejected(String),
    /// The snapshot does not fit.
    NoSpace(String),
    Disk(io::Error),
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

impl Transfer {
    /// Stores chunks, makes them durable, and returns the new state of the transfer.
    ///
    /// # Panics
    /// If a chunk neither starts at offset 0 nor follows the stored data.
    pub(super) fn store(mut self, disk: &dyn Disk, chunks: &[Chunk]) -> io::Result<Self> {
        for chunk in chunks {
            self = self.write_chunk(disk, chunk)?;
        }

        let Self::InProgress(mut files) = self else { return Ok(self) };
        match files.make_durable(disk) {
            Ok(()) => Ok(Self::InProgress(files)),
            Err(failure) => Self::handle_failure(disk, files.partial.id(), failure),
        }
    }

    /// Writes one chunk without syncing, and returns the new state of the transfer. A chunk at
    /// offset 0 replaces any previous transfer. Later chunks of an aborted transfer are ignored.
    fn write_chunk(self, disk: &dyn Disk, chunk: &Chunk) -> io::Result<Self> {
        let id = chunk.id();
        let mut files = match self {
            Self::Aborted { id: aborted_id, .. } if aborted_id == id && chunk.offset > 0 => {
                return Ok(self);
            }
            Self::InProgress(files) if files.is_next_chunk(chunk) => files,
            previous => {
                assert!(
                    chunk.offset == 0,
                    "a chunk of snapshot {} does not follow the stored data: its offset is {}, \
                     after {} durable bytes",
                    id.last,
                    chunk.offset,
                    previous.progress().and_then(|(_, bytes)| bytes).unwrap_or(0)
                );
                previous.discard(disk)?;
                match TransferFiles::create(disk, chunk) {
                    Ok(files) => files,
                    Err(failure) => return Self::handle_failure(disk, id, failure),
                }
            }
        };

        match files.write_chunk(chunk) {
            Ok(()) => Ok(Self::InProgress(files)),
            Err(failure) => Self::handle_failure(disk, id, failure),
        }
    }

    /// Handles a failure to store a chunk. A disk error is returned; a rejected snapshot aborts the
    /// transfer and removes its files.
    fn handle_failure(disk: &dyn Disk, id: SnapshotId, failure: StoreError) -> io::Result<Self> {
        let lacks_space = matches!(failure, StoreError::NoSpace(_));
        match failure {
            StoreError::Disk(error) => Err(error),
            StoreError::Rejected(reason) | StoreError::NoSpace(reason) => {
                remove_files(disk, &id.last)?;
                Ok(Self::Aborted { id, reason: Some(reason), lacks_space })
            }
        }
    }

    /// Removes the files of the transfer, if it has any.
    fn discard(self, disk: &dyn Disk) -> io::Result<()> {
        match self {
            Self::InProgress(files) => files.remove(disk),
            Self::None | Self::Aborted { .. } => Ok(()),
            Self::CheckedOut => unreachable!("a job has checked out the transfer"),
        }
    }

    /// Aborts the transfer if the local snapshot that ends at index `newest` supersedes the
    /// incoming snapshot. Returns the transfer's files, which the caller must remove.
    pub(super) fn abort_if_outdated(&mut self, newest: Index) -> Option<TransferFiles> {
        match std::mem::replace(self, Self::None) {
            Self::InProgress(files) if files.partial.meta.last.index <= newest => {
                let id = files.partial.id();
                let reason = format!(
                    "snapshot {} was discarded: a snapshot up to entry {newest} already exists",
                    id.last
                );
                *self = Self::Aborted { id, reason: Some(reason), lacks_space: false };
                Some(files)
            }
            other => {
                *self = other;
                None
            }
        }
    }

    /// Returns the incoming snapshot's ID and the number of stored bytes. The byte count is `None`
    /// if the transfer was aborted.
    pub(super) fn progress(&self) -> Option<(SnapshotId, Option<u64>)> {
        match self {
            Self::None | Self::CheckedOut => None,
            Self::InProgress(files) => {
                let partial = &files.partial;
                Some((partial.id(), Some(partial.stored)))
            }
            Self::Aborted { id, .. } => Some((*id, None)),
        }
    }
}

impl TransferFiles {
    /// Finds a transfer that a restart interrupted and that can be resumed, and removes all other
    /// transfer files. `names` lists the directory and must be durable. `newest` is the last index
    /// of the newest local snapshot.
    pub(super) fn find(
        disk: &dyn Disk,
        names: &[String],
        newest: Index,
    ) -> Result<Option<Self>, Error> {
        let has_progress = names.iter().any(|name| name == PROGRESS_FILE_NAME);
        // If the progress file is unreadable, the transfer restarts from the beginning, which is
        // safe.
        let resumed = match has_progress.then(|| ProgressFile::open(disk)) {
            Some(Ok((progress, slots))) => Self::from_slots(disk, newest, progress, slots)?,
            Some(Err(_)) | None => None,
        };

        let kept_name = resumed.as_ref().map(|files| transfer_file_name(&files.last()));
        for name in names.iter().filter(|name| is_transfer_file(name)) {
            let should_keep =
                resumed.is_some() && name == PROGRESS_FILE_NAME || kept_name.as_ref() == Some(name);
            if !should_keep {
                disk.remove(name).map_err(Error::io("removing", name))?;
            }
        }
        Ok(resumed)
    }

    /// Resumes an interrupted snapshot transfer. The progress file has two slots, each of which
    /// records a number of durably received bytes; the valid slot with the most bytes is used.
    /// Returns `None` if no slot is valid, or if the incoming snapshot does not extend beyond
    /// `newest`, the last index of the newest local snapshot. `slots` has each slot's file offset.
    fn from_slots(
        disk: &dyn Disk,
        newest: Index,
        mut progress: ProgressFile,
        mut slots: Vec<(u64, Slot)>,
    ) -> Result<Option<Self>, Error> {
        slots.sort_by_key(|(_, slot)| std::cmp::Reverse(slot.stored));
        for (slot_offset, slot) in &slots {
            let Some((file, header)) = validate_slot(disk, newest, slot) else { continue };
            match progress.resume_from(*slot_offset, slot) {
                // The transfer restarts from the beginning, which is safe.
                Err(error) if is_disk_full(&error) => return Ok(None),
                result => result.map_err(Error::io("writing", PROGRESS_FILE_NAME))?,
            }

            let partial = Partial {
                meta: header.meta,
                length: header.length,
                checksum: slot.id.checksum,
                stored: slot.stored,
            };
            let resumed = Self {
                partial,
                prefix_checksum: slot.prefix_checksum,
                file,
                data_start: header.data_offset,
                progress,
                durable_bytes: Some(slot.stored),
            };
            return Ok(Some(resumed));
        }
        Ok(None)
    }

    /// Starts a transfer with its first chunk: creates the data file at its full size with the
    /// snapshot header, and creates the progress file.
    fn create(disk: &dyn Disk, chunk: &Chunk) -> Result<Self, StoreError> {
        let last = &chunk.meta.last;
        let classify = |error: io::Error| classify_error(error, last, chunk.length);
        let header =
            file::encode_header(&chunk.meta, chunk.length, chunk.checksum).map_err(classify)?;
        let data_start = header.len() as u64;
        let too_large = || classify(io::ErrorKind::FileTooLarge.into());
        let bytes = data_start.checked_add(chunk.length).ok_or_else(too_large)?;

        let file = disk.create_to_fill(&transfer_file_name(last), bytes).map_err(classify)?;
        let progress = ProgressFile::create(disk).map_err(classify)?;
        file.write(0, &[&header])?;

        let partial = Partial {
            meta: chunk.meta.clone(),
            length: chunk.length,
            checksum: chunk.checksum,
            stored: 0,
        };
        Ok(Self { partial, prefix_checksum: 0, file, data_start, progress, durable_bytes: None })
    }

    fn is_next_chunk(&self, chunk: &Chunk) -> bool {
        chunk.id() == self.partial.id() && chunk.offset == self.partial.stored
    }

    /// Writes the next chunk to the data file and updates the running checksum, without syncing.
    fn write_chunk(&mut self, chunk: &Chunk) -> Result<(), StoreError> {
        if chunk.end() > self.partial.length {
            let reason = format!(
                "snapshot {} was discarded: a chunk ends at byte {}, but the snapshot's \
                 length is {}; the sender is faulty, and the snapshot will be requested \
                 again",
                self.last(),
                chunk.end(),
                self.partial.length
            );
            return Err(StoreError::Rejected(reason));
        }

        let result = self.file.write(self.data_start + self.partial.stored, &[&chunk.data]);
        result.map_err(|error| classify_error(error, &self.last(), self.partial.length))?;

        let mut hasher = Hasher::new_with_initial(self.prefix_checksum);
        hasher.update(&chunk.data);
        self.prefix_checksum = hasher.finalize();
        self.partial.stored = chunk.end();
        Ok(())
    }

    /// Syncs the data, then records the progress durably. Once the data is complete, it is first
    /// read back and verified against the snapshot's checksum, because the disk may have corrupted
    /// it.
    fn make_durable(&mut self, disk: &dyn Disk) -> Result<(), StoreError> {
        let stored = self.partial.stored;
        if self.durable_bytes == Some(stored) {
            return Ok(());
        }

        let classify = |error| classify_error(error, &self.partial.meta.last, self.partial.length);
        self.file.sync().map_err(classify)?;
        if self.partial.is_complete()
            && file::checksum(&*self.file, self.data_start, stored)? != self.partial.checksum
        {
            let reason = format!(
                "snapshot {} was discarded: its {stored} bytes do not match its checksum; it \
                 was corrupted in transit or on disk, and will be requested again",
                self.last()
            );
            return Err(StoreError::Rejected(reason));
        }

        // On the first call, also make the names of the transfer's files durable.
        if self.durable_bytes.is_none() {
            disk.sync_directory()?;
        }

        let slot = Slot { id: self.partial.id(), stored, prefix_checksum: self.prefix_checksum };
        self.progress.write(&slot).map_err(classify)?;
        self.durable_bytes = Some(stored);
        Ok(())
    }

    /// Turns the complete transfer into the snapshot file for `last`, and makes the file name
    /// durable.
    ///
    /// # Errors
    /// If the disk fails, or has corrupted the data since it was stored.
    ///
    /// # Panics
    /// If the transfer is incomplete, or is for another snapshot.
    pub(super) fn finish(self, disk: &dyn Disk, last: &EntryId) -> io::Result<Snapshot> {
        let Self { partial, file, data_start, durable_bytes, .. } = self;
        let received = partial.meta.last;
        let stored = durable_bytes.unwrap_or(0);
        let length = partial.length;
        assert!(
            received == *last,
            "only the received snapshot can be finished: {received}, not {last}"
        );
        assert!(
            durable_bytes == Some(length),
            "all of snapshot {last} is stored: {stored} of {length} bytes"
        );

        let length = usize::try_from(partial.length).map_err(|_| io::ErrorKind::FileTooLarge)?;
        // The state machine will be restored from these bytes, and the log before them will be
        // discarded, so verify them once more. The check copies the bytes instead of using the
        // memory map, so a bad sector causes an error rather than SIGBUS.
        if file::checksum(&*file, data_start, partial.length)? != partial.checksum {
            return Err(io::Error::other(format!(
                "the disk has corrupted snapshot {last} since it was received"
            )));
        }
        let data = file.read(data_start, length)?;

        disk.rename(&transfer_file_name(last), &snapshot_name(last))?;
        disk.sync_directory()?;
        disk.remove(PROGRESS_FILE_NAME)?;
        Ok(Snapshot::with_checksum(partial.meta, data, partial.checksum))
    }

    /// Closes the files, so that their space can be freed in steps, and removes them durably.
    pub(super) fn remove(self, disk: &dyn Disk) -> io::Result<()> {
        let last = self.last();
        drop(self);
        remove_files(disk, &last)
    }

    fn last(&self) -> EntryId {
        self.partial.meta.last
    }

    pub(super) const fn partial(&self) -> &Partial {
        &self.partial
    }
}

/// Validates a slot of the progress file, which records how much of an incoming snapshot is stored.
/// The incoming snapshot must end after `newest`, the last index of the newest local snapshot. The
/// data file's header and stored prefix must match the slot's checksums. Returns the data file and
/// its header if the slot is valid.
fn validate_slot(
    disk: &dyn Disk,
    newest: Index,
    slot: &Slot,
) -> Option<(Arc<dyn File>, SnapshotHeader)> {
    let id = slot.id;
    let is_complete = slot.stored == id.length;
    if id.last.index <= newest
        || slot.stored > id.length
        || is_complete && slot.prefix_checksum != id.checksum
    {
        return None;
    }

    let file = disk.open(&transfer_file_name(&id.last)).ok()?;
    let header = SnapshotHeader::read(&*file).ok()?;
    let matches_id = header.meta.last == id.last && header.length == id.length;
    if !matches_id || !header.matches_checksum(id.checksum) {
        return None;
    }

    let prefix_checksum = file::checksum(&*file, header.data_offset, slot.stored).ok()?;
    (prefix_checksum == slot.prefix_checksum).then_some((file, header))
}

fn transfer_file_name(last: &EntryId) -> String {
    format!("receiving-{:016x}-{:016x}.holm", last.index.0, last.term.0)
}

pub(super) fn is_transfer_file(name: &str) -> bool {
    name == PROGRESS_FILE_NAME || name.starts_with("receiving-") && name.ends_with(".holm")
}

/// Durably removes a transfer's files, if they exist.
fn remove_files(disk: &dyn Disk, last: &EntryId) -> io::Result<()> {
    for name in [PROGRESS_FILE_NAME, &transfer_file_name(last)] {
        match disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    disk.sync_directory()
}

/// Classifies an I/O error while storing a snapshot of size `bytes`: lack of space rejects the
/// snapshot, and any other error is a disk failure.
fn classify_error(error: io::Error, last: &EntryId, bytes: u64) -> StoreError {
    use io::ErrorKind::{FileTooLarge, InvalidInput, OutOfMemory, QuotaExceeded, StorageFull};
    match error.kind() {
        FileTooLarge | InvalidInput | OutOfMemory | QuotaExceeded | StorageFull => {
            StoreError::NoSpace(format!(
                "snapshot {last} was discarded: no disk space for its {bytes} bytes \
                 ({error}); free some space, and the snapshot will be requested again"
            ))
        }
        _ => StoreError::Disk(error),
    }
}

/// The name of the progress file. There is only one, because only one transfer runs at a time.
const PROGRESS_FILE_NAME: &str = "receiving.progress";

const PROGRESS_MAGIC: [u8; 8] = *b"HOLMRECV";
const PROGRESS_VERSION: u32 = 1;
/// The distance between the slots: one sector, which is written atomically.
const SLOT_BYTES: u64 = 512;
const PROGRESS_FILE_BYTES: u64 = 2 * SLOT_BYTES;
/// The encoded size of a slot.
const ENCODED_SLOT_BYTES: usize = 64;
/// The size of a slot's magic, version and checksum.
const SLOT_PREFIX_BYTES: usize = 16;

/// `ProgressFile` records how much of an incoming snapshot is durable. The file has two slots in
/// separate sectors, which are written alternately, so a crash corrupts at most one.
/// `docs/internals/wal-format.md` has the diagram.
struct ProgressFile {
    file: Arc<dyn File>,
    /// The offset of the older slot, which is overwritten next.
    next_offset: u64,
}

/// The contents of a slot: the durable prefix of an incoming snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    id: SnapshotId,
    /// The length of the durable prefix, in bytes.
    stored: u64,
    /// The checksum of the durable prefix.
    prefix_checksum: u32,
}

impl ProgressFile {
    /// Creates the file with two empty slots. The name is durable after the next directory sync.
    fn create(disk: &dyn Disk) -> io::Result<Self> {
        Ok(Self { file: disk.create(PROGRESS_FILE_NAME, PROGRESS_FILE_BYTES)?, next_offset: 0 })
    }

    /// Opens the progress file, and returns it with its intact slots, each paired with its offset.
    fn open(disk: &dyn Disk) -> io::Result<(Self, Vec<(u64, Slot)>)> {
        let file = disk.open(PROGRESS_FILE_NAME)?;
        if file.len() != PROGRESS_FILE_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let mut slots = Vec::new();
        for offset in [0, SLOT_BYTES] {
            if let Some(slot) = decode_slot(file.copy(offset, ENCODED_SLOT_BYTES)?) {
                slots.push((offset, slot));
            }
        }
        Ok((Self { file, next_offset: 0 }, slots))
    }

    /// Writes `slot` over the older slot, and syncs the file.
    fn write(&mut self, slot: &Slot) -> io::Result<()> {
        self.file.write(self.next_offset, &[&encode_slot(slot)])?;
        self.file.sync()?;
        self.next_offset = SLOT_BYTES - self.next_offset;
        Ok(())
    }

    /// Resumes a transfer from the valid `slot` found at `offset`, by durably copying it over the
    /// other of the file's two slots.
    ///
    /// The copy has two purposes. After a failed sync or a process crash, the valid slot may exist
    /// only in the page cache. And the other slot may claim more bytes than the data file has. That
    /// slot is invalid now, but would look valid once those bytes are written again, even before
    /// they are durable.
    fn resume_from(&mut self, offset: u64, slot: &Slot) -> io::Result<()> {
        self.next_offset = SLOT_BYTES - offset;
        self.write(slot)
    }
}

/// Encodes a slot of the progress file: magic, version, checksum, snapshot ID and stored prefix.
fn encode_slot(slot: &Slot) -> Bytes {
    let mut body = BytesMut::with_capacity(ENCODED_SLOT_BYTES - SLOT_PREFIX_BYTES);
    body.put_u64_le(slot.id.last.index.0);
    body.put_u64_le(slot.id.last.term.0);
    body.put_u64_le(slot.id.length);
    body.put_u64_le(slot.stored);
    body.put_u32_le(slot.id.checksum);
    body.put_u32_le(slot.prefix_checksum);
    // Reserved.
    body.put_u64_le(0);

    let mut bytes = BytesMut::with_capacity(ENCODED_SLOT_BYTES);
    bytes.put_slice(&PROGRESS_MAGIC);
    bytes.put_u32_le(PROGRESS_VERSION);
    bytes.put_u32_le(crc32fast::hash(&body));
    bytes.put_slice(&body);
    bytes.freeze()
}

/// Decodes a slot. Returns `None` if its magic, version or checksum is wrong.
fn decode_slot(mut bytes: Bytes) -> Option<Slot> {
    if bytes.split_to(PROGRESS_MAGIC.len())[..] != PROGRESS_MAGIC
        || bytes.get_u32_le() != PROGRESS_VERSION
    {
        return None;
    }
    if bytes.get_u32_le() != crc32fast::hash(&bytes) {
        return None;
    }

    let index = Index(bytes.get_u64_le());
    let term = Term(bytes.get_u64_le());
    let length = bytes.get_u64_le();
    let stored = bytes.get_u64_le();
    let checksum = bytes.get_u32_le();
    let prefix_checksum = bytes.get_u32_le();
    let id = SnapshotId { last: EntryId::new(term, index), length, checksum };

    // The last field is reserved, and must be zero.
    (bytes.get_u64_le() == 0).then_some(Slot { id, stored, prefix_checksum })
}
