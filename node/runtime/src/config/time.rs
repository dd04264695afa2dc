//! Overflow-free conversions of durations into deadlines and milliseconds.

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

/// The start of 2027, when the previous release appeared. A wall clock with an earlier time is
/// wrong.
pub const PLAUSIBLE_FROM: Duration = Duration::from_secs(1_798_761_600);
