//! [`Backoff`], the pause between the retries of something that may fail until an operator acts.

use core::time::Duration;

/// A pause is the time that has passed since the first failure, divided by this.
const PAUSE_DIVISOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Spaces out retries: each pause is a quarter of the time waited so far, up to a minute.
///
/// Doubling would reach the limit within seconds. This way, a short fault is retried at the usual
/// rate, and the end of any fault is noticed within a quarter of its duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Backoff {
    waited: Duration,
}

impl Backoff {
    /// The state before the first failure.
    pub const NEW: Self = Self { waited: Duration::ZERO };

    /// Records a failure, and returns the pause before the next attempt, which is at least `min`.
    pub fn next_pause(&mut self, min: Duration) -> Duration {
        let pause = Self::pause_after(self.waited).max(min);
        self.waited = self.waited.saturating_add(pause);
        pause
    }

    /// Returns the sum of the pauses so far.
    #[must_use]
    pub const fn waited(&self) -> Duration {
        self.waited
    }

    /// Returns the pause that a fault has reached after `duration`.
    #[must_use]
    pub fn pause_after(duration: Duration) -> Duration {
        (duration / PAUSE_DIVISOR).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_from_minimum_to_a_minute() {
        let mut backoff = Backoff::NEW;
        let pauses = [(); 30].map(|()| backoff.next_pause(Duration::from_secs(1)).as_millis());
        assert_eq!(pauses[..7], [1_000, 1_000, 1_000, 1_000, 1_000, 1_250, 1_562]);
        assert_eq!(pauses[24..], [60_000; 6]);
    }
}
