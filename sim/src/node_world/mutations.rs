//! Known bugs that can be switched on for a run: `Bug`.

use super::plan::Plan;
use super::scenario::replay_by;
use crate::outcome::{Outcome, Tracing};
use crate::schedule::Mode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A bug in one of the crates of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// In the transport.
    Transport(holm_transport::Mutation),
    /// In the node itself.
    Node(holm::Mutation),
    /// In the log.
    Log(holm_wal::Mutation),
    /// In the core.
    Core(holm_raft_core::Mutation),
}

impl Bug {
    /// Runs a seed with this bug; also returns how often its code was reached.
    #[must_use]
    pub fn run(self, seed: u64) -> (Outcome, u64) {
        let reached = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&reached);
        let with_bug = move |run: &mut dyn FnMut()| {
            let reached = match self {
                Self::Transport(bug) => holm_transport::with_mutation(Some(bug), run).1,
                Self::Node(bug) => holm::with_mutation(Some(bug), run).1,
                Self::Log(bug) => holm_wal::with_mutation(Some(bug), run).1,
                Self::Core(bug) => holm_raft_core::with_mutation(Some(bug), run).1,
            };
            counted.store(reached, Ordering::Relaxed);
        };
        let outcome = match self {
            Self::Node(bug) if format!("{bug:?}").starts_with("Courier") => {
                super::couriers::run_by(seed, Tracing::Off, with_bug)
            }
            _ => replay_by(Plan::draw(seed, Mode::Within), Tracing::Off, with_bug),
        };
        (outcome, reached.load(Ordering::Relaxed))
    }
}
