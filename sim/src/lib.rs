//! Deterministic simulation of Holm. One seed decides everything: networks, disks, crashes,
//! clients.
//!
//! Two worlds run the code that ships:
//! - [`core_world`]: the core and the log on a simulated disk, event by event, without async. It is
//!   fast and needs no special build.
//! - `node_world`: the whole `holm::Node`, with its driver, its transport over a network that fails
//!   and its log on a simulated disk. It needs `--cfg madsim`, which `cargo sim` sets.
//!
//! Both return what happened, with a trace that is identical for equal seeds. [`checkers`] has the
//! invariants.
//!
//! [`check`] tests your own state machine in the core world.
#![forbid(unsafe_code)]

#[cfg(madsim)]
extern crate madsim_tokio as tokio;

mod check;
pub mod checkers;
pub mod core_world;
mod corruption;
mod coverage;
pub mod node_world;
mod outcome;
mod panics;
mod schedule;
pub mod trace;
#[cfg(feature = "cli")]
pub mod view;

pub use check::{Checked, Client, Failed, Sweep, Workload, check, replay};
pub use core_world::random::Random;
pub use coverage::{Coverage, World};
#[cfg(madsim)]
pub use node_world::{FailedService, Machine, Machines, ServiceError, check_node};
pub use outcome::{Outcome, Tracing};
pub use schedule::shrink::{Schedule, Shrunk};
pub use schedule::{Class, Mode, TextError};
