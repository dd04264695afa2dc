//! Answers to callers: [`Applied`] for a command that was applied, `Failed` for one that was not,
//! and how readers see the state.
//!
//! The driver takes requests and passes their callers on to the task that owns the state. It does
//! not know the state machine's type, so it is compiled once and not for each embedding program:
//! `AnyProposer` and `Serve` hide the type from it.

use crate::state::system;
use holm_raft_core::Index;
use std::any::Any;
use tokio::sync::oneshot;

/// A reply, and the index of the log at which its command was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied<R> {
    /// What the state machine answered.
    pub reply: R,
    /// The command's index.
    pub index: Index,
}

/// Why a request was not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failed {
    /// It had no effect and never will: it is safe to ask again.
    Refused,
    /// It may or may not take effect.
    Unknown,
    /// It took effect, but its reply is no longer known.
    ReplyLost,
    /// Its key belongs to another command.
    KeyReused,
    /// It depends on a claim that is no longer valid.
    Fenced,
    /// This limit on idempotency keys is reached.
    KeysFull {
        limit: &'static str,
    },
    SessionExpired,
    /// This limit on sessions is reached.
    SessionsFull {
        limit: &'static str,
    },
    Busy,
    DiskFull,
}

/// The result of a proposal.
pub(crate) type ProposalResult<R> = Result<Answered<R>, Failed>;

/// The result of a proposal that succeeded.
#[derive(Debug)]
pub(crate) enum Answered<R> {
    /// The state machine applied a command.
    Applied(Applied<R>),
    /// It applied an extension. The reply is encoded.
    Extension(Applied<Vec<u8>>),
    /// A system command was applied.
    System(Applied<system::Reply>),
    /// A session was opened.
    Opened(Index),
}

impl<R> Answered<R> {
    /// The answer to a state machine's command.
    pub(crate) fn applied(self) -> Applied<R> {
        match self {
            Self::Applied(applied) => applied,
            _ => unreachable!("a command of the state machine"),
        }
    }

    /// The answer to an extension.
    pub(crate) fn extension(self) -> Applied<Vec<u8>> {
        match self {
            Self::Extension(applied) => applied,
            _ => unreachable!("an extension"),
        }
    }

    /// The session that was opened.
    pub(crate) fn opened(self) -> Index {
        match self {
            Self::Opened(session) => session,
            _ => unreachable!("opening a session is no command"),
        }
    }

    /// The answer to a system command.
    pub(crate) fn system(self) -> Applied<system::Reply> {
        match self {
            Self::System(applied) => applied,
            _ => unreachable!("a system command"),
        }
    }
}

/// A caller that waits for the result of a proposal.
pub(crate) type AnyProposer = Box<dyn Proposer>;

/// Where the result goes, for a state machine with these replies.
pub(crate) type ReplyTo<R> = oneshot::Sender<ProposalResult<R>>;

/// A [`ReplyTo`] with its type hidden.
pub(crate) trait Proposer: Send {
    fn fail(self: Box<Self>, failed: Failed);

    /// Whether the caller no longer waits.
    fn is_gone(&self) -> bool;

    /// For [`answer`].
    fn into_any(self: Box<Self>) -> Box<dyn Any>;
}

impl<R: Send + 'static> Proposer for ReplyTo<R> {
    fn fail(self: Box<Self>, failed: Failed) {
        // This fails if the caller no longer waits.
        let _ = self.send(Err(failed));
    }

    fn is_gone(&self) -> bool {
        self.is_closed()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Answers a caller. `R` must be the reply type of the node's state machine.
pub(crate) fn answer<R: Send + 'static>(reply: AnyProposer, outcome: ProposalResult<R>) {
    let reply = reply.into_any().downcast::<ReplyTo<R>>();
    // This fails if the caller no longer waits.
    let _ = reply.expect("a node has one state machine").send(outcome);
}

/// A closure that waits until it finds something in the state.
pub(crate) trait Watcher: Send {
    /// Shows it the state as it is at an index. Returns whether it still waits.
    fn look(&mut self, state: &dyn Any, index: Index) -> bool;
}

/// A read that waits for the state.
pub(crate) type Serve = Box<dyn AnyRead>;

/// One attempt to answer a read.
pub(crate) trait AnyRead: Send {
    /// Shows the reader the state machine as it is at an index, or says why it can't.
    fn serve(self: Box<Self>, state: Result<(&dyn Any, Index), Failed>);

    /// Whether the reader no longer waits, or another attempt has answered it.
    fn is_abandoned(&self) -> bool;
}
