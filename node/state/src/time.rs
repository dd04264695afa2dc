//! The conversion of durations into the unit of log time.

use std::time::Duration;

/// Returns the whole milliseconds of `duration`, or `u64::MAX` if they overflow.
#[inline]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
