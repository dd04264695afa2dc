//! Benchmarks the `okaywal` crate. A batch is one okaywal entry, and each record is a chunk of that
//! entry. Every commit waits for the disk. Segments are large enough to avoid checkpoints during
//! the measurement.

use super::{ConcurrentSubject, Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use okaywal::{Configuration, LogVoid, WriteAheadLog};
use std::path::Path;
use std::{io, slice};

pub(super) const SUBJECT: Subject = Subject {
    name: "okaywal 0.3",
    syncs: Syncs::Always,
    create: |path, _| Ok(Box::new(Peer::create(path)?)),
    open: &[],
};

pub(super) const CONCURRENT: ConcurrentSubject = ConcurrentSubject {
    name: SUBJECT.name,
    create: |path, _| {
        let peer = Peer::create(path)?;
        Ok(Box::new(move |_, record| peer.commit(slice::from_ref(record))))
    },
};

struct Peer {
    log: WriteAheadLog,
}

impl Peer {
    fn create(path: &Path) -> io::Result<Self> {
        let configuration = Configuration::default_for(path)
            .preallocate_bytes(64 << 20)
            .checkpoint_after_bytes(63 << 20);
        Ok(Self { log: configuration.open(LogVoid)? })
    }

    fn commit(&self, records: &[Bytes]) -> io::Result<()> {
        let mut entry = self.log.begin_entry()?;
        for record in records {
            entry.write_chunk(record)?;
        }
        entry.commit().map(drop)
    }
}

impl Log for Peer {
    fn append(&mut self, records: &[Bytes], _: Durability) -> Result<()> {
        Ok(self.commit(records)?)
    }
}
