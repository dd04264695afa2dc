//! `Expiring`: a replicated table whose entries are forgotten by log time, and so at the same entry
//! of the log on every member.

use crate::state::tree::Tree;
use holm_raft_core::LogTime;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::Deref;

/// What a table keeps under a key.
pub(crate) trait Entry<K> {
    /// The log time at which it is forgotten.
    fn forgotten(&self) -> u64;

    /// What it adds to the table's bytes; 0 where only the number of entries is limited.
    fn weight(&self, _: &K) -> u64 {
        0
    }
}

/// Reads like the map of its entries, which is also all that snapshots hold.
///
/// Invariants: `expiry` lists exactly the keys of `entries`; `bytes` is the sum of their weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Expiring<K, V> {
    entries: Tree<K, V>,
    expiry: Tree<(u64, K), ()>,
    bytes: u64,
}

impl<K: Ord + Clone, V: Entry<K> + Clone> Expiring<K, V> {
    /// Adds an entry, in place of the one under this key if there is one.
    pub(crate) fn insert(&mut self, key: K, entry: V) {
        self.remove(&key);
        self.bytes += entry.weight(&key);
        self.expiry.insert((entry.forgotten(), key.clone()), ());
        self.entries.insert(key, entry);
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (key, entry) = self.entries.remove(key)?;
        self.bytes -= entry.weight(&key);
        self.expiry.remove(&(entry.forgotten(), key));
        Some(entry)
    }

    /// Changes an entry in place. `change` must keep the table's bytes right, its second argument:
    /// a large entry is not weighed again each time.
    pub(crate) fn change<R>(
        &mut self,
        key: &K,
        change: impl FnOnce(&mut V, &mut u64) -> R,
    ) -> Option<R> {
        let entry = self.entries.get_mut(key)?;
        let before = entry.forgotten();
        let result = change(entry, &mut self.bytes);
        if entry.forgotten() != before {
            self.expiry.remove(&(before, key.clone()));
            self.expiry.insert((entry.forgotten(), key.clone()), ());
        }
        Some(result)
    }

    /// Forgets what is due.
    pub(crate) fn expire(&mut self, now: LogTime) {
        while self.due().is_some_and(|due| due <= now) {
            let ((_, key), ()) = self.expiry.pop_first().expect("one is due");
            let (_, entry) = self.entries.remove(&key).expect("expiry lists what there is");
            self.bytes -= entry.weight(&key);
        }
    }

    /// Whether forgetting what is due would take about a millisecond or more.
    pub(crate) fn has_many_due(&self, now: LogTime) -> bool {
        let due = || self.expiry.keys().take_while(|(forgotten, _)| *forgotten <= now.0);
        self.due().is_some_and(|first| first <= now) && due().nth(1_000).is_some()
    }

    /// When the next entry is forgotten.
    pub(crate) fn due(&self) -> Option<LogTime> {
        self.expiry.first().map(|((forgotten, _), ())| LogTime(*forgotten))
    }

    /// What all entries weigh.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl<K, V> Deref for Expiring<K, V> {
    type Target = Tree<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl<K, V> Default for Expiring<K, V> {
    fn default() -> Self {
        Self { entries: Tree::default(), expiry: Tree::default(), bytes: 0 }
    }
}

impl<K: Serialize, V: Serialize> Serialize for Expiring<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.entries.serialize(serializer)
    }
}

impl<'de, K, V> Deserialize<'de> for Expiring<K, V>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Entry<K> + Clone,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = Tree::<K, V>::deserialize(deserializer)?;
        let expiry = entries.iter().map(|(key, entry)| (entry.forgotten(), key.clone()));
        let expiry = Tree::of_keys(expiry);
        let bytes = entries.iter().map(|(key, entry)| entry.weight(key)).sum();
        Ok(Self { entries, expiry, bytes })
    }
}
