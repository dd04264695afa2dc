//! Reading the state: the caller's options (`ReadOptions`, `Consistency`), the result (`Seen`), and
//! `Reading`, which holds the caller's closure until one of several attempts runs it.

use crate::StateMachine;
use crate::state::answer::{AnyRead, Failed, Serve};
use holm_raft_core::Index;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;

/// The result of a read, with the applied index at which it ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen<R> {
    /// The closure's result.
    pub value: R,
    /// How new the state is.
    pub index: Index,
}

/// How new the state has to be that is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write answered before the call, on any member. Costs a round trip to a majority.
    #[default]
    Linearizable,
    /// The same, without a round if this member leads and has a lease.
    Lease,
    /// This member's applied state, however old.
    Local,
    /// This member's state, once it has applied this index.
    From(Index),
}

/// How the state is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// How new it has to be.
    pub consistency: Consistency,
    /// How long to wait. `None`: [`Config::request_timeout`](crate::Config::request_timeout).
    pub timeout: Option<Duration>,
}

/// Receives the closure's result or panic, whichever attempt was served.
pub(crate) type ReadResult<R> = oneshot::Receiver<thread::Result<Seen<R>>>;

type ReadClosure<S, R> = Box<dyn FnOnce(&S) -> R + Send>;

/// A caller's closure. It runs once, in the first attempt that is served, even if the caller has
/// made another attempt since.
pub(crate) struct Reading<S, R>(Arc<Mutex<Option<ReadOnce<S, R>>>>);

type ReadOnce<S, R> = (ReadClosure<S, R>, oneshot::Sender<thread::Result<Seen<R>>>);

struct ReadAttempt<S, R> {
    reading: Reading<S, R>,
    refuse: oneshot::Sender<Failed>,
}

impl<S: StateMachine, R: Send + 'static> Reading<S, R> {
    pub(crate) fn new(read: impl FnOnce(&S) -> R + Send + 'static) -> (ReadResult<R>, Self) {
        let (tell, answer) = oneshot::channel();
        let read: ReadClosure<S, R> = Box::new(read);
        (answer, Self(Arc::new(Mutex::new(Some((read, tell))))))
    }

    /// A new attempt, and the channel that receives the reason if it is not served.
    pub(crate) fn serve(&self) -> (Serve, oneshot::Receiver<Failed>) {
        let (refuse, refused) = oneshot::channel();
        let reading = Self(Arc::clone(&self.0));
        (Box::new(ReadAttempt { reading, refuse }), refused)
    }

    /// Whether the caller still waits and no attempt was served.
    fn is_wanted(&self) -> bool {
        let reading = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reading.as_ref().is_some_and(|(_, tell)| !tell.is_closed())
    }

    /// The result, or why this attempt failed; `None` if the node has stopped. Resumes a panic of
    /// the closure.
    pub(crate) async fn answered(
        &self,
        answer: &mut ReadResult<R>,
        refused: oneshot::Receiver<Failed>,
    ) -> Result<Seen<R>, Option<Failed>> {
        let refused = tokio::select! {
            biased;
            seen = &mut *answer => return seen.map(or_resume_panic).map_err(|_| None),
            refused = refused => refused,
        };
        match refused {
            Ok(failed) => Err(Some(failed)),
            // The driver has ended, and the attempt with it.
            Err(_) if self.is_wanted() => Err(None),
            // The closure runs, or has run a moment ago.
            Err(_) => answer.await.map(or_resume_panic).map_err(|_| None),
        }
    }
}

impl<S: StateMachine, R: Send + 'static> AnyRead for ReadAttempt<S, R> {
    fn serve(self: Box<Self>, state: Result<(&dyn Any, Index), Failed>) {
        match state {
            Ok((state, index)) => {
                let first = self.reading.0.lock().ok().and_then(|mut reading| reading.take());
                if let Some((read, tell)) = first {
                    let state = state.downcast_ref().expect("a node has one state machine");
                    let seen = catch_panic(|| Seen { value: read(state), index });
                    // A caller that no longer listens has given up waiting.
                    let _ = tell.send(seen);
                }
            }
            Err(failed) => {
                let _ = self.refuse.send(failed);
            }
        }
    }

    fn is_abandoned(&self) -> bool {
        !self.reading.is_wanted()
    }
}

/// Runs a caller's closure on the task that owns the state. The closure has only a shared
/// reference, so the state is intact after a panic.
pub(super) fn catch_panic<T>(closure: impl FnOnce() -> T) -> thread::Result<T> {
    catch_unwind(AssertUnwindSafe(closure))
}

/// Returns the result of [`catch_panic`], or resumes the panic on the caller's task.
pub(super) fn or_resume_panic<T>(result: thread::Result<T>) -> T {
    result.unwrap_or_else(|panic| resume_unwind(panic))
}
