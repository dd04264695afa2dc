//! The built-in key-value store, and the replicated state of couriers, which exchange data with
//! other clusters through files. The store contains the couriers' state, and an application's own
//! state machine can contain it too.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API.
#![forbid(unsafe_code)]

pub mod courier;
pub mod courier_state;
mod legacy;
pub mod store;

// The `bug!` macro expects the mutations at `crate::mutation`.
use holm_state::mutation;
