//! Draws random numbers from ranges, so that both bounds of a distribution can share one name.

use crate::common::random::Random;
use std::ops::RangeInclusive;

impl Random {
    /// Returns a number in `range`.
    pub(crate) const fn in_range(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.between(*range.start(), *range.end())
    }
}
