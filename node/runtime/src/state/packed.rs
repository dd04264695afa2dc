//! `PackedMap`: a sorted map from bytes to bytes that needs little more memory than those. Rows are
//! packed into blocks, and a [`Tree`] finds the block. Clones share what they have in common.

mod block;
#[cfg(test)]
mod tests;

use crate::state::tree::Tree;
use block::{Block, Pair, row_bytes};
use bytes::Bytes;
use std::fmt;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

/// A size of blocks.
#[derive(Clone, Copy)]
struct Size {
    rows: u16,
    bytes: usize,
}

/// A larger block is split, unless it has only one row.
const FULL: Size = Size { rows: 32, bytes: 1_520 };
/// New blocks are filled so far.
const FILLED: Size = Size { rows: 21, bytes: 1_008 };
/// A block that has shrunk to this gives its rows to the block before it.
const SPARSE: Size = Size { rows: 6, bytes: 256 };

/// Invariants: a block has the keys from its boundary up to the next one. The first boundary is the
/// empty key, and only its block may be empty.
#[derive(Clone)]
pub(crate) struct PackedMap {
    blocks: Tree<Boundary, Block>,
    len: usize,
}

/// A key in a form that is quick to compare, and sorts like its bytes.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Boundary {
    /// The first 23 bytes, filled up with zeroes, and then their number.
    head: (u64, u64, u64),
    tail: Box<[u8]>,
}

/// A value in its block.
pub(crate) struct PackedValue<'a> {
    pub(crate) bytes: &'a [u8],
    block: &'a Block,
}

impl PackedMap {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<PackedValue<'_>> {
        let (_, block) = self.blocks.floor(&Boundary::of(key))?;
        Some(PackedValue { bytes: block.value(&block.find(key))?, block })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Pair<'_>> {
        self.blocks.values().flat_map(Block::iter)
    }

    pub(crate) fn first(&self) -> Option<Pair<'_>> {
        // Only `iter` allocates.
        (self.len > 0)
            .then(|| self.blocks.first()?.1.iter().next().or_else(|| self.iter().next()))?
    }

    /// The rows from this key on.
    pub(crate) fn range(
        &self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&[u8], PackedValue<'_>)> + use<'_> {
        let key = if let Included(key) | Excluded(key) = from { key } else { &[] };
        let (boundary, block) = self.blocks.floor(&Boundary::of(key)).expect("the first at least");
        let before = block
            .iter()
            .take_while(|(key, _)| !RangeBounds::<[u8]>::contains(&(from, Unbounded), *key))
            .count();
        let rows = self.blocks.range(Included(boundary)).flat_map(|(_, block)| {
            block.iter().map(move |(key, bytes)| (key, PackedValue { bytes, block }))
        });
        rows.skip(before)
    }

    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.replace(key, value, |_| ());
    }

    /// Inserts a row, and returns what `look` makes of the value that was there.
    pub(crate) fn replace<T>(
        &mut self,
        key: &[u8],
        value: &[u8],
        look: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        let wanted = Boundary::of(key);
        let (_, block) = self.blocks.floor_mut(&wanted).expect("the first at least");
        let span = block.find(key);
        let before = block.value(&span).map(look);
        self.len += usize::from(before.is_none());
        if before.is_none() && !FULL.holds(block) {
            // It has one large row, which is not to be copied.
            let mut second = Block::of([(key, value)].into_iter());
            if wanted < Boundary::of_block(block) {
                std::mem::swap(block, &mut second);
            }
            self.blocks.insert(Boundary::of_block(&second), second);
            return None;
        }
        block.replace(&span, Some((key, value)));
        if block.rows() > 1 && !FULL.holds(block) {
            let full = std::mem::take(block);
            let mut parts = pack(full.iter());
            *block = parts.next().expect("it has rows");
            for part in parts {
                self.blocks.insert(Boundary::of_block(&part), part);
            }
        }
        before
    }

    /// Removes a row, and returns what `look` makes of its value.
    pub(crate) fn remove<T>(&mut self, key: &[u8], look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let (boundary, block) = self.blocks.floor_mut(&Boundary::of(key))?;
        let span = block.find(key);
        let before = look(block.value(&span)?);
        block.replace(&span, None);
        self.len -= 1;
        if SPARSE.holds(block) && *boundary != Boundary::default() {
            let boundary = boundary.clone();
            let (_, sparse) = self.blocks.remove_present(&boundary).expect("it was just found");
            self.len -= sparse.rows() as usize;
            sparse.iter().for_each(|(key, value)| self.insert(key, value));
        }
        Some(before)
    }
}

impl PackedValue<'_> {
    /// A part of `bytes` that outlives the map.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        self.block.share(part)
    }
}

/// Packs sorted rows into blocks.
fn pack<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    rows: impl Iterator<Item = (K, V)>,
) -> impl Iterator<Item = Block> {
    let mut rows = rows.map(|row| (row_bytes((row.0.as_ref(), row.1.as_ref())), row)).peekable();
    let mut taken = Vec::with_capacity(FILLED.rows as usize);
    std::iter::from_fn(move || {
        let (mut used, first) = rows.next()?;
        taken.clear();
        taken.push(first);
        while taken.len() < FILLED.rows as usize
            && let Some((bytes, row)) = rows.next_if(|(bytes, _)| used + bytes <= FILLED.bytes)
        {
            used += bytes;
            taken.push(row);
        }
        Some(Block::of(taken.iter().map(|(key, value)| (key.as_ref(), value.as_ref()))))
    })
}

impl Size {
    fn holds(self, block: &Block) -> bool {
        block.rows() <= self.rows && block.used() <= self.bytes
    }
}

impl Boundary {
    fn of(key: &[u8]) -> Self {
        let (head, tail) = key.split_at(key.len().min(23));
        let mut words = [[0; 8]; 3];
        words.as_flattened_mut()[..head.len()].copy_from_slice(head);
        let [first, second, third] = words.map(u64::from_be_bytes);
        Self { head: (first, second, third | head.len() as u64), tail: tail.into() }
    }

    fn of_block(block: &Block) -> Self {
        Self::of(block.iter().next().expect("it has a row").0)
    }
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(K, V)> for PackedMap {
    /// Sorted rows, as in a snapshot, are packed without a search.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        let (mut rows, mut last, mut len) = (rows.into_iter().fuse().peekable(), Vec::new(), 0);
        let sorted = std::iter::from_fn(|| {
            let row = rows.next_if(|(key, _)| len == 0 || *last < *key.as_ref())?;
            row.0.as_ref().clone_into(&mut last);
            len += 1;
            Some(row)
        });
        let mut blocks = pack(sorted);
        let first = (Boundary::default(), blocks.next().unwrap_or_default());
        let others = blocks.map(|block| (Boundary::of_block(&block), block));
        let mut map = Self { blocks: std::iter::once(first).chain(others).collect(), len };
        rows.for_each(|(key, value)| map.insert(key.as_ref(), value.as_ref()));
        map
    }
}

impl Default for PackedMap {
    fn default() -> Self {
        std::iter::empty::<Pair<'_>>().collect()
    }
}

impl PartialEq for PackedMap {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for PackedMap {}

impl fmt::Debug for PackedMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        f.debug_map().entries(self.iter().map(shown)).finish()
    }
}
