//! Holm's server: the HTTP API, the web page, the settings file, and the process that serves them.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API.
#![forbid(unsafe_code)]

pub mod admin;
pub mod client;
mod connections;
pub mod file;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod http;
pub mod json;
pub mod limits;
pub mod log;
pub mod member_thread;
mod memory;
pub mod routing;
pub mod serve;
pub mod setup;
pub mod signals;
mod store_limit;
mod systemd;
pub mod terminal;
pub mod tls;
pub mod web;

pub use holm_runtime::config::units;
