//! The removal of all keys with a prefix from a [`Keyspace`].

use super::{Key, Keyspace, Stamp, key_str};
use holm_raft_core::bug;
use holm_raft_core::limit::{self, Limit};
use holm_state::collections::table::{TOMBSTONES_MAX, Tombstones};
use std::ops::Bound::Included;

/// The number of key names that a removal holds in memory at a time.
const BATCH_KEYS_MAX: usize = 1_024;

impl Keyspace {
    /// Removes the keys that start with `prefix` under `revision`, which must be the current or the
    /// next revision. Keeps the keys that were written under `revision`. Returns the number of
    /// removed keys.
    pub(in crate::store) fn remove_prefix(&mut self, prefix: &str, revision: u64) -> u64 {
        let count = self.keys_before(revision, prefix, prefix).count();

        // If the tombstones can't record every removal, all readers must start over anyway, so
        // don't spend time on tombstones.
        let keeps_tombstones = !limit::is_exceeded(Limit::Tombstones, count, TOMBSTONES_MAX);

        // Keys can't be removed while iterating, so copy their names first, in batches to bound
        // memory.
        let batch_keys = limit::value(Limit::DeletionBatchKeys, BATCH_KEYS_MAX);
        limit::is_hit(Limit::DeletionBatchKeys, count > batch_keys);
        let mut start = Key::from(prefix);
        for _ in 0..count.div_ceil(batch_keys) {
            let batch = self.keys_before(revision, prefix, &start).take(batch_keys);
            for key in batch.map(Key::from).collect::<Vec<_>>() {
                bug!(StoreHidesPrefixDeletion => _ = self.remove_row(&key));
                if keeps_tombstones {
                    self.remove(&key, revision);
                } else {
                    self.remove_row(&key);
                }
                start = key;
            }
            self.set_revision(revision);
        }

        if !keeps_tombstones {
            bug!(StoreHidesLargeDeletion => if count > batch_keys { return count as u64 });
            self.tombstones = Tombstones::empty_at(revision);
        }
        count as u64
    }

    /// Iterates from `start` over the keys with `prefix` that were written before `revision`.
    fn keys_before(&self, revision: u64, prefix: &str, start: &str) -> impl Iterator<Item = &str> {
        self.rows
            .range(Included(start.as_bytes()))
            .take_while(move |(key, _)| key.starts_with(prefix.as_bytes()))
            .filter(move |(_, row)| Stamp::read(row.bytes).slot.revision < revision)
            .map(|(key, _)| key_str(key))
    }
}
