//! [`Handle`], which reaches a running member without knowing the type of its state machine.

pub(crate) mod calls;
pub(crate) mod client;
pub(crate) mod deadline;
pub(crate) mod machine_type;
pub(crate) mod sending;

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::placement::Placement;
use crate::cluster::problem::StateProblem;
use crate::cluster::topology::Link;
use crate::config::environment::{Clock, Entropy};
use crate::config::metrics::{Metrics, MetricsRecorder};
use crate::config::stop::Stop;
use crate::config::time::millis;
use crate::driver::DriverRequest;
use crate::driver::requests::memory_budget::MemoryBudget;
use crate::handle::{Deadline, Node, RETRY_PAUSE};
use crate::health::diagnosis::baselines::Baselines;
use crate::health::fault_tolerance::FaultTolerance;
use crate::health::report::SharedReport;
use crate::health::status::Status;
use crate::health::witness::WitnessStatus;
use crate::messages::identity::MachineName;
use crate::state::reply::RequestError;
use crate::state::system;
use deadline::Settings;
use holm_raft_core::MemberId;
use holm_raft_core::bug;
use holm_transport::KeyRing;
use machine_type::MachineType;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

/// The part of a [`Node`] that does not depend on the state machine's type. The member stops when
/// its last handle is dropped.
#[derive(Clone)]
pub struct Handle {
    pub(crate) requests: mpsc::Sender<DriverRequest>,
    pub(crate) settings: Settings,
    /// The name for the notes of this handle's proposals.
    pub(super) author: Option<Arc<str>>,
    pub(super) shared: Arc<Shared>,
}

/// What all handles of a member have in common.
#[cfg_attr(test, derive(Clone))]
pub struct Shared {
    pub(super) machine: MachineType,
    /// The runtime on which the member was opened.
    pub(super) runtime: tokio::runtime::Handle,
    /// The end of the period in which a sole founder listens for an existing cluster.
    pub(super) listens_until: Option<Instant>,
    pub(super) status: watch::Receiver<Status>,
    pub(crate) report: SharedReport,
    pub(super) baselines: Arc<Mutex<Baselines>>,
    pub(super) stopped: watch::Receiver<Option<Stop>>,
    /// Notified when the known leader changes or the member stops. The status channel is not used
    /// for this purpose, because the order in which a `watch` channel wakes its waiters depends on
    /// process-wide state, and a simulation could not reproduce that order from a seed.
    pub(super) leader_changed: Arc<Notify>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The system state as applied on this member: Holm's own replicated data, such as claims,
    /// tickets and session keys.
    pub(crate) system: Arc<system::SharedState>,
    pub(super) groups: sending::GroupQueues,
    /// Limits the total size of the commands that wait for a reply.
    pub(super) command_budget: Arc<MemoryBudget>,
    /// The state that [`backup`](Node::backup) needs.
    pub(super) backups: Arc<BackupState>,
    /// Limits the number of open [`Watch`](crate::Watch) streams.
    pub(crate) watch_budget: Arc<MemoryBudget>,
    pub(crate) metrics: Arc<MetricsRecorder>,
    /// The dialing rules of this member's topology, which are not replicated.
    pub links: Vec<Link>,
}

/// The data that [`Node::backup`] shares between all handles to a member.
#[derive(Debug)]
pub(crate) struct BackupState {
    pub(crate) cluster: String,
    pub(crate) member: MemberId,
    pub(crate) machine: MachineName,
    /// Limits the member to one backup at a time.
    pub(crate) budget: Arc<MemoryBudget>,
}

impl Deref for Handle {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Handle {
    /// Implements [`Node::shutdown`](crate::Node::shutdown).
    pub async fn shutdown(&self) -> Stop {
        // Sending fails only if the member has already stopped.
        let _ = self.requests.send(DriverRequest::Shutdown).await;
        bug!(ShutdownReturnsEarly => return Stop::Shutdown);
        self.stopped().await
    }

    /// Wraps the handle. `S` is the member's state machine, or [`Untyped`](crate::handle::Untyped).
    pub(crate) const fn into_node<S: StateMachine>(self) -> Node<S> {
        Node { handle: self, state_machine: PhantomData }
    }

    /// Implements [`Node::id`].
    pub const fn id(&self) -> u64 {
        self.settings.node
    }

    /// Implements [`Node::is_witness`].
    pub const fn is_witness(&self) -> bool {
        self.settings.is_witness
    }

    /// Returns the `witness` of the [report](Self::report), without copying the rest.
    pub fn witness(&self) -> Option<WitnessStatus> {
        self.report.read().witness
    }

    /// Implements [`Node::fault_tolerance`].
    pub fn fault_tolerance(&self) -> Option<FaultTolerance> {
        let situation = self.report.read().situation.clone()?;
        Some(situation.with_links(&self.status_now()).fault_tolerance())
    }

    /// Fails on a witness, which stores no data.
    pub(crate) fn require_data(&self) -> Result<(), Error> {
        bug!(WitnessBlamesItsDisk => if self.is_witness() { return Err(Error::DiskFull) });
        if self.is_witness() { Err(Error::Witness) } else { Ok(()) }
    }

    /// Returns this handle's timeout as configured. [`default_timeout`](Self::default_timeout) has
    /// the value in effect on long links.
    pub const fn request_timeout(&self) -> Duration {
        self.settings.request_timeout
    }

    /// Implements [`Node::with_request_timeout`].
    pub fn with_request_timeout(&self, request_timeout: Duration) -> Self {
        let settings = Settings { request_timeout, is_default_timeout: false, ..self.settings };
        Self { settings, ..self.clone() }
    }

    /// Implements [`Node::status`].
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Implements [`Node::time_until`].
    pub fn time_until(&self, expiry: Duration) -> Duration {
        bug!(RemainingTtlIgnoresLogTime => return expiry);
        let now = Duration::from_millis(self.system.capped_now().0);
        expiry.saturating_sub(now).max(Duration::from_millis(1))
    }

    /// Implements [`Node::random`].
    pub fn random(&self) -> u64 {
        bug!(RandomTakenFromClock => return self.clock.now());
        self.entropy.draw()
    }

    /// Implements [`Node::status_now`].
    pub fn status_now(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Implements [`Node::state_problem`].
    pub fn state_problem(&self) -> Option<StateProblem> {
        self.report.read().state.as_ref()?.state_problem.clone()
    }

    /// Fails if a majority of the voters has another state than this member.
    pub(super) fn refuse_if_outvoted(&self) -> Result<(), Error> {
        bug!(OutvotedMemberServes => return Ok(()));
        if self.system.is_outvoted.load(Ordering::Relaxed)
            && let Some(problem) = self.state_problem()
        {
            return Err(Error::StateUnavailable { problem });
        }
        Ok(())
    }

    /// Converts a failure to its error, which names the state machine if that is the cause.
    pub(super) fn request_error(&self, deadline: &Deadline, failure: RequestError) -> Error {
        match self.state_problem().filter(StateProblem::blocks_requests) {
            Some(problem) if matches!(failure, RequestError::Refused | RequestError::Busy) => {
                Error::StateUnavailable { problem }
            }
            _ => deadline.error(failure),
        }
    }

    /// Implements [`Node::metrics`].
    pub fn metrics(&self) -> Metrics {
        self.metrics.snapshot()
    }

    /// Implements [`Node::placement`].
    pub fn placement(&self) -> Placement {
        self.report.read().placement.clone()
    }

    /// Implements [`Node::change_secrets`].
    pub async fn change_secrets(&self, ring: KeyRing) -> Result<(), Error> {
        self.ask_driver(|reply| DriverRequest::ChangeSecrets { ring, reply }).await?
    }

    /// Implements [`Node::stopped`].
    pub async fn stopped(&self) -> Stop {
        let stop = self.wait_for_status(|_| self.stopped.borrow().clone()).await;
        bug!(ShutdownReportedAsFault => if let Stop::Shutdown = stop {
            return Stop::Fault("the driver's task has ended".into());
        });
        stop
    }

    /// Sends a request to the driver, and waits for the response without a timeout.
    pub(super) async fn ask_driver<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> DriverRequest,
    ) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| self.stopped_error())?;
        response.await.map_err(|_| self.stopped_error())
    }

    /// Converts a caller's deadline to a time on the member's clock, in milliseconds.
    pub(crate) fn clock_deadline_ms(&self, deadline: &Deadline) -> u64 {
        self.clock.now().saturating_add(millis(deadline.remaining()))
    }

    /// Waits before a retry, until the leader changes or [`RETRY_PAUSE`] elapses. Returns `false`
    /// if the deadline has passed.
    pub(crate) async fn pause_before_retry(&self, deadline: &Deadline) -> bool {
        bug!(RetryPauseOverruns => tokio::time::sleep(RETRY_PAUSE).await);
        deadline.at_most(RETRY_PAUSE).run(self.leader_changed.notified()).await;
        Instant::now() < deadline.expires_at
    }

    /// Builds the error for a request that was dropped. A failing applier drops its requests before
    /// the driver publishes the reason.
    pub(crate) async fn wait_for_stop_error(&self) -> Error {
        let published = self.wait_for_status(|status| status.stopped.as_ref().map(drop));
        Box::pin(Deadline::new(self.default_timeout()).run(published)).await;
        self.stopped_error()
    }

    /// Builds the error for a member that has stopped, with the reason from its status.
    pub(crate) fn stopped_error(&self) -> Error {
        bug!(StopReportedAsTimeout => return Error::Unavailable { waited: self.request_timeout() });
        let reason = self.status.borrow().stopped.clone();
        Error::Stopped { why: reason.unwrap_or_else(|| "the driver's task has ended".into()) }
    }
}

/// A handle that does not keep its member running.
#[derive(Clone)]
pub(crate) struct WeakHandle {
    requests: mpsc::WeakSender<DriverRequest>,
    pub(super) settings: Settings,
    author: Option<Arc<str>>,
    pub(super) shared: Arc<Shared>,
}

impl WeakHandle {
    pub(crate) fn downgrade(handle: &Handle) -> Self {
        let Handle { requests, settings, author, shared } = handle.clone();
        Self { requests: requests.downgrade(), settings, author, shared }
    }

    /// Waits until the member knows a leader, and returns a full handle unless it has stopped.
    pub(crate) async fn upgrade_with_leader(&self) -> Option<Handle> {
        let is_running = self.shared.wait_for_status(|status| match status.stopped {
            Some(_) => Some(false),
            None => status.leader.map(|_| true),
        });
        if is_running.await { self.upgrade() } else { None }
    }

    /// Returns a full handle, or `None` if all full handles have been dropped.
    pub(crate) fn upgrade(&self) -> Option<Handle> {
        let Self { requests, settings, author, shared } = self.clone();
        Some(Handle { requests: requests.upgrade()?, settings, author, shared })
    }
}
