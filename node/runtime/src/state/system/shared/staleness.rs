//! How stale this member's state may be, for the reads that state a bound.

use super::SharedState;
use crate::config::time::millis;
use holm_raft_core::bug;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The slowest tolerated clock lacks one in this many milliseconds.
const DRIFT_DIVISOR: u64 = 10;

impl SharedState {
    /// Records that each later read sees the index of a ReadIndex request that began at the clock's
    /// reading `began_at_ms`.
    pub(crate) fn record_read_index(&self, mut began_at_ms: u64) {
        bug!(StalenessCountedFromResponse => began_at_ms = self.clock.now());
        self.confirmed_at_ms.fetch_max(began_at_ms, Ordering::Release);
    }

    /// Whether a local read has every write that was acknowledged more than `period` ago.
    pub(crate) fn is_confirmed_within(&self, period: Duration) -> bool {
        let confirmed_at_ms = self.confirmed_at_ms.load(Ordering::Acquire);
        let age_ms = self.clock.now().saturating_sub(confirmed_at_ms);

        // The strict comparison allows for the rounding of the readings.
        let mut period_ms = millis(period);
        bug!(StalenessBoundDoubled => period_ms *= 2);
        confirmed_at_ms > 0 && age_ms < period_ms - period_ms.div_ceil(DRIFT_DIVISOR)
    }
}
