//! The file `endorsements` in the data directory. It holds the endorsement chains with which a
//! member proves its membership to peers with older logs. It also holds the retired public keys of
//! former members, which are not admitted even if the topology file lists them. It is a
//! [record file](super::record_file) with a postcard body.

use super::record_file;
use crate::messages::endorsement::{Chain, Key};
use holm_raft_core::MemberId;
use holm_wal::Disk;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

pub(crate) const FILE_NAME: &str = "endorsements";

/// The contents of the endorsements file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndorsementRecord {
    /// The epoch and index of the configuration that `chains` belong to.
    pub(crate) epoch: u64,
    pub(crate) index: u64,
    /// This member's endorsement chains, by the recipient's id.
    pub(crate) chains: BTreeMap<u64, Chain>,
    /// The retired keys, oldest first. The topology file alone cannot admit a peer with such a key.
    pub(crate) retired: Vec<Key>,
}

impl EndorsementRecord {
    /// Decodes the file's body. A missing or corrupt file yields an empty record, because the other
    /// members can issue new endorsements.
    pub(super) fn decode(body: &[u8]) -> Self {
        postcard::from_bytes(body).unwrap_or_default()
    }

    pub(crate) fn save(&self, disk: &dyn Disk, me: MemberId) -> io::Result<()> {
        let body = postcard::to_stdvec(self).expect("integers are always serializable");
        record_file::save(disk, FILE_NAME, me, &body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::member_files::MemberFiles;
    use holm_raft_core::{Incarnation, NodeId};
    use holm_wal::SimDisk;

    const ME: MemberId = MemberId::new(NodeId(4), Incarnation(7));

    fn record(index: u64) -> EndorsementRecord {
        EndorsementRecord { index, retired: vec![[9; 32]], ..EndorsementRecord::default() }
    }

    #[test]
    fn power_cut_leaves_old_or_new_record() {
        for (seed, operations) in (0..10).flat_map(|seed| (0..12).map(move |count| (seed, count))) {
            let disk = SimDisk::new(seed, SimDisk::inline_runner());
            record(1).save(&*disk.attach(), ME).expect("saved");
            disk.stop_after(disk.operations() + operations);
            let is_saved = record(2).save(&*disk.attach(), ME).is_ok();
            assert!(is_saved || operations < 11, "a save has fewer operations");
            disk.power_cut();
            disk.stop_after(u64::MAX);
            let loaded = MemberFiles::load(&*disk.attach(), ME).expect("read").endorsements;
            assert!(loaded == record(2) || !is_saved && loaded == record(1), "{loaded:?}");
            record(3).save(&*disk.attach(), ME).expect("saved after the restart");
        }
    }

    #[test]
    fn second_power_cut_keeps_loaded_record() {
        for seed in 0..1_200 {
            let disk = SimDisk::new(seed, SimDisk::inline_runner());
            let interrupt_save = |index, operations| {
                disk.stop_after(disk.operations() + operations);
                let _ = record(index).save(&*disk.attach(), ME);
                disk.power_cut();
                disk.stop_after(u64::MAX);
                MemberFiles::load(&*disk.attach(), ME).expect("read").endorsements.index
            };

            let first = interrupt_save(1, seed % 12);
            assert!(interrupt_save(2, seed / 12 % 12) >= first, "seed {seed}");
        }
    }

    #[test]
    fn corrupt_or_foreign_file_loads_as_empty() {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        record(1).save(&*disk.attach(), ME).expect("saved");
        let load = |me| MemberFiles::load(&*disk.attach(), me).expect("read").endorsements;
        assert_eq!(load(MemberId::new(ME.node, Incarnation(8))), EndorsementRecord::default());
        for byte in [0, 1, 18, 40] {
            disk.flip(FILE_NAME, byte, 1);
            assert_eq!(load(ME), EndorsementRecord::default(), "byte {byte}");
            disk.flip(FILE_NAME, byte, 1);
        }
        assert_eq!(load(ME), record(1));
    }
}
