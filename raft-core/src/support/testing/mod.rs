//! Test support: an in-memory [`node::Node`] that drives a core, and a scripted and a timed cluster
//! of such nodes. A test of a single core uses the mock [`peers`].
//!
//! The fuzz targets and the model checker use the node. The golden scripts, the tests of the
//! paper's rules and the mutation test use the scripted cluster. Integration tests include this
//! directory by path, so the code uses only the crate's public API.

#[cfg(test)]
pub(crate) mod cluster;
#[cfg(test)]
mod commands;
#[cfg(test)]
mod describe;
pub(crate) mod node;
#[cfg(test)]
mod parse;
pub(crate) mod peers;
#[cfg(test)]
pub(crate) mod timed;
