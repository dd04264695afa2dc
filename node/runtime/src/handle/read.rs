//! The read API of a handle: one-time reads at each [`Consistency`] level, and [`Watch`] streams.
//!
//! Both kinds of read send the caller's closure to the task that owns the state. A one-time read
//! may need several attempts, and `SharedRead` ensures that only one attempt runs the closure. A
//! watch sends its closure with each call of [`Watch::next`], and gets the closure back together
//! with the result.

mod shared;

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::problem::StateProblem;
use crate::driver::requests::memory_budget::{MemoryBudget, Reservation};
use crate::driver::{DriverRequest, ReadMode};
use crate::handle::member::machine_type::downcast;
use crate::handle::{Deadline, Handle};
use crate::health::status::DiskState;
use crate::state::reply::{ReadAttempt, RequestError, Watcher};
use crate::state::system::{LogPosition, State};
use holm_raft_core::limit::Limit;
use holm_raft_core::{Index, bug};
use shared::{AwaitedRead, Reader};
use std::any::Any;
use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

/// The value that a read returned, with the applied index at which the read ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadResult<R> {
    /// The return value of the read closure.
    pub value: R,
    /// The index of the last entry that was applied to the state.
    pub index: Index,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// The read sees every write that any member acknowledged before the call. Costs one round trip
    /// to a quorum (ReadIndex).
    #[default]
    Linearizable,
    /// Like `Linearizable`, but a leader with a valid lease skips the round trip. Relies on bounded
    /// clock drift.
    Lease,
    /// The read sees every write that was acknowledged more than this time before the call. It is
    /// local if this member has begun a linearizable read within that time, and applied its index.
    /// Otherwise it is linearizable itself.
    Bounded(Duration),
    /// The read sees this member's applied state, which may be arbitrarily stale.
    Local,
    /// The read waits until this member has applied the given index, then sees the local state.
    From(Index),
}

/// Options for [`Node::read_with`](crate::Node::read_with).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// The consistency level.
    pub consistency: Consistency,
    /// The timeout of this read. `None` selects
    /// [`Config::request_timeout`](crate::Config::request_timeout).
    pub timeout: Option<Duration>,
}

impl ReadOptions {
    /// Sets [`consistency`](Self::consistency).
    #[must_use]
    pub const fn with_consistency(self, consistency: Consistency) -> Self {
        Self { consistency, ..self }
    }

    /// Sets [`timeout`](Self::timeout).
    #[must_use]
    pub const fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

impl Handle {
    /// Implements [`Node::read_with`](crate::Node::read_with). `S` is the member's state machine.
    pub(crate) async fn read_with<S: StateMachine, R: Send + 'static>(
        &self,
        options: ReadOptions,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<ReadResult<R>, Error> {
        self.refuse_if_outvoted()?;
        let timeout = self.caller_timeout(options.timeout);
        self.read_any(options.consistency, timeout, move |state| read(downcast(state))).await
    }

    /// Implements [`Node::epoch`](crate::Node::epoch).
    pub(crate) async fn epoch(&self) -> Result<u64, Error> {
        // A new member learns the epoch only when it applies an entry, so catch up first.
        self.read_barrier(ReadOptions::default()).await?;
        bug!(EpochNotReported => return Ok(0));
        Ok(self.system.epoch())
    }

    /// Waits until this member's state has the consistency in `options`.
    ///
    /// # Errors
    /// As for [`Node::read_with`](crate::Node::read_with).
    pub async fn read_barrier(&self, options: ReadOptions) -> Result<(), Error> {
        let timeout = self.caller_timeout(options.timeout);
        self.read_any(options.consistency, timeout, |_| ()).await.map(drop)
    }

    /// Like [`catch_up`](Self::catch_up), as a part of a request with a `deadline`.
    pub(super) async fn catch_up_by(&self, deadline: &Deadline) -> Result<(), Error> {
        self.read_any(Consistency::Linearizable, deadline.remaining(), |_| ()).await.map(drop)
    }

    /// Runs `read` on the system state (Holm's own replicated data, such as leases and session
    /// keys) with the given consistency level.
    ///
    /// # Errors
    /// As for [`read_with`](crate::Node::read_with).
    pub(crate) async fn read_system<R>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&State, LogPosition) -> R,
    ) -> Result<ReadResult<R>, Error> {
        let options = ReadOptions { consistency, timeout: None };
        let started_ms = self.clock.now();

        // One task applies log entries to both the system state and the application's state. After
        // an empty read of the application's state, the system state therefore has the requested
        // consistency too.
        self.read_barrier(options).await?;
        if matches!(consistency, Consistency::Linearizable) {
            self.system.confirm_current(started_ms);
        }
        if matches!(consistency, Consistency::Linearizable | Consistency::Lease) {
            // From now on, the state is known to be no older than before the last restart.
            self.system.set_caught_up();
        }

        Ok(self.system.with_state(|state, position| ReadResult {
            value: read(state, position),
            index: position.index,
        }))
    }

    /// Runs `read` on the state. Only this function is compiled again for each closure.
    pub(super) async fn read_any<R: Send + 'static, F: FnOnce(&dyn Any) -> R + Send + 'static>(
        &self,
        consistency: Consistency,
        timeout: Duration,
        read: F,
    ) -> Result<ReadResult<R>, Error> {
        let reader = Reader::new(read);
        let index =
            self.read_with_retries(consistency, timeout, Arc::clone(&reader.0) as _).await?;
        Ok(ReadResult { value: reader.take_value(), index })
    }

    /// Makes attempts until one has run the closure, and returns the index of the state it saw.
    async fn read_with_retries(
        &self,
        consistency: Consistency,
        timeout: Duration,
        read: Arc<dyn AwaitedRead>,
    ) -> Result<Index, Error> {
        let mode = match consistency {
            Consistency::Linearizable => ReadMode::ReadIndex,
            Consistency::Lease => ReadMode::Lease,
            Consistency::Bounded(staleness_max)
                if !self.system.is_confirmed_within(staleness_max) =>
            {
                ReadMode::ReadIndex
            }
            // Index 0 is always applied, so the read needs no particular entry.
            Consistency::Local | Consistency::Bounded(_) => ReadMode::Local(Index(0)),
            Consistency::From(index) => ReadMode::Local(index),
        };
        let is_local = matches!(mode, ReadMode::Local(_));
        let deadline = Deadline::new(timeout);

        bug!(FollowerRefusesReads =>
        if !is_local && self.status.borrow().leader != Some(self.id()) {
            self.pause_before_retry(&deadline).await;
            return Err(deadline.unavailable());
        });
        bug!(LeaderRefusesReads => if !is_local && self.status.borrow().leader == Some(self.id()) {
            self.pause_before_retry(&deadline).await;
            return Err(deadline.unavailable());
        });

        let mut number = 0;
        loop {
            // Each attempt has a short deadline, so that a lost ReadIndex request is repeated well
            // before the caller's timeout.
            let attempt = if is_local { &deadline } else { &self.attempt_within(&deadline) };
            self.send_read(
                mode,
                ReadAttempt::new(Arc::clone(&read) as _, number, attempt.expires_at),
            )?;

            let failure = match attempt.run(poll_fn(|task| read.poll_outcome(number, task))).await {
                Some(Ok(index)) => return Ok(index),
                Some(Err(Some(failure))) => failure,
                // A failure without a reason means that the member has stopped.
                Some(Err(None)) => return Err(self.wait_for_stop_error().await),
                // This attempt has timed out. `Refused` is the only failure that is retried.
                None => RequestError::Refused,
            };

            let may_retry = !is_local && failure == RequestError::Refused;
            if !may_retry || !self.pause_before_retry(&deadline).await {
                return Err(self.read_error(mode, &deadline, failure));
            }
            number += 1;
        }
    }

    /// Like `request_error`, but also names a state machine that was busy for most of the wait, and
    /// a full disk that keeps this member behind its leader.
    fn read_error(&self, mode: ReadMode, deadline: &Deadline, failure: RequestError) -> Error {
        /// Ordinary work can keep a state machine busy for a shorter time.
        const BUSY_MIN: Duration = Duration::from_millis(100);

        // A busy state machine can be the cause only if the read could otherwise have run.
        let was_ready = match mode {
            ReadMode::Local(from) => from.0 <= self.status.borrow().commit,
            ReadMode::ReadIndex | ReadMode::Lease => self.status.borrow().leader.is_some(),
        };

        let is_held_back = self.with_status(|status| {
            status.disk.state == DiskState::Full
                && status.leader.is_some_and(|id| id != status.node)
        });

        let busy = Duration::from_millis(self.report.read().applier_busy_ms);
        match self.request_error(deadline, failure) {
            Error::Unavailable { waited }
                if was_ready && busy.min(waited) > BUSY_MIN && busy > waited / 2 =>
            {
                Error::StateUnavailable { problem: StateProblem::Stalled }
            }
            Error::Unavailable { .. } if is_held_back => Error::DiskFull,
            error => error,
        }
    }
}

/// Runs a caller's closure on the task that owns the state, and catches a panic. The closure has
/// only a shared reference, so the state is intact after a panic.
fn catch_panic<T>(closure: impl FnOnce() -> T) -> thread::Result<T> {
    catch_unwind(AssertUnwindSafe(closure))
}

/// Unwraps the result of [`catch_panic`], or resumes the panic on the caller's task.
fn or_resume_panic<T>(result: thread::Result<T>) -> T {
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

/// A stream of the results of a closure on a member's state. Created by
/// [`Node::watch`](crate::Node::watch).
///
/// With the feature `stream`, a watch implements the trait `Stream` of `futures`.
///
/// ```
/// # extern crate holm_runtime as holm;
/// use holm::{Config, Node, StateMachine, Table};
///
/// /// Where a proxy sends requests, by path.
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Routes(Table<String, String>);
///
/// impl StateMachine for Routes {
///     type Command = (String, String);
///     type Reply = u64;
///     type Snapshot = Self;
///     fn apply(&mut self, (path, target): (String, String)) -> u64 {
///         self.0.insert(path, target)
///     }
///     fn snapshot(&self) -> Self {
///         self.clone()
///     }
///     fn restore(snapshot: Self) -> Self {
///         snapshot
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut nodes = Vec::new();
/// for config in Config::local_cluster(3).await? {
///     nodes.push(Node::open(config, Routes::default()).await?);
/// }
/// // The third member observes a write that is made through the first.
/// let mut target = nodes[2].watch(|routes: &Routes| routes.0.get("/").cloned())?;
/// let _ = nodes[0].propose(("/".into(), "10.0.0.7".into())).await?;
/// assert_eq!(target.next().await.as_deref(), Some("10.0.0.7"));
/// # Ok(())
/// # }
/// ```
pub struct Watch<S: StateMachine, R> {
    /// A weak sender, so that the stream does not keep the member running.
    requests: mpsc::WeakSender<DriverRequest>,
    /// `None` while the state's task holds the closure.
    closure: Option<Closure<S, R>>,
    /// Receives the result and the closure back from the state's task.
    in_flight: Option<oneshot::Receiver<WatchOutcome<S, R>>>,
    _reservation: Reservation,
}

type WatchClosure<S, R> = Box<dyn FnMut(&S) -> Option<R> + Send>;

/// The closure of a watch, with the index of its last run.
struct Closure<S, R> {
    select: WatchClosure<S, R>,
    /// The applied index at which the closure last ran.
    last_index: Option<Index>,
}

/// The result together with the closure, or the closure's panic.
type WatchOutcome<S, R> = std::thread::Result<(R, Closure<S, R>)>;
type OutcomeSender<S, R> = oneshot::Sender<WatchOutcome<S, R>>;

/// The closure and its result channel, while the state's task holds them.
struct ActiveWatch<S, R>(Option<(Closure<S, R>, OutcomeSender<S, R>)>);

impl<S: StateMachine, R: Send + 'static> Watch<S, R> {
    /// Implements [`Node::watch`](crate::Node::watch), and counts the stream against `budget`.
    pub(crate) fn new(
        node: &Handle,
        budget: &Arc<MemoryBudget>,
        select: impl FnMut(&S) -> Option<R> + Send + 'static,
    ) -> Result<Self, Error> {
        node.require_data()?;
        let reservation = budget.reserve(1);
        let reservation = reservation.ok_or(Error::Busy { limit: Limit::Watches.name() })?;

        bug!(WatchSlotLeaks => std::mem::forget(budget.reserve(1)));
        let closure = Some(Closure { select: Box::new(select), last_index: None });
        let requests = node.requests.downgrade();
        Ok(Self { requests, closure, in_flight: None, _reservation: reservation })
    }

    /// Waits until the closure returns `Some`, and returns that value. Returns `None` once the
    /// member has stopped. This method is cancel safe: if the future is dropped, the next call
    /// returns the result.
    ///
    /// # Panics
    /// If the closure panics. Later calls return `None`.
    pub async fn next(&mut self) -> Option<R> {
        bug!(CancelledWatchLosesResult => if self.in_flight.is_some() {
            poll_fn(|cx| self.poll_next(cx)).await?;
        });
        if self.in_flight.is_none() {
            let requests = self.requests.upgrade()?;
            let permit = requests.reserve().await.ok()?;

            // The request is sent without a further `await`, so cancellation cannot lose the
            // closure.
            permit.send(self.start_request()?);
        }

        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Polls for the result of [`next`](Self::next), for use in a hand-written future or stream.
    ///
    /// # Panics
    /// If the closure panics. May also panic outside a tokio runtime.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<R>> {
        if let Some(requests) = self.requests.upgrade()
            && let Some(request) = self.start_request()
            && let Err(TrySendError::Full(request)) = requests.try_send(request)
        {
            // If the watch itself waited for room and was not polled again, it would occupy a place
            // in the inbox and keep the member running. Each watch has at most one such task.
            tokio::spawn(async move { requests.send(request).await.is_ok() });
        }

        let Some(in_flight) = &mut self.in_flight else { return Poll::Ready(None) };
        let outcome = ready!(Pin::new(in_flight).poll(cx));
        self.in_flight = None;

        // A member that stops drops the request.
        let Ok(outcome) = outcome else { return Poll::Ready(None) };
        let (value, closure) = or_resume_panic(outcome);
        self.closure = Some(closure);
        Poll::Ready(Some(value))
    }

    /// Moves the closure into a request for the state's task. Returns `None` if a request is in
    /// flight, or if the stream has ended.
    fn start_request(&mut self) -> Option<DriverRequest> {
        let closure = self.closure.take()?;
        let (sender, in_flight) = oneshot::channel();
        self.in_flight = Some(in_flight);
        Some(DriverRequest::Watch(Box::new(ActiveWatch(Some((closure, sender))))))
    }
}

#[cfg(feature = "stream")]
impl<S: StateMachine, R: Send + 'static> futures_core::Stream for Watch<S, R> {
    type Item = R;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<R>> {
        self.get_mut().poll_next(cx)
    }
}

impl<S: StateMachine, R> fmt::Debug for Watch<S, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl<S: StateMachine, R: Send + 'static> Watcher for ActiveWatch<S, R> {
    fn is_abandoned(&self) -> bool {
        self.0.as_ref().is_none_or(|(_, sender)| sender.is_closed())
    }

    /// Runs the closure if the state has changed since its last run, and sends a result to the
    /// stream. Returns whether the watch is still waiting for a result.
    fn poll(&mut self, state: &dyn Any, index: Index) -> bool {
        let Some((closure, sender)) = &mut self.0 else { return false };
        if sender.is_closed() {
            return false;
        }
        if closure.last_index.replace(index) == Some(index) {
            return true;
        }

        let state = downcast(state);
        // `None` from the closure means "keep waiting". A value or a panic ends the wait.
        let Some(outcome) = catch_panic(|| (closure.select)(state)).transpose() else {
            return true;
        };

        if let Some((closure, sender)) = self.0.take() {
            // Sending fails if the stream has just been dropped.
            let _ = sender.send(outcome.map(|value| (value, closure)));
        }
        false
    }
}
