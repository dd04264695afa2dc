//! `Removals`: the latest removed keys, for readers that follow changes.

use super::numbered::Numbered;
use super::size;
use crate::state::tree::Tree;
use serde::Serialize;

/// The most removals that a table remembers.
pub(crate) const REMOVALS_MAX: usize = 100_000;
/// The most bytes that their keys take, as postcard encodes them.
const REMOVED_BYTES_MAX: usize = 16 << 20;

/// Invariant: all removals after `forgotten` are in `keys`, unless the key was written again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Removals<K> {
    keys: Numbered<K>,
    /// What the keys take.
    bytes: usize,
    forgotten: u64,
}

impl<K: Ord> Removals<K> {
    /// The latest removal that is no longer remembered.
    pub(crate) const fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// The keys, with the revisions of their removals.
    pub(crate) const fn keys(&self) -> &Tree<K, u64> {
        self.keys.numbers()
    }

    /// The same by revision.
    pub(crate) const fn order(&self) -> &Tree<(u64, K), ()> {
        self.keys.order()
    }
}

impl<K: Ord + Clone + Serialize> Removals<K> {
    pub(crate) fn restored(keys: Tree<K, u64>, forgotten: u64) -> Self {
        Self { bytes: keys.keys().map(size).sum(), keys: keys.into(), forgotten }
    }

    /// Remembers a removal, and calls `forget` for each that has to make room.
    pub(crate) fn add(&mut self, key: K, revision: u64, mut forget: impl FnMut(u64, K)) {
        self.bytes += size(&key);
        self.keys.insert(key, revision);
        while self.keys.len() > REMOVALS_MAX || self.bytes > REMOVED_BYTES_MAX {
            let (revision, key) = self.keys.pop_first().expect("there is one at least");
            self.bytes -= size(&key);
            self.forgotten = revision;
            forget(revision, key);
        }
    }

    /// The key is written again. Returns the revision of its removal.
    pub(crate) fn take(&mut self, key: &K) -> Option<u64> {
        self.keys.remove(key).inspect(|_| self.bytes -= size(key))
    }
}

impl<K> Removals<K> {
    /// Remembers nothing up to this revision.
    pub(crate) fn forgotten_up_to(revision: u64) -> Self {
        Self { keys: Numbered::default(), bytes: 0, forgotten: revision }
    }
}

impl<K> Default for Removals<K> {
    fn default() -> Self {
        Self::forgotten_up_to(0)
    }
}
