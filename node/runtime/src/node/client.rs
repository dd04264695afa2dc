//! `Client` can retry every command safely: it opens a session in the replicated state, numbers its
//! commands, and acknowledges their replies.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::node::{Node, Wait};
use crate::state::answer::{Answered, Applied};
use crate::state::envelope::{Body, Once, SessionPlace};
use crate::state::retries::SESSION_REPLIES_MAX;
use bytes::Bytes;
use holm_raft_core::Index;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Proposes commands that take effect at most once, however often they are retried; made by
/// [`Node::client`].
///
/// The first command opens a session. It expires after
/// [`Config::idempotency_retention`](crate::Config::idempotency_retention) without a command, in
/// log time; then the next command opens another one. The cluster remembers at most 100,000
/// sessions, 256 unacknowledged replies of each, and 64 MiB of replies in all.
pub struct Client<S: StateMachine> {
    node: Node<S>,
    numbers: Mutex<Numbers>,
    /// Notified whenever a command is answered or abandoned.
    ended: Notify,
    /// Held while a session is opened.
    opening: tokio::sync::Mutex<()>,
}

/// The numbers of a client's commands.
#[derive(Default)]
struct Numbers {
    session: Option<Index>,
    last: u64,
    /// Those without an answer.
    open: BTreeSet<u64>,
}

impl Numbers {
    /// All commands up to this number are answered or abandoned.
    fn answered(&self) -> u64 {
        self.open.first().map_or(self.last, |first| first - 1)
    }

    /// The next number in this session; `None` if too many commands wait, or the session is over.
    fn next(&mut self, session: Index) -> Option<SessionPlace> {
        let window = SESSION_REPLIES_MAX as u64;
        let has_room = self.last - self.answered() < window;
        (self.session == Some(session) && has_room).then(|| {
            self.last += 1;
            self.open.insert(self.last);
            SessionPlace { session, number: self.last, answered: self.answered() }
        })
    }
}

/// A command without an answer.
struct OpenCommand<'a, S: StateMachine> {
    client: &'a Client<S>,
    place: SessionPlace,
}

impl<S: StateMachine> Drop for OpenCommand<'_, S> {
    fn drop(&mut self) {
        self.client.with(|numbers| {
            if numbers.session == Some(self.place.session) {
                numbers.open.remove(&self.place.number);
            }
        });
        self.client.ended.notify_waiters();
    }
}

impl<S: StateMachine> Client<S> {
    pub(crate) fn new(node: Node<S>) -> Self {
        Self {
            node,
            numbers: Mutex::default(),
            ended: Notify::new(),
            opening: tokio::sync::Mutex::default(),
        }
    }

    /// The member that it proposes on.
    pub const fn node(&self) -> &Node<S> {
        &self.node
    }

    /// Proposes a command and waits until it is applied on this client's member. If the future is
    /// dropped, the command may still take effect, once.
    ///
    /// # Errors
    /// [`Error::Unknown`] if it may or may not have taken effect; with any other error it never
    /// will.
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, Error> {
        self.propose_within(self.node.request_timeout(), command).await
    }

    /// Proposes a command with its own time-out.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn propose_within(
        &self,
        timeout: Duration,
        command: S::Command,
    ) -> Result<Applied<S::Reply>, Error> {
        let command = self.node.encode(&command)?;
        let wait = Wait::new(timeout);
        loop {
            let session = self.session(&wait).await?;
            let Some(open) = self.next(session, &wait).await? else { continue };
            let once = Once::InSession(open.place);
            match self.node.propose_once(Body::Command(command.clone()), once, &wait).await {
                Err(Error::SessionExpired) => self.forget(session),
                other => return other.map(Answered::applied),
            }
        }
    }

    /// The session, opened if there is none.
    async fn session(&self, wait: &Wait) -> Result<Index, Error> {
        if let Some(session) = self.with(|numbers| numbers.session) {
            return Ok(session);
        }
        let busy = wait.within(self.opening.lock()).await;
        let _opening = busy.ok_or_else(|| wait.unavailable())?;
        // Another caller may have opened it meanwhile.
        if let Some(session) = self.with(|numbers| numbers.session) {
            return Ok(session);
        }
        let once = Once::OpensSession { retention: self.node.retention() };
        // Any session opened by an earlier attempt just expires.
        let nothing = Body::Command(Bytes::new());
        let opened = self.node.propose_once(nothing, once, wait).await;
        let session = opened.map_err(|error| wait.not_begun(error))?.opened();
        self.with(|numbers| *numbers = Numbers { session: Some(session), ..Numbers::default() });
        Ok(session)
    }

    /// The next number in this session, once there is room for it; `None` if the session is over.
    async fn next(&self, session: Index, wait: &Wait) -> Result<Option<OpenCommand<'_, S>>, Error> {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if let Some(place) = self.with(|numbers| numbers.next(session)) {
                return Ok(Some(OpenCommand { client: self, place }));
            }
            if self.with(|numbers| numbers.session) != Some(session) {
                return Ok(None);
            }
            wait.within(ended).await.ok_or_else(|| wait.unavailable())?;
        }
    }

    /// A session has expired.
    fn forget(&self, session: Index) {
        self.with(|numbers| {
            if numbers.session == Some(session) {
                *numbers = Numbers::default();
            }
        });
        self.ended.notify_waiters();
    }

    fn with<R>(&self, look: impl FnOnce(&mut Numbers) -> R) -> R {
        // Nothing that holds the lock can panic.
        look(&mut self.numbers.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
