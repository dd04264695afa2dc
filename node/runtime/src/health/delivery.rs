//! [`DeliveryReport`], the progress of one outbox's delivery.

use serde::{Deserialize, Serialize};

/// The state of one [`Node::deliver`](crate::Node::deliver) on the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeliveryReport {
    /// The name of the events' type.
    pub event_type: String,
    /// The number of unacknowledged events.
    pub pending: u64,
    /// The milliseconds for which this leader has had pending events without acknowledging any.
    pub waiting_ms: u64,
    /// The first 200 characters of the latest error in that time.
    pub last_error: Option<String>,
    /// The outbox's capacity, or 0 for a member of 0.1.6.
    #[serde(default)]
    pub capacity: u64,
}
