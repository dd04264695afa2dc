//! [`ClientSession`], the client's side of a session (Raft thesis §6.3), for clients inside and
//! outside the members.
//!
//! A client registers a session in the replicated state and gives each command a sequence number.
//! The state machine ignores duplicates. Each command also acknowledges earlier replies, so that
//! the cluster can discard them.

use crate::cluster::error::Error;
use crate::handle::Deadline;
use crate::state::envelope::SessionPosition;
use crate::state::retries::SESSION_REPLIES_MAX;
use holm_raft_core::limit::{self, Limit};
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use tokio::sync::Notify;

/// Opens sessions as needed, and numbers their commands. An `Id` identifies a session.
pub(crate) struct ClientSession<Id> {
    sequence: Mutex<Sequence<Id>>,
    /// Notified whenever a command completes or is abandoned.
    command_ended: Notify,
    /// Held while a session is being opened, so that concurrent callers share one session.
    open_lock: tokio::sync::Mutex<()>,
}

/// The current session and the sequence numbers of its commands.
struct Sequence<Id> {
    session: Option<Id>,
    /// The most recently assigned sequence number.
    last_number: u64,
    /// The sequence numbers of the commands that have not completed.
    in_flight: BTreeSet<u64>,
}

impl<Id: Copy + Eq> Sequence<Id> {
    const fn new(session: Option<Id>) -> Self {
        Self { session, last_number: 0, in_flight: BTreeSet::new() }
    }

    /// Returns the highest sequence number up to which all commands have completed or were
    /// abandoned.
    fn completed_through(&self) -> u64 {
        self.in_flight.first().map_or(self.last_number, |first| first - 1)
    }

    /// Assigns the next sequence number. Returns `None` if too many commands are in flight or
    /// `session` is no longer the current session.
    fn assign_next(&mut self, session: Id) -> Option<SessionPosition<Id>> {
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
struct InFlightCommand<'a, Id: Copy + Eq> {
    client: &'a ClientSession<Id>,
    position: SessionPosition<Id>,
}

impl<Id: Copy + Eq> Drop for InFlightCommand<'_, Id> {
    fn drop(&mut self) {
        self.client.with_sequence(|sequence| {
            if sequence.session == Some(self.position.session) {
                sequence.in_flight.remove(&self.position.number);
            }
        });
        self.client.command_ended.notify_waiters();
    }
}

impl<Id: Copy + Eq> Default for ClientSession<Id> {
    fn default() -> Self {
        Self {
            sequence: Mutex::new(Sequence::new(None)),
            command_ended: Notify::new(),
            open_lock: tokio::sync::Mutex::default(),
        }
    }
}

impl<Id: Copy + Eq> ClientSession<Id> {
    /// Calls `send` with the next sequence number, after `open` if there is no session.
    ///
    /// `send` may return [`Error::SessionExpired`] only if none of its attempts can take effect,
    /// because the command is then sent again in a new session.
    pub(crate) async fn propose<T, Opening, Sending>(
        &self,
        deadline: &Deadline,
        open: impl Fn() -> Opening,
        send: impl Fn(SessionPosition<Id>) -> Sending,
    ) -> Result<T, Error>
    where
        Opening: Future<Output = Result<Id, Error>>,
        Sending: Future<Output = Result<T, Error>>,
    {
        loop {
            let session = match self.current() {
                Some(session) => session,
                None => Box::pin(self.open_once(deadline, open())).await?,
            };

            // If the session has expired, here or in the proposal, the loop opens a new one and
            // retries.
            let Some(in_flight) = self.reserve_number(session, deadline).await? else { continue };
            match send(in_flight.position).await {
                Err(Error::SessionExpired) => self.forget_session(session),
                other => return other,
            }
        }
    }

    /// Returns the open session, if there is one.
    pub(crate) fn current(&self) -> Option<Id> {
        self.with_sequence(|sequence| sequence.session)
    }

    /// Runs `opening`, unless a concurrent caller opens a session first.
    pub(super) async fn open_once(
        &self,
        deadline: &Deadline,
        opening: impl Future<Output = Result<Id, Error>>,
    ) -> Result<Id, Error> {
        let guard = deadline.run(self.open_lock.lock()).await;
        let _guard = guard.ok_or_else(|| deadline.unavailable())?;
        if let Some(session) = self.current() {
            return Ok(session);
        }

        let session = opening.await?;
        self.with_sequence(|sequence| *sequence = Sequence::new(Some(session)));
        Ok(session)
    }

    /// Assigns the next sequence number of `session`, and waits if too many commands are in flight.
    /// Returns `None` if the session has expired.
    async fn reserve_number(
        &self,
        session: Id,
        deadline: &Deadline,
    ) -> Result<Option<InFlightCommand<'_, Id>>, Error> {
        loop {
            // Register for the notification before the checks, so that none is missed.
            let command_ended = self.command_ended.notified();

            if let Some(position) = self.with_sequence(|sequence| sequence.assign_next(session)) {
                return Ok(Some(InFlightCommand { client: self, position }));
            }
            if self.current() != Some(session) {
                return Ok(None);
            }

            // Sent without time to wait for it, the command would get an unknown outcome.
            deadline.run(command_ended).await;
            if deadline.remaining().is_zero() {
                return Err(deadline.unavailable());
            }
        }
    }

    /// Discards an expired session, so that the next command opens a new one.
    pub(crate) fn forget_session(&self, session: Id) {
        self.with_sequence(|sequence| {
            if sequence.session == Some(session) {
                *sequence = Sequence::new(None);
            }
        });
        self.command_ended.notify_waiters();
    }

    fn with_sequence<R>(&self, access: impl FnOnce(&mut Sequence<Id>) -> R) -> R {
        // No code that holds this lock can panic.
        access(&mut self.sequence.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
