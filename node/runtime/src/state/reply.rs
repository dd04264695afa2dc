//! The results that callers receive: [`Applied`] for an applied command, `RequestError` for a
//! failed request, and the traits through which reads and watches access the state.
//!
//! The driver, the task that runs the Raft core, accepts requests and forwards each waiting caller
//! to the applier task. The driver is not generic over the state machine, so that it is compiled
//! once instead of once per application. `AnyProposer` and `BoxedRead` erase the state machine's
//! type for that purpose.

use crate::state::system;
use holm_raft_core::limit::Limit;
use holm_raft_core::{Index, Term};
use std::any::Any;
use tokio::sync::oneshot;

/// The result of an applied command: the state machine's reply and the command's log index.
#[derive(Clone, Debug, PartialEq, Eq)]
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

impl<R> ProposalOutput<R> {
    /// Unwraps the result of a state machine command. Panics for any other kind of proposal.
    pub(crate) fn into_applied(self) -> Applied<R> {
        match self {
            Self::Applied(applied) => applied,
            _ => unreachable!("expected a state machine command"),
        }
    }

    /// Unwraps the result of a batch. Panics for any other kind of proposal.
    pub(crate) fn into_batch(self) -> Applied<Vec<R>> {
        match self {
            Self::Batch(applied) => applied,
            _ => unreachable!("expected a batch"),
        }
    }

    /// Unwraps the result of an extension command. Panics for any other kind of proposal.
    pub(crate) fn into_extension(self) -> Applied<Vec<u8>> {
        match self {
            Self::Extension(applied) => applied,
            _ => unreachable!("expected an extension command"),
        }
    }

    /// Unwraps the id of the opened session. Panics for any other kind of proposal.
    pub(crate) fn into_session(self) -> Index {
        match self {
            Self::Opened(session) => session,
            _ => unreachable!("expected an opened session"),
        }
    }

    /// Unwraps the result of a system command. Panics for any other kind of proposal.
    pub(crate) fn into_system(self) -> Applied<system::Reply> {
        match self {
            Self::System(applied) => applied,
            _ => unreachable!("expected a system command"),
        }
    }
}

/// A caller that waits for the result of a proposal.
pub(crate) type AnyProposer = Box<dyn Proposer>;

/// The channel for a proposal's result, where `R` is the state machine's reply type.
pub(crate) type ReplyTo<R> = oneshot::Sender<ProposalResult<R>>;

/// A [`ReplyTo`] with its reply type erased.
pub(crate) trait Proposer: Send {
    fn fail(self: Box<Self>, error: RequestError);

    /// Returns whether the caller has stopped waiting.
    fn is_abandoned(&self) -> bool;

    /// Converts to `Any`, so that [`send_result`] can downcast to the typed channel.
    fn into_any(self: Box<Self>) -> Box<dyn Any>;
}

impl<R: Send + 'static> Proposer for ReplyTo<R> {
    fn fail(self: Box<Self>, error: RequestError) {
        // Sending fails only if the caller has stopped waiting.
        let _ = self.send(Err(error));
    }

    fn is_abandoned(&self) -> bool {
        self.is_closed()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Sends a proposal's result to the waiting caller. `R` must be the reply type of the node's state
/// machine.
pub(crate) fn send_result<R: Send + 'static>(proposer: AnyProposer, outcome: ProposalResult<R>) {
    let sender = proposer.into_any().downcast::<ReplyTo<R>>();
    // Sending fails only if the caller has stopped waiting.
    let _ = sender.expect("a node has one state machine").send(outcome);
}

/// A type-erased closure that waits for a condition on the state.
pub(crate) trait Watcher: Send {
    /// Evaluates the watcher against the state as of `index`. Returns whether the watcher is still
    /// waiting.
    fn poll(&mut self, state: &dyn Any, index: Index) -> bool;

    /// Returns whether the stream was dropped.
    fn is_abandoned(&self) -> bool;
}

/// A read that is waiting for access to the state.
pub(crate) type BoxedRead = Box<dyn AnyRead>;

/// One attempt to serve a read, with the state machine's type erased.
pub(crate) trait AnyRead: Send {
    /// Runs the read against the state machine as of the given index, or reports the error to the
    /// reader.
    fn serve(self: Box<Self>, state: Result<(&dyn Any, Index), RequestError>);

    /// Returns whether the reader has stopped waiting, or another attempt has already served the
    /// read.
    fn is_abandoned(&self) -> bool;
}
