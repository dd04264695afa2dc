//! Runs the node simulator with a mutation (an injected bug) enabled.

use crate::common::outcome::{Outcome, Tracing};
use crate::common::schedule::Mode;
use crate::node_sim::runner::replay_wrapped;
use crate::node_sim::schedule::Plan;
use crate::node_sim::{courier_schedule, couriers};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A mutation in one of the crates that make up a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A mutation in the transport.
    Transport(holm_transport::Mutation),
    /// A mutation in the node's runtime.
    Node(holm_runtime::Mutation),
    /// A mutation in the write-ahead log.
    Log(holm_wal::Mutation),
    /// A mutation in the Raft core.
    Core(holm_raft_core::Mutation),
}

impl Bug {
    /// Runs a seed with this mutation enabled. Returns the outcome, and how often the mutated code
    /// was executed. The mutations of the witness run with a witness.
    #[must_use]
    pub fn run(self, seed: u64) -> (Outcome, u64) {
        if self.needs_couriers() {
            self.run_couriers(courier_schedule::Plan::generate(seed), Tracing::Off)
        } else if format!("{self:?}").contains("Witness") {
            let plan = Plan::generate_with_witness(seed, Mode::Within);
            self.run_plan(plan, Tracing::Off)
        } else {
            self.run_plan(Plan::for_seed(seed, Mode::Within), Tracing::Off)
        }
    }

    /// Like [`run`](Self::run), for a seed's short plan.
    #[doc(hidden)]
    #[must_use]
    pub fn run_short(self, seed: u64) -> (Outcome, u64) {
        self.run_plan(Plan::short(seed), Tracing::Off)
    }

    /// Returns whether [`run`](Self::run) uses the courier simulation.
    #[must_use]
    pub fn needs_couriers(self) -> bool {
        matches!(self, Self::Node(bug) if format!("{bug:?}").starts_with("Courier"))
    }

    /// Like [`run`](Self::run), for a plan of the node simulator.
    pub(crate) fn run_plan(self, plan: Plan, tracing: Tracing) -> (Outcome, u64) {
        let reached = Arc::new(AtomicU64::new(0));
        let outcome = replay_wrapped(plan, tracing, self.wrapper(&reached));
        (outcome, reached.load(Ordering::Relaxed))
    }

    /// Like [`run`](Self::run), for a plan of the courier simulation.
    pub(crate) fn run_couriers(
        self,
        plan: courier_schedule::Plan,
        tracing: Tracing,
    ) -> (Outcome, u64) {
        let reached = Arc::new(AtomicU64::new(0));
        let outcome = couriers::replay_wrapped(plan, tracing, self.wrapper(&reached));
        (outcome, reached.load(Ordering::Relaxed))
    }

    /// Returns a wrapper that enables this mutation, and stores its execution count in `counter`.
    fn wrapper(self, counter: &Arc<AtomicU64>) -> impl FnOnce(&mut dyn FnMut()) + Send + use<> {
        let counter = Arc::clone(counter);
        move |run: &mut dyn FnMut()| {
            let ((), reached) = match self {
                Self::Transport(bug) => holm_transport::with_mutation(Some(bug), run),
                Self::Node(bug) => holm_runtime::with_mutation(Some(bug), run),
                Self::Log(bug) => holm_wal::with_mutation(Some(bug), run),
                Self::Core(bug) => holm_raft_core::with_mutation(Some(bug), run),
            };
            counter.store(reached, Ordering::Relaxed);
        }
    }
}
