//! Tests of settings files.

mod defaults;
mod errors;
#[cfg(unix)]
mod secrets;
