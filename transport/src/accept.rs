//! Accepting connections: `accept` takes them from the listener, identifies both ends, and gives
//! each connection to the link of its peer, or refuses it. The number of unfinished handshakes is
//! limited, in all and per address, and so is the rate of attempts per address.

use crate::connection::Connection;
use crate::direct_handshake::answer;
use crate::link::at;
use crate::network::{Listener, Stream};
use crate::routing::Bucket;
use crate::shared::Shared;
use crate::status::{Refusal, Refused};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::time::{Instant, timeout};

/// The most addresses whose attempts are counted.
const ADDRESSES_MAX: usize = 1024;

/// Accepts connections until the transport stops.
pub(crate) async fn accept(mut listener: Listener, shared: Arc<Shared>) {
    let mut pending = PendingHandshakes::default();
    let mut paused_until = None;
    loop {
        tokio::select! { biased;
            (address, handshake) = pending.next() => {
                let pass = |connection| shared.pass_connection(connection);
                let passed = handshake.and_then(|connection| connection.map_or(Ok(()), pass));
                if let Err(Refused { why, detail }) = passed {
                    shared.refuse(&address, why, &detail);
                }
            }
            () = at(paused_until), if paused_until.is_some() => paused_until = None,
            accepted = listener.accept(), if paused_until.is_none() => match accepted {
                Ok(stream) => pending.admit(stream, &shared),
                Err(error) => {
                    // Most likely out of file descriptors. Existing connections go on; wait until
                    // some close.
                    tracing::warn!("accepting a connection failed: {error}");
                    paused_until = Some(Instant::now() + shared.timing.backoff_max);
                }
            }
        }
    }
}

/// Accepted connections whose handshake is not finished, oldest first, each with its address.
#[derive(Default)]
struct PendingHandshakes {
    waiting: VecDeque<(String, Pin<Box<PendingHandshake>>)>,
    attempts: BTreeMap<String, Bucket>,
}

/// Resolves to a member's connection, or to `None` if a stranger asked a question.
type PendingHandshake = dyn Future<Output = HandshakeResult> + Send;
type HandshakeResult = Result<Option<Connection>, Refused>;

impl PendingHandshakes {
    /// Starts a handshake, unless its address connects too often. At a limit, the oldest one is
    /// dropped: the oldest of the same address if that address has too many, else the oldest of
    /// all.
    fn admit(&mut self, stream: Stream, shared: &Arc<Shared>) {
        let from = stream.from.clone();
        let limits = &shared.limits;
        if !self.may_try(&from, shared) {
            let detail = "it connects too often";
            return shared.refuse(&from, Refusal::Crowded, detail);
        }
        let of_address = |address: &String| *address == from;
        let same = self.waiting.iter().filter(|(address, _)| of_address(address)).count();
        let crowded = if same >= limits.handshakes_per_address_max {
            self.waiting.iter().position(|(address, _)| of_address(address))
        } else {
            (self.waiting.len() >= limits.handshakes_max).then_some(0)
        };
        if let Some((address, _)) = crowded.and_then(|at| self.waiting.remove(at)) {
            let detail = "there are too many unfinished handshakes";
            shared.refuse(&address, Refusal::Crowded, detail);
        }
        let handshake = Box::pin(identify(stream, Arc::clone(shared)));
        self.waiting.push_back((from, handshake));
    }

    fn may_try(&mut self, from: &str, shared: &Shared) -> bool {
        let now = shared.now();
        if self.attempts.len() >= ADDRESSES_MAX && !self.attempts.contains_key(from) {
            let rate = u64::from(shared.limits.handshakes_per_second.get());
            // A full bucket is as good as a new one.
            self.attempts.retain(|_, bucket| bucket.ready_at(rate, now) > now);
        }
        if self.attempts.len() >= ADDRESSES_MAX && !self.attempts.contains_key(from) {
            // This many addresses at once is an attack: refuse new ones.
            return false;
        }
        let rate = NonZeroU64::from(shared.limits.handshakes_per_second);
        let bucket = self.attempts.entry(from.to_owned());
        let bucket = bucket.or_insert_with(|| Bucket::new(rate, rate.get()));
        bucket.take(1, now)
    }

    /// The next handshake that finishes.
    async fn next(&mut self) -> (String, HandshakeResult) {
        poll_fn(|context| {
            for at in 0..self.waiting.len() {
                if let Poll::Ready(outcome) = self.waiting[at].1.as_mut().poll(context) {
                    let address =
                        self.waiting.remove(at).map(|(address, _)| address).unwrap_or_default();
                    return Poll::Ready((address, outcome));
                }
            }
            Poll::Pending
        })
        .await
    }
}

async fn identify(stream: Stream, shared: Arc<Shared>) -> HandshakeResult {
    let after = shared.timing.hello_timeout;
    let late = |_| {
        let detail = format!("it did not finish the handshake within {after:?}");
        Refused::new(Refusal::Silent, detail)
    };
    timeout(after, answer(&shared, stream)).await.map_err(late)?
}
