//! The scripted phases before and after the planned faults, and the scenarios that fill a run.

pub(crate) mod address_change;
mod disk_health;
pub(crate) mod divergence;
pub(crate) mod events;
mod fault_tolerance;
pub(crate) mod first_use;
pub(crate) mod idle_expiry;
mod long_faults;
pub(crate) mod old_cluster;
pub(crate) mod recovery;
pub(crate) mod rolling_upgrade;
pub(crate) mod site_failures;
pub(crate) mod sleepers;
pub(crate) mod slow_disks;
pub(crate) mod split;
pub(crate) mod stability;
pub(crate) mod staged_restore;
pub(crate) mod steady_state;
mod thin_link;
mod throughput;
