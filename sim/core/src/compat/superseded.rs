//! The released checkers that no simulator calls, because trace validation checks their rules.
//! The module of the same name in `checkers` re-exports each.

pub(crate) mod durable;
pub(crate) mod election;
pub(crate) mod membership;
pub(crate) mod reads;
pub(crate) mod replication;
