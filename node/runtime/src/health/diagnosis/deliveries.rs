//! Finds the deliveries of events that make too little progress, or lose events.

use super::{Problem, ProblemCode, Severity};
use crate::health::delivery::REPORTED_DELIVERIES_MAX;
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

/// Reports the faults of the `leader`'s own deliveries, and the deliveries that it lacks.
pub(super) fn find_faults(report: &MemberReport, leader: &MemberReport) -> Vec<Problem> {
    let id = report.status.node;
    let mut problems = Vec::new();
    for delivery in &report.deliveries {
        let event_type = &delivery.event_type;
        let is_running = leader.deliveries.len() >= REPORTED_DELIVERIES_MAX
            || leader.deliveries.iter().any(|other| other.event_type == *event_type);

        // This is only a warning, because a rolling upgrade may be adding or renaming the events.
        if !is_running {
            let description = format!(
                "member {id} would deliver events of the type {event_type}, but the leader does not"
            );
            let hint = "run `Node::deliver` on every member";
            let code = ProblemCode::DeliveryFault;
            problems.push(Severity::Warning.problem_at(id, code, description, hint));
        } else if let Some(fault) = delivery.fault.as_ref().filter(|_| id == leader.status.node) {
            let text = format!("member {id} delivers events of the type {event_type}, but {fault}");
            problems.push(Severity::Persistent.reported(ProblemCode::DeliveryFault, &text).at(id));
        }
    }
    problems
}
