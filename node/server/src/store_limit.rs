//! [`StoreLimit`]: a member's limit on the size of the store, which is the lowest of
//! `store_bytes_max` and what the member's memory and disk currently allow.

mod disk;

use crate::memory::{self, MemoryPressure};
use disk::DiskSpace;
use holm_runtime::config::Config;
use holm_runtime::handle::{Node, NodeInternals};
use holm_runtime::store::{LimitCause, Store};
use std::convert::Infallible;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct StoreLimit {
    /// `store_bytes_max`, or its default.
    pub(crate) bytes_max: u64,
    /// `None` if the operator has chosen the limit.
    memory: Option<MemoryPressure>,
    disk: Option<DiskSpace>,
}

impl StoreLimit {
    /// Determines and logs the limit, and shortens the log of `config` on a small disk.
    pub(crate) fn new(configured: Option<u64>, config: &mut Config) -> Self {
        let bytes_max = memory::store_limit(configured, config);
        let memory = MemoryPressure::new().filter(|_| configured.is_none());
        Self { bytes_max, memory, disk: DiskSpace::new(config, bytes_max) }
    }

    /// Sets the limit of `node` at the first poll, and keeps it up to date.
    pub(crate) async fn enforce(mut self, node: &Node<Store>) -> Infallible {
        while !node.is_witness() {
            let memory = self.memory.as_mut().and_then(|it| it.sample(node.store_usage().bytes));
            let shortages = [
                self.disk.as_ref().and_then(|it| it.limit).map(|it| (it, LimitCause::DiskSpace)),
                memory.map(|it| (it, LimitCause::MemoryPressure)),
            ];
            let lower = shortages.into_iter().flatten().filter(|(it, _)| *it < self.bytes_max);
            let lowest = lower.min_by_key(|(bytes, _)| *bytes);
            let (bytes, cause) = lowest.unwrap_or((self.bytes_max, LimitCause::StoreBytesMax));
            node.set_store_bytes_max(bytes, cause);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            if let Some(disk) = &mut self.disk {
                disk.sample().await;
            }
        }
        std::future::pending().await
    }
}
