//! [`Client`], which provides exactly-once proposals through a client session (Raft thesis §6.3).
//!
//! A client registers a session in the replicated state and gives each command a sequence number.
//! The state machine ignores duplicates. Each command also acknowledges earlier replies, so that
//! the cluster can discard them.

use crate::StateMachine;
use crate::cluster::capabilities::Capability;
use crate::cluster::error::Error;
use crate::handle::{Deadline, Node, NodeInternals};
use crate::state::envelope::{Body, Dedup, SessionPosition};
use crate::state::reply::{Applied, ProposalOutput};
use crate::state::retries::SESSION_REPLIES_MAX;
use bytes::Bytes;
use holm_raft_core::Index;
use holm_raft_core::limit::{self, Limit};
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Proposes commands with automatic retries, and guarantees that each command takes effect at most
/// once. Created by [`Node::client`].
///
/// The first command opens a client session. The session expires if no command arrives for
/// [`Config::idempotency_retention`](crate::Config::idempotency_retention), measured in log time
/// (the leader's timestamps on log entries). The next command then opens a new session. The cluster
/// stores at most 100,000 sessions, 256 unacknowledged replies per session, and 64 MiB of replies
/// in total.
pub struct Client<S: StateMachine> {
    node: Node<S>,
    sequence: Mutex<Sequence>,
    /// Notified whenever a command completes or is abandoned.
    command_ended: Notify,
    /// Held while a session is being opened, so that concurrent callers share one session.
    open_lock: tokio::sync::Mutex<()>,
}

/// The session of a [`Client`] and the sequence numbers of its commands.
#[derive(Default)]
struct Sequence {
    /// The session's id, which is the log index of the entry that opened the session.
    session: Option<Index>,
    /// The most recently assigned sequence number.
    last_number: u64,
    /// The sequence numbers of the commands that have not completed.
    in_flight: BTreeSet<u64>,
}

impl Sequence {
    /// Returns the highest sequence number up to which all commands have completed or were
    /// abandoned.
    fn completed_through(&self) -> u64 {
        self.in_flight.first().map_or(self.last_number, |first| first - 1)
    }

    /// Assigns the next sequence number. Returns `None` if too many commands are in flight or
    /// `session` is no longer the current session.
    fn assign_next(&mut self, session: Index) -> Option<SessionPosition> {
        // The cluster caches a limited number of unacknowledged replies for each session.
        let unacknowledged = self.last_number - self.completed_through();
        let is_window_full =
            limit::is_reached(Limit::SessionReplies, unacknowledged, SESSION_REPLIES_MAX as u64);
        if self.session != Some(session) || is_window_full {
            return None;
        }

        self.last_number += 1;
        self.in_flight.insert(self.last_number);
        Some(SessionPosition {
            session,
            number: self.last_number,
            acknowledged: self.completed_through(),
        })
    }
}

/// A guard for a command in flight. Dropping the guard marks the command's sequence number as
/// completed.
struct InFlightCommand<'a, S: StateMachine> {
    client: &'a Client<S>,
    position: SessionPosition,
}

impl<S: StateMachine> Drop for InFlightCommand<'_, S> {
    fn drop(&mut self) {
        self.client.with_sequence(|sequence| {
            if sequence.session == Some(self.position.session) {
                sequence.in_flight.remove(&self.position.number);
            }
        });
        self.client.command_ended.notify_waiters();
    }
}

impl<S: StateMachine> Client<S> {
    pub(crate) fn new(node: Node<S>) -> Self {
        Self {
            node,
            sequence: Mutex::default(),
            command_ended: Notify::new(),
            open_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the member through which this client proposes.
    pub const fn node(&self) -> &Node<S> {
        &self.node
    }

    /// Proposes a command and waits until the client's member has applied the command. If the
    /// future is dropped, the command may still take effect, at most once.
    ///
    /// # Errors
    /// After [`Error::Unknown`] or [`Error::Stopped`], the command may or may not take effect.
    /// After [`Error::ReplyLost`], the command has taken effect. After any other error, the command
    /// never takes effect.
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, Error> {
        self.propose_until(self.node.proposal_deadline(None), command).await
    }

    /// Like [`propose`](Self::propose), with a custom timeout.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn propose_within(
        &self,
        timeout: Duration,
        command: S::Command,
    ) -> Result<Applied<S::Reply>, Error> {
        self.propose_until(Deadline::new(timeout), command).await
    }

    /// Like [`Node::propose_batch`], and the batch takes effect at most once despite retries.
    ///
    /// # Errors
    /// As for [`Node::propose_batch`].
    pub async fn propose_batch(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        let (body, version) = self.node.encode_batch(commands)?;
        let deadline = self.node.proposal_deadline(None);
        self.node.require(Capability::Batches, &deadline).await?;
        self.propose_in_session(deadline, body, version).await.map(ProposalOutput::into_batch)
    }

    async fn propose_until(
        &self,
        deadline: Deadline,
        command: S::Command,
    ) -> Result<Applied<S::Reply>, Error> {
        let version = S::required_version(&command);
        let command = self.node.encode(&command)?;
        let output = self.propose_in_session(deadline, Body::Command(command), version).await;
        output.map(ProposalOutput::into_applied)
    }

    /// Proposes `body`, which needs this `version` of the state, under the next sequence number.
    async fn propose_in_session(
        &self,
        deadline: Deadline,
        body: Body,
        version: u32,
    ) -> Result<ProposalOutput<S::Reply>, Error> {
        self.node.require_version(version, &deadline).await?;

        loop {
            let session = self.ensure_session(&deadline).await?;
            // If the session has expired, here or in the proposal, the loop opens a new one and
            // retries.
            let Some(in_flight) = self.reserve_number(session, &deadline).await? else { continue };

            let dedup = Dedup::InSession(in_flight.position);
            match self.node.propose_with_retries(body.clone(), dedup, &deadline).await {
                Err(Error::SessionExpired) => self.forget_session(session),
                other => return other,
            }
        }
    }

    /// Returns the id of the current session, and opens a session first if there is none.
    async fn ensure_session(&self, deadline: &Deadline) -> Result<Index, Error> {
        if let Some(session) = self.with_sequence(|sequence| sequence.session) {
            return Ok(session);
        }

        let guard = deadline.run(self.open_lock.lock()).await;
        let _guard = guard.ok_or_else(|| deadline.unavailable())?;
        // Another caller may have opened a session while this caller waited for the lock.
        if let Some(session) = self.with_sequence(|sequence| sequence.session) {
            return Ok(session);
        }

        // A session is opened by an empty command with this deduplication mode.
        let dedup = Dedup::OpensSession { retention: self.node.retention_ms() };
        // If a retry opens a second session, the unused session simply expires.
        let empty_command = Body::Command(Bytes::new());
        let opened = self.node.propose_with_retries(empty_command, dedup, deadline).await;
        let session = opened.map_err(|error| deadline.not_proposed(error))?.into_session();

        self.with_sequence(|sequence| {
            *sequence = Sequence { session: Some(session), ..Sequence::default() }
        });
        Ok(session)
    }

    /// Assigns the next sequence number of `session`, and waits if too many commands are in flight.
    /// Returns `None` if the session has expired.
    async fn reserve_number(
        &self,
        session: Index,
        deadline: &Deadline,
    ) -> Result<Option<InFlightCommand<'_, S>>, Error> {
        loop {
            // Register for the notification before the checks, so that none is missed.
            let command_ended = self.command_ended.notified();
            tokio::pin!(command_ended);
            command_ended.as_mut().enable();

            if let Some(position) = self.with_sequence(|sequence| sequence.assign_next(session)) {
                return Ok(Some(InFlightCommand { client: self, position }));
            }
            if self.with_sequence(|sequence| sequence.session) != Some(session) {
                return Ok(None);
            }

            deadline.run(command_ended).await.ok_or_else(|| deadline.unavailable())?;
        }
    }

    /// Discards an expired session, so that the next command opens a new one.
    fn forget_session(&self, session: Index) {
        self.with_sequence(|sequence| {
            if sequence.session == Some(session) {
                *sequence = Sequence::default();
            }
        });
        self.command_ended.notify_waiters();
    }

    fn with_sequence<R>(&self, access: impl FnOnce(&mut Sequence) -> R) -> R {
        // No code that holds this lock can panic.
        access(&mut self.sequence.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
