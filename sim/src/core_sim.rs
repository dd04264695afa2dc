//! The core simulator: a discrete-event simulation of the Raft core and the write-ahead log,
//! without the async runtime or the transport.
//!
//! A seed generates a [`Plan`]: the settings, the topology, and a schedule of faults, operator
//! actions and client requests. [`run_plan`] executes the plan on members with simulated disks,
//! clocks and links. The same plan always produces the same run, so a failure can be replayed and
//! [shrunk](crate::shrink_with_progress).
//!
//! A run has two phases. In the safety phase, faults are injected and the invariant checkers run
//! after each event. In the liveness phase, the faults have ended: all members must catch up, and
//! all client requests must complete.

#[doc(inline)]
pub use holm_sim_core::core_sim::*;
