//! What the names of the files in a data directory mean, according to the manual.

/// Returns whether a file exists only while a snapshot or a copy of the state is in transit.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with("spool-") || name.starts_with("receiving-") || is_unfinished_snapshot(name)
}

fn is_unfinished_snapshot(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(".holm.new")
}

/// Returns the last index of the complete snapshot with this name, if it is one.
pub(crate) fn snapshot_index(name: &str) -> Option<u64> {
    let (index, _term) = name.strip_prefix("snapshot-")?.strip_suffix(".holm")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok()
}

/// Returns a file's name without its numbers, such as `segment.wal`.
pub(crate) fn kind_of(name: &str) -> String {
    let (stem, extension) = name.split_at(name.find('.').unwrap_or(name.len()));
    let is_word = |part: &&str| !part.chars().all(|character| character.is_ascii_hexdigit());
    stem.split('-').filter(is_word).collect::<Vec<_>>().join("-") + extension
}
