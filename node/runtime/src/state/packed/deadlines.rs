//! `Deadlines`: the blocks of a packed map in the order in which their rows expire. It lists only
//! the earliest time of each block, so it is small, and most writes don't change it.

use super::Boundary;
use super::block::Block;
use crate::state::tree::Tree;

/// The time of a row that does not expire.
pub(crate) const NEVER: u64 = u64::MAX;

/// Reads from a value when its row expires.
pub(crate) type DueOf = fn(&[u8]) -> u64;

/// Invariant: `order` has each block whose `due` is not [`NEVER`].
#[derive(Clone)]
pub(super) struct Deadlines {
    pub(super) due_of: DueOf,
    order: Tree<(u64, Boundary), ()>,
}

impl Deadlines {
    /// Lists blocks that have their `due` already.
    pub(super) fn of(blocks: &Tree<Boundary, Block>, due_of: DueOf) -> Self {
        let expiring = blocks.iter().filter(|(_, block)| block.due != NEVER);
        Self { due_of, order: Tree::of_keys(expiring.map(|(at, block)| (block.due, at.clone()))) }
    }

    pub(super) fn first(&self) -> Option<&(u64, Boundary)> {
        self.order.first().map(|(first, ())| first)
    }

    /// A row of this block was due at `before`, and now is due at `now`.
    pub(super) fn moved(&mut self, at: &Boundary, block: &mut Block, before: u64, now: u64) {
        if now <= block.due {
            self.set(at, block, now);
        } else if before == block.due {
            self.list(at, block);
        }
    }

    pub(super) fn list(&mut self, at: &Boundary, block: &mut Block) {
        self.set(at, block, block.earliest(self.due_of));
    }

    pub(super) fn unlist(&mut self, at: &Boundary, block: &mut Block) {
        self.set(at, block, NEVER);
    }

    fn set(&mut self, at: &Boundary, block: &mut Block, due: u64) {
        let before = std::mem::replace(&mut block.due, due);
        if before != due && before != NEVER {
            self.order.remove_present(&(before, at.clone()));
        }
        if before != due && due != NEVER {
            self.order.insert((due, at.clone()), ());
        }
    }
}
