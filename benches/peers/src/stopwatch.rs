//! `Stopwatch` measures the CPU time of the current thread, so that other load on the machine
//! affects results only through the caches.

use rustix::time::{ClockId, clock_gettime};

const NANOS_PER_SECOND: f64 = 1e9;

pub(crate) struct Stopwatch {
    start: f64,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self { start: thread_cpu_seconds() }
    }

    /// Returns the rate per CPU second, given the number of repetitions since the start.
    pub(crate) fn rate(&self, repetitions: u32) -> f64 {
        f64::from(repetitions) / (thread_cpu_seconds() - self.start)
    }
}

/// The CPU time that this thread has used, in seconds.
#[expect(clippy::cast_precision_loss, reason = "exact up to 2^53 seconds")]
fn thread_cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / NANOS_PER_SECOND
}
