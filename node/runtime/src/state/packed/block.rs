//! `Block`: a few rows of a packed map, sorted, in one allocation.
//!
//! ```text
//! │ key length, value length, key │ the same of the next row │ gap │ next value │ first value │
//! ```
//!
//! The keys are together so that a search touches little memory. Lengths are varints.

use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

/// Allocations are multiples of this, so that not every change needs a new one.
const STEP_BYTES: usize = 128;

/// A key and its value.
pub(crate) type Pair<'a> = (&'a [u8], &'a [u8]);

/// Clones share their bytes until one of them changes.
#[derive(Clone, Default)]
pub(super) struct Block {
    bytes: Arc<[u8]>,
    keys_end: usize,
    gap: u32,
    rows: u32,
}

/// Where a row is. For a missing row, both ranges are empty and lie where it belongs.
pub(super) struct Span {
    head: Range<usize>,
    value: Range<usize>,
}

impl Block {
    /// The block of these rows, which are sorted.
    pub(super) fn of<'a>(rows: impl Iterator<Item = Pair<'a>> + Clone) -> Self {
        let used: usize = rows.clone().map(row_bytes).sum();
        let mut bytes = allocate(used);
        let to = Arc::make_mut(&mut bytes);
        let (mut keys_end, mut values, mut count) = (0, to.len(), 0);
        for row @ (_, value) in rows {
            keys_end = write_head(to, keys_end, row);
            values -= value.len();
            to[values..][..value.len()].copy_from_slice(value);
            count += 1;
        }
        Self { bytes, keys_end, gap: gap(keys_end..values), rows: count }
    }

    pub(super) const fn rows(&self) -> u32 {
        self.rows
    }

    /// The bytes that the rows take.
    pub(super) fn used(&self) -> usize {
        self.bytes.len() - self.gap as usize
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Pair<'_>> + Clone {
        self.spans().map(|(key, span)| (key, &self.bytes[span.value]))
    }

    fn spans(&self) -> impl Iterator<Item = (&[u8], Span)> + Clone {
        let (keys, mut at, mut values) = (&self.bytes[..self.keys_end], 0, self.bytes.len());
        std::iter::from_fn(move || {
            (at < keys.len()).then(|| {
                let (start, end) = (at, values);
                let key_len = read_length(keys, &mut at);
                values -= read_length(keys, &mut at);
                at += key_len;
                (&keys[at - key_len..at], Span { head: start..at, value: values..end })
            })
        })
    }

    pub(super) fn find(&self, key: &[u8]) -> Span {
        let before = |head, value| Span { head: head..head, value: value..value };
        for (known, span) in self.spans() {
            match compare(known, key) {
                Ordering::Less => {}
                Ordering::Equal => return span,
                Ordering::Greater => return before(span.head.start, span.value.end),
            }
        }
        before(self.keys_end, self.keys_end + self.gap as usize)
    }

    pub(super) fn value(&self, span: &Span) -> Option<&[u8]> {
        (!span.head.is_empty()).then(|| &self.bytes[span.value.clone()])
    }

    /// A part of this block for a reader to keep. A small part is copied, so that it does not keep
    /// the whole block alive.
    pub(super) fn share(&self, part: &[u8]) -> Bytes {
        if part.len() > self.bytes.len() / 2 {
            Bytes::from_owner(Arc::clone(&self.bytes)).slice_ref(part)
        } else {
            Bytes::copy_from_slice(part)
        }
    }

    /// Puts a row, or none, in the place that `find` has returned.
    pub(super) fn replace(&mut self, span: &Span, row: Option<Pair<'_>>) {
        let value = row.map_or(&[][..], |(_, value)| value);
        let added = row.map_or(0, row_bytes);
        let used = self.used() + added - span.head.len() - span.value.len();
        let later_keys = span.head.end..self.keys_end;
        let later_values = self.keys_end + self.gap as usize..span.value.start;
        let head_end = span.head.start + added - value.len();
        self.keys_end = head_end + later_keys.len();

        let fits = (used..used + 2 * STEP_BYTES).contains(&self.bytes.len());
        let old = (!fits || Arc::strong_count(&self.bytes) > 1)
            .then(|| std::mem::replace(&mut self.bytes, allocate(used)));
        let to = Arc::make_mut(&mut self.bytes);
        let values = self.keys_end + to.len() - used;
        let value_start = values + later_values.len();
        let value_end = value_start + value.len();
        if let Some(old) = old {
            to[..span.head.start].copy_from_slice(&old[..span.head.start]);
            to[head_end..self.keys_end].copy_from_slice(&old[later_keys]);
            to[values..value_start].copy_from_slice(&old[later_values]);
            to[value_end..].copy_from_slice(&old[span.value.end..]);
        } else if added != span.head.len() + span.value.len() {
            // Keys and values grow or shrink together, so neither move overwrites the other.
            to.copy_within(later_keys, head_end);
            to.copy_within(later_values, values);
        }
        if let Some(row) = row {
            write_head(to, span.head.start, row);
            to[value_start..value_end].copy_from_slice(value);
        }
        self.gap = gap(self.keys_end..values);
        self.rows = self.rows + u32::from(row.is_some()) - u32::from(!span.head.is_empty());
    }
}

fn allocate(used: usize) -> Arc<[u8]> {
    // With the two counters of the `Arc`.
    const COUNTERS: usize = 2 * size_of::<usize>();
    std::iter::repeat_n(0, (used + COUNTERS).next_multiple_of(STEP_BYTES) - COUNTERS).collect()
}

fn gap(between: Range<usize>) -> u32 {
    u32::try_from(between.len()).expect("less than two steps")
}

/// The first eight bytes decide most comparisons in an index, without a call of `memcmp`.
#[inline]
fn compare(left: &[u8], right: &[u8]) -> Ordering {
    match (left.first_chunk(), right.first_chunk()) {
        (Some(left), Some(right)) if left != right => {
            u64::from_be_bytes(*left).cmp(&u64::from_be_bytes(*right))
        }
        _ => left.cmp(right),
    }
}

pub(super) const fn row_bytes((key, value): Pair<'_>) -> usize {
    const fn with_length(bytes: &[u8]) -> usize {
        (bytes.len() | 1).ilog2() as usize / 7 + 1 + bytes.len()
    }
    with_length(key) + with_length(value)
}

/// Writes the lengths and the key, and returns their end.
fn write_head(to: &mut [u8], at: usize, (key, value): Pair<'_>) -> usize {
    let lengths = postcard::to_slice(&(key.len(), value.len()), &mut to[at..]);
    let at = at + lengths.expect("they were counted").len();
    to[at..][..key.len()].copy_from_slice(key);
    at + key.len()
}

#[inline]
const fn read_length(bytes: &[u8], at: &mut usize) -> usize {
    let (mut length, mut shift) = (0, 0);
    loop {
        let byte = bytes[*at] as usize;
        *at += 1;
        if byte < 0x80 {
            return length | byte << shift;
        }
        length |= (byte & 0x7f) << shift;
        shift += 7;
    }
}
