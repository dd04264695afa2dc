//! Checks that a member's kind matches its storage, and keeps the marker file of a witness.
//!
//! A witness's log has the ids of the real entries, but no commands. As a data member's log, it
//! would pass all of Raft's checks and yield a wrong state. The configurations in the log don't
//! reveal that, because the log may end before the witness was added.

use super::marker;
use super::member_files::MemberFiles;
use crate::config::Config;
use crate::storage::open::OpenError;
use holm_raft_core::{Configuration, MemberId};
use holm_wal::Disk;

pub(super) const MARKER: &str = "witness";

/// Durably marks the storage of a witness with a file, of which only the name matters. Refuses
/// marked storage for any other member, because a witness's log has no commands.
pub(crate) fn check_marker(
    config: &Config,
    disk: &dyn Disk,
    files: &MemberFiles,
) -> Result<(), OpenError> {
    let failure = |error| OpenError::of_disk("writing", MARKER, error);

    match (config.is_witness(), files.is_witness) {
        (false, false) => return Ok(()),
        (false, true) => {
            return Err(OpenError::Storage(format!(
                "this storage belongs to a witness, and has no data; set `witness = true` for \
                 member {} in the topology, or empty the storage",
                config.node
            )));
        }
        (true, false) => {
            marker::create(disk, MARKER).map_err(failure)?;
        }
        // The file's creator may have crashed before the sync.
        (true, true) => {}
    }
    disk.sync_directory().map_err(failure)
}

/// Fails if the member's settings and the replicated configuration disagree about whether the
/// member is the witness.
pub(crate) fn check_kind(
    config: &Config,
    me: MemberId,
    configuration: &Configuration,
) -> Result<(), String> {
    let differs = configuration.contains(me) && configuration.is_witness(me) != config.is_witness();
    if differs { Err(kind_mismatch(config)) } else { Ok(()) }
}

/// Explains that the member's settings and the cluster disagree about whether it is the witness.
pub(crate) fn kind_mismatch(config: &Config) -> String {
    let node = config.node;
    if config.is_witness() {
        format!(
            "member {node} is configured as a witness, but is a data member of the cluster; remove \
             the member, and add it again as a witness with empty storage"
        )
    } else {
        format!(
            "member {node} is the cluster's witness, and has no data; set `witness = true` in its \
             own entry of the topology"
        )
    }
}
