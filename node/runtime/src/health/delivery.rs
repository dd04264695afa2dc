//! [`DeliveryReport`], the progress of one outbox's delivery.

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use tokio::time::Instant;

/// The number of deliveries that a member reports to its peers.
pub(crate) const REPORTED_DELIVERIES_MAX: usize = 16;

pub(crate) const IGNORED: &str = "the command that acknowledges events has no effect on their \
    outbox; apply it with `Outbox::acknowledge`, and never replace an outbox that is delivered";
const DUPLICATE: &str = "two deliveries acknowledge with the same command, so each misses events; \
    give each its own outbox and command";

/// The state of one [`Node::deliver`](crate::Node::deliver). Only the leader counts events.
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
    /// A mistake of the program that loses events, and its remedy.
    #[serde(default)]
    pub fault: Option<String>,
}

/// What a member knows about one of its deliveries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ActiveDelivery {
    pub(crate) report: DeliveryReport,
    /// The time since which events are pending, and none was acknowledged.
    pub(crate) waiting_since: Option<Instant>,
    /// The encoded acknowledgement of the position 0.
    pub(crate) first_command: Option<Vec<u8>>,
    pub(crate) is_retention_ignored: bool,
    pub(crate) is_acknowledgement_ignored: bool,
}

/// Completes the reports of a member's deliveries. The longest wait comes first.
pub(crate) fn to_reports(deliveries: &[ActiveDelivery]) -> Vec<DeliveryReport> {
    let complete = |delivery: &ActiveDelivery| {
        let waited = delivery.waiting_since.map(|since| since.elapsed()).unwrap_or_default();
        let twins = deliveries.iter().filter(|other| other.first_command == delivery.first_command);

        let fault = if delivery.first_command.is_some() && twins.count() > 1 {
            Some(DUPLICATE)
        } else {
            (delivery.is_retention_ignored || delivery.is_acknowledgement_ignored)
                .then_some(IGNORED)
        };
        DeliveryReport {
            waiting_ms: waited.as_millis().try_into().unwrap_or(u64::MAX),
            fault: fault.map(str::to_owned),
            ..delivery.report.clone()
        }
    };

    let mut reports: Vec<_> = deliveries.iter().map(complete).collect();
    reports.sort_by_key(|report| Reverse(report.waiting_ms));
    reports
}
