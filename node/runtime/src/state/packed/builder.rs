//! `Builder` makes a packed map of rows that come one by one, as from a snapshot. `Packer` fills
//! its blocks.

use super::block::{Block, Pair, row_bytes};
use super::deadlines::Deadlines;
use super::{Boundary, FILLED, NEVER, PackedMap};

/// Sorted rows are packed without a search. None of them expires.
#[derive(Default)]
pub(crate) struct Builder {
    packer: Packer,
    /// How many rows were packed.
    len: usize,
    /// Rows that came out of order.
    others: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The filled blocks, and the rows of the next one.
#[derive(Default)]
pub(super) struct Packer {
    filled: Vec<Block>,
    bytes: Vec<u8>,
    /// Where each row's key begins, where its value begins, and where that ends.
    rows: Vec<[usize; 3]>,
    /// The bytes that they take in a block.
    used: usize,
}

impl Builder {
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        if self.packer.rows().next_back().is_some_and(|(last, _)| last >= key) {
            return self.others.push((key.to_vec(), value.to_vec()));
        }
        self.packer.add((key, value));
        self.len += 1;
    }

    pub(crate) fn finish(self) -> PackedMap {
        let mut first = Some(Boundary::default());
        let blocks = self.packer.finish().into_iter();
        let blocks = blocks
            .map(|block| (first.take().unwrap_or_else(|| Boundary::of_block(&block)), block))
            .collect();
        let deadlines = Deadlines::of(&blocks, |_| NEVER);
        let mut map = PackedMap { blocks, deadlines, len: self.len };
        self.others.iter().for_each(|(key, value)| map.insert(key, value));
        map
    }
}

impl Packer {
    /// Packs sorted rows into blocks.
    pub(super) fn pack<'a>(rows: impl Iterator<Item = Pair<'a>>) -> Vec<Block> {
        let mut packer = Self::default();
        rows.for_each(|row| packer.add(row));
        packer.finish()
    }

    /// Adds a row, to a new block if this one is filled.
    fn add(&mut self, row @ (key, value): Pair<'_>) {
        let is_filled =
            self.rows.len() == FILLED.rows as usize || self.used + row_bytes(row) > FILLED.bytes;
        if is_filled && !self.rows.is_empty() {
            let block = self.take();
            self.filled.push(block);
        }
        self.push(key, [value, &[]]);
    }

    fn finish(mut self) -> Vec<Block> {
        let last = self.take();
        self.filled.push(last);
        self.filled
    }

    /// Adds a row whose value has these two parts, however full the block is.
    pub(super) fn push(&mut self, key: &[u8], value: [&[u8]; 2]) {
        let start = self.bytes.len();
        for part in [key, value[0], value[1]] {
            self.bytes.extend_from_slice(part);
        }
        self.rows.push([start, start + key.len(), self.bytes.len()]);
        self.used += row_bytes(self.bytes[start..].split_at(key.len()));
    }

    /// Returns the block of the rows so far, and begins the next one.
    pub(super) fn take(&mut self) -> Block {
        let block = Block::of(self.rows());
        self.bytes.clear();
        self.rows.clear();
        self.used = 0;
        block
    }

    fn rows(&self) -> impl DoubleEndedIterator<Item = Pair<'_>> + Clone {
        self.rows.iter().map(|&[key, value, end]| self.bytes[key..end].split_at(value - key))
    }
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(K, V)> for PackedMap {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        let mut builder = Builder::default();
        rows.into_iter().for_each(|(key, value)| builder.push(key.as_ref(), value.as_ref()));
        builder.finish()
    }
}
