//! `Stamp`: when a value was written, and when it expires. In a row it comes before the value:
//!
//! ```text
//! │ 2 × nth, plus 1 if it expires │ revision │ due, if it expires │ value │
//! ```

use super::journal::Slot;
use crate::state::packed::{NEVER, varint};

/// Added to the numbers, so that their varints have two and five bytes from the start. If rows grew
/// with their revisions, all blocks would move, and leave holes in the heap.
const SHORT_BIAS: u64 = 1 << 7;
const LONG_BIAS: u64 = 1 << 28;

#[derive(Clone, Copy, Default)]
pub(super) struct Stamp {
    pub(super) slot: Slot,
    pub(super) due_ms: Option<u64>,
}

impl Stamp {
    /// Appends the row of this value.
    pub(super) fn write(self, value: &[u8], to: &mut Vec<u8>) {
        let mut write = |number| varint::write(number, |byte| to.push(byte));
        write(2 * self.slot.nth + u64::from(self.due_ms.is_some()) + SHORT_BIAS);
        write(self.slot.revision.wrapping_add(LONG_BIAS));
        if let Some(due) = self.due_ms {
            write(due.wrapping_add(LONG_BIAS));
        }
        to.extend_from_slice(value);
    }

    #[inline]
    pub(super) fn split(row: &[u8]) -> (Self, &[u8]) {
        let mut at = 0;
        let first = varint::read(row, &mut at) - SHORT_BIAS;
        let revision = varint::read(row, &mut at).wrapping_sub(LONG_BIAS);
        let due_ms = (first % 2 == 1).then(|| varint::read(row, &mut at).wrapping_sub(LONG_BIAS));
        (Self { slot: Slot { revision, nth: first / 2 }, due_ms }, &row[at..])
    }

    pub(super) fn due_of(row: &[u8]) -> u64 {
        Self::split(row).0.due_ms.unwrap_or(NEVER)
    }
}
