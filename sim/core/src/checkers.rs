//! The invariant checkers of the simulators.
//!
//! Each module checks a group of related invariants, and cites their sections in the Raft paper
//! (Ongaro and Ousterhout 2014) or thesis (Ongaro 2014) and their names in TLA+. The TLA+ names
//! come from etcd's `etcdraft.tla`, or else from the proof that accompanies the thesis' `raft.tla`.
//! The modules `linearizable`, `exactly_once` and `reads` check the responses that clients receive.
//!
//! `protocol` validates each step of the core and node simulators against the specification, which
//! covers votes, quorums, configurations, heartbeat rounds and outgoing messages.

pub mod contact;
pub mod describe;
pub mod durable;
pub mod election;
pub mod exactly_once;
pub mod linearizable;
pub mod log_model;
pub mod machine;
pub mod membership;
pub mod protocol;
pub mod reads;
pub mod replication;

#[doc(hidden)]
pub use crate::common::reached;
use crate::common::schedule::deviation;
pub use crate::common::violation::Violation;
use std::sync::atomic::{AtomicBool, Ordering};

/// The name of the checker that validates traces against the specification.
pub const SPECIFICATION: &str = "specification";

/// Switches off the other checkers in this process, to measure what trace validation catches alone.
/// Has an effect only with the feature `mutations`.
pub static SPECIFICATION_ONLY: std::sync::OnceLock<()> = std::sync::OnceLock::new();

/// The checkers of what Raft guarantees to its users, as opposed to the rules by which it does so.
const GUARANTEES: [&str; 8] = [
    "committed entries never change",
    "election safety",
    "exactly once",
    "fresh reads",
    "linearizability",
    "log matching",
    "own assertions",
    "state machine safety",
];

/// Switches off all checkers in this process except those of the guarantees. A run then continues
/// past a broken rule until harm is done.
pub static GUARANTEES_ONLY: AtomicBool = AtomicBool::new(false);

/// Whether violations of `checker` are ignored. The liveness checker stays on, because it ends a
/// run that makes no progress, and so does the checker of the schedule itself.
pub fn is_off(checker: &str) -> bool {
    if ["liveness", deviation::CHECKER].contains(&checker) {
        return false;
    }

    let is_specification_only = cfg!(feature = "mutations") && SPECIFICATION_ONLY.get().is_some();
    reached::continues()
        || (is_specification_only && checker != SPECIFICATION)
        || (GUARANTEES_ONLY.load(Ordering::Relaxed) && !GUARANTEES.contains(&checker))
}

/// The result of a check.
pub type Check = Result<(), Violation>;

/// Returns a [`Violation`] of the named checker unless the condition holds. `describe` is called
/// only on failure.
///
/// # Errors
/// Fails if the condition does not hold.
#[track_caller]
pub fn ensure(holds: Holds, checker: &'static str, describe: impl FnOnce() -> String) -> Check {
    match holds {
        Holds::Yes => Ok(()),
        Holds::No if is_off(checker) => {
            reached::record();
            Ok(())
        }
        Holds::No => Err(Violation::found(checker, describe())),
    }
}

/// Whether an invariant holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    /// The invariant holds.
    Yes,
    /// The invariant is violated.
    No,
}

impl From<bool> for Holds {
    fn from(holds: bool) -> Self {
        if holds { Self::Yes } else { Self::No }
    }
}

/// The stateful checkers of the core simulator.
#[derive(Clone, Debug, Default)]
pub struct Checkers {
    /// At most one leader per term.
    pub election: election::ElectionSafety,
    /// The guarantees that leader leases rely on.
    pub leases: reads::Leases,
    /// Logs that share an entry id are equal up to that entry.
    pub matching: replication::LogMatching,
    /// Committed entries never change.
    pub committed: replication::Committed,
    /// All members have the same state at each index.
    pub machine: machine::StateMachineSafety,
    /// A read sees every entry that was applied before the read started.
    pub fresh_reads: reads::FreshReads,
    /// Retried commands take effect once.
    pub exactly_once: exactly_once::ExactlyOnce,
    /// The clients' history is linearizable.
    pub history: linearizable::History,
}
