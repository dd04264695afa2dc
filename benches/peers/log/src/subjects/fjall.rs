//! fjall, an LSM-tree key-value store, with its defaults but without compression. A record's key is
//! its number. A batch is persisted with `Buffer`, or with `SyncData` to make it durable.

use super::{Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

pub(super) const SUBJECT: Subject = Subject {
    name: "fjall 3.1",
    syncs: Syncs::OnRequest,
    create: |path, _| {
        let database = Database::builder(path).open()?;
        let keyspace = database.keyspace("log", KeyspaceCreateOptions::default)?;
        Ok(Box::new(Peer { database, keyspace, last: 0 }))
    },
    open: &[],
};

struct Peer {
    database: Database,
    keyspace: Keyspace,
    last: u64,
}

impl Log for Peer {
    /// Inserts the records as one batch, each under its sequence number.
    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()> {
        let mode = match durability {
            Durability::Buffered => PersistMode::Buffer,
            Durability::Durable => PersistMode::SyncData,
        };

        let mut batch = self.database.batch().durability(Some(mode));
        for record in records {
            self.last += 1;
            batch.insert(&self.keyspace, self.last.to_be_bytes(), &record[..]);
        }
        batch.commit()?;
        Ok(())
    }
}
