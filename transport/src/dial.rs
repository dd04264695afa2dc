//! Dialling a peer: `dial` connects and runs the handshake; `Backoff` says how long to wait before
//! the next attempt.

use crate::config::Timing;
use crate::connection::Connection;
use crate::direct_handshake::introduce;
use crate::peer::PeerHandle;
use crate::shared::Shared;
use crate::status::{Refusal, Refused};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("connecting to {address} failed: {error}")]
    Connect { address: String, error: std::io::Error },
    #[error("{address} did not answer within {after:?}")]
    Timeout { address: String, after: Duration },
    #[error("{}; if this goes on, its own log says why", .0.detail)]
    Refused(#[from] Refused),
    #[error("the peer closed it as a duplicate")]
    Duplicate,
}

/// Connects to a peer and runs the handshake. The address is resolved anew.
pub(crate) async fn dial(
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
) -> Result<Connection, DialError> {
    let address = shared.address_of(&peer);
    let late = |after| DialError::Timeout { address: address.clone(), after };
    let after = shared.timing.connect_timeout;
    // A member may have two addresses, which alternate (`address_of`).
    let dialled = shared.network.dial_again(&address, peer.dials_failed() / 2);
    let connecting = timeout(after, dialled).await;
    let connected = connecting.map_err(|_| late(after))?;
    let stream =
        connected.map_err(|error| DialError::Connect { address: address.clone(), error })?;
    let after = shared.timing.hello_timeout;
    timeout(after, introduce(&shared, stream, peer.node)).await.map_err(|_| late(after))?
}

impl DialError {
    /// The refusal to count, if the peer failed the handshake.
    pub(crate) fn refusal(&self) -> Option<(Refusal, &str)> {
        match self {
            Self::Refused(refused) => Some((refused.why, &refused.detail)),
            _ => None,
        }
    }
}

/// How long to wait before the next attempt: up to `backoff_min` at first, doubling with each
/// failure up to `backoff_max`. Half of the wait is jitter, so that members that lost each other at
/// the same time don't redial in step.
#[derive(Debug)]
pub(crate) struct Backoff {
    random: u64,
    failures: u32,
}

impl Backoff {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: seed, failures: 0 }
    }

    /// Attempts that failed since the last success.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// An attempt succeeded.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }

    /// An attempt failed, or a link ended: the wait before the next one.
    pub(crate) fn next(&mut self, timing: &Timing) -> Duration {
        let ceiling = doubled(timing.backoff_min, self.failures).min(timing.backoff_max);
        self.failures = self.failures.saturating_add(1);
        ceiling / 2 + (ceiling / 2).mul_f64(self.fraction())
    }

    /// The next number from 0 to below 1.
    fn fraction(&mut self) -> f64 {
        let bits =
            u32::try_from(holm_raft_core::split_mix(&mut self.random) >> 32).unwrap_or(u32::MAX);
        f64::from(bits) / (f64::from(u32::MAX) + 1.0)
    }
}

/// `wait`, doubled this often.
pub(crate) fn doubled(wait: Duration, times: u32) -> Duration {
    wait.saturating_mul(1_u32.checked_shl(times).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_their_bound_and_start_anew_after_a_success() {
        let timing = Timing::default();
        let mut backoff = Backoff::new(7);
        let ceilings = [20, 40, 80, 160, 320, 640, 1000, 1000];
        for ceiling in ceilings.map(Duration::from_millis) {
            let wait = backoff.next(&timing);
            assert!(wait >= ceiling / 2 && wait <= ceiling, "{wait:?} of {ceiling:?}");
        }
        for _ in 0..100 {
            assert!(backoff.next(&timing) <= timing.backoff_max);
        }
        backoff.reset();
        assert!(backoff.next(&timing) <= timing.backoff_min);
    }

    #[test]
    fn one_seed_gives_one_sequence_of_waits_and_another_seed_another() {
        let waits = |seed| {
            let mut backoff = Backoff::new(seed);
            [(); 8].map(|()| backoff.next(&Timing::default()))
        };
        assert_eq!(waits(1), waits(1));
        assert_ne!(waits(1), waits(2));
    }
}
