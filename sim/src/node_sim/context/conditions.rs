//! The conditions that hold for a whole run, which the plan and its seed determine.

use super::{RunState, limits};
use crate::common::random::Random;

use crate::node_sim::plan::Plan;

#[derive(Default)]
struct Conditions {
    witness: Option<u64>,
    uses_store: bool,
    uses_databases: bool,
}

impl RunState for Conditions {}

pub(crate) fn choose(plan: &Plan) {
    let (witness, uses_store, uses_databases) =
        (plan.witness(), plan.uses_store(), plan.uses_databases());
    Conditions::with(|run| *run = Conditions { witness, uses_store, uses_databases });
    limits::choose(plan);
}

pub(crate) fn is_witness(node: u64) -> bool {
    Conditions::with(|run| run.witness == Some(node))
}

/// Returns whether the members replicate the built-in store instead of registers.
pub(crate) fn uses_store() -> bool {
    Conditions::with(|run| run.uses_store)
}

/// Returns whether the members keep their registers in databases.
pub(crate) fn uses_databases() -> bool {
    Conditions::with(|run| run.uses_databases)
}

/// Returns a member's limit on the store's size. A third of the runs have limits.
pub(crate) fn store_bytes_max(seed: u64, member: u64) -> Option<u64> {
    let mut random = Random::new(seed, 62);
    random.one_in(3).then(|| random.pick(&[1_500, 4_000]) + 100 * ((random.below(8) + member) % 8))
}
