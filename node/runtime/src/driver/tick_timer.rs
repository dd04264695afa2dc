//! The driver's only timer. The driver sleeps through the *idle ticks* before its next deadline,
//! and counts them when it wakes.
//!
//! Leases and promises rely on the length of ticks, so two rules keep the count from running ahead:
//! idle ticks are counted before the input that ends the sleep, and ticks that pass beyond the
//! deadline or while the driver works are dropped, except for one.

use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

pub(super) struct TickTimer {
    period: Duration,
    /// The time of the first tick that has not been counted.
    next_tick_at: Instant,
    /// The idle ticks between the last counted tick and the deadline.
    idle_ticks: u32,
    deadline: Pin<Box<Sleep>>,
}

impl TickTimer {
    /// Creates a timer whose first tick is due now.
    pub(super) fn new(period: Duration) -> Self {
        let now = Instant::now();
        Self { period, next_tick_at: now, idle_ticks: 0, deadline: Box::pin(sleep_until(now)) }
    }

    /// Sets the deadline to the tick that is `ticks` after the last counted one.
    pub(super) fn set_deadline(&mut self, ticks: u32, now: Instant) {
        // The driver may have handled a heartbeat since a missed tick was due.
        let missed_ticks = self.due_ticks(now).saturating_sub(1);
        self.next_tick_at += self.period * missed_ticks;
        self.idle_ticks = ticks.saturating_sub(1);

        let deadline = self.next_tick_at + self.period * self.idle_ticks;
        if self.deadline.deadline() != deadline {
            self.deadline.as_mut().reset(deadline);
        }
    }

    /// Waits for the deadline. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        self.deadline.as_mut().await;
    }

    /// Counts the idle ticks that have passed, and returns their number.
    pub(super) fn take_idle_ticks(&mut self, now: Instant) -> u32 {
        if self.idle_ticks == 0 {
            return 0;
        }

        let ticks = self.due_ticks(now).min(self.idle_ticks);
        self.idle_ticks -= ticks;
        self.next_tick_at += self.period * ticks;
        ticks
    }

    /// Counts the tick at the deadline, and drops those that have passed since.
    pub(super) fn on_deadline(&mut self, now: Instant) {
        self.next_tick_at += self.period * self.due_ticks(now).max(1);
    }

    /// Returns the number of uncounted ticks whose time has come.
    fn due_ticks(&self, now: Instant) -> u32 {
        match now.checked_duration_since(self.next_tick_at) {
            None => 0,
            Some(late) if late < self.period => 1,
            Some(late) => {
                let periods = late.as_nanos() / self.period.as_nanos();
                u32::try_from(periods + 1).unwrap_or(u32::MAX)
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use tokio::time::advance;

    const PERIOD: Duration = Duration::from_millis(10);

    /// Returns a timer that has just counted a tick, and whose deadline is ten ticks later.
    fn timer() -> TickTimer {
        let mut timer = TickTimer::new(PERIOD);
        timer.on_deadline(Instant::now());
        timer.set_deadline(10, Instant::now());
        timer
    }

    #[tokio::test(start_paused = true)]
    async fn sleep_ends_at_deadline_and_counts_each_tick_once() {
        let started_at = Instant::now();
        let mut timer = timer();

        advance(Duration::from_millis(39)).await;
        assert_eq!(timer.take_idle_ticks(Instant::now()), 3);
        timer.set_deadline(7, Instant::now());

        timer.wait().await;
        assert_eq!(started_at.elapsed(), 10 * PERIOD);
        assert_eq!(timer.take_idle_ticks(Instant::now()), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn pause_beyond_deadline_is_not_counted() {
        let mut timer = timer();
        advance(100 * PERIOD).await;
        assert_eq!(timer.take_idle_ticks(Instant::now()), 9);

        timer.on_deadline(Instant::now());
        timer.set_deadline(10, Instant::now());
        assert_eq!(timer.take_idle_ticks(Instant::now()), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn pause_during_work_counts_as_one_tick() {
        let mut timer = timer();
        advance(100 * PERIOD).await;

        timer.set_deadline(10, Instant::now());
        assert_eq!(timer.take_idle_ticks(Instant::now()), 1);
    }
}
