//! The released plans of the node simulator and of the courier simulation.

pub mod action;
pub mod courier_plan;
pub mod plan;
#[cfg(madsim)]
pub(crate) mod runs;
pub mod text;
