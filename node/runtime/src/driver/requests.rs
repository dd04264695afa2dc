//! The requests of local callers and of peers, from their arrival to their response.

pub(crate) mod batching;
pub(crate) mod commit_notifications;
pub(crate) mod deferred;
pub(crate) mod forwarding;
pub(crate) mod membership;
pub(crate) mod memory_budget;
pub(crate) mod pending;
pub(crate) mod rpc;
