//! Explains why a fault or an operator's action does not happen as it is written.

use super::{Nemesis, Planned};
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::deviation;
use crate::node_sim::context::conditions::{uses_databases, uses_store};
use crate::node_sim::context::timeline;
use crate::node_sim::context::wait_until;
use crate::node_sim::schedule::{Action, Class};
use crate::node_sim::world::disk_faults::has_procedure;
use std::time::Duration;

const OTHER_FAULT: &str = "another fault affects the member";
/// The shortest sleep in the simulated runtime.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

impl Nemesis {
    /// Lets the faults end that last exactly until `time`, before the steps of that time begin.
    pub(super) async fn wait_for_due_ends(&self, time: u64) {
        const WAIT_MAX: Duration = Duration::from_millis(20);

        let is_due = |other: &Planned| other.time < time && other.time + other.step.span() == time;
        wait_until(WAIT_MAX, TIMER_RESOLUTION, || !self.active.borrow().values().any(is_due)).await;
    }

    /// Reports an action that would have a partial effect. Only an inexact plan then runs it.
    pub(super) fn admit(&self, planned: &Planned) -> bool {
        let Some(reason) = self.find_alteration(planned) else { return true };
        planned.deviate(reason);
        !self.plan.settings.exact
    }

    fn find_alteration(&self, planned: &Planned) -> Option<String> {
        let action = &planned.step.action;
        let members: Vec<_> = action.members().map(|(_, member)| member).collect();
        let overrides = |other: &Planned| deviation::overrides(action, &other.step.action);

        let reason = match action {
            _ if self.active.borrow().values().any(overrides) => deviation::OVERLAPS,
            _ if let [a, b] = members[..]
                && !self.plan.linked_pairs().contains(&(a.min(b), a.max(b))) =>
            {
                deviation::NO_LINK
            }
            // An inexact plan lets these wait for the member.
            Action::CrashAfter { .. } | Action::Split { .. } | Action::LoseDatabase { .. }
                if self.plan.settings.exact
                    && self.target(planned).is_some_and(|member| has_procedure(member.node)) =>
            {
                OTHER_FAULT
            }
            Action::Flap { .. } if planned.step.is_persistent => "a flap needs `for`",
            Action::HangSave { .. } | Action::FailSave { .. } | Action::LoseDatabase { .. }
                if !uses_databases() || uses_store() =>
            {
                "the members have no databases"
            }
            _ => return deviation::find_unsupported_value(action),
        };
        Some(reason.to_owned())
    }

    /// Returns the reason to report if an action that is due now turns out not to begin.
    pub(super) fn likely_obstacle(&self, planned: &Planned) -> &'static str {
        let action = &planned.step.action;
        match (action, self.target(planned)) {
            (Action::IsolateLeader { .. } | Action::RemoveLeader {}, _)
                if self.leader().is_none() =>
            {
                deviation::NO_LEADER
            }
            (Action::IsolateIsland { .. }, _) => deviation::NO_LINK,
            _ if action.class() == Class::Link => "the members have no connection",
            (Action::Freeze {}, _) => "an outage or an unsteady fault does not end",
            (Action::Campaign { .. }, _) => deviation::NOT_RUNNING,
            _ if action.class() == Class::Operator && self.is_operating.get() => {
                "another change of the members is in progress"
            }
            (Action::Add { .. } | Action::AddLearner { .. } | Action::Join { .. }, _) => {
                "the machine is a member or has a fault, or the cluster is unavailable"
            }
            (_, Some(member)) if !member.is_up() => deviation::NOT_RUNNING,
            (_, Some(member)) if !member.is_free() => OTHER_FAULT,
            (_, Some(member)) if member.is_in_memory() => "the member has no disk",
            (Action::PowerCutAtTerm { .. }, _) => "no new term began",
            _ => deviation::NOT_TOLERATED,
        }
    }

    /// Reports the faults of an outage that can't begin at its time.
    pub(super) fn report_if_late(&self, faults: &[Planned]) {
        for fault in faults {
            let delay = timeline::due(self.started, fault.time).elapsed();
            if self.transient_faults.get() > 0 || delay > 2 * TIMER_RESOLUTION {
                fault.deviate(deviation::OUTAGE_IS_LATE);
            }
        }
    }

    /// Reports the stalls that end because the member's process does.
    pub(super) fn report_ended_stalls(&self, node: u64) {
        for planned in self.active.borrow().values() {
            if matches!(planned.step.action, Action::Stall { member, .. } if member == node) {
                planned.deviate(deviation::ENDED_BY_CRASH);
            }
        }
    }
}
