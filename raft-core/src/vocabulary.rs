//! The values that all other parts share.

pub(crate) mod config;
pub(crate) mod configuration;
pub(crate) mod message;
pub(crate) mod types;
