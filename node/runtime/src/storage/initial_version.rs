//! The record file with the state version at which a member began to serve: `FORMAT`, and the
//! version as a little-endian `u32`.

use super::member_files::MemberFiles;
use super::open::OpenedStorage;
use super::{is_disk_full, record_file};
use crate::state::replica::epoch_start;
use holm_raft_core::{Index, MemberId};
use holm_wal::{Disk, Error};
use std::io;

pub(crate) const FILE: &str = "initial-version";
const FORMAT: u8 = 1;
/// The recorded value until the member has begun to serve.
const UNDECIDED: u32 = u32::MAX;

/// Returns the highest version for which the member may have to wait. Marks new storage as such,
/// because its log and snapshots will not reveal that after a restart.
pub(crate) fn open(
    disk: &dyn Disk,
    storage: &OpenedStorage,
    files: &MemberFiles,
) -> Result<u32, Error> {
    let me = storage.wal.identity().member;
    if let Some(version) = files.initial_version {
        return Ok(version);
    }
    if !is_new(storage, files) {
        return Ok(0);
    }

    // A full disk must not prevent the start.
    match save(disk, me, UNDECIDED) {
        Err(source) if !is_disk_full(&source) => {
            Err(Error::Io { doing: "writing", name: FILE.into(), source })
        }
        _ => Ok(UNDECIDED),
    }
}

pub(crate) fn save(disk: &dyn Disk, me: MemberId, version: u32) -> io::Result<()> {
    record_file::save(disk, FILE, me, &[&[FORMAT][..], &version.to_le_bytes()].concat())
}

pub(super) fn decode(body: &[u8]) -> Option<u32> {
    let version = body.strip_prefix(&[FORMAT])?.first_chunk()?;
    Some(u32::from_le_bytes(*version))
}

/// Whether the member has yet to apply an entry from a leader.
fn is_new(storage: &OpenedStorage, files: &MemberFiles) -> bool {
    if let Some(identity) = &files.identity {
        return !identity.is_established;
    }

    // The log ends where a restore has left it, or at the first configuration.
    let last = storage.wal.last().index;
    match &storage.snapshot {
        Some(snapshot) => {
            snapshot.data.starts_with(&[epoch_start::VERSION]) && last <= snapshot.meta.last.index
        }
        None => last <= Index(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_format_1_is_decoded() {
        assert_eq!(decode(&[1, 7, 1, 0, 0]), Some(263));
        assert_eq!(decode(&[2, 7, 1, 0, 0]), None);
    }
}
