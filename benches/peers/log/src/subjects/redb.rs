//! Benchmarks redb, a key-value store with a copy-on-write B-tree, with its defaults. A record's
//! key is its number, and a batch is one transaction. Only durable appends are measured, because
//! redb does not guarantee that a non-durable transaction reaches the kernel.

use super::{Durability, Log, Result, Subject, Syncs};
use bytes::Bytes;
use redb::{Database, TableDefinition};

pub(super) const SUBJECT: Subject = Subject {
    name: "redb 5.0",
    syncs: Syncs::Always,
    create: |path, _| {
        std::fs::create_dir_all(path)?;
        Ok(Box::new(Peer { database: Database::create(path.join("log.redb"))?, last: 0 }))
    },
    open: &[],
};

const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");

struct Peer {
    database: Database,
    last: u64,
}

impl Log for Peer {
    /// Inserts the records in one durable transaction, each under its sequence number.
    fn append(&mut self, records: &[Bytes], _: Durability) -> Result<()> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(redb::Durability::Immediate)?;

        let mut table = transaction.open_table(TABLE)?;
        for record in records {
            self.last += 1;
            table.insert(self.last, &record[..])?;
        }

        // The table borrows the transaction.
        drop(table);
        transaction.commit()?;
        Ok(())
    }
}
