//! The scripted phases after the planned faults, and the scenarios that fill a run.

pub(crate) mod as_new;
pub(crate) mod credentials;
mod disk_health;
pub(crate) mod divergence;
mod fault_tolerance;
pub(crate) mod priorities;
pub(crate) mod recovery;
pub(crate) mod site_failures;
pub(crate) mod sleepers;
pub(crate) mod slow_disks;
pub(crate) mod steady_state;
mod thin_link;
mod throughput;
