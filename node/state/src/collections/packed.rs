//! `PackedMap`: a sorted map from bytes to bytes with very little memory overhead. Rows are packed
//! into blocks, and a [`Tree`] indexes the blocks. Clones share unchanged blocks (copy-on-write).
//! Each row may have an expiry time.

mod block;
pub mod varint;

use crate::collections::tree::Tree;
use block::{Block, Pair, row_bytes};
use bytes::Bytes;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

/// A size threshold for blocks, in rows and bytes.
#[derive(Clone, Copy)]
struct BlockSize {
    rows: u16,
    bytes: usize,
}

/// A block above this size is split, unless the block has only one row.
const SPLIT_SIZE: BlockSize = BlockSize { rows: 32, bytes: 3_056 };
/// The size to which new blocks are filled.
const FILL_SIZE: BlockSize = BlockSize { rows: 21, bytes: 2_032 };
/// A block that has shrunk to this size is merged into the preceding block.
const MERGE_SIZE: BlockSize = BlockSize { rows: 6, bytes: 512 };

/// A sorted, copy-on-write map from byte strings to byte strings.
///
/// Invariants: a block holds the keys from its boundary up to the next boundary. The first boundary
/// is the empty key, and only the first block may be empty.
#[derive(Clone)]
pub struct PackedMap {
    blocks: Tree<Boundary, Block>,
    deadlines: Deadlines,
    len: usize,
}

/// The lowest key of a block's range, in a form that compares quickly and sorts like the key's
/// bytes.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Boundary {
    /// The first 23 bytes of the key, padded with zeros, followed by their count.
    head: (u64, u64, u64),
    tail: Box<[u8]>,
}

/// A value borrowed from its block.
pub struct PackedValue<'a> {
    /// The value's bytes.
    pub bytes: &'a [u8],
    block: &'a Block,
}

impl PackedMap {
    /// The number of keys.
    #[inline]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the map has no keys.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value of `key`.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<PackedValue<'_>> {
        let (_, block) = self.blocks.floor(&Boundary::from_key(key))?;
        Some(PackedValue { bytes: block.value(&block.find(key))?, block })
    }

    /// Loads the rows of `keys` into the CPU cache. All keys are looked up together, so that the
    /// CPU waits for their cache misses in parallel. Returns the values of the keys that exist.
    pub fn prefetch(&self, keys: &[&[u8]]) -> Vec<&[u8]> {
        let boundaries: Vec<_> = keys.iter().map(|key| Boundary::from_key(key)).collect();
        let floors = self.blocks.floors(&boundaries);
        let blocks = floors.iter().map(|floor| {
            let (_, block) = floor.expect("the first block covers the empty key");
            block
        });
        prefetch(blocks.clone().map(Block::keys));

        let values = blocks.zip(keys).filter_map(|(block, key)| block.value(&block.find(key)));
        let values: Vec<_> = values.collect();
        prefetch(values.iter().copied());
        values
    }

    /// Iterates in key order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Pair<'_>> {
        self.blocks.values().flat_map(|block| block.prefetch().iter())
    }

    /// Returns the earliest expiry time of any row.
    #[inline]
    pub fn next_expiry(&self) -> Option<u64> {
        self.deadlines.first().map(|(due, _)| *due)
    }

    /// Returns the lowest key among the rows with the earliest expiry time.
    #[inline]
    pub fn next_expiring_key(&self) -> Option<&[u8]> {
        let (due, boundary) = self.deadlines.first()?;
        let mut rows = self.blocks.get(boundary)?.iter();
        rows.find(|(_, value)| (self.deadlines.expiry_of)(value) == *due).map(|(key, _)| key)
    }

    /// Iterates over the rows in key order, starting at the bound `from`.
    pub fn range(
        &self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&[u8], PackedValue<'_>)> + use<'_> {
        // Find the block that covers the bound. An unbounded range starts at the empty key.
        let key = if let Included(key) | Excluded(key) = from { key } else { &[] };
        let (boundary, block) = self
            .blocks
            .floor(&Boundary::from_key(key))
            .expect("the first block covers the empty key");

        let skipped_rows = block
            .iter()
            .take_while(|(key, _)| !RangeBounds::<[u8]>::contains(&(from, Unbounded), *key))
            .count();
        let rows = self.blocks.range(Included(boundary)).flat_map(|(_, block)| {
            block.iter().map(move |(key, bytes)| (key, PackedValue { bytes, block }))
        });
        rows.skip(skipped_rows)
    }

    /// Sets the value of `key`.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.replace(key, value, |_| ());
    }

    /// Inserts or overwrites a row, and splits the block if it becomes too large. If the key
    /// existed, returns the result of calling `inspect` on the old value.
    pub fn replace<T>(
        &mut self,
        key: &[u8],
        value: &[u8],
        inspect: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        let search_key = Boundary::from_key(key);
        let (boundary, block) =
            self.blocks.floor_mut(&search_key).expect("the first block covers the empty key");

        let span = block.find(key);
        let expiry_of = self.deadlines.expiry_of;
        let old_expiry = block.value(&span).map_or(NEVER, expiry_of);
        let old = block.value(&span).map(inspect);
        if old.is_none() {
            self.len += 1;
        }

        // If the row goes into a separate block or the block splits, `parts` holds the resulting
        // blocks.
        let parts = if old.is_none() && block.rows() == 1 && !SPLIT_SIZE.fits(block) {
            // The block holds one large row. Put the new row into its own block to avoid a copy.
            self.deadlines.unindex_block(boundary, block);
            let mut parts =
                vec![std::mem::take(block), Block::from_rows([(key, value)].into_iter())];
            parts.sort_by_key(Boundary::from_block);
            parts
        } else {
            block.replace(&span, Some((key, value)));
            if block.rows() == 1 || SPLIT_SIZE.fits(block) {
                // The block needs no split, so only the expiry index must be updated.
                self.deadlines.update(boundary, block, old_expiry, expiry_of(value));
                return old;
            }
            self.deadlines.unindex_block(boundary, block);
            Packer::pack(block.iter())
        };

        // The first part keeps the old boundary (lowest key), and so replaces the old block.
        let mut first = Some(boundary.clone());
        for mut part in parts {
            let boundary = first.take().unwrap_or_else(|| Boundary::from_block(&part));
            self.deadlines.index_block(&boundary, &mut part);
            self.blocks.insert(boundary, part);
        }
        old
    }

    /// Removes a row, and merges the block if it becomes sparse. If the key existed, returns the
    /// result of calling `inspect` on the old value.
    pub fn remove<T>(&mut self, key: &[u8], inspect: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let (boundary, block) = self.blocks.floor_mut(&Boundary::from_key(key))?;
        let span = block.find(key);
        let value = block.value(&span)?;
        let old_expiry = (self.deadlines.expiry_of)(value);
        let old = inspect(value);

        block.replace(&span, None);
        // The removed row no longer expires, which `NEVER` expresses in the expiry index.
        self.deadlines.update(boundary, block, old_expiry, NEVER);
        self.len -= 1;

        // The first block, whose boundary (lowest key) is the empty key, is never removed.
        if MERGE_SIZE.fits(block) && *boundary != Boundary::default() {
            self.deadlines.unindex_block(boundary, block);
            let boundary = boundary.clone();
            let (_, sparse) =
                self.blocks.remove_present(&boundary).expect("the block was just found");

            // With the block gone, `insert` puts each row into the preceding block, and counts the
            // row in `len` again.
            self.len -= sparse.rows() as usize;
            for (key, value) in sparse.iter() {
                self.insert(key, value);
            }
        }
        Some(old)
    }

    /// Replaces the first bytes (the prefix) of every value, in key order. For each row, `rewrite`
    /// appends the new prefix to the given buffer and returns the length of the old prefix. A block
    /// that becomes too large is not split, so values should not grow much. The returned map
    /// extracts each row's expiry time from its value with `expiry_of`.
    pub fn rewrite_prefixes(
        mut self,
        expiry_of: ExpiryFn,
        mut rewrite: impl FnMut(Pair<'_>, &mut Vec<u8>) -> usize,
    ) -> Self {
        // For each row of a block, `changes` holds the range of the new prefix in `prefixes`, and
        // the length of the old prefix.
        let mut prefixes = Vec::new();
        let mut changes = Vec::new();
        let mut packer = Packer::default();

        self.blocks.for_each_mut(|block| {
            prefixes.clear();
            changes.clear();
            for row in block.prefetch().iter() {
                let from = prefixes.len();
                let old_len = rewrite(row, &mut prefixes);
                changes.push((from..prefixes.len(), old_len));
            }

            let new_prefixes =
                changes.iter().map(|(range, old_len)| (&prefixes[range.clone()], *old_len));
            // If no prefix changes its length, overwrite in place. Otherwise rebuild the block.
            if new_prefixes.clone().all(|(prefix, old_len)| prefix.len() == old_len) {
                block.overwrite(new_prefixes.map(|(prefix, _)| prefix));
            } else {
                for ((key, value), (prefix, old_len)) in block.iter().zip(new_prefixes) {
                    packer.push(key, [prefix, &value[old_len..]]);
                }
                *block = packer.take_block();
            }
            block.expiry = block.earliest_expiry(expiry_of);
        });

        Self { deadlines: Deadlines::from_blocks(&self.blocks, expiry_of), ..self }
    }
}

impl PackedValue<'_> {
    /// Returns `part`, a subslice of `self.bytes`, as owned `Bytes` that may outlive the map.
    #[inline]
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.block.share(part)
    }
}

impl BlockSize {
    #[inline]
    fn fits(self, block: &Block) -> bool {
        block.rows() <= self.rows && block.used() <= self.bytes
    }
}

impl Boundary {
    /// The number of a key's bytes that fit into `head`, beside their count.
    const HEAD_BYTES_MAX: usize = 23;

    /// Packs the first 23 bytes of `key` and their count into three big-endian words, which compare
    /// like the bytes. The remaining bytes go into `tail`.
    #[inline]
    fn from_key(key: &[u8]) -> Self {
        let (head, tail) = key.split_at(key.len().min(Self::HEAD_BYTES_MAX));
        let mut words = [[0; 8]; 3];
        words.as_flattened_mut()[..head.len()].copy_from_slice(head);
        let [first, second, third] = words.map(u64::from_be_bytes);

        // Byte 24 is still zero, so the count fits there. The count distinguishes padding from zero
        // bytes in the key.
        Self { head: (first, second, third | head.len() as u64), tail: tail.into() }
    }

    fn from_block(block: &Block) -> Self {
        let (lowest_key, _) = block.iter().next().expect("the block is not empty");
        Self::from_key(lowest_key)
    }
}

/// Reads five evenly spaced bytes of each slice, which loads a short slice fully into the CPU
/// cache.
fn prefetch<'a>(parts: impl Iterator<Item = &'a [u8]>) {
    const INTERVALS: usize = 4;

    // The OR of the bytes is meaningless: `black_box` only keeps the reads from being optimized
    // away.
    let sample = |part: &[u8]| {
        (0..=INTERVALS).fold(0, |bits, nth| bits | part[(part.len() - 1) * nth / INTERVALS])
    };
    std::hint::black_box(
        parts.filter(|part| !part.is_empty()).fold(0, |bits, part| bits | sample(part)),
    );
}

impl Default for PackedMap {
    fn default() -> Self {
        Builder::default().finish()
    }
}

/// The expiry time of a row that never expires.
pub const NEVER: u64 = u64::MAX;

/// A function that extracts a row's expiry time from its value.
pub(crate) type ExpiryFn = fn(&[u8]) -> u64;

/// The expiry index of a packed map. The index lists only the earliest expiry time of each block,
/// so it is small and most writes leave it unchanged.
///
/// Invariant: `order` contains every block whose `expiry` is not [`NEVER`].
#[derive(Clone)]
struct Deadlines {
    expiry_of: ExpiryFn,
    order: Tree<(u64, Boundary), ()>,
}

impl Deadlines {
    /// Builds the index from blocks whose `expiry` field is already set.
    fn from_blocks(blocks: &Tree<Boundary, Block>, expiry_of: ExpiryFn) -> Self {
        let expiring = blocks.iter().filter(|(_, block)| block.expiry != NEVER);
        Self {
            expiry_of,
            order: Tree::from_keys(
                expiring.map(|(boundary, block)| (block.expiry, boundary.clone())),
            ),
        }
    }

    #[inline]
    fn first(&self) -> Option<&(u64, Boundary)> {
        self.order.first().map(|(first, ())| first)
    }

    /// Updates the block's earliest expiry time, and its index entry, after the expiry time of one
    /// row changed from `old_expiry` to `new_expiry`. The block is scanned only if that row was the
    /// earliest and now expires later.
    #[inline]
    fn update(&mut self, boundary: &Boundary, block: &mut Block, old_expiry: u64, new_expiry: u64) {
        if new_expiry <= block.expiry {
            self.set(boundary, block, new_expiry);
        } else if old_expiry == block.expiry {
            self.index_block(boundary, block);
        }
    }

    fn index_block(&mut self, boundary: &Boundary, block: &mut Block) {
        self.set(boundary, block, block.earliest_expiry(self.expiry_of));
    }

    fn unindex_block(&mut self, boundary: &Boundary, block: &mut Block) {
        self.set(boundary, block, NEVER);
    }

    /// Sets the block's earliest expiry time and updates the block's index entry.
    fn set(&mut self, boundary: &Boundary, block: &mut Block, expiry: u64) {
        let old_expiry = std::mem::replace(&mut block.expiry, expiry);
        if old_expiry == expiry {
            return;
        }

        if old_expiry != NEVER {
            self.order.remove_present(&(old_expiry, boundary.clone()));
        }
        if expiry != NEVER {
            self.order.insert((expiry, boundary.clone()), ());
        }
    }
}

/// Builds a [`PackedMap`] whose rows do not expire. Rows that arrive in key order are packed
/// without a search.
#[derive(Default)]
pub struct Builder {
    packer: Packer,
    /// The number of rows packed so far.
    len: usize,
    /// Rows that arrived out of order, to be inserted by `finish`.
    unsorted: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Packs sorted rows into blocks. Holds the finished blocks and the rows of the current block.
#[derive(Default)]
struct Packer {
    blocks: Vec<Block>,
    bytes: Vec<u8>,
    /// For each row, the offsets in `bytes` of the key's start, the value's start and the value's
    /// end.
    rows: Vec<[usize; 3]>,
    /// The number of bytes that the current rows will occupy in a block.
    used: usize,
}

impl Builder {
    /// Adds a row. A row that is out of key order is set aside until `finish`.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        if self.packer.rows().next_back().is_some_and(|(last, _)| last >= key) {
            self.unsorted.push((key.to_vec(), value.to_vec()));
            return;
        }

        self.packer.add(key, value);
        self.len += 1;
    }

    /// Builds the map from the packed blocks, and then inserts the rows that arrived out of order.
    pub fn finish(self) -> PackedMap {
        // Each block is indexed by its lowest key, except that the first block gets the empty key.
        let mut first = Some(Boundary::default());
        let blocks = self.packer.finish().into_iter();
        let blocks = blocks
            .map(|block| (first.take().unwrap_or_else(|| Boundary::from_block(&block)), block))
            .collect();

        // The closure reports every row as never expiring.
        let deadlines = Deadlines::from_blocks(&blocks, |_| NEVER);
        let mut map = PackedMap { blocks, deadlines, len: self.len };

        for (key, value) in &self.unsorted {
            map.insert(key, value);
        }
        map
    }
}

impl Packer {
    /// Packs sorted rows into blocks.
    fn pack<'a>(rows: impl Iterator<Item = Pair<'a>>) -> Vec<Block> {
        let mut packer = Self::default();
        for (key, value) in rows {
            packer.add(key, value);
        }
        packer.finish()
    }

    /// Adds a row, and starts a new block first if the current block has reached [`FILL_SIZE`].
    fn add(&mut self, key: &[u8], value: &[u8]) {
        let is_filled = self.rows.len() == FILL_SIZE.rows as usize
            || self.used + row_bytes(key, value) > FILL_SIZE.bytes;
        if is_filled && !self.rows.is_empty() {
            let block = self.take_block();
            self.blocks.push(block);
        }

        // `push` takes the value in two pieces. Here the second piece is empty.
        self.push(key, [value, &[]]);
    }

    fn finish(mut self) -> Vec<Block> {
        let last = self.take_block();
        self.blocks.push(last);
        self.blocks
    }

    /// Appends a row to the current block, regardless of the block's size. The value is the
    /// concatenation of two slices.
    fn push(&mut self, key: &[u8], value: [&[u8]; 2]) {
        let start = self.bytes.len();
        for part in [key, value[0], value[1]] {
            self.bytes.extend_from_slice(part);
        }

        let value_start = start + key.len();
        self.rows.push([start, value_start, self.bytes.len()]);
        self.used += row_bytes(key, &self.bytes[value_start..]);
    }

    /// Returns the current rows as a block, and starts a new empty block.
    fn take_block(&mut self) -> Block {
        let block = Block::from_rows(self.rows());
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
        for (key, value) in rows {
            builder.push(key.as_ref(), value.as_ref());
        }
        builder.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::block::row_bytes;
    use super::*;
    use holm_raft_core::split_mix;
    use std::collections::BTreeMap;

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    /// Makes each row expire at the time stored in the first byte of its value.
    fn expiring(map: PackedMap) -> PackedMap {
        let due_of: ExpiryFn = |value| value.first().map_or(NEVER, |byte| u64::from(*byte));
        map.rewrite_prefixes(due_of, |_, _| 0)
    }

    fn check(map: &PackedMap, model: &Model) {
        assert!(map.iter().eq(model.iter().map(|(key, value)| (&key[..], &value[..]))));
        assert_eq!(map.len(), model.len());
        let keys: Vec<&[u8]> = model.keys().flat_map(|key| [&key[..], b"missing"]).collect();
        assert!(map.prefetch(&keys).into_iter().eq(model.values()));
        let times = model.iter().map(|(key, value)| ((map.deadlines.expiry_of)(value), &key[..]));
        assert_eq!(
            map.next_expiry().zip(map.next_expiring_key()),
            times.filter(|(due, _)| *due != NEVER).min()
        );
        for (boundary, block) in map.blocks.iter() {
            assert!(block.rows() == 1 || SPLIT_SIZE.fits(block));
            assert_eq!(block.expiry, block.earliest_expiry(map.deadlines.expiry_of));
            assert!(block.rows() > 0 || *boundary == Boundary::default());
            assert_eq!(
                block.used(),
                block.iter().map(|(key, value)| row_bytes(key, value)).sum::<usize>()
            );
            assert!(block.iter().all(|(key, value)| map.get(key).unwrap().bytes == value));
        }
    }

    #[test]
    fn map_and_clones_match_btree_model() {
        for mut seed in 0..4 {
            let mut below = |end: u64| usize::try_from(split_mix(&mut seed) % end).unwrap();
            let (mut map, mut model) = (expiring(PackedMap::default()), Model::new());
            let mut frozen = (map.clone(), model.clone());
            for step in 0..16_000_usize {
                // Generate keys that differ only in their number of zeros, or only after a
                // boundary's
                // first 23 bytes.
                let mut key = vec![0; [0, 7, 21, 126][below(4)]];
                key.extend((0..below(7)).map(|_| [0, 1, 255][below(3)]));
                if below(16_000) >= step {
                    let len =
                        [0, 126 + below(4), below(40), below(600), below(20_000)][below(41) / 10];
                    let value = vec![step.to_le_bytes()[0]; len];
                    assert_eq!(
                        map.replace(&key, &value, <[u8]>::to_vec),
                        model.insert(key.clone(), value)
                    );
                } else {
                    assert_eq!(map.remove(&key, <[u8]>::to_vec), model.remove(&key));
                }
                let from = [Included(&key[..]), Excluded(&key[..]), Unbounded][below(3)];
                let next = map
                    .range(from)
                    .next()
                    .map(|(key, value)| (key, value.share(value.bytes).to_vec()));
                let expected = model.range::<[u8], _>((from, Unbounded)).next();
                assert_eq!(next, expected.map(|(key, value)| (&key[..], value.clone())));
                if step % 1_000 == 0 {
                    check(&frozen.0, &frozen.1);
                    frozen = (map.clone(), model.clone());
                }
            }
            check(&expiring(model.iter().collect()), &model);
            check(&model.iter().skip(99).chain(&model).collect(), &model);
            model.keys().for_each(|key| map.remove(key, |_| ()).unwrap());
            assert_eq!((map.len(), map.blocks.len(), map.next_expiry()), (0, 1, None));
        }
    }

    #[test]
    fn rewrite_prefixes_handles_any_length() {
        let before: Model = (0..=255).map(|key| (vec![key], vec![key; 2 + key as usize])).collect();
        let map: PackedMap = before.iter().collect();
        // In most blocks, all values keep their length.
        let start = |key: &[u8]| {
            vec![!key[0]; [2, 0, 3].get(key[0] as usize % 99).map_or(2, |value| *value)]
        };
        let rewritten = map.clone().rewrite_prefixes(
            |_| NEVER,
            |(key, _), to| {
                to.extend(start(key));
                2
            },
        );
        let after =
            before.iter().map(|(key, value)| (key.clone(), [&start(key), &value[2..]].concat()));
        check(&rewritten, &after.collect());
        check(&map, &before);
    }

    #[test]
    fn sparse_blocks_are_merged() {
        let mut map: PackedMap = (0..40_000_u32).map(|key| (key.to_be_bytes(), [])).collect();
        for key in (0..40_000_u32).filter(|key| key % 20 != 0) {
            map.remove(&key.to_be_bytes(), |_| ()).unwrap();
        }
        assert!(map.blocks.len() < map.len() / MERGE_SIZE.rows as usize, "{}", map.blocks.len());
    }

    #[test]
    fn large_value_is_never_copied() {
        let mut map: PackedMap = [("b", vec![7; 100_000])].into_iter().collect();
        let read = |map: &PackedMap| map.get(b"b").map(|value| value.share(value.bytes)).unwrap();
        let before = read(&map);
        for key in [b"a", b"c"] {
            map.insert(key, b"small");
        }
        assert_eq!(read(&map).as_ptr(), before.as_ptr());
        map.insert(b"b", &vec![8; 100_000]);
        assert_eq!((before[0], read(&map)[0]), (7, 8));
    }
}
