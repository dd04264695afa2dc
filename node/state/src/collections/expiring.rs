//! `Expiring`: a replicated map whose entries expire by log time, the clock value stored in each
//! log entry. A map entry therefore expires at the same log index on every member.

use crate::collections::tree::Tree;
use holm_raft_core::LogTime;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::Deref;

/// A value that can be stored in an [`Expiring`] map.
pub trait Entry<K> {
    /// Returns the log time at which the entry expires, in milliseconds.
    fn expires_at(&self) -> u64;

    /// Returns the bytes that the entry counts towards the map's size. The default is 0, for maps
    /// that limit only the number of entries.
    fn weight(&self, _: &K) -> u64 {
        0
    }
}

/// A map with an expiry index. Dereferences to the map of entries, which is also all that a
/// snapshot stores.
///
/// Invariants: `expiry` lists exactly the keys of `entries`, and `bytes` is the sum of their
/// weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring<K, V> {
    entries: Tree<K, V>,
    expiry: Tree<(u64, K), ()>,
    bytes: u64,
}

impl<K: Ord + Clone, V: Entry<K> + Clone> Expiring<K, V> {
    /// Inserts an entry, replacing any existing entry with the same key.
    pub fn insert(&mut self, key: K, entry: V) {
        let expires_at = entry.expires_at();
        self.bytes += entry.weight(&key);

        if let Some(previous) = self.entries.insert(key.clone(), entry) {
            self.bytes -= previous.weight(&key);
            self.expiry.remove_present(&(previous.expires_at(), key.clone()));
        }
        self.expiry.insert((expires_at, key), ());
    }

    /// Removes an entry, with its weight and its expiry index entry, and returns it.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (key, entry) = self.entries.remove(key)?;
        self.bytes -= entry.weight(&key);
        self.expiry.remove_present(&(entry.expires_at(), key));
        Some(entry)
    }

    /// Modifies an entry in place and updates the expiry index. The closure `modify` receives the
    /// entry and the map's total weight in bytes. If the closure changes the entry's weight, the
    /// closure must adjust the total; this avoids weighing a large entry again on every change.
    pub fn modify<R>(&mut self, key: &K, modify: impl FnOnce(&mut V, &mut u64) -> R) -> Option<R> {
        let entry = self.entries.get_mut(key)?;
        let old_deadline = entry.expires_at();
        let result = modify(entry, &mut self.bytes);

        if entry.expires_at() != old_deadline {
            self.expiry.remove_present(&(old_deadline, key.clone()));
            self.expiry.insert((entry.expires_at(), key.clone()), ());
        }
        Some(result)
    }

    /// Removes all entries that have expired by `now`, and returns their number.
    pub fn expire(&mut self, now: LogTime) -> usize {
        let count = self.len();
        while self.next_expiry().is_some_and(|deadline| deadline <= now) {
            let ((_, key), ()) = self.expiry.pop_first().expect("an entry has expired");
            let (_, entry) =
                self.entries.remove_present(&key).expect("the expiry index matches the entries");
            self.bytes -= entry.weight(&key);
        }
        count - self.len()
    }

    /// Returns whether over 1,000 entries have expired by `now`. Removing that many takes about a
    /// millisecond or more.
    pub fn has_many_expired(&self, now: LogTime) -> bool {
        const QUICK_REMOVALS_MAX: usize = 1_000;
        let expired = || self.expiry.keys().take_while(|(expires_at, _)| *expires_at <= now.0);
        self.next_expiry().is_some_and(|first| first <= now)
            && expired().nth(QUICK_REMOVALS_MAX).is_some()
    }

    /// Returns the log time at which the next entry expires.
    pub fn next_expiry(&self) -> Option<LogTime> {
        self.expiry.first().map(|((expires_at, _), ())| LogTime(*expires_at))
    }

    /// Returns the total weight of all entries.
    pub const fn bytes(&self) -> u64 {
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
    /// Decodes the entries, and rebuilds the expiry index and the total weight.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = Tree::<K, V>::deserialize(deserializer)?;
        let expiry = entries.iter().map(|(key, entry)| (entry.expires_at(), key.clone()));
        let expiry = Tree::from_keys(expiry);
        let bytes = entries.iter().map(|(key, entry)| entry.weight(key)).sum();
        Ok(Self { entries, expiry, bytes })
    }
}
