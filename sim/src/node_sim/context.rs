//! What is known about the current run.

pub(crate) mod cluster;
pub(crate) mod configurations;
pub(crate) mod findings;
