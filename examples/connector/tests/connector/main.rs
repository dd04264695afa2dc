//! The tests of the connector.

mod login;
#[cfg(target_os = "linux")]
mod signals;
