//! `Wait`: how long a caller waits, and the error when its time is up; and the `Settings` that a
//! handle needs.

use crate::cluster::error::Error;
use crate::config::Config;
use crate::config::time::{later, millis};
use crate::state::answer::Failed;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long one attempt at a read waits for its confirmation.
const READ_ATTEMPT: Duration = Duration::from_millis(500);

/// How long a caller waits.
pub(crate) struct Wait {
    pub(crate) begun: Instant,
    pub(crate) until: Instant,
    long: Duration,
}

/// The part of the [`Config`] that a handle needs.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) node: u64,
    pub(crate) request_timeout: Duration,
    /// How long a transfer of leadership may take. The old leader gives up earlier.
    pub(crate) hand_over_timeout: Duration,
    pub(crate) retention: u64,
    pub(crate) command_bytes_max: usize,
}

impl Settings {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            node: config.node,
            request_timeout: config.request_timeout,
            // Twice the longest election time-out, which is two `election_ticks`.
            hand_over_timeout: (config.tick * config.election_ticks).saturating_mul(4),
            retention: millis(config.idempotency_retention),
            command_bytes_max: config.command_bytes_max,
        }
    }
}

impl Wait {
    pub(crate) fn new(long: Duration) -> Self {
        let begun = Instant::now();
        Self { begun, until: later(begun, long), long }
    }

    /// The same, but at most this long from now on.
    pub(crate) fn at_most(&self, long: Duration) -> Self {
        let shorter = Self::new(long);
        Self { until: self.until.min(shorter.until), ..shorter }
    }

    pub(crate) fn attempt(&self) -> Self {
        self.at_most(READ_ATTEMPT)
    }

    pub(crate) fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    pub(crate) async fn within<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            value = future => Some(value),
            () = sleep_until(self.until) => None,
        }
    }

    /// The error when time is up and nothing has taken effect.
    pub(crate) const fn unavailable(&self) -> Error {
        Error::Unavailable { waited: self.long }
    }

    /// The error when time is up and the outcome is unknown.
    pub(crate) const fn unknown(&self) -> Error {
        Error::Unknown { waited: self.long }
    }

    /// What the error of a preparation means for the command itself, which was not proposed yet.
    pub(crate) fn not_begun(&self, error: Error) -> Error {
        if matches!(error, Error::Unknown { .. }) { self.unavailable() } else { error }
    }

    pub(crate) fn error(&self, failed: Failed) -> Error {
        let waited = self.long;
        match failed {
            Failed::Refused => Error::Unavailable { waited },
            Failed::Unknown => Error::Unknown { waited },
            Failed::ReplyLost => Error::ReplyLost,
            Failed::KeyReused => Error::KeyReused,
            Failed::Fenced => Error::ClaimOver,
            Failed::KeysFull { limit } => Error::KeysFull { limit },
            Failed::SessionExpired => Error::SessionExpired,
            Failed::SessionsFull { limit } => Error::SessionsFull { limit },
            Failed::Busy => Error::Busy { limit: "waiting_requests_max" },
            Failed::DiskFull => Error::DiskFull,
        }
    }
}
