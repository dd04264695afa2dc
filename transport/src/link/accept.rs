//! The accept loop. [`accept_loop`] accepts connections from the listener, runs the handshake on
//! each, and passes each authenticated connection to the link task of its peer.
//!
//! To resist connection floods, the loop limits the number of pending handshakes, in total and per
//! remote address, and the rate of connection attempts per remote address.

use crate::link::connection::Connection;
use crate::link::handshake::accept_handshake;
use crate::link::sleep_until_optional;
use crate::network::{Listener, Stream};
use crate::relay::quota::TokenBucket;
use crate::shared::Shared;
use crate::status::{HandshakeError, RefusalReason};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::time::{Instant, timeout};

/// The maximum number of remote addresses for which connection attempts are rate-limited at once.
const ADDRESSES_MAX: usize = 1024;

/// Accepts connections until the transport stops.
pub(crate) async fn accept_loop(mut listener: Listener, shared: Arc<Shared>) {
    let mut pending = PendingHandshakes::default();
    let mut paused_until = None;
    let mut failures = 0_u64;
    let mut has_warned = false;

    loop {
        shared.has_inbound_handshake.store(!pending.handshakes.is_empty(), Ordering::Release);

        tokio::select! { biased;
            (address, result) = pending.next() => finish_handshake(&shared, &address, result),
            () = sleep_until_optional(paused_until), if paused_until.is_some() => {
                paused_until = None;
            }
            accepted = listener.accept(), if paused_until.is_none() => match accepted {
                Ok(stream) => {
                    if std::mem::take(&mut has_warned) {
                        tracing::info!("accepting connections from members again");
                    }
                    pending.admit(stream, &shared);
                }
                Err(error) => {
                    // The process has most likely run out of file descriptors. Existing connections
                    // keep working, so pause accepting until some of them have closed.
                    failures += 1;
                    // Successes and failures may alternate, so the warnings must also thin out.
                    if !has_warned && failures.is_power_of_two() {
                        has_warned = true;
                        tracing::warn!(
                            "can't accept connections from members: {error}; check the limit of \
                             open files"
                        );
                    }

                    paused_until = Some(Instant::now() + shared.timing.backoff_max);
                }
            }
        }
    }
}

/// Passes the connection of a successful handshake with `address` to its peer's link task. Counts
/// a refusal if the handshake has failed, or if no task takes the connection.
fn finish_handshake(shared: &Shared, address: &str, result: HandshakeResult) {
    let result = match result {
        Ok(Some(connection)) => shared.pass_connection(connection),
        // The connection carried a non-member's request, which has been served.
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    };

    if let Err(HandshakeError { reason, detail }) = result {
        shared.record_refusal(address, reason, &detail);
    }
}

/// The accepted connections whose handshake is in progress, oldest first.
#[derive(Default)]
struct PendingHandshakes {
    handshakes: VecDeque<PendingHandshake>,
    rate_limiters: BTreeMap<String, TokenBucket>,
}

/// A handshake in progress with the remote `address`.
struct PendingHandshake {
    address: String,
    future: Pin<Box<dyn Future<Output = HandshakeResult> + Send>>,
}

/// The connection of a member, or `None` if the connection carried a non-member request, which has
/// then been served.
type HandshakeResult = Result<Option<Connection>, HandshakeError>;

impl PendingHandshakes {
    /// Starts the handshake on `stream`, unless the remote address has exceeded its connection
    /// rate.
    ///
    /// If the remote address has too many pending handshakes, its oldest handshake is evicted.
    /// Otherwise, if the total limit is reached, the oldest handshake of all is evicted.
    fn admit(&mut self, stream: Stream, shared: &Arc<Shared>) {
        let remote = stream.from.clone();
        let limits = &shared.limits;

        if !self.check_rate_limit(&remote, shared) {
            let detail = "the address exceeded its connection rate limit";
            return shared.record_refusal(&remote, RefusalReason::Crowded, detail);
        }

        let is_same_address = |pending: &PendingHandshake| pending.address == remote;
        let address_count =
            self.handshakes.iter().filter(|pending| is_same_address(pending)).count();
        let evict_index = if address_count >= limits.handshakes_per_address_max {
            self.handshakes.iter().position(is_same_address)
        } else if self.handshakes.len() >= limits.handshakes_max {
            Some(0)
        } else {
            None
        };
        if let Some(evicted) = evict_index.and_then(|index| self.handshakes.remove(index)) {
            let detail = "too many pending handshakes";
            shared.record_refusal(&evicted.address, RefusalReason::Crowded, detail);
        }

        let future = Box::pin(handshake_with_timeout(stream, Arc::clone(shared)));
        self.handshakes.push_back(PendingHandshake { address: remote, future });
    }

    /// Counts a connection attempt from the address `remote`. Returns whether the attempt is within
    /// the rate limit of that address.
    fn check_rate_limit(&mut self, remote: &str, shared: &Shared) -> bool {
        let now = shared.now();
        if self.rate_limiters.len() >= ADDRESSES_MAX && !self.rate_limiters.contains_key(remote) {
            let rate = u64::from(shared.limits.handshakes_per_second.get());
            // Drop the token buckets that are full: a full bucket is equivalent to a new one.
            self.rate_limiters.retain(|_, bucket| bucket.ready_at(rate, now) > now);
        }

        if self.rate_limiters.len() >= ADDRESSES_MAX && !self.rate_limiters.contains_key(remote) {
            // Attempts from this many addresses at once indicate an attack. Refuse new addresses.
            return false;
        }

        // Each attempt costs one token, and the burst size equals the rate per second.
        let rate = NonZeroU64::from(shared.limits.handshakes_per_second);
        let bucket = self.rate_limiters.entry(remote.to_owned());
        let bucket = bucket.or_insert_with(|| TokenBucket::new(rate, rate.get()));
        bucket.try_consume(1, now)
    }

    /// Waits for any pending handshake to finish, and returns its remote address and result.
    async fn next(&mut self) -> (String, HandshakeResult) {
        poll_fn(|context| {
            for index in 0..self.handshakes.len() {
                if let Poll::Ready(outcome) = self.handshakes[index].future.as_mut().poll(context) {
                    let finished = self.handshakes.remove(index);
                    let address = finished.map(|finished| finished.address).unwrap_or_default();
                    return Poll::Ready((address, outcome));
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Runs the accepting side of the handshake, and fails it after a timeout. The link's latency is
/// still unknown, so the timeout is the longest that a dialler may use.
async fn handshake_with_timeout(stream: Stream, shared: Arc<Shared>) -> HandshakeResult {
    let limit = shared.timeout_max(shared.timing.hello_timeout);
    let on_timeout = |_| {
        let detail = format!("the peer did not finish the handshake within {limit:?}");
        HandshakeError::new(RefusalReason::Silent, detail)
    };
    timeout(limit, accept_handshake(&shared, stream)).await.map_err(on_timeout)?
}
