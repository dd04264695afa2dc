//! When the driver's next [housekeeping](crate::driver::housekeeping) is due.
//!
//! Housekeeping follows a change or a deadline. A component names its deadline at the place where
//! it decides to wait, and names it again in each housekeeping until the wait is over.

use crate::config::time::millis;
use holm_raft_core::bug;
use std::cell::Cell;
use std::time::Duration;

/// The pause before a sample is the time since the last change, divided by this.
const SAMPLE_PAUSE_DIVISOR: u64 = 4;
const SAMPLE_PAUSE_MS_MAX: u64 = 100;

/// The ticks that have passed, and the earliest tick for which a component waits.
pub(crate) struct Schedule {
    tick_ms: u64,
    ticks: u64,
    /// Components name deadlines while they share the context.
    due_at: Cell<u64>,
    changed_at: u64,
}

impl Schedule {
    pub(crate) fn new(tick: Duration) -> Self {
        Self { tick_ms: millis(tick).max(1), ticks: 0, due_at: Cell::new(0), changed_at: 0 }
    }

    /// The number of ticks since startup.
    pub(crate) const fn ticks(&self) -> u64 {
        self.ticks
    }

    pub(crate) const fn count_tick(&mut self) {
        self.ticks += 1;
    }

    /// Records that something has happened to which a component may have to react.
    pub(crate) fn on_change(&mut self) {
        self.changed_at = self.ticks;
        self.wake_next_tick();
    }

    /// Names the next tick as a deadline, for work in progress.
    pub(crate) fn wake_next_tick(&self) {
        self.wake_at(self.ticks + 1);
    }

    /// Names a deadline for observing something that changes without an event, such as the age of a
    /// write. Each wait begins with a change, so the samples can get rarer while there is none.
    pub(crate) fn wake_for_sample(&self) {
        let unchanged_ms = (self.ticks - self.changed_at) * self.tick_ms;
        self.wake_after((unchanged_ms / SAMPLE_PAUSE_DIVISOR).clamp(1, SAMPLE_PAUSE_MS_MAX));
    }

    /// Names the first tick that is at least `delay_ms` after the latest one as a deadline.
    pub(crate) fn wake_after(&self, delay_ms: u64) {
        self.wake_at(self.tick_after(Duration::from_millis(delay_ms)));
    }

    /// Returns the first tick that is at least `delay` after the latest one.
    pub(crate) fn tick_after(&self, delay: Duration) -> u64 {
        self.ticks.saturating_add(millis(delay).div_ceil(self.tick_ms))
    }

    /// Names a tick as a deadline.
    pub(crate) fn wake_at(&self, tick: u64) {
        bug!(HousekeepingDeadlineMissed => if tick > self.ticks + 1 { return });
        self.due_at.set(self.due_at.get().min(tick));
    }

    /// Returns whether `tick` has come, and otherwise names it as a deadline.
    pub(crate) fn has_reached(&self, tick: u64) -> bool {
        if self.ticks < tick {
            self.wake_at(tick);
        }
        self.ticks >= tick
    }

    /// Returns the number of ticks up to and including the next housekeeping.
    pub(crate) fn ticks_until_due(&self) -> u32 {
        u32::try_from(self.due_at.get().saturating_sub(self.ticks).max(1)).unwrap_or(u32::MAX)
    }

    /// Returns whether housekeeping is due, and if so forgets all deadlines.
    pub(crate) fn take_due(&mut self) -> bool {
        let is_due = self.due_at.get() <= self.ticks;
        if is_due {
            self.due_at.set(u64::MAX);
        }
        is_due
    }
}

/// Limits the rate of work that follows changes.
#[derive(Debug, Default)]
pub(crate) struct RateLimit {
    /// The tick at which the work last ran.
    ran_at: u64,
}

impl RateLimit {
    /// Returns whether the work runs now, because `interval_ticks` have passed. Otherwise their end
    /// is a deadline, but only if the work has missed a change.
    pub(crate) fn take_turn(&mut self, schedule: &Schedule, interval_ticks: u64) -> bool {
        let due_at = self.next_turn(interval_ticks);
        if schedule.ticks >= due_at {
            self.ran_at = schedule.ticks;
            return true;
        }

        if schedule.changed_at >= self.ran_at {
            schedule.wake_at(due_at);
        }
        false
    }

    /// Returns the earliest tick at which the work may run again.
    pub(crate) const fn next_turn(&self, interval_ticks: u64) -> u64 {
        self.ran_at + interval_ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ticks up to 100 at which housekeeping runs two kinds of limited work.
    fn housekeeping_ticks(changes: &[u64]) -> Vec<u64> {
        let mut schedule = Schedule::new(Duration::from_millis(10));
        let mut frequent = RateLimit::default();
        let mut rare = RateLimit::default();

        let mut ticks = Vec::new();
        for tick in 1..=100 {
            schedule.count_tick();
            if schedule.take_due() {
                ticks.push(tick);
                frequent.take_turn(&schedule, 10);
                rare.take_turn(&schedule, 15);
            }
            if changes.contains(&tick) {
                schedule.on_change();
            }
        }
        ticks
    }

    #[test]
    fn samples_get_rarer_until_next_change() {
        let mut schedule = Schedule::new(Duration::from_millis(10));
        let mut pauses = Vec::new();
        for tick in 1..=101 {
            schedule.count_tick();
            if schedule.take_due() {
                schedule.wake_for_sample();
                pauses.push(schedule.ticks_until_due());
            }
            if tick == 100 {
                schedule.on_change();
            }
        }

        pauses.dedup();
        assert_eq!(pauses, [1, 2, 3, 4, 5, 6, 8, 10, 1]);
    }

    #[test]
    fn limited_work_sees_each_change_and_then_rests() {
        assert_eq!(housekeeping_ticks(&[]), [1, 10, 15]);
        assert_eq!(housekeeping_ticks(&[50]), [1, 10, 15, 51]);
        assert_eq!(housekeeping_ticks(&[50, 52]), [1, 10, 15, 51, 53, 61, 66]);
    }
}
