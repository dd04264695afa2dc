//! The parts that all simulators share. Nothing here depends on a simulator.

pub mod active_member;
pub mod clock;
pub mod corruption;
pub mod coverage;
pub mod disk_image;
pub mod excuse;
pub mod machine;
pub mod outage;
pub mod outcome;
pub mod random;
pub mod reached;
pub mod restart_states;
pub mod schedule;
pub mod units;
pub mod violation;
