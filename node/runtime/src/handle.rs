//! [`Node`], the handle through which an application uses a running member.
//!
//! A handle owns no Raft state. Each method sends a `DriverRequest` to the driver (the task that
//! runs Raft for the member) and waits for the response. Where a retry is safe, the method retries
//! until its deadline.

mod admission;
mod backup;
mod batch;
mod builder;
mod calls;
pub mod client;
mod client_session;
pub(crate) mod deadline;
mod events;
mod eviction;
pub mod failover;
mod fingerprint;
mod internals;
pub mod join;
mod leadership;
mod maintenance;
pub(crate) mod membership;
pub mod read;
pub mod remote;
mod requirements;
mod settings;
mod store_limits;
pub(crate) mod tickets;
mod verify;
mod versions;
mod whole_state;

pub use backup::BackupStream;
pub use builder::NodeBuilder;
pub use calls::RpcError;
pub(crate) use deadline::{Deadline, Effect};
pub use events::Subscription;
pub use internals::NodeInternals;
pub use join::access::fetch_access_rules;
pub use leadership::Leadership;
pub use maintenance::SnapshotReport;
pub use verify::{MemberVerdict, Verdict, Verification};
pub use versions::{MemberVersion, Versions};

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::fault_tolerance::{FaultTolerance, Situation};
use crate::cluster::placement::Placement;
use crate::cluster::problem::StateProblem;
use crate::cluster::status::Status;
use crate::cluster::timeouts::Timeouts;
use crate::cluster::witness::WitnessStatus;
use crate::config::environment::{Clock, Entropy};
use crate::config::metrics::{Metrics, MetricsRecorder};
use crate::config::stop::Stop;
use crate::config::time::millis;
use crate::driver::memory_budget::{MemoryBudget, Reservation};
use crate::driver::{DriverRequest, Proposal};
use crate::handle::client::Client;
use crate::handle::deadline::Settings;
use crate::handle::read::{Consistency, ReadOptions, ReadResult};
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::{Applied, ProposalOutput, RequestError};
use crate::state::system::{Command, LogPosition, Reply, State};
use crate::state::{replica, system};
use backup::BackupState;
use bytes::Bytes;
use holm_raft_core::bug;
use holm_raft_core::limit::{self, Limit};
use holm_state::codec;
use holm_transport::KeyRing;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

/// A handle to a running member of a cluster, which replicates the state machine `S`.
///
/// Start a member with [`Node::builder`] or its shorthand [`Node::open`]. The member runs as
/// background tasks on the current tokio runtime. Handles are cheap to clone, and all clones refer
/// to the same member. The member stops when [`shutdown`](Self::shutdown) is called, when the last
/// handle is dropped, or after a fatal error, which [`stopped`](Self::stopped) reports.
///
/// Every operation works on every member: a follower forwards proposals and membership changes to
/// the leader, and waits through an election if necessary. Operations that depend on other members
/// fail after [`Config::request_timeout`](crate::Config::request_timeout). After a timeout, a
/// proposal may still take effect, so retry it only with an idempotency key or through a
/// [`Client`].
///
/// - Write: [`propose`](Self::propose), [`propose_with`](Self::propose_with),
///   [`propose_batch`](Self::propose_batch), [`client`](Self::client), [`lead`](Self::lead).
/// - Read: [`read`](Self::read), [`read_lease`](Self::read_lease), [`read_from`](Self::read_from),
///   [`read_local`](Self::read_local), [`watch`](Self::watch).
/// - Events: [`subscribe`](Self::subscribe), [`deliver`](Self::deliver).
/// - Membership: [`members`](Self::members), [`change_members`](Self::change_members),
///   [`invite`](Self::invite), [`transfer`](Self::transfer).
/// - Operations: [`status`](Self::status), [`metrics`](Self::metrics), [`backup`](Self::backup),
///   [`snapshot`](Self::snapshot), [`verify`](Self::verify), [`version`](Self::version),
///   [`change_secrets`](Self::change_secrets).
/// - Calls to other members: [`call`](Self::call), [`serve_calls`](Self::serve_calls).
/// - Rendezvous: [`placement`](Self::placement), [`claim`](Self::claim).
/// - Web users: [`sessions`](Self::sessions), [`tickets`](Self::tickets).
///
/// # Example
///
/// ```
/// # extern crate holm_runtime as holm;
/// use holm::store::{Command, Store};
/// use holm::{Config, Node, ProposeOptions};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut nodes = Vec::new();
/// for config in Config::local_cluster(3).await? {
///     nodes.push(Node::open(config, Store::default()).await?);
/// }
///
/// // With an idempotency key, a retry on any member takes effect only once.
/// let add = || Command::Add { name: "orders".into(), by: 1 };
/// let options = ProposeOptions::with_key("order-17");
/// let first = nodes[0].propose_with(add(), options.clone()).await?;
/// let retry = nodes[1].propose_with(add(), options).await?;
/// assert_eq!(retry.index, first.index);
///
/// // A linearizable read on a third member sees the write.
/// assert_eq!(nodes[2].read(|store| store.counter("orders")).await?, 1);
///
/// for node in nodes {
///     node.shutdown().await;
/// }
/// # Ok(())
/// # }
/// ```
pub struct Node<S: StateMachine> {
    pub(crate) requests: mpsc::Sender<DriverRequest>,
    status: watch::Receiver<Status>,
    placement: watch::Receiver<Placement>,
    timeouts: watch::Receiver<Timeouts>,
    witness: watch::Receiver<Option<WitnessStatus>>,
    situation: watch::Receiver<Option<Situation>>,
    stopped: watch::Receiver<Option<Stop>>,
    /// Notified when the known leader changes or the member stops. The status channel is not used
    /// for this purpose, because the order in which a `watch` channel wakes its waiters depends on
    /// process-wide state, and a simulation could not reproduce that order from a seed.
    leader_changed: Arc<Notify>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The system state as applied on this member: Holm's own replicated data, such as claims,
    /// tickets and session keys.
    pub(crate) system: Arc<system::SharedState>,
    /// Limits the total size of the commands that wait for a reply.
    command_budget: Arc<MemoryBudget>,
    /// The state that [`backup`](Self::backup) needs.
    backups: Arc<BackupState>,
    /// Limits the number of open [`Watch`](crate::Watch) streams.
    watch_budget: Arc<MemoryBudget>,
    /// The time on `clock` until which proposals assume that no member is older than 0.1.4.
    no_old_member_until_ms: Arc<AtomicU64>,
    pub(crate) settings: Settings,
    pub(crate) metrics: Arc<MetricsRecorder>,
    state_machine: PhantomData<fn() -> S>,
}

impl<S: StateMachine> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// Options for [`Node::propose_with`].
#[derive(Clone, Debug, Default)]
pub struct ProposeOptions {
    /// An idempotency key of 1 to 128 bytes, which makes retries safe. If the same command is
    /// proposed again with the same key within
    /// [`idempotency_retention`](crate::Config::idempotency_retention), the command is applied only
    /// once and the retry receives the original reply.
    ///
    /// The order of hash maps and hash sets does not matter. If the attempts differ otherwise, for
    /// example in a timestamp, use [`Node::with_fingerprint`].
    pub key: Option<Bytes>,
    /// The timeout of this proposal. `None` selects
    /// [`request_timeout`](crate::Config::request_timeout).
    pub timeout: Option<Duration>,
}

impl ProposeOptions {
    /// Returns the default options with the idempotency [`key`](Self::key), which may be a string,
    /// bytes, or the value of an HTTP header.
    #[must_use]
    pub fn with_key(key: impl AsRef<[u8]>) -> Self {
        Self { key: Some(Bytes::copy_from_slice(key.as_ref())), timeout: None }
    }

    /// Sets the timeout.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

impl<S: StateMachine> Clone for Node<S> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            status: self.status.clone(),
            placement: self.placement.clone(),
            timeouts: self.timeouts.clone(),
            witness: self.witness.clone(),
            situation: self.situation.clone(),
            stopped: self.stopped.clone(),
            leader_changed: Arc::clone(&self.leader_changed),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            system: Arc::clone(&self.system),
            command_budget: Arc::clone(&self.command_budget),
            backups: Arc::clone(&self.backups),
            watch_budget: Arc::clone(&self.watch_budget),
            no_old_member_until_ms: Arc::clone(&self.no_old_member_until_ms),
            settings: self.settings,
            metrics: Arc::clone(&self.metrics),
            state_machine: PhantomData,
        }
    }
}

impl<S: StateMachine> Node<S> {
    /// Proposes a command and waits until this member has applied the command. Any member accepts
    /// proposals: a follower forwards them to the leader.
    ///
    /// Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// After [`Error::Unknown`] or [`Error::Stopped`], the command may or may not take effect.
    /// After [`Error::ReplyLost`], the command has taken effect. After any other error, the command
    /// never takes effect.
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, Error> {
        self.propose_with(command, ProposeOptions::default()).await
    }

    /// Like [`propose`](Self::propose), with an idempotency key or a custom timeout.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn propose_with(
        &self,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<Applied<S::Reply>, Error> {
        // The command may be large and the wait long, so keep only the encoded copy.
        let body = Body::Command(self.encode(&command)?);
        let key = self.caller_key(options.key, &command, &body)?;
        let version = S::required_version(&command);
        drop(command);

        let deadline = self.proposal_deadline(options.timeout);
        self.require_version(version, &deadline).await?;
        let output = self.propose_under_key(body, key, &deadline).await?;
        Ok(output.into_applied())
    }

    /// Creates a [`Client`], which proposes through this member and retries each command with
    /// exactly-once semantics.
    #[must_use]
    pub fn client(&self) -> Client<S> {
        Client::new(self.clone())
    }

    /// Proposes `body` and retries until the command is applied or the deadline passes. An attempt
    /// with an unknown outcome is retried only if `dedup` guarantees that the command takes effect
    /// at most once.
    pub(crate) async fn propose_with_retries(
        &self,
        body: Body,
        dedup: Dedup,
        deadline: &Deadline,
    ) -> Result<ProposalOutput<S::Reply>, Error> {
        let pending = self.metrics.start_proposal(deadline.started_at);
        let reservation = self.command_budget.reserve(body.bytes().len());
        limit::is_hit(Limit::WaitingBytes, reservation.is_none());
        let reservation = reservation.ok_or(Error::Busy { limit: Limit::WaitingBytes.name() })?;

        // Count the command's growth against the store's size limit while it is in flight.
        let charge = match self.admit_quickly(&body) {
            Some(charge) => charge,
            None => Box::pin(self.admit_exactly(&body, &dedup, deadline)).await?,
        };

        let command = Arc::new((body, reservation));
        let mut effect = Effect::None;
        let result = self.attempt_proposal(command, dedup, deadline, &mut effect).await;
        let output = result.map_err(|error| deadline.final_error(effect, error))?;

        // The store's size now includes the command, so its growth must not count twice.
        charge.settle();
        Ok(pending.succeed(output))
    }

    /// Makes the attempts of a proposal, and returns the result of the last one. Records in
    /// `effect` whether an earlier attempt may have taken effect.
    async fn attempt_proposal(
        &self,
        command: Arc<(Body, Reservation)>,
        mut dedup: Dedup,
        deadline: &Deadline,
        effect: &mut Effect,
    ) -> Result<ProposalOutput<S::Reply>, Error> {
        // A large command gets more time, for as long as the links are transmitting.
        let (body, _) = &*command;
        let extended_until = deadline.extended_for(body.bytes().len());
        let mut may_evict = true;
        loop {
            let (reply, response) = oneshot::channel();
            let proposal = Proposal {
                command: Arc::clone(&command),
                deduplication: dedup.clone(),
                deadline: extended_until,
                leader_term: self.settings.leader_term,
                reply: Box::new(reply),
            };
            self.send_request(DriverRequest::Propose(proposal))?;

            let is_transmitting = || self.timeouts.borrow().is_transmitting;
            let failure =
                match deadline.run_extended(response, extended_until, is_transmitting).await {
                    Some(Ok(Ok(output))) => return Ok(output),
                    Some(Ok(Err(failure))) => failure,
                    // The driver has stopped and dropped the reply channel.
                    Some(Err(_)) => return Err(self.wait_for_stop_error().await),
                    None => {
                        bug!(TimeoutMeansNoEffect => return Err(deadline.unavailable()));
                        return Err(deadline.unknown());
                    }
                };

            match failure {
                // This attempt had no effect, for example because there was no leader.
                RequestError::Refused => {}
                RequestError::Unknown if can_retry(&dedup) => *effect = Effect::Possible,
                // The cache of replies is full. Try once to make room by evicting large replies.
                RequestError::KeysFull { limit: Limit::IdempotencyBytes }
                | RequestError::SessionsFull { limit: Limit::SessionBytes } => {
                    if !std::mem::take(&mut may_evict) || !self.evict_replies(deadline).await {
                        return Err(deadline.error(failure));
                    }
                }
                other => return Err(self.request_error(deadline, other)),
            }

            if !self.pause_before_retry(deadline).await {
                return Err(self.request_error(deadline, failure));
            }
            bug!(RetryWithoutItsKey => if can_retry(&dedup) { dedup = Dedup::None });
        }
    }

    /// Encodes a command, and checks that the encoding fits the size limit and can be decoded
    /// again.
    pub(crate) fn encode(&self, command: &S::Command) -> Result<Bytes, Error> {
        let encoded = codec::to_bytes(command).map_err(Error::Encode)?;
        check_size("a command", encoded.len(), self.settings.command_bytes_max)?;

        // A committed command that cannot be decoded would stop every member.
        (S::HOLM_HOOKS.check_encoded)(&encoded).map_err(Error::Encode)?;
        Ok(encoded)
    }

    /// Returns this member's id, [`Config::node`](crate::Config::node).
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.settings.node
    }

    /// Whether this member is the [witness](crate::topology::Member::witness). A witness ignores
    /// the state machine with which it was opened. Its proposals, reads, watches, backups and
    /// membership changes fail with [`Error::Witness`].
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        self.settings.is_witness
    }

    /// Returns the state of the cluster's witness, or `None` if the cluster has no witness.
    #[must_use]
    pub fn witness(&self) -> Option<WitnessStatus> {
        *self.witness.borrow()
    }

    /// Returns which losses of a member or a site the cluster would survive now, or `None` while
    /// this member has no leader. A follower knows the progress from the leader's reports, and
    /// a silent failure shows only once the link has timed out.
    #[must_use]
    pub fn fault_tolerance(&self) -> Option<FaultTolerance> {
        let situation = self.situation.borrow().clone()?;
        Some(situation.with_links(&self.status_now()).fault_tolerance())
    }

    /// Fails on a witness, which stores no data.
    pub(crate) fn require_data(&self) -> Result<(), Error> {
        bug!(WitnessBlamesItsDisk => if self.is_witness() { return Err(Error::DiskFull) });
        if self.is_witness() { Err(Error::Witness) } else { Ok(()) }
    }

    /// Returns the default timeout of proposals and reads through this handle, as configured.
    /// [`timeouts`](Self::timeouts) has the value in effect on long links.
    #[must_use]
    pub const fn request_timeout(&self) -> Duration {
        self.settings.request_timeout
    }

    /// Returns a handle to the same member with a different default
    /// [`request_timeout`](Self::request_timeout).
    #[must_use]
    pub fn with_request_timeout(&self, request_timeout: Duration) -> Self {
        let settings = Settings { request_timeout, is_default_timeout: false, ..self.settings };
        Self { settings, ..self.clone() }
    }

    /// Returns a channel that publishes the member's status whenever the status changes. An idle
    /// member updates its traffic counts, routes and errors once a second, or in a larger cluster
    /// after at most a second for each four members.
    ///
    /// **Do not hold the result of `borrow` or `wait_for` across an `await`.** That guard locks the
    /// status, and the member blocks until the guard is dropped. [`status_now`](Self::status_now)
    /// returns a copy instead.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Returns the cluster's epoch, a number that is 0 for a new cluster and changes with each
    /// disaster recovery or restore from a backup.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn epoch(&self) -> Result<u64, Error> {
        // A new member learns the epoch only when it applies an entry, so catch up first.
        self.read(|_| ()).await?;
        bug!(EpochNotReported => return Ok(0));
        Ok(self.system.epoch())
    }

    /// Estimates the time until `expiry`, a [log time](crate::Position::time) at which something in
    /// the state is [due](StateMachine::due). Add the result to the current date to get the date of
    /// the expiry. The estimate also counts down between log entries. It is at least 1 ms, because
    /// an item exists until the log entry that expires it is applied.
    #[must_use]
    pub fn time_until(&self, expiry: Duration) -> Duration {
        let now = Duration::from_millis(self.system.capped_now().0);
        expiry.saturating_sub(now).max(Duration::from_millis(1))
    }

    /// Returns a random number from the member's [`Entropy`] source. In a simulation, the seed
    /// determines the number.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.entropy.draw()
    }

    /// Returns a copy of the member's current status.
    #[must_use]
    pub fn status_now(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns the current problem of this member's state machine, if it has one. The member's own
    /// entry in [`Status::members`] has the same as text, in `last_error`.
    #[must_use]
    pub fn state_problem(&self) -> Option<StateProblem> {
        self.system.problem().clone()
    }

    /// Converts a failure to its error, which names the state machine if that is the cause.
    fn request_error(&self, deadline: &Deadline, failure: RequestError) -> Error {
        match self.state_problem().filter(StateProblem::blocks_requests) {
            Some(problem) if matches!(failure, RequestError::Refused | RequestError::Busy) => {
                Error::StateUnavailable { problem }
            }
            _ => deadline.error(failure),
        }
    }

    /// Returns the counters and histograms that this member has collected since it was opened.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.metrics.snapshot()
    }

    /// Returns how often this member has detected corruption since it was opened, by file kind:
    /// `log` or `snapshot`.
    #[must_use]
    pub fn corruptions(&self) -> Vec<(&'static str, u64)> {
        self.metrics.corruptions().to_vec()
    }

    /// Returns the placement, which assigns application keys to members by rendezvous hashing. The
    /// placement is computed from the latest configuration that this member knows to be committed,
    /// and may lag by one Raft tick.
    #[must_use]
    pub fn placement(&self) -> Placement {
        self.placement.borrow().clone()
    }

    /// Replaces this member's cluster secrets, the shared secrets that authenticate connections
    /// between members. New connections use the first secret of `ring`, and all secrets of `ring`
    /// are accepted. Existing connections stay open. When this method returns, [`Status::secrets`]
    /// lists the new secrets, if links are encrypted.
    ///
    /// To rotate a secret without downtime, complete each of three steps on all members before the
    /// next step: append the new secret, move the new secret to the front, and remove the old
    /// secret.
    ///
    /// The next start reads [`security`](crate::Config::security) again, so update the
    /// configuration too. Dropping the future does not undo the change.
    ///
    /// # Errors
    /// [`Error::Insecure`] or [`Error::Stopped`].
    pub async fn change_secrets(&self, ring: KeyRing) -> Result<(), Error> {
        self.ask_driver(|reply| DriverRequest::ChangeSecrets { ring, reply }).await?
    }

    /// Waits until the member has stopped, and returns the reason. A member also stops when its
    /// tokio runtime is dropped.
    pub async fn stopped(&self) -> Stop {
        self.wait_for_status(|_| self.stopped.borrow().clone()).await
    }

    /// Shuts the member down gracefully, and returns when the member has stopped.
    ///
    /// For at most two election timeouts, the member keeps running, so that it can transfer
    /// leadership if it is the leader and reply to waiting proposals. Then the member closes its
    /// connections, and remaining callers receive [`Error::Stopped`]. Acknowledged commands are
    /// already durable.
    pub async fn shutdown(&self) -> Stop {
        // Sending fails only if the member has already stopped.
        let _ = self.requests.send(DriverRequest::Shutdown).await;
        bug!(ShutdownReturnsEarly => return Stop::Shutdown);
        self.stopped().await
    }

    /// Sends a request to the driver, and waits for the response without a timeout.
    async fn ask_driver<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> DriverRequest,
    ) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| self.stopped_error())?;
        response.await.map_err(|_| self.stopped_error())
    }

    /// Queues a request for the driver without waiting. Fails if the queue is full or the member
    /// has stopped, or if the member is a witness and the request needs the data.
    pub(crate) fn send_request(&self, request: DriverRequest) -> Result<(), Error> {
        use DriverRequest::{Copy, Membership, Propose, Read, ReadLocal};
        if let Propose(_) | Read { .. } | ReadLocal { .. } | Copy { .. } | Membership { .. } =
            request
        {
            self.require_data()?;
        }

        bug!(BusyWithoutCause => if self.random().is_multiple_of(200) {
            return Err(Error::Busy { limit: Limit::InboxRequests.name() });
        });
        bug!(StoppedWithoutCause => if self.random().is_multiple_of(200) {
            return Err(self.stopped_error());
        });
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                limit::record_hit(Limit::InboxRequests);
                Error::Busy { limit: Limit::InboxRequests.name() }
            }
            mpsc::error::TrySendError::Closed(_) => self.stopped_error(),
        })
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
        let reason = self.status.borrow().stopped.clone();
        Error::Stopped { why: reason.unwrap_or_else(|| "the driver's task has ended".into()) }
    }
}

/// Whether an attempt with an unknown outcome may be repeated.
fn can_retry(dedup: &Dedup) -> bool {
    bug!(PlainProposalRetried => return true);
    dedup.is_retryable()
}

/// The longest pause before a refused request is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Returns [`Error::TooLarge`] if `bytes` exceeds `limit`. `subject` names the value in the error
/// message.
pub(crate) fn check_size(subject: &'static str, bytes: usize, limit: usize) -> Result<(), Error> {
    if bytes > limit { Err(Error::TooLarge { what: subject, bytes, limit }) } else { Ok(()) }
}

impl<S: StateMachine> Node<S> {
    /// Proposes a command for the system state (Holm's own replicated data, such as leases and
    /// session keys), and waits until this member has applied the command. The command takes effect
    /// at most once despite retries: unless the command is idempotent, it gets a random idempotency
    /// key. Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub(crate) async fn propose_system(&self, command: &Command) -> Result<Applied<Reply>, Error> {
        let bytes = command.encode();
        let dedup = if command.is_idempotent() {
            Dedup::Idempotent
        } else {
            let key = [self.entropy.draw().to_le_bytes(), self.entropy.draw().to_le_bytes()];
            let key = Bytes::copy_from_slice(key.as_flattened());
            Dedup::Keyed(replica::system_idempotency_key(key, &bytes, self.retention_ms()))
        };

        let deadline = Deadline::new(self.default_timeout());
        let body = Body::System(bytes);
        match self.propose_with_retries(body.clone(), dedup, &deadline).await {
            // The cluster's table of idempotency keys is full. Clients must not be able to block
            // system commands that way, so propose the command without a key. An attempt with an
            // unknown outcome is then not retried.
            Err(Error::KeysFull { .. }) => {
                Ok(self.propose_with_retries(body, Dedup::None, &deadline).await?.into_system())
            }
            other => Ok(other?.into_system()),
        }
    }

    /// Runs `read` on the system state (Holm's own replicated data, such as leases and session
    /// keys) with the given consistency level.
    ///
    /// # Errors
    /// As for [`read_with`](Self::read_with).
    pub(crate) async fn read_system<R>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&State, LogPosition) -> R,
    ) -> Result<ReadResult<R>, Error> {
        let options = ReadOptions { consistency, timeout: None };
        // One task applies log entries to both the system state and the application's state. After
        // an empty read of the application's state, the system state therefore has the requested
        // consistency too.
        self.read_with(options, |_| ()).await?;
        if matches!(consistency, Consistency::Linearizable | Consistency::Lease) {
            // From now on, the state is known to be no older than before the last restart.
            self.system.set_caught_up();
        }

        Ok(self.system.with_state(|state, position| ReadResult {
            value: read(state, position),
            index: position.index,
        }))
    }
}

/// A handle that does not keep its member running.
pub(crate) struct WeakNode<S: StateMachine> {
    requests: mpsc::WeakSender<DriverRequest>,
    /// The other fields of the handle. The request channel of this `Node` is a closed placeholder.
    template: Node<S>,
}

impl<S: StateMachine> WeakNode<S> {
    pub(crate) fn downgrade(node: &Node<S>) -> Self {
        let (closed_sender, _) = mpsc::channel(1);
        let template = Node { requests: closed_sender, ..node.clone() };
        Self { requests: node.requests.downgrade(), template }
    }

    /// Returns a full handle, or `None` if all full handles have been dropped.
    pub(crate) fn upgrade(&self) -> Option<Node<S>> {
        Some(Node { requests: self.requests.upgrade()?, ..self.template.clone() })
    }
}

#[cfg(test)]
mod tests {
    mod warnings;

    use super::NodeInternals;
    use crate::Node;
    use crate::cluster::error::Error;
    use crate::cluster::members::{Change, LeaderResponse, MembershipError, Refusal};
    use crate::cluster::status::Status;
    use crate::driver::DriverRequest;
    use crate::state::reply::RequestError;
    use crate::testing::Cluster;
    use holm_raft_core::Index;
    use holm_store::store::Store;
    use std::time::Duration;
    use tokio::sync::{mpsc, watch};

    /// Runs `call` against a mock driver that passes each request to `respond`. After `count`
    /// requests, the driver's inbox is full.
    async fn with_mock_driver<T>(
        count: usize,
        mut respond: impl FnMut(DriverRequest),
        call: impl AsyncFnOnce(Node<Store>) -> T,
    ) -> T {
        let node = Cluster::<Store>::start(1).await.take(1);
        let (requests, mut received) = mpsc::channel(1);
        let handle = Node { requests: requests.clone(), ..node.clone() };
        let driver = async {
            for _ in 0..count {
                respond(received.recv().await.unwrap());
            }
            assert!(requests.try_send(DriverRequest::Shutdown).is_ok());
            std::future::pending().await
        };
        tokio::select! {
            biased;
            never = driver => never,
            result = call(handle) => result,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn full_inbox_after_unknown_outcome_is_not_busy() {
        for failure in [RequestError::Refused, RequestError::Unknown] {
            let respond = |request| {
                let DriverRequest::Propose(proposal) = request else { panic!() };
                proposal.reply.fail(failure);
            };
            let result = with_mock_driver(1, respond, async |node| node.propose_no_op().await);
            match (failure, result.await.unwrap_err()) {
                (RequestError::Refused, Error::Busy { .. })
                | (RequestError::Unknown, Error::Unknown { .. }) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn change_after_unknown_outcome_reports_no_false_failure() {
        use LeaderResponse::{Changed, OutcomeUnknown, Refused};
        for (retries, expected) in [
            (vec![], "Failed(Unknown"),
            (vec![Refused(Refusal::Moved { now: 9 })], "Failed(Unknown"),
            (vec![Refused(Refusal::Behind { node: 2 })], "Failed(Unknown"),
            (vec![Refused(Refusal::Pending), Changed { index: 9 }], "Ok"),
            (vec![Refused(Refusal::Unknown { node: 2 })], "Refused"),
        ] {
            let count = 1 + retries.len();
            let mut responses = [OutcomeUnknown].into_iter().chain(retries);
            let respond = |request| {
                let DriverRequest::Membership { reply, .. } = request else { panic!() };
                reply.send(responses.next().unwrap()).unwrap();
            };
            let result = with_mock_driver(count, respond, async |node| {
                node.change_members(Change::Promote { node: 2 }, Some(Index(1))).await
            });
            let result = format!("{:?}", result.await);
            assert!(result.contains(expected), "{result} instead of {expected}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_in_progress_at_timeout_is_not_refused() {
        let result = with_mock_driver(2, std::mem::forget, async |node| {
            node.with_request_timeout(Duration::ZERO).transfer(Some(2)).await
        });
        assert_eq!(result.await, Err(Error::Unknown { waited: Duration::ZERO }.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn single_member_election_notifies_waiters() {
        let node = Cluster::<Store>::new(1).open(1).await;
        let mut status = node.status();
        while status.borrow_and_update().leader.is_none() {
            let leader_changed = std::pin::pin!(node.leader_changed.notified());
            // If both branches are ready, prefer the notification.
            tokio::select! {
                biased;
                () = leader_changed => {}
                _ = status.wait_for(|status| status.leader.is_some()) => panic!("there was no notification"),
            }
        }
        node.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_with_lost_response_is_not_repeated() {
        let node = Cluster::<Store>::start(1).await.take(1);
        let timeout = node.transfer_timeout();
        let cases = [
            (None, 2, Ok(2)),
            (Some(3), 3, Ok(3)),
            (None, 1, Err(MembershipError::Failed(Error::Unknown { waited: timeout }))),
            (Some(3), 2, Err(MembershipError::Refused(Refusal::NotTakenOver { to: 3 }))),
        ];
        for (to, next, expected) in cases {
            // A mock driver: member 1 is the leader at first, then the member `next`.
            let (requests, mut received) = mpsc::channel(1);
            let (status_sender, status) =
                watch::channel(Status { leader: Some(1), ..Status::default() });
            let handle = Node { requests, status, ..node.clone() };
            let transfer = async move { handle.transfer(to).await };
            let driver = async {
                let Some(DriverRequest::Membership { reply, .. }) = received.recv().await else {
                    panic!()
                };
                status_sender.send_modify(|status| status.leader = Some(next));
                reply.send(LeaderResponse::OutcomeUnknown).unwrap();
                assert!(received.recv().await.is_none(), "the transfer is requested only once");
            };
            assert_eq!(tokio::join!(transfer, driver).0, expected);
        }
    }
}
