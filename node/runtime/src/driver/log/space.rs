//! Provides the log with files without blocking the driver, and gives them back after a burst.

use crate::driver::context::{Context, DiskEvent};
use holm_wal::{Batch, Wal};
use std::io;

/// The period over which the write rate is measured.
const PERIOD_MS: u64 = 5_000;
/// A log that gets fewer bytes in a period needs only small segments.
const QUIET_BYTES_MAX: u64 = 256 << 10;

/// All times are clock readings in milliseconds.
#[derive(Default)]
pub(crate) struct LogSpace {
    /// The start of the job that is creating files for a write.
    reserving_since: Option<u64>,
    /// Why the latest such job has found no space, unless the log has accepted entries since.
    shortage: Option<String>,
    /// `None` until the first tick of a period.
    period_end: Option<u64>,
    period_bytes: u64,
}

impl LogSpace {
    /// Starts a job that creates the files for `batch`, unless one is running.
    pub(crate) fn reserve(&mut self, cx: &Context, wal: &mut Wal, batch: &Batch<'_>) {
        if self.reserving_since.is_none() {
            self.reserving_since = Some(cx.env.clock.now());
            cx.env.disk.run(wal.reserve_job(batch), cx.disk_callback(DiskEvent::Reserved));
        }
    }

    /// Handles the end of that job. Fails on any error but a full disk.
    pub(crate) fn on_reserved(&mut self, result: io::Result<()>) -> io::Result<()> {
        self.reserving_since = None;
        self.shortage = match result {
            Ok(()) => None,
            Err(error) if crate::storage::is_disk_full(&error) => Some(error.to_string()),
            Err(error) => return Err(error),
        };
        Ok(())
    }

    pub(crate) const fn is_reserving(&self) -> bool {
        self.reserving_since.is_some()
    }

    pub(crate) fn shortage(&self) -> Option<String> {
        self.shortage.clone()
    }

    /// Returns for how long a write has been waiting for its files.
    pub(crate) fn waiting_ms(&self, now: u64) -> u64 {
        self.reserving_since.map_or(0, |since| now.saturating_sub(since))
    }

    /// Records a batch that the log has accepted.
    pub(crate) fn on_appended(&mut self, batch: &Batch<'_>) {
        for entry in batch.entries {
            self.period_bytes += entry.weight();
        }

        if !batch.entries.is_empty() {
            self.shortage = None;
        }
    }

    /// Lets the log release its surplus space at the end of a quiet period.
    pub(crate) fn release_if_quiet(&mut self, cx: &Context, wal: &mut Wal, now: u64) {
        let period_end = *self.period_end.get_or_insert(now + PERIOD_MS);
        if now < period_end || self.reserving_since.is_some() {
            return;
        }

        // A release takes several ticks, during which the period continues.
        if self.period_bytes > QUIET_BYTES_MAX || wal.release_space() {
            self.period_end = None;
            self.period_bytes = 0;
        } else {
            cx.schedule.wake_next_tick();
        }
    }
}
