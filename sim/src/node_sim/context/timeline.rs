//! The times at which the steps of a plan are due. A `freeze` stops that time for a while.

use super::RunState;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
struct Timeline {
    is_frozen: bool,
    /// The total duration of the freezes that have ended.
    delay: Duration,
}

impl RunState for Timeline {}

pub(crate) fn is_frozen() -> bool {
    Timeline::with(|timeline| timeline.is_frozen)
}

/// Holds back all steps until `work` is complete.
pub(crate) async fn freeze_during(work: impl Future<Output = ()>) {
    let start = Instant::now();
    Timeline::with(|timeline| timeline.is_frozen = true);
    work.await;
    Timeline::with(|timeline| {
        timeline.is_frozen = false;
        timeline.delay += start.elapsed();
    });
}

pub(crate) async fn wait_while_frozen() {
    while is_frozen() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the time at which the plan's time `micros` is due, if no further freeze precedes it.
pub(crate) fn due(started: Instant, micros: u64) -> Instant {
    started + Timeline::with(|timeline| timeline.delay) + Duration::from_micros(micros)
}

/// Waits for the plan's time `micros`, which counts from `started`.
pub(crate) async fn wait_until_due(started: Instant, micros: u64) {
    loop {
        let expected = due(started, micros);
        sleep_until(expected).await;
        wait_while_frozen().await;
        if due(started, micros) == expected {
            return;
        }
    }
}

/// Waits until the plan's time has advanced by `micros`.
pub(crate) async fn wait_for(micros: u64) {
    let delay = Timeline::with(|timeline| timeline.delay);
    wait_until_due(Instant::now() - delay, micros).await;
}
