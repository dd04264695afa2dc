//! `Block`: a few sorted rows of a packed map, stored in one allocation.
//!
//! ```text
//! │ key length, value length, key │ likewise for the next row │ gap │ next value │ first value │
//! ```
//!
//! The keys are contiguous so that a search touches little memory. Lengths are varints.

use super::{ExpiryFn, NEVER, varint};
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

/// Allocation sizes are multiples of this step, so that most changes need no reallocation.
const STEP_BYTES: usize = 128;
/// A buffer with this many unused bytes is replaced by a smaller one.
const SHRINK_GAP_BYTES: usize = 2 * STEP_BYTES;
/// The number of a key's first bytes that are compared as one integer.
const PREFIX_BYTES: usize = size_of::<u128>();

/// A key and its value.
pub(crate) type Pair<'a> = (&'a [u8], &'a [u8]);

/// A few sorted rows in one buffer. Clones share the buffer until one of them is modified.
#[derive(Clone)]
pub(super) struct Block {
    bytes: Arc<[u8]>,
    keys_end: u32,
    gap: u16,
    rows: u16,
    /// The earliest expiry time of the block's rows. `Deadlines` keeps this field up to date.
    pub(super) expiry: u64,
}

/// The byte ranges of a row's header and value in a block. For a missing row, both ranges are empty
/// and mark the insertion point.
pub(super) struct Span {
    header: Range<usize>,
    value: Range<usize>,
}

impl Block {
    /// Builds a block from rows that are sorted by key. Row headers (two lengths and the key) fill
    /// the buffer from the front, and values fill it from the back.
    pub(super) fn from_rows<'a>(rows: impl Iterator<Item = Pair<'a>> + Clone) -> Self {
        let used: usize = rows.clone().map(|(key, value)| row_bytes(key, value)).sum();
        let mut bytes = allocate(used);
        let buffer = Arc::make_mut(&mut bytes);

        let mut keys_end = 0;
        let mut values_start = buffer.len();
        let mut count = 0;
        for (key, value) in rows {
            keys_end = write_header(buffer, keys_end, key, value);
            values_start -= value.len();
            buffer[values_start..][..value.len()].copy_from_slice(value);
            count += 1;
        }

        Self {
            bytes,
            keys_end: to_u32(keys_end),
            gap: gap_len(keys_end..values_start),
            rows: count,
            expiry: NEVER,
        }
    }

    #[inline]
    pub(super) const fn rows(&self) -> u16 {
        self.rows
    }

    /// Returns the number of bytes that the rows occupy.
    #[inline]
    pub(super) fn used(&self) -> usize {
        self.bytes.len() - self.gap as usize
    }

    /// Returns the key area, which is the only part that a search reads.
    #[inline]
    pub(super) fn keys(&self) -> &[u8] {
        &self.bytes[..self.keys_end as usize]
    }

    /// Loads the whole block into the CPU cache at once, so that iteration does not stall on each
    /// row.
    #[inline]
    pub(super) fn prefetch(&self) -> &Self {
        const CACHE_LINE: usize = 64;
        // A block with a single row has no size limit, and no later rows to stall on.
        if self.rows > 1 {
            std::hint::black_box(
                self.bytes.iter().step_by(CACHE_LINE).fold(0, |bits, byte| bits | byte),
            );
        }
        self
    }

    pub(super) fn earliest_expiry(&self, expiry_of: ExpiryFn) -> u64 {
        self.iter().map(|(_, value)| expiry_of(value)).min().unwrap_or(NEVER)
    }

    /// Iterates over the rows in key order.
    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = Pair<'_>> + Clone {
        let keys = self.keys();
        let mut offset = 0;
        let mut values_start = self.bytes.len();

        (0..self.rows).map(move |_| {
            let (key, value_len) = read_header(keys, &mut offset);
            values_start -= value_len;
            (key, &self.bytes[values_start..][..value_len])
        })
    }

    /// Scans the block for `key`. Returns the location of its row, or the insertion point if the
    /// key is absent.
    pub(super) fn find(&self, key: &[u8]) -> Span {
        // Row headers are stored forwards from the start of the buffer, and values backwards from
        // the end.
        let keys = self.keys();
        let mut offset = 0;
        let mut values_start = self.bytes.len();

        let search_prefix = prefix(key, key.len());
        while offset < keys.len() {
            let mut next = offset;
            let (row_key, value_len) = read_header(keys, &mut next);

            // Pass the rest of the buffer rather than the key alone, so that `prefix` can load 16
            // bytes at once and mask the excess.
            let row_prefix = prefix(&self.bytes[next - row_key.len()..], row_key.len());
            // The prefixes are the first 16 bytes of each key as an integer, which compares
            // quickly.
            let order = if row_prefix < search_prefix { Ordering::Less } else { row_key.cmp(key) };

            match order {
                Ordering::Less => {
                    offset = next;
                    values_start -= value_len;
                }
                Ordering::Equal => {
                    return Span {
                        header: offset..next,
                        value: values_start - value_len..values_start,
                    };
                }
                Ordering::Greater => break,
            }
        }

        Span { header: offset..offset, value: values_start..values_start }
    }

    #[inline]
    pub(super) fn value(&self, span: &Span) -> Option<&[u8]> {
        (!span.header.is_empty()).then(|| &self.bytes[span.value.clone()])
    }

    /// Converts `part`, a subslice of this block, into a buffer that a reader can keep. A small
    /// slice is copied, so that it does not keep the whole block alive.
    #[inline]
    pub(super) fn share(&self, part: &[u8]) -> Bytes {
        let is_most_of_block = part.len() > self.bytes.len() / 2;
        if is_most_of_block {
            Bytes::from_owner(Arc::clone(&self.bytes)).slice_ref(part)
        } else {
            Bytes::copy_from_slice(part)
        }
    }

    /// Overwrites the first bytes of each value in place, with one item of `prefixes` per row.
    /// Values are stored backwards from the end of the buffer, so the first row's value is last.
    pub(super) fn overwrite<'a>(&mut self, prefixes: impl Iterator<Item = &'a [u8]>) {
        let (keys, mut values) =
            Arc::make_mut(&mut self.bytes).split_at_mut(self.keys_end as usize);
        let mut offset = 0;
        for prefix in prefixes {
            let (_, value_len) = read_header(keys, &mut offset);
            let from = values.len() - value_len;
            let value = values.split_off_mut(from..).expect("the value lies within the block");
            value[..prefix.len()].copy_from_slice(prefix);
        }
    }

    /// Replaces the row at `span`, a location returned by `find`. An empty span inserts a row, and
    /// a `row` of `None` removes one. Reallocates if the buffer is shared, too small or much too
    /// large.
    ///
    /// Row headers (two lengths and the key) grow from the front of the buffer, and values from the
    /// back, with a gap in between. The headers and values of the later rows move into or out of
    /// that gap.
    pub(super) fn replace(&mut self, span: &Span, row: Option<Pair<'_>>) {
        let value = row.map_or(&[][..], |(_, value)| value);

        // An overwrite with a value of the same length changes neither the header nor the layout.
        if row.is_some()
            && !span.header.is_empty()
            && span.value.len() == value.len()
            && let Some(buffer) = Arc::get_mut(&mut self.bytes)
        {
            buffer[span.value.clone()].copy_from_slice(value);
            return;
        }

        let added = row.map_or(0, |(key, value)| row_bytes(key, value));
        let used = self.used() + added - span.header.len() - span.value.len();
        // The old ranges of the rows after `span`.
        let later_headers = span.header.end..self.keys_end as usize;
        let later_values = later_headers.end + self.gap as usize..span.value.start;
        // The new ends of this row's header and of all headers. `added` includes the value's
        // length.
        let header_end = span.header.start + added - value.len();
        let keys_end = header_end + later_headers.len();

        let fits = (used..used + SHRINK_GAP_BYTES).contains(&self.bytes.len());
        let old_buffer = if !fits || Arc::strong_count(&self.bytes) > 1 {
            Some(std::mem::replace(&mut self.bytes, allocate(used)))
        } else {
            None
        };
        let buffer = Arc::make_mut(&mut self.bytes);

        // In the new layout, all values start at `values_start`, and this row's value at
        // `value_start`.
        let values_start = keys_end + buffer.len() - used;
        let value_start = values_start + later_values.len();
        let value_end = value_start + value.len();
        if let Some(old_buffer) = old_buffer {
            buffer[..span.header.start].copy_from_slice(&old_buffer[..span.header.start]);
            buffer[header_end..keys_end].copy_from_slice(&old_buffer[later_headers]);
            buffer[values_start..value_start].copy_from_slice(&old_buffer[later_values]);
            buffer[value_end..].copy_from_slice(&old_buffer[span.value.end..]);
        } else {
            // Keys and values grow or shrink together, so neither move overwrites the other.
            buffer.copy_within(later_headers, header_end);
            buffer.copy_within(later_values, values_start);
        }

        if let Some((key, _)) = row {
            write_header(buffer, span.header.start, key, value);
            buffer[value_start..value_end].copy_from_slice(value);
        }

        self.keys_end = to_u32(keys_end);
        self.gap = gap_len(keys_end..values_start);
        // Count the new row, if any, and discount the old row, if any.
        self.rows = self.rows + u16::from(row.is_some()) - u16::from(!span.header.is_empty());
    }
}

impl Default for Block {
    fn default() -> Self {
        Self { bytes: Arc::default(), keys_end: 0, gap: 0, rows: 0, expiry: NEVER }
    }
}

/// Allocates a zeroed buffer of at least `used` bytes. The allocation size is rounded up to a
/// multiple of `STEP_BYTES`.
fn allocate(used: usize) -> Arc<[u8]> {
    // Include the two reference counts of the `Arc` when rounding.
    const COUNTERS: usize = 2 * size_of::<usize>();
    std::iter::repeat_n(0, (used + COUNTERS).next_multiple_of(STEP_BYTES) - COUNTERS).collect()
}

fn to_u32(keys_end: usize) -> u32 {
    u32::try_from(keys_end).expect("a key fits into an entry of the log")
}

fn gap_len(between: Range<usize>) -> u16 {
    u16::try_from(between.len()).expect("the gap is below two allocation steps")
}

/// Returns the first 16 bytes of the key `bytes[..len]` as a zero-padded big-endian integer.
/// Comparing these integers decides most key comparisons without a loop or a call.
#[inline(always)]
fn prefix(bytes: &[u8], len: usize) -> u128 {
    // `MASKS[n]` keeps the first `n` bytes of a big-endian integer.
    const MASKS: [u128; PREFIX_BYTES + 1] = {
        let mut masks = [u128::MAX; PREFIX_BYTES + 1];
        let mut len = 0;
        while len < PREFIX_BYTES {
            masks[len] = !(u128::MAX >> (8 * len));
            len += 1;
        }
        masks
    };

    let head = bytes.first_chunk().map_or_else(|| padded(bytes), |head| u128::from_be_bytes(*head));
    head & MASKS[len.min(PREFIX_BYTES)]
}

/// Returns fewer than 16 `bytes` as a zero-padded big-endian integer. If this function were
/// inlined, `prefix` would load every key byte by byte.
#[inline(never)]
fn padded(bytes: &[u8]) -> u128 {
    let mut head = [0; PREFIX_BYTES];
    head[..bytes.len()].copy_from_slice(bytes);
    u128::from_be_bytes(head)
}

/// Returns the bytes that a row occupies in a block: the key, the value, and their varint lengths.
#[inline]
pub(super) const fn row_bytes(key: &[u8], value: &[u8]) -> usize {
    const fn with_length(bytes: &[u8]) -> usize {
        varint::len(bytes.len() as u64) + bytes.len()
    }
    with_length(key) + with_length(value)
}

/// Writes a row's header (key length, value length, key) at `offset`. Returns the offset after the
/// header.
fn write_header(buffer: &mut [u8], mut offset: usize, key: &[u8], value: &[u8]) -> usize {
    for length in [key.len(), value.len()] {
        varint::write(length as u64, |byte| {
            buffer[offset] = byte;
            offset += 1;
        });
    }

    buffer[offset..][..key.len()].copy_from_slice(key);
    offset + key.len()
}

/// Reads the row header at `offset` and advances `offset`. Returns the key and the length of the
/// value.
#[inline(always)]
fn read_header<'a>(keys: &'a [u8], offset: &mut usize) -> (&'a [u8], usize) {
    let key_len = varint::read_len(keys, offset);
    let value_len = varint::read_len(keys, offset);
    *offset += key_len;
    (&keys[*offset - key_len..*offset], value_len)
}
