//! [`Activity`], which tells the members of a test cluster when they may skip periodic work.

use crate::config::time::deadline_after;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The minimum time for which a cluster stays active after a fault. It covers the transport's
/// longest delay between two dials.
pub(crate) const RECOVERY_TIME_MIN: Duration = Duration::from_millis(1_500);
/// The longest time between two ticks of an idle member.
pub(crate) const IDLE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Whether a test cluster is *active* or *idle*. Its members share one value, and no other member
/// has one.
///
/// Raft counts its timeouts in ticks. If all members skip ticks at the same time, the leader
/// therefore stays in office, while log time follows the clock.
#[derive(Clone, Debug)]
pub struct Activity {
    idle_from: watch::Sender<Instant>,
}

impl Default for Activity {
    fn default() -> Self {
        Self { idle_from: watch::Sender::new(Instant::now()) }
    }
}

impl Activity {
    /// Keeps the cluster active for at least `duration` from now.
    pub(crate) fn extend(&self, duration: Duration) {
        let end = deadline_after(duration);
        if end > self.idle_from() {
            self.idle_from.send_replace(end);
        }
    }

    /// Returns the time at which the cluster became idle, or will become idle.
    pub(crate) fn idle_from(&self) -> Instant {
        *self.idle_from.borrow()
    }

    /// Waits until the cluster is active, which it may be already.
    #[cfg_attr(madsim, expect(clippy::disallowed_methods, reason = "only test clusters wait"))]
    pub(crate) async fn wait_until_active(&self) {
        // The wait cannot fail, because `self` is a sender.
        let _ = self.idle_from.subscribe().wait_for(|idle_from| Instant::now() < *idle_from).await;
    }
}
