//! [`Client`], which provides exactly-once proposals through a client session (Raft thesis §6.3).

use super::client_session::ClientSession;
use super::submit::{DedupSource, Write};
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::handle::{Deadline, Handle, Node, ProposeOptions};
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::{AnyApplied, Applied};
use bytes::Bytes;
use holm_raft_core::Index;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Proposes commands with automatic retries, and guarantees that each command takes effect at most
/// once. Created by [`Node::client`]. Clones share their session.
///
/// The first command opens a client session. The session expires if no command arrives for
/// [`Config::idempotency_retention`](crate::Config::idempotency_retention), measured in log time
/// (the leader's timestamps on log entries). The next command then opens a new session. The cluster
/// stores at most 100,000 sessions, 256 unacknowledged replies per session, and 64 MiB of replies
/// in total.
pub struct Client<S: StateMachine> {
    node: Node<S>,
    /// A session's id is the log index of the entry that opened the session.
    session: Arc<ClientSession<Index>>,
}

impl<S: StateMachine> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), session: Arc::clone(&self.session) }
    }
}

impl<S: StateMachine> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("node", &self.node.handle.id()).finish_non_exhaustive()
    }
}

impl<S: StateMachine> Client<S> {
    pub(crate) fn new(node: Node<S>) -> Self {
        Self { node, session: Arc::default() }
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
        let write = self.node.handle.encode::<S>(command, None, ProposeOptions::default())?;
        Ok(self.submit(write).await?.downcast())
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
        let options = ProposeOptions::default().with_timeout(timeout);
        let write = self.node.handle.encode::<S>(command, None, options)?;
        Ok(self.submit(write).await?.downcast())
    }

    /// Like [`Node::propose_batch`], and the batch takes effect at most once despite retries.
    ///
    /// # Errors
    /// As for [`Node::propose_batch`].
    pub async fn propose_batch(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        let write = self.node.handle.encode_batch::<S>(commands, ProposeOptions::default())?;
        Ok(self.submit(write).await?.downcast())
    }

    /// Submits a write in this client's session.
    pub(super) fn submit<'a>(
        &'a self,
        write: Write<'a>,
    ) -> impl Future<Output = Result<AnyApplied, Error>> + 'a {
        self.node.handle.submit(Write { dedup: DedupSource::Session(&self.session), ..write })
    }

    pub(super) fn has_session(&self) -> bool {
        self.session.current().is_some()
    }

    /// Opens a session unless there is one, or waits for the caller that is opening one.
    pub(super) async fn ensure_session(&self) -> Result<(), Error> {
        let deadline = self.node.handle.proposal_deadline(None);
        let opening = self.node.handle.open_client_session(&deadline);
        self.session.open_once(&deadline, opening).await.map(drop)
    }
}

impl Handle {
    /// Opens a client session, and returns its id.
    pub(crate) async fn open_client_session(&self, deadline: &Deadline) -> Result<Index, Error> {
        // A session is opened by an empty command with this deduplication mode.
        let dedup = Dedup::OpensSession { retention: self.retention_ms() };
        let empty_command = Body::Command(Bytes::new());

        // If a retry opens a second session, the unused session simply expires.
        let opened = self.propose_with_retries(empty_command, dedup, deadline).await;
        Ok(opened.map_err(|error| deadline.not_proposed(error))?.index)
    }
}
