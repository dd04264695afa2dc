//! The results that callers receive: [`Applied`] for an applied command, `RequestError` for a
//! failed request, and the traits through which reads and watches access the state.
//!
//! The driver, the task that runs the Raft core, accepts requests and forwards each waiting caller
//! to the applier task. The driver is not generic over the state machine, so that it is compiled
//! once instead of once per application. `Proposer` and `ReadAttempt` erase the state machine's
//! type for that purpose.

use crate::state::system;
use holm_raft_core::limit::Limit;
use holm_raft_core::{Index, Term};
use std::any::Any;
use std::sync::Arc;
use std::task::Waker;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The result of an applied command: the state machine's reply and the command's log index.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the reply may be a rejection"]
pub struct Applied<R> {
    /// The value that [`StateMachine::apply`](crate::StateMachine::apply) returned.
    pub reply: R,
    /// The log index at which the command was applied.
    pub index: Index,
}

/// The reason why a proposal or read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// The request had no effect and never will, so a retry is safe.
    Refused,
    /// The outcome is unknown: the command may or may not take effect.
    Unknown,
    /// The command took effect, but its reply is no longer available.
    ReplyLost,
    /// The idempotency key was already used for a different command.
    KeyReused,
    /// The command is fenced by a claim that is no longer valid.
    Fenced,
    /// The command requires this member to be the leader of this term.
    NotLeader(Term),
    /// A limit on idempotency keys is reached.
    KeysFull {
        limit: Limit,
    },
    SessionExpired,
    /// A limit on client sessions is reached.
    SessionsFull {
        limit: Limit,
    },
    Busy,
    DiskFull,
}

/// The result of a proposal.
pub(crate) type ProposalResult<R> = Result<ProposalOutput<R>, RequestError>;

/// The output of a successful proposal, by kind of command.
#[derive(Debug)]
pub(crate) enum ProposalOutput<R> {
    /// The state machine applied a command.
    Applied(Applied<R>),
    /// The state machine applied a batch of commands.
    Batch(Applied<Vec<R>>),
    /// The state machine applied an extension command. The reply is still encoded.
    Extension(Applied<Vec<u8>>),
    /// A system command was applied.
    System(Applied<system::Reply>),
    /// A client session was opened by the entry at this index.
    Opened(Index),
}

impl<R: Any + Send> ProposalOutput<R> {
    pub(crate) fn erase(self) -> AnyApplied {
        match self {
            Self::Applied(applied) => AnyApplied::new(applied),
            Self::Batch(applied) => AnyApplied::new(applied),
            Self::Extension(applied) => AnyApplied::new(applied),
            Self::System(applied) => AnyApplied::new(applied),
            Self::Opened(index) => AnyApplied::new(Applied { reply: (), index }),
        }
    }
}

/// The reply in a [`ProposalOutput`], whose type only the caller knows.
#[derive(Debug)]
pub(crate) struct AnyApplied {
    reply: Box<dyn Any + Send>,
    pub(crate) index: Index,
}

impl AnyApplied {
    fn new(applied: Applied<impl Any + Send>) -> Self {
        Self { reply: Box::new(applied.reply), index: applied.index }
    }

    /// Restores the reply's type, which must be that of the proposal's kind of command.
    pub(crate) fn downcast<R: Any>(self) -> Applied<R> {
        let reply = self.reply.downcast().expect("the reply has the type of its command");
        Applied { reply: *reply, index: self.index }
    }
}

/// A caller that waits for the result of a proposal.
pub(crate) struct Proposer(pub(crate) oneshot::Sender<Result<AnyApplied, RequestError>>);

impl Proposer {
    pub(crate) fn response<R: Any + Send>(self, result: ProposalResult<R>) -> Response {
        Response::Proposal(self, result.map(ProposalOutput::erase))
    }

    pub(crate) fn fail(self, error: RequestError) {
        // Sending fails only if the caller has stopped waiting.
        _ = self.0.send(Err(error));
    }

    /// Returns whether the caller has stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.is_closed()
    }
}

/// A type-erased closure that waits for a condition on the state.
pub(crate) trait Watcher: Send {
    /// Evaluates the watcher against the state as of `index`. Returns whether the watcher is still
    /// waiting.
    fn poll(&mut self, state: &dyn Any, index: Index) -> bool;

    /// Returns whether the stream was dropped.
    fn is_abandoned(&self) -> bool;
}

/// A result for which its caller has yet to be woken.
#[must_use]
pub(crate) enum Response {
    Proposal(Proposer, Result<AnyApplied, RequestError>),
    Read(Option<Waker>),
}

impl Response {
    pub(crate) fn deliver(self) {
        match self {
            // Sending fails only if the caller has stopped waiting.
            Self::Proposal(proposer, result) => _ = proposer.0.send(result),
            Self::Read(Some(waker)) => waker.wake(),
            Self::Read(None) => {}
        }
    }
}

/// A caller's read closure, with its type erased.
pub(crate) trait AnyRead: Send + Sync {
    /// Runs the closure on the state as of `index`, if the read is still waiting.
    fn run(&self, state: &dyn Any, index: Index) -> Response;

    /// Reports the failure of an attempt, or `None` if the member has stopped.
    fn fail(&self, attempt: u32, failure: Option<RequestError>);

    /// Returns whether the caller is still waiting, and no attempt has run the closure.
    fn is_waiting(&self) -> bool;
}

/// One attempt of a read, which waits for access to the state. Dropping it tells the caller that
/// the member has stopped.
pub(crate) struct ReadAttempt {
    /// `None` once the attempt has ended.
    read: Option<Arc<dyn AnyRead>>,
    number: u32,
    pub(crate) deadline: Instant,
}

impl ReadAttempt {
    pub(crate) fn new(read: Arc<dyn AnyRead>, number: u32, deadline: Instant) -> Self {
        Self { read: Some(read), number, deadline }
    }

    /// Runs the read against the state machine as of `index`.
    pub(crate) fn serve(mut self, state: &dyn Any, index: Index) -> Response {
        self.read.take().expect("an attempt ends once").run(state, index)
    }

    pub(crate) fn fail_all(group: impl IntoIterator<Item = Self>, failure: RequestError) {
        for mut attempt in group {
            attempt.fail(Some(failure));
        }
    }

    fn fail(&mut self, failure: Option<RequestError>) {
        if let Some(read) = self.read.take() {
            read.fail(self.number, failure);
        }
    }

    /// Returns whether the reader has stopped waiting, or another attempt has served the read.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.read.as_ref().is_none_or(|read| !read.is_waiting())
    }
}

impl Drop for ReadAttempt {
    fn drop(&mut self) {
        self.fail(None);
    }
}
