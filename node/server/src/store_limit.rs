//! [`StoreLimit`]: a member's limits on the size of the store, which are
//! `store_bytes_max` and what the member's memory and disk currently allow. The store shares the
//! memory with the HTTP connections, so its size limits their number in turn.

use crate::limits::Slots;
use crate::memory::{self, MemoryPlan, MemoryPressure};
use bytesize::ByteSize;
use holm_runtime::config::Config;
use holm_runtime::handle::{Node, NodeInternals};
use holm_runtime::store::{LimitCause, Store};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The time between two samples while entries are committed, and while none are.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The disk's limit ignores changes below this part of it, because all members are told of each.
const TOLERANCE_DIVISOR: u64 = 16;

pub(crate) struct StoreLimit {
    /// `store_bytes_max`, or its default.
    pub(crate) bytes_max: u64,
    /// `None` if the operator has chosen the limit.
    memory: Option<MemoryPressure>,
    disk_bytes: Option<u64>,
    plan: MemoryPlan,
    has_warned_of_connections: bool,
}

impl StoreLimit {
    /// Determines and logs the limit on the store's size. `configured` is the setting
    /// `store_bytes_max`, which replaces the limits derived from memory.
    pub(crate) fn new(configured: Option<u64>, config: &Config, has_tls: bool) -> Self {
        let bytes_max = memory::store_limit(configured, config);
        let memory = MemoryPressure::new().filter(|_| configured.is_none());
        let plan = match configured {
            Some(_) => MemoryPlan::UNLIMITED,
            None => MemoryPlan::new(config, has_tls),
        };
        Self { bytes_max, memory, disk_bytes: None, plan, has_warned_of_connections: false }
    }

    /// Sets the limits of `node` and `slots` at the first poll, and keeps them up to date.
    pub(crate) async fn enforce(mut self, node: &Node<Store>, slots: &Slots) -> Infallible {
        let mut status = node.status();
        while !node.is_witness() {
            let sampled_at = Instant::now();
            let sampled_commit = status.borrow().commit;
            let (bytes, cause) = self.memory_limit(node, slots);
            self.update_disk_limit(node);
            node.handle().set_store_limits(bytes, cause, self.disk_bytes);
            self.limit_connections(slots, node.handle().store_usage().bytes);

            // Only commits make the store and the log grow.
            tokio::select! {
                Ok(_) = status.wait_for(|status| status.commit != sampled_commit) => {}
                () = sleep_until(sampled_at + IDLE_SAMPLE_INTERVAL) => {}
            }
            sleep_until(sampled_at + SAMPLE_INTERVAL).await;
        }

        // A witness has no store to limit.
        self.limit_connections(slots, 0);
        std::future::pending().await
    }

    /// Limits the connections to those that fit beside the store. Warns when they first reach that.
    fn limit_connections(&mut self, slots: &Slots, store_bytes: u64) {
        let connections = self.plan.connections_max(store_bytes);
        let is_reached = slots.set_affordable(connections);

        if is_reached && !self.has_warned_of_connections {
            self.has_warned_of_connections = true;
            tracing::warn!(
                "this member refuses clients below http_connections_max, because its memory holds \
                 only {connections} connections beside the store; add memory"
            );
        }
    }

    /// Samples the memory in use. Returns the lower of the configured limit and of what the
    /// memory allows, in bytes, with its cause.
    fn memory_limit(&mut self, node: &Node<Store>, slots: &Slots) -> (u64, LimitCause) {
        let pressure_limit = self
            .memory
            .as_mut()
            .and_then(|memory| memory.sample(node.handle().store_usage().bytes));
        let planned_limit = self.plan.store_bytes_max(slots.connection_count());
        let memory_limit = pressure_limit.into_iter().chain(planned_limit).min();

        match memory_limit {
            Some(limit) if limit < self.bytes_max => (limit, LimitCause::MemoryPressure),
            _ => (self.bytes_max, LimitCause::StoreBytesMax),
        }
    }

    fn update_disk_limit(&mut self, node: &Node<Store>) {
        let Some(space) = node.handle().disk_space() else { return };
        let limit = space.state_bytes_max.min(self.bytes_max);

        if self.disk_bytes.is_none() && limit < self.bytes_max {
            tracing::info!("this member's disk has space for a store of {}", ByteSize(limit));
        }
        let is_close = |old: u64| old.abs_diff(limit) < old / TOLERANCE_DIVISOR;
        if limit == self.bytes_max || !self.disk_bytes.is_some_and(is_close) {
            self.disk_bytes = Some(limit);
        }
    }
}
