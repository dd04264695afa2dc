//! The log and its two baselines, which write batches of records to preallocated files.

use crate::{HEADER_BYTES, entries_after};
use holm_benches::Result;
use holm_benches::records::Records;
use holm_raft_core::Entry;
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Wal};
use std::borrow::Borrow;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// A way to append records durably.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// Holm's log.
    Wal,
    /// One `pwrite` for each batch.
    Pwrite,
    /// A copy into a memory map.
    Mmap,
}

/// How far a batch gets before its write returns.
#[derive(Clone, Copy)]
pub enum WriteMode {
    /// The batch is durable.
    Synced,
    /// The kernel has the batch.
    Buffered,
}

impl Subject {
    /// The name in tables and plots.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Wal => "holm-wal",
            Self::Pwrite => "pwrite",
            Self::Mmap => "mmap",
        }
    }

    /// Generates records for payloads of `size` bytes. A baseline's records are longer by the
    /// header that the log adds.
    pub fn records(self, count: usize, size: usize) -> Records {
        let padding = if self == Self::Wal { 0 } else { HEADER_BYTES };
        Records::new(0, count, size + padding)
    }
}

/// Creates a log with segments of `file_bytes`.
pub fn empty_wal(disk: Arc<dyn Disk>, file_bytes: u64) -> Result<Wal> {
    let options = Options { segment_bytes: file_bytes };
    Ok(Wal::create_small(disk, options, Identity::default(), file_bytes)?)
}

/// Creates a log with segments of `file_bytes`. Returns a function that appends a range of
/// `records` as one batch.
pub fn wal(
    disk: Arc<dyn Disk>,
    file_bytes: u64,
    records: &Records,
    mode: WriteMode,
) -> Result<impl FnMut(Range<usize>) -> io::Result<()>> {
    let mut wal = empty_wal(disk, file_bytes)?;
    let entries = entries_after(wal.last().index, records);

    Ok(move |range: Range<usize>| append(&mut wal, &entries[range], mode))
}

/// Appends the entries as one batch, as a member does.
pub fn append(wal: &mut Wal, entries: &[Entry], mode: WriteMode) -> io::Result<()> {
    wal.append(&Batch { entries, ..Batch::default() }).map_err(io::Error::other)?;
    match mode {
        WriteMode::Synced => wal.sync().map(drop).map_err(io::Error::other),
        WriteMode::Buffered => wal.flush(),
    }
}

/// Returns a function that writes a range of `records` with one `pwrite`. The first record belongs
/// at offset `start` of `file`.
pub fn pwrite(
    file: impl Borrow<File>,
    start: u64,
    records: &Records,
    mode: WriteMode,
) -> impl FnMut(Range<usize>) -> io::Result<()> {
    let size = records[0].len();

    move |range: Range<usize>| {
        let file: &File = file.borrow();
        let offset = start + (range.start * size) as u64;
        file.write_all_at(records.joined(range.start, range.len()), offset)?;
        match mode {
            WriteMode::Synced => file.sync_data(),
            WriteMode::Buffered => Ok(()),
        }
    }
}

/// Creates and maps a file of `file_bytes`. Returns a function that copies a range of `records`
/// into the map.
pub fn mmap<'a>(
    directory: &Path,
    file_bytes: u64,
    records: &'a Records,
    mode: WriteMode,
) -> Result<impl FnMut(Range<usize>) -> io::Result<()> + use<'a>> {
    let file = RealDisk::open(directory)?.with_mmap_writes().create("baseline", file_bytes)?;
    let size = records[0].len();

    Ok(move |range: Range<usize>| {
        file.write((range.start * size) as u64, &[records.joined(range.start, range.len())])?;
        match mode {
            WriteMode::Synced => file.sync(),
            WriteMode::Buffered => Ok(()),
        }
    })
}
