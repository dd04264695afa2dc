//! [`Progress`], a delivery's entry in the member's report.

use crate::health::delivery::{ActiveDelivery, DeliveryReport, IGNORED};
use crate::health::report::SharedReport;
use tokio::time::Instant;

const ERROR_CHARS_MAX: usize = 200;

/// Updates the entry, and removes it when dropped.
pub(super) struct Progress {
    report: SharedReport,
    key: u64,
}

impl Progress {
    /// `first_command` is the encoded acknowledgement of the position 0.
    pub(super) fn register(
        report: &SharedReport,
        event_type: &str,
        first_command: Option<Vec<u8>>,
    ) -> Self {
        let delivery = ActiveDelivery {
            report: DeliveryReport { event_type: event_type.into(), ..DeliveryReport::default() },
            waiting_since: None,
            first_command,
            is_retention_ignored: false,
            is_acknowledgement_ignored: false,
        };

        let deliveries = &mut report.write().active_deliveries;
        let key = deliveries.last_key_value().map_or(0, |(last, _)| last + 1);
        deliveries.insert(key, delivery);
        Self { report: report.clone(), key }
    }

    /// Records the number of pending events, and whether the outbox keeps them. The first of them
    /// starts a wait.
    pub(super) fn set_pending(&self, pending: usize, capacity: usize, keeps_pending: bool) {
        self.update(|delivery| {
            delivery.is_retention_ignored &= !keeps_pending;
            let since = delivery.waiting_since.unwrap_or_else(Instant::now);
            delivery.waiting_since = (pending > 0).then_some(since);
            delivery.report.pending = pending as u64;
            delivery.report.capacity = capacity as u64;
        });
    }

    pub(super) fn record_acknowledgement(&self) {
        self.update(|delivery| {
            delivery.report.last_error = None;
            delivery.waiting_since = None;
        });
    }

    pub(super) fn record_error(&self, error: &str) {
        let error = error.chars().take(ERROR_CHARS_MAX).collect();
        self.update(|delivery| delivery.report.last_error = Some(error));
    }

    /// Records whether the outbox keeps its events, once an acknowledgement should have made it.
    pub(super) fn set_retention(&self, keeps_pending: bool) {
        self.update(|delivery| delivery.is_retention_ignored = !keeps_pending);
        if !keeps_pending {
            tracing::error!("{IGNORED}");
        }
    }

    pub(super) fn record_ignored_acknowledgement(&self) {
        if !self
            .update(|delivery| std::mem::replace(&mut delivery.is_acknowledgement_ignored, true))
        {
            tracing::error!("{IGNORED}");
        }
    }

    /// Forgets what only a leader knows.
    pub(super) fn end_term(&self) {
        self.record_acknowledgement();
        self.update(|delivery| {
            delivery.report.pending = 0;
            delivery.is_acknowledgement_ignored = false;
        });
    }

    fn update<T>(&self, change: impl FnOnce(&mut ActiveDelivery) -> T) -> T {
        change(self.report.write().active_deliveries.get_mut(&self.key).expect("it is registered"))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.report.write().active_deliveries.remove(&self.key);
    }
}
