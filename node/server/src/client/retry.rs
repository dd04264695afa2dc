//! Retries and failover: [`Retry`] sends one request to a list of endpoints until one of them gives
//! a final response.
//!
//! - After a transient failure, the next endpoint is tried at once. The endpoint that failed is
//!   tried again after an exponential backoff, or after its `Retry-After`.
//! - A slow attempt is hedged: it keeps running while another attempt starts, and the first final
//!   response wins. A timeout could not distinguish a frozen member from a slow link.
//! - A request on the whole state is too expensive to hedge. Its attempt continues for as long as
//!   the member responds to liveness probes.
//!
//! All attempts carry the same idempotency key, so a write takes effect at most once.

use super::{
    BodyError, Client, ClientError, ClientRequest, ClientResponse, Endpoint, Head, Sent,
    append_limited, server_timeout, tls_hint,
};
use crate::http::TIMEOUT_MS_MAX;
use crate::web::response::{SAVE_FAILED_ERROR, WITNESS_ERROR};
use axum::http::StatusCode;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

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
/// The number of times that an interrupted download gets a new timeout.
const DOWNLOAD_RESTARTS_MAX: u32 = 3;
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

/// The attempts to get a final response to one request.
pub struct Retry<'a> {
    client: &'a Client,
    /// The request that every attempt sends.
    pub request: &'a ClientRequest,
    mode: Mode,
    timeout: Duration,
    deadline: Instant,
    /// The part of the timeout within which an endpoint that has failed is tried again.
    retry_window: Option<Duration>,
    targets: Vec<Target<'a>>,
    /// The index of the target whose turn is next.
    next: usize,
    /// The index of the target that gave the most recently returned result.
    current: usize,
    has_started: bool,
    restarts: u32,
    /// Whether a write may have taken effect in an attempt that failed or was abandoned.
    is_outcome_unknown: bool,
    /// The most informative failure so far.
    failure: Option<FailedAttempt>,
}

/// An endpoint and its backoff.
struct Target<'a> {
    endpoint: &'a Endpoint,
    /// The earliest time of the next attempt, or `None` if the endpoint is not tried again.
    ready_at: Option<Instant>,
    backoff: Duration,
}

struct FailedAttempt {
    target: usize,
    result: Result<ClientResponse, ClientError>,
    retry_after: Option<Duration>,
    rank: Rank,
}

/// The kinds of failure, from the least to the most informative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The endpoint is the witness, which says nothing about the data members.
    Witness,
    NoResponse,
    TlsFailure,
    ProxyResponse,
    MemberResponse,
    /// The response has the error of the application's database.
    SaveFailed,
    UnknownOutcome,
    UnknownOutcomeFromMember,
}

/// An attempt in flight.
struct Attempt<'a> {
    /// The index of the attempt's target.
    target: usize,
    response_head: Pin<Box<dyn Future<Output = Result<Head, ClientError>> + Send + 'a>>,
}

impl ClientRequest {
    /// Returns the whole seconds that the body needs on a thin link.
    #[doc(hidden)]
    pub fn transmission_time(&self) -> Duration {
        Duration::from_secs((self.body.len() / THIN_LINK_BYTES_PER_SECOND) as u64)
    }
}

impl<'a> Retry<'a> {
    /// Prepares the attempts to send `request` to `endpoints`. The `timeout` starts now.
    pub fn new(
        client: &'a Client,
        endpoints: &'a [Endpoint],
        request: &'a ClientRequest,
        mode: Mode,
        timeout: Duration,
    ) -> Self {
        let now = Instant::now();
        // Callers may pass `Duration::MAX`, which would overflow an `Instant`.
        let timeout = timeout.min(super::WAIT_MAX);

        // A member may hold a long poll before it responds, which does not count as a delay.
        let hold_time =
            if mode == Mode::LongPoll { timeout.min(LONG_POLL_MAX) } else { Duration::ZERO };

        let target = |endpoint| Target { endpoint, ready_at: Some(now), backoff: BACKOFF_MIN };
        Self {
            client,
            request,
            mode,
            timeout,
            deadline: now + hold_time + timeout,
            retry_window: None,
            targets: endpoints.iter().map(target).collect(),
            next: 0,
            current: 0,
            has_started: false,
            restarts: 0,
            is_outcome_unknown: false,
            failure: None,
        }
    }

    /// Starts with the endpoint at `index` instead of the first one.
    pub fn starting_at(self, index: usize) -> Self {
        Self { next: index, ..self }
    }

    /// Tries an endpoint again only if it fails within the first `window` of the timeout, so that a
    /// timeout that allows for long work does not delay an error. Each endpoint still gets a turn.
    pub fn retrying_for(self, window: Duration) -> Self {
        Self { retry_window: Some(window), ..self }
    }

    /// Returns the index of the endpoint that gave the result.
    pub const fn endpoint_index(&self) -> usize {
        self.current
    }

    /// Returns whether a write may have taken effect in an attempt that got no final response.
    pub const fn is_outcome_unknown(&self) -> bool {
        self.is_outcome_unknown
    }

    /// Returns the `Retry-After` of the most informative failure.
    pub fn retry_after(&self) -> Option<Duration> {
        self.failure.as_ref()?.retry_after
    }

    /// Returns the final response with its body, or the most informative failure if the timeout
    /// expires first.
    pub async fn send(&mut self) -> Result<ClientResponse, ClientError> {
        loop {
            let mut body = Vec::new();
            let result = self.fetch(|chunk| append_limited(&mut body, chunk)).await;
            if let Some(result) = result {
                return result.map(|response| response.with_streamed_body(body));
            }
        }
    }

    /// Like [`send`](Self::send), but streams the body of a 200 response to `on_chunk`, whose
    /// errors are final. Returns `None` if the body was interrupted: the caller then discards the
    /// chunks and calls this method again.
    pub async fn fetch(
        &mut self,
        on_chunk: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Option<Result<ClientResponse, ClientError>> {
        let Some(head) = self.final_head().await else { return Some(self.best_failure()) };
        let endpoint = self.targets[self.current].endpoint;

        let body = head.stream_body(self.stall_timeout(), on_chunk);
        let result = match self.mode {
            Mode::WholeState => body.await,
            _ => (timeout_at(self.deadline, body).await)
                .unwrap_or_else(|_| Err(BodyError::stalled(self.timeout))),
        };

        match result {
            Ok(response) => Some(Ok(response)),
            Err(error @ BodyError::Rejected(_)) => Some(Err(error.at(endpoint))),
            Err(error @ BodyError::Interrupted(_)) => {
                // A long download may have outlasted the deadline, so its restart needs a new one.
                if self.mode == Mode::WholeState && self.restarts < DOWNLOAD_RESTARTS_MAX {
                    self.restarts += 1;
                    self.deadline = Instant::now() + self.timeout;
                }
                self.record_failure(self.current, Err(error.at(endpoint)));
                None
            }
        }
    }

    /// Makes attempts until one gets a final response head: a status that is not worth a retry.
    /// Returns `None` if the time runs out.
    async fn final_head(&mut self) -> Option<Head> {
        let mut in_flight = Vec::new();
        // The time from which another attempt may start although the latest one is still running.
        let mut hedge_at = None;
        loop {
            let next = self.next_attempt(&in_flight, hedge_at);
            match next {
                Some((target, start)) if start <= Instant::now() => {
                    let delay = self.hedge_delay();
                    if let Some(attempt) = self.start_attempt(target) {
                        in_flight.push(attempt);
                        hedge_at = Some(start + delay);
                    }
                    continue;
                }
                None if in_flight.is_empty() => return None,
                _ => {}
            }

            // Wait until an attempt completes, or the next one is due.
            let next_start = next.map_or(self.deadline, |(_, start)| start);
            let (target, result) = tokio::select! {
                biased;
                completed = first_completed(&mut in_flight) => completed,
                () = sleep_until(next_start), if next.is_some() => continue,
            };

            match result {
                Ok(head) if !head.response.is_transient() => {
                    self.current = target;
                    // The attempts that are abandoned here may still take effect.
                    self.is_outcome_unknown |= self.request.is_write() && !in_flight.is_empty();
                    return Some(head);
                }
                failure => self.record_failure(target, failure),
            }

            // After a failure, the next attempt need not wait for the hedge delay.
            hedge_at = None;
        }
    }

    /// Returns the target and the start time of the next attempt, unless that attempt would start
    /// too late to succeed. The target is an index into the endpoints. `hedge_at` is the earliest
    /// time at which an attempt may start alongside those `in_flight`.
    fn next_attempt(
        &self,
        in_flight: &[Attempt<'a>],
        hedge_at: Option<Instant>,
    ) -> Option<(usize, Instant)> {
        if self.mode == Mode::WholeState && !in_flight.is_empty() {
            return None;
        }

        let now = Instant::now();
        let count = self.targets.len();

        // A single endpoint may be a load balancer, which gives a second attempt to another member.
        // That is done only if the request is safe to repeat, and too small to congest the link.
        let may_duplicate = count == 1
            && self.request.body.len() <= HEDGED_BODY_BYTES_MAX
            && (self.request.key.is_some() || !self.request.is_write());
        let attempts_max = if may_duplicate { 2 } else { 1 };
        let attempts_at =
            |index| in_flight.iter().filter(|attempt| attempt.target == index).count();

        // The target that is ready first wins, and ties go in round-robin order.
        let earliest = hedge_at.map_or(now, |hedge_at| hedge_at.max(now));
        let time_needed = (self.timeout / RETRY_TIME_DIVISOR).min(BACKOFF_MAX);
        (0..count)
            .map(|offset| (self.next + offset) % count)
            .filter(|index| attempts_at(*index) < attempts_max)
            .filter_map(|index| Some((index, self.targets[index].ready_at?.max(earliest))))
            .min_by_key(|(_, start)| *start)
            .filter(|(_, start)| !self.has_started || *start + time_needed < self.deadline)
    }

    /// Starts an attempt. Returns `None` and excludes the target if the request can't be built.
    fn start_attempt(&mut self, target: usize) -> Option<Attempt<'a>> {
        self.next = target + 1;
        self.has_started = true;

        // The member is told to respond within `member_timeout`. The client waits somewhat longer,
        // and then takes the member for frozen, unless it works on its whole state.
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        let member_timeout = match self.mode {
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
            Some(limit) if self.mode != Mode::WholeState => {
                remaining.min(limit + STALL_TIMEOUT_MAX)
            }
            _ => remaining,
        };

        let endpoint = self.targets[target].endpoint;
        match self.client.build_request(endpoint, self.request, member_timeout) {
            Ok(request) if self.mode == Mode::WholeState => {
                let silence_max = self.time_per_endpoint().min(STALL_TIMEOUT_MAX);
                let head = self.client.send_head(endpoint, request, timeout);
                let response_head = Box::pin(self.client.while_alive(endpoint, silence_max, head));
                Some(Attempt { target, response_head })
            }
            Ok(request) => {
                let response_head = Box::pin(self.client.send_head(endpoint, request, timeout));
                Some(Attempt { target, response_head })
            }
            Err(error) => {
                self.record_failure(target, Err(error));
                self.targets[target].ready_at = None;
                None
            }
        }
    }

    /// Returns the time after which the attempt that starts now is hedged: another attempt starts
    /// alongside it.
    pub(super) fn hedge_delay(&self) -> Duration {
        match self.mode {
            // Silence is normal for as long as the member may hold the request.
            Mode::LongPoll if !self.has_started => self.timeout.min(LONG_POLL_MAX),
            _ if self.targets.len() == 1 => self.stall_timeout(),
            // A hedged write is replicated twice, so a large one first gets time for a thin link.
            _ => {
                let transmission = self.request.transmission_time().min(self.timeout / 2);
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
    fn stall_timeout(&self) -> Duration {
        (self.timeout / 2).min(STALL_TIMEOUT_MAX)
    }

    /// Schedules the target's next attempt, and keeps the failure if it is the most informative.
    fn record_failure(&mut self, index: usize, result: Result<Head, ClientError>) {
        let now = Instant::now();
        let target = &mut self.targets[index];
        let retry_after = result.as_ref().ok().and_then(|head| head.retry_after);
        let result = result.map(|head| head.response);
        let rank = rank(self.request, self.mode, &result);

        // A TLS failure gets a few retries, because a load balancer may choose another member.
        let is_misconfigured = target.backoff == BACKOFF_MAX
            && result.as_ref().is_err_and(|error| tls_hint(&error.problem).is_some());
        let is_unreachable = result.as_ref().is_err_and(|error| error.sent == Sent::No);

        // The witness holds no data, so it would refuse every retry too. A failed `save` is
        // expensive to repeat, and its cause usually needs an operator.
        let is_permanent = is_misconfigured || matches!(rank, Rank::Witness | Rank::SaveFailed);

        let ready_at = now + retry_after.unwrap_or_default().max(target.backoff);
        let time_left = self.deadline.saturating_duration_since(ready_at);
        let is_too_late = self.retry_window.is_some_and(|window| time_left + window < self.timeout);

        let is_excluded = is_permanent || is_too_late || self.mode == Mode::Probe && is_unreachable;
        target.ready_at = target.ready_at.map(|at| at.max(ready_at)).filter(|_| !is_excluded);
        target.backoff = (target.backoff * 2).min(BACKOFF_MAX);

        // The timeout of a long poll starts with its first failure.
        self.deadline = self.deadline.min(now + self.timeout);

        // Retries must end before the cluster forgets the write's idempotency key.
        if rank >= Rank::UnknownOutcome {
            self.is_outcome_unknown = true;
            self.deadline = self.deadline.min(now + WRITE_RETRY_WINDOW);
        }

        // Among errors the first is kept, because the last may only say that the time ran out.
        let replaces =
            |kept: &FailedAttempt| rank > kept.rank || rank == kept.rank && result.is_ok();
        if self.failure.as_ref().is_none_or(replaces) {
            self.failure = Some(FailedAttempt { target: index, result, retry_after, rank });
        }
    }

    /// Returns the most informative failure.
    fn best_failure(&mut self) -> Result<ClientResponse, ClientError> {
        let Some(failure) = &self.failure else {
            let problem = "no endpoint was specified".into();
            return Err(ClientError { endpoint: Endpoint::none(), problem, sent: Sent::No });
        };
        self.current = failure.target;
        failure.result.clone()
    }
}

/// Ranks the transient failure of an attempt by how much it tells the user. If all attempts fail,
/// the failure with the highest rank is reported.
fn rank(request: &ClientRequest, mode: Mode, result: &Result<ClientResponse, ClientError>) -> Rank {
    let changes_data = request.is_write() && mode != Mode::WholeState;
    let response = match result {
        Ok(response) => response,
        Err(error) if changes_data && error.sent == Sent::Perhaps => {
            return Rank::UnknownOutcome;
        }
        Err(error) if tls_hint(&error.problem).is_some() => return Rank::TlsFailure,
        Err(_) => return Rank::NoResponse,
    };

    let problem = response.problem();
    match problem.as_ref().map(|problem| problem.error.as_str()) {
        Some(WITNESS_ERROR) => return Rank::Witness,
        Some(SAVE_FAILED_ERROR) => return Rank::SaveFailed,
        _ => {}
    }

    let is_from_member = problem.is_some();
    // Only a member's 503 proves that nothing was changed. A proxy may send 503 after it has
    // forwarded the request.
    let is_rejection = response.status.is_client_error()
        || is_from_member && response.status == StatusCode::SERVICE_UNAVAILABLE;
    let may_have_taken_effect = changes_data && !is_rejection;
    match (may_have_taken_effect, is_from_member) {
        (true, true) => Rank::UnknownOutcomeFromMember,
        (true, false) => Rank::UnknownOutcome,
        (false, true) => Rank::MemberResponse,
        (false, false) => Rank::ProxyResponse,
    }
}

/// Waits for the first attempt to complete, and removes that attempt.
async fn first_completed(in_flight: &mut Vec<Attempt<'_>>) -> (usize, Result<Head, ClientError>) {
    poll_fn(|cx| {
        for position in 0..in_flight.len() {
            if let Poll::Ready(result) = in_flight[position].response_head.as_mut().poll(cx) {
                return Poll::Ready((in_flight.remove(position).target, result));
            }
        }
        Poll::Pending
    })
    .await
}
