//! The simulators' deterministic random number generator.

use std::ops::RangeInclusive;

/// A deterministic random number generator: SplitMix64 (Steele, Lea and Flood, 2014). It is not
/// cryptographically secure.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Returns the generator for `seed`. Different values of `purpose` give independent streams
    /// from the same seed.
    #[must_use]
    pub const fn new(seed: u64, purpose: u64) -> Self {
        const PURPOSE_MULTIPLIER: u64 = 0xd134_2543_de82_ef95;

        let mut random = Self(seed ^ purpose.wrapping_mul(PURPOSE_MULTIPLIER));
        random.next();
        random
    }

    /// Returns the next 64 random bits.
    pub const fn next(&mut self) -> u64 {
        holm_raft_core::split_mix(&mut self.0)
    }

    /// Returns a number in `0..end`, or 0 if `end` is 0.
    pub const fn below(&mut self, end: u64) -> u64 {
        let next = self.next();
        if end == 0 { 0 } else { next % end }
    }

    /// Returns a number in `low..=high`.
    pub const fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low) + 1)
    }

    /// Returns a number in `range`.
    #[doc(hidden)]
    pub const fn in_range(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.between(*range.start(), *range.end())
    }

    /// Returns a number in `range`, such that each power of two is equally likely: 4 to 7 as
    /// likely as 512 to 1,023. Zero counts as a power of its own.
    #[doc(hidden)]
    pub const fn logarithmic(&mut self, range: RangeInclusive<u64>) -> u64 {
        let start = *range.start();
        let end = *range.end();

        let bits = self.between(bit_length(start), bit_length(end));
        if bits == 0 {
            return 0;
        }

        // The range may cover only a part of its first and its last power.
        let smallest = 1 << (bits - 1);
        let largest = smallest + (smallest - 1);
        let low = if start > smallest { start } else { smallest };
        let high = if end < largest { end } else { largest };
        self.between(low, high)
    }

    /// Returns true with the given probability, in millionths.
    pub const fn happens(&mut self, millionths: u64) -> bool {
        millionths > 0 && self.below(1_000_000) < millionths
    }

    /// Returns true with a probability of `1 / count`.
    pub const fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Returns a random element of `items`.
    ///
    /// # Panics
    /// If `items` is empty.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        let index = self.below(items.len() as u64);
        items[usize::try_from(index).expect("an index fits in usize")]
    }
}

#[cfg(madsim)]
impl Random {
    /// Fills a buffer with one draw for each byte.
    #[doc(hidden)]
    pub fn fill(&mut self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.next().to_le_bytes()[0]);
    }

    /// Fills a buffer with one draw for every eight bytes.
    #[doc(hidden)]
    pub fn fill_words(&mut self, bytes: &mut [u8]) {
        for part in bytes.chunks_mut(8) {
            part.copy_from_slice(&self.next().to_le_bytes()[..part.len()]);
        }
    }
}

/// Returns the number of bits of `number` without its leading zeros.
const fn bit_length(number: u64) -> u64 {
    (u64::BITS - number.leading_zeros()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn logarithmic_wide_range_draws_each_power_equally_often() {
        let mut random = Random::new(1, 0);
        let mut counts = BTreeMap::<u64, u64>::new();
        for _ in 0..65_000 {
            *counts.entry(bit_length(random.logarithmic(0..=u64::MAX))).or_default() += 1;
        }

        assert_eq!(counts.len(), 65);
        assert!(counts.values().all(|count| (850..1150).contains(count)), "{counts:?}");
    }

    #[test]
    fn logarithmic_narrow_range_draws_exactly_its_numbers() {
        let mut random = Random::new(1, 0);
        for range in [0..=0, 0..=2, 7..=7, 5..=19, u64::MAX - 1..=u64::MAX] {
            let mut drawn: Vec<_> = (0..1000).map(|_| random.logarithmic(range.clone())).collect();
            drawn.sort_unstable();
            drawn.dedup();

            assert_eq!(drawn, Vec::from_iter(range));
        }
    }
}
