//! Outgoing connections: [`Dials`] connects to a peer and runs the handshake, and [`RedialDelay`]
//! computes the delay before the next attempt.

use crate::config::Timing;
use crate::link::connection::Connection;
use crate::link::handshake::dial_handshake;
use crate::link::{Pinned, sleep_until_optional};
use crate::network::{Network, Stream};
use crate::peer::PeerHandle;
use crate::proxy::is_refusal;
use crate::shared::Shared;
use crate::status::HandshakeError;
use holm_raft_core::probe::{self, Periodic, Probe};
use holm_raft_core::{Backoff, bug};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The connection attempts to one peer.
///
/// An attempt that exceeds `connect_timeout` counts as failed, and the next one starts, so that the
/// end of a partition is noticed quickly. The link or the name lookup may merely be slow, however,
/// so one *overdue* attempt per address keeps running, up to the maximum timeout.
///
/// Only one handshake runs at a time. Its timeout doubles after each expiry.
pub(crate) struct Dials {
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
    attempts: Vec<Attempt>,
    /// The handshake in progress, with its start time.
    handshake: Option<(Instant, Pinned<Result<Connection, DialError>>)>,
    handshake_timeout: Duration,
    /// The duration of the latest handshake, if the peer refused it.
    refused_after: Duration,
}

/// An attempt to resolve an address and connect to it.
struct Attempt {
    address: String,
    started_at: Instant,
    is_overdue: bool,
    future: Pinned<Result<Stream, DialError>>,
}

/// The reason why dialling a peer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("connecting to {address} failed: {error}")]
    Connect { address: String, error: std::io::Error },
    #[error("resolving and connecting to {address} took longer than {limit:?}")]
    ConnectTimeout { address: String, limit: Duration },
    #[error("{address} did not respond within {limit:?}{proxy_hint}")]
    Timeout { address: String, limit: Duration, proxy_hint: String },
    /// A proxy or a port forwarder accepts connections even if the peer is down.
    #[error("{0}")]
    NoOpening(HandshakeError),
    #[error("{}; if this persists, see the peer's log for the reason", .0.detail)]
    Refused(#[from] HandshakeError),
    #[error("the peer closed the connection as a duplicate")]
    Duplicate,
}

impl DialError {
    /// Returns whether the peer or a proxy has refused the connection, which usually lasts until an
    /// operator acts.
    pub(crate) fn is_refusal(&self) -> bool {
        match self {
            Self::Refused(_) => true,
            Self::Connect { error, .. } => is_refusal(error),
            _ => false,
        }
    }
}

/// Returns the end of a message that says that `address` has accepted a connection but was silent.
/// A proxy that inspects TLS waits for the dialler's first bytes, but the acceptor sends first.
pub(crate) fn proxy_hint(network: &dyn Network, address: &str) -> String {
    let Some(proxy) = network.proxy_for(address) else { return String::new() };
    format!(" through the proxy {proxy}; if the proxy inspects TLS, exempt the members from that")
}

impl Dials {
    pub(crate) fn new(shared: Arc<Shared>, peer: Arc<PeerHandle>) -> Self {
        Self {
            handshake_timeout: shared.timing.hello_timeout,
            shared,
            peer,
            attempts: Vec::new(),
            handshake: None,
            refused_after: Duration::ZERO,
        }
    }

    /// Returns whether a dial is in progress. An overdue attempt (one that has exceeded
    /// `connect_timeout`) does not count, because it was already reported as failed.
    pub(crate) fn is_dialling(&self) -> bool {
        self.handshake.is_some() || self.attempts.iter().any(|attempt| !attempt.is_overdue)
    }

    /// Starts an attempt, which resolves the peer's address again.
    pub(crate) fn start(&mut self) {
        probe::emit(|| Probe::Periodic(Periodic::Dial(self.peer.node)));
        let address = self.shared.next_dial_address(&self.peer);
        let limit = self.shared.timeout_max(self.shared.timing.connect_timeout);

        // `dial_again` takes the number of failed attempts for this address. Attempts alternate
        // between the peer's configured address and its fallback address, so that number is half of
        // the peer's failures.
        let failures = self.peer.dials_failed() / 2;

        let network = Arc::clone(&self.shared.network);
        let target = address.clone();
        let future = Box::pin(async move {
            let result = timeout(limit, network.dial_again(&target, failures)).await;
            let address = target;
            match result {
                Ok(result) => result.map_err(|error| DialError::Connect { address, error }),
                Err(_) => Err(DialError::ConnectTimeout { address, limit }),
            }
        });

        self.refused_after = Duration::ZERO;
        self.attempts.push(Attempt {
            address,
            started_at: Instant::now(),
            is_overdue: false,
            future,
        });
    }

    /// Cancels the attempts that still run after `connect_timeout`, because the link is up.
    pub(crate) fn cancel_overdue(&mut self) {
        self.attempts.retain(|attempt| !attempt.is_overdue);
    }

    /// Returns the timing for the delay before the next attempt. After a slow handshake that the
    /// peer refused, the delay may grow further. Otherwise many members behind one address would
    /// keep evicting each other's handshakes.
    pub(crate) fn backoff_timing(&self) -> Timing {
        let timing = self.shared.timing;
        let policy = self.shared.keepalive_policy();
        Timing { backoff_max: policy.scale(timing.backoff_max, Some(self.refused_after)), ..timing }
    }

    /// Waits until an attempt has failed or has completed its handshake. Cancel-safe.
    ///
    /// An attempt that exceeds `connect_timeout` is reported as failed, so that the next one can
    /// start. It may keep running as "overdue", in case the link is merely slow.
    pub(crate) async fn next(&mut self) -> Result<Connection, DialError> {
        loop {
            if let Some((started_at, handshake)) = &mut self.handshake {
                let result = handshake.await;
                let duration = started_at.elapsed();
                self.end_handshake(&result, duration);
                return result;
            }

            let limit = self.shared.timing.connect_timeout;
            let current = self.attempts.iter().find(|attempt| !attempt.is_overdue);
            let overdue_at = current.map(|attempt| attempt.started_at + limit);
            tokio::select! { biased;
                (attempt, result) = next_finished(&mut self.attempts) => match result {
                    Ok(stream) => self.start_handshake(attempt, stream),
                    Err(error) if !attempt.is_overdue => return Err(error),
                    // The attempt has already been counted as failed.
                    Err(DialError::ConnectTimeout { .. }) => (),
                    Err(error) => self.peer.set_last_error(error.to_string()),
                },
                () = sleep_until_optional(overdue_at) => {
                    return Err(DialError::ConnectTimeout { address: self.mark_overdue(), limit });
                }
            }
        }
    }

    /// Lets the newest attempt, which has timed out, keep running in case the link is merely slow.
    /// Cancels it instead if an older attempt already does so for its address. Returns the address.
    fn mark_overdue(&mut self) -> String {
        let newest = self.attempts.pop().expect("an attempt has timed out");
        let address = newest.address.clone();
        if self.attempts.iter().all(|attempt| attempt.address != address) {
            self.attempts.push(Attempt { is_overdue: true, ..newest });
        }
        address
    }

    /// Starts the handshake on the connection of `attempt`, and cancels all other attempts.
    fn start_handshake(&mut self, attempt: Attempt, stream: Stream) {
        self.attempts.clear();
        let Attempt { address, started_at, .. } = attempt;
        let shared = Arc::clone(&self.shared);
        let node = self.peer.node;

        // Connecting took at least one round trip, so its duration shows how slow the link may be.
        // Earlier handshakes may have called for an even longer timeout.
        let policy = shared.keepalive_policy();
        let scaled = policy.scale(shared.timing.hello_timeout, Some(started_at.elapsed()));
        let limit = scaled.max(self.handshake_timeout);

        let handshake = Box::pin(async move {
            let result = timeout(limit, dial_handshake(&shared, stream, node)).await;
            result.map_err(|_| {
                let proxy_hint = proxy_hint(&*shared.network, &address);
                DialError::Timeout { address, limit, proxy_hint }
            })?
        });
        self.handshake = Some((Instant::now(), handshake));
    }

    /// Adapts to a handshake that has ended after `duration`. The next handshake gets twice that
    /// time, so that one eventually completes on a slow link. The duration of a refused handshake
    /// only scales the delay before the next dial.
    fn end_handshake(&mut self, result: &Result<Connection, DialError>, duration: Duration) {
        self.handshake = None;

        let time_used = match result {
            Err(DialError::Timeout { limit, .. }) => *limit,
            Err(DialError::Refused(_) | DialError::NoOpening(_)) => {
                self.refused_after = duration;
                return;
            }
            _ => duration,
        };

        let configured = self.shared.timing.hello_timeout;
        self.handshake_timeout =
            time_used.saturating_mul(2).clamp(configured, self.shared.timeout_max(configured));
    }
}

/// Waits until one of `attempts` finishes, removes that attempt, and returns it with its result.
async fn next_finished(attempts: &mut Vec<Attempt>) -> (Attempt, Result<Stream, DialError>) {
    poll_fn(|context| {
        for index in 0..attempts.len() {
            if let Poll::Ready(result) = attempts[index].future.as_mut().poll(context) {
                return Poll::Ready((attempts.remove(index), result));
            }
        }
        Poll::Pending
    })
    .await
}

/// Exponential backoff with jitter for redialling.
///
/// The delay's upper bound starts at `backoff_min` and doubles with each failure, up to
/// `backoff_max`. The delay is random between half the bound and the bound, so that members that
/// were disconnected at the same time do not redial in lockstep.
///
/// A refused dial costs a whole handshake, so the delay after a refusal keeps growing.
#[derive(Debug)]
pub(crate) struct RedialDelay {
    random: u64,
    failures: u32,
    refusals: Backoff,
}

impl RedialDelay {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: seed, failures: 0, refusals: Backoff::NEW }
    }

    /// Returns the number of failed attempts since the last success.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Resets the delay after a successful attempt.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
        self.refusals = Backoff::NEW;
    }

    /// Records a failed attempt or a lost link, and returns the delay before the next attempt.
    pub(crate) fn next_delay(&mut self, timing: &Timing) -> Duration {
        let doubled = exponential_delay(timing.backoff_min, self.failures);
        let mut ceiling = doubled.min(timing.backoff_max);
        bug!(DialBackoffUnbounded => ceiling = doubled);
        self.failures = self.failures.saturating_add(1);
        bug!(RedialsTooRare => ceiling *= 8);

        // The jitter keeps members that were disconnected together from redialling in lockstep.
        ceiling / 2 + (ceiling / 2).mul_f64(self.random_fraction())
    }

    /// Like [`next_delay`](Self::next_delay), for a refused attempt.
    pub(crate) fn delay_after_refusal(&mut self, timing: &Timing) -> Duration {
        let usual = self.next_delay(timing);
        self.refusals.next_pause(usual)
    }

    /// Returns the next pseudorandom number in `[0, 1)`.
    fn random_fraction(&mut self) -> f64 {
        let bits =
            u32::try_from(holm_raft_core::split_mix(&mut self.random) >> 32).unwrap_or(u32::MAX);
        f64::from(bits) / (f64::from(u32::MAX) + 1.0)
    }
}

/// Returns `delay * 2^doublings`, saturating on overflow.
pub(crate) fn exponential_delay(delay: Duration, doublings: u32) -> Duration {
    delay.saturating_mul(1_u32.checked_shl(doublings).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_to_max_and_resets() {
        let timing = Timing::default();
        let mut backoff = RedialDelay::new(7);
        let ceilings = [20, 40, 80, 160, 320, 640, 1000, 1000];
        for ceiling in ceilings.map(Duration::from_millis) {
            let delay = backoff.next_delay(&timing);
            assert!(delay >= ceiling / 2 && delay <= ceiling, "{delay:?} of {ceiling:?}");
        }
        for _ in 0..100 {
            assert!(backoff.next_delay(&timing) <= timing.backoff_max);
        }
        backoff.reset();
        assert!(backoff.next_delay(&timing) <= timing.backoff_min);
    }

    #[test]
    fn backoff_is_deterministic_per_seed() {
        let delays = |seed| {
            let mut backoff = RedialDelay::new(seed);
            [(); 8].map(|()| backoff.next_delay(&Timing::default()))
        };
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
    }
}
