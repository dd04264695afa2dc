//! What the benchmarks of the log share.
#![forbid(unsafe_code)]

pub mod subjects;

use bytes::Bytes;
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_wal::{Disk, RealDisk};
use std::fs::{File, OpenOptions};
use std::path::Path;

/// The size of the header that the log writes before each record.
pub const HEADER_BYTES: usize = 40;

/// Wraps `records` in the entries that follow the index `last`. Build and drop them outside the
/// measured time, because the baselines have no such work.
#[must_use]
pub fn entries_after(last: Index, records: &[Bytes]) -> Vec<Entry> {
    let mut entries = Vec::with_capacity(records.len());
    for (index, data) in (last.0 + 1..).zip(records.iter().cloned()) {
        let id = EntryId::new(Term(1), Index(index));
        entries.push(Entry { id, time: LogTime(0), kind: EntryKind::Command, data });
    }
    entries
}

/// Creates a baseline's file in `directory`, in the same way as the log creates a segment.
///
/// # Errors
/// If the file can't be created.
pub fn prewritten_file(directory: &Path, bytes: u64) -> holm_benches::Result<File> {
    RealDisk::open(directory)?.create("baseline", bytes)?;
    Ok(OpenOptions::new().write(true).open(directory.join("baseline"))?)
}
