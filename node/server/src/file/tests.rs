//! Tests of settings files.

mod defaults;
mod errors;
mod generator;
mod library;
#[cfg(unix)]
mod secrets;
