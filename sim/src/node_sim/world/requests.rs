//! [`request!`], through which every call of a member's handles goes. It times the call, and counts
//! the faults that overlap it. During the faults of a run with `varied_timeouts`, it also cancels
//! calls at any poll, and repeats them.
//!
//! Invariants:
//! - A call ends by the timeout of its handle, and does not time out earlier.
//! - A timeout has a cause, and its error states no more time than the caller has waited.

use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{Findings, count_event, ensure};
use crate::node_sim::context::running::current_member;
use crate::node_sim::context::{RunState, limits};
use crate::node_sim::schedule::{Class, streams};
use holm_runtime::handle::{Handle, NodeInternals, RpcError};
use holm_runtime::members::MembershipError;
use holm_runtime::rendezvous::ClaimError;
use holm_runtime::session::{Refused, SessionError, TicketError};
use holm_runtime::{Error, Node, StateMachine};
use holm_sim_core::node_schedule::overlaps::{self, CLASSES, TIMED_METHODS};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

const NAME: &str = "requests time out on time";
const TIMER_RESOLUTION: Duration = Duration::from_millis(3);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const CANCELLED_ONE_IN: u64 = 8;
const REPEATED_ONE_IN: u64 = 16;
/// The most polls and wake-ups before a cancellation.
const CANCELLATION_STEPS_MAX: u64 = 8;

/// Makes a call: `request!(MODE node.read(…))`, or `request!(MODE node, session.propose(…))` for a
/// handle that belongs to `node` and has its timeout.
///
/// - `patient` awaits the call.
/// - `once` may cancel it, and then returns [`Error::Unknown`].
/// - `idempotent` may repeat it after a cancellation or a success, so it must not move an argument.
macro_rules! request {
    ($mode:ident $node:ident . $method:ident($($arguments:tt)*)) => {
        $crate::node_sim::world::requests::request!($mode $node, $node.$method($($arguments)*))
    };
    ($mode:ident $node:expr, $handle:ident . $method:ident $($rest:tt)+) => {
        async {
            #[allow(unused_imports, reason = "the caller may have it too")]
            use holm_runtime::handle::NodeInternals;
            let method = (std::any::type_name_of_val(&$handle), stringify!($method));
            let call = $crate::node_sim::world::requests::Call::new($node.handle(), method);
            $crate::node_sim::world::requests::request!(@$mode call, $handle.$method $($rest)+)
        }
    };
    (@patient $call:ident, $future:expr) => {
        $call.complete(Box::pin($future)).await
    };
    (@once $call:ident, $future:expr) => {
        $call.attempt(Box::pin($future)).await.unwrap_or_else(|| $call.unknown())
    };
    (@idempotent $call:ident, $future:expr) => {
        match $call.attempt(Box::pin($future)).await {
            Some(first) if first.is_err() || !$call.is_repeated() => first,
            first => $call.combine(first, $call.complete(Box::pin($future)).await),
        }
    };
}
pub(crate) use request;

/// The full name of a handle's type, and the name of its method.
type Method = (&'static str, &'static str);

#[derive(Default)]
struct Requests {
    /// Decides on timeouts, cancellations and repetitions, while the run has any.
    random: Option<Random>,
    /// For each class, the numbers of faults that are in progress, and that have ended.
    faults: [(u64, u64); CLASSES.len()],
    overlaps: BTreeMap<Method, [u64; CLASSES.len()]>,
}

impl RunState for Requests {}

fn draw<T>(choose: impl FnOnce(&mut Random) -> T) -> Option<T> {
    Requests::with(|requests| requests.random.as_mut().map(choose))
}

/// Awaits the phase with the faults, during which the callers are impatient.
pub(crate) async fn vary_during(faults: impl Future<Output = ()>) {
    let random = setting(|it| it.varied_timeouts.then(|| Random::new(it.seed, streams::CALLERS)));
    Requests::with(|requests| requests.random = random);
    faults.await;
    Requests::with(|requests| requests.random = None);
}

/// Awaits a check that must not be disturbed by an impatient caller.
pub(crate) async fn be_patient_during(check: impl Future<Output = ()>) {
    let random = Requests::with(|requests| requests.random.take());
    check.await;
    Requests::with(|requests| requests.random = random);
}

/// Returns the author that the clients of a member name.
pub(crate) fn author_at(member: u64) -> String {
    format!("a client of member {member}")
}

/// Gives a client's handle an author. Half of the handles also get a timeout of their own, while
/// the callers are impatient.
pub(crate) fn connect<S: StateMachine>(node: Node<S>) -> Node<S> {
    let node = node.with_author(author_at(node.id()));
    let millis_max = 1 + setting(|settings| settings.recovery_timeout) / 2_000;
    match draw(|random| (random.one_in(2), random.logarithmic(1..=millis_max))) {
        Some((true, millis)) => node.with_request_timeout(Duration::from_millis(millis)),
        _ => node,
    }
}

/// Returns whether a request to `member` had a cause to get no response in the past `waited`.
pub(crate) fn may_time_out(disturbances: &Disturbances, member: u64, waited: Duration) -> bool {
    Excuse::Timeout
        .applies_if(disturbances.explains_wait(member, waited) || limits::was_message_queue_full())
}

/// Appends an entry without effect.
pub(crate) async fn propose_no_op<S: StateMachine>(node: &Node<S>) -> Result<(), Error> {
    let handle = node.handle();
    request!(patient node, handle.propose_no_op()).await.map(drop)
}

/// Awaits a fault of this class, and counts it for the calls that overlap it.
pub(crate) async fn overlap_with(class: Class, fault: impl Future<Output = ()>) {
    let column = CLASSES.iter().position(|(other, _)| *other == class).expect("it is no request");
    let start = Instant::now();

    Requests::with(|requests| requests.faults[column].0 += 1);
    fault.await;
    Requests::with(|requests| {
        let (active, ended) = &mut requests.faults[column];
        *active -= 1;

        // A fault that is skipped returns at once.
        *ended += u64::from(class == Class::Clock || !start.elapsed().is_zero());
    });
}

/// Adds the calls that have overlapped a fault to the coverage, at the end of a run.
pub(crate) fn count_overlaps() {
    for (method, counts) in Requests::with(|requests| std::mem::take(&mut requests.overlaps)) {
        for ((_, column), count) in CLASSES.into_iter().zip(counts).filter(|(_, n)| *n > 0) {
            let event = overlaps::event(&name_of(method), column);
            Findings::with(|findings| *findings.coverage.others.entry(event).or_default() += count);
        }
    }
}

/// Returns a name such as `Node::read`, without paths, type arguments and smart pointers.
fn name_of((handle, method): Method) -> String {
    let path = handle.split('<').find(|path| path.contains("holm_")).unwrap_or(handle);
    format!("{}::{method}", path.rsplit("::").next().unwrap_or(path))
}

/// One use of [`request!`].
pub(crate) struct Call {
    node: Handle,
    method: Method,
    faults_at_start: [(u64, u64); CLASSES.len()],
}

impl Call {
    pub(crate) fn new(node: &Handle, method: Method) -> Self {
        Self { node: node.clone(), method, faults_at_start: Requests::with(|it| it.faults) }
    }

    /// Awaits the call, and checks its duration.
    pub(crate) async fn complete<R: Response>(&self, call: impl Future<Output = R>) -> R {
        let start = (Instant::now(), self.node.clock().now());
        let response = call.await;
        self.check_duration(start, response.node_error());
        response
    }

    /// Like [`complete`](Self::complete), but may drop the call after a poll or before one.
    pub(crate) async fn attempt<R: Response>(
        &self,
        call: Pin<Box<impl Future<Output = R>>>,
    ) -> Option<R> {
        let limit = draw(|it| (it.one_in(CANCELLED_ONE_IN), it.between(1, CANCELLATION_STEPS_MAX)));
        let Some((true, mut steps)) = limit else { return Some(self.complete(call).await) };

        let mut call = std::pin::pin!(self.complete(call));
        let response = poll_fn(|context| {
            if steps > 0
                && let Poll::Ready(response) = call.as_mut().poll(context)
            {
                return Poll::Ready(Some(response));
            }

            // An odd number ends after a poll, and an even one at the next wake-up.
            if steps <= 1 {
                count_event("calls cancelled");
                return Poll::Ready(None);
            }
            steps -= 2;
            Poll::Pending
        });
        response.await
    }

    /// Returns the result of a call that was cancelled.
    pub(crate) fn unknown<T, E: Failure>(&self) -> Result<T, E> {
        Err(E::of_node(Error::Unknown { waited: Duration::ZERO }).expect("it can be cancelled"))
    }

    pub(crate) fn is_repeated(&self) -> bool {
        draw(|random| random.one_in(REPEATED_ONE_IN)) == Some(true)
    }

    /// Returns the result of two attempts, of which the first has succeeded or was cancelled.
    pub(crate) fn combine<T, E: Failure>(
        &self,
        first: Option<Result<T, E>>,
        second: Result<T, E>,
    ) -> Result<T, E> {
        count_event("calls repeated");
        let is_reused = second.node_error() == Some(&Error::KeyReused);
        ensure(first.is_none() || !is_reused, "exactly once", || {
            format!("the repetition of `{}` counts as another command", name_of(self.method))
        });

        match first {
            Some(first) => second.or(first),
            // The cancelled attempt may still take effect.
            None if second.node_error().is_some() => self.unknown(),
            None => second,
        }
    }

    fn check_duration(&self, (start, reading): (Instant, u64), error: Option<&Error>) {
        let elapsed = start.elapsed();
        let timeout = self.node.request_timeout();
        let waited = match error {
            Some(Error::Unavailable { waited } | Error::Unknown { waited }) => Some(*waited),
            _ if elapsed <= timeout => return,
            _ => None,
        };

        // Only the default timeout adapts to the links and the disks.
        let name = name_of(self.method);
        if timeout == DEFAULT_TIMEOUT || !TIMED_METHODS.split(' ').any(|it| it == name) {
            return;
        }

        // The member may measure the time with its own clock. A pause of its machine also holds up
        // the callers that run there.
        let measured = Duration::from_millis(self.node.clock().now() - reading);
        let longest = elapsed.max(measured) + TIMER_RESOLUTION;
        let may_be_paused =
            current_member() != 0 && Disturbances::of_run().had_fault_within(elapsed);

        // The issue of a ticket also gives up if each attempt takes longer than the TTL.
        let is_early = longest < timeout
            && matches!(error, Some(Error::Unavailable { .. }))
            && name != "Tickets::issue";
        let is_late = elapsed > timeout + TIMER_RESOLUTION && !may_be_paused;
        let is_wrong = waited.is_some_and(|waited| {
            waited > longest || !may_time_out(&Disturbances::of_run(), self.node.id(), elapsed)
        });

        ensure(!is_early && !is_late && !is_wrong, NAME, || {
            let member = self.node.id();
            let error = error.map_or(String::new(), |error| format!(", with: {error}"));
            format!("`{name}` at member {member} ends after {elapsed:?} of {timeout:?}{error}")
        });
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        Requests::with(|Requests { faults, overlaps, .. }| {
            for (column, (active, ended)) in faults.iter().enumerate() {
                if *active > 0 || *ended > self.faults_at_start[column].1 {
                    overlaps.entry(self.method).or_default()[column] += 1;
                }
            }
        });
    }
}

/// The output of a call.
pub(crate) trait Response {
    fn node_error(&self) -> Option<&Error> {
        None
    }
}

impl<T, E: Failure> Response for Result<T, E> {
    fn node_error(&self) -> Option<&Error> {
        self.as_ref().err()?.as_node()
    }
}

impl Response for () {}
impl<T> Response for Option<T> {}
impl<T> Response for tokio::sync::mpsc::Receiver<T> {}
impl Response for holm_runtime::Stop {}
impl Response for holm_runtime::health::diagnosis::Diagnosis {}
impl Response for holm_runtime::health::report::ClusterReport {}

/// The error of a call, which may be an [`Error`] of the node.
pub(crate) trait Failure: Sized {
    fn as_node(&self) -> Option<&Error> {
        None
    }

    fn of_node(_: Error) -> Option<Self> {
        None
    }
}

impl Failure for Refused {}
impl Failure for RpcError {}

impl Failure for Error {
    fn as_node(&self) -> Option<&Error> {
        Some(self)
    }

    fn of_node(error: Error) -> Option<Self> {
        Some(error)
    }
}

macro_rules! failures {
    ($($name:ident::$variant:ident),*) => {$(
        impl Failure for $name {
            fn as_node(&self) -> Option<&Error> {
                if let Self::$variant(error) = self { Some(error) } else { None }
            }

            fn of_node(error: Error) -> Option<Self> {
                Some(Self::$variant(error))
            }
        }
    )*};
}

failures!(ClaimError::Node, MembershipError::Failed, SessionError::Node, TicketError::Node);
