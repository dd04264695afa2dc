//! The Raft of the paper and the thesis.

pub(crate) mod election;
pub(crate) mod install_snapshot;
pub(crate) mod log;
pub(crate) mod membership;
pub(crate) mod progress;
pub mod quorum;
pub(crate) mod raft;
pub(crate) mod random;
pub(crate) mod replication;
pub(crate) mod requests;
pub(crate) mod snapshot;
pub(crate) mod writes;
