//! A snapshot that arrives in chunks: `Transfer`, which stores chunks and gives up what can't be
//! kept, and `Receiving`, the two files of a running transfer. One is the later snapshot file,
//! complete with its header, so that finishing it only takes a rename. The other says how much of
//! it is durable.

use crate::disk::{Disk, File};
use crate::error::Error;
use crate::segment::is_full;
use crate::snapshots::file::{self, Snapshot, SnapshotHeader, name_of};
use crate::snapshots::progress::{self, ProgressFile, Slot};
use crc32fast::Hasher;
use holm_raft_core::{Chunk, EntryId, Index, Partial, SnapshotId};
use std::io;
use std::sync::Arc;

/// The state of the transfer.
pub(super) enum Transfer {
    /// There is none.
    None,
    /// It is running, or complete.
    UnderWay(Receiving),
    /// It was given up. Chunks that still arrive are ignored until one starts it again. `why` is
    /// returned once.
    GivenUp { id: SnapshotId, why: Option<String> },
    /// A job has it. If that job has failed, it stays like this until a restart finds out what is
    /// durable.
    Away,
}

/// The files of a transfer.
pub(super) struct Receiving {
    partial: Partial,
    /// The checksum of the bytes that are stored.
    sum: u32,
    file: Arc<dyn File>,
    /// The offset of the data in the file.
    data_start: u64,
    progress: ProgressFile,
    /// How many bytes the progress file durably states. `None` until the files' names are durable.
    durable: Option<u64>,
}

/// Why a chunk was not stored.
enum NotStored {
    /// The snapshot can't be kept, but the disk works.
    Refused(String),
    Disk(io::Error),
}

impl From<io::Error> for NotStored {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

impl Transfer {
    /// Stores chunks and makes them durable.
    ///
    /// # Panics
    /// If a chunk neither begins at 0 nor follows what is stored.
    pub(super) fn store(mut self, disk: &dyn Disk, chunks: &[Chunk]) -> io::Result<Self> {
        for chunk in chunks {
            self = self.add(disk, chunk)?;
        }
        let Self::UnderWay(mut receiving) = self else { return Ok(self) };
        match receiving.make_durable(disk) {
            Ok(()) => Ok(Self::UnderWay(receiving)),
            Err(failure) => Self::failed(disk, receiving.partial.id(), failure),
        }
    }

    fn add(self, disk: &dyn Disk, chunk: &Chunk) -> io::Result<Self> {
        let id = chunk.id();
        let mut receiving = match self {
            Self::GivenUp { id: given_up, .. } if given_up == id && chunk.offset > 0 => {
                return Ok(self);
            }
            Self::UnderWay(receiving) if receiving.comes_next(chunk) => receiving,
            earlier => {
                assert_eq!(
                    chunk.offset,
                    0,
                    "a chunk of snapshot {} follows nothing that is stored: {:?} is",
                    id.last,
                    earlier.stored()
                );
                earlier.discard(disk)?;
                match Receiving::begin(disk, chunk) {
                    Ok(receiving) => receiving,
                    Err(failure) => return Self::failed(disk, id, failure),
                }
            }
        };
        match receiving.add(chunk) {
            Ok(()) => Ok(Self::UnderWay(receiving)),
            Err(failure) => Self::failed(disk, id, failure),
        }
    }

    fn failed(disk: &dyn Disk, id: SnapshotId, failure: NotStored) -> io::Result<Self> {
        match failure {
            NotStored::Disk(error) => Err(error),
            NotStored::Refused(why) => {
                remove_files(disk, &id.last)?;
                Ok(Self::GivenUp { id, why: Some(why) })
            }
        }
    }

    fn discard(self, disk: &dyn Disk) -> io::Result<()> {
        match self {
            Self::UnderWay(receiving) => receiving.remove(disk),
            Self::None | Self::GivenUp { .. } => Ok(()),
            Self::Away => unreachable!("a job has taken it for itself"),
        }
    }

    /// Aborts the transfer if there is a snapshot up to `newest` and that is not older. Returns
    /// the transfer's files, which the caller must remove.
    pub(super) fn abort_if_outdated(&mut self, newest: Index) -> Option<Receiving> {
        match std::mem::replace(self, Self::None) {
            Self::UnderWay(receiving) if receiving.partial.meta.last.index <= newest => {
                let id = receiving.partial.id();
                let why = format!(
                    "snapshot {} was given up: there is one up to entry {newest} already",
                    id.last
                );
                *self = Self::GivenUp { id, why: Some(why) };
                Some(receiving)
            }
            other => {
                *self = other;
                None
            }
        }
    }

    /// How much of which snapshot is stored; the inner `None` if it was given up.
    pub(super) fn stored(&self) -> Option<(SnapshotId, Option<u64>)> {
        match self {
            Self::None | Self::Away => None,
            Self::UnderWay(receiving) => {
                let partial = &receiving.partial;
                Some((partial.id(), Some(partial.stored)))
            }
            Self::GivenUp { id, .. } => Some((*id, None)),
        }
    }
}

impl Receiving {
    /// Finds the transfer that was interrupted by a restart. Removes its files if it can't be
    /// continued because neither slot of the progress file is valid. The names must be durable.
    pub(super) fn find(
        disk: &dyn Disk,
        names: &[String],
        newest: Index,
    ) -> Result<Option<Self>, Error> {
        let has_progress = names.iter().any(|name| name == progress::NAME);
        // If the progress can't be read, the transfer starts again: that only costs time.
        let found = match has_progress.then(|| ProgressFile::open(disk)) {
            Some(Ok((progress, slots))) => Self::from_slots(disk, newest, progress, slots)?,
            Some(Err(_)) | None => None,
        };
        let kept = found.as_ref().map(|receiving| name_while_receiving(&receiving.last()));
        for name in names.iter().filter(|name| is_of_a_transfer(name)) {
            let keeps = found.is_some() && name == progress::NAME || kept.as_ref() == Some(name);
            if !keeps {
                disk.remove(name).map_err(Error::io("removing", name))?;
            }
        }
        Ok(found)
    }

    fn from_slots(
        disk: &dyn Disk,
        newest: Index,
        mut progress: ProgressFile,
        mut slots: Vec<(u64, Slot)>,
    ) -> Result<Option<Self>, Error> {
        slots.sort_by_key(|(_, slot)| std::cmp::Reverse(slot.stored));
        for (at, slot) in &slots {
            let Some((file, header)) = check(disk, newest, slot) else { continue };
            match progress.go_on_from(*at, slot) {
                // The transfer starts again: that only costs time.
                Err(error) if is_full(&error) => return Ok(None),
                written => written.map_err(Error::io("writing", progress::NAME))?,
            }
            let (stored, checksum) = (slot.stored, slot.id.checksum);
            let partial = Partial { meta: header.meta, length: header.length, checksum, stored };
            let (data_start, durable) = (header.bytes, Some(stored));
            let found = Self { partial, sum: slot.sum, file, data_start, progress, durable };
            return Ok(Some(found));
        }
        Ok(None)
    }

    /// Makes the files.
    fn begin(disk: &dyn Disk, chunk: &Chunk) -> Result<Self, NotStored> {
        let last = &chunk.meta.last;
        let refused = |error: io::Error| refused(error, last, chunk.length);
        let header =
            file::encode_header(&chunk.meta, chunk.length, chunk.checksum).map_err(refused)?;
        let data_start = header.len() as u64;
        let too_large = || refused(io::ErrorKind::FileTooLarge.into());
        let bytes = data_start.checked_add(chunk.length).ok_or_else(too_large)?;
        let file = disk.create_to_fill(&name_while_receiving(last), bytes).map_err(refused)?;
        let progress = ProgressFile::create(disk).map_err(refused)?;
        file.write(0, &[&header])?;
        let (meta, length, checksum) = (chunk.meta.clone(), chunk.length, chunk.checksum);
        let partial = Partial { meta, length, checksum, stored: 0 };
        Ok(Self { partial, sum: 0, file, data_start, progress, durable: None })
    }

    fn comes_next(&self, chunk: &Chunk) -> bool {
        chunk.id() == self.partial.id() && chunk.offset == self.partial.stored
    }

    fn add(&mut self, chunk: &Chunk) -> Result<(), NotStored> {
        if chunk.end() > self.partial.length {
            let why = format!(
                "snapshot {} was given up: a chunk of it ends at byte {}, but it has {}; its \
                 sender is faulty, and will be asked again",
                self.last(),
                chunk.end(),
                self.partial.length
            );
            return Err(NotStored::Refused(why));
        }
        let written = self.file.write(self.data_start + self.partial.stored, &[&chunk.data]);
        written.map_err(|error| refused(error, &self.last(), self.partial.length))?;
        let mut hasher = Hasher::new_with_initial(self.sum);
        hasher.update(&chunk.data);
        self.sum = hasher.finalize();
        self.partial.stored = chunk.end();
        Ok(())
    }

    /// Syncs the data, then the progress file. Complete data are read back in between and checked
    /// against the snapshot's checksum, since the disk may have damaged them.
    fn make_durable(&mut self, disk: &dyn Disk) -> Result<(), NotStored> {
        let stored = self.partial.stored;
        if self.durable == Some(stored) {
            return Ok(());
        }
        let refused = |error| refused(error, &self.partial.meta.last, self.partial.length);
        self.file.sync().map_err(refused)?;
        if self.partial.is_whole()
            && file::checksum(&*self.file, self.data_start, stored)? != self.partial.checksum
        {
            let why = format!(
                "snapshot {} was given up: its {stored} bytes do not match its checksum; it was \
                 damaged on its way or on the disk, and will be asked for again",
                self.last()
            );
            return Err(NotStored::Refused(why));
        }
        if self.durable.is_none() {
            disk.sync_directory()?;
        }
        let slot = Slot { id: self.partial.id(), stored, sum: self.sum };
        self.progress.write(&slot).map_err(refused)?;
        self.durable = Some(stored);
        Ok(())
    }

    /// Turns the complete transfer into the snapshot file for `last`, with a durable name.
    ///
    /// # Errors
    /// If the disk fails, or has damaged the data since they were stored.
    ///
    /// # Panics
    /// If it is another snapshot, or not complete.
    pub(super) fn finish(self, disk: &dyn Disk, last: &EntryId) -> io::Result<Snapshot> {
        let Self { partial, file, data_start, durable, .. } = self;
        assert_eq!(partial.meta.last, *last, "what is finished is what was received");
        assert_eq!(durable, Some(partial.length), "all of snapshot {last} is stored");
        let length = usize::try_from(partial.length).map_err(|_| io::ErrorKind::FileTooLarge)?;
        // The state will be made of these bytes, and the log before them will go. The kernel copies
        // them for this, so that a bad sector is an error and not a signal.
        if file::checksum(&*file, data_start, partial.length)? != partial.checksum {
            return Err(io::Error::other(format!(
                "the disk has damaged snapshot {last} since it was received"
            )));
        }
        let data = file.read(data_start, length)?;
        disk.rename(&name_while_receiving(last), &name_of(last))?;
        disk.sync_directory()?;
        disk.remove(progress::NAME)?;
        Ok(Snapshot::checked(partial.meta, data, partial.checksum))
    }

    /// Closes the files, so that their space is freed in steps, and removes them durably.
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

/// The file that a slot is about, if the slot's claim is right.
fn check(disk: &dyn Disk, newest: Index, slot: &Slot) -> Option<(Arc<dyn File>, SnapshotHeader)> {
    let id = slot.id;
    let whole = slot.stored == id.length;
    if id.last.index <= newest || slot.stored > id.length || whole && slot.sum != id.checksum {
        return None;
    }
    let file = disk.open(&name_while_receiving(&id.last)).ok()?;
    let header = SnapshotHeader::read(&*file).ok()?;
    let fits = header.meta.last == id.last && header.length == id.length;
    if !fits || !header.fits(id.checksum) {
        return None;
    }
    let sum = file::checksum(&*file, header.bytes, slot.stored).ok()?;
    (sum == slot.sum).then_some((file, header))
}

fn name_while_receiving(last: &EntryId) -> String {
    format!("receiving-{:016x}-{:016x}.holm", last.index.0, last.term.0)
}

pub(super) fn is_of_a_transfer(name: &str) -> bool {
    name == progress::NAME || name.starts_with("receiving-") && name.ends_with(".holm")
}

/// Durably removes a transfer's files, if they exist.
fn remove_files(disk: &dyn Disk, last: &EntryId) -> io::Result<()> {
    for name in [progress::NAME, &name_while_receiving(last)] {
        match disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    disk.sync_directory()
}

/// Distinguishes a snapshot that is too large from a failing disk.
fn refused(error: io::Error, last: &EntryId, bytes: u64) -> NotStored {
    use io::ErrorKind::{FileTooLarge, InvalidInput, OutOfMemory, QuotaExceeded, StorageFull};
    match error.kind() {
        FileTooLarge | InvalidInput | OutOfMemory | QuotaExceeded | StorageFull => {
            NotStored::Refused(format!(
                "snapshot {last} was given up: there is no room for its {bytes} bytes ({error}); \
                 free some space, it will be asked for again"
            ))
        }
        _ => NotStored::Disk(error),
    }
}
