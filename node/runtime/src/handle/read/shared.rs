//! `SharedRead`, the one allocation that a read's caller shares with all of its attempts.

use super::{catch_panic, or_resume_panic};
use crate::state::reply::{AnyRead, RequestError, Response};
use holm_raft_core::Index;
use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread;

/// The index at which any attempt has run the closure, or the failure of the current attempt. A
/// failure without a reason means that the member has stopped.
pub(super) type Outcome = Result<Index, Option<RequestError>>;

/// The caller's side of a read, with the closure's type erased.
pub(super) trait AwaitedRead: AnyRead {
    fn poll_outcome(&self, attempt: u32, task: &Context<'_>) -> Poll<Outcome>;
}

/// A caller's read closure. The first attempt that is served runs the closure, even if the caller
/// has started a later attempt.
pub(super) struct SharedRead<F, R>(Mutex<Slots<F, R>>);

struct Slots<F, R> {
    /// The closure, until it runs or the caller stops waiting.
    closure: Option<F>,
    result: Option<(Index, thread::Result<R>)>,
    /// The latest attempt that has failed, with its failure.
    failure: Option<(u32, Option<RequestError>)>,
    waker: Option<Waker>,
}

/// Cancels its read when it is dropped.
pub(super) struct Reader<F, R>(pub(super) Arc<SharedRead<F, R>>);

impl<F, R> Reader<F, R> {
    pub(super) fn new(closure: F) -> Self {
        let slots = Slots { closure: Some(closure), result: None, failure: None, waker: None };
        Self(Arc::new(SharedRead(Mutex::new(slots))))
    }

    /// Returns the result of the closure, or resumes its panic.
    pub(super) fn take_value(&self) -> R {
        let (_, result) = self.0.lock().result.take().expect("the closure has run");
        or_resume_panic(result)
    }
}

impl<F, R> Drop for Reader<F, R> {
    fn drop(&mut self) {
        // The closure's destructor is the application's code, so it runs outside the lock.
        let _closure = self.0.lock().closure.take();
    }
}

impl<F, R> SharedRead<F, R> {
    fn lock(&self) -> MutexGuard<'_, Slots<F, R>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F: FnOnce(&dyn Any) -> R + Send, R: Send> AwaitedRead for SharedRead<F, R> {
    fn poll_outcome(&self, attempt: u32, task: &Context<'_>) -> Poll<Outcome> {
        let mut slots = self.lock();
        match (&slots.result, slots.failure) {
            (Some((index, _)), _) => Poll::Ready(Ok(*index)),
            (None, Some((failed, failure))) if failed == attempt => Poll::Ready(Err(failure)),
            (None, _) => {
                slots.waker = Some(task.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<F: FnOnce(&dyn Any) -> R + Send, R: Send> AnyRead for SharedRead<F, R> {
    fn run(&self, state: &dyn Any, index: Index) -> Response {
        let Some(closure) = self.lock().closure.take() else { return Response::Read(None) };

        // The closure runs outside the lock, so that a slow one can't block the driver.
        let result = catch_panic(|| closure(state));

        let mut slots = self.lock();
        slots.result = Some((index, result));
        Response::Read(slots.waker.take())
    }

    fn fail(&self, attempt: u32, failure: Option<RequestError>) {
        // A closure that is already running will still deliver its result.
        let mut slots = self.lock();
        if slots.closure.is_none() || slots.failure.is_some_and(|(later, _)| later > attempt) {
            return;
        }

        slots.failure = Some((attempt, failure));
        let response = Response::Read(slots.waker.take());
        drop(slots);
        response.deliver();
    }

    fn is_waiting(&self) -> bool {
        self.lock().closure.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_attempt_can_serve_a_read_but_not_fail_it() {
        let reader = Reader::new(|_: &dyn Any| 7);
        let poll = |attempt| reader.0.poll_outcome(attempt, &Context::from_waker(Waker::noop()));
        reader.0.fail(2, Some(RequestError::Refused));
        reader.0.fail(1, Some(RequestError::Busy));
        assert_eq!(poll(2), Poll::Ready(Err(Some(RequestError::Refused))));
        assert_eq!(poll(3), Poll::Pending);

        reader.0.run(&(), Index(5)).deliver();
        reader.0.run(&(), Index(6)).deliver();
        assert_eq!((poll(3), reader.take_value()), (Poll::Ready(Ok(Index(5))), 7));
    }
}
