//! `Queue`: a FIFO queue whose items have consecutive numbers, used for requests, replies and
//! checkpoints.

use super::Payload;
use holm_raft_core::bug;
use holm_state::collections::table::encoded_size;
use holm_state::collections::tree::Tree;
use serde::{Deserialize, Serialize};

/// A queue of consecutively numbered items. Invariant: the first item has the number `dropped + 1`,
/// and there are no gaps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "T: Payload")]
pub(super) struct Queue<T> {
    dropped: u64,
    items: Tree<u64, T>,
    /// The total encoded size of the items, in bytes.
    bytes: u64,
}

impl<T: Payload> Queue<T> {
    /// Returns the number just before the first item.
    pub(super) const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns the number of the last item pushed or dropped.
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
        self.bytes += encoded_size(&item) as u64;
        self.items.insert(self.last() + 1, item);
    }

    /// Drops all items up to and including `number`. If `number` is beyond the last item, numbering
    /// continues from `number`.
    pub(super) fn drop_through(&mut self, number: u64) {
        while self.items.first().is_some_and(|(first, _)| *first <= number) {
            let (_, item) = self.items.pop_first().expect("the queue is not empty");
            bug!(CourierSizeKeepsDropped => continue);
            self.bytes = self.bytes.saturating_sub(encoded_size(&item) as u64);
        }
        self.dropped = self.dropped.max(number);
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { dropped: 0, items: Tree::default(), bytes: 0 }
    }
}
