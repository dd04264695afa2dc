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
//! # Testing Holm itself
//!
//! The core and node simulators run Holm's production code and return an [`Outcome`]:
//!
//! - [`core_sim`] runs the Raft core and the log on a simulated disk, event by event and without
//!   async. It is fast and needs no special build.
//! - [`node_sim`] runs the whole `holm::Node`, including the driver and the transport, on a
//!   simulated network and disk. It requires `--cfg madsim`, which `cargo sim` sets. The
//!   module also simulates two clusters that exchange data through couriers.
//!
//! A run ends at the first violated invariant, which the outcome reports as a [`Violation`].
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(madsim)]
extern crate madsim_tokio as tokio;

mod any_schedule;
mod check;
pub mod core_sim;
mod enumeration;
#[cfg(feature = "cli")]
pub mod experiment;
#[cfg(all(feature = "cli", any(test, feature = "fuzzing")))]
mod fuzz;
#[cfg(all(doctest, feature = "cli", not(madsim)))]
mod guides;
mod legacy;
pub mod node_sim;
pub mod protocol;
mod restarts;

#[doc(hidden)]
pub use any_schedule::{AnySchedule, ScheduleHelp};
pub use check::{Checked, Client, Failed, Sweep, Workload, check, replay};
#[doc(hidden)]
pub use enumeration::Enumeration;
#[cfg(all(feature = "cli", any(test, feature = "fuzzing")))]
#[doc(hidden)]
pub use fuzz::fuzz_files;
#[doc(hidden)]
pub use holm_sim_core::checkers;
use holm_sim_core::common;
#[cfg(feature = "cli")]
#[doc(inline)]
pub use holm_sim_core::view;
#[doc(inline)]
pub use holm_sim_core::{
    Class, Coverage, Mode, Outcome, Random, Schedule, ShrinkProgress, Shrunk, TextError, Tracing,
    Violation, World, shrink_with_progress, trace,
};
#[cfg(madsim)]
pub use node_sim::{FailedService, Machine, Machines, ServiceError, check_node};
pub use restarts::{Build, FailedRestarts, Restarted, check_durable, check_upgrade};
