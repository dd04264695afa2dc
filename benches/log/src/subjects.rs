//! The log and its two baselines, which write equal bytes to preallocated files of equal size.

use holm_benches::Result;
use holm_benches::records::Records;
use holm_log_benches::{HEADER_BYTES, entries_after, prewritten_file};
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Wal};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// A way to append records durably.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Wal,
    Pwrite,
    Mmap,
}

/// Writes the records with these numbers, and syncs once.
pub(crate) type Commit<'a> = Box<dyn FnMut(Range<usize>) -> io::Result<()> + Send + 'a>;

impl Subject {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Wal => "holm-wal",
            Self::Pwrite => "pwrite",
            Self::Mmap => "mmap",
        }
    }

    /// Generates records for payloads of `size` bytes. A baseline's records are longer by the
    /// header that the log adds.
    pub(crate) fn records(self, count: usize, size: usize) -> Records {
        let padding = if self == Self::Wal { 0 } else { HEADER_BYTES };
        Records::new(0, count, size + padding)
    }

    /// Creates a file of `file_bytes` in `directory`, and prepares to append `records` to it.
    pub(crate) fn create<'a>(
        self,
        directory: &Path,
        file_bytes: u64,
        records: &'a Records,
    ) -> Result<Commit<'a>> {
        match self {
            Self::Wal => wal(directory, file_bytes, records),
            Self::Pwrite => pwrite(directory, file_bytes, records),
            Self::Mmap => mmap(directory, file_bytes, records),
        }
    }
}

fn wal<'a>(directory: &Path, file_bytes: u64, records: &'a Records) -> Result<Commit<'a>> {
    let disk = Arc::new(RealDisk::open(directory)?);
    let options = Options { segment_bytes: file_bytes };
    let mut wal = Wal::create_small(disk, options, Identity::default(), file_bytes)?;
    let entries = entries_after(wal.last().index, records);

    Ok(Box::new(move |range| {
        let batch = Batch { entries: &entries[range], ..Batch::default() };
        wal.append(&batch).map_err(io::Error::other)?;
        wal.sync().map_err(io::Error::other)?;
        Ok(())
    }))
}

fn pwrite<'a>(directory: &Path, file_bytes: u64, records: &'a Records) -> Result<Commit<'a>> {
    let file = prewritten_file(directory, file_bytes)?;

    Ok(Box::new(move |range| {
        let offset = range.start * records[0].len();
        file.write_all_at(records.joined(range.start, range.len()), offset as u64)?;
        file.sync_data()
    }))
}

fn mmap<'a>(directory: &Path, file_bytes: u64, records: &'a Records) -> Result<Commit<'a>> {
    let file = RealDisk::open(directory)?.with_mmap_writes().create("baseline", file_bytes)?;

    Ok(Box::new(move |range| {
        let offset = range.start * records[0].len();
        file.write(offset as u64, &[records.joined(range.start, range.len())])?;
        file.sync()
    }))
}
