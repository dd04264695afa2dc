//! What the names of the files in a data directory mean, according to the manual.

/// Returns whether a file exists only while a snapshot or a copy of the state is in transit.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with("spool-") || name.starts_with("receiving-") || is_unfinished_snapshot(name)
}

pub(super) fn is_unfinished_snapshot(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(".holm.new")
}

/// Returns the last index of the complete snapshot with this name, if it is one.
pub(super) fn snapshot_index(name: &str) -> Option<u64> {
    let (index, _term) = name.strip_prefix("snapshot-")?.strip_suffix(".holm")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok()
}

/// Returns whether only a member with a state machine has a file of this name.
pub(super) fn belongs_to_state(name: &str) -> bool {
    ["state-machine", "initial-state", "database-", "spool-"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}
