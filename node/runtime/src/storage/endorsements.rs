//! The file `endorsements` beside the log: [`Record`] holds what a member needs to reach members
//! with older logs, and to return after an absence. The file is replaced atomically.
//!
//! ```text
//!  0         1                17
//! ┌─────────┬────────────────┬───────────────────┐
//! │ version │ checksum       │ Record (postcard) │
//! │ u8 = 1  │ 16 bytes       │                   │
//! └─────────┴────────────────┴───────────────────┘
//! ```
//! The checksum also covers the member's id and incarnation.

use crate::cluster::digest;
use crate::cluster::endorsement::{Chain, Key};
use holm_raft_core::MemberId;
use holm_wal::{Disk, Job};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

pub(crate) const NAME: &str = "endorsements";
const UNFINISHED: &str = "endorsements.new";
const VERSION: u8 = 1;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The epoch and index of the configuration that `chains` belong to.
    pub(crate) epoch: u64,
    pub(crate) index: u64,
    /// This member's chains, by the recipient's id.
    pub(crate) chains: BTreeMap<u64, Chain>,
    /// Keys for which the topology file is not trusted, oldest first.
    pub(crate) retired: Vec<Key>,
}

impl Record {
    /// Reads the file. A missing file is an empty record, and so is a corrupt one: the other
    /// members issue new endorsements.
    pub(crate) fn load(disk: &dyn Disk, me: MemberId) -> io::Result<Self> {
        let file = match disk.open(NAME) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            file => file?,
        };
        let length = usize::try_from(file.len()).map_err(|_| ErrorKind::FileTooLarge)?;
        Ok(Self::decode(&file.copy(0, length)?, me).unwrap_or_else(|| {
            tracing::warn!(node = me.node.0, "the file `{NAME}` is corrupt, and will be replaced");
            Self::default()
        }))
    }

    /// A job that replaces the file durably. One at a time.
    pub(crate) fn save_job(&self, disk: Arc<dyn Disk>, me: MemberId) -> Job {
        let body = postcard::to_stdvec(self).expect("made of numbers");
        let bytes = [&[VERSION][..], &checksum(&body, me), &body].concat();
        Box::new(move || {
            match disk.remove(UNFINISHED) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let file = disk.create_to_fill(UNFINISHED, bytes.len() as u64)?;
            file.write(0, &[&bytes])?;
            file.sync()?;
            disk.rename(UNFINISHED, NAME)?;
            disk.sync_directory()
        })
    }

    fn decode(bytes: &[u8], me: MemberId) -> Option<Self> {
        let (stated, body) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        (*stated == checksum(body, me)).then(|| postcard::from_bytes(body).ok())?
    }
}

fn checksum(body: &[u8], me: MemberId) -> [u8; 16] {
    let hash = digest::of(&[&me.node.0.to_le_bytes(), &me.incarnation.0.to_le_bytes(), body]);
    *hash.first_chunk().expect("32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Incarnation, NodeId};
    use holm_wal::SimDisk;

    const ME: MemberId = MemberId::new(NodeId(4), Incarnation(7));

    fn record(index: u64) -> Record {
        Record { index, retired: vec![[9; 32]], ..Record::default() }
    }

    #[test]
    fn save_with_power_cut_at_any_operation_leaves_the_old_or_the_new_record() {
        for (seed, operations) in (0..10).flat_map(|seed| (0..12).map(move |at| (seed, at))) {
            let disk = SimDisk::new(seed, SimDisk::at_once());
            record(1).save_job(disk.attach(), ME)().expect("saved");
            disk.stop_after(disk.operations() + operations);
            let is_saved = record(2).save_job(disk.attach(), ME)().is_ok();
            assert!(is_saved || operations < 11, "a save has fewer operations");
            disk.power_cut();
            disk.stop_after(u64::MAX);
            let found = Record::load(&*disk.attach(), ME).expect("read");
            assert!(found == record(2) || !is_saved && found == record(1), "{found:?}");
            record(3).save_job(disk.attach(), ME)().expect("saved after the restart");
        }
    }

    #[test]
    fn file_that_is_corrupt_or_of_another_incarnation_is_empty() {
        let disk = SimDisk::new(1, SimDisk::at_once());
        record(1).save_job(disk.attach(), ME)().expect("saved");
        let load = |me| Record::load(&*disk.attach(), me).expect("read");
        assert_eq!(load(MemberId::new(ME.node, Incarnation(8))), Record::default());
        for byte in [0, 1, 18, 40] {
            disk.flip(NAME, byte, 1);
            assert_eq!(load(ME), Record::default(), "byte {byte}");
            disk.flip(NAME, byte, 1);
        }
        assert_eq!(load(ME), record(1));
    }
}
