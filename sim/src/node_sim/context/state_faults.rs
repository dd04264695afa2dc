//! The faults of the members' state machines.
//!
//! Invariant: a member reports a problem of its state machine only if a fault explains it.

use super::findings::{action_count, ensure};
use super::{RunState, limits};
use crate::common::active_member;
use crate::node_sim::schedule::StateFault;
use holm_raft_core::limit::Limit;
use holm_runtime::StateProblem;
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct StateFaults {
    /// The faults in progress. Two of the same kind may overlap on one member.
    pub(crate) active: Vec<(u64, StateFault)>,
    /// The faults whose effects a member may still report.
    pub(crate) causes: BTreeSet<(u64, StateFault)>,
    /// The members that have opened with an edited initial state, and may have to wait for a copy.
    pub(crate) edited: BTreeSet<u64>,
}

impl RunState for StateFaults {}

impl StateFaults {
    pub(crate) fn end(&mut self, member: u64, fault: StateFault) {
        let position = self.active.iter().position(|active| *active == (member, fault));
        self.active.remove(position.expect("the fault has begun"));
    }
}

/// Returns whether the fault with this keyword affects the member whose code is running.
pub(crate) fn is_active(keyword: &str) -> bool {
    let matches = |(member, fault): &(u64, StateFault)| {
        fault.keyword() == keyword && active_member::name() == Some(format!("member {member}"))
    };
    StateFaults::with(|faults| faults.active.iter().any(matches))
}

pub(crate) fn check_problem(member: u64, problem: &StateProblem) {
    ensure(has_cause(member, problem), "a reported problem has a cause", || {
        format!("member {member}: {problem}")
    });
}

/// Returns whether an injected fault or a lowered limit explains a problem that a member reports.
pub(crate) fn has_cause(member: u64, problem: &StateProblem) -> bool {
    use StateFault::{FailSave, HangApplier, HangSave, LoseDatabase};
    let had = |fault| StateFaults::with(|faults| faults.causes.contains(&(member, fault)));
    let disk_faults = [
        "fill-disk",
        "limit-disk",
        "flaky-disk",
        "fail-calls",
        "fail-read",
        "fail-sync",
        "power-cut-after-failed-sync",
        "power-cut-in-stall",
    ];
    let had_disk_fault = || disk_faults.into_iter().any(|keyword| action_count(keyword) > 0);

    match problem {
        StateProblem::Stalled => had(HangApplier) || limits::is_lowered(Limit::ApplierDelayMs),
        StateProblem::Loading => {
            had(HangApplier)
                || had(LoseDatabase)
                || StateFaults::with(|faults| faults.edited.contains(&member))
        }
        StateProblem::DatabaseLost => had(LoseDatabase),
        StateProblem::Diverged { .. } => false,
        _ => had(FailSave) || had(HangSave) || had_disk_fault(),
    }
}
