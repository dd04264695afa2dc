//! Retries and failover: [`Failover`] sends one request to a list of endpoints until one of them
//! gives a final response. The caller supplies the transport.
//!
//! - After a transient failure, the next endpoint is tried at once. The endpoint that failed is
//!   tried again after an exponential backoff, or after its `Retry-After`.
//! - A slow attempt is hedged: it keeps running while another attempt starts, and the first final
//!   response wins. A timeout could not distinguish a frozen member from a slow link.
//! - An attempt is not hedged while its member confirms that it works on the request.
//! - After a rejection, each other endpoint gets one turn, so one that is down delays no error.
//! - A request on the whole state is too expensive to hedge. Its attempt continues for as long as
//!   the member responds to liveness probes.
//!
//! All attempts of a write must carry the same idempotency key or sequence number.

use holm_raft_core::bug;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The longest timeout that a member accepts, in milliseconds.
pub const TIMEOUT_MS_MAX: u64 = 60_000;
/// The bounds of the margin by which the timeout sent to the server is shorter than the client's
/// own. The margin covers the handshakes and a round trip.
const TIMEOUT_MARGIN_MIN: Duration = Duration::from_millis(200);
const TIMEOUT_MARGIN_MAX: Duration = Duration::from_secs(3);
/// Within those bounds, the margin is the timeout divided by this number.
const TIMEOUT_MARGIN_DIVISOR: u32 = 5;
/// The longest timeout and the longest `Retry-After`.
pub const WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The delay before an endpoint is tried again. It doubles with each failure, up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A retry needs the timeout divided by this number, or [`BACKOFF_MAX`] if that is less.
const RETRY_TIME_DIVISOR: u32 = 10;
/// The maximum time before a slow attempt is hedged on another endpoint.
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(3);
/// The maximum silence before a member counts as frozen, a response body is abandoned, or an
/// attempt is hedged on the same endpoint.
const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The largest body of a request that is hedged on the same endpoint. Two large uploads would
/// compete for a slow link.
const HEDGED_BODY_BYTES_MAX: usize = 16 * 1024;
/// The rate of the thinnest link for which a large request gets enough time: 128 kbit/s.
const THIN_LINK_BYTES_PER_SECOND: usize = 16_000;
/// The maximum `timeout_ms` of a long poll. It bounds the time to fail over from a frozen member,
/// and is below the timeouts of common proxies (15 to 60 s).
const LONG_POLL_MAX: Duration = Duration::from_secs(10);
/// The maximum time for which a write is retried after an unknown outcome: half of the default
/// `idempotency_retention_s`. Once the cluster has forgotten the key, a retry would apply again.
const WRITE_RETRY_WINDOW: Duration = Duration::from_secs(300);

/// The kind of request, which determines how the timeout applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The timeout covers all attempts and the response body.
    Request,
    /// Like `Request`, but an unreachable endpoint is not tried again.
    Probe,
    /// The member may hold the request. The timeout starts when an attempt fails or is overdue.
    LongPoll,
    /// The member works on its whole state, as for a backup, and changes no data. Only one attempt
    /// runs at a time. The response body may take any time while it progresses.
    WholeState,
}

/// The properties of a request that determine its retries.
#[derive(Clone, Copy, Debug)]
pub struct Profile {
    /// The kind of request.
    pub mode: Mode,
    /// Whether the request can have an effect.
    pub is_write: bool,
    /// Whether two attempts have no more effect than one.
    pub is_repeatable: bool,
    /// The size of the request's body.
    pub body_bytes: usize,
}

/// The instructions for one attempt.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// The index of the endpoint.
    pub endpoint: usize,
    /// The number of earlier attempts at that endpoint.
    pub repetition: usize,
    /// The time within which the member must respond, or `None` for the member's own timeout.
    pub member_timeout: Option<Duration>,
    /// The time after which the attempt must fail.
    pub timeout: Duration,
    /// If set, the attempt must also fail once liveness probes get no response for this long.
    pub silence_max: Option<Duration>,
}

/// A failed attempt, after which another attempt may succeed.
#[derive(Debug)]
pub struct Failure<E> {
    /// What to report if this failure remains the most informative.
    pub error: E,
    /// How informative the failure is.
    pub rank: Rank,
    /// Whether to try the same endpoint again.
    pub retries: Retries,
    /// The time for which the endpoint wants no retry.
    pub retry_after: Option<Duration>,
    /// Whether the endpoint has responded.
    pub is_response: bool,
}

impl<E> Failure<E> {
    /// Describes an attempt that got no response.
    pub const fn new(error: E, rank: Rank, retries: Retries) -> Self {
        Self { error, rank, retries, retry_after: None, is_response: false }
    }
}

/// The kinds of failure, from the least to the most informative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// The endpoint never serves such requests, like the witness. That says nothing about others.
    Unsuitable,
    /// The endpoint's cluster has the name of the client's, but does not continue its history.
    OtherHistory,
    /// The endpoint's cluster has another name than the client's.
    OtherCluster,
    /// The endpoint is unreachable or silent.
    NoResponse,
    /// The TLS handshake failed.
    TlsFailure,
    /// A proxy can't serve the request now.
    ProxyResponse,
    /// The endpoint does not accept the request or its credentials.
    Rejection,
    /// A member can't serve the request now.
    MemberResponse,
    /// The response has the error of the application's database.
    SaveFailed,
    /// A write may have reached a member.
    UnknownOutcome,
    /// A member reports that a write may take effect.
    UnknownOutcomeFromMember,
}

/// How long an endpoint is tried again after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retries {
    /// The cause is temporary.
    UntilTimeout,
    /// The cause is permanent, but a load balancer may choose another member.
    Few,
    /// The cause is permanent.
    Never,
}

/// The attempts to get a final response to one request. `E` describes a failed attempt.
pub struct Failover<E> {
    profile: Profile,
    timeout: Duration,
    deadline: Instant,
    /// The part of the timeout within which an endpoint that has failed is tried again.
    retry_window: Option<Duration>,
    targets: Vec<Target>,
    /// The index of the target whose turn is next.
    next: usize,
    /// The index of the target that gave the most recently returned result.
    current: usize,
    has_started: bool,
    /// Whether a write may have taken effect in an attempt that failed or was abandoned.
    is_outcome_unknown: bool,
    /// The most informative failure so far.
    failure: Option<FailedAttempt<E>>,
}

/// The backoff of an endpoint.
struct Target {
    /// The earliest time of the next attempt, or `None` if the endpoint is not tried again.
    ready_at: Option<Instant>,
    backoff: Duration,
    attempts: usize,
}

impl Target {
    fn has_failed(&self) -> bool {
        self.backoff > BACKOFF_MIN
    }
}

struct FailedAttempt<E> {
    target: usize,
    failure: Failure<E>,
}

/// An attempt in flight.
struct InFlight<F> {
    /// The index of the attempt's target.
    target: usize,
    response: Pin<Box<F>>,
}

impl<E> Failover<E> {
    /// Prepares the attempts to send a request. The `timeout` starts now.
    pub fn new(endpoint_count: usize, profile: Profile, timeout: Duration) -> Self {
        let now = Instant::now();
        // Callers may pass `Duration::MAX`, which would overflow an `Instant`.
        let timeout = timeout.min(WAIT_MAX);

        // A member may hold a long poll before it responds, which does not count as a delay.
        let hold_time = if profile.mode == Mode::LongPoll {
            timeout.min(LONG_POLL_MAX)
        } else {
            Duration::ZERO
        };

        let target = |_| Target { ready_at: Some(now), backoff: BACKOFF_MIN, attempts: 0 };
        Self {
            profile,
            timeout,
            deadline: now + hold_time + timeout,
            retry_window: None,
            targets: (0..endpoint_count).map(target).collect(),
            next: 0,
            current: 0,
            has_started: false,
            is_outcome_unknown: false,
            failure: None,
        }
    }

    /// Starts with the endpoint at `index` instead of the first one.
    pub const fn start_at(&mut self, index: usize) {
        self.next = index;
    }

    /// Declares that the request is idempotent, although it has no idempotency key.
    pub const fn allow_repeats(&mut self) {
        self.profile.is_repeatable = true;
    }

    /// Tries an endpoint again only if it fails within the first `window` of the timeout, so that a
    /// timeout that allows for long work does not delay an error. Each endpoint still gets a turn.
    pub const fn retry_for(&mut self, window: Duration) {
        self.retry_window = Some(window);
    }

    /// Starts the timeout again.
    pub fn restart_timeout(&mut self) {
        self.deadline = Instant::now() + self.timeout;
    }

    /// Delays the end of the timeout. After a failure, at most one whole timeout remains.
    pub fn extend_timeout(&mut self, extra: Duration) {
        self.deadline += extra.min(WAIT_MAX);
    }

    /// Returns the time at which the timeout expires.
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the index of the endpoint that gave the result.
    pub const fn endpoint_index(&self) -> usize {
        self.current
    }

    /// Returns whether a write may have taken effect in an attempt that got no final response.
    pub const fn is_outcome_unknown(&self) -> bool {
        self.is_outcome_unknown
    }

    /// Returns the most informative failure so far.
    pub fn best_failure(&self) -> Option<&Failure<E>> {
        self.failure.as_ref().map(|attempt| &attempt.failure)
    }

    /// Returns whether every endpoint has failed, and none is worth another attempt.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.targets.iter().all(|target| target.ready_at.is_none())
    }

    /// Returns whether an endpoint has rejected the request, and no other is known to accept it.
    fn is_rejected(&self) -> bool {
        self.best_failure().is_some_and(|failure| failure.rank == Rank::Rejection)
    }

    /// Makes attempts with `send` until one gets a final response. Returns `None` if the time runs
    /// out, or no endpoint is worth another attempt.
    pub async fn run<T, F>(&mut self, send: impl Fn(Attempt) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, Failure<E>>>,
    {
        self.run_with_confirmations(send, || None).await
    }

    /// Like [`run`](Self::run). `confirmed_at` returns the latest time at which a member has
    /// confirmed its work on an attempt in flight, which starts the hedge delay again.
    pub(super) async fn run_with_confirmations<T, F>(
        &mut self,
        send: impl Fn(Attempt) -> F,
        confirmed_at: impl Fn() -> Option<Instant>,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, Failure<E>>>,
    {
        let mut in_flight: Vec<InFlight<F>> = Vec::new();
        // The time from which another attempt may start although the latest one is still running.
        let mut hedge_at = None;
        // The time from which all attempts in flight count as slow.
        let mut overdue_at = self.deadline;
        loop {
            if let Some(confirmed_at) = confirmed_at() {
                overdue_at = overdue_at.max(confirmed_at + self.hedge_delay());
                hedge_at = Some(overdue_at);
            }

            let next = self.next_attempt(&in_flight, hedge_at);
            match next {
                Some((target, start)) if start <= Instant::now() => {
                    let delay = self.hedge_delay();
                    let response = Box::pin(send(self.start_attempt(target)));
                    in_flight.push(InFlight { target, response });
                    overdue_at = start + delay;
                    hedge_at = Some(overdue_at);
                    continue;
                }
                None if in_flight.is_empty() => {
                    self.current = self.failure.as_ref().map_or(0, |attempt| attempt.target);
                    return None;
                }
                _ => {}
            }

            // A silent endpoint must not delay a rejection. A write still waits, because abandoning
            // it would make its outcome unknown.
            let may_abandon = next.is_none() && self.is_rejected() && !self.profile.is_write;

            // Wait until an attempt completes, or the next one is due.
            let next_start = next.map_or(self.deadline, |(_, start)| start);
            let (target, result) = tokio::select! {
                biased;
                completed = first_completed(&mut in_flight) => completed,
                () = sleep_until(next_start), if next.is_some() => continue,
                () = sleep_until(overdue_at), if may_abandon => {
                    if confirmed_at().is_none_or(|at| at + self.hedge_delay() <= overdue_at) {
                        in_flight.clear();
                    }
                    continue;
                }
            };

            match result {
                Ok(response) => {
                    self.current = target;
                    // The attempts that are abandoned here may still take effect.
                    bug!(AbandonedAttemptIgnored => in_flight.clear());
                    self.is_outcome_unknown |= self.profile.is_write && !in_flight.is_empty();
                    return Some(response);
                }
                Err(failure) => self.record_failure(target, failure),
            }

            // After a failure, the next attempt need not wait for the hedge delay.
            hedge_at = None;
        }
    }

    /// Returns the target and the start time of the next attempt, unless that attempt would start
    /// too late to succeed. The target is an index into the endpoints. `hedge_at` is the earliest
    /// time at which an attempt may start alongside those `in_flight`.
    fn next_attempt<F>(
        &self,
        in_flight: &[InFlight<F>],
        hedge_at: Option<Instant>,
    ) -> Option<(usize, Instant)> {
        if self.profile.mode == Mode::WholeState && !in_flight.is_empty() {
            return None;
        }

        let now = Instant::now();
        let count = self.targets.len();

        // A single endpoint may be a load balancer, which gives a second attempt to another member.
        // That is done only if the request is safe to repeat, and too small to congest the link.
        let may_duplicate = count == 1
            && self.profile.body_bytes <= HEDGED_BODY_BYTES_MAX
            && self.profile.is_repeatable;
        let attempts_max = if may_duplicate { 2 } else { 1 };
        let attempts_at =
            |index| in_flight.iter().filter(|attempt| attempt.target == index).count();

        // The target that is ready first wins, and ties go in round-robin order.
        let earliest = hedge_at.map_or(now, |hedge_at| hedge_at.max(now));
        let time_needed = (self.timeout / RETRY_TIME_DIVISOR).min(BACKOFF_MAX);
        (0..count)
            .map(|offset| (self.next + offset) % count)
            .filter(|index| attempts_at(*index) < attempts_max)
            .filter(|index| !(self.is_rejected() && self.targets[*index].has_failed()))
            .filter_map(|index| Some((index, self.targets[index].ready_at?.max(earliest))))
            .min_by_key(|(_, start)| *start)
            .filter(|(_, start)| !self.has_started || *start + time_needed < self.deadline)
    }

    /// Records that an attempt starts, and returns its timeouts.
    fn start_attempt(&mut self, target: usize) -> Attempt {
        self.next = target + 1;
        self.has_started = true;
        let repetition = self.targets[target].attempts;
        self.targets[target].attempts += 1;

        // The member is told to respond within `member_timeout`. The client waits somewhat longer,
        // and then takes the member for frozen, unless it works on its whole state.
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        let member_timeout = match self.profile.mode {
            Mode::LongPoll => Some(server_timeout(remaining).min(self.timeout).min(LONG_POLL_MAX)),
            // A member without a quorum must fail in time for the next one. A timeout that allows
            // for long work is no guide to that, so the member then uses its own.
            Mode::WholeState
                if self.time_per_endpoint() > Duration::from_millis(TIMEOUT_MS_MAX) =>
            {
                None
            }
            Mode::WholeState => Some(server_timeout(remaining.min(self.time_per_endpoint()))),
            _ => Some(server_timeout(remaining)),
        };
        let timeout = match member_timeout {
            Some(limit) if self.profile.mode != Mode::WholeState => {
                remaining.min(limit + STALL_TIMEOUT_MAX)
            }
            _ => remaining,
        };

        let silence_max = self.time_per_endpoint().min(STALL_TIMEOUT_MAX);
        let silence_max = (self.profile.mode == Mode::WholeState).then_some(silence_max);
        Attempt { endpoint: target, repetition, member_timeout, timeout, silence_max }
    }

    /// Returns the time after which the attempt that starts now is hedged: another attempt starts
    /// alongside it.
    pub fn hedge_delay(&self) -> Duration {
        match self.profile.mode {
            // Silence is normal for as long as the member may hold the request.
            Mode::LongPoll if !self.has_started => self.timeout.min(LONG_POLL_MAX),
            _ if self.targets.len() == 1 => self.stall_timeout(),
            // A hedged write is replicated twice, so a large one first gets time for a thin link.
            _ => {
                let transmission = transmission_time(self.profile.body_bytes).min(self.timeout / 2);
                self.time_per_endpoint().min(HEDGE_DELAY_MAX).max(transmission)
            }
        }
    }

    /// Divides the timeout among the endpoints, so that each gets its turn.
    fn time_per_endpoint(&self) -> Duration {
        self.timeout / u32::try_from(self.targets.len()).unwrap_or(u32::MAX)
    }

    /// Returns the silence after which a connection counts as stalled. It leaves at least half of
    /// the timeout for another attempt.
    pub fn stall_timeout(&self) -> Duration {
        (self.timeout / 2).min(STALL_TIMEOUT_MAX)
    }

    /// Schedules the target's next attempt, and keeps the failure if it is the most informative.
    pub fn record_failure(&mut self, index: usize, failure: Failure<E>) {
        let now = Instant::now();
        let target = &mut self.targets[index];
        let rank = failure.rank;
        let is_permanent = match failure.retries {
            Retries::UntilTimeout => false,
            Retries::Few => target.backoff == BACKOFF_MAX,
            Retries::Never => true,
        };

        let ready_at = now + failure.retry_after.unwrap_or_default().max(target.backoff);
        let time_left = self.deadline.saturating_duration_since(ready_at);
        let is_too_late = self.retry_window.is_some_and(|window| time_left + window < self.timeout);

        let is_excluded = is_permanent || is_too_late;
        target.ready_at = target.ready_at.map(|at| at.max(ready_at)).filter(|_| !is_excluded);
        target.backoff = (target.backoff * 2).min(BACKOFF_MAX);

        // The timeout of a long poll starts with its first failure.
        self.deadline = self.deadline.min(now + self.timeout);

        // Retries must end before the cluster forgets the write's idempotency key or session.
        if rank >= Rank::UnknownOutcome {
            self.is_outcome_unknown = true;
            self.deadline = self.deadline.min(now + WRITE_RETRY_WINDOW);
        }

        // Among errors the first is kept, because the last may only say that the time ran out.
        let replaces =
            |kept: &Failure<E>| rank > kept.rank || rank == kept.rank && failure.is_response;
        if self.best_failure().is_none_or(replaces) {
            self.failure = Some(FailedAttempt { target: index, failure });
        }
    }
}

/// Returns the whole seconds that a body needs on a thin link.
pub const fn transmission_time(body_bytes: usize) -> Duration {
    Duration::from_secs((body_bytes / THIN_LINK_BYTES_PER_SECOND) as u64)
}

/// Returns the timeout to send to the server. It is shorter than the client's `timeout`, so that
/// the server's timeout response still arrives in time. The server gets at least half of a short
/// timeout.
pub fn server_timeout(timeout: Duration) -> Duration {
    let margin = (timeout / TIMEOUT_MARGIN_DIVISOR)
        .clamp(TIMEOUT_MARGIN_MIN, TIMEOUT_MARGIN_MAX)
        .min(timeout / 2);
    (timeout - margin).min(Duration::from_millis(TIMEOUT_MS_MAX))
}

/// Waits for the first attempt to complete, and removes that attempt.
async fn first_completed<F: Future>(in_flight: &mut Vec<InFlight<F>>) -> (usize, F::Output) {
    poll_fn(|cx| {
        for position in 0..in_flight.len() {
            if let Poll::Ready(result) = in_flight[position].response.as_mut().poll(cx) {
                return Poll::Ready((in_flight.remove(position).target, result));
            }
        }
        Poll::Pending
    })
    .await
}
