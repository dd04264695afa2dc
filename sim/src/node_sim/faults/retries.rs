//! The retries of operators and supervisors during an outage, with the setting `retry_period`.
//!
//! Unlike other faults, a retry does not extend the time in which the cluster must make progress.

use super::{Nemesis, Planned};
use crate::node_sim::context::configurations;
use crate::node_sim::context::findings::{count_event, has_violation};
use crate::node_sim::schedule::{Action, Class, Step};
use crate::node_sim::world::host::ProcessFault;
use crate::node_sim::world::member::Member;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

impl Nemesis {
    /// Repeats one action for as long as `fault` persists.
    pub(super) async fn retry_during(self, fault: Planned) {
        let period = Duration::from_micros(self.plan.settings.retry_period);
        let action = self.choose_operator_action(&fault);
        let restarted = self.target(&fault).filter(|member| self.may_restart(member, &fault));

        loop {
            sleep(period).await;
            if !fault.is_persisting.get() || has_violation() {
                return;
            }

            count_event("retries during an outage");

            // The only voter serves even in isolation, so a restart would prevent progress.
            let is_only_voter =
                |member: &Member| configurations::latest_committed().voters() == [member.node];
            if let Some(member) = restarted.filter(|member| !is_only_voter(member)) {
                self.crash_and_restart(member, ProcessFault::Kill).await;
            } else if let Some(action) = &action {
                self.run_operator_action(action).await;
            }
        }
    }

    /// Returns whether a supervisor may restart a member that `fault` has put out of service. The
    /// restart of a relay would make the others search for routes again and again.
    fn may_restart(&self, member: &Member, fault: &Planned) -> bool {
        matches!(fault.step.action, Action::FillDisk { .. } | Action::Isolate { .. })
            && self.plan.is_full_mesh()
            && !member.is_in_memory()
            && self.one_in(2)
    }

    /// Picks one of the plan's operator actions, or a transfer to the member that `fault` affects.
    fn choose_operator_action(&self, fault: &Planned) -> Option<Planned> {
        let is_eligible = |step: &&Step| {
            step.action.class() == Class::Operator
                && !matches!(step.action, Action::Restore { .. } | Action::Freeze {})
        };
        let planned = self.plan.steps.iter().map(|(_, step)| step).filter(is_eligible).cloned();
        let affected = self.target(fault).map(|member| Action::Transfer { member: member.node });

        let step = self.pick(planned.chain(affected.map(Step::from)))?;

        // The trace names each step by its number, so a retry needs one that the plan lacks.
        let number = self.plan.steps.len() as u64 + fault.number;
        Some(Planned { number, step, is_retry: true, has_begun: Rc::default(), ..fault.clone() })
    }
}
