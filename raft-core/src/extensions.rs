//! Holm's additions to Raft.

pub(crate) mod divergence;
pub(crate) mod exchange;
pub(crate) mod history;
pub(crate) mod pacing;
pub(crate) mod peers;
pub(crate) mod priority;
pub(crate) mod promise;
pub(crate) mod repair;
pub(crate) mod rollback;
pub(crate) mod throttle;
pub(crate) mod timeouts;
pub(crate) mod witness;
