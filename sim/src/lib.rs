//! Deterministic simulation testing for Holm and for applications built on it.
//!
//! A seed determines every source of nondeterminism: network delays, disk faults, crashes, clock
//! drift and client requests. The same seed always produces the same trace, so any failure can be
//! reproduced, shrunk and kept as a regression test.
//!
//! # Testing your own code
//!
//! [`check()`] runs your [`StateMachine`](holm_runtime::StateMachine) on a simulated cluster under
//! faults, and verifies that it is deterministic, survives snapshots and keeps your invariants.
//! [`check_durable`] crashes and reopens a database, and [`check_upgrade`] runs two builds
//! together. These need no special build. `check_node` runs a whole service, including its own
//! tasks, and requires `--cfg madsim`.
//!
//! # Research
//!
//! [`protocol`] runs any consensus core under the same networks and crashes, and `experiment`
//! measures cores in scenarios that a file describes.
//!
//! # The two simulators
//!
//! Both simulators run Holm's production code and return an [`Outcome`]:
//!
//! - [`core_sim`] runs the Raft core and the log on a simulated disk, event by event and without
//!   async. It is fast and needs no special build.
//! - [`node_sim`] runs the whole `holm::Node`, including the driver and the transport, on a
//!   simulated network and disk. It requires `--cfg madsim`, which `cargo sim` sets.
//!
//! A run ends at the first violated invariant, which the outcome reports as a [`Violation`].
#![forbid(unsafe_code)]

#[cfg(madsim)]
extern crate madsim_tokio as tokio;

mod any_schedule;
mod check;
#[doc(hidden)]
pub mod checkers;
mod common;
mod compat;
pub mod core_sim;
#[cfg(feature = "cli")]
pub mod experiment;
#[cfg(all(feature = "cli", any(test, feature = "fuzzing")))]
mod fuzz;
pub mod node_sim;
pub mod protocol;
mod report;
mod restarts;
pub mod trace;
#[cfg(feature = "cli")]
pub mod view;

#[doc(hidden)]
pub use any_schedule::AnySchedule;
pub use check::{Checked, Client, Failed, Sweep, Workload, check, replay};
pub use common::coverage::{Coverage, World};
pub use common::outcome::{Outcome, Tracing};
pub use common::random::Random;
pub use common::schedule::shrink::{Schedule, ShrinkProgress, Shrunk, shrink_with_progress};
pub use common::schedule::{Class, Mode, TextError};
pub use common::violation::Violation;
#[doc(hidden)]
pub use compat::root::*;
#[cfg(all(feature = "cli", any(test, feature = "fuzzing")))]
#[doc(hidden)]
pub use fuzz::fuzz_files;
#[cfg(madsim)]
pub use node_sim::{FailedService, Machine, Machines, ServiceError, check_node};
pub use restarts::{Build, FailedRestarts, Restarted, check_durable, check_upgrade};
