//! What members exchange beside the Raft protocol: control messages, batches, the join protocol,
//! and the proofs of membership.

pub(crate) mod control;
pub(crate) mod endorsement;
pub(crate) mod identity;
pub(crate) mod join_protocol;
pub(crate) mod maintenance;
pub(crate) mod message_batch;
pub(crate) mod origin;
pub(crate) mod stamp;
pub(crate) mod status;
