//! `NumberIndex`, which orders keys by their expiry time or by a revision.

use super::tree::Tree;
use std::borrow::Borrow;

/// A map from keys to numbers, with a secondary index by number. Invariant: `order` holds exactly
/// the pairs of `numbers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NumberIndex<K> {
    numbers: Tree<K, u64>,
    order: Tree<(u64, K), ()>,
}

impl<K: Ord> NumberIndex<K> {
    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    /// Returns the lowest number.
    pub(super) fn first(&self) -> Option<u64> {
        self.order.first().map(|((number, _), ())| *number)
    }

    pub(super) const fn order(&self) -> &Tree<(u64, K), ()> {
        &self.order
    }

    pub(super) const fn numbers(&self) -> &Tree<K, u64> {
        &self.numbers
    }
}

impl<K: Ord + Clone> NumberIndex<K> {
    /// Sets a key's number, replacing any previous number.
    pub(super) fn insert(&mut self, key: K, number: u64) {
        if let Some(previous) = self.numbers.insert(key.clone(), number) {
            self.order.remove(&(previous, key.clone()));
        }
        self.order.insert((number, key), ());
    }

    /// Removes a key from both maps, and returns its number (an expiry time or a revision).
    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<u64>
    where
        K: Borrow<Q>,
    {
        // In most tables this index is empty, so the lookup usually ends here.
        let (key, number) = self.numbers.remove(key)?;
        self.order.remove(&(number, key));
        Some(number)
    }

    /// Removes the key with the lowest number.
    pub(super) fn pop_first(&mut self) -> Option<(u64, K)> {
        let ((number, key), ()) = self.order.pop_first()?;
        self.numbers.remove(&key);
        Some((number, key))
    }
}

impl<K: Ord + Clone> From<Tree<K, u64>> for NumberIndex<K> {
    fn from(numbers: Tree<K, u64>) -> Self {
        let order = Tree::from_keys(numbers.iter().map(|(key, number)| (*number, key.clone())));
        Self { numbers, order }
    }
}

impl<K> Default for NumberIndex<K> {
    fn default() -> Self {
        Self { numbers: Tree::default(), order: Tree::default() }
    }
}
