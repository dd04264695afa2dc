//! Proposals, and what is built on them: batches, client sessions, leadership and tickets.
//!
//! Each writing method encodes its arguments as a `Write`, and passes that to `Handle::submit`.

pub(crate) mod admission;
pub mod batcher;
pub mod client;
pub(crate) mod client_session;
mod encode;
pub(crate) mod eviction;
pub(crate) mod fingerprint;
pub(crate) mod leadership;
mod proposal;
pub(crate) mod submit;
pub(crate) mod tickets;
