//! The parts that all simulators share. Nothing here depends on a simulator.

pub(crate) mod active_member;
pub(crate) mod corruption;
pub(crate) mod coverage;
pub(crate) mod disk_image;
pub(crate) mod excuse;
pub mod machine;
pub(crate) mod outage;
pub(crate) mod outcome;
pub(crate) mod random;
pub(crate) mod restart_states;
pub(crate) mod schedule;
pub(crate) mod units;
pub(crate) mod violation;
