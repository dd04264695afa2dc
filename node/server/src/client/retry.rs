//! [`Retry`] sends an HTTP request through a [`Failover`], and classifies the failed attempts.

use super::{
    BodyError, Client, ClientError, ClientRequest, ClientResponse, Endpoint, Head, Sent,
    append_limited, tls_hint,
};
use crate::web::response::{SAVE_FAILED_ERROR, WITNESS_ERROR};
use axum::http::StatusCode;
use holm_runtime::handle::remote::failover::{
    Attempt, Failover, Failure, Mode, Profile, Rank, Retries, transmission_time,
};
use std::time::Duration;
use tokio::time::timeout_at;

/// The number of times that an interrupted download gets a new timeout.
const DOWNLOAD_RESTARTS_MAX: u32 = 3;

type HttpResult = Result<ClientResponse, ClientError>;

/// The attempts to get a final response to one request.
pub struct Retry<'a> {
    client: &'a Client,
    endpoints: &'a [Endpoint],
    /// The request that every attempt sends.
    pub request: &'a ClientRequest,
    mode: Mode,
    timeout: Duration,
    restarts: u32,
    allows_slow_response: bool,
    pub(super) failover: Failover<HttpResult>,
}

impl ClientRequest {
    /// Returns the whole seconds that the body needs on a thin link.
    #[doc(hidden)]
    pub fn transmission_time(&self) -> Duration {
        transmission_time(self.body.len())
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
        let profile = Profile {
            mode,
            is_write: request.is_write(),
            is_repeatable: request.key.is_some() || !request.is_write(),
            body_bytes: request.body.len(),
        };

        let failover = Failover::new(endpoints.len(), profile, timeout);
        Self {
            client,
            endpoints,
            request,
            mode,
            timeout,
            restarts: 0,
            allows_slow_response: false,
            failover,
        }
    }

    /// Starts with the endpoint at `index` instead of the first one.
    pub fn starting_at(mut self, index: usize) -> Self {
        self.failover.start_at(index);
        self
    }

    /// See [`Failover::allow_repeats`].
    pub const fn allowing_repeats(mut self) -> Self {
        self.failover.allow_repeats();
        self
    }

    /// Gives the body of the response the extra time that it needs on a thin link.
    pub const fn allowing_slow_response(mut self) -> Self {
        self.allows_slow_response = true;
        self
    }

    /// See [`Failover::retry_for`].
    pub fn retrying_for(mut self, window: Duration) -> Self {
        self.failover.retry_for(window);
        self
    }

    /// Returns the index of the endpoint that gave the result.
    pub const fn endpoint_index(&self) -> usize {
        self.failover.endpoint_index()
    }

    /// Returns whether the request is a write.
    pub fn changes_data(&self) -> bool {
        changes_data(self.request, self.mode)
    }

    /// Returns whether a write may have taken effect in an attempt that got no final response.
    pub const fn is_outcome_unknown(&self) -> bool {
        self.failover.is_outcome_unknown()
    }

    /// Returns the `Retry-After` of the most informative failure.
    pub fn retry_after(&self) -> Option<Duration> {
        self.failover.best_failure()?.retry_after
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
        let index = self.endpoint_index();
        let endpoint = &self.endpoints[index];

        // An interrupted body starts again from its beginning, so each restart needs that time.
        if self.allows_slow_response && self.restarts <= DOWNLOAD_RESTARTS_MAX {
            self.failover.extend_timeout(transmission_time(head.announced_bytes()));
        }

        let body = head.stream_body(self.failover.stall_timeout(), on_chunk);
        let result = match self.mode {
            Mode::WholeState => body.await,
            _ => (timeout_at(self.failover.deadline(), body).await)
                .unwrap_or_else(|_| Err(BodyError::stalled(self.timeout))),
        };

        match result {
            Ok(response) => Some(Ok(response)),
            Err(error @ BodyError::Rejected(_)) => Some(Err(error.at(endpoint))),
            Err(error @ BodyError::Interrupted(_)) => {
                // A long download may have outlasted the deadline, so its restart needs a new one.
                self.restarts += 1;
                if self.mode == Mode::WholeState && self.restarts <= DOWNLOAD_RESTARTS_MAX {
                    self.failover.restart_timeout();
                }

                let failure = classify(self.request, self.mode, Err(error.at(endpoint)));
                self.failover.record_failure(index, failure);
                None
            }
        }
    }

    /// Makes attempts until one gets a final response head: a status that is not worth a retry.
    /// Returns `None` if the time runs out.
    async fn final_head(&mut self) -> Option<Head> {
        let Self { client, endpoints, request, mode, .. } = *self;
        let send = move |attempt: Attempt| {
            send_once(client, &endpoints[attempt.endpoint], request, mode, attempt)
        };
        self.failover.run(send).await
    }

    /// Returns the most informative failure.
    fn best_failure(&self) -> HttpResult {
        let Some(failure) = self.failover.best_failure() else {
            let problem = "no endpoint was specified".into();
            return Err(ClientError { endpoint: Endpoint::none(), problem, sent: Sent::No });
        };
        failure.error.clone()
    }
}

/// Makes one attempt, and returns the response head if it is final.
async fn send_once(
    client: &Client,
    endpoint: &Endpoint,
    request: &ClientRequest,
    mode: Mode,
    attempt: Attempt,
) -> Result<Head, Failure<HttpResult>> {
    let http_request = match client.build_request(endpoint, request, attempt.member_timeout) {
        Ok(http_request) => http_request,
        Err(error) => return Err(Failure::new(Err(error), Rank::NoResponse, Retries::Never)),
    };

    let client = client.for_attempt(endpoint, attempt);
    let head = client.send_head(endpoint, http_request, attempt.timeout);
    let result = match attempt.silence_max {
        Some(silence_max) => Box::pin(client.while_alive(endpoint, silence_max, head)).await,
        None => head.await,
    };

    let mut failure = match result {
        Ok(head) if !head.response.is_transient() => return Ok(head),
        failed => classify(request, mode, failed),
    };

    // The witness may share its name with members that hold data.
    if failure.rank == Rank::Unsuitable && client.has_several_addresses(endpoint) {
        failure.retries = Retries::Few;
    }
    Err(failure)
}

/// Decides what a failed attempt tells the user, and whether to try its endpoint again.
fn classify(
    request: &ClientRequest,
    mode: Mode,
    result: Result<Head, ClientError>,
) -> Failure<HttpResult> {
    let retry_after = result.as_ref().ok().and_then(|head| head.retry_after);
    let result = result.map(|head| head.response);
    let rank = rank(request, mode, &result);

    let retries = match &result {
        // The witness holds no data, so it would refuse every retry too. A failed `save` is
        // expensive to repeat, and its cause usually needs an operator.
        Ok(_) if matches!(rank, Rank::Unsuitable | Rank::SaveFailed) => Retries::Never,
        Err(error) if mode == Mode::Probe && error.sent == Sent::No => Retries::Never,
        Err(error) if tls_hint(&error.problem).is_some() => Retries::Few,
        _ => Retries::UntilTimeout,
    };
    Failure { is_response: result.is_ok(), error: result, rank, retries, retry_after }
}

/// Work on the whole state, such as a comparison, changes no data, although it is a `POST`.
fn changes_data(request: &ClientRequest, mode: Mode) -> bool {
    request.is_write() && mode != Mode::WholeState
}

/// Ranks the transient failure of an attempt by how much it tells the user. If all attempts fail,
/// the failure with the highest rank is reported.
fn rank(request: &ClientRequest, mode: Mode, result: &Result<ClientResponse, ClientError>) -> Rank {
    let changes_data = changes_data(request, mode);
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
        Some(WITNESS_ERROR) => return Rank::Unsuitable,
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
