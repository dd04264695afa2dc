//! Benchmarks the `raft-log` crate with its defaults, except that a flush does not wait to be
//! merged with later flushes, because the benchmark has only one writer. An append is complete when
//! the callback of its flush has run.

use super::{Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Config, RaftLog, Types};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

pub(super) const SUBJECT: Subject = Subject {
    name: "raft-log 0.4",
    syncs: Syncs::OnRequest,
    create: |path, _| {
        std::fs::create_dir_all(path)?;
        let mut config = Config::new(path.to_str().ok_or("the directory name is not UTF-8")?);
        config.wal.flush_batch_wait = Some(Duration::ZERO);
        Ok(Box::new(Peer {
            log: RaftLog::open(Arc::new(config))?,
            last: 0,
            entries: VecDeque::new(),
        }))
    },
    open: &[],
};

struct Peer {
    log: RaftLog<Kinds>,
    last: u64,
    entries: VecDeque<((u64, u64), Vec<u8>)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Kinds;

impl Types for Kinds {
    type LogId = (u64, u64);
    type LogPayload = Vec<u8>;
    type Vote = (u64, u64);
    type Callback = SyncSender<io::Result<()>>;
    type UserData = String;

    fn log_index(id: &(u64, u64)) -> u64 {
        let (_term, index) = *id;
        index
    }

    fn payload_size(payload: &Vec<u8>) -> u64 {
        payload.len() as u64
    }
}

impl Log for Peer {
    /// Copies the records into entries with the ids `(term 1, index)`.
    fn prepare(&mut self, records: &[Bytes]) {
        for record in records {
            self.last += 1;
            self.entries.push_back(((1, self.last), record.to_vec()));
        }
    }

    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        self.log.append(self.entries.drain(..records.len()))?;

        // The log's own thread writes the records, with or without a sync.
        let (done, finished) = sync_channel(1);
        self.log.flush(durability == Durability::Durable, Some(done))?;
        finished.recv()??;
        Ok(())
    }
}
