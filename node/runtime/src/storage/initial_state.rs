//! The record file with the state in memory to which a log without a snapshot applies:
//!
//! ```text
//! version u8 = 1 │ hash u64 │ the state, as in a snapshot
//! ```

use super::{is_disk_full, record_file};
use bytes::Bytes;
use holm_raft_core::MemberId;
use holm_wal::Disk;
use std::io;

pub(crate) const FILE: &str = "initial-state";
const VERSION: u8 = 1;

#[derive(Clone)]
pub(crate) struct InitialState {
    pub(crate) hash: u64,
    pub(crate) snapshot: Bytes,
}

impl InitialState {
    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (hash, snapshot) = body.strip_prefix(&[VERSION])?.split_first_chunk()?;
        Some(Self { hash: u64::from_le_bytes(*hash), snapshot: Bytes::copy_from_slice(snapshot) })
    }

    /// Saves the state, unless the disk is full. Peers can supply what a missing file lacks.
    pub(crate) fn save(&self, disk: &dyn Disk, me: MemberId) -> io::Result<()> {
        let body = [&[VERSION][..], &self.hash.to_le_bytes(), &self.snapshot].concat();
        match record_file::save(disk, FILE, me, &body) {
            Err(error) if is_disk_full(&error) => Ok(()),
            result => result,
        }
    }

    pub(crate) fn remove(disk: &dyn Disk) -> io::Result<()> {
        record_file::remove(disk, FILE)
    }
}
