//! The marker `cluster-exists-ID`, by which a member with empty storage remembers that member `ID`
//! has a cluster. All functions block.

use super::marker;
use holm_raft_core::NodeId;
use holm_wal::Disk;
use std::io::{self, ErrorKind};

pub(crate) const FILE: &str = "cluster-exists-ID";
const PREFIX: &str = "cluster-exists-";

/// Returns the member that has a cluster, according to the `names` of this member's files.
pub(super) fn find(names: &[String]) -> Option<NodeId> {
    names.iter().find_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).map(NodeId)
}

pub(crate) fn save(disk: &dyn Disk, caller: NodeId) -> io::Result<()> {
    match marker::create(disk, &format!("{PREFIX}{}", caller.0)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => disk.sync_directory(),
    }
}

pub(crate) fn clear(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list()? {
        if name.starts_with(PREFIX) {
            disk.remove(&name)?;
            disk.sync_directory()?;
        }
    }
    Ok(())
}
