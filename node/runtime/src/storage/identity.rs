//! The record file that names the state machine of a storage: `VERSION`, and the `Identity` in
//! postcard.

use crate::cluster::identity::Identity;
use crate::storage::{is_disk_full, record_file};
use holm_raft_core::MemberId;
use holm_wal::{Disk, Error};
use std::io;

pub(crate) const FILE: &str = "state-machine";
const VERSION: u8 = 1;

/// Returns the recorded identity. A file of an unknown version counts as absent.
pub(crate) fn load(disk: &dyn Disk, me: MemberId) -> Result<Option<Identity>, Error> {
    let failure = |source| Error::Io { doing: "reading", name: FILE.into(), source };
    let body = record_file::load(disk, FILE, me).map_err(failure)?.unwrap_or_default();
    Ok(body.strip_prefix(&[VERSION]).and_then(|rest| postcard::from_bytes(rest).ok()))
}

pub(crate) fn save(disk: &dyn Disk, me: MemberId, identity: &Identity) -> io::Result<()> {
    let body = postcard::to_stdvec(&(VERSION, identity)).map_err(io::Error::other)?;
    record_file::save(disk, FILE, me, &body)
}

/// Records the identity of a storage that has no commands yet. A full disk only loses the record of
/// any other program, and gets the new one once the member has applied the cluster's log.
pub(crate) fn claim(disk: &dyn Disk, me: MemberId, identity: &Identity) -> io::Result<()> {
    match save(disk, me, identity) {
        Err(error) if is_disk_full(&error) => {
            record_file::remove_if_present(disk, FILE)?;
            disk.sync_directory()
        }
        result => result,
    }
}
