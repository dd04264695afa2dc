//! The released plan of the core simulator, and the functions that take or return one.

pub mod action;
pub mod plan;
pub mod text;

use crate::common::schedule::shrink as shrinking;
use crate::core_sim::run_plan;
use crate::core_sim::search::Search;
use crate::{Mode, Outcome, Shrunk, Tracing};
use plan::Plan;

/// Generates the plan for `seed` and runs it. Unlike the command line, it has no reverted or slow
/// disks, stuck leaders, long faults or benchmark, because a [`Plan`] can't express them.
#[must_use]
pub fn run(seed: u64, mode: Mode, tracing: Tracing) -> Outcome {
    replay(Plan::generate(seed, mode), tracing)
}

/// Runs `plan`. The same plan always gives the same outcome.
#[must_use]
pub fn replay(plan: Plan, tracing: Tracing) -> Outcome {
    run_plan(plan.to_current(), tracing)
}

/// Shrinks a failing plan to a smaller one that still fails, using at most `tries_max` runs.
/// Returns `None` if `plan` does not fail.
#[must_use]
pub fn shrink(plan: &Plan, tries_max: u64) -> Option<Shrunk<Plan>> {
    shrinking::shrink(&|plan| replay(plan, Tracing::Off), plan, tries_max)
}

impl Search {
    /// Runs one plan, either newly generated or mutated from the corpus, and returns it with its
    /// outcome. The plan joins the corpus if its run reached a new situation.
    pub fn step(&mut self) -> (Plan, Outcome) {
        // The outcome must be that of the returned plan, which may lack some steps.
        let plan = Plan::from_current(&self.choose_plan());
        let outcome = self.try_plan(&plan.to_current());
        (plan, outcome)
    }
}
