//! The scripted phases after the planned faults, and the scenarios that fill a run.

pub(crate) mod credentials;
pub(crate) mod divergence;
pub(crate) mod edits;
pub(crate) mod recovery;
pub(crate) mod site_failures;
pub(crate) mod sleepers;
pub(crate) mod slow_disks;
pub(crate) mod steady_state;
mod thin_link;
mod throughput;
