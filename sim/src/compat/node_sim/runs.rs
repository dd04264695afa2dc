//! The functions that run a released plan.

use super::courier_plan;
use super::plan::Plan;
use crate::common::schedule::shrink;
use crate::{Outcome, Shrunk, Tracing, node_sim};

/// Runs a plan.
#[must_use]
pub fn replay(plan: Plan, tracing: Tracing) -> Outcome {
    node_sim::run_plan(plan.decode(), tracing)
}

/// Shrinks a failing plan, trying at most `tries_max` candidates. Returns `None` if the plan does
/// not fail.
#[must_use]
pub fn shrink(plan: &Plan, tries_max: u64) -> Option<Shrunk<Plan>> {
    shrink::shrink(&|plan| replay(plan, Tracing::Off), plan, tries_max)
}

pub(crate) mod couriers {
    use super::courier_plan::Plan;
    use crate::{Outcome, Tracing, node_sim};

    /// Runs a plan.
    #[must_use]
    pub fn replay(plan: Plan, tracing: Tracing) -> Outcome {
        node_sim::couriers::run_plan(plan.decode(), tracing)
    }
}

#[cfg(feature = "mutations")]
impl node_sim::Bug {
    /// Like [`run`](Self::run), for a plan of the node simulator.
    #[must_use]
    pub fn replay(self, plan: Plan, tracing: Tracing) -> (Outcome, u64) {
        self.run_plan(plan.decode(), tracing)
    }

    /// Like [`run`](Self::run), for a plan of the courier simulation.
    #[must_use]
    pub fn replay_couriers(self, plan: courier_plan::Plan, tracing: Tracing) -> (Outcome, u64) {
        self.run_couriers(plan.decode(), tracing)
    }
}
