//! The node simulator: runs complete [`Node`](holm_runtime::Node)s under madsim.
//!
//! A few members run on a topology generated from the seed, connected by an unreliable network.
//! Each member has its own clock and a disk that loses unsynced writes. Clients read and write
//! registers while links, relays, processes, disks and clocks fail according to a plan. After the
//! last fault the cluster must recover in bounded time, and no invariant may ever be violated.
//!
//! An *island* is a group of members with the same dialling rules. The *founders* are the members
//! of the first configuration, and the *nemesis* injects the faults. Holm's manual has the other
//! terms.
//!
//! Each folder imports only from later ones in this list: `couriers`, `runner`, `scenarios`,
//! `faults`, `truth`, `workloads`, `world`, `checkers`, `context`, `schedule`.
//!
//! Any build can generate, parse and format plans. Running a plan requires `--cfg madsim`.

pub(crate) mod courier_schedule;
pub(crate) mod schedule;

#[cfg(madsim)]
mod check;
#[cfg(madsim)]
mod checkers;
#[cfg(madsim)]
mod context;
#[cfg(madsim)]
pub mod couriers;
#[cfg(madsim)]
mod faults;
#[cfg(all(madsim, feature = "mutations"))]
mod mutations;
#[cfg(madsim)]
mod runner;
#[cfg(madsim)]
mod scenarios;
#[cfg(madsim)]
mod truth;
#[cfg(madsim)]
mod workloads;
#[cfg(madsim)]
mod world;

#[cfg(madsim)]
pub use check::{FailedService, check_node};
#[cfg(all(madsim, feature = "mutations"))]
pub use mutations::Bug;
#[cfg(madsim)]
pub use runner::run;
#[cfg(madsim)]
pub(crate) use runner::run_plan;
#[cfg(madsim)]
pub use world::machines::{Machine, Machines, ServiceError};
