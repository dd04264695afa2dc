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
    /// Determines and logs the limit on the store's size. `configured` is the setting
    /// `store_bytes_max`, which replaces the limits derived from memory. On a small disk, also
    /// lowers the segment size and the snapshot threshold in `config`.
    pub(crate) fn new(configured: Option<u64>, config: &mut Config) -> Self {
        let bytes_max = memory::store_limit(configured, config);
        let memory = MemoryPressure::new().filter(|_| configured.is_none());
        Self { bytes_max, memory, disk: DiskSpace::new(config, bytes_max) }
    }

    /// Sets the limit of `node` at the first poll, and keeps it up to date.
    pub(crate) async fn enforce(mut self, node: &Node<Store>) -> Infallible {
        while !node.is_witness() {
            let (bytes, cause) = self.lowest_limit(node);
            node.set_store_bytes_max(bytes, cause);

            tokio::time::sleep(SAMPLE_INTERVAL).await;
            if let Some(disk) = &mut self.disk {
                disk.sample().await;
            }
        }

        // A witness has no store to limit.
        std::future::pending().await
    }

    /// Samples the memory in use. Returns the lowest of the configured limit and of what the disk
    /// and the memory allow, in bytes, with its cause.
    fn lowest_limit(&mut self, node: &Node<Store>) -> (u64, LimitCause) {
        let memory_limit =
            self.memory.as_mut().and_then(|memory| memory.sample(node.store_usage().bytes));
        let disk_limit = self.disk.as_ref().and_then(|disk| disk.limit);

        let mut bytes = self.bytes_max;
        let mut cause = LimitCause::StoreBytesMax;
        if let Some(limit) = disk_limit
            && limit < bytes
        {
            bytes = limit;
            cause = LimitCause::DiskSpace;
        }
        if let Some(limit) = memory_limit
            && limit < bytes
        {
            bytes = limit;
            cause = LimitCause::MemoryPressure;
        }
        (bytes, cause)
    }
}
