//! raft-engine, with its defaults but without compression. A batch is made durable by writing it
//! with `sync`; in this version `Engine::sync` alone does nothing, because it writes an empty
//! batch.

use super::{Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use raft::eraftpb::Entry;
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize};
use std::path::Path;

pub(super) const SUBJECT: Subject = Subject {
    name: "raft-engine 0.4",
    syncs: Syncs::OnRequest,
    create: |path, _| open(path),
    open: &[("raft-engine 0.4", open)],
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

fn open(path: &Path) -> Result<Box<dyn Log>> {
    let config = Config {
        dir: path.to_str().ok_or("the directory name is not UTF-8")?.to_owned(),
        // A threshold of 0 disables compression.
        batch_compression_threshold: ReadableSize(0),
        ..Config::default()
    };
    let engine = Engine::open(config)?;
    let last = engine.last_index(GROUP).unwrap_or(0);
    Ok(Box::new(Peer { engine, last, entries: Vec::new(), appended: 0 }))
}

impl Log for Peer {
    /// Wraps the records in Raft entries of term 1.
    fn prepare(&mut self, records: &[Bytes]) {
        self.entries.clear();
        self.appended = 0;
        for record in records {
            self.last += 1;
            let mut entry = Entry::default();
            entry.set_index(self.last);
            entry.set_term(1);
            entry.set_data(record.clone());
            self.entries.push(entry);
        }
    }

    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        let entries = &self.entries[self.appended..][..records.len()];
        self.appended += records.len();

        let mut batch = LogBatch::with_capacity(1);
        batch.add_entries::<Entries>(GROUP, entries)?;
        self.engine.write(&mut batch, durability == Durability::Durable)?;
        Ok(())
    }

    fn read(&self, first: u64, count: u64) -> Result<usize> {
        let mut entries = Vec::new();
        self.engine.fetch_entries_to::<Entries>(GROUP, first, first + count, None, &mut entries)?;
        Ok(entries.iter().map(|entry| entry.data.len()).sum())
    }
}
