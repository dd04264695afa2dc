//! The errors of a replica.

use holm_raft_core::Index;

/// A committed command or snapshot that this build cannot decode or encode. The error stops the
/// member, because continuing would make its state silently diverge from its peers.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaError {
    #[error(
        "the command at index {index} can't be decoded ({reason}); run the build that wrote it, or \
         fix how this one decodes it"
    )]
    Command { index: Index, reason: String },
    #[error(
        "the snapshot can't be decoded ({reason}); run the build that wrote it, or fix how this one \
         decodes it"
    )]
    Snapshot { reason: String },
    #[error("cannot create a snapshot of the state: {reason}")]
    Encode { reason: String },
}
