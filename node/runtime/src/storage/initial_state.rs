//! The record file with the state in memory to which a log without a snapshot applies:
//!
//! ```text
//! version u8 = 1 │ hash u64 │ state version u32 │ the state, as in a snapshot
//! ```

use super::{is_disk_full, record_file};
use crate::messages::identity::{Contents, Identity};
use bytes::Bytes;
use holm_raft_core::MemberId;
use holm_wal::Disk;
use std::io;

pub(crate) const FILE: &str = "initial-state";
const VERSION: u8 = 1;

#[derive(Clone)]
pub(crate) struct InitialState {
    pub(crate) contents: Contents,
    pub(crate) snapshot: Bytes,
}

impl InitialState {
    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (hash, rest) = body.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let (version, snapshot) = rest.split_first_chunk()?;
        let contents = Contents::in_memory(u64::from_le_bytes(*hash), u32::from_le_bytes(*version));
        Some(Self { contents, snapshot: Bytes::copy_from_slice(snapshot) })
    }

    /// Returns a copy without bytes if `identity` records an empty store, for which 0.1.5 and 0.1.6
    /// have written no file.
    pub(super) fn implied_by(identity: &Identity) -> Option<Self> {
        let contents = identity.initial.filter(|initial| *initial == Contents::EMPTY_STORE)?;
        Some(Self { contents, snapshot: Bytes::new() })
    }

    /// Saves the state, or returns `false` if the disk is full. Peers can supply what a missing
    /// file lacks.
    pub(crate) fn save(&self, disk: &dyn Disk, me: MemberId) -> io::Result<bool> {
        let Contents { hash, version, .. } = self.contents;
        let body =
            [&[VERSION][..], &hash.to_le_bytes(), &version.to_le_bytes(), &self.snapshot].concat();
        match record_file::save(disk, FILE, me, &body) {
            Err(error) if is_disk_full(&error) => Ok(false),
            result => result.map(|()| true),
        }
    }

    pub(crate) fn remove(disk: &dyn Disk) -> io::Result<()> {
        record_file::remove(disk, FILE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_readable() {
        let state = InitialState::decode(&[1, 7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 3]).unwrap();
        assert_eq!((state.contents, &state.snapshot[..]), (Contents::in_memory(7, 2), &[3][..]));
    }
}
