//! Turns durations into deadlines (`after`) and milliseconds (`millis`).

use std::time::Duration;
use tokio::time::Instant;

/// The longest wait, 30 years, so that no deadline overflows.
const LONGEST: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// The time `duration` from now.
pub(crate) fn after(duration: Duration) -> Instant {
    later(Instant::now(), duration)
}

pub(crate) fn later(time: Instant, duration: Duration) -> Instant {
    time + duration.min(LONGEST)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
