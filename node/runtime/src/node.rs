//! The handle to a running node: `Node`.

mod backup;
pub(crate) mod changing;
pub mod client;
pub(crate) mod extension;
pub mod join;
mod keep;
mod open;
pub mod reading;
pub mod rpc;
mod system_state;
#[cfg(test)]
mod tests;
pub(crate) mod tickets;
pub(crate) mod wait;
pub mod watching;
mod weak;

pub(crate) use weak::WeakNode;

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::placement::Placement;
use crate::cluster::status::Status;
use crate::config::edges::{Clock, Entropy};
use crate::config::measures::{Distribution, Measured, Measures};
use crate::config::stop::Stop;
use crate::config::time::millis;
use crate::driver::room::Room;
use crate::driver::{Confirm, DriverRequest, Proposal};
use crate::node::backup::Copies;
use crate::node::client::Client;
use crate::node::reading::{Consistency, ReadOptions, ReadResult, Reading, Seen};
use crate::node::wait::Settings;
use crate::state::answer::Answered;
use crate::state::answer::{Applied, Failed};
use crate::state::codec;
use crate::state::envelope::{Body, Key, Once};
use crate::state::replica;
use crate::state::system;
use bytes::Bytes;
use holm_raft_core::{Index, bug};
use holm_transport::KeyRing;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
pub(crate) use wait::Wait;

/// A member of a cluster, running. Clones are handles to the same member; it stops when
/// [`shutdown`](Self::shutdown) is called or the last of them is dropped.
pub struct Node<S: StateMachine> {
    pub(crate) requests: mpsc::Sender<DriverRequest>,
    status: watch::Receiver<Status>,
    placement: watch::Receiver<Placement>,
    stopped: watch::Receiver<Option<Stop>>,
    /// Notified whenever the known leader changes. The status channel would not do: it wakes its
    /// waiters in an order that depends on the whole process, which no simulated seed can repeat.
    led: Arc<Notify>,
    #[doc(hidden)]
    pub clock: Arc<dyn Clock>,
    #[doc(hidden)]
    pub entropy: Arc<dyn Entropy>,
    /// The system state, as it is applied here.
    #[doc(hidden)]
    pub system: Arc<system::Shared>,
    /// Bounds the memory of the commands that wait.
    room: Arc<Room>,
    copies: Arc<Copies>,
    /// Bounds the number of streams.
    watches: Arc<Room>,
    settings: Settings,
    pub(crate) measures: Arc<Measures>,
    of: PhantomData<fn() -> S>,
}

/// How a command is proposed.
#[derive(Clone, Debug, Default)]
pub struct ProposeOptions {
    /// Makes a retry exactly-once: the same command under the same key, within
    /// [`idempotency_retention`](crate::Config::idempotency_retention), is applied once and gets
    /// the same reply. 1 to 128 bytes.
    pub key: Option<Bytes>,
    /// How long to wait. `None`: [`request_timeout`](crate::Config::request_timeout).
    pub timeout: Option<Duration>,
}

impl<S: StateMachine> Clone for Node<S> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            status: self.status.clone(),
            placement: self.placement.clone(),
            stopped: self.stopped.clone(),
            led: Arc::clone(&self.led),
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            system: Arc::clone(&self.system),
            room: Arc::clone(&self.room),
            copies: Arc::clone(&self.copies),
            watches: Arc::clone(&self.watches),
            settings: self.settings,
            measures: Arc::clone(&self.measures),
            of: PhantomData,
        }
    }
}

impl<S: StateMachine> Node<S> {
    /// Proposes a command, on any member, and waits until it is applied here.
    ///
    /// Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// After [`Error::Unknown`] or [`Error::Stopped`] it may or may not take effect, and after
    /// [`Error::ReplyLost`] it has. With any other error it never will.
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, Error> {
        self.propose_with(command, ProposeOptions::default()).await
    }

    /// Proposes a command with a key or its own time-out.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn propose_with(
        &self,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<Applied<S::Reply>, Error> {
        let encoded = self.encode(&command)?;
        // Frees its memory during the wait, as both may be long.
        drop(command);
        let command = encoded;
        let key = options.key.map(|bytes| self.key(bytes, &command)).transpose()?;
        let once = key.map_or(Once::Anyway, Once::Keyed);
        let wait = Wait::new(options.timeout.unwrap_or(self.settings.request_timeout));
        Ok(self.propose_once(Body::Command(command), once, &wait).await?.applied())
    }

    /// A client of this member that can retry every command safely.
    #[must_use]
    pub fn client(&self) -> Client<S> {
        Client::new(self.clone())
    }

    /// Proposes again until there is an answer.
    pub(crate) async fn propose_once(
        &self,
        body: Body,
        mut once: Once,
        wait: &Wait,
    ) -> Result<Answered<S::Reply>, Error> {
        let pending = self.measures.proposal(wait.begun);
        let place = self.room.take(body.bytes().len());
        let command = Arc::new((body, place.ok_or(Error::Busy { limit: "waiting_bytes_max" })?));
        // Whether an earlier attempt may have taken effect.
        let mut uncertain = false;
        loop {
            let (reply, answer) = oneshot::channel();
            let again = once.is_repeatable();
            let proposal = Proposal {
                command: Arc::clone(&command),
                once: once.clone(),
                deadline: wait.until,
                reply: Box::new(reply),
            };
            self.ask(DriverRequest::Propose(proposal))?;
            let failed = match wait.within(answer).await {
                Some(Ok(Ok(answered))) => return Ok(pending.answered(answered)),
                Some(Ok(Err(failed))) => failed,
                Some(Err(_)) => return Err(self.stopped_error()),
                None => return Err(wait.unknown()),
            };
            match failed {
                Failed::Refused => {}
                // It takes effect once, so it is safe to propose it again.
                Failed::Unknown if again => uncertain = true,
                _ if uncertain => return Err(wait.error(Failed::Unknown)),
                other => return Err(wait.error(other)),
            }
            if !self.pause(wait).await {
                return Err(wait.error(if uncertain { Failed::Unknown } else { failed }));
            }
            bug!(RetryWithoutItsKey => if again { once = Once::Anyway });
        }
    }

    pub(crate) fn encode(&self, command: &S::Command) -> Result<Bytes, Error> {
        let encoded = codec::to_bytes(command).map_err(Error::Encode)?;
        check_size("a command", encoded.len(), self.settings.command_bytes_max)?;
        // Once it is committed, every member must be able to decode it.
        S::check_encoded(&encoded).map_err(Error::Encode)?;
        Ok(encoded)
    }

    /// This member's number.
    #[doc(hidden)]
    pub const fn number(&self) -> u64 {
        self.settings.node
    }

    /// How long this handle waits for the cluster unless it is told otherwise.
    #[doc(hidden)]
    pub const fn request_timeout(&self) -> Duration {
        self.settings.request_timeout
    }

    pub(crate) const fn hand_over_timeout(&self) -> Duration {
        self.settings.hand_over_timeout
    }

    /// How long the cluster remembers idempotency keys, in milliseconds of log time.
    #[doc(hidden)]
    pub const fn retention(&self) -> u64 {
        self.settings.retention
    }

    /// Reads the state linearizably, on any member: what was committed before the call is seen.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no leader with a quorum confirmed the read in time.
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let options = ReadOptions::default();
        self.read_with(options, read).await.map(|seen| seen.value)
    }

    /// Reads the state linearizably, with its own time-out.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn read_within<R: Send + 'static>(
        &self,
        timeout: Duration,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let options = ReadOptions { timeout: Some(timeout), ..ReadOptions::default() };
        self.read_with(options, read).await.map(|seen| seen.value)
    }

    /// Reads the state linearizably by the leader's lease, without asking anybody, where this
    /// member leads and has one (thesis §6.4.1); elsewhere as [`read`](Self::read). Linearizable as
    /// long as no clock of the cluster gains or loses more than a tenth.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn read_lease<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let options = ReadOptions { consistency: Consistency::Lease, timeout: None };
        self.read_with(options, read).await.map(|seen| seen.value)
    }

    /// Reads what is applied on this member, however old that is, and returns its index too.
    ///
    /// # Errors
    /// [`Error::Busy`] or [`Error::Stopped`].
    pub async fn read_local<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<Seen<R>, Error> {
        let options = ReadOptions { consistency: Consistency::Local, timeout: None };
        self.read_with(options, read).await
    }

    /// Reads what is applied on this member once it includes `index`. With the index of an
    /// [`Applied`], you read your own writes on any member, without a round to the others.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if this member does not reach `index` in time.
    pub async fn read_from<R: Send + 'static>(
        &self,
        index: Index,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<Seen<R>, Error> {
        let options = ReadOptions { consistency: Consistency::From(index), timeout: None };
        self.read_with(options, read).await
    }

    /// Reads the state in any of these ways, with its own time-out.
    ///
    /// # Errors
    /// As for the others.
    ///
    /// # Panics
    /// Every kind of read resumes a panic of its closure in the caller. The member keeps running.
    pub async fn read_with<R: Send + 'static>(
        &self,
        options: ReadOptions,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<Seen<R>, Error> {
        let wait = Wait::new(options.timeout.unwrap_or(self.settings.request_timeout));
        let (mut answer, read) = Reading::new(read);
        let confirm = match options.consistency {
            Consistency::Linearizable => Confirm::ByRound,
            Consistency::Lease => Confirm::ByLease,
            Consistency::Local => return self.read_here(Index(0), &wait, (answer, read)).await,
            Consistency::From(index) => return self.read_here(index, &wait, (answer, read)).await,
        };
        loop {
            // A lost confirmation is requested again well before the caller times out.
            let attempt = wait.attempt();
            let (serve, refused) = read.serve();
            let until = self.until(&attempt);
            self.ask(DriverRequest::Read { confirm, until, serve })?;
            let failed = match attempt.within(read.answered(&mut answer, refused)).await {
                Some(Ok(seen)) => return Ok(seen),
                Some(Err(Some(failed))) => failed,
                Some(Err(None)) => return Err(self.stopped_error()),
                None => Failed::Refused,
            };
            if failed != Failed::Refused || !self.pause(&wait).await {
                return Err(wait.error(failed));
            }
        }
    }

    async fn read_here<R: Send + 'static>(
        &self,
        from: Index,
        wait: &Wait,
        (mut answer, read): (ReadResult<R>, Reading<S, R>),
    ) -> Result<Seen<R>, Error> {
        let (serve, refused) = read.serve();
        self.ask(DriverRequest::ReadLocal { from, until: self.until(wait), serve })?;
        match wait.within(read.answered(&mut answer, refused)).await {
            Some(Ok(seen)) => Ok(seen),
            Some(Err(Some(failed))) => Err(wait.error(failed)),
            Some(Err(None)) => Err(self.stopped_error()),
            None => Err(wait.error(Failed::Refused)),
        }
    }

    /// A handle to the same member with another [`request_timeout`](Self::request_timeout).
    #[doc(hidden)]
    pub fn waiting(&self, request_timeout: Duration) -> Self {
        let settings = Settings { request_timeout, ..self.settings };
        Self { settings, ..self.clone() }
    }

    /// The member's status, as it changes.
    ///
    /// **Don't hold what `borrow` or `wait_for` returns over an `await`**: it locks the status, and
    /// the member waits until it is dropped. [`status_now`](Self::status_now) returns a copy.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// The cluster's epoch: 0 at first, and another number after each recovery or restore.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn epoch(&self) -> Result<u64, Error> {
        // A new member knows it once it has applied an entry.
        self.read(|_| ()).await?;
        Ok(self.system.epoch())
    }

    /// A random number from the node's [`Entropy`], which a simulation can repeat.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.entropy.draw()
    }

    /// A copy of the member's status.
    #[must_use]
    pub fn status_now(&self) -> Status {
        self.status.borrow().clone()
    }

    /// What this member has counted and timed since it was opened.
    #[must_use]
    pub fn measures(&self) -> Measured {
        self.measures.measured()
    }

    /// How long proposals that were made here took until they were answered, in microseconds.
    #[doc(hidden)]
    #[must_use]
    pub fn answer_times(&self) -> Distribution {
        self.measures.answer_times()
    }

    /// Which member each key belongs to, by the newest configuration that this member knows to be
    /// committed, up to a tick late.
    #[must_use]
    pub fn placement(&self) -> Placement {
        self.placement.borrow().clone()
    }

    /// From now on this member uses the first of these secrets for new connections, and accepts all
    /// of them. Existing connections continue. [`Status::secrets`] names the new secrets once this
    /// has returned.
    ///
    /// To replace a secret without an interruption, take three steps, each on all members before
    /// the next: append the new secret, make it the first, remove the old one.
    ///
    /// The next start uses [`security`](crate::Config::security) again, so put the new secrets
    /// there too. Dropping the future does not undo the change.
    ///
    /// # Errors
    /// [`Error::Insecure`] or [`Error::Stopped`].
    pub async fn change_secrets(&self, ring: KeyRing) -> Result<(), Error> {
        let (reply, answer) = oneshot::channel();
        let request = DriverRequest::ChangeSecrets { ring, reply };
        self.requests.send(request).await.map_err(|_| self.stopped_error())?;
        answer.await.map_err(|_| self.stopped_error())?
    }

    /// Waits until the member has stopped, and says why. A member also stops when its tokio runtime
    /// is dropped.
    pub async fn stopped(&self) -> Stop {
        let mut stopped = self.stopped.clone();
        let stop = stopped.wait_for(Option::is_some).await.ok().and_then(|stop| stop.clone());
        stop.expect("the driver's task reports a reason however it ends")
    }

    /// Stops the member. For two election time-outs at most, a leader first transfers leadership,
    /// and waiting proposals are answered. Then connections are closed, and callers get
    /// [`Error::Stopped`]. What was acknowledged is durable already. Returns once the member has
    /// stopped completely.
    pub async fn shutdown(&self) -> Stop {
        // This fails only if the member has stopped already.
        let _ = self.requests.send(DriverRequest::Shutdown).await;
        self.stopped().await
    }

    pub(crate) fn ask(&self, request: DriverRequest) -> Result<(), Error> {
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::Busy { limit: "inbox_requests_max" },
            mpsc::error::TrySendError::Closed(_) => self.stopped_error(),
        })
    }

    #[doc(hidden)]
    pub fn key(&self, bytes: Bytes, command: &[u8]) -> Result<Key, Error> {
        check_size("a key", bytes.len(), Key::BYTES_MAX)?;
        if bytes.is_empty() {
            return Err(Error::KeyEmpty);
        }
        Ok(replica::key(bytes, command, self.settings.retention))
    }

    pub(crate) fn until(&self, wait: &Wait) -> u64 {
        self.clock.now().saturating_add(millis(wait.left()))
    }

    /// Waits a moment for another leader before a refused request is made again. Returns whether
    /// there is time left.
    pub(crate) async fn pause(&self, wait: &Wait) -> bool {
        wait.at_most(PAUSE).within(self.led.notified()).await;
        Instant::now() < wait.until
    }

    pub(crate) fn stopped_error(&self) -> Error {
        let why = self.status.borrow().stopped.clone();
        Error::Stopped { why: why.unwrap_or_else(|| "its driver has ended".into()) }
    }
}

/// The longest pause before a refused request is made again.
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) fn check_size(what: &'static str, bytes: usize, limit: usize) -> Result<(), Error> {
    if bytes > limit { Err(Error::TooLarge { what, bytes, limit }) } else { Ok(()) }
}
