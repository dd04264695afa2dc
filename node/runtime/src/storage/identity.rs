//! The record file that names the state machine of a storage: `VERSION`, and the encoded
//! `Identity`.

use crate::messages::identity::{Identity, MachineName};
use crate::storage::{is_disk_full, record_file, run_job};
use holm_raft_core::MemberId;
use holm_wal::{Disk, Error};
use std::io;
use std::sync::Arc;

pub(crate) const FILE: &str = "state-machine";
const VERSION: u8 = 1;

/// Decodes the file's body. One of an unknown version counts as absent.
pub(super) fn decode(body: &[u8]) -> Option<Identity> {
    Identity::decode(body.strip_prefix(&[VERSION])?)
}

pub(crate) fn save(disk: &dyn Disk, me: MemberId, identity: &Identity) -> io::Result<()> {
    record_file::save(disk, FILE, me, &[&[VERSION], &identity.encode()[..]].concat())
}

/// Records the state machine of a storage that a restore or an import is about to fill.
pub(super) async fn create(
    disk: &Arc<dyn Disk>,
    me: MemberId,
    machine: MachineName,
) -> Result<(), Error> {
    let identity = Identity { machine, ..Identity::default() };
    let job_disk = Arc::clone(disk);
    let result = run_job(disk, Box::new(move || save(&*job_disk, me, &identity))).await;
    result.map_err(|source| Error::Io { doing: "writing", name: FILE.into(), source })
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
