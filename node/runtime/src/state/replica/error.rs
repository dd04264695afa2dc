//! The errors of a replica.

use crate::config::stop::Stop;
use holm_raft_core::{Index, bug};
use holm_state::expiry::MISSING_DUE;

/// The reason why a replica cannot continue. The error stops the member, because continuing would
/// make its state silently diverge from its peers.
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
    /// A database could not be copied to temporary files.
    #[error("cannot create a snapshot of the database: {reason}")]
    Export { reason: String },
    #[error(
        "the cluster's state has version {cluster}, but this build supports only version {build}; \
         upgrade this member"
    )]
    TooOld { cluster: u32, build: u32 },
    #[error(
        "this build computes another state at entry {index} than the one that was acknowledged, and \
         the data is unchanged; start the previous build, or keep the old behaviour below a new \
         `STATE_VERSION`. If the difference is harmless, such as another `hash_state`, add \
         \"{executable:08x}\" to `ACCEPTED_CHANGES`"
    )]
    OtherState { index: Index, executable: u32 },
    #[error(
        "the stored initial state can't be decoded ({reason}); start the build that wrote it, and \
         mark new fields with `Since`"
    )]
    StoredInitial { reason: String },
    #[error("the initial state counts only for a new cluster, so {reason}")]
    InitialField { reason: String },
    #[error("{MISSING_DUE}")]
    MissingDue,
    /// A method of a durable state machine has failed.
    #[error("the database failed in `{method}` ({reason}); check the database, then restart")]
    Database { method: &'static str, reason: String },
    #[error(
        "the database failed in `on_upgrade` ({reason}); the log already has version {version}, so \
         an older build can't start: check the database, or run a corrected build"
    )]
    Upgrade { version: u32, reason: String },
    /// The database lacks data that the storage can't provide. Another member can.
    #[error("{0}; put the database back, or restore a backup")]
    Lost(String),
    /// The replay of an entry that the database contains has not found the entry's reply.
    #[error(
        "the database contains entry {0}, but not its receipt (`commit` must keep one receipt for \
         each key); move the database aside, and restart"
    )]
    MissingReceipt(Index),
    /// The database and the member's storage do not belong together.
    #[error("{0}")]
    Mismatch(String),
}

impl ReplicaError {
    /// Fails if a build that supports the version `build` is too old for the version `cluster`.
    pub(crate) const fn check_version(cluster: u32, build: u32) -> Result<(), Self> {
        if cluster > build { Err(Self::TooOld { cluster, build }) } else { Ok(()) }
    }

    /// Returns a conversion for the errors of a database's method.
    pub(super) fn database<E: ToString>(method: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::Database { method, reason: error.to_string() }
    }

    /// Builds the error for a database from which the member cannot resume.
    pub(crate) fn unusable_database(problem: &str) -> Self {
        Self::Mismatch(format!(
            "{problem}; move both the database and the storage aside, and readmit the member or \
             restore a backup"
        ))
    }
}

impl From<ReplicaError> for Stop {
    fn from(error: ReplicaError) -> Self {
        let message = error.to_string();
        bug!(RefusedReplayReportedAsFault =>
            if matches!(error, ReplicaError::OtherState { .. }) { return Self::Fault(message) });
        match error {
            ReplicaError::TooOld { .. }
            | ReplicaError::OtherState { .. }
            | ReplicaError::MissingDue => Self::Refused(message),
            ReplicaError::Database { .. }
            | ReplicaError::Upgrade { .. }
            | ReplicaError::Lost(_)
            | ReplicaError::MissingReceipt(_)
            | ReplicaError::Mismatch(_) => Self::Disk(message),
            _ => Self::Fault(message),
        }
    }
}
