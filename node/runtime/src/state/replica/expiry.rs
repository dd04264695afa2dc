//! [`ExpirySchedule`], which decides when the application's state needs its next clock entry.

use holm_state::context::earliest;
use std::time::Duration;

const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Spaces out the clock entries while `advance` leaves something due, which would otherwise wear
/// the disks. The schedule is no part of the replicated state.
#[derive(Default)]
pub(super) struct ExpirySchedule {
    /// The log time of the latest call of `advance`.
    advanced_to: Duration,
    /// The next expiry in the state's maps and tables, as far as they have noted it since then.
    noted: Option<Duration>,
    /// The log time of a clock entry whose effect is yet to be judged.
    clock_entry: Option<Duration>,
    /// The earliest time for the next clock entry, after one that has had no effect.
    not_before: Duration,
    pause: Duration,
}

impl ExpirySchedule {
    /// Records a call of `advance` that a command may follow, which may make new items due at once.
    pub(super) const fn on_advance(&mut self, time: Duration) {
        self.advanced_to = time;
        self.noted = None;
        self.clock_entry = None;
    }

    /// Records an expiry that a map or a table has noted. The state's `due` may overlook it, for
    /// example by taking the `min` of two options.
    pub(super) fn note(&mut self, expiry: Option<Duration>) {
        self.noted = earliest(self.noted, expiry);
    }

    /// Records that the latest call of `advance` was for a clock entry.
    pub(super) const fn on_clock_entry(&mut self) {
        self.clock_entry = Some(self.advanced_to);
    }

    /// Returns the log time for the next clock entry, given the result of the state's `due`.
    pub(super) fn next(&mut self, due: Option<Duration>) -> Option<Duration> {
        if due.is_none_or(|due| due > self.advanced_to) {
            self.pause = Duration::ZERO;
            self.not_before = Duration::ZERO;
        } else if let Some(time) = self.clock_entry.take() {
            self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
            self.not_before = time.saturating_add(self.pause);
        }
        earliest(due, self.noted).map(|due| due.max(self.not_before))
    }

    /// Returns whether so many clock entries have had no effect that `advance` must be at fault.
    pub(super) fn is_overdue(&self) -> bool {
        self.pause == PAUSE_MAX
    }
}
