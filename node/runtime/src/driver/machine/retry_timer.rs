//! Spaces out the attempts at an expensive job that keeps failing.

use crate::driver::context::Context;
use holm_raft_core::Backoff;
use std::time::Duration;

/// The time of a job's next attempt. The default value is that of a job that has not failed.
#[derive(Default)]
pub(super) struct RetryTimer {
    /// The earliest tick for the next attempt.
    retry_at: u64,
    backoff: Backoff,
}

impl RetryTimer {
    /// Records a failure, and returns the pause until the next attempt.
    pub(super) fn back_off(&mut self, cx: &Context, pause_min: Duration) -> Duration {
        let pause = self.backoff.next_pause(pause_min);
        self.retry_at = cx.schedule.tick_after(pause);
        pause
    }

    /// Returns whether an attempt may start, and otherwise names the pause's end as a deadline.
    pub(super) fn is_due(&self, cx: &Context) -> bool {
        cx.schedule.has_reached(self.retry_at)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.backoff != Backoff::NEW
    }

    /// Returns the sum of the pauses so far.
    pub(super) const fn waited(&self) -> Duration {
        self.backoff.waited()
    }
}
