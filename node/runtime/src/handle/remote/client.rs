//! [`RemoteClient`], which decides what to retry, where, and what the caller may conclude.

use super::preference::Preference;
use super::{
    Fault, HistoryId, NO_ROUTE, OTHER_CLUSTER, OTHER_HISTORY, OTHER_STATE_MACHINE, Request, Served,
    SessionId, Transport, no_member_available, rejected,
};
use crate::cluster::error::{Error, Outcome};
use crate::handle::Deadline;
use crate::handle::remote::failover::{Attempt, Failover, Failure, Mode, Profile, Rank, Retries};
use crate::handle::writes::client_session::ClientSession;
use bytes::Bytes;
use holm_raft_core::bug;
use holm_state::codec;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The codes with which a member refuses a command itself.
const BAD_COMMAND: [&str; 3] = ["bad request", "forbidden", "too large"];

/// The default of `idempotency_retention`, for a member that does not state its own.
const ASSUMED_RETENTION: Duration = Duration::from_secs(600);
/// The number of times that a slow query's member is probed before the query would be hedged.
const PROBES_PER_HEDGE_DELAY: u32 = 4;

/// The state of a client that is not a member.
#[derive(Default)]
pub struct RemoteClient {
    session: ClientSession<SessionId>,
    /// The cluster that responded first, as of its latest known restore or recovery.
    history: Mutex<Option<HistoryId>>,
    endpoint: Preference,
    lifetime: Mutex<Option<SessionLifetime>>,
}

/// The cluster keeps a session for at least `retention` after `used_at`.
#[derive(Clone, Copy)]
struct SessionLifetime {
    session: SessionId,
    retention: Duration,
    used_at: Instant,
}

/// The attempts of one request.
struct Attempts<'a, T> {
    transport: &'a T,
    request: &'a Request,
    endpoint: &'a Preference,
    probe_pause: Duration,
    /// The endpoint that has last confirmed that it runs the query, and the time of that.
    confirmation: Mutex<Option<(usize, Instant)>>,
}

impl RemoteClient {
    /// Proposes an encoded command, which takes effect at most once.
    pub async fn propose(
        &self,
        transport: &impl Transport,
        command: Bytes,
        timeout: Duration,
    ) -> Result<Served, Error> {
        let deadline = Deadline::new(timeout);
        self.forget_idle_session();

        let open = || self.open_session(transport, &deadline);
        let send = |position| {
            let request = Request::Command { position, command: command.clone() };
            self.send(transport, request, &deadline)
        };
        let served = self.session.propose(&deadline, open, send).await?;

        if let Some(lifetime) = &mut *lock(&self.lifetime) {
            lifetime.used_at = lifetime.used_at.max(deadline.started_at);
        }
        Ok(served)
    }

    /// Leaves a session that may expire during the next command. If the first endpoint is silent,
    /// the second one would refuse such a command, and its outcome would stay unknown.
    fn forget_idle_session(&self) {
        let lifetime = *lock(&self.lifetime);
        if let Some(SessionLifetime { session, retention, used_at }) = lifetime
            && used_at.elapsed() > retention / 2
        {
            self.session.forget_session(session);
        }
    }

    /// Sends an encoded query.
    pub async fn query(
        &self,
        transport: &impl Transport,
        query: Bytes,
        max_staleness: Option<Duration>,
        timeout: Duration,
    ) -> Result<Served, Error> {
        let request = Request::Query { history: self.history(), max_staleness, query };
        let served = self.send(transport, request, &Deadline::new(timeout)).await?;
        self.bind_to(served.history)?;
        Ok(served)
    }

    async fn open_session(
        &self,
        transport: &impl Transport,
        deadline: &Deadline,
    ) -> Result<SessionId, Error> {
        let request = Request::OpenSession { history: self.history() };
        let served = self.send(transport, request, deadline).await?;
        self.bind_to(served.history)?;

        let session = SessionId { history: served.history, index: served.index };
        let retention =
            codec::decode(&served.value).map_or(ASSUMED_RETENTION, Duration::from_millis);
        let used_at = deadline.started_at;
        *lock(&self.lifetime) = Some(SessionLifetime { session, retention, used_at });
        Ok(session)
    }

    /// Sends a request to one endpoint after another. An error covers all of the attempts.
    async fn send(
        &self,
        transport: &impl Transport,
        request: Request,
        deadline: &Deadline,
    ) -> Result<Served, Error> {
        // An attempt without any time could only make the outcome unknown.
        let timeout = deadline.remaining();
        if timeout.is_zero() {
            return Err(deadline.unavailable());
        }

        let profile = Profile {
            mode: Mode::Request,
            is_write: request.is_write(),
            is_repeatable: true,
            body_bytes: request.body().len(),
        };
        let mut failover = Failover::new(transport.endpoint_count(), profile, timeout);
        failover.start_at(self.endpoint.get());

        let attempts = Attempts {
            transport,
            request: &request,
            endpoint: &self.endpoint,
            probe_pause: failover.hedge_delay() / PROBES_PER_HEDGE_DELAY,
            confirmation: Mutex::default(),
        };
        let send = |attempt| attempts.send(attempt);
        let error = match failover.run_with_confirmations(send, || attempts.confirmed_at()).await {
            Some(Ok(served)) => return Ok(served),
            Some(Err(error)) => error,
            None => failover.best_failure().map_or(deadline.unavailable(), |it| it.error.clone()),
        };

        // The cluster was replaced only if no endpoint can still belong to it. This call fails all
        // the same, so that the caller learns of the loss, and no command is sent to both clusters.
        let rank = failover.best_failure().map(|failure| failure.rank);
        if rank == Some(Rank::OtherHistory)
            && failover.is_exhausted()
            && let Some(replaced) = request.history()
        {
            self.unbind_from(replaced);
        }

        // A refusal concerns only its own attempt. Reporting an expired session here would even
        // repeat the command in a new session.
        bug!(RemoteTrustsLastRefusal => return Err(error));
        if failover.is_outcome_unknown() && error.outcome() != Outcome::Applied {
            tracing::debug!(%error, "the outcome of a remote command is unknown");
            return Err(Error::Unknown { waited: deadline.started_at.elapsed() });
        }
        Err(error)
    }

    fn history(&self) -> Option<HistoryId> {
        *lock(&self.history)
    }

    /// Forgets a history and its session, but nothing newer that a concurrent call has learned.
    fn unbind_from(&self, replaced: HistoryId) {
        let mut bound = lock(&self.history);
        if *bound == Some(replaced) {
            tracing::warn!("the cluster was replaced; further calls go to the new one");
            *bound = None;
        }

        if let Some(session) = self.session.current()
            && session.history == replaced
        {
            self.session.forget_session(session);
        }
    }

    /// Records the history of a response. Members refuse a client of another cluster, so this fails
    /// only if the client's first requests were concurrent, and reached different clusters.
    fn bind_to(&self, history: HistoryId) -> Result<(), Error> {
        let mut bound = lock(&self.history);
        match *bound {
            Some(known) if known.continues(history) => {}
            Some(known) if !history.continues(known) => {
                return Err(rejected(OTHER_CLUSTER, "the endpoints belong to different clusters"));
            }
            _ => *bound = Some(history),
        }
        Ok(())
    }
}

impl<T: Transport> Attempts<'_, T> {
    /// Makes one attempt. Returns its final result, or a failure that another attempt may overcome.
    async fn send(&self, attempt: Attempt) -> Result<Result<Served, Error>, Failure<Error>> {
        let guard = self.endpoint.attempt(attempt.endpoint, self.transport.endpoint_count());
        let started_at = Instant::now();
        let is_query = matches!(self.request, Request::Query { .. });
        let result = tokio::select! {
            biased;
            result = self.transport.send(self.request, attempt) => result,
            never = self.probe(attempt), if is_query => match never {},
        };

        // A query that has outlasted its timeout on one member would only block the next one too.
        let confirmation =
            lock(&self.confirmation).take_if(|(endpoint, _)| *endpoint == attempt.endpoint);
        let is_too_slow = confirmation.is_some()
            && attempt.member_timeout.is_some_and(|timeout| started_at.elapsed() >= timeout);

        let result = match result {
            Ok(served) => Ok(served),
            Err(Fault::Response { error, .. }) if is_too_slow => return Ok(Err(error)),
            Err(Fault::Response { error, .. }) if is_final(self.request, &error) => Err(error),
            Err(fault) => return Err(classify(self.request, fault)),
        };
        guard.succeed();
        Ok(result)
    }

    /// Keeps asking whether the query is running. That the member is alive would not be enough,
    /// because it may lack a quorum, or the query's connection may be dead.
    async fn probe(&self, attempt: Attempt) -> Infallible {
        loop {
            sleep(self.probe_pause).await;
            if self.transport.is_running(self.request, attempt).await {
                *lock(&self.confirmation) = Some((attempt.endpoint, Instant::now()));
            }
        }
    }

    fn confirmed_at(&self) -> Option<Instant> {
        lock(&self.confirmation).map(|(_, at)| at)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether no other member should get the request after this error.
fn is_final(request: &Request, error: &Error) -> bool {
    match error {
        // Every member must be able to apply a command, but one is enough to answer a query.
        Error::Rejected { code, .. } => request.is_write() && BAD_COMMAND.contains(&code.as_str()),
        Error::NotUpgraded { .. } => request.is_write(),
        Error::SessionExpired | Error::ReplyLost | Error::TooLarge { .. } => true,
        _ => false,
    }
}

/// Decides what a fault says about the request, and whether to try its endpoint again.
fn classify(request: &Request, fault: Fault) -> Failure<Error> {
    match fault {
        Fault::NoResponse(reason) if request.is_write() => {
            Failure::new(no_member_available(reason), Rank::UnknownOutcome, Retries::UntilTimeout)
        }
        Fault::NoResponse(reason) | Fault::NotSent(reason) => {
            Failure::new(no_member_available(reason), Rank::NoResponse, Retries::UntilTimeout)
        }
        Fault::Tls(reason) => Failure::new(rejected("tls", reason), Rank::TlsFailure, Retries::Few),
        Fault::Response { error, .. } if error.outcome() == Outcome::Unknown => {
            classify(request, Fault::NoResponse(error.detail()))
        }
        Fault::Response { error, retry_after } => {
            let (rank, retries) = match &error {
                Error::Witness => (Rank::Unsuitable, Retries::Never),
                Error::Rejected { code, .. } => (rank_of_rejection(code), Retries::Never),
                Error::NotUpgraded { .. } => (Rank::Rejection, Retries::Never),
                _ if error.is_retryable() => (Rank::MemberResponse, Retries::UntilTimeout),
                _ => (Rank::Rejection, Retries::Never),
            };
            Failure { error, rank, retries, retry_after, is_response: true }
        }
    }
}

/// Ranks a rejection by what it says about the client's own cluster.
fn rank_of_rejection(code: &str) -> Rank {
    match code {
        NO_ROUTE | OTHER_STATE_MACHINE => Rank::Unsuitable,
        OTHER_HISTORY => Rank::OtherHistory,
        OTHER_CLUSTER => Rank::OtherCluster,
        // During a rollout, another member may already know the token or the query.
        _ => Rank::Rejection,
    }
}
