//! Overflow-free conversions of durations into deadlines and milliseconds.

pub use crate::health::certificate::PLAUSIBLE_FROM;
pub(crate) use holm_state::time::millis;
use std::time::Duration;
use tokio::time::Instant;

/// The cap on any wait, 30 years, which keeps deadlines from overflowing.
const WAIT_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// Returns the deadline that is `duration` from now.
pub(crate) fn deadline_after(duration: Duration) -> Instant {
    saturating_add(Instant::now(), duration)
}

pub(crate) fn saturating_add(time: Instant, duration: Duration) -> Instant {
    time + duration.min(WAIT_MAX)
}
