//! [`Progress`], a delivery's entry in the member's report.

use crate::health::delivery::DeliveryReport;
use crate::health::report::SharedReport;
use tokio::time::Instant;

const ERROR_CHARS_MAX: usize = 200;

/// Updates the entry, and removes it when dropped.
pub(super) struct Progress {
    report: SharedReport,
    key: u64,
}

impl Progress {
    pub(super) fn register(report: &SharedReport, event_type: &str) -> Self {
        let delivery =
            DeliveryReport { event_type: event_type.into(), ..DeliveryReport::default() };
        let deliveries = &mut report.write().active_deliveries;
        let key = deliveries.last_key_value().map_or(0, |(last, _)| last + 1);
        deliveries.insert(key, (delivery, Instant::now()));
        Self { report: report.clone(), key }
    }

    /// Records the number of pending events. The first of them starts a wait.
    pub(super) fn set_pending(&self, pending: usize, capacity: usize) {
        self.update(|delivery, waiting_since| {
            if delivery.pending == 0 {
                *waiting_since = Instant::now();
            }
            delivery.pending = pending as u64;
            delivery.capacity = capacity as u64;
        });
    }

    pub(super) fn record_acknowledgement(&self) {
        self.update(|delivery, waiting_since| {
            delivery.last_error = None;
            *waiting_since = Instant::now();
        });
    }

    pub(super) fn record_error(&self, error: &str) {
        let error = error.chars().take(ERROR_CHARS_MAX).collect();
        self.update(|delivery, _| delivery.last_error = Some(error));
    }

    fn update(&self, change: impl FnOnce(&mut DeliveryReport, &mut Instant)) {
        let deliveries = &mut self.report.write().active_deliveries;
        let (delivery, waiting_since) = deliveries.get_mut(&self.key).expect("it is registered");
        change(delivery, waiting_since);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.report.write().active_deliveries.remove(&self.key);
    }
}
