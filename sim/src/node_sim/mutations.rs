//! Runs the node simulator with a mutation (an injected bug) enabled.

use super::plan::Plan;
use super::scenario::replay_wrapped;
use crate::outcome::{Outcome, Tracing};
use crate::schedule::Mode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A mutation in one of the crates that make up a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A mutation in the transport.
    Transport(holm_transport::Mutation),
    /// A mutation in the node's runtime.
    Node(holm::Mutation),
    /// A mutation in the write-ahead log.
    Log(holm_wal::Mutation),
    /// A mutation in the Raft core.
    Core(holm_raft_core::Mutation),
}

impl Bug {
    /// Runs a seed with this mutation enabled. Returns the outcome, and how often the mutated code
    /// was executed. Courier and store mutations run the courier simulation, whose clusters
    /// replicate the built-in store. The mutations of the witness run with a witness.
    #[must_use]
    pub fn run(self, seed: u64) -> (Outcome, u64) {
        let reached = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&reached);
        let with_mutation = move |run: &mut dyn FnMut()| {
            // The second result of `with_mutation` is the execution count.
            let reached = match self {
                Self::Transport(bug) => holm_transport::with_mutation(Some(bug), run).1,
                Self::Node(bug) => holm::with_mutation(Some(bug), run).1,
                Self::Log(bug) => holm_wal::with_mutation(Some(bug), run).1,
                Self::Core(bug) => holm_raft_core::with_mutation(Some(bug), run).1,
            };
            counter.store(reached, Ordering::Relaxed);
        };
        let outcome = match self {
            Self::Node(bug)
                if ["Courier", "Store"].iter().any(|area| format!("{bug:?}").starts_with(area)) =>
            {
                super::couriers::run_wrapped(seed, Tracing::Off, with_mutation)
            }
            _ if format!("{self:?}").contains("Witness") => {
                let plan = Plan::generate_with_witness(seed, Mode::Within);
                replay_wrapped(plan, Tracing::Off, with_mutation)
            }
            _ => replay_wrapped(Plan::generate(seed, Mode::Within), Tracing::Off, with_mutation),
        };
        (outcome, reached.load(Ordering::Relaxed))
    }
}
