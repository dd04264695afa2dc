//! Fragmentation. Large messages are sent in fragments, so that an urgent frame waits for at most
//! one fragment. A [`Rope`] holds a message while it is being split, and a [`Reassembler`] joins
//! the received fragments.
//!
//! ```text
//!  0            4             8            12
//! ┌────────────┬─────────────┬────────────┬───────┐
//! │ number u32 │ offset u32  │ total u32  │ bytes │   the body of a frame with the flag `FRAGMENT`
//! └────────────┴─────────────┴────────────┴───────┘
//! ```
//! `number` identifies the message, `offset` is the position of the fragment's bytes in the
//! message, and `total` is the message's length. Fragments arrive in order. If one is missing, the
//! whole message is dropped.

use crate::wire::encoder::Sink;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::VecDeque;

/// The encoded size of a [`FragmentHeader`].
pub(crate) const FRAGMENT_HEADER_BYTES: usize = 12;

/// An encoded message as a sequence of buffers, so that its large data is referenced instead of
/// copied.
#[derive(Debug, Default)]
pub(crate) struct Rope {
    parts: VecDeque<Bytes>,
    fields: BytesMut,
    remaining: usize,
}

impl Sink for Rope {
    fn fields(&mut self) -> &mut BytesMut {
        &mut self.fields
    }

    fn data(&mut self, data: &Bytes) {
        self.flush_fields();
        self.remaining += data.len();
        self.parts.push_back(data.clone());
    }
}

impl Rope {
    /// Returns a rope of the bytes that the closure `body` writes.
    pub(crate) fn from_writer(body: impl FnOnce(&mut dyn Sink)) -> Self {
        let mut rope = Self::default();
        body(&mut rope);
        rope.flush_fields();
        rope
    }

    /// Returns the number of bytes that remain in the rope.
    pub(crate) const fn remaining(&self) -> usize {
        self.remaining
    }

    /// Moves the small fields that have accumulated in `fields` to the end of `parts`, so that data
    /// appended afterwards stays in order.
    fn flush_fields(&mut self) {
        if !self.fields.is_empty() {
            self.remaining += self.fields.len();
            self.parts.push_back(self.fields.split().freeze());
        }
    }

    /// Moves up to `bytes_max` bytes from the front of the rope to `out`. Returns the number of
    /// bytes moved.
    pub(crate) fn move_to(&mut self, bytes_max: usize, out: &mut dyn Sink) -> usize {
        let mut budget = bytes_max;
        while budget > 0
            && let Some(part) = self.parts.front_mut()
        {
            let chunk = part.split_to(budget.min(part.len()));
            budget -= chunk.len();
            out.data(&chunk);
            if part.is_empty() {
                self.parts.pop_front();
            }
        }

        let moved = bytes_max - budget;
        self.remaining -= moved;
        moved
    }
}

/// The header at the start of each fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FragmentHeader {
    pub(crate) number: u32,
    pub(crate) offset: u32,
    pub(crate) total: u32,
}

impl FragmentHeader {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u32_le(self.number);
        out.put_u32_le(self.offset);
        out.put_u32_le(self.total);
    }

    /// Consumes the header at the start of `fragment`. Returns `None` unless at least one byte of
    /// data follows the header.
    fn decode(fragment: &mut BytesMut) -> Option<Self> {
        (fragment.len() > FRAGMENT_HEADER_BYTES).then(|| Self {
            number: fragment.get_u32_le(),
            offset: fragment.get_u32_le(),
            total: fragment.get_u32_le(),
        })
    }
}

/// The result of adding a fragment to a [`Reassembler`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reassembly {
    /// The message is still incomplete.
    Incomplete,
    /// The message is complete.
    Complete(BytesMut),
    /// A fragment is missing, so the incomplete message was dropped.
    Gap,
    /// The fragment is malformed, or its message exceeds the size limit.
    Malformed,
}

/// Joins fragments into messages, one message at a time.
#[derive(Debug)]
pub(crate) struct Reassembler {
    bytes_max: usize,
    number: u32,
    total: usize,
    buffer: BytesMut,
}

impl Reassembler {
    /// Returns a reassembler for messages of at most `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, number: 0, total: 0, buffer: BytesMut::new() }
    }

    /// Returns whether a message has partly arrived.
    pub(crate) fn is_incomplete(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Returns the number of bytes buffered for the incomplete message. Used by tests.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Adds the next fragment. Memory use grows with the bytes received, not with the total length
    /// that the fragment declares.
    pub(crate) fn push(&mut self, mut fragment: BytesMut) -> Reassembly {
        let Some(FragmentHeader { number, offset, total }) = FragmentHeader::decode(&mut fragment)
        else {
            return Reassembly::Malformed;
        };
        let offset = to_usize(offset);
        let total = to_usize(total);
        if total > self.bytes_max || fragment.len() > total.saturating_sub(offset) {
            return Reassembly::Malformed;
        }

        if offset == 0 {
            // A new message starts. Drop any incomplete message, whose remaining fragments were
            // lost.
            self.number = number;
            self.total = total;
            self.buffer = BytesMut::new();
        }

        // The fragment must belong to the current message, and start where the buffered bytes end.
        if number != self.number || total != self.total || offset != self.buffer.len() {
            self.buffer = BytesMut::new();
            return Reassembly::Gap;
        }

        self.buffer.put_slice(&fragment);
        if self.buffer.len() < total {
            return Reassembly::Incomplete;
        }
        Reassembly::Complete(std::mem::take(&mut self.buffer))
    }
}

fn to_usize(value: u32) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn split(parts: &[Vec<u8>], fragment_bytes: usize) -> Vec<BytesMut> {
        let mut rope = Rope::from_writer(|sink| {
            for part in parts {
                sink.fields().put_slice(&part[..part.len() / 2]);
                sink.data(&Bytes::copy_from_slice(&part[part.len() / 2..]));
            }
        });
        let total = u32::try_from(rope.remaining()).expect("short");
        let (mut fragments, mut offset) = (Vec::new(), 0);
        while rope.remaining() > 0 {
            let mut out = BytesMut::new();
            FragmentHeader { number: 7, offset, total }.encode(&mut out);
            offset += u32::try_from(rope.move_to(fragment_bytes, &mut out)).expect("short");
            fragments.push(out);
        }
        fragments
    }

    proptest! {
        #[test]
        fn fragments_reassemble_to_original(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 1..9),
            fragment in 1_usize..60,
        ) {
            let total = parts.concat();
            let mut reassembler = Reassembler::new(1024);
            let mut result = Reassembly::Incomplete;
            for fragment in split(&parts, fragment) {
                prop_assert_eq!(result, Reassembly::Incomplete);
                result = reassembler.push(fragment);
            }
            if !total.is_empty() {
                prop_assert_eq!(result, Reassembly::Complete(BytesMut::from(&total[..])));
            }
        }

        #[test]
        fn missing_fragment_drops_only_its_message(
            missing in 0_usize..5,
            length in 41_usize..50,
        ) {
            let body = vec![vec![3; length]];
            let fragments = split(&body, 10);
            prop_assert_eq!(fragments.len(), 5);
            let mut reassembler = Reassembler::new(1024);
            let received = fragments.iter().enumerate().filter(|(index, _)| *index != missing);
            for (index, fragment) in received {
                let result = reassembler.push(fragment.clone());
                let expected =
                    if index < missing { Reassembly::Incomplete } else { Reassembly::Gap };
                prop_assert_eq!(result, expected);
            }
            let results: Vec<_> =
                fragments.into_iter().map(|fragment| reassembler.push(fragment)).collect();
            let complete = Reassembly::Complete(BytesMut::from(&body[0][..]));
            prop_assert_eq!(results.last(), Some(&complete));
        }
    }

    #[test]
    fn invalid_total_rejected_without_allocation() {
        let fragment = |offset, total, bytes: usize| {
            let mut out = BytesMut::new();
            FragmentHeader { number: 1, offset, total }.encode(&mut out);
            out.put_bytes(0, bytes);
            out
        };
        let mut reassembler = Reassembler::new(100);
        assert_eq!(reassembler.push(fragment(0, 101, 10)), Reassembly::Malformed, "too long");
        assert_eq!(
            reassembler.push(fragment(0, 9, 10)),
            Reassembly::Malformed,
            "more than the total"
        );
        assert_eq!(
            reassembler.push(fragment(0, 10, 0)),
            Reassembly::Malformed,
            "an empty fragment"
        );
        assert_eq!(reassembler.push(BytesMut::new()), Reassembly::Malformed, "no header");
        assert_eq!(reassembler.push(fragment(u32::MAX, 10, 1)), Reassembly::Malformed);
        assert_eq!(reassembler.push(fragment(0, 100, 1)), Reassembly::Incomplete);
        assert!(reassembler.buffer.capacity() < 100);
    }
}
