//! A member's clock: `Skewed` has its own rate and offset, which may change, and may jump ahead.

use super::plan::Place;
use holm::Clock;
use std::sync::Mutex;

/// A clock with its own rate and offset. It never goes back.
pub(super) struct Skewed(Mutex<ClockState>);

#[derive(Clone, Copy)]
struct ClockState {
    /// What it showed at a moment of simulated time, in microseconds.
    shown: u64,
    at: u64,
    /// Its rate, in microseconds per simulated second.
    rate: u64,
    /// The normal rate.
    plain: u64,
}

impl Skewed {
    pub(super) fn new(place: &Place) -> Self {
        let (shown, rate) = (place.ahead * 1_000, place.rate);
        Self(Mutex::new(ClockState { shown, at: 0, rate, plain: rate }))
    }

    /// Changes its rate to this many thousandths of the normal one.
    pub(super) fn set_rate(&self, permille: u64) {
        self.change(|state| state.rate = state.plain * permille / 1_000);
    }

    /// Jumps ahead, like the clock of a machine that was suspended.
    pub(super) fn jump(&self, micros: u64) {
        self.change(|state| state.shown += micros);
    }

    fn change(&self, change: impl FnOnce(&mut ClockState)) {
        let now = super::findings::now();
        let mut state = self.0.lock().expect("nobody panicked");
        *state = ClockState { shown: state.shows(now), at: now, ..*state };
        change(&mut state);
    }
}

impl ClockState {
    fn shows(&self, now: u64) -> u64 {
        let passed = u128::from(now - self.at) * u128::from(self.rate) / 1_000_000;
        self.shown + u64::try_from(passed).unwrap_or(u64::MAX)
    }
}

impl Clock for Skewed {
    fn now(&self) -> u64 {
        self.0.lock().expect("nobody panicked").shows(super::findings::now()) / 1_000
    }
}
