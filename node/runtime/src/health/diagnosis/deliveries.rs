//! Finds the deliveries of events that make no progress, or too little.

use super::{Problem, ProblemCode, Severity};
use crate::health::report::MemberReport;

/// The wait after which a delivery is stalled. It allows for a restart of the receiver.
const STALL_MS: u64 = 60_000;

/// Reports each delivery whose handler keeps failing, or hangs.
pub(super) fn find_stalled(report: &MemberReport) -> impl Iterator<Item = Problem> {
    let id = report.status.node;
    let stalled = report.deliveries.iter().filter(|delivery| delivery.waiting_ms >= STALL_MS);

    stalled.map(move |delivery| {
        let description = format!(
            "member {id} has delivered no event of the type {} for over a minute ({} pending): {}",
            delivery.event_type,
            delivery.pending,
            delivery.last_error.as_deref().unwrap_or("no error is known")
        );
        let hint = "check the receiver; if only this member can't reach it, run `holm transfer`";
        Severity::Persistent.problem_at(id, ProblemCode::DeliveryStalled, description, hint)
    })
}

/// Reports each outbox whose unacknowledged events exceed its capacity.
pub(super) fn find_backlogs(report: &MemberReport) -> impl Iterator<Item = Problem> {
    let id = report.status.node;
    let backlogs = report.deliveries.iter().filter(|it| (1..it.pending).contains(&it.capacity));

    backlogs.map(move |delivery| {
        let description = format!(
            "member {id} has {} undelivered events of the type {}, over the outbox's capacity of {}",
            delivery.pending, delivery.event_type, delivery.capacity
        );
        let hint = "check the receiver; no event is lost, but each takes memory on all members";
        Severity::Warning.problem_at(id, ProblemCode::DeliveryBacklog, description, hint)
    })
}
