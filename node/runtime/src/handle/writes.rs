//! Proposals, and what is built on them: batches, client sessions, leadership and tickets.

pub(crate) mod admission;
pub(crate) mod batch;
pub mod batcher;
pub mod client;
pub(crate) mod client_session;
pub(crate) mod eviction;
pub(crate) mod fingerprint;
pub(crate) mod leadership;
pub(crate) mod proposal;
pub(crate) mod tickets;
