//! `Deadline`, which bounds how long a caller waits and builds the timeout errors, the
//! `Settings` of a handle, and the timeouts that follow the links.

use crate::cluster::error::Error;
use crate::config::Config;
use crate::config::time::{millis, saturating_add};
use crate::handle::Handle;
use crate::health::timeouts::Timeouts;
use crate::state::envelope::Fingerprint;
use crate::state::reply::RequestError;
use holm_raft_core::limit::Limit;
use holm_raft_core::{Term, bug};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The rate at which a large command must travel to get more time: two hops, to the leader and from
/// there to a quorum, at 128 kbit/s each.
const COMMAND_BYTES_PER_SECOND_MIN: usize = 8_000;
/// The step in which a deadline is extended.
const EXTENSION_STEP: Duration = Duration::from_millis(500);
/// The longest wait for a leadership transfer, in multiples of the minimum election timeout.
const TRANSFER_ELECTION_TIMEOUTS: u64 = 4;

/// The time limit of one request from a caller.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    pub(crate) started_at: Instant,
    pub(crate) expires_at: Instant,
    /// The full timeout, which error messages report.
    timeout: Duration,
    /// Whether a large command gets more time while the links are transmitting.
    is_extensible: bool,
}

/// Whether a request may have taken effect so far. A request with several attempts or steps records
/// this, and passes every error through [`Deadline::final_error`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    Possible,
}

/// The settings from the [`Config`] that a handle needs.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) node: u64,
    pub(crate) is_witness: bool,
    pub(crate) request_timeout: Duration,
    /// Whether `request_timeout` is the default, which grows on long links.
    pub(crate) is_default_timeout: bool,
    pub(crate) retention_ms: u64,
    pub(crate) command_bytes_max: usize,
    /// If set, proposals succeed only while this member is the leader of this term.
    pub(crate) leader_term: Option<Term>,
    /// If set, replaces the commands when proposals with one idempotency key are compared.
    pub(crate) fingerprint: Option<Fingerprint>,
    /// The version to which the member lets the cluster rise without `Node::raise_version`.
    pub(crate) automatic_version: u32,
    /// Whether commands wait until the outboxes of new deliveries keep their events.
    pub(crate) waits_for_deliveries: bool,
}

impl Settings {
    /// Copies the settings from `config`.
    pub(crate) fn from_config(config: &Config) -> Self {
        Self {
            node: config.node,
            is_witness: config.is_witness(),
            request_timeout: config.request_timeout,
            is_default_timeout: config.request_timeout == Config::DEFAULT_REQUEST_TIMEOUT,
            retention_ms: millis(config.idempotency_retention),
            command_bytes_max: config.command_bytes_max,
            leader_term: None,
            fingerprint: None,
            automatic_version: 0,
            waits_for_deliveries: true,
        }
    }
}

impl Handle {
    /// Returns the `timeouts` of the [report](Self::report), without copying the rest.
    pub fn timeouts(&self) -> Timeouts {
        self.report.read().timeouts.clone()
    }

    /// Returns the timeout of a request that does not specify its own.
    pub fn default_timeout(&self) -> Duration {
        self.caller_timeout(None)
    }

    /// Returns the time for a request whose caller has chosen `timeout`, or else the default.
    pub(crate) fn caller_timeout(&self, timeout: Option<Duration>) -> Duration {
        let timeout = match timeout {
            Some(timeout) => timeout,
            None if self.settings.is_default_timeout => {
                Duration::from_millis(self.report.read().timeouts.request_timeout_ms)
            }
            None => self.settings.request_timeout,
        };

        // A sole founder waits for no peer, so its caller has no reason to allow for a delay.
        let Some(listens_until) = self.listens_until else { return timeout };
        timeout.saturating_add(listens_until.saturating_duration_since(Instant::now()))
    }

    /// Returns the deadline of a proposal. Only the default timeout can be extended.
    pub(crate) fn proposal_deadline(&self, timeout: Option<Duration>) -> Deadline {
        let is_extensible = timeout.is_none() && self.settings.is_default_timeout;
        Deadline { is_extensible, ..Deadline::new(self.caller_timeout(timeout)) }
    }

    /// Returns the deadline for a single attempt of a request, after which it is sent again.
    pub(crate) fn attempt_within(&self, deadline: &Deadline) -> Deadline {
        deadline.at_most(Duration::from_millis(self.report.read().timeouts.attempt_timeout_ms))
    }

    /// Returns the longest wait for a leadership transfer: two election timeouts, each randomized
    /// up to twice its minimum, and the target's syncs. The old leader aborts the transfer earlier.
    pub(crate) fn transfer_timeout(&self) -> Duration {
        let timeouts = &self.report.read().timeouts;
        let elections_ms = timeouts.election_timeout_ms.saturating_mul(TRANSFER_ELECTION_TIMEOUTS);
        Duration::from_millis(elections_ms.saturating_add(timeouts.transfer_syncs_ms))
    }
}

impl Deadline {
    pub(crate) fn new(timeout: Duration) -> Self {
        let started_at = Instant::now();
        let expires_at = saturating_add(started_at, timeout);
        Self { started_at, expires_at, timeout, is_extensible: false }
    }

    /// Returns the time to which the deadline may be extended for a command of `bytes` bytes.
    pub(crate) fn extended_for(&self, bytes: usize) -> Instant {
        let seconds = if self.is_extensible { bytes / COMMAND_BYTES_PER_SECOND_MIN } else { 0 };
        saturating_add(self.expires_at, Duration::from_secs(seconds as u64))
    }

    /// Like [`run`](Self::run), but continues after the deadline while `is_transmitting` holds, at
    /// most until `limit`.
    pub(crate) async fn run_extended<T>(
        &self,
        mut future: impl Future<Output = T> + Unpin,
        limit: Instant,
        is_transmitting: impl Fn() -> bool,
    ) -> Option<T> {
        let mut extended = *self;
        loop {
            let output = extended.run(&mut future).await;
            if output.is_some() || extended.expires_at >= limit || !is_transmitting() {
                return output;
            }
            extended.expires_at = limit.min(Instant::now() + EXTENSION_STEP);
        }
    }

    /// Returns a deadline that expires at the earlier of this deadline and `timeout` from now.
    pub(crate) fn at_most(&self, timeout: Duration) -> Self {
        let shorter = Self::new(timeout);
        Self { expires_at: self.expires_at.min(shorter.expires_at), ..shorter }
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

    /// Returns the time for which the request has waited. It may have failed before its timeout.
    fn waited(&self) -> Duration {
        Duration::from_millis(millis(self.started_at.elapsed())).min(self.timeout)
    }

    /// Returns the timeout error for a request that has not taken effect.
    pub(crate) fn unavailable(&self) -> Error {
        Error::Unavailable { waited: self.waited() }
    }

    /// Returns the timeout error for a request whose outcome is unknown.
    pub(crate) fn unknown(&self) -> Error {
        // A large command may have been given extra time, which the error includes.
        let overdue = Instant::now().saturating_duration_since(self.expires_at);
        let extension = Duration::from_secs(if self.is_extensible { overdue.as_secs() } else { 0 });
        Error::Unknown { waited: self.waited() + extension }
    }

    /// Converts the error of a request's last attempt or step to the error of the whole request.
    /// If an earlier one may have taken effect, the outcome is unknown, whatever the last error.
    pub(crate) fn final_error(&self, effect: Effect, error: Error) -> Error {
        bug!(BusyAfterUnknownOutcome => if let Error::Busy { .. } = error { return error });
        match (effect, &error) {
            (Effect::None, _) | (_, Error::Unknown { .. } | Error::Stopped { .. }) => error,
            (Effect::Possible, _) => self.unknown(),
        }
    }

    /// Converts the error of a preparatory step, such as opening a client session, to the error of
    /// the command itself. `Unknown` becomes `Unavailable`, because the command was never proposed.
    pub(crate) fn not_proposed(&self, error: Error) -> Error {
        let is_timeout = matches!(error, Error::Unknown { .. } | Error::Unavailable { .. });
        if is_timeout { self.unavailable() } else { error }
    }

    /// Converts a failure that the driver reported to the public error.
    pub(crate) fn error(&self, failure: RequestError) -> Error {
        let waited = self.waited();
        match failure {
            RequestError::Refused => Error::Unavailable { waited },
            RequestError::Unknown => Error::Unknown { waited },
            RequestError::ReplyLost => Error::ReplyLost,
            RequestError::KeyReused => Error::KeyReused,
            RequestError::Fenced => Error::ClaimOver,
            RequestError::NotLeader(term) => Error::NotLeader { term: term.0 },
            RequestError::KeysFull { limit } => Error::KeysFull { limit: limit.name() },
            RequestError::SessionExpired => Error::SessionExpired,
            RequestError::SessionsFull { limit } => Error::SessionsFull { limit: limit.name() },
            RequestError::Busy => Error::Busy { limit: Limit::WaitingRequests.name() },
            RequestError::DiskFull => Error::DiskFull,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn early_failure_states_the_time_waited() {
        let deadline = Deadline::new(Duration::from_secs(5));
        let waited = Duration::from_millis(300);
        tokio::time::advance(waited).await;

        assert_eq!(deadline.error(RequestError::Unknown), Error::Unknown { waited });
        assert_eq!(deadline.unknown(), Error::Unknown { waited });
        assert_eq!(deadline.unavailable(), Error::Unavailable { waited });
    }

    #[tokio::test(start_paused = true)]
    async fn transmission_extends_default_timeout() {
        // The last two columns are the seconds of transmission, and the seconds waited.
        for (is_extensible, bytes, transmission, expected) in [
            (true, 1_000_000, 0, 5),
            (true, 1_000_000, 40, 40),
            (true, 1_000_000, 999, 130),
            (true, 7_999, 999, 5),
            (false, 1_000_000, 999, 5),
        ] {
            let deadline = Deadline { is_extensible, ..Deadline::new(Duration::from_secs(5)) };
            let waited = || deadline.started_at.elapsed().as_secs();
            let (response, limit) = (std::future::pending::<()>(), deadline.extended_for(bytes));
            deadline.run_extended(response, limit, || waited() < transmission).await;
            let Error::Unknown { waited: reported } = deadline.unknown() else { unreachable!() };
            assert_eq!([waited(), reported.as_secs()], [expected; 2]);
        }
    }
}
