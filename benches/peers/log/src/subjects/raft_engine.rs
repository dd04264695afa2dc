//! raft-engine, with its defaults but without compression. A batch is made durable by writing it
//! with `sync`; in this version `Engine::sync` alone does nothing, because it writes an empty
//! batch.

use super::{ConcurrentSubject, Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use raft::eraftpb::Entry;
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const SUBJECT: Subject = Subject {
    name: "raft-engine 0.4",
    syncs: Syncs::OnRequest,
    create: |path, _| open(path),
    open: &[("raft-engine 0.4", open)],
};

/// Each writer has a Raft group of its own, because a group's entries must arrive in order.
pub(super) const CONCURRENT: ConcurrentSubject = ConcurrentSubject {
    name: SUBJECT.name,
    create: |path, writers| {
        let engine = open_with_recycled_file(path)?;
        let next_indexes: Vec<_> = (0..writers).map(|_| AtomicU64::new(1)).collect();

        Ok(Box::new(move |writer, record| {
            let entry = entry(next_indexes[writer].fetch_add(1, Ordering::Relaxed), record);
            write(&engine, GROUP + writer as u64, &[entry], Durability::Durable)
        }))
    },
};

const GROUP: u64 = 1;

struct Peer {
    engine: Engine,
    last: u64,
    entries: Vec<Entry>,
    /// The number of `entries` that are in the log.
    appended: usize,
}

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

fn config(path: &Path) -> Result<Config> {
    Ok(Config {
        dir: path.to_str().ok_or("the directory name is not UTF-8")?.to_owned(),
        // A threshold of 0 disables compression.
        batch_compression_threshold: ReadableSize(0),
        ..Config::default()
    })
}

/// Opens an engine whose next write goes to a file that is already written, as after a purge.
fn open_with_recycled_file(path: &Path) -> Result<Engine> {
    const FILE_SIZE: ReadableSize = ReadableSize::mb(32);

    let engine = Engine::open(Config {
        target_file_size: FILE_SIZE,
        prefill_for_recycle: true,
        prefill_limit: Some(FILE_SIZE),
        ..config(path)?
    })?;

    // The first file is always a new one, so a group that no writer uses fills it.
    let filler = Bytes::from(vec![0; usize::try_from(FILE_SIZE.0)?]);
    write(&engine, GROUP - 1, &[entry(1, &filler)], Durability::Durable)?;
    Ok(engine)
}

/// Wraps a record in a Raft entry of term 1.
fn entry(index: u64, record: &Bytes) -> Entry {
    let mut entry = Entry::default();
    entry.set_index(index);
    entry.set_term(1);
    entry.set_data(record.clone());
    entry
}

fn write(engine: &Engine, group: u64, entries: &[Entry], durability: Durability) -> io::Result<()> {
    let mut batch = LogBatch::with_capacity(1);
    batch.add_entries::<Entries>(group, entries).map_err(io::Error::other)?;
    engine.write(&mut batch, durability == Durability::Durable).map_err(io::Error::other)?;
    Ok(())
}

fn open(path: &Path) -> Result<Box<dyn Log>> {
    let engine = Engine::open(config(path)?)?;
    let last = engine.last_index(GROUP).unwrap_or(0);
    Ok(Box::new(Peer { engine, last, entries: Vec::new(), appended: 0 }))
}

impl Log for Peer {
    fn prepare(&mut self, records: &[Bytes]) {
        self.entries.clear();
        self.appended = 0;
        for record in records {
            self.last += 1;
            self.entries.push(entry(self.last, record));
        }
    }

    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        let entries = &self.entries[self.appended..][..records.len()];
        self.appended += records.len();
        Ok(write(&self.engine, GROUP, entries, durability)?)
    }

    fn read(&self, first: u64, count: u64) -> Result<usize> {
        let mut entries = Vec::new();
        self.engine.fetch_entries_to::<Entries>(GROUP, first, first + count, None, &mut entries)?;
        Ok(entries.iter().map(|entry| entry.data.len()).sum())
    }
}
