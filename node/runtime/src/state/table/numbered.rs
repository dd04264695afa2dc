//! `Numbered`: keys that each have a number, and are also found in the order of these numbers.

use crate::state::tree::Tree;

/// Invariant: `order` holds exactly the pairs of `numbers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Numbered<K> {
    numbers: Tree<K, u64>,
    order: Tree<(u64, K), ()>,
}

impl<K: Ord> Numbered<K> {
    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The lowest number.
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

impl<K: Ord + Clone> Numbered<K> {
    /// Gives a key this number, in place of the one that it has.
    pub(super) fn insert(&mut self, key: K, number: u64) {
        if let Some(before) = self.numbers.insert(key.clone(), number) {
            self.order.remove(&(before, key.clone()));
        }
        self.order.insert((number, key), ());
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<u64> {
        // Most tables have no such keys.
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

impl<K: Ord + Clone> From<Tree<K, u64>> for Numbered<K> {
    fn from(numbers: Tree<K, u64>) -> Self {
        let order = Tree::of_keys(numbers.iter().map(|(key, number)| (*number, key.clone())));
        Self { numbers, order }
    }
}

impl<K> Default for Numbered<K> {
    fn default() -> Self {
        Self { numbers: Tree::default(), order: Tree::default() }
    }
}
