//! The public methods of [`Node`], in reading order. Those of the built-in store are in `store`.
//!
//! Each method has its documentation, and a line or two that call the `Handle` or the type that it
//! returns. Lower modules call those too, never a method of this file.

use crate::cluster::error::Error;
use crate::cluster::members::{Change, ChangeOptions, Members, MembershipError};
use crate::config::Config;
use crate::driver::{CallId, IncomingCall, Service};
use crate::handle::{
    Delivery, Node, NodeBuilder, ProposeOptions, RpcError, Subscription, Versions,
};
use crate::health::diagnosis::Diagnosis;
use crate::health::report::{ClusterReport, MemberReport};
use crate::join::{JoinTicket, TicketKind};
use crate::messages::control::Call;
use crate::rendezvous::{Claim, ClaimError, Fence, Holder, Placement};
use crate::session::{Keys, SessionError, SessionOptions, Sessions, TicketError, Tickets};
use crate::storage::backup::rotation::Rotated;
use crate::{
    Applied, Backup, Batcher, Client, Consistency, Environment, FaultTolerance, Index, KeyRing,
    Leadership, Metrics, OpenError, Outbox, ReadOptions, ReadResult, SnapshotReport, StateMachine,
    StateProblem, StateResult, Status, StatusReceiver, Stop, Verification, Watch,
};
use bytes::Bytes;
use holm_state::outbox::read::Batch;
use std::io::Write;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;

/// # Starting and stopping
impl<S: StateMachine> Node<S> {
    /// Returns a builder that starts a member with `config` and further options.
    pub fn builder(config: Config) -> NodeBuilder<S> {
        NodeBuilder::new(config)
    }

    /// Starts a member with the initial state `state`. Shorthand for [`builder`](Self::builder)
    /// without options.
    ///
    /// # Errors
    /// As for [`NodeBuilder::open`].
    pub async fn open(config: Config, state: S) -> Result<Self, OpenError> {
        Self::builder(config).open(state).await
    }

    /// Starts a member with a custom disk, clock, entropy source or network. Shorthand for
    /// [`NodeBuilder::environment`].
    ///
    /// # Errors
    /// As for [`NodeBuilder::open`].
    pub async fn open_with(config: Config, env: Environment, state: S) -> Result<Self, OpenError> {
        Self::builder(config).environment(env).open(state).await
    }

    /// Returns this member's id, [`Config::node`].
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.handle.id()
    }

    /// Whether this member is the [witness](crate::topology::Member::witness). A witness ignores
    /// the state machine with which it was opened. Its proposals, reads, watches, backups and
    /// membership changes fail with [`Error::Witness`].
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        self.handle.is_witness()
    }

    /// Returns a handle to the same member, whose requests have this timeout instead of
    /// [`Config::request_timeout`]. It does not grow on long links.
    #[must_use]
    pub fn with_request_timeout(&self, request_timeout: Duration) -> Self {
        self.handle.with_request_timeout(request_timeout).into_node()
    }

    /// Waits until the member has stopped, and returns the reason. A member also stops when its
    /// tokio runtime is dropped.
    pub async fn stopped(&self) -> Stop {
        self.handle.stopped().await
    }

    /// Shuts the member down gracefully, and returns when the member has stopped.
    ///
    /// For at most two election timeouts, the member keeps running, so that it can transfer
    /// leadership if it is the leader and reply to waiting proposals. Then the member closes its
    /// connections, and remaining callers receive [`Error::Stopped`]. Acknowledged commands are
    /// already durable. On slow links and disks, that time grows to four round trips, plus up to
    /// twelve syncs.
    ///
    /// If a method of the state machine or the closure of a read has not returned after another
    /// 5 s, the member stops without it, and logs an error. Only a database is always waited for.
    pub async fn shutdown(&self) -> Stop {
        self.handle.shutdown().await
    }
}

/// # Writing
///
/// After a timeout, a command may still take effect. Retry it only with an
/// [idempotency key](ProposeOptions::key), or through a [`Client`] or a [`Batcher`].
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
        let write = self.handle.encode::<S>(command, None, options)?;
        Ok(self.handle.submit(write).await?.downcast())
    }

    /// Returns a handle to the same member, whose proposals with an
    /// [idempotency key](ProposeOptions::key) are compared by `fingerprint` instead of by their
    /// command. Use it if each attempt builds a slightly different command, for example with the
    /// time or a random id, and pass what stays the same, such as the body of the request.
    ///
    /// A retry with the same key and fingerprint gets the original reply. With another fingerprint,
    /// or through a handle that has none, it fails with [`Error::KeyReused`].
    ///
    /// With a constant, such as `""`, the key alone identifies a command. If a key is then reused
    /// by mistake, the second command is skipped, and gets the first reply.
    #[must_use]
    pub fn with_fingerprint(&self, fingerprint: impl AsRef<[u8]>) -> Self {
        self.handle.with_fingerprint(fingerprint.as_ref()).into_node()
    }

    /// Returns a handle to the same member, whose writes name `author` in the log, such as the user
    /// on whose behalf they are made. `holm inspect log` and a [`replay`](crate::replay) show the
    /// name beside the date, and `apply` sees neither.
    ///
    /// The name is stored in plaintext on every data member, until the log is compacted. With a
    /// name of more than 200 bytes, each write fails with [`Error::TooLarge`].
    #[must_use]
    pub fn with_author(&self, author: impl AsRef<str>) -> Self {
        self.handle.with_author(author.as_ref()).into_node()
    }

    /// Proposes several commands as one log entry, and returns their replies in order. A batch
    /// costs little more than one command, because most of the work is done once per entry.
    ///
    /// All commands are applied or none, with no other command and no read in between, and in one
    /// transaction of a [`DurableStateMachine`](crate::DurableStateMachine). A command that the
    /// state machine rejects in its reply does not affect the others. The commands share one log
    /// index and one call of [`advance`](StateMachine::advance).
    ///
    /// The first batch in a cluster requires that every member, except learners that are offline,
    /// has confirmed its support for batches. Afterwards, a member without that support is refused.
    ///
    /// Each command adds one to three bytes for its length. Separate calls share an entry only
    /// through a [`batcher`](Self::batcher).
    ///
    /// Dropping the future does not cancel the batch.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the encoded commands and their lengths together exceed
    /// [`command_bytes_max`](Config::command_bytes_max), or as for [`propose`](Self::propose).
    pub async fn propose_batch(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        self.propose_batch_with(commands, ProposeOptions::default()).await
    }

    /// Like [`propose_batch`](Self::propose_batch), with a custom timeout or one idempotency key
    /// for the whole batch.
    ///
    /// # Errors
    /// As for [`propose_batch`](Self::propose_batch).
    pub async fn propose_batch_with(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
        options: ProposeOptions,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        let write = self.handle.encode_batch::<S>(commands, options)?;
        Ok(self.handle.submit(write).await?.downcast())
    }

    /// Creates a [`Client`], which proposes through this member and retries each command with
    /// exactly-once semantics.
    #[must_use]
    pub fn client(&self) -> Client<S> {
        Client::new(self.clone())
    }

    /// Creates a [`Batcher`], which is like a [`client`](Self::client), but faster for many
    /// concurrent callers, because they share log entries.
    #[must_use]
    pub fn batcher(&self) -> Batcher<S> {
        Batcher::new(self.client())
    }

    /// Waits until this member is the leader and has applied all entries of earlier terms. There is
    /// no timeout: on a member that is never elected, the future stays pending. Dropping the future
    /// has no effect on the member. [`Leadership`] shows the loop to run on every member.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn lead(&self) -> Result<Leadership<S>, Error> {
        Leadership::wait(&self.handle).await
    }

    /// Returns a random number from the member's [`Entropy`](crate::Entropy) source. In a
    /// simulation, the seed determines the number.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.handle.random()
    }
}

/// # Reading
///
/// A read runs a closure on this member's state. The methods differ in how current that state is.
impl<S: StateMachine> Node<S> {
    /// Runs the closure `read` on the state and returns the result. The read is linearizable on any
    /// member: the closure sees every command that was committed before the call. The leader
    /// confirms its leadership with a quorum first (ReadIndex).
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no leader with a quorum confirmed the read before the timeout.
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.read_with(ReadOptions::default(), read).await.map(|result| result.value)
    }

    /// Performs a lease read (Raft thesis §6.4.1). A leader with a valid lease serves the read
    /// without a network round trip. In all other cases this method behaves like
    /// [`read`](Self::read). The read is linearizable as long as no clock in the cluster runs more
    /// than 10% fast or slow.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn read_lease<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let options = ReadOptions { consistency: Consistency::Lease, timeout: None };
        self.read_with(options, read).await.map(|result| result.value)
    }

    /// Reads a state that has every command that was acknowledged more than `max_staleness` before
    /// the call.
    ///
    /// The read is local if this member has confirmed its state with a quorum within that time.
    /// Otherwise it behaves like [`read`](Self::read), and so makes the next ones local. The bound
    /// relies only on this member's clock, which may run 10% slow, and counts a suspension.
    ///
    /// # Errors
    /// As for [`read`](Self::read), so a member that is cut off fails after `max_staleness`.
    pub async fn read_bounded<R: Send + 'static>(
        &self,
        max_staleness: Duration,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let options = ReadOptions::default().with_consistency(Consistency::Bounded(max_staleness));
        self.read_with(options, read).await.map(|result| result.value)
    }

    /// Waits until this member has applied `index`, then reads the local state. Pass the index of
    /// an [`Applied`] to read your own write on any member, without a round trip to a quorum.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if this member does not apply `index` before the timeout.
    pub async fn read_from<R: Send + 'static>(
        &self,
        index: Index,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<ReadResult<R>, Error> {
        let options = ReadOptions { consistency: Consistency::From(index), timeout: None };
        self.read_with(options, read).await
    }

    /// Reads the state as applied on this member, without contacting other members. The state may
    /// be arbitrarily stale, and after a power cut
    /// [older than before](Self::may_be_behind_previous_run). The result includes the applied
    /// index.
    ///
    /// # Errors
    /// As for [`read_with`](Self::read_with).
    pub async fn read_local<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<ReadResult<R>, Error> {
        let options = ReadOptions { consistency: Consistency::Local, timeout: None };
        self.read_with(options, read).await
    }

    /// Returns whether the local state may lack commands that this member had applied before its
    /// restart. Once the result is `false`, it stays so, and holds for all later reads.
    ///
    /// Local reads and watches include all that was applied more than two seconds before a power
    /// cut. If the log has later entries, the result is `true` until a leader has confirmed or
    /// replaced them. It is also `true` while the member replays its log, for which reads wait.
    /// Closing that window of two seconds would take a second sync in every write.
    #[must_use]
    pub fn may_be_behind_previous_run(&self) -> bool {
        self.handle.system.may_be_behind_previous_run()
    }

    /// Reads the state with the consistency level and the timeout in `options`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the requested consistency was not reached before the timeout,
    /// [`Error::StateUnavailable`] if the state machine caused the timeout,
    /// [`Error::Busy`] if too many requests are waiting, or [`Error::Stopped`].
    ///
    /// # Panics
    /// If the closure panics, the panic resumes in the caller, and the member keeps running. This
    /// holds for all read methods.
    pub async fn read_with<R: Send + 'static>(
        &self,
        options: ReadOptions,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<ReadResult<R>, Error> {
        self.handle.read_with(options, read).await
    }

    /// Returns a stream of the `Some` results of `select` on this member's state. [`Watch::next`]
    /// runs the closure on the current state, unless the closure has already seen that state. The
    /// closure then runs again after each applied batch of commands and each installed snapshot,
    /// until it returns `Some`. Between calls of `next`, the closure does not run. A slow consumer
    /// therefore skips intermediate states but always sees the latest state.
    ///
    /// Commands wait while the closure runs, so the closure should be fast. If the closure panics,
    /// [`Watch::next`] resumes the panic and the stream ends. The member keeps running.
    ///
    /// The local state may lag behind other members, and a cut-off member yields nothing. To notice
    /// that, follow the leader in the [status](Self::status), or [subscribe](Self::subscribe).
    ///
    /// Dropping the stream ends it. A stream does not
    /// keep the member running. [`Watch`] has an example.
    ///
    /// # Errors
    /// [`Error::Busy`] if this member already has [`watches_max`](NodeBuilder::watches_max)
    /// streams, by default 256.
    pub fn watch<R: Send + 'static>(
        &self,
        select: impl FnMut(&S) -> Option<R> + Send + 'static,
    ) -> Result<Watch<S, R>, Error> {
        Watch::new(&self.handle, &self.handle.watch_budget, select)
    }

    /// Returns the cluster's epoch, a number that is 0 for a new cluster and changes with each
    /// disaster recovery or restore from a backup.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn epoch(&self) -> Result<u64, Error> {
        self.handle.epoch().await
    }

    /// Estimates the time until `expiry`, a [log time](crate::Position::time) at which something in
    /// the state is [due](StateMachine::due). Add the result to the current date to get the date of
    /// the expiry. The estimate also counts down between log entries. It is at least 1 ms, because
    /// an item exists until the log entry that expires it is applied.
    #[must_use]
    pub fn time_until(&self, expiry: Duration) -> Duration {
        self.handle.time_until(expiry)
    }
}

/// # Events
///
/// The state machine pushes events to an [`Outbox`] in its state.
impl<S: StateMachine> Node<S> {
    /// Streams the events after the position `after`, from the [`Outbox`] that `select` returns.
    /// Pass 0 to start with the first event, or the last position that the consumer has seen on any
    /// member. If this member has not reached that position, the subscription waits until the
    /// member has caught up with the leader.
    ///
    /// A subscription writes nothing, and never holds up commands. A subscriber that falls behind
    /// by more than the outbox's capacity receives a [`Gap`](holm_state::outbox::read::Gap). A
    /// stalled subscriber keeps one version of the outbox in memory.
    ///
    /// A subscriber also receives a `Gap` once its member has had no leader, or has been unable to
    /// apply entries, for a request timeout.
    ///
    /// # Errors
    /// As for [`watch`](Self::watch), because each subscription is a watch.
    pub fn subscribe<E: Clone + Send + Sync + 'static>(
        &self,
        select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
        after: u64,
    ) -> Result<Subscription<S, E>, Error> {
        Subscription::new(&self.handle, select, after)
    }

    /// Passes the events of the [`Outbox`] that `select` returns to `handler`, in order and at
    /// least once. Spawn the future on every member, once for each outbox. It is active only while
    /// the member leads, and returns when the member has stopped. Like a `Node`, it keeps the
    /// member running. Dropping it loses no event.
    ///
    /// After `handler` has succeeded, the member proposes the command that `acknowledge` builds
    /// from the batch's last position. Apply that command with [`Outbox::acknowledge`]. The first
    /// call in a cluster proposes such a command for the position that is already acknowledged,
    /// such as 0, and this member's other commands wait for that. From then on, the outbox keeps
    /// every unacknowledged event.
    ///
    /// - If `handler` fails or panics, it is called again with the unacknowledged events, after a
    ///   pause that doubles from 100 ms to 10 s. A call has no timeout.
    /// - A leader's first batch has one event. The size doubles after a success and halves after a
    ///   failure, so a receiver that accepts only a few events at a time still gets all of them.
    ///   A batch has at most 1,000 events.
    /// - The leader's [report](Self::report) has the pending events and the last error.
    /// - When the leadership ends, the handler's future is dropped. The next leader repeats the
    ///   unacknowledged events, and may overlap with a deposed one. A receiver detects duplicates
    ///   by their positions.
    pub fn deliver<E, F>(
        &self,
        select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
        acknowledge: impl Fn(u64) -> S::Command + Send + 'static,
        handler: impl FnMut(Batch<E>) -> F + Send + 'static,
    ) -> Pin<Box<dyn Future<Output = Stop> + Send>>
    where
        E: Clone + Send + Sync + 'static,
        F: Future<Output = StateResult<()>> + Send + 'static,
    {
        Box::pin(Delivery::new(&self.handle, select, acknowledge, handler).run())
    }
}

/// # Members
impl<S: StateMachine> Node<S> {
    /// Returns the cluster's members. The read is linearizable: the result includes every
    /// membership change that was committed before the call.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no leader with a quorum confirms the read before the timeout.
    pub async fn members(&self) -> Result<Members, Error> {
        self.handle.members().await
    }

    /// Like [`members`](Self::members), with a custom consistency level and timeout. With
    /// [`Consistency::Local`], it works without a leader, and returns this member's latest
    /// configuration, which may be stale.
    ///
    /// # Errors
    /// As for [`read_with`](Self::read_with).
    pub async fn members_with(&self, options: ReadOptions) -> Result<Members, Error> {
        self.handle.members_with(options).await
    }

    /// Issues a one-time ticket that lets one new member join within `ttl`. The new member gets
    /// the id `node`, or the next free id if `node` is `None`. If a member with that id already
    /// exists, the new member replaces the existing one.
    ///
    /// The ticket is committed when this method returns. The log contains only a hash of the
    /// ticket. Anyone who has the ticket and the cluster's secret can use the ticket once. Dropping
    /// the future may leave an unused ticket behind.
    ///
    /// # Errors
    /// As for [`Tickets::issue`].
    pub async fn invite(
        &self,
        node: Option<u64>,
        ttl: Duration,
    ) -> Result<JoinTicket, TicketError> {
        self.invite_as(TicketKind::Voter, node, ttl).await
    }

    /// Like [`invite`](Self::invite), for a new member of this `kind`, such as a learner.
    ///
    /// # Errors
    /// As for [`invite`](Self::invite).
    pub async fn invite_as(
        &self,
        kind: TicketKind,
        node: Option<u64>,
        ttl: Duration,
    ) -> Result<JoinTicket, TicketError> {
        self.handle.invite_as(kind, node, ttl).await
    }

    /// Changes the cluster's membership and waits until the change is committed. Can be called on
    /// any member. Returns the log index of the new configuration. If `expect` is set, the change
    /// is made only if the current configuration has that index ([`Members::index`]).
    ///
    /// Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// [`MembershipError::Refused`] if the leader refused the change; nothing was changed. After
    /// [`Error::Unknown`] or [`Error::Stopped`], the change may or may not take effect. After any
    /// other error, the change never takes effect.
    pub async fn change_members(
        &self,
        change: Change,
        expect: Option<Index>,
    ) -> Result<Index, MembershipError> {
        self.handle.change_members(change, expect).await
    }

    /// Like [`change_members`](Self::change_members), with a custom timeout or with permission for
    /// a change that is normally refused as a [`Risk`](crate::members::Risk), such as losing the
    /// quorum.
    ///
    /// # Errors
    /// As for [`change_members`](Self::change_members).
    pub async fn change_members_with(
        &self,
        change: Change,
        options: ChangeOptions,
    ) -> Result<Index, MembershipError> {
        self.handle.change_members_with(change, options).await
    }

    /// Transfers leadership to the voter `to`, or to the preferred up-to-date voter if `to` is
    /// `None`. Can be called on any member. Waits for the new leader and returns its id.
    ///
    /// Proposals wait during the transfer. If the transfer fails, the old leader accepts proposals
    /// again after two election timeouts.
    ///
    /// # Errors
    /// [`MembershipError::Refused`] with the reason. The reason is
    /// [`Refusal::NotTakenOver`](crate::members::Refusal::NotTakenOver) if `to` does not become
    /// leader; the transfer is not retried. [`Error::Unknown`] if the request times out during the
    /// transfer, or if `to` is `None`, the leader's response was lost, and the leader has not
    /// changed.
    pub async fn transfer(&self, to: Option<u64>) -> Result<u64, MembershipError> {
        self.handle.transfer(to).await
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
    /// The next start reads [`security`](Config::security) again, so update the configuration too.
    /// Dropping the future does not undo the change.
    ///
    /// # Errors
    /// [`Error::Insecure`] or [`Error::Stopped`].
    pub async fn change_secrets(&self, ring: KeyRing) -> Result<(), Error> {
        self.handle.change_secrets(ring).await
    }
}

/// # Monitoring
impl<S: StateMachine> Node<S> {
    /// Returns a receiver that gets the member's status whenever the status changes. An idle
    /// member updates its traffic counts, routes and errors once a second, or in a larger cluster
    /// after at most a second for each four members.
    #[must_use]
    pub fn status(&self) -> StatusReceiver {
        StatusReceiver(self.handle.status())
    }

    /// Returns a copy of the member's current status.
    #[must_use]
    pub fn status_now(&self) -> Status {
        self.handle.status_now()
    }

    /// Returns all that this member reports about itself, including its [status](Self::status).
    #[must_use]
    pub fn report(&self) -> MemberReport {
        self.handle.report()
    }

    /// Returns which losses of a member or a site the cluster would survive now, or `None` while
    /// this member has no leader. A follower knows the progress from the leader's reports, and
    /// a silent failure shows only once the link has timed out.
    #[must_use]
    pub fn fault_tolerance(&self) -> Option<FaultTolerance> {
        self.handle.fault_tolerance()
    }

    /// Returns the current problem of this member's state machine, if it has one. The member's own
    /// entry in [`Status::members`] has the same as text, in `last_error`.
    #[must_use]
    pub fn state_problem(&self) -> Option<StateProblem> {
        self.handle.state_problem()
    }

    /// Returns the counters and histograms that this member has collected since it was opened.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.handle.metrics()
    }

    /// Collects the reports of all members, without a quorum. It waits 2 s for a member, or three
    /// round trips if longer, and up to three times that for a silent leader. It is cancel safe.
    pub async fn cluster_report(&self) -> ClusterReport {
        self.handle.cluster_report(None).await
    }

    /// Returns the verdict and the problems that `holm status` shows, from a new
    /// [`cluster_report`](Self::cluster_report).
    ///
    /// A member that is stuck or runs twice is found only by a second call, between 2 s and five
    /// minutes after the first.
    pub async fn diagnose(&self) -> Diagnosis {
        self.handle.diagnose(&self.cluster_report().await)
    }
}

/// # Maintenance
///
/// Backups, compaction, the comparison of states, and upgrades.
impl<S: StateMachine> Node<S> {
    /// Creates a backup of the whole replicated state at a single log index. With the default
    /// options, the backup includes every write that any member acknowledged before the call. With
    /// [`Consistency::Local`], the backup contains the possibly stale state of this member, and no
    /// other member has to be reachable.
    ///
    /// The state is copied as for a snapshot and encoded in the background, so memory briefly holds
    /// two copies. A member creates one backup at a time. Dropping the future cancels the backup.
    ///
    /// The timeout limits the wait for the requested consistency, and for the end of a
    /// [problem](Self::state_problem) of the state machine. Saving the state may take any time.
    ///
    /// # Errors
    /// As for [`read`](Self::read). Also [`Error::Busy`] (`backups_max`) while another backup is in
    /// progress, [`Error::Encode`] if the state cannot be encoded, and [`Error::Write`] if a
    /// database cannot be saved to temporary files.
    pub async fn backup(&self, options: ReadOptions) -> Result<Backup, Error> {
        self.handle.backup(options).await
    }

    /// Like [`backup`](Self::backup), but writes the file to `writer` on a blocking thread, and
    /// does not build it in memory. A state in memory is still decoded once as a check, which takes
    /// as much memory again. Returns the backup's log index, and the flushed writer, which
    /// the caller should sync. A [database](crate::DurableStateMachine) is first saved to temporary
    /// files in the member's storage, so a slow writer does not prolong its view.
    ///
    /// Dropping the future cancels the backup, unless the state is already encoded.
    ///
    /// # Errors
    /// [`Error::Write`], or as for [`backup`](Self::backup).
    pub async fn backup_to<W: Write + Send + 'static>(
        &self,
        options: ReadOptions,
        writer: W,
    ) -> Result<(Index, W), Error> {
        self.handle.backup_to(options, writer).await
    }

    /// Adds a backup to `directory`, and removes all but the last seven. Call it once a day. It
    /// saves the state of this member, and needs no other member.
    ///
    /// - If the application's state, the members and the revoked tokens have had no command since
    ///   the newest backup, the call only verifies that file.
    /// - A backup is written only if the free space and the member's files then amount to ten times
    ///   its [state](crate::health::disk_space::DiskSpace::state_bytes), and 32 MiB stay free. On a
    ///   disk that is too small for seven, it replaces the oldest.
    /// - An older backup is removed only after the newest is verified and durable. No other file is
    ///   ever removed, not even a backup from this member's earlier data directory.
    ///
    /// The call creates a missing `directory`. As in the data directory, only the owner can read
    /// what it creates, and Windows needs NTFS. Dropping the future may cancel the backup.
    ///
    /// # Errors
    /// [`Error::Write`] if the directory is in use, lacks space or fails, or as for
    /// [`backup`](Self::backup).
    pub async fn rotate_backups(&self, directory: impl AsRef<Path>) -> Result<Rotated, Error> {
        self.handle.rotate_backups(directory.as_ref().into()).await
    }

    /// Compacts this member's log, which discards its undo history and frees the disk space of
    /// older snapshots and log segments. Members also compact by themselves as the log grows, so
    /// call this method only to get space back at once. [`backup`](Self::backup) saves the data.
    ///
    /// A member always keeps two snapshots and the log between them, in case the newer one becomes
    /// corrupt. To replace both, this method twice commits an empty entry and takes a snapshot. A
    /// follower that lacks the compacted entries later catches up from a snapshot.
    ///
    /// Writes continue meanwhile. Only the wait for a quorum has a timeout. If the future is
    /// dropped, a snapshot that was already requested is still saved.
    ///
    /// # Errors
    /// [`Error::DiskFull`] if the snapshot does not fit on the disk, [`Error::Encode`] if the state
    /// cannot be encoded, or [`Error::Stopped`]. [`Error::StateUnavailable`] if the state machine
    /// is already stalled, or a [problem](Self::state_problem) blocks it for the request timeout.
    /// The snapshot's own copy or `sync` gets at least 10 minutes.
    ///
    /// A member whose log lacks entries that its database has applied can't take a snapshot until a
    /// leader has resent them. Without a quorum, it returns the error of its empty entry.
    pub async fn snapshot(&self) -> Result<SnapshotReport, Error> {
        self.handle.snapshot().await
    }

    /// Compares the states of all members at one log index, to detect a divergence: a
    /// nondeterministic `apply`, a faulty upgrade, or a database that was changed directly.
    ///
    /// Each member takes a snapshot or a view, and [hashes](StateMachine::hash_state) it in the
    /// background, so writes continue. The call takes as long as the slowest member needs to read
    /// its whole state. The order of hash maps and differences between builds never count as a
    /// divergence. To repair a member that differs, restart it with a new database. For a state in
    /// memory, move its storage aside and [readmit it](crate::members::Change::Readmit).
    ///
    /// Dropping the future cancels the hashing on all connected members, within 30 s at worst.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). Another member that is down or stalled is
    /// [`StateComparison::Unavailable`](crate::StateComparison::Unavailable), and so is a member
    /// whose `view` or `hash_state` fails.
    pub async fn verify(&self) -> Result<Verification, Error> {
        self.handle.verify().await
    }

    /// Returns each member's build, and names the members that hold an upgrade of the state back.
    /// The call needs no quorum, and waits for the other members until the request timeout.
    /// Dropping the future cancels it.
    ///
    /// # Errors
    /// [`Error::Witness`] on a witness, [`Error::Stopped`], or another error if this member is
    /// overloaded.
    pub async fn versions(&self) -> Result<Versions, Error> {
        self.handle.versions().await
    }

    /// Returns the cluster's version of the state. By default it rises to the highest
    /// [`STATE_VERSION`](StateMachine::STATE_VERSION) that all members support: before a new
    /// cluster serves anything, and otherwise about a second after the last member was upgraded.
    /// It never falls, except by a restore from a backup.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn version(&self) -> Result<u32, Error> {
        self.handle.version().await
    }

    /// Raises the cluster's version to at least `version`, and waits until this member has migrated
    /// its state. The call is needed only if a member does not
    /// [upgrade automatically](NodeBuilder::upgrade_automatically).
    ///
    /// Every member must have confirmed that it supports the version, except a learner that is
    /// unreachable. A member that was absent stops on its return if its build is too old.
    ///
    /// # Errors
    /// [`Error::NotUpgraded`] names a member that has not confirmed. Otherwise as for
    /// [`propose`](Self::propose); repeating the call is safe.
    pub async fn raise_version(&self, version: u32) -> Result<(), Error> {
        self.handle.raise_version(version).await
    }
}

/// # Sessions and claims
///
/// Sessions and tickets serve the users of a web application. The placement and claims assign keys
/// to members.
impl<S: StateMachine> Node<S> {
    /// Sets up user sessions with the given options.
    ///
    /// The call needs no quorum. The cluster rotates its session keys according to the options of
    /// the latest call, which take effect as soon as there is a leader.
    ///
    /// A member that has a key on its disk opens and seals tokens at once. Otherwise, as in a new
    /// cluster, the method waits for a key for up to the
    /// [`request_timeout`](Config::request_timeout), and then succeeds regardless. Sealing fails
    /// with [`SealError::NoKey`](crate::session::SealError::NoKey) until the member has a key and
    /// the secret to decrypt it.
    ///
    /// # Errors
    /// If an option is invalid, [`SessionError::NoSecret`], [`Error::Witness`] or
    /// [`Error::Stopped`].
    pub async fn sessions(&self, options: SessionOptions) -> Result<Sessions<S>, SessionError> {
        Sessions::new(&self.handle, options).await
    }

    /// Revokes all sessions of `subject`, such as a user id ("log out everywhere"). Each member
    /// refuses those sessions as soon as it has applied the revocation. Dropping the future does
    /// not undo the revocation. A revocation works even if the table of idempotency keys is full.
    ///
    /// # Errors
    /// [`SessionError::SubjectsFull`], or any error of [`propose`](Self::propose).
    pub async fn revoke_sessions(&self, subject: &[u8]) -> Result<(), SessionError> {
        self.handle.revoke_sessions(subject).await
    }

    /// Returns the API for managing session keys.
    #[must_use]
    pub fn session_keys(&self) -> Keys<S> {
        Keys::new(&self.handle)
    }

    /// Returns the one-time tickets for `purpose`, a string of 1 to 64 bytes. A ticket is valid
    /// only for the purpose that it was issued for.
    #[must_use]
    pub fn tickets(&self, purpose: &str) -> Tickets<S> {
        Tickets::new(&self.handle, purpose)
    }

    /// Returns the placement, which assigns application keys to members by rendezvous hashing. The
    /// placement is computed from the latest configuration that this member knows to be committed,
    /// and may lag by one Raft tick.
    #[must_use]
    pub fn placement(&self) -> Placement {
        self.handle.placement()
    }

    /// Acquires a claim, an exclusive lease on a key, for this member. The claim is valid for
    /// `duration` unless it is [renewed](Claim::renew) or [released](Claim::release). While the
    /// claim is valid, every other claim on the key is refused, even one by the same member.
    ///
    /// The key must have 1 to [`Placement::KEY_BYTES_MAX`] bytes, and `duration` must be between
    /// [`CLAIM_TIME_MIN`](crate::rendezvous::CLAIM_TIME_MIN) and
    /// [`CLAIM_TIME_MAX`](crate::rendezvous::CLAIM_TIME_MAX). The cluster stores at most 100,000
    /// claims. If the future is dropped, the key may still be claimed, and becomes free when that
    /// claim expires.
    ///
    /// # Errors
    /// [`ClaimError::Taken`] if the key is already claimed. The other errors report an invalid
    /// argument or a failed proposal.
    pub async fn claim(
        &self,
        key: impl Into<Bytes>,
        duration: Duration,
    ) -> Result<Claim<S>, ClaimError> {
        Claim::acquire(&self.handle, key.into(), duration, self.handle.entropy.draw()).await
    }

    /// Returns the member that holds the claim (lease) on a key, according to this member's applied
    /// state. The result may be stale: the claim may have expired, and a newer claim may not be
    /// applied here yet. Use the result for routing, not for mutual exclusion.
    #[must_use]
    pub fn holder(&self, key: &[u8]) -> Option<Holder> {
        self.handle.holder(key)
    }

    /// Proposes a command that is applied only if a claim (a lease on a key) is still valid at the
    /// command's position in the log. `fence` identifies the claim by its key and fencing token.
    ///
    /// # Errors
    /// [`ClaimError::Lost`] if the claim has ended; nothing was changed. Otherwise
    /// [`ClaimError::Node`], as for [`propose_with`](Self::propose_with).
    pub async fn propose_fenced(
        &self,
        fence: Fence,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<Applied<S::Reply>, ClaimError> {
        self.handle.propose_fenced::<S>(fence, command, options).await
    }
}

/// # Calls between members
impl<S: StateMachine> Node<S> {
    /// Sends `request` to the application on the other member `to`, which must
    /// [serve calls](Self::serve_calls), and waits for the response. The call uses the cluster's
    /// own links, so it needs no further port and crosses relays. It is delivered at most once, is
    /// never retried, and does not enter the log. A witness neither makes nor serves calls. Only
    /// encrypted links protect against a faulty relay that duplicates the call.
    ///
    /// A request or a response may have about [`command_bytes_max`](Config::command_bytes_max)
    /// bytes. If the future is dropped, the other member may still process the call.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn call(
        &self,
        to: u64,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        self.handle.send_call(Call::Service(request), to, timeout).await
    }

    /// Returns a channel that receives the [calls](Self::call) of other members. Pass each response
    /// to [`respond_to_call`](Self::respond_to_call). While 256 calls wait in the channel, further
    /// calls are refused.
    ///
    /// A member has one such channel, so this method closes any earlier one. The HTTP router for
    /// rendezvous uses the channel too, and therefore excludes calls of your own.
    pub async fn serve_calls(&self) -> mpsc::Receiver<IncomingCall> {
        self.handle.serve(Service::Application).await
    }

    /// Sends the response to the incoming call with this id.
    pub async fn respond_to_call(&self, id: CallId, response: Bytes) {
        self.handle.respond_to_call(id, response).await
    }
}

// Declared last, because rustdoc shows the sections in the order of their definition.
mod store;
