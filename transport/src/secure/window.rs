//! `Window`: the replay window for messages that may arrive in any order. It refuses numbers that
//! were accepted before, and those that are too old to tell.

/// A bit for each of the newest [`Window::WIDTH`] numbers, as in RFC 4303 (§3.4.3).
///
/// A number must be accepted only after its message was authenticated: otherwise a forged message
/// could move the window past genuine ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    /// One more than the highest number accepted.
    next: u64,
    /// The bit of number n is n modulo the width. Those from `next - WIDTH` on are valid; older
    /// bits are cleared when the window moves over them.
    accepted: [u64; Self::WORDS],
}

/// Why a number is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stale {
    /// It was accepted before.
    Repeated,
    /// It is older than the window, so it may have been accepted before.
    Old,
}

impl Window {
    /// The number of bits.
    pub(crate) const WIDTH: u64 = 1024;
    const WORDS: usize = 16;

    /// Whether a message with this number may be new.
    pub(crate) fn check(&self, number: u64) -> Result<(), Stale> {
        if number >= self.next {
            return Ok(());
        }
        if self.next - number > Self::WIDTH {
            return Err(Stale::Old);
        }
        let (word, bit) = Self::place(number);
        if self.accepted[word] & bit == 0 { Ok(()) } else { Err(Stale::Repeated) }
    }

    /// Records the number of an authenticated message.
    ///
    /// # Panics
    /// If `check` would refuse the number.
    pub(crate) fn accept(&mut self, number: u64) {
        assert_eq!(self.check(number), Ok(()), "number {number} is accepted unchecked");
        if number >= self.next {
            let moved = number - self.next;
            for passed in number.saturating_sub(moved.min(Self::WIDTH - 1))..=number {
                let (word, bit) = Self::place(passed);
                self.accepted[word] &= !bit;
            }
            self.next = number.checked_add(1).expect("keys are replaced long before");
        }
        let (word, bit) = Self::place(number);
        self.accepted[word] |= bit;
    }

    fn place(number: u64) -> (usize, u64) {
        let within = number % Self::WIDTH;
        let word = usize::try_from(within / 64).expect("below 16");
        (word, 1 << (within % 64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// The same, but remembers everything.
    #[derive(Default)]
    struct Model {
        accepted: BTreeSet<u64>,
    }

    impl Model {
        fn check(&self, number: u64) -> Result<(), Stale> {
            let next = self.accepted.last().map_or(0, |last| last + 1);
            if number + Window::WIDTH < next {
                Err(Stale::Old)
            } else if self.accepted.contains(&number) {
                Err(Stale::Repeated)
            } else {
                Ok(())
            }
        }
    }

    /// A step from the highest number so far; many are close to the window's width.
    fn step() -> impl Strategy<Value = i64> {
        prop_oneof![-4..4_i64, -1100..1100_i64, -1026..-1020_i64, 1020..1028_i64, 0..100_000_i64]
    }

    proptest! {
        #[test]
        fn the_window_judges_as_if_it_remembered_everything(
            start in 0..3000_u64,
            steps in proptest::collection::vec(step(), 1..400),
        ) {
            let mut window = Window::default();
            let mut model = Model::default();
            let mut high = start;
            for step in steps {
                let number = high.saturating_add_signed(step);
                high = high.max(number);
                let judged = window.check(number);
                prop_assert_eq!(judged, model.check(number), "{} below {}", number, high);
                if judged.is_ok() {
                    window.accept(number);
                    model.accepted.insert(number);
                    prop_assert_eq!(window.check(number), Err(Stale::Repeated));
                }
            }
        }
    }

    #[test]
    fn the_last_1024_numbers_are_told_apart_and_no_older_one_is() {
        let mut window = Window::default();
        window.accept(2000);
        assert_eq!(window.check(2000 - 1023), Ok(()));
        assert_eq!(window.check(2000 - 1024), Err(Stale::Old));
        assert_eq!(window.check(0), Err(Stale::Old));
    }

    #[test]
    #[should_panic(expected = "number 5 is accepted unchecked")]
    fn a_repeated_number_is_never_accepted() {
        let mut window = Window::default();
        window.accept(5);
        window.accept(5);
    }
}
