//! Stops the store's growth while the process is short of memory. The store's size predicts the
//! memory that a member needs, unless deletions have fragmented the heap.

use super::{KIBIBYTE, MEMORY_DIVISOR_MAX, field, memory_bounds};
use bytesize::ByteSize;

/// The percentage of the usable memory above which the store stops growing.
const STOP_PERCENT: u64 = 70;
/// The percentage below which the store may grow again.
const RESUME_PERCENT: u64 = 60;

/// Watches the memory of the process.
pub(crate) struct MemoryPressure {
    usable_bytes: u64,
    limit: Option<u64>,
}

impl MemoryPressure {
    /// Returns `None` if the available memory is unknown.
    pub(crate) fn new() -> Option<Self> {
        let usable_bytes = memory_bounds().into_iter().map(|bound| bound.usable_bytes()).min()?;
        Some(Self { usable_bytes: usable_bytes.max(1), limit: None })
    }

    /// Measures the memory in use, and returns a limit for the store while memory is short.
    pub(crate) fn sample(&mut self, store_bytes: u64) -> Option<u64> {
        let measure = || {
            let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
            let resident_bytes = field(&status, "RssAnon:").unwrap_or(0) * KIBIBYTE;
            let used_percent = resident_bytes * 100 / self.usable_bytes;
            lowered_limit(self.limit, used_percent, store_bytes)
        };

        // Freed memory stays resident until the allocator purges it.
        let mut next = measure();
        if next.is_some() {
            #[cfg(feature = "mimalloc")]
            mimalloc::collect(true);
            next = measure();
        }

        let previous = std::mem::replace(&mut self.limit, next);
        match (previous, next) {
            (None, Some(_)) => tracing::warn!(
                "the store stops growing, because this member uses over {STOP_PERCENT}% of {} of \
                 memory; if that lasts, restart the member to compact its heap, or add memory",
                ByteSize(self.usable_bytes)
            ),
            (Some(_), None) => tracing::info!("memory is free again, so the store may grow"),
            _ => {}
        }

        // A store this small is not the cause of the shortage.
        next.map(|limit| limit.max(self.usable_bytes / MEMORY_DIVISOR_MAX))
    }
}

/// Returns the lowered limit after a sample, or `None` if the normal limit applies. The limit
/// follows deletions down, because the memory that they free may not be reusable.
fn lowered_limit(previous: Option<u64>, used_percent: u64, store_bytes: u64) -> Option<u64> {
    // The two thresholds provide hysteresis, so that the limit does not flap.
    let threshold = if previous.is_some() { RESUME_PERCENT } else { STOP_PERCENT };
    (used_percent >= threshold).then(|| previous.unwrap_or(u64::MAX).min(store_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_store_under_pressure() {
        let mut limit = None;
        let samples = [(69, 500), (70, 600), (75, 610), (65, 200), (59, 200), (65, 300)];
        let limits = samples.map(|(used_percent, store_bytes)| {
            limit = lowered_limit(limit, used_percent, store_bytes);
            limit
        });
        assert_eq!(limits, [None, Some(600), Some(600), Some(200), None, None]);
    }
}
