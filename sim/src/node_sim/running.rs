//! The entry points of the node simulator: [`run`] for a seed, [`replay`] for a plan, and
//! [`shrink`] for a failing plan.

use super::plan::Plan;
use super::scenario::replay_wrapped;
use crate::outcome::{Outcome, Tracing};
use crate::schedule::shrink::Shrunk;
use crate::schedule::{Mode, shrink};

/// Generates the plan of a seed and runs it.
#[must_use]
pub fn run(seed: u64, mode: Mode, tracing: Tracing) -> Outcome {
    replay(Plan::generate(seed, mode), tracing)
}

/// Runs a plan.
#[must_use]
pub fn replay(plan: Plan, tracing: Tracing) -> Outcome {
    replay_wrapped(plan, tracing, |run| run())
}

/// Shrinks a failing plan, trying at most `tries_max` candidates. Returns `None` if the plan does
/// not fail.
#[must_use]
pub fn shrink(plan: &Plan, tries_max: u64) -> Option<Shrunk<Plan>> {
    shrink::shrink(&|plan| replay(plan, Tracing::Off), plan, tries_max)
}
