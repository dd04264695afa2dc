//! The name of the state machine in a backup's header.
//!
//! The released tools refuse any other version of the file, and any bytes after the configuration.
//! Of a member's info they read only the epoch at its start, so the name is a trailer of the first
//! member's info. A backup's configuration never becomes that of a cluster.
//!
//! ```text
//! member info │ `MachineName` in postcard │ its length u16 │ "HOLMNAME"
//! ```

use crate::cluster::identity::MachineName;
use holm_raft_core::{Configuration, SnapshotMeta};

const MAGIC: &[u8] = b"HOLMNAME";

/// Adds `machine` to the metadata of a backup, unless the name exceeds the size of a member's info.
pub(crate) fn attach(meta: SnapshotMeta, machine: &MachineName) -> SnapshotMeta {
    let name = postcard::to_stdvec(machine).expect("a name is always serializable");
    let Ok(length) = u16::try_from(name.len()) else { return meta };

    let mut members: Vec<_> = meta.configuration.members().cloned().collect();
    let Some((first, _)) = members.first_mut() else { return meta };
    first.info = [&first.info[..], &name, &length.to_le_bytes(), MAGIC].concat().into();
    if first.info.len() > Configuration::INFO_BYTES_MAX {
        return meta;
    }

    let mut configuration = Configuration::with_roles(members);
    if let Some(witness) = meta.configuration.witness() {
        configuration = configuration.with_witness(witness.node);
    }
    SnapshotMeta { configuration, ..meta }
}

/// Returns the state machine of a backup. Releases before 0.1.4 recorded none.
pub(crate) fn read(meta: &SnapshotMeta) -> Option<MachineName> {
    let (first, _) = meta.configuration.members().next()?;
    let (rest, length) = first.info.strip_suffix(MAGIC)?.split_last_chunk()?;
    let start = rest.len().checked_sub(usize::from(u16::from_le_bytes(*length)))?;
    postcard::from_bytes(&rest[start..]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::backup::tests::backup;

    #[test]
    fn trailer_matches_golden_bytes() {
        let meta = backup().header().meta().clone();
        assert_eq!(read(&meta), None);

        let machine = MachineName { name: "shop".into(), is_database: true };
        let meta = attach(meta, &machine);
        let (first, _) = meta.configuration.members().next().unwrap();
        assert_eq!(&first.info[..], b"info\x04shop\x01\x06\x00HOLMNAME");
        assert_eq!(read(&meta), Some(machine));
    }
}
