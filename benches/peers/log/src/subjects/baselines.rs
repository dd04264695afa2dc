//! Two baselines for any log. They write the same bytes without headers, checksums or an index,
//! either by copying into a memory-mapped file or with one `pwrite` per batch, followed by
//! `fdatasync`. The blocks of both files are written in advance.

use super::{Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use holm_wal::{Disk, File, RealDisk};
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

pub(super) const MAPPED: Subject = Subject {
    name: "baseline: mmap",
    syncs: Syncs::OnRequest,
    create: |path, _| {
        let file = RealDisk::open(path)?.with_mmap_writes().create("floor", FILE_BYTES)?;
        Ok(Box::new(Mapped { file, end: 0 }))
    },
    open: &[],
};

pub(super) const PWRITE: Subject = Subject {
    name: "baseline: pwrite",
    syncs: Syncs::OnRequest,
    create: |path, _| {
        drop(RealDisk::open(path)?.create("floor", FILE_BYTES)?);
        let file = OpenOptions::new().write(true).open(Path::new(path).join("floor"))?;
        Ok(Box::new(Pwrite { file, end: 0, joined: Vec::new(), written: 0 }))
    },
    open: &[],
};

/// An upper bound for the data of a run, in bytes.
const FILE_BYTES: u64 = 64 << 20;

struct Mapped {
    file: Arc<dyn File>,
    end: u64,
}

impl Log for Mapped {
    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        for record in records {
            self.file.write(self.end, &[&record[..]])?;
            self.end += record.len() as u64;
        }

        if durability == Durability::Durable {
            self.file.sync()?;
        }
        Ok(())
    }
}

struct Pwrite {
    file: std::fs::File,
    end: u64,
    /// The bytes of the prepared records.
    joined: Vec<u8>,
    /// The number of those bytes that are in the file.
    written: usize,
}

impl Log for Pwrite {
    fn prepare(&mut self, records: &[Bytes]) {
        self.joined = records.concat();
        self.written = 0;
    }

    /// Writes all records with one `pwrite`, and syncs the file if `durability` requires it.
    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        let len: usize = records.iter().map(Bytes::len).sum();
        let bytes = &self.joined[self.written..][..len];
        self.written += len;

        self.file.write_all_at(bytes, self.end)?;
        self.end += bytes.len() as u64;

        if durability == Durability::Durable {
            self.file.sync_data()?;
        }
        Ok(())
    }
}
