//! commitlog, with segments large enough for a run. Its `flush` uses `File::flush`, which does
//! nothing: appends to this log are never durable.

use super::{Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use commitlog::message::{MessageBuf, MessageSet};
use commitlog::{CommitLog, LogOptions, ReadLimit};
use std::path::Path;

pub(super) const SUBJECT: Subject = Subject {
    name: "commitlog 0.2",
    syncs: Syncs::Never,
    create: |path, _| open(path),
    open: &[("commitlog 0.2", open)],
};

const INDEX_ITEMS_MAX: usize = 500_000;
const MESSAGE_BYTES_MAX: usize = 4 << 20;

struct Peer {
    log: CommitLog,
}

fn open(path: &Path) -> Result<Box<dyn Log>> {
    let mut options = LogOptions::new(path);
    options.index_max_items(INDEX_ITEMS_MAX).message_max_bytes(MESSAGE_BYTES_MAX);
    Ok(Box::new(Peer { log: CommitLog::new(options)? }))
}

impl Log for Peer {
    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        let mut batch = MessageBuf::default();
        for record in records {
            batch.push(record).map_err(|error| format!("{error:?}"))?;
        }

        self.log.append(&mut batch)?;
        if durability == Durability::Durable {
            self.log.flush()?;
        }
        Ok(())
    }

    fn read(&self, first: u64, count: u64) -> Result<usize> {
        // An upper bound for the length of a record's header. The log omits an incomplete record.
        const HEAD_BYTES: u64 = 64;
        let bytes = usize::try_from(count * (crate::opening::RECORD_BYTES + HEAD_BYTES))?;

        // commitlog numbers its records from 0, and the benchmark from 1.
        let messages = self.log.read(first - 1, ReadLimit::max_bytes(bytes))?;
        Ok(messages.iter().map(|message| message.payload().len()).sum())
    }
}
