//! The replay window for messages that may arrive in any order. It rejects sequence numbers that
//! were already accepted, and numbers too old to be checked.

/// A sliding anti-replay window with one bit for each of the latest [`ReplayWindow::WIDTH`]
/// sequence numbers, as in RFC 4303 (§3.4.3).
///
/// Call `accept` only after the message has been authenticated. Otherwise a forged message could
/// move the window past genuine ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplayWindow {
    /// One more than the highest number accepted.
    next: u64,
    /// The bitmap of accepted numbers, in which number `n` has bit `n % WIDTH`. It covers the
    /// numbers from `next - WIDTH` upwards. A bit is cleared when the window slides over it.
    accepted: [u64; Self::WORDS],
}

/// The reason why the replay window rejects a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplayError {
    /// The number was already accepted.
    Duplicate,
    /// The number is older than the window, so it may already have been accepted.
    TooOld,
}

impl ReplayWindow {
    /// The number of sequence numbers that the window covers.
    pub(crate) const WIDTH: u64 = 1024;
    const WORDS: usize = 16;
    const WORD_BITS: u64 = 64;

    /// Returns an error if `number` was already accepted or is older than the window.
    pub(crate) fn check(&self, number: u64) -> Result<(), ReplayError> {
        if number >= self.next {
            return Ok(());
        }
        if self.next - number > Self::WIDTH {
            return Err(ReplayError::TooOld);
        }

        let (word, bit) = Self::bit_position(number);
        if self.accepted[word] & bit == 0 { Ok(()) } else { Err(ReplayError::Duplicate) }
    }

    /// Records the sequence number of an authenticated message, and slides the window forward if
    /// the number is the highest so far.
    ///
    /// # Panics
    /// If `check` would reject the number.
    pub(crate) fn accept(&mut self, number: u64) {
        assert_eq!(self.check(number), Ok(()), "number {number} was accepted without a check");

        if number >= self.next {
            let distance = number - self.next;
            // Clear the bits that the window slides over: they still describe older numbers.
            for skipped in number.saturating_sub(distance.min(Self::WIDTH - 1))..=number {
                let (word, bit) = Self::bit_position(skipped);
                self.accepted[word] &= !bit;
            }
            self.next =
                number.checked_add(1).expect("keys are replaced long before the numbers overflow");
        }

        let (word, bit) = Self::bit_position(number);
        self.accepted[word] |= bit;
    }

    /// Returns the index of the bitmap word for `number`, and the mask of its bit in that word.
    fn bit_position(number: u64) -> (usize, u64) {
        let offset = number % Self::WIDTH;
        let word = usize::try_from(offset / Self::WORD_BITS).expect("below 16");
        (word, 1 << (offset % Self::WORD_BITS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// A reference model of the window that remembers every accepted number.
    #[derive(Default)]
    struct Model {
        accepted: BTreeSet<u64>,
    }

    impl Model {
        fn check(&self, number: u64) -> Result<(), ReplayError> {
            let next = self.accepted.last().map_or(0, |last| last + 1);
            if number + ReplayWindow::WIDTH < next {
                Err(ReplayError::TooOld)
            } else if self.accepted.contains(&number) {
                Err(ReplayError::Duplicate)
            } else {
                Ok(())
            }
        }
    }

    /// Generates an offset from the highest number so far. Many offsets are close to the window's
    /// width.
    fn step() -> impl Strategy<Value = i64> {
        prop_oneof![-4..4_i64, -1100..1100_i64, -1026..-1020_i64, 1020..1028_i64, 0..100_000_i64]
    }

    proptest! {
        #[test]
        fn window_matches_unbounded_model(
            start in 0..3000_u64,
            steps in proptest::collection::vec(step(), 1..400),
        ) {
            let mut window = ReplayWindow::default();
            let mut model = Model::default();
            let mut high = start;
            for step in steps {
                let number = high.saturating_add_signed(step);
                high = high.max(number);
                let result = window.check(number);
                prop_assert_eq!(result, model.check(number), "{} below {}", number, high);
                if result.is_ok() {
                    window.accept(number);
                    model.accepted.insert(number);
                    prop_assert_eq!(window.check(number), Err(ReplayError::Duplicate));
                }
            }
        }
    }

    #[test]
    fn window_covers_last_1024_numbers() {
        let mut window = ReplayWindow::default();
        window.accept(2000);
        assert_eq!(window.check(2000 - 1023), Ok(()));
        assert_eq!(window.check(2000 - 1024), Err(ReplayError::TooOld));
        assert_eq!(window.check(0), Err(ReplayError::TooOld));
    }

    #[test]
    #[should_panic(expected = "number 5 was accepted without a check")]
    fn accepting_duplicate_panics() {
        let mut window = ReplayWindow::default();
        window.accept(5);
        window.accept(5);
    }
}
