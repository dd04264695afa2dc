//! The topology file. The runtime and the core simulator both read it, so it lies below both.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API.
#![forbid(unsafe_code)]

pub mod reach;
pub mod topology;

/// The maximum weight of a member.
pub const WEIGHT_MAX: u16 = 1_000;
/// The weight that stands for a witness.
pub const WITNESS_WEIGHT: u16 = u16::MAX;
