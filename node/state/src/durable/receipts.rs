//! Receipts, the records that a durable state machine stores with each transaction, and the
//! [`Ledger`] that writes and reads them.
//!
//! Holm's retry cache is in memory and in checkpoints, so a restart rebuilds it from the log after
//! the newest checkpoint. The database already contains some of those commands and must not apply
//! them again, so their replies come from the receipts.
//!
//! ```text
//!  0         1
//! ┌─────────┬───────────────────────────────────────────────────────────────────────────┐
//! │ version │ postcard: key, serial number, cluster, node, incarnation, term and index, │
//! │ u8 = 1  │ the state's version, and the index and bytes of each cached reply         │
//! └─────────┴───────────────────────────────────────────────────────────────────────────┘
//! ```

use crate::codec;
use bytes::Bytes;
use holm_raft_core::{EntryId, Index, MemberId, Term, bug};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const VERSION: u8 = 1;
// The highest numbers that a stored receipt may have. Both leave room to count on.
const KEY_MAX: u32 = u32::MAX / 2;
const SERIAL_MAX: u64 = u64::MAX / 2;

/// The member to which a database belongs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    cluster: String,
    node: u64,
    incarnation: u64,
}

impl Owner {
    /// Identifies a member of the named cluster.
    pub fn new(cluster: &str, member: MemberId) -> Self {
        Self { cluster: cluster.to_owned(), node: member.node.0, incarnation: member.incarnation.0 }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, node, incarnation, .. } = self;
        write!(f, "member {node} of cluster {cluster:?}, incarnation {incarnation:016x}")
    }
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    key: u32,
    /// Exceeds the serial number of every other receipt in the database, including those that a
    /// snapshot has brought from another member.
    serial: u64,
    owner: Owner,
    /// The last entry that the database contains.
    last: (u64, u64),
    version: u32,
    replies: Vec<(u64, Bytes)>,
}

/// Tracks which entries a database contains, and which of its receipts are still needed.
///
/// Invariant: each key in use is below `key_count`, and either in `needed` or in `free`.
pub struct Ledger {
    owner: Owner,
    /// The last entry that the database contains. The term is 0 at the index of a snapshot.
    pub stored: EntryId,
    /// The state's version after that entry.
    pub version: u32,
    serial: u64,
    /// The replies to the commands that the database contained at startup, by index.
    stored_replies: BTreeMap<u64, Bytes>,
    /// The cached replies of the open transaction.
    new_replies: Vec<(u64, Bytes)>,
    /// The index and the key of each receipt with replies that a restart may need.
    needed: BTreeSet<(Index, u32)>,
    free: BTreeSet<u32>,
    key_count: u32,
}

impl Ledger {
    /// Creates the ledger of an empty database.
    pub fn new(owner: Owner) -> Self {
        Self {
            owner,
            stored: EntryId::ZERO,
            version: 0,
            serial: 0,
            stored_replies: BTreeMap::new(),
            new_replies: Vec::new(),
            needed: BTreeSet::new(),
            free: BTreeSet::new(),
            key_count: 0,
        }
    }

    /// Resumes from the receipts of a database: the records, one per transaction, of its last log
    /// entry and its replies. Fails if the database belongs to another member.
    pub fn resume(&mut self, receipts: Vec<Vec<u8>>) -> Result<(), String> {
        let mut owner = self.owner.clone();
        for receipt in receipts {
            let receipt = decode(&receipt)?;
            let (term, index) = receipt.last;
            let last = EntryId::new(Term(term), Index(index));

            // A snapshot may have brought the receipts of another member, which are obsolete.
            if receipt.owner == self.owner && !receipt.replies.is_empty() {
                self.needed.insert((last.index, receipt.key));
                self.stored_replies.extend(receipt.replies);
            }
            self.free.insert(receipt.key);
            self.key_count = self.key_count.max(receipt.key + 1);

            // The newest receipt describes the database.
            if receipt.serial > self.serial {
                self.serial = receipt.serial;
                self.version = receipt.version;
                self.stored = last;
                owner = receipt.owner;
            }
        }

        if owner != self.owner {
            return Err(format!(
                "the database belongs to {owner}, but the storage to {}; open the member with its \
                 own database, or with an empty one if the storage is new or restored",
                self.owner
            ));
        }

        // New receipts may overwrite all except those whose replies a restart still needs.
        for (_, key) in &self.needed {
            self.free.remove(key);
        }
        Ok(())
    }

    /// Starts again after a snapshot was loaded. All of the database's `receipts` are obsolete.
    pub fn reset(&mut self, receipts: Vec<Vec<u8>>) -> Result<(), String> {
        *self = Self::new(self.owner.clone());

        // New receipts must still have higher serial numbers than the obsolete ones.
        for receipt in receipts {
            self.serial = self.serial.max(decode(&receipt)?.serial);
        }
        Ok(())
    }

    /// Takes the reply to a command that the database contained at startup.
    pub fn take_reply(&mut self, index: Index) -> Option<Bytes> {
        self.stored_replies.remove(&index.0)
    }

    /// Adds a cached reply to the receipt of the open transaction.
    pub fn record_reply(&mut self, index: Index, reply: &[u8]) {
        bug!(ReceiptsWithoutReplies => return);
        self.new_replies.push((index.0, Bytes::copy_from_slice(reply)));
    }

    /// Ends the transaction at the entry `last`. Returns its receipt, the encoded record of that
    /// entry and of the cached replies, with the key under which the database must store it.
    pub fn next_receipt(&mut self, last: EntryId, version: u32) -> (u32, Vec<u8>) {
        let key = self.free_key();
        self.key_count = self.key_count.max(key + 1);
        let replies = std::mem::take(&mut self.new_replies);

        // A receipt without replies is needed only until the next one is committed.
        if replies.is_empty() {
            self.free.insert(key);
        } else {
            self.free.remove(&key);
            self.needed.insert((last.index, key));
        }

        self.stored_replies.clear();
        self.stored = last;
        self.version = version;
        self.serial += 1;

        let owner = self.owner.clone();
        let last = (last.term.0, last.index.0);
        let receipt = Receipt { key, serial: self.serial, owner, last, version, replies };
        (key, codec::encode(&receipt, vec![VERSION]).expect("a receipt is always serializable"))
    }

    /// Returns the lowest key whose receipt is obsolete, or else a new key.
    fn free_key(&mut self) -> u32 {
        bug!(ReceiptsReleasedEarly => self.release_through(self.stored.index));
        self.free.first().copied().unwrap_or(self.key_count)
    }

    /// Lets new receipts overwrite those up to `index`. Every restart must replay the log only
    /// after `index`, so that their replies are no longer needed.
    pub fn release_through(&mut self, index: Index) {
        let later = self.needed.split_off(&(index.next(), 0));
        let obsolete = std::mem::replace(&mut self.needed, later);
        self.free.extend(obsolete.into_iter().map(|(_, key)| key));
    }
}

/// Decodes and validates the record that a database has stored with a transaction.
fn decode(receipt: &[u8]) -> Result<Receipt, String> {
    let decoded = match receipt.split_first() {
        Some((&VERSION, rest)) => codec::decode(rest),
        _ => Err("unknown format".to_owned()),
    };

    // Receipts have no checksum, so reject corrupt counters that could overflow later.
    let decoded = decoded.and_then(|receipt: Receipt| {
        let is_plausible = receipt.key <= KEY_MAX && receipt.serial <= SERIAL_MAX;
        if is_plausible { Ok(receipt) } else { Err("a number is too large".to_owned()) }
    });

    decoded.map_err(|reason| {
        format!(
            "a receipt in the database can't be decoded ({reason}); `receipts` must return the \
             bytes that `commit` received"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Incarnation, NodeId};

    fn ledger(node: u64) -> Ledger {
        Ledger::new(Owner::new("c", MemberId::new(NodeId(node), Incarnation(7))))
    }

    /// Commits a batch that ends at `index`, and returns the key of its receipt.
    fn commit(ledger: &mut Ledger, table: &mut BTreeMap<u32, Vec<u8>>, index: u64) -> u32 {
        if index % 2 == 1 {
            ledger.record_reply(Index(index), b"r");
        }
        let (key, receipt) = ledger.next_receipt(EntryId::new(Term(2), Index(index)), 4);
        table.insert(key, receipt);
        key
    }

    #[test]
    fn receipt_matches_golden_bytes() {
        let mut table = BTreeMap::new();
        commit(&mut ledger(3), &mut table, 9);
        assert_eq!(table[&0], [1, 0, 1, 1, b'c', 3, 7, 2, 9, 4, 1, 9, 1, b'r']);
    }

    #[test]
    fn keys_are_reused_only_when_obsolete() {
        let (mut first, mut table) = (ledger(1), BTreeMap::new());
        assert_eq!(
            [1, 2, 3, 4, 6].map(|index| commit(&mut first, &mut table, index)),
            [0, 1, 1, 2, 2]
        );
        let mut second = ledger(1);
        second.resume(table.values().cloned().collect()).unwrap();
        assert_eq!(
            (second.stored.index, second.take_reply(Index(3))),
            (Index(6), Some("r".into()))
        );
        second.release_through(Index(2));
        assert_eq!([7, 9, 11].map(|index| commit(&mut second, &mut table, index)), [0, 2, 3]);
    }

    #[test]
    fn foreign_receipts_are_refused_unless_loaded() {
        let (mut source, mut table) = (ledger(1), BTreeMap::new());
        for index in [1, 3, 5] {
            commit(&mut source, &mut table, index);
        }
        let error = ledger(2).resume(table.values().cloned().collect()).unwrap_err();
        assert!(error.contains("belongs to member 1 of cluster \"c\""), "{error}");
        let mut loaded = ledger(2);
        loaded.reset(table.values().cloned().collect()).unwrap();
        commit(&mut loaded, &mut table, 6);
        assert_eq!(ledger(2).resume(table.into_values().collect()), Ok(()));
    }

    #[test]
    fn large_key_reserves_no_smaller_keys() {
        let (mut source, mut table) = (Ledger { key_count: 1_000, ..ledger(1) }, BTreeMap::new());
        commit(&mut source, &mut table, 2);
        let mut resumed = ledger(1);
        resumed.resume(table.into_values().collect()).unwrap();
        assert_eq!(resumed.free, [1_000].into());
    }
}
