//! Holm's command line, with its demonstrations and a launcher of local clusters.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API.
#![forbid(unsafe_code)]

mod bench;
pub mod cluster;
pub mod commands;
mod demo;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod interrupt;
#[cfg(unix)]
mod processes;
mod progress;

pub use holm_server::client;
