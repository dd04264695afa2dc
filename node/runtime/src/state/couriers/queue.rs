//! `Queue`: requests or answers with consecutive numbers.

use super::Cargo;
use crate::state::table::size;
use crate::state::tree::Tree;
use serde::{Deserialize, Serialize};

/// Invariant: the numbers of `items` follow `dropped` without a gap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "T: Cargo")]
pub(super) struct Queue<T> {
    dropped: u64,
    items: Tree<u64, T>,
    /// The size of the items in postcard.
    bytes: u64,
}

impl<T: Cargo> Queue<T> {
    /// The number before the first item.
    pub(super) const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The number before the next item.
    pub(super) const fn last(&self) -> u64 {
        self.dropped + self.len()
    }

    pub(super) const fn len(&self) -> u64 {
        self.items.len() as u64
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        self.items.get(&number)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, T)> {
        self.items.iter().map(|(number, item)| (*number, item.clone()))
    }

    pub(super) fn push(&mut self, item: T) {
        self.bytes += size(&item) as u64;
        self.items.insert(self.last() + 1, item);
    }

    /// Drops the items up to this number. If it is beyond the last one, numbers go on from there.
    pub(super) fn drop_through(&mut self, number: u64) {
        while self.items.first().is_some_and(|(first, _)| *first <= number) {
            let (_, item) = self.items.pop_first().expect("there is a first one");
            self.bytes = self.bytes.saturating_sub(size(&item) as u64);
        }
        self.dropped = self.dropped.max(number);
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { dropped: 0, items: Tree::default(), bytes: 0 }
    }
}
