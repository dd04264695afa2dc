//! Stops the store's growth while the process is short of memory. The store's size predicts the
//! memory that a member needs, unless deletions have fragmented the heap.

use super::{MEMORY_DIVISOR_MAX, field, memory_bounds};
use bytesize::ByteSize;
use holm_runtime::handle::{Node, NodeInternals};
use holm_runtime::store::Store;
use std::convert::Infallible;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The percentage of the usable memory above which the store stops growing.
const STOP_PERCENT: u64 = 70;
/// The percentage below which the store may grow again.
const RESUME_PERCENT: u64 = 60;

/// Lowers this member's limit to the store's size while memory is short, and restores `limit`
/// afterwards. Does nothing if `limit` is `None`, because the operator has chosen the limit.
pub(crate) async fn limit_growth(node: &Node<Store>, limit: Option<u64>) -> Infallible {
    let usable = memory_bounds().into_iter().map(|bound| bound.usable_bytes()).min();
    let (Some(limit), Some(usable)) = (limit, usable) else { return std::future::pending().await };
    let mut lowered = None;
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let resident = field(&status, "RssAnon:").unwrap_or(0) << 10;
        let next = lowered_limit(lowered, resident * 100 / usable.max(1), node.store_usage().bytes);
        match (lowered, next) {
            (None, None) => continue,
            (None, Some(_)) => tracing::warn!(
                "the store stops growing, because this member uses {} of {} of memory; if that \
                 lasts, restart the member to compact its heap, or add memory",
                ByteSize(resident),
                ByteSize(usable)
            ),
            (Some(_), None) => tracing::info!("memory is free again, so the store may grow"),
            (Some(_), Some(_)) => {}
        }
        // A store this small is not the cause of the shortage.
        let limit_min = usable / MEMORY_DIVISOR_MAX;
        node.set_store_bytes_max(next.map_or(limit, |next| next.max(limit_min).min(limit)));
        lowered = next;
    }
}

/// Returns the lowered limit after a sample, or `None` if the normal limit applies. The limit
/// follows deletions down, because the memory that they free may not be reusable.
fn lowered_limit(previous: Option<u64>, used_percent: u64, store_bytes: u64) -> Option<u64> {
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
