//! `Deadline`, which bounds how long a caller waits and builds the timeout errors, and the
//! `Settings` of a handle.

use crate::cluster::error::Error;
use crate::config::Config;
use crate::config::time::{millis, saturating_add};
use crate::state::reply::RequestError;
use holm_raft_core::Term;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The timeout of a single attempt of a read or a membership request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The time limit of one request from a caller.
pub(crate) struct Deadline {
    pub(crate) started_at: Instant,
    pub(crate) expires_at: Instant,
    /// The full timeout, which error messages report.
    timeout: Duration,
}

/// The settings from the [`Config`] that a handle needs.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) node: u64,
    pub(crate) request_timeout: Duration,
    /// The longest wait for a leadership transfer. The old leader aborts the transfer earlier.
    pub(crate) transfer_timeout: Duration,
    pub(crate) retention_ms: u64,
    pub(crate) command_bytes_max: usize,
    /// If set, proposals succeed only while this member is the leader of this term.
    pub(crate) leader_term: Option<Term>,
    /// Whether the member lets the cluster's version rise without `Node::raise_version`.
    pub(crate) upgrades_automatically: bool,
}

impl Settings {
    /// Copies the settings from `config`, and derives the leadership transfer timeout.
    pub(crate) fn from_config(config: &Config) -> Self {
        Self {
            node: config.node,
            request_timeout: config.request_timeout,
            // Election timeouts are randomized up to twice `election_ticks`. Allow for two such
            // timeouts, hence the factor 4.
            transfer_timeout: (config.tick * config.election_ticks).saturating_mul(4),
            retention_ms: millis(config.idempotency_retention),
            command_bytes_max: config.command_bytes_max,
            leader_term: None,
            upgrades_automatically: true,
        }
    }
}

impl Deadline {
    pub(crate) fn new(timeout: Duration) -> Self {
        let started_at = Instant::now();
        Self { started_at, expires_at: saturating_add(started_at, timeout), timeout }
    }

    /// Returns a deadline that expires at the earlier of this deadline and `timeout` from now.
    pub(crate) fn at_most(&self, timeout: Duration) -> Self {
        let shorter = Self::new(timeout);
        Self { expires_at: self.expires_at.min(shorter.expires_at), ..shorter }
    }

    /// Returns the deadline for a single attempt, after which the request is sent again.
    pub(crate) fn for_attempt(&self) -> Self {
        self.at_most(ATTEMPT_TIMEOUT)
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.expires_at.saturating_duration_since(Instant::now())
    }

    /// Runs `future` until the deadline. Returns `None` on timeout.
    pub(crate) async fn run<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            value = future => Some(value),
            () = sleep_until(self.expires_at) => None,
        }
    }

    /// Returns the timeout error for a request that has not taken effect.
    pub(crate) const fn unavailable(&self) -> Error {
        Error::Unavailable { waited: self.timeout }
    }

    /// Returns the timeout error for a request whose outcome is unknown.
    pub(crate) const fn unknown(&self) -> Error {
        Error::Unknown { waited: self.timeout }
    }

    /// Converts the error of a preparatory step, such as opening a client session, to the error of
    /// the command itself. `Unknown` becomes `Unavailable`, because the command was never proposed.
    pub(crate) fn not_proposed(&self, error: Error) -> Error {
        if matches!(error, Error::Unknown { .. }) { self.unavailable() } else { error }
    }

    /// Converts a failure that the driver reported to the public error.
    pub(crate) fn error(&self, failure: RequestError) -> Error {
        let waited = self.timeout;
        match failure {
            RequestError::Refused => Error::Unavailable { waited },
            RequestError::Unknown => Error::Unknown { waited },
            RequestError::ReplyLost => Error::ReplyLost,
            RequestError::KeyReused => Error::KeyReused,
            RequestError::Fenced => Error::ClaimOver,
            RequestError::NotLeader(term) => Error::NotLeader { term: term.0 },
            RequestError::KeysFull { limit } => Error::KeysFull { limit },
            RequestError::SessionExpired => Error::SessionExpired,
            RequestError::SessionsFull { limit } => Error::SessionsFull { limit },
            RequestError::Busy => Error::Busy { limit: "waiting_requests_max" },
            RequestError::DiskFull => Error::DiskFull,
        }
    }
}
