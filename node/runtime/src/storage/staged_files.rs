//! The files of a staged backup in a member's storage.
//!
//! | file | contents | exists |
//! |---|---|---|
//! | `staged.new` | a part of a backup | while staging, and after an interruption |
//! | `staged-FINGERPRINT` | a backup | until the member belongs to a cluster |
//! | `restored-FINGERPRINT` | nothing | from then on, so that staging can be repeated |
//! | `origin` | a record file: `ORIGIN_VERSION`, `Origin` | from the formation on |
//!
//! All functions block.

use super::backup::Backup;
use super::open::OpenError;
use super::{known_cluster, marker, record_file};
use crate::config::mark::MARK;
use crate::messages::origin::{Fingerprint, Origin};
use bytes::Bytes;
use holm_raft_core::{MemberId, bug};
use holm_wal::{Disk, File};
use std::io::{self, ErrorKind, Write};

const UNFINISHED: &str = "staged.new";
const STAGED_PREFIX: &str = "staged-";
const RESTORED_PREFIX: &str = "restored-";
pub(super) const ORIGIN: &str = "origin";
const ORIGIN_VERSION: u8 = 1;
/// The number of bytes between two syncs of the copy, which bounds the buffered data.
const SYNC_STEP_BYTES: usize = 16 << 20;

/// The progress of a storage through a restore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    NotStaged,
    Interrupted,
    Staged(Fingerprint),
    Restored(Fingerprint),
}

impl Progress {
    /// Determines the progress from the `names` of a member's files.
    pub(super) fn find(names: &[String]) -> Self {
        if names.iter().any(|name| name == UNFINISHED) {
            bug!(InterruptedStagingIgnored => return Self::NotStaged);
            return Self::Interrupted;
        }

        let find = |prefix: &str| {
            names.iter().find_map(|name| Fingerprint::parse(name.strip_prefix(prefix)?))
        };
        if let Some(fingerprint) = find(STAGED_PREFIX) {
            return Self::Staged(fingerprint);
        }
        find(RESTORED_PREFIX).map_or(Self::NotStaged, Self::Restored)
    }
}

pub(crate) fn progress(disk: &dyn Disk) -> io::Result<Progress> {
    Ok(Progress::find(&disk.list()?))
}

/// Durably stages the backup whose `length` bytes `write` produces, in place of any other.
pub(super) fn save(
    disk: &dyn Disk,
    fingerprint: Fingerprint,
    length: u64,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    // The unfinished file keeps the member from starting without any backup.
    record_file::remove_if_present(disk, UNFINISHED)?;
    let file = disk.create_to_fill(UNFINISHED, length)?;
    disk.sync_directory()?;

    // A crash must not leave two backups, of which the member could choose the wrong one. The
    // backup also replaces the mark of an empty cluster.
    for name in disk.list()? {
        if name.starts_with(STAGED_PREFIX) || name.starts_with(RESTORED_PREFIX) || name == MARK {
            disk.remove(&name)?;
            disk.sync_directory()?;
        }
    }

    // A new backup shows that the operator wants a new cluster.
    known_cluster::clear(disk)?;

    write(&mut SequentialWriter::new(&*file))?;
    bug!(StagedBackupNotSynced => return disk.rename(UNFINISHED, &staged_name(fingerprint)));
    file.sync()?;

    disk.rename(UNFINISHED, &staged_name(fingerprint))?;
    disk.sync_directory()
}

/// Maps and verifies a staged backup.
pub(super) fn read(disk: &dyn Disk, fingerprint: Fingerprint) -> io::Result<Backup> {
    let file = disk.open(&staged_name(fingerprint))?;
    let length = usize::try_from(file.len()).map_err(|_| ErrorKind::FileTooLarge)?;
    let corrupt = |_| io::Error::new(ErrorKind::InvalidData, "it is corrupt");
    Backup::read(file.read(0, length)?).map_err(corrupt)
}

/// A verified backup from which the member is to form a cluster.
pub(crate) struct StagedBackup {
    pub(crate) fingerprint: Fingerprint,
    pub(crate) backup: Backup,
}

/// Loads the staged backup, if there is one.
pub(crate) fn load(disk: &dyn Disk) -> Result<Option<StagedBackup>, OpenError> {
    let find = || match progress(disk)? {
        Progress::NotStaged | Progress::Restored(_) => Ok(None),
        Progress::Interrupted => {
            Err(io::Error::new(ErrorKind::InvalidData, "its staging was interrupted"))
        }
        Progress::Staged(fingerprint) => {
            Ok(Some(StagedBackup { fingerprint, backup: read(disk, fingerprint)? }))
        }
    };

    find().map_err(|error| match error.kind() {
        ErrorKind::InvalidData | ErrorKind::FileTooLarge => {
            OpenError::Storage(format!("the staged backup is unusable ({error}); stage it again"))
        }
        _ => OpenError::of_disk("reading", "the staged backup", error),
    })
}

/// Replaces a staged backup that is no longer needed with a marker.
pub(crate) fn retire(disk: &dyn Disk, fingerprint: Fingerprint) -> io::Result<()> {
    bug!(RestoreNotRemembered => return disk.remove(&staged_name(fingerprint)));
    match marker::create(disk, &marker_name(fingerprint)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => disk.sync_directory()?,
    }
    record_file::remove_if_present(disk, &staged_name(fingerprint))
}

pub(crate) fn save_origin(disk: &dyn Disk, me: MemberId, origin: &Origin) -> io::Result<()> {
    bug!(OriginNotSaved => return Ok(()));
    record_file::save(disk, ORIGIN, me, &[&[ORIGIN_VERSION][..], &origin.encode()].concat())
}

/// Decodes the body of the file `origin`. One of an unknown version counts as absent.
pub(super) fn decode_origin(body: &[u8]) -> Option<Origin> {
    Origin::decode(Bytes::copy_from_slice(body.strip_prefix(&[ORIGIN_VERSION])?))
}

fn marker_name(fingerprint: Fingerprint) -> String {
    format!("{RESTORED_PREFIX}{fingerprint}")
}

fn staged_name(fingerprint: Fingerprint) -> String {
    format!("{STAGED_PREFIX}{fingerprint}")
}

/// Fills a file from its start.
pub(crate) struct SequentialWriter<'a> {
    file: &'a dyn File,
    offset: u64,
    unsynced_bytes: usize,
}

impl<'a> SequentialWriter<'a> {
    pub(crate) const fn new(file: &'a dyn File) -> Self {
        Self { file, offset: 0, unsynced_bytes: 0 }
    }
}

impl Write for SequentialWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes == SYNC_STEP_BYTES {
            self.file.sync()?;
            self.unsynced_bytes = 0;
        }

        let count = bytes.len().min(SYNC_STEP_BYTES - self.unsynced_bytes);
        self.file.write(self.offset, &[&bytes[..count]])?;
        self.offset += count as u64;
        self.unsynced_bytes += count;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
