//! Conditions of a member for which the consumers and producers of events wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::Notify;

/// Numbers the periods in which the member has no leader, or can't apply entries.
#[derive(Default)]
pub(crate) struct Outage {
    /// The number of beginnings and ends, which is odd during an outage.
    changes: AtomicU64,
    changed: Notify,
}

impl Outage {
    /// Records whether the member has an outage. Only the driver calls this method.
    pub(crate) fn set(&self, has_outage: bool) {
        if self.current().is_some() != has_outage {
            self.changes.fetch_add(1, Ordering::AcqRel);
            self.changed.notify_waiters();
        }
    }

    fn current(&self) -> Option<u64> {
        Some(self.changes.load(Ordering::Acquire)).filter(|changes| changes % 2 == 1)
    }

    /// Waits for an outage other than the one with the number `known`, and returns its number.
    pub(crate) async fn wait_for_other(&self, known: Option<u64>) -> u64 {
        wait_for(&self.changed, || self.current().filter(|number| Some(*number) != known)).await
    }

    /// Waits for the end of the outage with this number.
    pub(crate) async fn wait_for_end(&self, number: u64) {
        wait_for(&self.changed, || (self.current() != Some(number)).then_some(())).await;
    }
}

/// Counts the deliveries that have yet to make their outbox keep its events.
#[derive(Clone, Default)]
pub(crate) struct StartingDeliveries(Arc<(AtomicUsize, Notify)>);

/// One such delivery, until it is dropped.
pub(crate) struct StartingDelivery(StartingDeliveries);

impl StartingDeliveries {
    pub(crate) fn add(&self) -> StartingDelivery {
        let (count, _) = &*self.0;
        count.fetch_add(1, Ordering::AcqRel);
        StartingDelivery(self.clone())
    }

    pub(crate) fn is_empty(&self) -> bool {
        let (count, _) = &*self.0;
        count.load(Ordering::Acquire) == 0
    }

    pub(crate) async fn wait_until_empty(&self) {
        let (_, changed) = &*self.0;
        wait_for(changed, || self.is_empty().then_some(())).await;
    }
}

impl Drop for StartingDelivery {
    fn drop(&mut self) {
        let (count, changed) = &*self.0.0;
        count.fetch_sub(1, Ordering::AcqRel);
        changed.notify_waiters();
    }
}

async fn wait_for<T>(changed: &Notify, condition: impl Fn() -> Option<T>) -> T {
    loop {
        // A notification is received from the moment at which this future is created.
        let notified = changed.notified();
        if let Some(value) = condition() {
            return value;
        }
        notified.await;
    }
}
